//! Two clients that run continuously and record when each operation completes. One writes blocks under a lease that it
//! already holds, and the other creates and removes small files.

use super::Waits;
use anyhow::{Context, Result, anyhow, bail};
use bytes::Bytes;
use client::ClientOp;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use testkit::library_client::{Link, Place, ROOT, create};
use testkit::rng::Chance;
use testkit::timestamps::Times;
use types::InodeId;
use wire::LeaseKind;
use wire::names::MetaOp;

/// The test fails if any operation takes longer than this.
const PATIENCE: Duration = Duration::from_secs(60);
const BLOCK: usize = 4096;
const BLOCKS: u64 = 4096;
/// Number of small files that exist at a time.
const NAMES: u64 = 64;

struct Worker {
    name: &'static str,
    shared: Arc<Times>,
    thread: Option<JoinHandle<Result<()>>>,
}

/// Handle to the two client threads.
pub struct Probe {
    workers: [Worker; 2],
}

impl Probe {
    /// Starts both clients.
    pub fn start(place: &Place) -> Result<Probe> {
        Ok(Probe { workers: [begin("writes", place, writes)?, begin("namespace", place, names)?] })
    }
    /// Returns the longest stalls that overlap `from..to`, as known at time `at`.
    pub fn gaps(&self, from: Instant, to: Instant, at: Instant) -> Result<Waits> {
        let one = |w: &Worker| w.shared.longest(from, to, at).context(w.name);
        Ok(Waits { writes: one(&self.workers[0])?, names: one(&self.workers[1])? })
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
            w.shared.enough();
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
        self.shared.enough();
        if let Err(e) = self.join() {
            eprintln!("{e:#}");
        }
    }
}

fn begin(name: &'static str, place: &Place, work: fn(&mut Link, &Times) -> Result<()>) -> Result<Worker> {
    let shared = Arc::new(Times::default());
    let (place, for_thread) = (place.clone(), shared.clone());
    let thread = std::thread::Builder::new().name(name.into()).spawn(move || {
        let mut link = Link::open(&place, PATIENCE)?;
        work(&mut link, &for_thread)?;
        link.close()
    })?;
    Ok(Worker { name, shared, thread: Some(thread) })
}

fn writes(link: &mut Link, shared: &Times) -> Result<()> {
    let ino: InodeId = link.create("probe", PATIENCE)?;
    let rng = Chance::seeded(7);
    let mut block = ::host::buffer::AlignedBuf::zeroed(BLOCK);
    for word in block.chunks_exact_mut(8) {
        word.copy_from_slice(&rng.next().to_le_bytes());
    }
    let data: Bytes = block.freeze();
    while !shared.is_enough() {
        let offset = rng.below(BLOCKS) * BLOCK as u64;
        match link.run(ClientOp::Write { ino, offset, data: data.clone(), buffered: false }, PATIENCE)? {
            Ok(_) => shared.ended()?,
            Err(e) => bail!("a write failed: {e}"),
        }
    }
    Ok(())
}

fn names(link: &mut Link, shared: &Times) -> Result<()> {
    let mut n = 0u64;
    let ask = |link: &mut Link, op: MetaOp| -> Result<()> {
        match link.run(ClientOp::Meta { op, want: LeaseKind::None }, PATIENCE)? {
            Ok(_) => shared.ended(),
            Err(e) => bail!("a namespace operation failed: {e}"),
        }
    };
    while !shared.is_enough() {
        ask(link, create(&format!("probe-{n}"), Some(n.to_le_bytes().to_vec())))?;
        if n >= NAMES {
            ask(link, MetaOp::Unlink { parent: ROOT, name: format!("probe-{}", n - NAMES).into_bytes(), keep: false })?;
        }
        n += 1;
    }
    Ok(())
}
