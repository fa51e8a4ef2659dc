//! The versions of the connected processes, and raising the feature level. See `docs/internals/upgrades.md`.

use crate::MetaServer;
use crate::limits::MDS_TIMEOUT;
use crate::members::client_address;
use crate::propose::OnApply;
use marks::mark;
use meta_state::{AdminState, Command, messages};
use std::collections::BTreeMap;
use types::{ChunkId, NodeId};
use wire::admin::{MetadataStatus, ProcessVersion, Support};
use wire::hello::{FEATURE_LEVEL, Features};
use wire::names::{MetaError, MetaOp};
use wire::share::Sharing;
use wire::status::MAX_REPORTED_CLIENTS;

/// What each peer advertised on its latest connection.
#[derive(Debug, Default)]
pub(crate) struct Versions(BTreeMap<NodeId, Features>);

impl Versions {
    pub fn connected(&mut self, peer: NodeId, features: Features) {
        self.0.insert(peer, features);
    }
    /// Forgets a client, since its id is never used again after it has exited.
    pub fn disconnected(&mut self, peer: NodeId) {
        if matches!(peer, NodeId::Client(_)) {
            self.0.remove(&peer);
        }
    }
    pub fn of(&self, peer: NodeId) -> Option<Features> {
        self.0.get(&peer).copied()
    }
}

/// Lists the servers whose version matters for an upgrade, and the clients. A server that was removed while it is down
/// does not matter.
pub(crate) fn processes(m: &MetaServer) -> Vec<ProcessVersion> {
    let process = |node: NodeId, location: String, is_running: bool| {
        let features = if node == NodeId::Mds(m.cfg.id) { Some(Features::SUPPORTED) } else { m.versions.of(node) };
        let support = features.filter(|_| is_running).map(|f| Support { release: f.release(), level: f.level() });
        ProcessVersion { node, location, support }
    };
    let mds = m.state.members().filter_map(|(id, member)| {
        let is_running = id == m.cfg.id || m.peers_last_seen.get(&id).is_some_and(|t| m.now.since(*t) < MDS_TIMEOUT);
        let address = client_address(m.addresses.announced(id).unwrap_or(&member.addr));
        (is_running || !member.leaving).then(|| process(NodeId::Mds(id), address, is_running))
    });
    let cs = m.servers.iter().filter_map(|(id, server)| {
        let is_in_service = !matches!(m.state.admin_state(*id), AdminState::Releasing | AdminState::Dropped);
        (is_in_service || m.is_running(*id)).then(|| process(NodeId::Cs(*id), server.addr.clone(), m.is_running(*id)))
    });
    let attached = m.leader.iter().flat_map(|l| l.attached.values()).filter(|a| a.sharing != Sharing::WriteProxy);
    let clients = attached.map(|a| process(NodeId::Client(a.incarnation), a.description.clone(), a.reset.is_none()));
    mds.chain(cs).chain(clients.take(MAX_REPORTED_CLIENTS)).collect()
}

/// Proposes the feature level `level` if `status` shows that all servers support it.
pub(crate) fn finalize(m: &mut MetaServer, level: u8, status: &MetadataStatus) {
    let is_possible = level <= FEATURE_LEVEL && status.blockers(level).next().is_none();
    let Some(l) = m.leader.as_mut().filter(|l| is_possible && level > status.level.max(l.proposed_level)) else {
        return;
    };
    mark!("upgrade.finalized");
    let before = std::mem::replace(&mut l.proposed_level, level);
    let event = Command::RecordEvent { time: m.wall_time(), record: messages::level_raised(level) };
    let raise = Command::Batch(vec![Command::FeatureLevel { level: level.into() }, event, skip_chunk_ids(m)]);
    if !m.propose(&raise, OnApply::Nothing) {
        m.leader.iter_mut().for_each(|l| l.proposed_level = before);
    }
}

/// Returns the command that moves the next chunk id up to the clock. Every leader proposes it first, because its
/// directory may be an old copy whose next ids have been used since.
pub(crate) fn skip_chunk_ids(m: &MetaServer) -> Command {
    Command::SkipChunkIds { next: ChunkId(meta_state::clock_id(m.wall_time())) }
}

/// Rejects the addition of a metadata server by a release that could not read the log.
pub(crate) fn check_new_member(m: &MetaServer, client: NodeId, op: &MetaOp) -> Option<MetaError> {
    let is_too_old = m.versions.of(client).is_some_and(|f| u16::from(f.level()) < m.state.feature_level());
    (matches!(op, MetaOp::NewMds { .. }) && is_too_old).then_some(MetaError::Unsupported)
}
