//! Bursts of concurrent requests, as a guest sends them when it trims a file system.

use super::calls::Request;
use super::cells::{self, WINDOWS};
use super::scenarios::{FILE, GATEWAY, READER};
use super::{OPERATOR, Run, STALL_LIMIT, Setting};
use crate::actor::{AppOp, SlotId};
use crate::cluster::{ClusterConfig, Sizes, Switches};
use client::{ClientAnswer, ClientOp, SnapshotOp};
use std::ops::Range;

/// The requests of a burst in a random run.
const BURST_LENGTH: usize = 12;
/// Each is long enough for later requests to overtake it.
const LONG_RANGES: [Range<u32>; 3] = [0..514, 514..cells::END, 3..1025];

const MIB: u32 = 1 << 20;
/// The first chunks are left to the model. Both discards of a scenario take several steps, and the second is several times as
/// long as a client's window.
const DISCARDED: [Range<u32>; 2] = [4 * MIB..24 * MIB, 24 * MIB..128 * MIB];

impl<W: Setting> Run<W> {
    /// Submits long zeroings, and writes, reads and flushes behind them.
    pub(super) fn submit_burst(&mut self, slot: SlotId, file: u32) {
        for _ in 0..BURST_LENGTH {
            let is_long = self.rng.percent(20);
            let ranges = if is_long { &LONG_RANGES[..] } else { &WINDOWS[..] };
            let range = ranges[self.rng.below(ranges.len() as u64) as usize].clone();
            let (block, count) = (range.start, range.len() as u32);
            let op = match self.rng.below(10) {
                draw if is_long || draw == 0 => AppOp::Zero { file, block, count, discard: self.rng.percent(50) },
                1..6 => AppOp::Write { file, block, values: self.model.new_values(range.len()), buffered: false },
                6 => AppOp::Flush { file },
                _ => AppOp::Read { file, block, count },
            };
            self.submit(slot, Request::File(op));
        }
    }
}

impl Run {
    fn expect_bytes(&mut self, client: usize, read: ClientOp, byte: u8) -> Result<(), String> {
        match self.call(self.clients[client], Request::Other(read.clone()))? {
            Some(Ok(ClientAnswer::Data(data))) if !data.is_empty() && data.iter().all(|found| *found == byte) => Ok(()),
            _ => Err(format!("{read:?} did not return only the byte {byte}")),
        }
    }
}

/// Discards most of a file that has a snapshot, or of a clone. A write and a flush that follow must not wait for all of that.
pub(super) fn discard_burst(mutant: Option<&str>, is_clone: bool) -> Result<(), String> {
    let switches = Switches::without(mutant).ok_or("unknown mutant")?;
    let sizes = Sizes { segments: 32, ..Sizes::SMALL };
    let config = ClusterConfig { switches, sizes, tight_bounds: true, ..ClusterConfig::default() };
    let mut run = Run::new(1, config, crate::scenario::trace_printer());
    let (operator, gateway, size) = (run.clients[OPERATOR], run.clients[GATEWAY], DISCARDED[1].end / cells::CELL);
    run.create(operator, size, None)?.ok_or("failed to create the file")?;
    let offsets = || (DISCARDED[0].start..DISCARDED[1].end).step_by(MIB as usize).map(u64::from);
    let length = 64 << 10;
    for offset in offsets() {
        let data = vec![7; length as usize].into();
        let write = ClientOp::Write { ino: run.ino(FILE), offset, data, buffered: false };
        run.succeed(gateway, |_| Request::Other(write.clone()))?;
    }
    let snapshot = run.snapshot()?;
    let file = if is_clone { run.create(operator, size, Some(snapshot))?.ok_or("failed to clone")? } else { FILE };
    run.write(GATEWAY, file, 0)?;

    let ino = run.ino(file);
    let tickets = DISCARDED.map(|range| {
        let (offset, length) = (range.start.into(), range.len() as u64);
        run.submit(gateway, Request::Other(ClientOp::Zero { ino, offset, length, discard: true, keep_size: true }))
    });
    run.write(GATEWAY, file, 2)?;
    run.perform(GATEWAY, AppOp::Flush { file })?;
    // Without a window, all records are at the servers before the write is submitted.
    if switches.rules.requests_are_bounded && !tickets[1].is_some_and(|ticket| run.pending.contains_key(&ticket)) {
        return Err("a write and a flush have waited for all discards".into());
    }
    run.run_until(STALL_LIMIT, |run| run.pending.is_empty())?.then_some(()).ok_or("the discards have stalled")?;
    if !is_clone && !run.world.counts.contains_key("bound reached: old content") {
        return Err("scenario precondition failed: no server has reached its bound".into());
    }
    for offset in offsets() {
        run.expect_bytes(GATEWAY, ClientOp::Read { ino, offset, length }, 0)?;
        let snapshot = run.model.snapshots[snapshot].id;
        run.expect_bytes(READER, ClientOp::Snapshot(SnapshotOp::Read { snapshot, offset, length }), 7)?;
    }
    run.read(READER, file, 2)?;
    run.check()
}
