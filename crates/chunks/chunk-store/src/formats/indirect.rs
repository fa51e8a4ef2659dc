//! The content that a record of format 4 describes instead of carrying it.

use super::record::{BLOCKS_MAX, Span};
use super::versions::DATA_AREA;
use bytes::Bytes;
use host::buffer::AlignedBuf;
use serde::{Deserialize, Serialize};
use types::{BLOCK, BLOCKS_PER_UNIT};

/// Blocks are compared in words, after skipping equal stretches.
const WORD: usize = 8;
const STRETCH: usize = 256;
/// The most bytes that a delta replaces.
const DELTA_MAX: usize = 1024;
/// Upper bounds on the encoded size.
const COPY_BYTES: usize = 32;
const HANDOVER_BYTES: usize = 100;

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Indirect {
    /// Each list is in ascending order of its blocks.
    pub deltas: Vec<Delta>,
    pub copies: Vec<BlockCopy>,
    pub handovers: Vec<Handover>,
}

/// How a block differs from its previous content, which is in the journal. It takes the place of the payload of a span of one
/// block.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Delta {
    pub block: u32,
    /// The bytes that differ, each run with its offset.
    runs: Vec<(u16, Vec<u8>)>,
    /// The whole new block. It is `None` in a replay that lacks the previous content.
    #[serde(skip)]
    pub content: Option<Bytes>,
}

/// A new block of the version area, whose content is still where it was before the write.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct BlockCopy {
    /// The first block of a unit, or the one after the unit's last.
    pub block: u32,
    pub loc: u64,
    pub crc: u32,
    pub source: CopySource,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum CopySource {
    /// A location in the data area.
    Data(u64),
    /// A position in the journal.
    Journal(u64),
}

/// A complete unit that the write replaces. It stays where it is, and becomes a unit of the version area.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Handover {
    pub from: u32,
    pub to: u32,
    pub loc: u64,
    pub crcs: [u32; BLOCKS_PER_UNIT as usize],
}

impl Indirect {
    pub fn is_empty(&self) -> bool {
        self.deltas.is_empty() && !self.adds_versions()
    }

    pub fn adds_versions(&self) -> bool {
        !self.copies.is_empty() || !self.handovers.is_empty()
    }

    pub fn delta(&self, block: u32) -> Option<&Delta> {
        self.deltas.iter().find(|delta| delta.block == block)
    }

    /// Returns the units of the version area that were empty before.
    pub fn new_units(&self) -> impl Iterator<Item = u32> {
        let firsts = self.copies.iter().filter(|copy| copy.block.is_multiple_of(BLOCKS_PER_UNIT));
        firsts.map(|copy| copy.block / BLOCKS_PER_UNIT).chain(self.handovers.iter().map(|handover| handover.to))
    }

    /// Returns an upper bound on the encoded size without the deltas, which are smaller than the payload that they replace.
    pub fn size_bound(&self) -> usize {
        COPY_BYTES * self.copies.len() + HANDOVER_BYTES * self.handovers.len()
    }

    /// Checks what was decoded against the spans of its record.
    pub fn is_valid(&self, spans: &[Span]) -> bool {
        let is_valid_delta = |delta: &Delta| {
            spans.contains(&Span { first: delta.block, count: 1, data: true })
                && delta.runs.iter().all(|(at, bytes)| usize::from(*at) + bytes.len() <= BLOCK as usize)
        };
        let is_replaced = |unit: u32| unit < BLOCKS_MAX / BLOCKS_PER_UNIT && spans.iter().any(|span| span.covers(unit));
        let version_units = DATA_AREA.start / BLOCKS_PER_UNIT..DATA_AREA.end / BLOCKS_PER_UNIT;
        self.deltas.is_sorted_by(|a, b| a.block < b.block)
            && self.deltas.iter().all(is_valid_delta)
            && self.copies.is_sorted_by(|a, b| a.block < b.block)
            && self.handovers.is_sorted_by(|a, b| a.from < b.from && a.to < b.to)
            && self.handovers.iter().all(|handover| is_replaced(handover.from))
            && self.copies.iter().all(|copy| DATA_AREA.contains(&copy.block))
            && self.handovers.iter().all(|handover| version_units.contains(&handover.to))
    }
}

impl Delta {
    /// Returns `None` if the two differ too much.
    pub fn between(block: u32, old: &[u8], new: &Bytes) -> Option<Delta> {
        let (mut runs, mut total) = (Vec::<(u16, Vec<u8>)>::new(), 0);
        let stretches =
            (0..BLOCK as usize).step_by(STRETCH).filter(|at| old[*at..][..STRETCH] != new[*at..][..STRETCH]);
        for at in stretches.flat_map(|start| (start..start + STRETCH).step_by(WORD)) {
            let word = &new[at..][..WORD];
            if *word == old[at..][..WORD] {
                continue;
            }
            total += WORD;
            match runs.last_mut() {
                _ if total > DELTA_MAX => return None,
                Some((start, bytes)) if usize::from(*start) + bytes.len() == at => bytes.extend_from_slice(word),
                _ => runs.push((at as u16, word.to_vec())),
            }
        }
        Some(Delta { block, runs, content: Some(new.clone()) })
    }

    pub fn apply_to(&self, old: &[u8]) -> Bytes {
        let mut new = AlignedBuf::from_slice(old);
        self.runs.iter().for_each(|(at, bytes)| new[usize::from(*at)..][..bytes.len()].copy_from_slice(bytes));
        new.freeze()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delta_restores_the_block_unless_too_much_has_changed() {
        let (old, mut new) = (vec![7; BLOCK as usize], vec![7; BLOCK as usize]);
        (new[0], new[255], new[256], new[4095]) = (1, 2, 3, 4);
        let delta = Delta::between(5, &old, &new.clone().into()).unwrap();
        assert_eq!(
            Vec::from_iter(delta.runs.iter().map(|(at, bytes)| (*at, bytes.len()))),
            [(0, 8), (248, 16), (4088, 8)]
        );
        assert_eq!(delta.apply_to(&old), new);
        new[1000..2000].fill(9);
        assert_eq!(Delta::between(5, &old, &new.into()), None);
    }
}
