//! Inline data. The content of a small file is stored in its inode as long as it stays small and all writes are
//! buffered.

use crate::Client;
use crate::calls::CallPurpose;
use types::{INLINE_MAX, InodeId};
use wire::LeaseKind;
use wire::names::MetaOp;

/// Whether a file's content is stored inline.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Inline {
    /// It must be queried under the lease.
    Unknown,
    /// In the inode.
    Yes,
    /// In chunks.
    No,
}

/// The entire content of a small file.
#[derive(Debug)]
pub(crate) struct InlineData {
    pub content: Vec<u8>,
    /// The inode does not have it yet.
    pub dirty: bool,
    /// Incremented on every change.
    pub version: u64,
    /// Number of its bytes included in the client's total of dirty bytes.
    pub counted: u64,
}

impl Client {
    /// Returns true if it is known whether the content is inline. Otherwise starts the query.
    pub(crate) fn ensure_location_known(&mut self, ino: InodeId) -> bool {
        let Some(f) = self.files.get(&ino) else { return false };
        if f.inline != Inline::Unknown {
            return true;
        }
        if f.stage.is_none() {
            self.load_inline(ino);
        }
        false
    }
    /// Returns true if the content is in chunks. Otherwise starts moving it there.
    pub(crate) fn ensure_in_chunks(&mut self, ino: InodeId) -> bool {
        let Some(f) = self.files.get(&ino) else { return false };
        if f.inline == Inline::No && f.inline_data.is_none() {
            return true;
        }
        if f.writing_out > 0 || f.calls > 0 {
            return false;
        }
        if f.inline == Inline::No {
            self.spill_inline(ino);
            return true;
        }
        if f.stage.is_none() {
            self.start_move_to_chunks(ino);
        }
        false
    }
    /// Moves small-file content that was never stored in the inode to the ordinary write buffer.
    fn spill_inline(&mut self, ino: InodeId) {
        let Some(f) = self.files.get_mut(&ino) else { return };
        let Some(s) = f.inline_data.take() else { return };
        f.buffer.write(0, &s.content);
        self.buffered = (self.buffered + s.content.len() as u64).saturating_sub(s.counted);
    }

    /// Applies a buffered write to a small file's inline data. Returns `None` if the write cannot be stored inline, and
    /// `Some(false)` if it has to wait.
    pub(crate) fn try_inline_write(&mut self, ino: InodeId, ticket: u64, offset: u64, data: &[u8]) -> Option<bool> {
        let end = offset.checked_add(data.len() as u64).filter(|e| *e <= INLINE_MAX as u64)? as usize;
        let wall = self.wall();
        let f = self.files.get_mut(&ino)?;
        if f.end() > INLINE_MAX as u64 {
            return None; // A hole has made the file too long for inline data.
        }
        if f.inline_data.is_none() {
            match f.inline {
                Inline::Yes if f.size == 0 => {
                    f.inline_data = Some(InlineData { content: Vec::new(), dirty: false, version: 0, counted: 0 });
                }
                Inline::Yes => {
                    if f.stage.is_none() {
                        self.load_inline(ino);
                    }
                    return Some(false);
                }
                Inline::No if f.is_blank() => {
                    f.inline_data = Some(InlineData { content: Vec::new(), dirty: false, version: 0, counted: 0 });
                }
                _ => return None,
            }
        }
        let s = f.inline_data.as_mut()?;
        if s.content.len() < end {
            s.content.resize(end, 0);
        }
        s.content[offset as usize..end].copy_from_slice(data);
        s.dirty = true;
        s.version += 1;
        let more = s.content.len() as u64 - s.counted;
        s.counted = s.content.len() as u64;
        f.acknowledged_end = f.acknowledged_end.max(s.counted);
        f.mtime = f.mtime.max(wall);
        self.buffered += more;
        self.note_dirty(ino);
        if let Some(op) = self.ops.get_mut(&ticket)
            && let crate::op::OpKind::Append { at, .. } = &mut op.kind
        {
            *at = Some(offset);
        }
        self.complete_immediately(ticket);
        Some(true)
    }
    /// Sends a small file's content to the leader.
    pub(crate) fn write_out_inline(&mut self, ino: InodeId) {
        let Some(f) = self.files.get_mut(&ino) else { return };
        let Some(epoch) = f.epoch() else { return };
        let Some(s) = f.inline_data.as_ref().filter(|s| s.dirty) else { return };
        let (body, version, mtime) = (s.content.clone(), s.version, Some(f.mtime));
        f.calls += 1;
        f.writing_out += 1;
        let ticket = self.internal_ticket();
        let kind = crate::op::OpKind::WriteOut { ino, bytes: 0 };
        self.ops.insert(ticket, crate::op::Op::new(1, kind, self.now));
        let whom = CallPurpose::SetInline { ino, epoch, ticket, version };
        self.call(whom, MetaOp::SetBody { ino, body, mtime, epoch }, LeaseKind::None);
    }
    /// Records that the inode now has the content of `version`.
    pub(crate) fn on_inline_stored(&mut self, ino: InodeId, version: u64) {
        let Some(f) = self.files.get_mut(&ino) else { return };
        f.inline = Inline::Yes;
        let Some(s) = &mut f.inline_data else { return };
        f.size = s.content.len() as u64;
        if s.version == version {
            s.dirty = false;
            self.buffered = self.buffered.saturating_sub(std::mem::take(&mut s.counted));
            self.note_clean(ino);
        }
    }
    /// Records the inode's inline data, or that it has none.
    pub(crate) fn set_inline_data(&mut self, ino: InodeId, body: Option<Vec<u8>>) {
        let Some(f) = self.files.get_mut(&ino) else { return };
        match body {
            Some(content) => {
                f.inline = Inline::Yes;
                // Content written in the meantime takes precedence.
                f.inline_data.get_or_insert(InlineData { content, dirty: false, version: 0, counted: 0 });
            }
            None => f.inline = Inline::No,
        }
    }
    /// Records whether the content is inline, from a reply that came with the lease.
    pub(crate) fn set_content_location(&mut self, ino: InodeId, inline: bool) {
        if let Some(f) = self.files.get_mut(&ino).filter(|f| f.lease.is_some() && f.inline_data.is_none()) {
            f.inline = if inline { Inline::Yes } else { Inline::No };
            self.dirty.insert(ino);
        }
    }
    /// Handles an inode that turned out to have no inline data. The location is queried again unless it is known by
    /// now.
    pub(crate) fn on_inline_missing(&mut self, ino: InodeId) {
        let f = self.file(ino);
        if f.inline == Inline::Yes || f.lease.is_none() {
            f.inline = Inline::Unknown;
            f.inline_data = None;
        }
        self.dirty.insert(ino);
    }
    /// Discards the file's dirty data.
    pub(crate) fn drop_dirty(&mut self, ino: InodeId) {
        let Some(f) = self.files.get_mut(&ino) else { return };
        self.buffered = self.buffered.saturating_sub(f.buffer.bytes());
        f.buffer.take();
        if let Some(s) = f.inline_data.take() {
            self.buffered = self.buffered.saturating_sub(s.counted);
        }
        self.note_clean(ino);
    }
}

impl crate::file::File {
    /// Whether the file has never been written, as far as local state shows.
    fn is_blank(&self) -> bool {
        self.size == 0
            && self.dequeued_end == 0
            && self.acknowledged_end == 0
            && self.chunks.is_empty()
            && self.buffer.is_empty()
            && self.pieces.is_empty()
            && self.in_flight == 0
    }
}
