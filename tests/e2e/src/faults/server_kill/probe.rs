//! Two clients that run continuously and record when each operation completes. One writes blocks under a lease that it
//! already holds, and the other creates and removes small files.

use super::Stalls;
use anyhow::{Context, Result, anyhow, bail};
use bytes::Bytes;
use client::ClientOp;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use testkit::library_client::{ClusterAddress, LibraryClient, ROOT, create};
use testkit::rng::Rng;
use testkit::timestamps::Timestamps;
use types::InodeId;
use wire::LeaseKind;
use wire::names::MetaOp;

/// The test fails if any operation takes longer than this.
const TIMEOUT: Duration = Duration::from_secs(60);
const BLOCK: usize = 4096;
const BLOCKS: u64 = 4096;
/// Number of small files that exist at a time.
const LIVE_FILES: u64 = 64;

struct Worker {
    name: &'static str,
    shared: Arc<Timestamps>,
    thread: Option<JoinHandle<Result<()>>>,
}

/// Handle to the two client threads.
pub struct Probe {
    workers: [Worker; 2],
}

impl Probe {
    /// Starts both clients.
    pub fn start(place: &ClusterAddress) -> Result<Probe> {
        Ok(Probe {
            workers: [start_worker("writes", place, run_writes)?, start_worker("namespace", place, run_namespace_ops)?],
        })
    }
    /// Returns the longest stalls that overlap `from..to`, as known at time `at`.
    pub fn stalls(&self, from: Instant, to: Instant, at: Instant) -> Result<Stalls> {
        let one = |w: &Worker| w.shared.longest_gap(from, to, at).context(w.name);
        Ok(Stalls { writes: one(&self.workers[0])?, namespace: one(&self.workers[1])? })
    }
    /// Fails if either client has hit an error or exited.
    pub fn check(&mut self) -> Result<()> {
        for w in &mut self.workers {
            if w.thread.as_ref().is_none_or(|t| t.is_finished()) {
                w.join()?;
                bail!("the {} probe exited unexpectedly", w.name);
            }
        }
        Ok(())
    }
    /// Stops both clients and returns the total number of operations.
    pub fn stop(mut self) -> Result<usize> {
        let mut n = 0;
        for w in &mut self.workers {
            w.shared.request_stop();
            w.join()?;
            n += w.shared.count()?;
        }
        Ok(n)
    }
}
impl Worker {
    fn join(&mut self) -> Result<()> {
        let Some(t) = self.thread.take() else { return Ok(()) };
        t.join().map_err(|_| anyhow!("{} panicked", self.name))?.context(self.name)
    }
}
impl Drop for Worker {
    fn drop(&mut self) {
        self.shared.request_stop();
        if let Err(e) = self.join() {
            eprintln!("{e:#}");
        }
    }
}

fn start_worker(
    name: &'static str,
    place: &ClusterAddress,
    work: fn(&mut LibraryClient, &Timestamps) -> Result<()>,
) -> Result<Worker> {
    let shared = Arc::new(Timestamps::default());
    let (place, for_thread) = (place.clone(), shared.clone());
    let thread = std::thread::Builder::new().name(name.into()).spawn(move || {
        let mut link = LibraryClient::open(&place, TIMEOUT)?;
        work(&mut link, &for_thread)?;
        link.close()
    })?;
    Ok(Worker { name, shared, thread: Some(thread) })
}

fn run_writes(link: &mut LibraryClient, shared: &Timestamps) -> Result<()> {
    let ino: InodeId = link.create("probe", TIMEOUT)?;
    let rng = Rng::seeded(7);
    let mut block = ::host::buffer::AlignedBuf::zeroed(BLOCK);
    for word in block.as_chunks_mut::<8>().0 {
        word.copy_from_slice(&rng.next().to_le_bytes());
    }
    let data: Bytes = block.freeze();
    while !shared.is_stop_requested() {
        let offset = rng.below(BLOCKS) * BLOCK as u64;
        match link.run(ClientOp::Write { ino, offset, data: data.clone(), buffered: false }, TIMEOUT)? {
            Ok(_) => shared.record()?,
            Err(e) => bail!("a write failed: {e}"),
        }
    }
    Ok(())
}

fn run_namespace_ops(link: &mut LibraryClient, shared: &Timestamps) -> Result<()> {
    let mut n = 0u64;
    let ask = |link: &mut LibraryClient, op: MetaOp| -> Result<()> {
        match link.run(ClientOp::Meta { op, want: LeaseKind::None }, TIMEOUT)? {
            Ok(_) => shared.record(),
            Err(e) => bail!("a namespace operation failed: {e}"),
        }
    };
    while !shared.is_stop_requested() {
        ask(link, create(&format!("probe-{n}"), Some(n.to_le_bytes().to_vec())))?;
        if n >= LIVE_FILES {
            ask(
                link,
                MetaOp::Unlink { parent: ROOT, name: format!("probe-{}", n - LIVE_FILES).into_bytes(), keep: false },
            )?;
        }
        n += 1;
    }
    Ok(())
}
