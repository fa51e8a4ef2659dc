//! The write-back buffer: data that has been acknowledged to the application but is only in this client's memory.

mod extents;
mod inline;
mod pool;

pub(crate) use extents::Run;
pub(crate) use inline::Location;
pub(crate) use pool::BufferPool;

use crate::env::Env;
use extents::DirtyExtents;
use inline::InlineData;
use types::{BLOCK, InodeId, Nanos};

/// The content of one file that is in memory.
#[derive(Debug)]
pub(crate) struct FileBuffer {
    ino: InodeId,
    /// Dirty bytes that belong in chunks.
    extents: DirtyExtents,
    location: Location,
    /// The content of a small file, if loaded.
    inline: Option<InlineData>,
    /// Counts buffered changes. `handed_mark` is its value at the last write-out.
    dirty_mark: u64,
    handed_mark: u64,
    /// When the dirty data must be written out.
    due: Option<Nanos>,
}

impl FileBuffer {
    /// Creates an empty buffer. `record_max` is the maximum record size in bytes.
    pub fn new(ino: InodeId, record_max: u32) -> FileBuffer {
        let (extents, location) = (DirtyExtents::new(record_max), Location::Unknown);
        FileBuffer { ino, extents, location, inline: None, dirty_mark: 0, handed_mark: 0, due: None }
    }
    /// The dirty bytes that belong in chunks.
    pub fn extents(&self) -> &DirtyExtents {
        &self.extents
    }
    /// Whether writes acknowledged to the application are still only in memory.
    pub fn is_dirty(&self) -> bool {
        !self.extents.is_empty() || self.dirty_inline_content().is_some()
    }
    /// Number of dirty blocks. Inline data counts as one.
    pub fn dirty_blocks(&self) -> u64 {
        self.extents.bytes().div_ceil(u64::from(BLOCK)) + u64::from(self.dirty_inline_content().is_some())
    }
    /// The offset after the last byte in memory.
    pub fn end(&self) -> u64 {
        self.extents.end().max(self.inline_content().map_or(0, |content| content.len() as u64))
    }
    /// A number that stands for all changes buffered so far.
    pub fn dirty_mark(&self) -> u64 {
        self.dirty_mark
    }
    /// Whether the write-out of all changes up to `mark` has begun.
    pub fn is_handed_over(&self, mark: u64) -> bool {
        !self.is_dirty() || self.handed_mark >= mark
    }

    /// Stores bytes that belong in chunks.
    pub fn write(&mut self, offset: u64, data: &[u8], pool: &mut BufferPool) {
        let before = self.extents.bytes();
        self.extents.write(offset, data);
        pool.charge(self.extents.bytes() - before);
    }
    /// Counts a change, and starts the write-out timer unless it is running.
    pub fn note_dirty(&mut self, pool: &mut BufferPool, env: &mut Env) {
        self.dirty_mark += 1;
        if self.due.is_none() {
            self.start_timer(pool, env);
            env.wake_within(env.config().buffer_age);
        }
    }
    /// Restarts the write-out timer if it is running.
    pub fn restart_timer(&mut self, pool: &mut BufferPool, env: &Env) {
        if let Some(due) = self.due {
            pool.remove_deadline(due, self.ino);
            self.start_timer(pool, env);
        }
    }
    fn start_timer(&mut self, pool: &mut BufferPool, env: &Env) {
        let due = env.now() + env.config().buffer_age;
        self.due = Some(due);
        pool.add_deadline(due, self.ino);
    }
    fn stop_timer_if_clean(&mut self, pool: &mut BufferPool) {
        if !self.is_dirty()
            && let Some(due) = self.due.take()
        {
            pool.remove_deadline(due, self.ino);
        }
    }

    /// Removes all dirty extents for a write-out. The pool counts them until that has ended.
    pub fn take_extents(&mut self, pool: &mut BufferPool) -> Vec<Run> {
        self.handed_mark = self.dirty_mark;
        let runs = self.extents.take();
        self.stop_timer_if_clean(pool);
        runs
    }
    /// Like [`Self::take_extents`], for only those that fill whole records.
    pub fn take_full_records(&mut self, pool: &mut BufferPool) -> Vec<Run> {
        let runs = self.extents.take_full();
        self.stop_timer_if_clean(pool);
        runs
    }
    /// Discards all content.
    pub fn discard(&mut self, pool: &mut BufferPool) {
        pool.release(self.extents.bytes());
        self.extents.take();
        self.release_inline(pool);
    }
}
