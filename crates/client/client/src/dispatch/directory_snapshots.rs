//! Serves the file operations on the inodes below a `.snapshots` directory, which need no lease.

use super::Client;
use crate::calls::{CallPurpose, Outcome};
use crate::op::{ClientAnswer, ClientError, ClientOp, SnapshotOp, to_client_error};
use types::InodeId;
use wire::directory_snapshots::is_in_snapshot;
use wire::file_snapshots::SnapshotId;
use wire::names::{MetaError, MetaOp};

/// The inode number names the snapshot, so any id would do.
const ANY_ID: u32 = 1;

impl Client {
    /// Returns the operation unless it has been dealt with.
    pub(super) fn start_in_snapshot(&mut self, ticket: u64, op: ClientOp) -> Option<ClientOp> {
        let whole = |ino| SnapshotId { ino, id: ANY_ID };
        match op {
            ClientOp::Read { ino, offset, length } if is_in_snapshot(ino) => {
                self.start_snapshot_op(ticket, SnapshotOp::Read { snapshot: whole(ino), offset, length }, false);
            }
            ClientOp::Extents { ino, offset, length } | ClientOp::FirstExtents { ino, offset, length }
                if is_in_snapshot(ino) =>
            {
                let is_whole = matches!(op, ClientOp::Extents { .. });
                self.start_snapshot_op(ticket, SnapshotOp::Extents { snapshot: whole(ino), offset, length }, is_whole);
            }
            ClientOp::Write { ino, .. }
            | ClientOp::WriteDurably { ino, .. }
            | ClientOp::WritePage { ino, .. }
            | ClientOp::Append { ino, .. }
            | ClientOp::CompareWrite { ino, .. }
            | ClientOp::Zero { ino, .. }
            | ClientOp::Truncate { ino, .. }
                if is_in_snapshot(ino) =>
            {
                self.ops.report(ticket, Err(ClientError::Meta(MetaError::ReadOnly)));
            }
            op => return Some(op),
        }
        None
    }

    /// Completes a read of `ino` once the leader has confirmed that its snapshot has outlasted the read.
    pub(super) fn confirm_snapshot_read(&mut self, ticket: u64, ino: InodeId, answer: ClientAnswer) {
        self.snapshots.unconfirmed.insert(ticket, answer);
        self.calls.call(CallPurpose::ConfirmRead(ticket, ino), MetaOp::Getattr { ino });
    }

    pub(super) fn on_read_confirmed(&mut self, ticket: u64, ino: InodeId, outcome: Outcome) {
        let Some(answer) = self.snapshots.unconfirmed.take(ticket) else { return };
        let result = match outcome {
            Ok(_) => Ok(answer),
            Err(MetaError::SessionGone) => return self.confirm_snapshot_read(ticket, ino, answer),
            Err(MetaError::NotFound) => Err(ClientError::SnapshotDeleted),
            Err(error) => Err(to_client_error(error)),
        };
        self.ops.complete(ticket, result, self.env.now());
    }
}
