//! Corrupts the disks of running servers with flipped bits, swapped blocks, stale blocks and corrupt metadata.

use anyhow::{Context, Result, bail};
use chunk_store::{LiveBlock, Survey};
use host::real::{Options, RealDisk};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use testkit::rng::Rng;
use types::ChunkId;

const BLOCK: usize = 4096;

/// Counts of the corruption injected into one server.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Injected {
    pub flipped: u64,
    pub swapped: u64,
    pub stale: u64,
    pub structures: u64,
}
impl Injected {
    /// Total number of corrupted blocks in the data area.
    pub fn blocks(&self) -> u64 {
        self.flipped + self.swapped + self.stale
    }
}

/// Direct access to the store files of one chunk server.
pub struct Store {
    dir: PathBuf,
    survey: Survey,
}

impl Store {
    /// Surveys the store's on-disk layout, retrying if a concurrent checkpoint interferes.
    pub fn load(dir: &Path) -> Result<Store> {
        let mut tries = 0;
        loop {
            let disk = RealDisk::open(dir, Options::default())?;
            match chunk_store::survey(&mut disk.directory()) {
                Ok(survey) => return Ok(Store { dir: dir.into(), survey }),
                Err(e) if tries >= 20 => bail!("failed to survey `{}`: {e}", dir.display()),
                Err(_) => tries += 1,
            }
            std::thread::sleep(std::time::Duration::from_millis(50));
        }
    }
    pub fn survey(&self) -> &Survey {
        &self.survey
    }
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }
    pub fn blocks(&self) -> &[LiveBlock] {
        &self.survey.blocks
    }
    fn open(&self, name: &str) -> Result<File> {
        let path = self.dir.join(name);
        File::options()
            .read(true)
            .write(true)
            .open(&path)
            .with_context(|| format!("failed to open `{}`", path.display()))
    }
    fn change(&self, name: &str, offset: u64, f: impl FnOnce(&mut [u8])) -> Result<()> {
        let file = self.open(name)?;
        let mut bytes = vec![0; BLOCK];
        file.read_exact_at(&mut bytes, offset)?;
        f(&mut bytes);
        file.write_all_at(&bytes, offset)?;
        file.sync_data()?;
        Ok(())
    }
    fn content(&self, b: &LiveBlock) -> Result<Vec<u8>> {
        let mut bytes = vec![0; BLOCK];
        self.open(&b.file)?.read_exact_at(&mut bytes, b.offset)?;
        Ok(bytes)
    }
    fn put(&self, b: &LiveBlock, content: &[u8]) -> Result<()> {
        self.change(&b.file, b.offset, |x| x.copy_from_slice(content))
    }
    /// Counts the blocks that fail checksum verification.
    pub fn count_corrupt_blocks(&self) -> Result<usize> {
        let mut files: BTreeMap<String, File> = BTreeMap::new();
        let (mut n, mut bytes) = (0, vec![0; BLOCK]);
        for b in &self.survey.blocks {
            let name = b.file.clone();
            if !files.contains_key(&name) {
                files.insert(name.clone(), self.open(&name)?);
            }
            files[&name].read_exact_at(&mut bytes, b.offset)?;
            n += usize::from(checksum::crc32c(&bytes) != b.crc);
        }
        Ok(n)
    }
}
/// Flips a random bit of the byte at `offset` in a file.
pub fn flip(path: &Path, offset: u64, rng: &Rng) -> Result<()> {
    let file = File::options().read(true).write(true).open(path);
    let file = file.with_context(|| format!("failed to open `{}`", path.display()))?;
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset)?;
    byte[0] ^= 1 << rng.below(8);
    file.write_all_at(&byte, offset)?;
    file.sync_data()?;
    Ok(())
}

/// How much corruption to inject.
pub struct Plan<'a> {
    pub flips: usize,
    /// Number of block pairs to swap.
    pub swaps: usize,
    /// Stale block contents, keyed by the checksum of the current contents that they replace.
    pub stale: &'a BTreeMap<u32, Vec<u8>>,
    pub leaves: usize,
}

/// Corrupts the stores, hitting each block of a chunk on at most one of them. Only blocks whose checksum is in
/// `file_crcs` are touched.
pub fn corrupt(stores: &[Store], file_crcs: &BTreeSet<u32>, plan: &Plan<'_>, rng: &Rng) -> Result<Vec<Injected>> {
    let mut done = vec![Injected::default(); stores.len()];
    let mut hit: BTreeSet<(ChunkId, u32)> = BTreeSet::new();
    // Corrupt the leaves first, because repairing blocks rewrites leaves.
    for (s, store) in stores.iter().enumerate() {
        for (name, offset) in store.survey.leaves.iter().take(plan.leaves) {
            let at = rng.below(BLOCK as u64) as usize;
            store.change(name, *offset, |x| x[at] ^= 1)?;
            done[s].structures += 1;
        }
        // Corrupt the inactive one of the two superblock slots: the server may be writing the other right now.
        let idle = BLOCK as u64 - store.survey.superblock;
        store.change("super", idle, |x| x[60] ^= 1)?;
        done[s].structures += 1;
    }
    let usable = |b: &&LiveBlock| file_crcs.contains(&b.crc);
    for (crc, content) in plan.stale {
        let s = rng.below(stores.len() as u64) as usize;
        let b = stores[s]
            .blocks()
            .iter()
            .find(|b| b.crc == *crc)
            .context("an overwritten block is missing from the store")?;
        if hit.insert((b.chunk, b.block)) {
            stores[s].put(b, content)?;
            done[s].stale += 1;
        }
    }
    let lists: Vec<Vec<&LiveBlock>> = stores.iter().map(|s| s.blocks().iter().filter(usable).collect()).collect();
    let pick = |s: usize, hit: &mut BTreeSet<(ChunkId, u32)>| -> Result<LiveBlock> {
        for _ in 0..10_000 {
            let b = lists[s][rng.below(lists[s].len() as u64) as usize];
            if hit.insert((b.chunk, b.block)) {
                return Ok(b.clone());
            }
        }
        bail!("too few blocks for this much corruption; use a larger --size")
    };
    for i in 0..plan.swaps {
        let s = i % stores.len();
        let (a, b) = (pick(s, &mut hit)?, pick(s, &mut hit)?);
        let (x, y) = (stores[s].content(&a)?, stores[s].content(&b)?);
        stores[s].put(&a, &y)?;
        stores[s].put(&b, &x)?;
        done[s].swapped += 2;
    }
    for i in 0..plan.flips {
        let s = i % stores.len();
        let b = pick(s, &mut hit)?;
        let (at, bit) = (rng.below(BLOCK as u64) as usize, rng.below(8));
        stores[s].change(&b.file, b.offset, |x| x[at] ^= 1 << bit)?;
        done[s].flipped += 1;
    }
    Ok(done)
}

/// Flips one bit in the first batch of a metadata server's oldest log segment and one in its newest snapshot. Returns
/// the names of the two files.
pub fn corrupt_log(dir: &Path) -> Result<Vec<String>> {
    let mut names: Vec<String> = Vec::new();
    for e in std::fs::read_dir(dir).with_context(|| format!("failed to list `{}`", dir.display()))? {
        names.push(e?.file_name().to_string_lossy().into_owned());
    }
    names.sort();
    let segment = names.iter().find(|n| n.starts_with("log-")).context("no log segment found")?;
    let snapshot = names.iter().rev().find(|n| n.starts_with("snap-")).context("no snapshot found")?;
    for (name, at) in [(segment, BLOCK as u64 + 70), (snapshot, 44)] {
        let file = File::options().read(true).write(true).open(dir.join(name))?;
        let mut byte = [0];
        file.read_exact_at(&mut byte, at)?;
        byte[0] ^= 16;
        file.write_all_at(&byte, at)?;
        file.sync_data()?;
    }
    Ok(vec![segment.clone(), snapshot.clone()])
}
