//! The test files of a flush check. Each thread writes block N at position N modulo the file's block count, with
//! content derived from the run id, the thread and N.

use anyhow::{Result, ensure};
use host::directory::RealDirectory;
use host::disk::{Directory, FileId};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::ops::RangeInclusive;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use types::rng::mix;

/// Blocks are multiples of the sector size, so that a write torn by a power cut cannot affect its neighbours.
const SECTOR: u32 = 4096;
const BLOCK_MAX: u32 = 16 << 20;
const THREADS_MAX: u16 = 128;

/// The parameters of one check.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Run {
    /// A random id, so that blocks from an earlier check are not mistaken for this one's.
    pub id: u64,
    pub block_size: u32,
    /// Number of blocks in each file.
    pub blocks: u32,
    pub threads: u16,
}

/// How a check makes its blocks durable. One check cannot test both, because each flush would also save the other blocks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Method {
    Flush,
    /// As a chunk server writes its journal. A disk that supports FUA gets no flush.
    DurableWrite,
}

/// The file of one thread.
pub enum TestFile {
    Flushed(File),
    WrittenDurably(RealDirectory, FileId),
}

impl TestFile {
    /// Creates the file durably.
    pub fn create(dir: &Path, run: Run, thread: u16, method: Method) -> Result<TestFile> {
        if method == Method::Flush {
            let file = File::create_new(path(dir, thread))?;
            file.sync_all().and_then(|()| File::open(dir)?.sync_all())?;
            return Ok(TestFile::Flushed(file));
        }
        // The file is filled with zeros, because the file system would add a flush to the first write of each block.
        let mut directory = RealDirectory::open(dir, true, 0)?;
        let file = directory.create(&name(thread), u64::from(run.blocks) * u64::from(run.block_size))?;
        Ok(TestFile::WrittenDurably(directory, file))
    }
}

fn name(thread: u16) -> String {
    format!("hwflush-{thread}")
}

/// Returns the path of a thread's file.
pub fn path(dir: &Path, thread: u16) -> PathBuf {
    dir.join(name(thread))
}

impl Run {
    /// Returns the run if its parameters are valid.
    pub fn validated(self) -> Result<Run> {
        let fits = (SECTOR..=BLOCK_MAX).contains(&self.block_size) && self.block_size.is_multiple_of(SECTOR);
        ensure!(fits, "invalid block size: expected a multiple of {SECTOR} bytes, up to {BLOCK_MAX}");
        ensure!(self.blocks >= 2, "invalid -n {}: the minimum is 2 blocks", self.blocks);
        ensure!(
            (1..=THREADS_MAX).contains(&self.threads),
            "invalid -t {}: expected 1 to {THREADS_MAX} threads",
            self.threads
        );
        Ok(self)
    }
    fn content(&self, thread: u16, number: u64) -> Vec<u8> {
        // SplitMix64 yields data that the disk can neither compress nor deduplicate.
        let seed = mix(mix(self.id ^ u64::from(thread)) ^ number);
        (0..u64::from(self.block_size / 8)).flat_map(|i| mix(seed.wrapping_add(i)).to_le_bytes()).collect()
    }
    fn offset(&self, number: u64) -> u64 {
        number % u64::from(self.blocks) * u64::from(self.block_size)
    }
    /// Writes a block and makes it durable.
    pub fn write(&self, file: &mut TestFile, thread: u16, number: u64) -> Result<()> {
        let (content, offset) = (self.content(thread, number), self.offset(number));
        match file {
            TestFile::Flushed(file) => Ok(file.write_all_at(&content, offset).and_then(|()| file.sync_data())?),
            TestFile::WrittenDurably(directory, file) => Ok(directory.write_durably(*file, offset, &content)?),
        }
    }
    /// Returns the blocks that must be intact if the witness has recorded block `flushed`. The following block may have
    /// overwritten the oldest one, wholly or in part. No later block can have been written, because the writer waits
    /// for the witness.
    pub fn required_blocks(&self, flushed: u64) -> RangeInclusive<u64> {
        flushed.saturating_sub(u64::from(self.blocks) - 2).max(1)..=flushed
    }
    /// Whether this block is intact. An unreadable block counts as lost.
    pub fn has_block(&self, file: &File, thread: u16, number: u64) -> bool {
        let mut found = vec![0; self.block_size as usize];
        file.read_exact_at(&mut found, self.offset(number)).is_ok() && found == self.content(thread, number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_block_in_flight_may_be_torn() {
        for method in [Method::Flush, Method::DurableWrite] {
            let dir = std::env::temp_dir().join(format!("pstorage-flush-check-{}", std::process::id()));
            std::fs::create_dir_all(&dir).unwrap();
            check_blocks(&dir, method);
            std::fs::remove_dir_all(&dir).unwrap();
        }
    }

    fn check_blocks(dir: &Path, method: Method) {
        let run = Run { id: 7, block_size: 8192, blocks: 4, threads: 1 };
        let mut written = TestFile::create(dir, run, 0, method).unwrap();
        let file = File::options().read(true).write(true).open(path(dir, 0)).unwrap();
        let lost = |run: Run, flushed| {
            run.required_blocks(flushed).filter(|n| !run.has_block(&file, 0, *n)).collect::<Vec<_>>()
        };
        assert!(lost(run, 0).is_empty());
        assert_eq!(lost(run, 2), [1, 2]);
        (1..=10).for_each(|n| run.write(&mut written, 0, n).unwrap());
        assert!(lost(run, 9).is_empty(), "the witness has not recorded the last block");
        assert_eq!(lost(run, 11), [11], "an older block is in its position");
        assert_eq!(lost(Run { id: 8, ..run }, 10), [8, 9, 10]);
        file.write_all_at(b"torn", run.offset(11) + 5000).unwrap();
        assert!(lost(run, 10).is_empty());
        file.write_all_at(b"torn", run.offset(8) + 5000).unwrap();
        assert_eq!(lost(run, 10), [8]);
    }
}
