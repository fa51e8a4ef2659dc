//! The files of a check: block number N of a thread stands at place N modulo the blocks of its file, and its content follows from
//! run, thread and N.

use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io;
use std::ops::RangeInclusive;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// A write that the power tears must not share a sector with its neighbours.
const SECTOR: u32 = 4096;
const BLOCK_MAX: u32 = 16 << 20;
const THREADS_MAX: u16 = 128;

/// One check.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Run {
    /// Drawn at random, so that blocks of an earlier check do not count.
    pub id: u64,
    pub block_size: u32,
    /// In each file.
    pub blocks: u32,
    pub threads: u16,
}

/// The file of a thread.
pub fn path(dir: &Path, thread: u16) -> PathBuf {
    dir.join(format!("hwflush-{thread}"))
}

impl Run {
    /// The same, if its numbers make sense.
    pub fn checked(self) -> Result<Run> {
        let fits = (SECTOR..=BLOCK_MAX).contains(&self.block_size) && self.block_size.is_multiple_of(SECTOR);
        ensure!(fits, "block size: give a multiple of {SECTOR} bytes, up to {BLOCK_MAX}");
        ensure!(self.blocks >= 2, "-n {}: give at least 2 blocks", self.blocks);
        ensure!((1..=THREADS_MAX).contains(&self.threads), "-t {}: give 1 to {THREADS_MAX} threads", self.threads);
        Ok(self)
    }
    fn content(&self, thread: u16, number: u64) -> Vec<u8> {
        // SplitMix64: nothing that a disk could compress or has seen before.
        let mix = |x: u64| {
            let x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            let x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
            x ^ (x >> 31)
        };
        let seed = mix(mix(self.id ^ u64::from(thread)) ^ number);
        (0..u64::from(self.block_size / 8)).flat_map(|i| mix(seed.wrapping_add(i)).to_le_bytes()).collect()
    }
    fn offset(&self, number: u64) -> u64 {
        number % u64::from(self.blocks) * u64::from(self.block_size)
    }
    /// Writes a block and flushes it.
    pub fn write(&self, file: &File, thread: u16, number: u64) -> io::Result<()> {
        file.write_all_at(&self.content(thread, number), self.offset(number))?;
        file.sync_data()
    }
    /// Blocks that must be there when the witness has heard of `flushed`. The next one may have been written, wholly or in part, over
    /// the oldest; no later one, for a writer waits for the witness.
    pub fn owed(&self, flushed: u64) -> RangeInclusive<u64> {
        flushed.saturating_sub(u64::from(self.blocks) - 2).max(1)..=flushed
    }
    /// Is this block there? One that cannot be read is not.
    pub fn has(&self, file: &File, thread: u16, number: u64) -> bool {
        let mut found = vec![0; self.block_size as usize];
        file.read_exact_at(&mut found, self.offset(number)).is_ok() && found == self.content(thread, number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_place_under_way_may_be_torn() {
        let file = File::from(rustix::fs::memfd_create("check", rustix::fs::MemfdFlags::CLOEXEC).unwrap());
        let run = Run { id: 7, block_size: 8192, blocks: 4, threads: 1 };
        let lost = |run: Run, flushed| run.owed(flushed).filter(|n| !run.has(&file, 0, *n)).collect::<Vec<_>>();
        assert!(lost(run, 0).is_empty());
        assert_eq!(lost(run, 2), [1, 2]);
        (1..=10).for_each(|n| run.write(&file, 0, n).unwrap());
        assert!(lost(run, 9).is_empty(), "the witness has not heard of the last one");
        assert_eq!(lost(run, 11), [11], "an older one stands in its place");
        assert_eq!(lost(Run { id: 8, ..run }, 10), [8, 9, 10]);
        file.write_all_at(b"torn", run.offset(11) + 5000).unwrap();
        assert!(lost(run, 10).is_empty());
        file.write_all_at(b"torn", run.offset(8) + 5000).unwrap();
        assert_eq!(lost(run, 10), [8]);
    }
}
