//! The random operations of the clients.

use super::caller::Kind;
use super::calls::Request;
use super::cells::WINDOWS;
use super::{CLIENTS, Run, Setting};
use crate::actor::AppOp;
use crate::world::MS;
use std::ops::Range;

/// The most operations that a client has in flight, apart from a burst.
const DEPTH: usize = 4;
/// The share of a client's turns that start a burst, in runs with tight bounds.
const BURST_PERCENT: u32 = 4;
/// The sizes of files, in cells.
pub const SIZES: [u32; 10] = [0, 1, 3, 32, 81, 512, 513, 1026, 1026, super::cells::END];

impl<W: Setting> Run<W> {
    /// Lets a client start an operation. Returns the time until its next one.
    pub(super) fn work(&mut self, client: usize) -> u64 {
        let (slot, files) = (self.clients[client], self.model.own_files());
        if !files.contains(&self.favourites[client]) || self.rng.percent(3) {
            self.favourites[client] = self.pick(&files).unwrap_or(0);
        }
        let file = if self.rng.percent(85) {
            files.contains(&self.favourites[client]).then_some(self.favourites[client])
        } else {
            self.pick(&self.model.ready_files())
        };
        if let Some(file) = file.filter(|_| self.pending.values().filter(|call| call.slot == slot).count() < DEPTH) {
            if self.cluster.config.tight_bounds && self.model.is_own(file) && self.rng.percent(BURST_PERCENT) {
                self.submit_burst(slot, file);
            } else {
                let request = self.draw_snapshot_read().unwrap_or_else(|| self.draw_file_op(file, CLIENTS[client]));
                self.submit(slot, request);
            }
        }
        match self.world.now() < self.busy_until || self.rng.percent(40) {
            true => self.rng.skewed(6 * MS) + MS / 4,
            false => self.rng.below(600 * MS),
        }
    }

    pub(super) fn pick<T: Copy>(&mut self, items: &[T]) -> Option<T> {
        self.rng.pick(items).copied()
    }

    fn draw_cells(&mut self) -> Range<u32> {
        let window = WINDOWS[self.rng.below(WINDOWS.len() as u64) as usize].clone();
        if self.rng.percent(20) {
            return window;
        }
        let start = self.rng.range(window.start.into(), window.end.min(window.start + 8).into()) as u32;
        let end = window.end.min(start + 1 + self.rng.below(4) as u32);
        if self.rng.percent(60) { start & !1..end.next_multiple_of(2) } else { start..end }
    }

    /// Deleted snapshots are read too. They must fail, or show what they did.
    fn draw_snapshot_read(&mut self) -> Option<Request> {
        let all =
            if self.rng.percent(25) { (0..self.model.snapshots.len()).collect() } else { self.model.live_snapshots() };
        let snapshot = self.pick(&all).filter(|_| self.rng.percent(20))?;
        let is_sibling = |other: &usize| self.model.are_comparable(*other, snapshot);
        let siblings = Vec::from_iter(all.iter().copied().filter(is_sibling));
        Some(match self.rng.below(6) {
            0 => Request::SnapshotExtents(snapshot),
            1 => {
                let mut pair = [snapshot, self.pick(&siblings)?];
                pair.sort_by_key(|snapshot| self.model.snapshots[*snapshot].id);
                Request::Changes(pair)
            }
            _ => Request::SnapshotData(snapshot, self.draw_cells()),
        })
    }

    fn draw_file_op(&mut self, file: u32, kind: Kind) -> Request {
        let cells = self.draw_cells();
        let (block, count) = (cells.start, cells.len() as u32);
        Request::File(match self.rng.below(100) {
            0..10 if !self.model.is_own(file) => return Request::Extents(file),
            _ if !self.model.is_own(file) => AppOp::Read { file, block, count },
            0..36 => {
                let buffered = kind == Kind::Mount && self.rng.percent(75);
                AppOp::Write { file, block, values: self.model.new_values(cells.len()), buffered }
            }
            36..44 => AppOp::Zero { file, block, count, discard: self.rng.percent(60) },
            44..52 => {
                // It must lie within one chunk and one record.
                let cells = block..cells.end.min((block + 1).next_multiple_of(512)).min(block + 16);
                let expected = cells.clone().map(|cell| self.model.latest.get(&(file, cell)).copied().unwrap_or(0));
                AppOp::CompareWrite {
                    file,
                    block,
                    expected: expected.collect(),
                    values: self.model.new_values(cells.len()),
                }
            }
            52 if self.truncates => AppOp::Truncate { file, blocks: self.pick(&SIZES).unwrap_or(0) },
            53..56 => return Request::Extents(file),
            56..58 => AppOp::Close { file },
            58..61 => AppOp::Flush { file },
            61..68 if kind == Kind::Mount => AppOp::Flush { file },
            _ => AppOp::Read { file, block, count },
        })
    }
}
