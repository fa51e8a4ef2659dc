//! A load that writes random blocks of a large file through the client library, one at a time. It records acknowledged
//! writes and verifies them at the end.

use crate::library_client::{ClusterAddress, LibraryClient};
use crate::rng::Rng;
use crate::timestamps::Timestamps;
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
const WRITE_INTERVAL: Duration = Duration::from_millis(10);
const BLOCK: u64 = 4096;
/// The granularity, in bytes, at which replicas track the writes that an offline replica has missed.
pub const REGION: u64 = 64 << 10;
/// The test fails if an operation takes longer than this.
const TIMEOUT: Duration = Duration::from_secs(300);

/// Writes random blocks on the calling thread.
pub struct BlockWriter {
    client: LibraryClient,
    ino: InodeId,
    blocks: u64,
    rng: Rng,
    /// The value last written to each block.
    written: BTreeMap<u64, u64>,
    /// The indexes of the regions written since the caller last cleared this set.
    pub regions: BTreeSet<u64>,
    /// The number of writes so far.
    pub writes: u64,
}

impl BlockWriter {
    /// Acquires the write lease of `file`, which is in the root directory and `mib` MiB long.
    pub fn open(place: &ClusterAddress, file: &str, mib: u64, rng: Rng) -> Result<BlockWriter> {
        let mut client = LibraryClient::open(place, TIMEOUT)?;
        let ino = client.look_up(file, LeaseKind::Write, TIMEOUT)?;
        let (written, regions) = (BTreeMap::new(), BTreeSet::new());
        Ok(BlockWriter { client, ino, blocks: (mib << 20) / BLOCK, rng, written, regions, writes: 0 })
    }
    /// Writes until `timeout` expires or `done`, which is called before each write, returns true. Returns true in the
    /// second case.
    pub fn write_until(
        &mut self,
        timeout: Duration,
        mut done: impl FnMut(&mut BTreeSet<u64>) -> Result<bool>,
    ) -> Result<bool> {
        let started = Instant::now();
        while started.elapsed() < timeout {
            if done(&mut self.regions)? {
                return Ok(true);
            }
            let (block, value) = (self.rng.below(self.blocks), self.rng.next());
            let offset = block * BLOCK;
            self.regions.insert(offset / REGION);
            let data = Bytes::from(value.to_le_bytes().repeat(BLOCK as usize / 8));
            self.execute(ClientOp::Write { ino: self.ino, offset, data, buffered: false })?;
            self.written.insert(block, value);
            self.writes += 1;
            let next = Instant::now() + WRITE_INTERVAL;
            while Instant::now() < next {
                self.client.poll(next.saturating_duration_since(Instant::now()))?;
            }
        }
        Ok(false)
    }
    /// Makes all writes durable.
    pub fn flush(&mut self) -> Result<()> {
        self.execute(ClientOp::Flush { ino: Some(self.ino) }).map(drop)
    }
    /// Verifies that every written block holds its last value. Returns the number of blocks verified.
    pub fn verify(&mut self) -> Result<usize> {
        let known = std::mem::take(&mut self.written);
        for (block, value) in &known {
            let op = ClientOp::Read { ino: self.ino, offset: block * BLOCK, length: BLOCK as u32 };
            let ClientAnswer::Data(found) = self.execute(op)? else { bail!("unexpected reply to a read") };
            let same = found.len() as u64 == BLOCK && found.chunks(8).all(|w| w == value.to_le_bytes());
            ensure!(same, "DATA CORRUPTION in block {block}, whose last write was acknowledged");
        }
        Ok(known.len())
    }
    /// Releases the lease and closes the session.
    pub fn close(self) -> Result<()> {
        self.client.close()
    }
    fn execute(&mut self, op: ClientOp) -> Result<ClientAnswer> {
        self.client.run(op, TIMEOUT)?.map_err(|e| anyhow!("block operation failed: {e}"))
    }
}

#[derive(Default)]
struct Shared {
    times: Timestamps,
    regions: Mutex<BTreeSet<u64>>,
    flushes: AtomicBool,
}

/// Runs a [`BlockWriter`] on its own thread, in the network namespace of the thread that starts it.
pub struct BackgroundWriter {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<Result<usize>>>,
}

impl BackgroundWriter {
    /// Starts writing to `file`.
    pub fn start(place: ClusterAddress, file: &str, mib: u64, seed: u64) -> Result<BackgroundWriter> {
        let shared = Arc::new(Shared::default());
        let (mine, file) = (shared.clone(), file.to_owned());
        let thread = std::thread::Builder::new().name("blocks".into()).spawn(move || {
            let mut b = BlockWriter::open(&place, &file, mib, Rng::from_parts(&[seed, mib]))?;
            while !mine.times.is_stop_requested() {
                let flushes = mine.flushes.load(Ordering::Relaxed);
                b.write_until(WRITE_INTERVAL * 10, |new_regions| {
                    mine.times.record()?;
                    mine.regions.lock().unwrap_or_else(PoisonError::into_inner).append(new_regions);
                    Ok(mine.times.is_stop_requested())
                })?;
                if flushes {
                    b.flush()?;
                }
            }
            let compared = b.verify()?;
            b.close()?;
            Ok(compared)
        })?;
        Ok(BackgroundWriter { shared, thread: Some(thread) })
    }
    /// Returns the completion times of the writes.
    pub fn times(&self) -> &Timestamps {
        &self.shared.times
    }
    /// Enables or disables flushing every 100 ms.
    pub fn set_flushing(&self, on: bool) {
        self.shared.flushes.store(on, Ordering::Relaxed);
    }
    /// Returns the total size in bytes of the regions written since the previous call.
    pub fn take_dirty_bytes(&self) -> u64 {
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
    pub fn finish(mut self) -> Result<usize> {
        self.join()
    }
    fn join(&mut self) -> Result<usize> {
        self.shared.times.request_stop();
        let thread = self.thread.take().context("the block writer has already stopped")?;
        thread.join().map_err(|_| anyhow!("the block writer panicked"))?
    }
}
impl Drop for BackgroundWriter {
    fn drop(&mut self) {
        if self.thread.is_some()
            && let Err(e) = self.join()
        {
            eprintln!("{e:#}");
        }
    }
}
