//! Fences a node or one client: ends its storage sessions, and decides when none of its writes can take effect.
//!
//! A chunk whose servers are all unreachable cannot be fenced, but no other client can use it before it is. Successors therefore
//! do not wait for such chunks. See `docs/internals/protocols/fencing.md`.

use super::NodeHandler;
use crate::fences::SessionFence;
use crate::limits::{ATTACH_TIMEOUT, EXAMINED_MAX, FEW_CHUNKS};
use host::node::Effects;
use meta_state::coordination::{Node, NodeChange, timing_bound};
use meta_state::{AdminState, ChunkRecord, State};
use std::collections::{BTreeMap, BTreeSet};
use types::{ChunkId, CsId, Incarnation, Nanos, SessionId};
use wire::coordination::HostId;
use wire::coordination::query::{FenceDelay, NodeState, PARTIAL_FENCES_LEVEL};

/// A check is repeated after this long, because the chunks may have changed.
const RECHECK_INTERVAL: Nanos = Nanos::from_secs(1);

/// How far a fence must have come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Extent {
    /// It has reached the chunks that have a reachable member. Successors may start.
    Reachable,
    /// It has reached all chunks that the session may write.
    Complete,
}

/// The latest check of each blocked session's chunks.
#[derive(Debug, Default)]
pub(super) struct Coverage(BTreeMap<SessionId, Check>);

#[derive(Debug)]
struct Check {
    /// Their number at the check, and at the scan that it has used.
    acknowledgements: (usize, Option<usize>),
    at: Nanos,
    unfenced: Option<Vec<CsId>>,
}

impl Coverage {
    fn update(&mut self, state: &State, session: SessionId, fence: &SessionFence, now: Nanos) {
        let acknowledgements = (fence.acked_by.len(), fence.scanned_with());
        let is_current =
            |check: &Check| check.acknowledgements == acknowledgements && now.since(check.at) < RECHECK_INTERVAL;
        if !self.0.get(&session).is_some_and(is_current) {
            let unfenced = unfenced_replica_set(state, session, fence);
            self.0.insert(session, Check { acknowledgements, at: now, unfenced });
        }
    }
}

/// Returns the sessions that the node's fence includes. A blocked one from before the feature level was raised may
/// belong to any host.
fn sessions_of<'a>(state: &'a State, node: &'a Node) -> impl Iterator<Item = SessionId> {
    let origins = &state.coordination().origins;
    let unknown = state.sessions().filter(|(session, row)| row.block.is_some() && origins.get(*session).is_none());
    let own = origins.iter().filter(|(_, origin)| node.is_fence_for(origin));
    own.map(|(session, _)| session).chain(unknown.map(|(session, _)| session))
}

impl NodeHandler<'_> {
    /// Takes the next steps of the sessions' fences. A host that is powered off sends nothing more, and needs no witnesses.
    fn end_sessions(&mut self, sessions: &[SessionId], extent: Extent, is_powered_off: bool, fx: &mut Effects) {
        // C5: a session that has not attached may still serve pages that it cached under the previous leader.
        let may_block =
            |session: &SessionId| self.sessions.is_attached(*session) || self.cx.time_as_leader() >= ATTACH_TIMEOUT;
        let is_live = |session: &SessionId| self.cx.is_session_live(*session);
        for session in sessions.iter().copied().filter(is_live).filter(may_block).collect::<Vec<_>>() {
            self.fences.block(self.cx, self.log, self.sessions, self.leases, session, fx);
        }
        self.coordinator.coverage.0.retain(|session, _| self.fences.get(*session).is_some());
        for &session in sessions {
            if let Some(fence) = self.fences.get(session).filter(|fence| fence.committed) {
                self.coordinator.coverage.update(&self.cx.state, session, fence, self.cx.now);
            }
        }
        for &session in sessions.iter().filter(|_| !is_powered_off) {
            if self.coverage_delay(session, extent).is_none() {
                self.fences.make_final(self.cx, session);
            }
        }
    }

    /// Continues the fence of one client, and returns what it waits for. The requester repeats the call.
    pub(super) fn advance_client_fence(
        &mut self,
        client: Incarnation,
        extent: Extent,
        fx: &mut Effects,
    ) -> Option<FenceDelay> {
        let own = self.cx.state.sessions().filter(|(_, row)| row.incarnation == client);
        let sessions: Vec<SessionId> = own.map(|(session, _)| session).collect();
        self.end_sessions(&sessions, extent, false, fx);
        sessions.into_iter().find_map(|session| self.session_delay(session, extent))
    }

    pub(super) fn advance_fence(&mut self, host: HostId, fx: &mut Effects) {
        let node = self.cx.state.coordination().nodes.get(host).filter(|node| node.state == NodeState::Fencing);
        let Some(node) = node.cloned() else { return };
        let sessions = Vec::from_iter(sessions_of(&self.cx.state, &node));
        self.end_sessions(&sessions, Extent::Reachable, node.is_powered_off, fx);
        let has_holdings = self.cx.state.coordination().has_holdings(host);
        let change = match self.delay(host, &node, Extent::Complete) {
            None => NodeChange::FinishFence,
            Some(_) if has_holdings && self.is_releasable(host, &node) => NodeChange::Release,
            Some(_) => return,
        };
        let is_new = self.coordinator.finishing.get(&host) != Some(&node.version);
        if is_new && self.propose_change(host, node.version, change) {
            self.coordinator.finishing.insert(host, node.version);
        }
    }

    fn is_releasable(&self, host: HostId, node: &Node) -> bool {
        self.has_partial_fences() && self.delay(host, node, Extent::Reachable).is_none()
    }

    /// Whether a failed node has been released, and only unreachable chunks keep its fence from being complete.
    pub(super) fn may_readmit(&self, host: HostId, node: &Node) -> bool {
        node.state == NodeState::Fencing
            && !node.is_fenced_by_operator
            && !self.cx.state.coordination().has_holdings(host)
            && self.is_releasable(host, node)
    }

    fn has_partial_fences(&self) -> bool {
        let state = &self.cx.state;
        state.feature_level() >= PARTIAL_FENCES_LEVEL && state.coordination().rules.successors_skip_unreached_chunks
    }

    /// Returns what keeps the node's fence from reaching this extent.
    pub(super) fn delay(&self, host: HostId, node: &Node, extent: Extent) -> Option<FenceDelay> {
        let (state, now) = (&self.cx.state, self.cx.now);
        let coordination = state.coordination();
        // A session from before the feature level was raised may belong to any host.
        if state.sessions().any(|(session, row)| row.block.is_none() && coordination.origins.get(session).is_none()) {
            return Some(FenceDelay::Sessions);
        }
        for session in sessions_of(state, node).filter(|_| coordination.rules.fences_wait_for_storage) {
            let is_blocked = state.session(session).is_none_or(|row| row.block.is_some());
            if !(is_blocked && node.is_powered_off)
                && let Some(delay) = self.session_delay(session, extent)
            {
                return Some(delay);
            }
        }
        let has_lease = !(node.is_lease_over
            || node.is_powered_off
            || self.coordinator.liveness.has_expired(host, timing_bound(state.kv()), now));
        (has_lease && coordination.has_holdings(host) && coordination.rules.fences_wait_for_leases)
            .then_some(FenceDelay::Lease)
    }

    fn session_delay(&self, session: SessionId, extent: Extent) -> Option<FenceDelay> {
        let awaits_witnesses = || (!self.fences.is_final(self.cx, session)).then_some(FenceDelay::Sessions);
        self.coverage_delay(session, extent).or_else(awaits_witnesses)
    }

    /// Returns `None` once no write of the session to the chunks of this extent can be acknowledged.
    fn coverage_delay(&self, session: SessionId, extent: Extent) -> Option<FenceDelay> {
        // While no server at all replies, successors could only fail.
        let have_servers_replied = |fence: &SessionFence| !fence.is_recent() && !fence.acked_by.is_empty();
        let skips_unreached = extent == Extent::Reachable
            && self.has_partial_fences()
            && self.fences.get(session).is_some_and(have_servers_replied);
        match self.coordinator.coverage.0.get(&session) {
            _ if is_settled(&self.cx.state, session) => None,
            Some(_) if skips_unreached => None,
            Some(check) => check.unfenced.clone().map(FenceDelay::ChunkServers),
            None => Some(FenceDelay::Sessions),
        }
    }
}

fn is_settled(state: &State, session: SessionId) -> bool {
    state.session(session).is_none_or(|row| row.block.is_some_and(|block| block.settled))
}

/// Returns the servers of a chunk that the session may write, and none of whose members has stored the fence. A write
/// needs every member, so one member that rejects it is enough.
fn unfenced_replica_set(state: &State, session: SessionId, fence: &SessionFence) -> Option<Vec<CsId>> {
    let witnesses = state.fence_witnesses(session).unwrap_or_default();
    let mut open = fence.servers_without(state);
    open.retain(|cs| !witnesses.contains(*cs) && state.admin_state(*cs) != AdminState::Dropped);
    let servers_if_open = |chunk: ChunkRecord| {
        let servers: BTreeSet<CsId> = chunk.view.members.iter().map(|m| m.cs).collect();
        (!servers.is_empty() && servers.is_subset(&open)).then(|| servers.into_iter().collect())
    };
    if !state.replicas().may_have_chunks_within(&open) {
        return None;
    }
    let all_open = || Some(open.iter().copied().collect());
    let search = |chunks: &mut dyn Iterator<Item = ChunkId>| {
        let found = chunks.take(EXAMINED_MAX).find_map(|chunk| servers_if_open(state.chunk(chunk)?));
        found.or_else(|| chunks.next().and_then(|_| all_open()))
    };
    let chunks = || fence.writable.iter().flatten().flat_map(|ino| state.all_chunks(*ino));
    match (&fence.writable, fence.unreached()) {
        (Some(_), _) if chunks().nth(FEW_CHUNKS).is_none() => chunks().find_map(|(.., chunk)| servers_if_open(chunk)),
        (Some(files), Some(scan)) => search(&mut files.iter().flat_map(|ino| scan.of_file(*ino))),
        (None, Some(scan)) => search(&mut scan.all()),
        // Waiting for the remaining acknowledgements or for the scan is cheaper than reading many chunks.
        (_, None) => all_open(),
    }
}
