//! A load that writes random blocks of a large file through the client library, one at a time. It records acknowledged
//! writes and verifies them at the end.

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

/// The pause between writes, which keeps most of the file unmodified.
const STEP: Duration = Duration::from_millis(10);
const BLOCK: u64 = 4096;
/// The granularity, in bytes, at which replicas track the writes that an offline replica has missed.
pub const REGION: u64 = 64 << 10;
/// The test fails if an operation takes longer than this.
const PATIENCE: Duration = Duration::from_secs(300);

/// Writes random blocks on the calling thread.
pub struct Blocks {
    link: Link,
    ino: InodeId,
    blocks: u64,
    chance: Chance,
    /// The value last written to each block.
    known: BTreeMap<u64, u64>,
    /// The indexes of the regions written since the caller last cleared this set.
    pub regions: BTreeSet<u64>,
    /// The number of writes so far.
    pub writes: u64,
}

impl Blocks {
    /// Acquires the write lease of `file`, which is in the root directory and `mib` MiB long.
    pub fn open(place: &Place, file: &str, mib: u64, rng: Chance) -> Result<Blocks> {
        let mut link = Link::open(place, PATIENCE)?;
        let ino = link.look_up(file, LeaseKind::Write, PATIENCE)?;
        let (known, regions) = (BTreeMap::new(), BTreeSet::new());
        Ok(Blocks { link, ino, blocks: (mib << 20) / BLOCK, chance: rng, known, regions, writes: 0 })
    }
    /// Writes until `timeout` expires or `done`, which is called before each write, returns true. Returns true in the
    /// second case.
    pub fn go_on(
        &mut self,
        timeout: Duration,
        mut done: impl FnMut(&mut BTreeSet<u64>) -> Result<bool>,
    ) -> Result<bool> {
        let started = Instant::now();
        while started.elapsed() < timeout {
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
    /// Makes all writes durable.
    pub fn flush(&mut self) -> Result<()> {
        self.ask(ClientOp::Flush { ino: Some(self.ino) }).map(drop)
    }
    /// Verifies that every written block holds its last value. Returns the number of blocks verified.
    pub fn compare(&mut self) -> Result<usize> {
        let known = std::mem::take(&mut self.known);
        for (block, value) in &known {
            let op = ClientOp::Read { ino: self.ino, offset: block * BLOCK, length: BLOCK as u32 };
            let ClientAnswer::Data(found) = self.ask(op)? else { bail!("unexpected reply to a read") };
            let same = found.len() as u64 == BLOCK && found.chunks(8).all(|w| w == value.to_le_bytes());
            ensure!(same, "DATA CORRUPTION in block {block}, whose last write was acknowledged");
        }
        Ok(known.len())
    }
    /// Releases the lease and closes the session.
    pub fn close(self) -> Result<()> {
        self.link.close()
    }
    fn ask(&mut self, op: ClientOp) -> Result<ClientAnswer> {
        self.link.run(op, PATIENCE)?.map_err(|e| anyhow!("block operation failed: {e}"))
    }
}

#[derive(Default)]
struct Shared {
    times: Times,
    regions: Mutex<BTreeSet<u64>>,
    flushes: AtomicBool,
}

/// Runs a [`BlockWriter`] on its own thread, in the network namespace of the thread that starts it.
pub struct Steady {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<Result<usize>>>,
}

impl Steady {
    /// Starts writing to `file`.
    pub fn begin(place: Place, file: &str, mib: u64, seed: u64) -> Result<Steady> {
        let shared = Arc::new(Shared::default());
        let (mine, file) = (shared.clone(), file.to_owned());
        let thread = std::thread::Builder::new().name("blocks".into()).spawn(move || {
            let mut b = Blocks::open(&place, &file, mib, Chance::of(&[seed, mib]))?;
            while !mine.times.is_enough() {
                let flushes = mine.flushes.load(Ordering::Relaxed);
                b.go_on(STEP * 10, |new_regions| {
                    mine.times.ended()?;
                    mine.regions.lock().unwrap_or_else(PoisonError::into_inner).append(new_regions);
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
    /// Returns the completion times of the writes.
    pub fn times(&self) -> &Times {
        &self.shared.times
    }
    /// Enables or disables flushing every 100 ms.
    pub fn flushes(&self, on: bool) {
        self.shared.flushes.store(on, Ordering::Relaxed);
    }
    /// Returns the total size in bytes of the regions written since the previous call.
    pub fn dirty(&self) -> u64 {
        std::mem::take(&mut *self.shared.regions.lock().unwrap_or_else(PoisonError::into_inner)).len() as u64 * REGION
    }
    /// Fails if the writer has stopped unexpectedly.
    pub fn check(&mut self) -> Result<()> {
        if self.thread.as_ref().is_some_and(|t| t.is_finished()) {
            self.join()?;
            bail!("the block writer stopped unexpectedly");
        }
        Ok(())
    }
    /// Stops the writer and verifies its writes. Returns the number of blocks verified.
    pub fn end(mut self) -> Result<usize> {
        self.join()
    }
    fn join(&mut self) -> Result<usize> {
        self.shared.times.enough();
        let thread = self.thread.take().context("the block writer has already stopped")?;
        thread.join().map_err(|_| anyhow!("the block writer panicked"))?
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
