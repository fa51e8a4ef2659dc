//! Runs the workloads, each on its own thread.

use super::site::Site;
use anyhow::{Result, anyhow};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::thread::JoinHandle;
use std::time::Duration;

/// What the workloads learn from the main thread.
#[derive(Clone, Default)]
pub struct Shared {
    /// The backups and the mirrors are set up.
    pub has_copies: Arc<AtomicBool>,
    /// All hosts are about to lose their power, so only durable writes may count as completed.
    pub is_synchronous: Arc<AtomicBool>,
    is_stopping: Arc<AtomicBool>,
}

/// An error of either method ends the test.
pub trait Workload: Send + 'static {
    /// The time between two steps.
    const PAUSE: Duration;
    fn step(&mut self) -> Result<()>;
    /// Verifies all that the steps have written.
    fn finish(self) -> Result<()>;
}

pub struct Workloads {
    site: Arc<Site>,
    pub shared: Shared,
    threads: Vec<JoinHandle<()>>,
}

impl Workloads {
    pub fn new(site: &Arc<Site>) -> Workloads {
        Workloads { site: site.clone(), shared: Shared::default(), threads: Vec::new() }
    }

    pub fn spawn<W: Workload>(&mut self, mut workload: W) {
        let (site, shared) = (self.site.clone(), self.shared.clone());
        self.threads.push(std::thread::spawn(move || {
            let run = || {
                while !shared.is_stopping.load(SeqCst) {
                    site.monitor.ensure_not_aborted()?;
                    workload.step()?;
                    std::thread::sleep(W::PAUSE);
                }
                workload.finish()
            };
            run().unwrap_or_else(|error| site.monitor.abort(&error));
        }));
    }

    /// Stops the workloads, and waits for their final checks.
    pub fn finish(self) -> Result<()> {
        self.shared.is_stopping.store(true, SeqCst);
        self.threads
            .into_iter()
            .try_for_each(|thread| thread.join().map_err(|_| anyhow!("a workload has panicked")))?;
        self.site.monitor.ensure_not_aborted()
    }
}
