//! Writes to small files, whose content is stored in the inode, and the decision to move it to chunks.

use super::Writer;
use super::changes::Start;
use crate::buffer::Location;
use crate::calls::{CallPurpose, Outcome};
use crate::op::to_client_error;
use types::{INLINE_MAX, LeaseEpoch};
use wire::names::{MetaError, MetaOp};

impl Writer<'_> {
    /// Returns true if it is known whether the content is inline. Otherwise starts the query.
    pub fn ensure_location_known(&mut self) -> bool {
        let is_known = self.file.buffer.location() != Location::Unknown;
        if !is_known && self.file.stage.is_none() {
            self.load_inline();
        }
        is_known
    }
    /// Returns true if the content is in chunks. Otherwise starts moving it there.
    pub(super) fn ensure_in_chunks(&mut self) -> bool {
        if self.file.buffer.is_in_chunks() {
            return true;
        }
        if self.file.write_outs > 0 || self.file.leased_calls > 0 {
            return false;
        }
        if self.file.buffer.location() == Location::Chunks {
            self.file.buffer.spill_inline(&mut self.path.pool);
            return true;
        }
        if self.file.stage.is_none() {
            self.start_move_to_chunks();
        }
        false
    }
    /// Records whether the content is inline, from a reply that came with the lease.
    pub fn set_content_location(&mut self, is_inline: bool) {
        if self.lease.current().is_some() && self.file.buffer.inline_content().is_none() {
            self.file.buffer.set_location(Location::known(is_inline));
            self.resume();
        }
    }
    /// Handles an inode that turned out to have no inline data. The location is queried again unless it is known by
    /// now.
    pub fn on_inline_missing(&mut self) {
        if self.file.buffer.location() == Location::Inode || self.lease.current().is_none() {
            self.file.buffer.reset_location(Location::Unknown);
        }
        self.resume();
    }

    /// Applies a buffered write to a small file's inline data. Returns `None` if the write cannot be stored inline.
    pub(super) fn try_inline_write(&mut self, ticket: u64, offset: u64, data: &[u8]) -> Option<Start> {
        // A hole can make a file too long for inline data.
        if offset.checked_add(data.len() as u64)?.max(self.file.size.visible()) > INLINE_MAX as u64 {
            return None;
        }
        if self.file.buffer.inline_content().is_none() {
            match self.file.buffer.location() {
                Location::Inode if self.file.size.issued() == 0 => {}
                Location::Inode => {
                    if self.file.stage.is_none() {
                        self.load_inline();
                    }
                    return Some(Start::Wait);
                }
                Location::Chunks if self.is_blank() => {}
                _ => return None,
            }
        }
        let length = self.file.buffer.write_inline(offset as usize, data, &mut self.path.pool);
        self.note_buffered(length);
        self.ops.place_append(ticket, offset);
        self.finish_if_idle(ticket);
        Some(Start::Started)
    }
    /// Whether the file has never been written, as far as local state shows.
    fn is_blank(&self) -> bool {
        self.file.size.planned() == 0
            && self.chunks.is_empty()
            && self.file.buffer.extents().is_empty()
            && self.file.pieces.is_empty()
            && self.file.in_flight == 0
    }

    /// Sends a small file's content to the leader.
    pub(super) fn write_out_inline(&mut self) {
        let (Some(epoch), Some((body, version))) = (self.lease.epoch(), self.file.buffer.hand_over_inline()) else {
            return;
        };
        let (ino, ticket, mtime) = (self.ino(), self.begin_write_out(0, 1), Some(self.file.size.mtime()));
        self.file.leased_calls += 1;
        let purpose = CallPurpose::SetInline { ino, epoch, ticket, version };
        self.calls.call(purpose, MetaOp::SetBody { ino, body, mtime, epoch });
    }
    /// Handles the reply to the write-out `ticket` of the inline data's `version`.
    pub fn on_inline_written(&mut self, epoch: LeaseEpoch, ticket: u64, version: u64, outcome: Outcome) {
        let is_held = self.end_leased_call(epoch);
        let error = outcome.err();
        let final_error = error.filter(|error| matches!(error, MetaError::NotFound | MetaError::SessionGone));
        if error.is_some() {
            self.file.buffer.on_inline_refused();
        }
        match error {
            _ if !is_held => {}
            None => {
                if let Some(length) = self.file.buffer.on_inline_stored(version, &mut self.path.pool) {
                    self.file.size.note_stored_inline(length);
                }
            }
            Some(_) if final_error.is_some() => self.file.buffer.discard(&mut self.path.pool),
            Some(MetaError::NotHeld) => self.note_dirty(),
            // An interrupted move left chunks behind, so the content must go to chunks.
            Some(_) => {
                self.note_dirty();
                self.start_move_to_chunks();
            }
        }
        self.finish_part(ticket, final_error.map(to_client_error));
    }
}
