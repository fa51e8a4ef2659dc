//! Inline data. The content of a small file is stored in its inode as long as it stays small and all writes are
//! buffered.

use super::{BufferPool, FileBuffer};

/// Where the cluster stores a file's content.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Location {
    /// It must be queried under the lease.
    Unknown,
    Inode,
    Chunks,
}

impl Location {
    pub fn known(is_inline: bool) -> Location {
        if is_inline { Location::Inode } else { Location::Chunks }
    }
}

/// The entire content of a small file.
#[derive(Debug, Default)]
pub(super) struct InlineData {
    content: Vec<u8>,
    /// The inode does not have it yet.
    dirty: bool,
    /// Incremented on every change.
    version: u64,
    /// Number of its bytes included in the pool's total of dirty bytes.
    counted: u64,
}

impl FileBuffer {
    pub fn location(&self) -> Location {
        self.location
    }
    /// Whether the content is inline data, in the inode or so far only in memory.
    pub fn is_inline(&self) -> bool {
        self.location == Location::Inode || self.inline.is_some()
    }
    /// Whether the content is known to be in chunks.
    pub fn is_in_chunks(&self) -> bool {
        self.location == Location::Chunks && self.inline.is_none()
    }
    /// The content of a small file, if it is in memory.
    pub fn inline_content(&self) -> Option<&[u8]> {
        self.inline.as_ref().map(|inline| &inline.content[..])
    }
    /// The content of a small file, if the inode does not have it yet.
    pub fn dirty_inline_content(&self) -> Option<&[u8]> {
        self.inline.as_ref().filter(|inline| inline.dirty).map(|inline| &inline.content[..])
    }

    /// Records where the content is.
    pub fn set_location(&mut self, location: Location) {
        self.location = location;
    }
    /// Like [`Self::set_location`], and drops the inline data in memory because it is out of date.
    pub fn reset_location(&mut self, location: Location) {
        self.location = location;
        self.inline = None;
    }
    /// Records the inode's inline data, or that it has none.
    pub fn on_inline_loaded(&mut self, content: Option<Vec<u8>>) {
        self.location = Location::known(content.is_some());
        if let Some(content) = content {
            // Content written in the meantime takes precedence.
            self.inline.get_or_insert(InlineData { content, ..InlineData::default() });
        }
    }
    /// Writes into the inline data, which must be in memory unless it is empty. Returns its new length.
    pub fn write_inline(&mut self, offset: usize, data: &[u8], pool: &mut BufferPool) -> u64 {
        let inline = self.inline.get_or_insert_default();
        let end = offset + data.len();
        if inline.content.len() < end {
            inline.content.resize(end, 0);
        }
        inline.content[offset..end].copy_from_slice(data);
        inline.dirty = true;
        inline.version += 1;
        let length = inline.content.len() as u64;
        pool.charge(length - inline.counted);
        inline.counted = length;
        length
    }
    /// Begins a write-out of the inline data. Returns the content and its version if it is dirty.
    pub fn hand_over_inline(&mut self) -> Option<(Vec<u8>, u64)> {
        self.handed_mark = self.dirty_mark;
        self.inline.as_ref().filter(|inline| inline.dirty).map(|inline| (inline.content.clone(), inline.version))
    }
    /// Records that the content is still only in memory, so a flush that waited for its write-out has to send it again.
    pub fn on_inline_refused(&mut self) {
        self.handed_mark = 0;
    }
    /// Records that the inode now has the content of `version`. Returns the length of the content in memory.
    pub fn on_inline_stored(&mut self, version: u64, pool: &mut BufferPool) -> Option<u64> {
        self.location = Location::Inode;
        let inline = self.inline.as_mut()?;
        let length = inline.content.len() as u64;
        if inline.version == version {
            inline.dirty = false;
            pool.release(std::mem::take(&mut inline.counted));
            self.stop_timer_if_clean(pool);
        }
        Some(length)
    }
    /// Moves inline data that was never stored in the inode to the dirty extents.
    pub fn spill_inline(&mut self, pool: &mut BufferPool) {
        if let Some(inline) = self.inline.take() {
            self.extents.write(0, &inline.content);
            pool.charge(inline.content.len() as u64);
            pool.release(inline.counted);
        }
    }
    /// Records that the inline data is now in the first chunk, and returns its length.
    pub fn on_moved_to_chunks(&mut self, pool: &mut BufferPool) -> u64 {
        self.location = Location::Chunks;
        self.release_inline(pool)
    }
    /// Drops inline data that the inode has too, because it is valid only under the lease.
    pub fn drop_clean_inline(&mut self) {
        self.inline.take_if(|inline| !inline.dirty);
    }
    /// Drops the inline data and returns its length.
    pub(super) fn release_inline(&mut self, pool: &mut BufferPool) -> u64 {
        let inline = self.inline.take().unwrap_or_default();
        pool.release(inline.counted);
        self.stop_timer_if_clean(pool);
        inline.content.len() as u64
    }
}
