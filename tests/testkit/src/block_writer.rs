//! Single blocks written one after the other, anywhere in a large file, by a client of the library. What was acknowledged is
//! known, and is compared in the end.

use crate::library_client::{Link, Place};
use crate::rng::Chance;
use crate::timestamps::Times;
use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::Bytes;
use client::{ClientAnswer, ClientOp};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use types::InodeId;
use wire::LeaseKind;

/// Between writes, so that the file is dirty in places and not everywhere.
const STEP: Duration = Duration::from_millis(10);
const BLOCK: u64 = 4096;
/// What a copy that is away lacks is remembered in pieces of so many bytes.
pub const REGION: u64 = 64 << 10;
/// No operation takes longer, or the story fails.
const PATIENCE: Duration = Duration::from_secs(300);

/// Who writes.
pub struct Blocks {
    link: Link,
    ino: InodeId,
    blocks: u64,
    chance: Chance,
    /// What was written to which block last.
    known: BTreeMap<u64, u64>,
    /// Regions that were written since somebody emptied this.
    pub regions: BTreeSet<u64>,
    /// Writes so far.
    pub writes: u64,
}

impl Blocks {
    /// Takes the lease to write `file`, which is `mib` MiB long and stands in the root folder.
    pub fn open(place: &Place, file: &str, mib: u64, chance: Chance) -> Result<Blocks> {
        let mut link = Link::open(place, PATIENCE)?;
        let ino = link.look_up(file, LeaseKind::Write, PATIENCE)?;
        let (known, regions) = (BTreeMap::new(), BTreeSet::new());
        Ok(Blocks { link, ino, blocks: (mib << 20) / BLOCK, chance, known, regions, writes: 0 })
    }
    /// Writes for so long, or until `done` says so, which is asked before each write; whether it did.
    pub fn go_on(&mut self, most: Duration, mut done: impl FnMut(&mut BTreeSet<u64>) -> Result<bool>) -> Result<bool> {
        let begun = Instant::now();
        while begun.elapsed() < most {
            if done(&mut self.regions)? {
                return Ok(true);
            }
            let (block, value) = (self.chance.below(self.blocks), self.chance.next());
            let offset = block * BLOCK;
            self.regions.insert(offset / REGION);
            let data = Bytes::from(value.to_le_bytes().repeat(BLOCK as usize / 8));
            self.ask(ClientOp::Write { ino: self.ino, offset, data, buffered: false })?;
            self.known.insert(block, value);
            self.writes += 1;
            let next = Instant::now() + STEP;
            while Instant::now() < next {
                self.link.turn(next.saturating_duration_since(Instant::now()))?;
            }
        }
        Ok(false)
    }
    /// Makes durable what was written.
    pub fn flush(&mut self) -> Result<()> {
        self.ask(ClientOp::Flush { ino: Some(self.ino) }).map(drop)
    }
    /// Every block that was written holds what was written last. How many there are.
    pub fn compare(&mut self) -> Result<usize> {
        let known = std::mem::take(&mut self.known);
        for (block, value) in &known {
            let op = ClientOp::Read { ino: self.ino, offset: block * BLOCK, length: BLOCK as u32 };
            let ClientAnswer::Data(found) = self.ask(op)? else { bail!("a read was answered by something else") };
            let same = found.len() as u64 == BLOCK && found.chunks(8).all(|w| w == value.to_le_bytes());
            ensure!(same, "WRONG BYTES in block {block}, whose last write was acknowledged");
        }
        Ok(known.len())
    }
    /// Gives everything back.
    pub fn close(self) -> Result<()> {
        self.link.close()
    }
    fn ask(&mut self, op: ClientOp) -> Result<ClientAnswer> {
        self.link.run(op, PATIENCE)?.map_err(|e| anyhow!("an operation on blocks failed: {e}"))
    }
}

#[derive(Default)]
struct Shared {
    times: Times,
    regions: Mutex<BTreeSet<u64>>,
    flushes: AtomicBool,
}

/// The same on a thread of its own, in the network of whoever starts it.
pub struct Steady {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<Result<usize>>>,
}

impl Steady {
    /// Starts it.
    pub fn begin(place: Place, file: &str, mib: u64, seed: u64) -> Result<Steady> {
        let shared = Arc::new(Shared::default());
        let (mine, file) = (shared.clone(), file.to_owned());
        let thread = std::thread::Builder::new().name("blocks".into()).spawn(move || {
            let mut b = Blocks::open(&place, &file, mib, Chance::of(&[seed, mib]))?;
            while !mine.times.is_enough() {
                let flushes = mine.flushes.load(Ordering::Relaxed);
                b.go_on(STEP * 10, |news| {
                    mine.times.ended()?;
                    mine.regions.lock().unwrap_or_else(PoisonError::into_inner).append(news);
                    Ok(mine.times.is_enough())
                })?;
                if flushes {
                    b.flush()?;
                }
            }
            let compared = b.compare()?;
            b.close()?;
            Ok(compared)
        })?;
        Ok(Steady { shared, thread: Some(thread) })
    }
    /// When its writes ended.
    pub fn times(&self) -> &Times {
        &self.shared.times
    }
    /// From now on it makes durable what it writes, every tenth of a second; or no more.
    pub fn flushes(&self, on: bool) {
        self.shared.flushes.store(on, Ordering::Relaxed);
    }
    /// Bytes of the regions that were written since this was asked last.
    pub fn dirty(&self) -> u64 {
        std::mem::take(&mut *self.shared.regions.lock().unwrap_or_else(PoisonError::into_inner)).len() as u64 * REGION
    }
    /// An error if it met one.
    pub fn check(&mut self) -> Result<()> {
        if self.thread.as_ref().is_some_and(|t| t.is_finished()) {
            self.join()?;
            bail!("the writer of blocks ended by itself");
        }
        Ok(())
    }
    /// Ends it. How many blocks were compared with what was written.
    pub fn end(mut self) -> Result<usize> {
        self.join()
    }
    fn join(&mut self) -> Result<usize> {
        self.shared.times.enough();
        let thread = self.thread.take().context("the writer of blocks has ended")?;
        thread.join().map_err(|_| anyhow!("the writer of blocks panicked"))?
    }
}
impl Drop for Steady {
    fn drop(&mut self) {
        if self.thread.is_some()
            && let Err(e) = self.join()
        {
            eprintln!("{e:#}");
        }
    }
}
