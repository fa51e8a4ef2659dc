//! Applies a full stream over a volume that has content, and changes only the blocks that differ.
//!
//! A snapshot keeps every block that is overwritten or discarded. Replacing all blocks would therefore double the volume's space,
//! and a rollback after an interruption would need as much again.

use crate::copy::pipeline::{PIECE, Pipeline};
use crate::snapshots::rollback;
use anyhow::{Result, ensure};
use block::{Reply, Request};
use bytes::Bytes;
use std::collections::VecDeque;
use std::ops::Range;

const BLOCK: usize = types::BLOCK as usize;

/// The part of a volume that the stream has not reached. No write in flight touches it, so what was read from it stays valid.
pub(super) struct OldContent {
    rest: Range<u64>,
    /// The parts of `rest` before `mapped_until` that are not holes, in order.
    allocated: VecDeque<Range<u64>>,
    mapped_until: u64,
    /// The offset and the data of the last read, which also serves the small records that follow.
    cached: (u64, Bytes),
}

impl OldContent {
    pub fn new(rest: Range<u64>) -> OldContent {
        OldContent { mapped_until: rest.start, rest, allocated: VecDeque::new(), cached: (0, Bytes::new()) }
    }

    /// Applies a record with data. The stream has left out the zeros before it.
    pub fn write(&mut self, writes: &mut Pipeline<'_>, offset: u64, data: &Bytes) -> Result<()> {
        self.discard_until(writes, offset)?;
        let end = offset + data.len() as u64;
        let old = self.first_allocated(writes, end)?.and_then(|_| self.read(writes, offset..end));
        for run in differing_runs(&old.unwrap_or_default(), data) {
            writes.push(Request::Write { offset: offset + run.start as u64, data: data.slice(run), fua: false })?;
        }
        self.rest.start = end;
        Ok(())
    }

    pub fn discard_until(&mut self, writes: &mut Pipeline<'_>, end: u64) -> Result<()> {
        while let Some(bytes) = self.first_allocated(writes, end)? {
            self.rest.start = bytes.end;
            rollback::discard(writes, bytes)?;
        }
        self.rest.start = self.rest.start.max(end);
        Ok(())
    }

    /// Applies the end of the stream, which has left out the final zeros.
    pub fn discard_rest(&mut self, writes: &mut Pipeline<'_>) -> Result<()> {
        self.discard_until(writes, self.rest.end)
    }

    /// Returns the first part of the rest that is not a hole, as far as it lies before `end`.
    fn first_allocated(&mut self, volume: &Pipeline<'_>, end: u64) -> Result<Option<Range<u64>>> {
        loop {
            match self.allocated.front() {
                Some(first) if first.end <= self.rest.start => _ = self.allocated.pop_front(),
                Some(first) => {
                    let part = first.start.max(self.rest.start)..first.end.min(end);
                    return Ok(Some(part).filter(|part| !part.is_empty()));
                }
                None if self.mapped_until.max(self.rest.start) >= end => return Ok(None),
                None => {
                    let extents = volume.extents(self.mapped_until.max(self.rest.start)..self.rest.end)?;
                    ensure!(!extents.is_empty(), "unexpected reply from the cluster: no extents");
                    for extent in extents {
                        self.mapped_until = extent.offset + extent.length;
                        self.allocated.extend(extent.allocated.then_some(extent.offset..self.mapped_until));
                    }
                }
            }
        }
    }

    /// Returns `None` if the bytes cannot be read. The stream then overwrites them, which repairs a corrupt block.
    fn read(&mut self, volume: &Pipeline<'_>, bytes: Range<u64>) -> Option<Bytes> {
        if bytes.end > self.cached.0 + self.cached.1.len() as u64 {
            let length = PIECE.max(bytes.end - bytes.start).min(self.rest.end - bytes.start) as u32;
            let Ok(Reply::Data(data)) = volume.run(Request::Read { offset: bytes.start, length }) else { return None };
            self.cached = (bytes.start, data);
        }
        let (start, data) = &self.cached;
        Some(data.slice((bytes.start - start) as usize..(bytes.end - start) as usize))
    }
}

/// Returns the runs of blocks in `new` that `old` does not have. `old` may be shorter.
fn differing_runs(old: &[u8], new: &[u8]) -> Vec<Range<usize>> {
    let mut runs: Vec<Range<usize>> = Vec::new();
    let blocks = (0..new.len()).step_by(BLOCK).map(|start| start..new.len().min(start + BLOCK));
    for block in blocks.filter(|block| old.get(block.clone()) != Some(&new[block.clone()])) {
        match runs.last_mut() {
            Some(run) if run.end == block.start => run.end = block.end,
            _ => runs.push(block),
        }
    }
    runs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_blocks_that_differ_are_written() {
        let old = vec![1; 4 * BLOCK + 512];
        let mut new = old.clone();
        assert!(differing_runs(&old, &new).is_empty());
        [0, BLOCK + 7, 4 * BLOCK + 511].into_iter().for_each(|position| new[position] = 2);
        assert_eq!(differing_runs(&old, &new), [0..2 * BLOCK, 4 * BLOCK..new.len()]);
        assert_eq!(differing_runs(&old[..3 * BLOCK], &new), [0..2 * BLOCK, 3 * BLOCK..new.len()]);
    }
}
