//! Reads the sources of copies, and writes them to their locations.

use super::{Copies, Job};
use crate::disk::Pending;
use crate::reads::{Consumer, Pieces, Reader};
use crate::request::Effects;
use bytes::Bytes;
use types::{BLOCK, BLOCKS_PER_UNIT};

/// The most blocks of one job.
const RUN_MAX: usize = 2 * BLOCKS_PER_UNIT as usize;
/// A source is given up after this many failed reads. All but the first two are a second apart. A checkpoint waits meanwhile, so
/// there are fewer than for a page.
const ATTEMPTS: u8 = 5;
const JOB_EXISTS: &str = "a job exists until its write completes";

pub(crate) struct Copier<'a> {
    pub copies: &'a mut Copies,
    pub reader: Reader<'a>,
}

impl Copier<'_> {
    /// Starts the copies that are due, while fewer than `blocks_max` are running.
    pub fn start_due(&mut self, blocks_max: usize, fx: &mut Effects) {
        while self.copies.running < blocks_max
            && let Some(loc) = self.copies.wanted.pop_front().or_else(|| self.copies.complete.pop_front())
        {
            // A checkpoint may have needed the first blocks of a unit before it was complete.
            let first = self.copies.waiting.range(loc..loc + u64::from(BLOCKS_PER_UNIT)).next().map(|(loc, _)| *loc);
            let Some(first) = first else { continue };
            let blocks = Vec::from_iter((first..).take(RUN_MAX).map_while(|loc| self.copies.waiting.remove(&loc)));
            while self.copies.wanted.pop_front_if(|loc| (first..first + blocks.len() as u64).contains(loc)).is_some() {}
            self.copies.running += blocks.len();
            self.copies.jobs.insert(first, Job { blocks, failures: 0, suspects: Vec::new() });
            self.read(first, fx);
        }
    }

    /// Repeats the reads that have failed. With `will_repeat`, the caller does that again in a second.
    pub fn retry_failed(&mut self, will_repeat: bool, fx: &mut Effects) {
        let failed = std::mem::replace(&mut self.copies.failed, will_repeat.then(Vec::new));
        failed.into_iter().flatten().for_each(|first| self.read(first, fx));
    }

    fn read(&mut self, first: u64, fx: &mut Effects) {
        let (job, locator, mut sources) = (&self.copies.jobs[&first], self.reader.locator(), Vec::new());
        for source in (first..).take(job.blocks.len()).map(|loc| locator.source_at(loc)) {
            if job.failures > 0 || !locator.try_coalesce(&mut sources, &source) {
                sources.push(source);
            }
        }
        if let Some(pieces) = self.reader.gather(sources, Consumer::Copy { loc: first }, fx) {
            self.on_read(first, pieces, fx);
        }
    }

    /// Writes a job once its reads have finished. A source that is corrupt or unreadable becomes zeros, which fail the checksum
    /// like any other corrupt block.
    pub fn on_read(&mut self, first: u64, pieces: Pieces, fx: &mut Effects) {
        let job = self.copies.jobs.get_mut(&first).expect(JOB_EXISTS);
        if pieces.contains(&None) {
            job.failures += 1;
            match &mut self.copies.failed {
                _ if job.failures == 1 => return self.read(first, fx),
                Some(failed) if job.failures < ATTEMPTS => return failed.push(first),
                _ => {}
            }
        }
        let (zeros, size) = (self.reader.reads.zero_block(), BLOCK as usize);
        let split = |piece: Bytes| (0..piece.len()).step_by(size).map(move |at| piece.slice(at..at + size));
        let mut data =
            Vec::from_iter(pieces.into_iter().flat_map(|piece| split(piece.unwrap_or_else(|| zeros.clone()))));
        for (block, copy) in
            data.iter_mut().zip(&job.blocks).filter(|(block, copy)| checksum::crc32c(block) != copy.crc)
        {
            *block = zeros.clone();
            job.suspects.push((copy.chunk, copy.unit));
        }
        self.reader.cache.invalidate(first, data.len() as u32);
        self.reader.disk.write_blocks(Pending::Copy { loc: first }, first, data, fx);
    }

    pub fn on_written(&mut self, first: u64, fx: &mut Effects) {
        let Job { blocks, mut suspects, .. } = self.copies.jobs.remove(&first).expect(JOB_EXISTS);
        (first..).take(blocks.len()).for_each(|loc| self.reader.reads.on_copied(loc));
        self.copies.running -= blocks.len();
        self.copies.wanted_left -= blocks.iter().filter(|copy| copy.record <= self.copies.wanted_through).count();
        suspects.dedup();
        fx.suspect_units.append(&mut suspects);
    }
}
