//! Lets other operations overtake the writes to a chunk that waits for servers.
//!
//! Only overwrites and reads do so. Whatever changes the size depends on the outcome of all earlier writes.

use super::{Change, QueuedChange, Writer};
use marks::coverage_point;

impl Writer<'_> {
    fn is_blocked(&self, index: u32) -> bool {
        self.env.rules().stalled_chunks_block_only_themselves
            && self.chunks.is_blocked(index, self.servers, self.env.now())
    }

    /// Whether other operations may run although writes are in doubt. None of those writes extends the file then.
    pub fn may_overtake_in_doubt(&self) -> bool {
        let size = self.file.size.issued();
        self.file.in_doubt.iter().all(|write| write.msg.header.file_end <= size && self.is_blocked(write.index))
    }

    /// Whether the lease cannot be returned before a server does.
    pub fn is_return_blocked(&self) -> bool {
        let has_blocked_write = || {
            self.chunks.has_blocked_record(self.servers, self.env.now())
                || self.file.acknowledged_pieces().any(|piece| self.is_blocked(piece.index))
        };
        self.env.rules().stalled_chunks_block_only_themselves
            && if self.file.has_in_doubt() { self.may_overtake_in_doubt() } else { has_blocked_write() }
    }

    pub(super) fn is_overwrite(&self, queued: &QueuedChange) -> bool {
        let size = self.file.size.issued();
        matches!(queued.change, Change::Write { at: Some(_), .. })
            && queued.attempt.is_none()
            && queued.change.range(size).1 <= size
    }

    /// Moves an overwrite of another chunk to the front, if the first piece is blocked. Returns true then.
    pub(super) fn overtake_blocked_pieces(&mut self) -> bool {
        let position = self.file.pieces.iter().position(|piece| !self.is_blocked(piece.index));
        let Some(position) = position.filter(|position| *position > 0 && self.file.stage.is_none()) else {
            return false;
        };
        let piece = &self.file.pieces[position];
        if !piece.is_data() || piece.file_end_after(self.chunks.chunk_log2()) > self.file.size.issued() {
            return false;
        }
        coverage_point!("client.overtakes-blocked");
        self.file.pieces.make_contiguous()[..=position].rotate_right(1);
        true
    }
}
