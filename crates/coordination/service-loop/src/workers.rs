//! The threads of a service, of which each name has at most one.

use crate::{TICK, Warnings};
use anyhow::{Context, Result};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

const FAILURE_DELAY: Duration = Duration::from_secs(5);

#[derive(Default)]
struct Shared {
    warnings: Warnings,
    is_stopping: AtomicBool,
}

impl Shared {
    fn finish(&self, subject: &str, result: Result<()>) {
        // Work that has been cancelled fails, which is no news.
        if self.is_stopping.load(Relaxed) || self.warnings.report(subject, result).is_some() {
            return;
        }
        let deadline = Instant::now() + FAILURE_DELAY;
        while Instant::now() < deadline && !self.is_stopping.load(Relaxed) {
            std::thread::sleep(TICK);
        }
    }
}

struct Worker<R> {
    thread: JoinHandle<()>,
    run: R,
}

/// `R` is a [`crate::Service::Run`].
pub struct Workers<R> {
    noun: &'static str,
    shared: Arc<Shared>,
    running: BTreeMap<String, Worker<R>>,
}

impl<R> Workers<R> {
    pub(crate) fn new(noun: &'static str) -> Workers<R> {
        Workers { noun, shared: Arc::default(), running: BTreeMap::new() }
    }

    /// Does nothing while the previous thread of this name runs.
    ///
    /// `work` returns only a failure of which the cluster has no record. Nothing else would delay the next attempt, so its thread
    /// stays for a few seconds.
    pub fn start(&mut self, name: &str, run: R, work: impl FnOnce() -> Result<()> + Send + 'static) -> Result<()> {
        if self.running.contains_key(name) {
            return Ok(());
        }
        let shared = self.shared.clone();
        let subject = format!("{} {name}", self.noun);
        let builder = std::thread::Builder::new().name(self.noun.into());
        let thread = builder.spawn(move || shared.finish(&subject, work())).context("failed to start a thread")?;
        self.running.insert(name.into(), Worker { thread, run });
        Ok(())
    }

    pub fn get(&self, name: &str) -> Option<&R> {
        self.running.get(name).map(|worker| &worker.run)
    }

    pub fn runs(&self) -> impl Iterator<Item = &R> {
        self.running.values().map(|worker| &worker.run)
    }

    pub fn count(&self) -> usize {
        self.running.len()
    }

    /// Returns whether a thread has ended.
    pub(crate) fn reap(&mut self) -> bool {
        self.running.extract_if(.., |_, worker| worker.thread.is_finished()).count() > 0
    }

    pub(crate) fn begin_stop(&self) {
        self.shared.is_stopping.store(true, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::channel;

    fn wait_for_end(workers: &mut Workers<u32>) {
        while !workers.reap() {
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    #[test]
    fn a_name_gets_another_thread_only_after_its_previous_one_has_ended() {
        let mut workers = Workers::new("test");
        let (release, released) = channel::<()>();
        workers.start("a", 1, move || Ok(released.recv()?)).unwrap();
        workers.start("a", 2, || Ok(())).unwrap();
        assert!(!workers.reap());
        assert_eq!(workers.get("a"), Some(&1));
        release.send(()).unwrap();
        wait_for_end(&mut workers);
        workers.start("a", 3, || Ok(())).unwrap();
        assert_eq!(workers.get("a"), Some(&3));
    }

    #[test]
    fn a_failure_delays_the_next_attempt_but_not_a_stop() {
        let mut workers = Workers::new("test");
        let started = Instant::now();
        workers.start("a", 1, || anyhow::bail!("no session")).unwrap();
        std::thread::sleep(2 * TICK);
        assert!(!workers.reap());
        workers.begin_stop();
        wait_for_end(&mut workers);
        assert!(started.elapsed() < FAILURE_DELAY);
    }
}
