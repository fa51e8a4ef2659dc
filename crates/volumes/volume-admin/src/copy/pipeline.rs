//! Keeps several requests to a volume in flight, and returns their replies in order.

use crate::budget::reserve::Reserve;
use anyhow::{Result, bail};
use block::{Reply, Request};
use bytes::Bytes;
use session::observer::Observer;
use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;
use volume_stack::{Completion, Volume};

/// The bytes in one read or write.
pub const PIECE: u64 = 1 << 20;
const DEPTH: usize = 32;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The number of polls after which a wait is reported.
const POLLS_UNTIL_NOTICE: u32 = 150;

pub struct Pipeline<'a> {
    volume: &'a Volume,
    observer: &'a dyn Observer,
    in_flight: VecDeque<(u64, Completion)>,
    reserve: Option<&'a mut Reserve>,
}

impl<'a> Pipeline<'a> {
    pub fn new(volume: &'a Volume, observer: &'a dyn Observer) -> Pipeline<'a> {
        Pipeline { volume, observer, in_flight: VecDeque::new(), reserve: None }
    }

    /// Makes its writes stop at the reserve for guests. Their replies may then be dropped.
    pub fn within(self, reserve: Option<&'a mut Reserve>) -> Pipeline<'a> {
        Pipeline { reserve, ..self }
    }

    /// See [`Reserve::is_reached`].
    pub fn has_reached_reserve(&self) -> bool {
        self.reserve.as_ref().is_some_and(|reserve| reserve.is_reached())
    }

    fn admit(&mut self, bytes: u64) -> Result<()> {
        let Some(reserve) = self.reserve.take() else { return Ok(()) };
        let result = reserve.admit(bytes, self.observer, || {
            while self.pop()?.is_some() {}
            Ok(())
        });
        self.reserve = Some(reserve);
        result
    }

    /// Starts a request. If the pipeline is full, returns the offset and reply of the oldest.
    pub fn push(&mut self, request: Request) -> Result<Option<(u64, Reply)>> {
        if let Request::Write { data, .. } = &request {
            self.admit(data.len() as u64)?;
        }
        self.in_flight.push_back((request.range().start, self.volume.start(request)));
        if self.in_flight.len() > DEPTH { self.pop() } else { Ok(None) }
    }

    /// Waits for the oldest request, if there is one.
    pub fn pop(&mut self) -> Result<Option<(u64, Reply)>> {
        let Some((offset, completion)) = self.in_flight.pop_front() else { return Ok(None) };
        Ok(Some((offset, self.wait(&completion)?)))
    }

    /// Drops the replies of the oldest requests that have completed, without waiting.
    pub fn drop_completed(&mut self) -> Result<()> {
        while let Some(result) = self.in_flight.front().and_then(|(_, completion)| completion.wait_for(Duration::ZERO))
        {
            self.in_flight.pop_front();
            result?;
        }
        Ok(())
    }

    /// Starts to read some bytes. `visit` gets the offset and data of earlier reads, in order.
    pub fn read(&mut self, bytes: Range<u64>, visit: &mut dyn FnMut(u64, Bytes) -> Result<()>) -> Result<()> {
        for offset in bytes.clone().step_by(PIECE as usize) {
            let length = PIECE.min(bytes.end - offset) as u32;
            if let Some((offset, Reply::Data(data))) = self.push(Request::Read { offset, length })? {
                visit(offset, data)?;
            }
        }
        Ok(())
    }

    pub fn finish_reads(&mut self, visit: &mut dyn FnMut(u64, Bytes) -> Result<()>) -> Result<()> {
        while let Some((offset, Reply::Data(data))) = self.pop()? {
            visit(offset, data)?;
        }
        Ok(())
    }

    /// Reads the parts of a range that are not holes.
    pub fn read_allocated(
        &mut self,
        mut rest: Range<u64>,
        mut visit: impl FnMut(u64, Bytes) -> Result<()>,
    ) -> Result<()> {
        while !rest.is_empty() {
            for extent in self.extents(rest.clone())? {
                rest.start = extent.offset + extent.length;
                if extent.allocated {
                    self.read(extent.offset..rest.start, &mut visit)?;
                }
            }
        }
        self.finish_reads(&mut visit)
    }

    /// Returns the first extents of a range.
    pub fn extents(&self, range: Range<u64>) -> Result<Vec<block::Extent>> {
        match self.run(Request::Extents { offset: range.start, length: range.end - range.start })? {
            Reply::Extents(extents) => Ok(extents),
            _ => bail!("unexpected reply from the cluster: expected extents"),
        }
    }

    /// Runs one request beside those in flight.
    pub fn run(&self, request: Request) -> Result<Reply> {
        self.wait(&self.volume.start(request))
    }

    fn wait(&self, completion: &Completion) -> Result<Reply> {
        let mut polls = 0;
        loop {
            self.observer.check_cancelled()?;
            if let Some(result) = completion.wait_for(POLL_INTERVAL) {
                return Ok(result?);
            }
            polls += 1;
            if polls == POLLS_UNTIL_NOTICE {
                self.observer.note("waiting for the cluster; see `pstorage status`, or press Ctrl-C twice to abort");
            }
        }
    }
}

/// Returns the ranges of `data` that consist of 4 KiB blocks with content, so that zeros can stay holes.
pub fn nonzero_runs(data: &[u8]) -> Vec<Range<usize>> {
    const ZEROS: [u8; types::BLOCK as usize] = [0; _];
    let mut runs: Vec<Range<usize>> = Vec::new();
    for (index, block) in data.chunks(ZEROS.len()).enumerate().filter(|(_, block)| **block != ZEROS[..block.len()]) {
        let start = index * ZEROS.len();
        match runs.last_mut() {
            Some(run) if run.end == start => run.end += block.len(),
            _ => runs.push(start..start + block.len()),
        }
    }
    runs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_of_zeros_stay_holes() {
        let mut data = vec![0; 4 * 4096 + 700];
        assert!(nonzero_runs(&data).is_empty());
        for position in [4095, 4096, 4 * 4096 + 699] {
            data[position] = 1;
        }
        assert_eq!(nonzero_runs(&data), [0..8192, 4 * 4096..data.len()]);
    }
}
