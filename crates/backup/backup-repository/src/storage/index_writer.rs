//! Collects uploaded packs into index files.

use super::lock::Lock;
use super::objects::Kind;
use crate::Result;
use crate::format::pack::{IndexFile, Pack};
use std::time::{Duration, Instant};

/// At about 150 bytes of JSON for each blob, a file stays below the format's 8 MiB.
pub const BLOBS_PER_FILE: usize = 40_000;
/// After a crash, the next backup uploads the packs again that were not yet in an index file.
const MAX_DELAY: Duration = Duration::from_secs(600);

pub struct IndexWriter<'a> {
    lock: &'a Lock,
    file: IndexFile,
    blobs: usize,
    started: Instant,
}

impl<'a> IndexWriter<'a> {
    pub fn new(lock: &'a Lock) -> Self {
        Self { lock, file: IndexFile::default(), blobs: 0, started: Instant::now() }
    }

    pub fn add(&mut self, pack: Pack) -> Result<()> {
        self.blobs += pack.blobs.len();
        self.file.packs.push(pack);
        if self.blobs >= BLOBS_PER_FILE || self.started.elapsed() >= MAX_DELAY { self.flush() } else { Ok(()) }
    }

    pub fn flush(&mut self) -> Result<()> {
        if !self.file.packs.is_empty() {
            self.lock.publish(Kind::Index, &self.file)?;
            *self = Self::new(self.lock);
        }
        Ok(())
    }
}
