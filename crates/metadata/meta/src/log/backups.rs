//! Serves this server's snapshot to the backup command.

use super::RaftLog;
use crate::context::Context;
use types::NodeId;
use wire::admin::Reply;

impl RaftLog {
    /// Returns the durable snapshot if it includes log index `index`. Otherwise starts one, if that index has been
    /// applied.
    pub fn snapshot_including(&mut self, cx: &Context, index: u64) -> Option<consensus::SnapshotInfo> {
        if index <= cx.state.position().index {
            self.snapshots.request(index);
        }
        self.consensus.current_snapshot().filter(|s| s.index >= index && s.len > 0).cloned()
    }

    /// Replies with the header of a snapshot that includes `index`, once there is one.
    pub fn begin_backup(&mut self, cx: &Context, index: u64) -> Reply {
        let Some(cluster) = cx.state.cluster() else { return Reply::Refused("this server has no metadata yet".into()) };
        match self.snapshot_including(cx, index) {
            Some(info) => {
                Reply::Backup(info.encode_header(consensus::Identity { cluster: cluster.id, owner: cx.id }).into())
            }
            None if self.snapshots.error().is_empty() => Reply::Pending,
            None => Reply::Refused(format!("the server cannot write a snapshot: {}", self.snapshots.error())),
        }
    }

    /// Starts to read a piece of the snapshot, which Raft sends later. Returns a reply only if that is impossible.
    pub fn read_backup(&mut self, client: NodeId, piece: wire::snapshot::PieceRequest) -> Option<Reply> {
        let is_reading = self.consensus.read_piece(client, piece);
        (!is_reading).then(|| Reply::Refused("a newer snapshot has replaced the one that was being read".into()))
    }
}
