//! Continuous client load during the bit rot test: verifies reads of the corrupted file and writes to a second file.

use anyhow::{Context, Result, anyhow, bail};
use bytes::Bytes;
use client::{ClientAnswer, ClientOp};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;
use testkit::library_client::{ClusterAddress, LibraryClient};
use testkit::rng::Rng;
use types::InodeId;

const BLOCK: u64 = 4096;
const TIMEOUT: Duration = Duration::from_secs(60);
/// Size of the written file, in blocks.
const WRITE_FILE_BLOCKS: u64 = 2048;

/// Handle to the thread that runs the load.
pub struct Load {
    stop: Arc<AtomicBool>,
    ops: Arc<AtomicU64>,
    thread: Option<JoinHandle<Result<()>>>,
}

impl Load {
    /// Starts verifying reads of `ino` against `content` and writing to a new file named `own`.
    pub fn start(
        place: &ClusterAddress,
        ino: InodeId,
        content: Arc<Vec<u8>>,
        own: &'static str,
        seed: u64,
    ) -> Result<Load> {
        let (stop, ops) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let (place, s, o) = (place.clone(), stop.clone(), ops.clone());
        let thread = std::thread::Builder::new().name("load".into()).spawn(move || {
            let mut link = LibraryClient::open(&place, TIMEOUT)?;
            let own = link.create(own, TIMEOUT)?;
            let rng = Rng::from_parts(&[seed, 4]);
            while !s.load(Ordering::Relaxed) {
                for _ in 0..8 {
                    compare(&mut link, ino, &content, &rng)?;
                }
                let offset = rng.below(WRITE_FILE_BLOCKS) * BLOCK;
                let data = Bytes::from(rng.next().to_le_bytes().repeat(BLOCK as usize / 8));
                run_op(&mut link, ClientOp::Write { ino: own, offset, data, buffered: false })?;
                o.fetch_add(9, Ordering::Relaxed);
            }
            link.close()
        })?;
        Ok(Load { stop, ops, thread: Some(thread) })
    }
    /// Stops the load and returns the number of completed operations, or the error that it hit.
    pub fn stop(mut self) -> Result<u64> {
        self.stop.store(true, Ordering::Relaxed);
        let t = self.thread.take().context("the load was already stopped")?;
        t.join().map_err(|_| anyhow!("the load panicked"))?.context("load")?;
        Ok(self.ops.load(Ordering::Relaxed))
    }
}
impl Drop for Load {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(t) = self.thread.take() {
            drop(t.join());
        }
    }
}

fn compare(link: &mut LibraryClient, ino: InodeId, content: &[u8], rng: &Rng) -> Result<()> {
    let blocks = content.len() as u64 / BLOCK;
    let (first, n) = (rng.below(blocks), 1 + rng.below(16));
    let n = n.min(blocks - first);
    let (offset, length) = (first * BLOCK, (n * BLOCK) as u32);
    let ClientAnswer::Data(got) = run_op(link, ClientOp::Read { ino, offset, length })? else {
        bail!("unexpected reply to a read")
    };
    let want = &content[offset as usize..offset as usize + length as usize];
    match got.iter().zip(want).position(|(a, b)| a != b) {
        None if got.len() == want.len() => Ok(()),
        None => bail!("short read at offset {offset}: got {} bytes, expected {length}", got.len()),
        Some(i) => bail!("DATA CORRUPTION: read returned wrong data at offset {}", offset + i as u64),
    }
}
pub fn run_op(link: &mut LibraryClient, op: ClientOp) -> Result<ClientAnswer> {
    link.run(op, TIMEOUT)?.map_err(|e| anyhow!("{e}"))
}
