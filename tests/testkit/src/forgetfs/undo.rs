//! The undo state of one file: its length at the last sync, and the previous contents of the blocks written since.

use crate::rng::Rng;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::AddAssign;
use std::os::unix::fs::FileExt;

/// The unit that a power cut loses or keeps, unless it tears it.
pub const BLOCK: u64 = 4096;
/// The unit that a disk writes atomically.
pub const SECTOR: usize = 512;

const BLOCK_LEN: usize = BLOCK as usize;
/// The estimated memory of one index entry without its content: a B-tree slot in half-full nodes.
const ENTRY_COST: usize = 48;
/// The size of each read when saving the previous content of a range.
const READ_SIZE: u64 = 1 << 20;

static ZEROS: [u8; BLOCK_LEN] = [0; BLOCK_LEN];

/// How much unsynced data a power cut discards.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, clap::ValueEnum)]
pub enum Loss {
    /// Discard all unsynced data.
    #[value(name = "all")]
    All,
    /// Discard a seeded random subset of blocks and sectors.
    #[default]
    #[value(name = "mixed")]
    Mixed,
}

/// What a power cut did to the unsynced blocks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LossStats {
    /// Blocks that reverted to their previous content.
    pub lost: u64,
    /// Blocks that survived although they were not synced.
    pub kept: u64,
    /// Blocks with a mix of old and new sectors.
    pub torn: u64,
    /// Files whose length reverted.
    pub lengths: u64,
}
impl AddAssign for LossStats {
    fn add_assign(&mut self, o: LossStats) {
        self.lost += o.lost;
        self.kept += o.kept;
        self.torn += o.torn;
        self.lengths += o.lengths;
    }
}

/// The content of a block before it was overwritten.
enum OldBlock {
    /// All zeros, or beyond the end of the file.
    Zero,
    Bytes(Box<[u8]>),
}
impl OldBlock {
    fn of(content: &[u8]) -> OldBlock {
        if content == &ZEROS[..content.len()] { OldBlock::Zero } else { OldBlock::Bytes(content.into()) }
    }
    fn cost(&self) -> usize {
        match self {
            OldBlock::Zero => ENTRY_COST,
            OldBlock::Bytes(b) => ENTRY_COST + b.len(),
        }
    }
    fn bytes(&self) -> &[u8] {
        match self {
            OldBlock::Zero => &ZEROS,
            OldBlock::Bytes(b) => b,
        }
    }
}

/// A file and the information needed to undo its unsynced changes.
pub struct Unsynced {
    /// Open for reading and writing.
    file: File,
    /// The length at the last sync, or after the last truncation that became durable early.
    durable_len: u64,
    /// The minimum length since then, if an unsynced truncation made it shorter than `durable_len`. As with a metadata
    /// journal, the truncation is lost or kept atomically, and data written beyond it survives only if the truncation
    /// does.
    shrunk_to: Option<u64>,
    blocks: BTreeMap<u64, OldBlock>,
    cost: usize,
    loss: Loss,
    /// The block in which the latest write ended in the middle of a sector. The kernel splits long writes from
    /// unaligned buffers at any byte, so the rest of the sector may still arrive, and a partial sector must not become
    /// durable.
    partial_block: Option<u64>,
}

impl Unsynced {
    /// Starts tracking a file whose content is all durable. `file` must be open for reading and writing.
    pub fn new(file: File, loss: Loss) -> io::Result<Unsynced> {
        let durable_len = file.metadata()?.len();
        let blocks = BTreeMap::new();
        Ok(Unsynced { file, durable_len, shrunk_to: None, blocks, cost: 0, loss, partial_block: None })
    }
    /// Returns the memory used, in bytes.
    pub fn cost(&self) -> usize {
        self.cost
    }
    /// Returns true if the file has no unsynced changes.
    pub fn is_clean(&self) -> io::Result<bool> {
        Ok(self.blocks.is_empty() && self.shrunk_to.is_none() && self.file.metadata()?.len() == self.durable_len)
    }

    /// Writes all of `data`.
    pub fn write(&mut self, offset: u64, data: &[u8], rng: &Rng) -> io::Result<()> {
        let end = offset.saturating_add(data.len() as u64);
        self.preserve(offset, end, rng, usize::MAX)?;
        self.partial_block = (!end.is_multiple_of(SECTOR as u64)).then_some(end / BLOCK);
        self.file.write_all_at(data, offset)
    }
    /// Runs `change`, which modifies `len` bytes at `offset`, for example by punching a hole. Up to `memory` bytes of
    /// previous content are saved; the rest of the change is durable immediately.
    pub fn alter(
        &mut self,
        offset: u64,
        len: u64,
        rng: &Rng,
        memory: usize,
        change: impl FnOnce(&File) -> io::Result<()>,
    ) -> io::Result<()> {
        self.preserve(offset, offset.saturating_add(len), rng, memory)?;
        change(&self.file)
    }
    /// Extends or truncates the file. A truncation whose previous content exceeds `memory` bytes is durable
    /// immediately.
    pub fn set_len(&mut self, len: u64, rng: &Rng, memory: usize) -> io::Result<()> {
        let now = self.file.metadata()?.len();
        if len < self.durable_len && len < now {
            self.preserve(len, now.min(self.durable_len), rng, memory)?;
            self.shrunk_to = Some(self.shrunk_to.map_or(len, |s| s.min(len)));
        }
        self.file.set_len(len)?;
        if self.cost > memory {
            self.commit_truncation();
        }
        Ok(())
    }
    /// Makes all changes durable.
    pub fn sync(&mut self) -> io::Result<()> {
        self.durable_len = self.file.metadata()?.len();
        self.shrunk_to = None;
        self.blocks.clear();
        self.cost = 0;
        self.partial_block = None;
        Ok(())
    }
    /// Makes one random block durable, as background write-back may do at any time. Returns false if no block is
    /// eligible.
    pub fn write_back_one(&mut self, rng: &Rng) -> bool {
        let Some((&top, _)) = self.blocks.last_key_value() else { return false };
        let from = rng.below(top + 1);
        let may = |b: &u64| Some(*b) != self.partial_block;
        let (behind, before) = (self.blocks.range(from..), self.blocks.range(..from));
        let Some(block) = behind.chain(before).map(|(b, _)| *b).find(may) else { return false };
        if self.shrunk_to.is_some_and(|s| (block + 1) * BLOCK > s) {
            self.commit_truncation();
        }
        self.drop_old(block);
        true
    }

    /// Simulates a power cut, in which each unsynced block is reverted, kept or torn.
    pub fn power_cut(&mut self, rng: &Rng) -> io::Result<LossStats> {
        let mut out = LossStats::default();
        let all = self.loss == Loss::All;
        if self.shrunk_to.is_some() && !all && rng.one_in(2) {
            self.commit_truncation();
        }
        let now = self.file.metadata()?.len();
        // If the truncation was lost, every block that ends beyond it must revert too.
        let bound = self.shrunk_to;
        let end = if bound.is_some() || all || rng.one_in(2) { self.durable_len } else { now };
        if end != now {
            out.lengths += 1;
        }
        self.file.set_len(end.max(now))?;
        for (block, old) in std::mem::take(&mut self.blocks) {
            let at = block * BLOCK;
            if at >= end {
                out.lost += 1;
                continue;
            }
            let forced = all || bound.is_some_and(|s| at + BLOCK > s);
            match if forced { 0 } else { rng.below(3) } {
                0 => {
                    self.file.write_all_at(old.bytes(), at)?;
                    out.lost += 1;
                }
                1 => out.kept += 1,
                _ => {
                    // Choose one bit per sector. All zeros and all ones are excluded, because the block would not be
                    // torn.
                    let mask = 1 + rng.below((1 << (BLOCK_LEN / SECTOR)) - 2);
                    for (i, sector) in old.bytes().chunks(SECTOR).enumerate() {
                        if mask >> i & 1 == 1 {
                            self.file.write_all_at(sector, at + (i * SECTOR) as u64)?;
                        }
                    }
                    out.torn += 1;
                }
            }
        }
        self.file.set_len(end)?;
        self.sync()?;
        Ok(out)
    }

    /// Saves the previous content of the blocks in `from..to` that have none saved. A block that is rewritten before a
    /// sync may have been written back in between, so its saved content is sometimes replaced with the current one.
    fn preserve(&mut self, from: u64, to: u64, rng: &Rng, memory: usize) -> io::Result<()> {
        let len = self.file.metadata()?.len();
        let mut at = from / BLOCK * BLOCK;
        let mut buf = Vec::new();
        while at < to {
            let stop = (at + READ_SIZE).min(to.div_ceil(BLOCK) * BLOCK);
            buf.clear();
            buf.resize((stop - at) as usize, 0);
            if at < len {
                let there = (len.min(stop) - at) as usize;
                self.file.read_exact_at(&mut buf[..there], at)?;
            }
            for (i, content) in buf.chunks(BLOCK_LEN).enumerate() {
                let block = at / BLOCK + i as u64;
                let known = self.blocks.contains_key(&block);
                if !known || (self.may_be_written_back(block, from) && rng.one_in(4)) {
                    self.drop_old(block);
                    let old = OldBlock::of(content);
                    self.cost += old.cost();
                    self.blocks.insert(block, old);
                }
            }
            if self.cost > memory {
                return Ok(());
            }
            at = stop;
        }
        Ok(())
    }
    /// Returns whether the current content of `block` could have been written back before a change that starts at
    /// `from`.
    fn may_be_written_back(&self, block: u64, from: u64) -> bool {
        let behind_truncation = self.shrunk_to.is_some_and(|s| (block + 1) * BLOCK > s);
        let in_mid_sector = from > block * BLOCK && !from.is_multiple_of(SECTOR as u64);
        self.loss == Loss::Mixed && !behind_truncation && !in_mid_sector
    }
    fn drop_old(&mut self, block: u64) {
        if let Some(old) = self.blocks.remove(&block) {
            self.cost -= old.cost();
        }
    }
    /// Makes the pending truncation durable, so the content beyond it can no longer be restored.
    fn commit_truncation(&mut self) {
        let Some(len) = self.shrunk_to.take() else { return };
        self.durable_len = len;
        let behind = self.blocks.split_off(&(len / BLOCK));
        for (block, old) in behind {
            self.cost -= old.cost();
            let mut content = old.bytes().to_vec();
            content[len.saturating_sub(block * BLOCK).min(BLOCK) as usize..].fill(0);
            let old = OldBlock::of(&content);
            self.cost += old.cost();
            self.blocks.insert(block, old);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::PathBuf;

    fn scratch(name: &str) -> (PathBuf, File) {
        let path = std::env::temp_dir().join(format!("undo-{}-{name}", std::process::id()));
        let file = File::options().read(true).write(true).create(true).truncate(true).open(&path).unwrap();
        (path, file)
    }

    /// After a power cut, each sector holds either its synced version or one complete version written since.
    #[test]
    fn each_sector_holds_a_previously_written_version() {
        for seed in 0..60 {
            let (path, file) = scratch(&format!("versions{seed}"));
            let rng = Rng::seeded(seed);
            let mut u = Unsynced::new(file.try_clone().unwrap(), Loss::Mixed).unwrap();
            u.write(0, &[1; 16 << 12], &rng).unwrap();
            u.sync().unwrap();
            let mut versions = vec![vec![1u8]; 16];
            for v in 2..40u8 {
                let block = rng.below(16);
                u.write(block * BLOCK, &[v; BLOCK_LEN], &rng).unwrap();
                versions[block as usize].push(v);
                if v == 20 {
                    u.sync().unwrap();
                    versions.iter_mut().for_each(|v| *v = vec![*v.last().unwrap()]);
                }
                if v % 7 == 0 {
                    u.write_back_one(&rng);
                }
            }
            u.power_cut(&rng).unwrap();
            assert!(u.is_clean().unwrap());
            let content = std::fs::read(&path).unwrap();
            std::fs::remove_file(&path).unwrap();
            assert_eq!(content.len(), 16 << 12);
            for (i, sector) in content.chunks(SECTOR).enumerate() {
                let had = &versions[i / 8];
                assert!(sector.iter().all(|b| *b == sector[0]) && had.contains(&sector[0]), "seed {seed} sector {i}");
            }
        }
    }

    #[test]
    fn losing_all_restores_content_and_length() {
        let (path, file) = scratch("all");
        let rng = Rng::seeded(3);
        let mut u = Unsynced::new(file.try_clone().unwrap(), Loss::All).unwrap();
        let first: Vec<u8> = (0..50_000u32).map(|i| (i % 251) as u8 + 1).collect();
        u.write(0, &first, &rng).unwrap();
        u.sync().unwrap();
        u.set_len(10_001, &rng, usize::MAX).unwrap();
        u.write(9_000, &[9; 70_000], &rng).unwrap();
        u.set_len(5, &rng, usize::MAX).unwrap();
        u.set_len(60_000, &rng, usize::MAX).unwrap();
        let lost = u.power_cut(&rng).unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), first);
        assert!(lost.kept == 0 && lost.torn == 0 && lost.lengths == 1, "{lost:?}");
        std::fs::remove_file(&path).unwrap();
    }

    /// A power cut must never leave the old length with holes in place of the old content.
    #[test]
    fn truncation_is_atomic() {
        let (mut kept, mut lost) = (0, 0);
        for seed in 0..60 {
            let (path, file) = scratch(&format!("trunc{seed}"));
            let rng = Rng::seeded(seed);
            let mut u = Unsynced::new(file.try_clone().unwrap(), Loss::Mixed).unwrap();
            u.write(0, &[7; 64 << 10], &rng).unwrap();
            u.sync().unwrap();
            u.set_len(0, &rng, usize::MAX).unwrap();
            u.write(0, &[8; 32 << 10], &rng).unwrap();
            u.power_cut(&rng).unwrap();
            let content = std::fs::read(&path).unwrap();
            std::fs::remove_file(&path).unwrap();
            if content.len() == 64 << 10 {
                lost += 1;
                assert!(content.iter().all(|b| *b == 7), "seed {seed}");
            } else {
                kept += 1;
                assert!(content.len() <= 32 << 10 && content.iter().all(|b| *b == 8 || *b == 0), "seed {seed}");
            }
        }
        assert!(kept > 10 && lost > 10, "{kept} kept, {lost} lost");
    }

    #[test]
    fn memory_is_bounded_by_early_write_back() {
        let (path, file) = scratch("memory");
        let rng = Rng::seeded(3);
        let mut u = Unsynced::new(file, Loss::Mixed).unwrap();
        u.write(0, &[1; 1 << 20], &rng).unwrap();
        assert!(u.cost() <= 256 * ENTRY_COST, "zero blocks should use only an index entry: {}", u.cost());
        u.sync().unwrap();
        u.write(0, &[2; 1 << 20], &rng).unwrap();
        assert!(u.cost() > 1 << 20);
        while u.cost() > 1 << 16 {
            assert!(u.write_back_one(&rng));
        }
        u.sync().unwrap();
        u.set_len(0, &rng, 1 << 16).unwrap();
        assert!(u.cost() <= 256 * ENTRY_COST, "a large truncation should become durable early: {}", u.cost());
        std::fs::remove_file(&path).unwrap();
    }
}
