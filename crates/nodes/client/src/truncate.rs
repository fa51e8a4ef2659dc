//! Updates the client's state of a file after its size has been set.

use crate::Client;
use crate::change::{Change, QueuedChange};
use crate::inline::Inline;
use crate::op::OpKind;
use types::InodeId;

impl Client {
    /// Applies a size change committed by the leader. Chunks beyond the new size are dropped, and the rest of the last
    /// chunk must be zeroed before the file grows again.
    pub(crate) fn apply_truncate(
        &mut self,
        ino: InodeId,
        size: u64,
        mtime: i64,
        truncate_gen: u32,
        zero: Option<(u64, u64)>,
        inline: bool,
    ) {
        let Some(f) = self.files.get_mut(&ino) else { return };
        f.truncate_gen = truncate_gen;
        f.mtime = mtime;
        f.zero = zero;
        f.zeroed = false;
        f.end_dirty = false;
        f.unreported_end = None;
        f.inline = if inline { Inline::Yes } else { Inline::No };
        f.inline_data = None;
        f.reset_size(size);
        let first_gone = size.div_ceil(1 << f.layout.chunk_log2);
        let gone: Vec<u32> = f.chunks.keys().copied().filter(|i| u64::from(*i) >= first_gone).collect();
        for index in gone {
            self.remove_chunk(ino, index);
        }
        if let Some(f) = self.files.get_mut(&ino) {
            f.absent.retain(|i, _| u64::from(*i) < first_gone);
            f.lost.retain(|i| u64::from(*i) < first_gone);
        }
        self.dirty.insert(ino);
    }
    fn remove_chunk(&mut self, ino: InodeId, index: u32) {
        let Some(f) = self.files.get_mut(&ino) else { return };
        f.busy.remove(&index);
        let Some(c) = f.chunks.remove(&index) else { return };
        f.unflushed.remove(&c.id);
        f.indices.remove(&c.id);
        self.chunks.remove(&c.id);
        let reads: Vec<u64> =
            self.reads.iter().filter(|(_, r)| r.ino == ino && r.is_for_chunk(c.id)).map(|(id, _)| *id).collect();
        for id in reads {
            self.stall_read(id);
        }
    }
    /// Requeues a size change at the front, because the leader found that the lease had ended.
    pub(crate) fn requeue_truncate(&mut self, ino: InodeId, ticket: u64, size: u64, lease_held: bool) {
        if lease_held {
            self.suspend(ino);
        }
        let change = match self.ops.get(&ticket).map(|o| &o.kind) {
            Some(OpKind::Change { .. }) => Change::Zero { offset: size, length: 0, discard: false, keep_size: false },
            Some(_) => Change::Truncate { size },
            None => return,
        };
        let since = self.now;
        if let Some(op) = self.ops.get_mut(&ticket)
            && matches!(change, Change::Zero { .. })
        {
            op.left = op.left.saturating_sub(1);
        }
        self.file(ino).changes.push_front(QueuedChange::new(ticket, since, change));
        self.dirty.insert(ino);
    }
}
