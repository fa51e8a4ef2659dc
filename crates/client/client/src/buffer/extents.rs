//! The dirty bytes of one file that have not been handed to the chunk servers yet. Extents are
//! sorted, disjoint and never cross a window boundary, so each fits into one record.

use bytes::{Bytes, BytesMut};
use std::collections::{BTreeMap, BTreeSet};

/// Dirty bytes of a file.
#[derive(Debug)]
pub(crate) struct DirtyExtents {
    window: u64,
    /// Dirty extents by start offset.
    extents: BTreeMap<u64, BytesMut>,
    bytes: u64,
    /// Number of dirty bytes in each window that has any. `full` lists the windows that are entirely dirty.
    filled: BTreeMap<u64, u64>,
    full: BTreeSet<u64>,
}

/// Consecutive bytes to be written, within one window.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Run {
    pub offset: u64,
    pub data: Bytes,
}

impl DirtyExtents {
    /// Creates an empty buffer. `window` is the maximum record size in bytes.
    pub fn new(window: u32) -> DirtyExtents {
        DirtyExtents {
            window: u64::from(window),
            extents: BTreeMap::new(),
            bytes: 0,
            filled: BTreeMap::new(),
            full: BTreeSet::new(),
        }
    }
    pub fn is_empty(&self) -> bool {
        self.extents.is_empty()
    }
    /// Number of dirty bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The offset after the last dirty byte, or 0 if the buffer is empty.
    pub fn end(&self) -> u64 {
        self.extents.last_key_value().map_or(0, |(at, e)| at + e.len() as u64)
    }

    /// Stores `data` at `offset`, overwriting any buffered bytes there.
    pub fn write(&mut self, mut offset: u64, mut data: &[u8]) {
        while !data.is_empty() {
            let window_left = self.window - offset % self.window;
            let n = (data.len() as u64).min(window_left) as usize;
            let before = self.bytes;
            self.put(offset, &data[..n]);
            let filled = self.filled.entry(offset / self.window).or_default();
            *filled += self.bytes - before;
            if *filled == self.window {
                self.full.insert(offset / self.window);
            }
            offset += n as u64;
            data = &data[n..];
        }
    }
    /// Stores `data`, which must lie within one window.
    fn put(&mut self, offset: u64, data: &[u8]) {
        let end = offset + data.len() as u64;
        if let Some((&at, e)) = self.extents.range_mut(..=offset).next_back()
            && at + e.len() as u64 >= end
        {
            let skip = (offset - at) as usize;
            e[skip..skip + data.len()].copy_from_slice(data);
            return;
        }
        self.remove_range(offset, end);
        self.bytes += data.len() as u64;
        if let Some((&at, e)) = self.extents.range_mut(..offset).next_back()
            && at + e.len() as u64 == offset
            && at / self.window == offset / self.window
        {
            e.extend_from_slice(data);
            return;
        }
        self.extents.insert(offset, BytesMut::from(data));
    }
    /// Removes the bytes in `start..end`.
    fn remove_range(&mut self, start: u64, end: u64) {
        if let Some((&at, e)) = self.extents.range_mut(..start).next_back()
            && at + e.len() as u64 > start
        {
            let mut tail = e.split_off((start - at) as usize);
            self.bytes -= tail.len() as u64;
            if start + tail.len() as u64 > end {
                let kept = tail.split_off((end - start) as usize);
                self.bytes += kept.len() as u64;
                self.extents.insert(end, kept);
            }
        }
        while let Some((&at, _)) = self.extents.range(start..end).next() {
            let Some(mut e) = self.extents.remove(&at) else { break };
            self.bytes -= e.len() as u64;
            if at + e.len() as u64 > end {
                let kept = e.split_off((end - at) as usize);
                self.bytes += kept.len() as u64;
                self.extents.insert(end, kept);
            }
        }
    }

    /// Whether any byte in `start..end` is dirty.
    pub fn overlaps(&self, start: u64, end: u64) -> bool {
        self.extents.range(..end).next_back().is_some_and(|(at, e)| at + e.len() as u64 > start)
    }
    /// Returns the dirty ranges within `start..end` as (offset, length).
    pub fn ranges(&self, start: u64, end: u64) -> impl Iterator<Item = (u64, u64)> {
        self.pieces(start, end).map(|(at, b)| (at, b.len() as u64))
    }
    /// Copies dirty bytes over `out`, which holds the file's content from `start` on.
    pub fn overlay(&self, start: u64, out: &mut [u8]) {
        let end = start + out.len() as u64;
        for (at, b) in self.pieces(start, end) {
            let skip = (at - start) as usize;
            out[skip..skip + b.len()].copy_from_slice(b);
        }
    }
    fn pieces(&self, start: u64, end: u64) -> impl Iterator<Item = (u64, &[u8])> {
        let first = self.extents.range(..=start).next_back().map_or(start, |(at, _)| *at);
        self.extents.range(first..end.max(first)).filter_map(move |(at, e)| {
            let (from, to) = (start.max(*at), end.min(at + e.len() as u64));
            (from < to).then(|| (from, &e[(from - at) as usize..(to - at) as usize]))
        })
    }

    /// Removes and returns everything, coalescing adjacent extents within a window.
    pub fn take(&mut self) -> Vec<Run> {
        self.bytes = 0;
        self.filled.clear();
        self.full.clear();
        coalesce(std::mem::take(&mut self.extents), self.window)
    }
    /// Removes and returns the windows that are entirely dirty.
    pub fn take_full(&mut self) -> Vec<Run> {
        let mut taken = BTreeMap::new();
        for n in std::mem::take(&mut self.full) {
            self.filled.remove(&n);
            self.bytes -= self.window;
            taken.extend(self.extents.extract_if(n * self.window..(n + 1) * self.window, |_, _| true));
        }
        coalesce(taken, self.window)
    }
}

fn coalesce(extents: BTreeMap<u64, BytesMut>, window: u64) -> Vec<Run> {
    let mut out: Vec<(u64, BytesMut)> = Vec::new();
    for (at, e) in extents {
        match out.last_mut() {
            Some((o, l)) if *o + l.len() as u64 == at && *o / window == at / window => l.extend_from_slice(&e),
            _ => out.push((at, e)),
        }
    }
    out.into_iter().map(|(offset, e)| Run { offset, data: e.freeze() }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn runs(b: &mut DirtyExtents) -> Vec<(u64, usize)> {
        b.take().into_iter().map(|r| (r.offset, r.data.len())).collect()
    }

    #[test]
    fn small_sequential_writes_become_records() {
        let mut b = DirtyExtents::new(1 << 16);
        for i in 0..40u64 {
            b.write(i * 4096, &[i as u8; 4096]);
        }
        assert_eq!(b.bytes(), 40 * 4096);
        let full = b.take_full();
        assert_eq!(
            full.iter().map(|r| (r.offset, r.data.len())).collect::<Vec<_>>(),
            [(0, 1 << 16), (1 << 16, 1 << 16)]
        );
        assert_eq!(b.bytes(), 8 * 4096);
        assert_eq!(runs(&mut b), [(2 << 16, 8 * 4096)]);
        assert!(b.is_empty() && b.bytes() == 0);
    }

    #[test]
    fn adjacent_writes_are_coalesced_in_any_order() {
        let mut b = DirtyExtents::new(1 << 16);
        for i in [3u64, 1, 2, 0] {
            b.write(i * 100, &[i as u8; 100]);
        }
        let r = b.take();
        assert_eq!(r.len(), 1);
        assert_eq!(&r[0].data[..], (0..400).map(|i| (i / 100) as u8).collect::<Vec<_>>());
    }

    /// Compares random writes and removals with a plain byte array.
    #[test]
    fn buffer_matches_an_array_model() {
        let mut rng = types::rng::Rng::new(12345);
        let mut b = DirtyExtents::new(512);
        let mut model: Vec<Option<u8>> = vec![None; 4096];
        for step in 0..20_000u32 {
            let at = rng.below(4000);
            let n = 1 + rng.below(if step % 3 == 0 { 900 } else { 40 }).min(4095 - at);
            let v = (step % 251) as u8;
            b.write(at, &vec![v; n as usize]);
            model[at as usize..(at + n) as usize].fill(Some(v));
            let count = model.iter().filter(|m| m.is_some()).count() as u64;
            assert_eq!(b.bytes(), count);
            let (from, len) = (rng.below(4000), 1 + rng.below(90));
            let mut out = vec![0xEE; len as usize];
            b.overlay(from, &mut out);
            for (i, o) in out.iter().enumerate() {
                assert_eq!(*o, model.get(from as usize + i).copied().flatten().unwrap_or(0xEE));
            }
            let dirty = (from..from + len).any(|i| model.get(i as usize).copied().flatten().is_some());
            assert_eq!(b.overlaps(from, from + len), dirty);
            assert_eq!(b.ranges(from, from + len).next().is_some(), dirty);
            if rng.below(300) == 0 {
                let taken = if rng.below(2) == 0 { b.take() } else { b.take_full() };
                for r in taken {
                    assert_eq!(r.offset / 512, (r.offset + r.data.len() as u64 - 1) / 512);
                    for (i, v) in r.data.iter().enumerate() {
                        assert_eq!(model[r.offset as usize + i].take(), Some(*v));
                    }
                }
            }
        }
    }
}
