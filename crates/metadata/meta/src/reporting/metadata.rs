//! Builds the status of the metadata itself: its servers, feature level, size and restore.

use super::files;
use crate::capacity;
use crate::context::Context;
use crate::hold::Hold;
use crate::limits::MDS_TIMEOUT;
use crate::log::RaftLog;
use crate::members::Members;
use crate::salvage::Salvage;
use crate::servers::ChunkServers;
use crate::sessions::Sessions;
use meta_state::AdminState;
use types::{MdsId, NodeId};
use wire::admin::{MemberStatus, MetadataStatus, ProcessVersion, Support};
use wire::hello::Features;
use wire::share::Sharing;
use wire::status::MAX_REPORTED_CLIENTS;

/// The number of files that a status names.
const STATUS_FILES: usize = 5;

/// The components that the status of the metadata cluster describes.
pub(crate) struct MetadataReporter<'a> {
    pub cx: &'a Context,
    pub log: &'a RaftLog,
    pub members: &'a Members,
    pub hold: &'a Hold,
    pub servers: &'a ChunkServers,
    pub sessions: &'a Sessions,
    pub salvage: &'a Salvage,
    pub encoding: &'a crate::encoding::Encoding,
}

impl MetadataReporter<'_> {
    pub fn metadata_status(&self) -> MetadataStatus {
        let commit = self.log.raft().commit_index();
        let member = |(id, _): (MdsId, _)| {
            let needs_snapshot = self.log.raft().needs_snapshot(id);
            MemberStatus {
                id,
                lag: self.log.raft().matched(id).filter(|index| *index > 0).map(|index| commit.saturating_sub(index)),
                needs_snapshot,
                is_stuck: needs_snapshot && self.log.raft().is_snapshot_too_large_for(id),
                report: self.members.report_of(self.cx, self.log, id),
            }
        };
        MetadataStatus {
            level: self.cx.state.feature_level().try_into().unwrap_or(u8::MAX),
            processes: self.processes(),
            members: self.cx.state.members().map(member).collect(),
            usage: capacity::usage(self.cx, self.log),
            restore: self.salvage.restore_status(self.cx, self.hold, self.servers),
            servers_ahead: self.hold.servers_ahead(self.cx).collect(),
            lost_chunks: self.cx.state.lost_chunks().len() as u64,
            unreadable: files::unreadable_examples(
                self.cx,
                self.servers,
                self.encoding.unreadable_files(),
                STATUS_FILES,
            ),
        }
    }

    /// Lists the servers whose version matters for an upgrade, and the clients. A server that was removed while it is down
    /// does not matter.
    fn processes(&self) -> Vec<ProcessVersion> {
        let process = |node: NodeId, location: String, is_running: bool| {
            let features =
                if node == NodeId::Mds(self.cx.id) { Some(Features::SUPPORTED) } else { self.cx.features_of(node) };
            let support = features.filter(|_| is_running).map(|f| Support { release: f.release(), level: f.level() });
            ProcessVersion { node, location, support }
        };
        let mds = self.cx.state.members().filter_map(|(id, member)| {
            let is_running = id == self.cx.id || self.members.was_seen_within(self.cx, id, MDS_TIMEOUT);
            let address = self.members.address_of(id, &member.addr);
            (is_running || !member.leaving).then(|| process(NodeId::Mds(id), address, is_running))
        });
        let cs = self.servers.iter().filter_map(|(id, server)| {
            let is_in_service = !matches!(self.cx.state.admin_state(*id), AdminState::Releasing | AdminState::Dropped);
            (is_in_service || self.servers.is_running(self.cx, *id))
                .then(|| process(NodeId::Cs(*id), server.addr.clone(), self.servers.is_running(self.cx, *id)))
        });
        let attached = self.sessions.iter().map(|(_, client)| client).filter(|a| a.sharing != Sharing::WriteProxy);
        let clients =
            attached.map(|a| process(NodeId::Client(a.incarnation), a.description.clone(), a.reset.is_none()));
        mds.chain(cs).chain(clients.take(MAX_REPORTED_CLIENTS)).collect()
    }
}
