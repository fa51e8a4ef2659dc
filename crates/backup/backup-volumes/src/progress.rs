//! Passes a repository's progress and retries to an observer, and the observer's cancellation back. It also limits the rate.

use crate::targets::Target;
use backup_repository::{Error, Monitor, Phase, Progress};
use backup_target::{ErrorKind, RetryObserver};
use session::observer::Observer;
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use types::Nanos;
use types::plural;
use types::rate_limit::TokenBucket;

const RETRY_NOTE_INTERVAL: Duration = Duration::from_secs(20);
const CANCEL_CHECK_INTERVAL: Duration = Duration::from_millis(100);
const BURST_MS: u64 = 100;
/// Pruning counts packs, which have about this size.
const PACK_BYTES: u64 = 32 << 20;

/// The activity ends when this is dropped.
pub(crate) struct Observed<'a> {
    observer: &'a dyn Observer,
    /// In bytes per second.
    rate: Option<u64>,
    /// Shortens the wait for a lock, and the reading of a share of the data.
    pub is_out_of_patience: &'a (dyn Fn() -> bool + Sync),
    /// With the bytes of the current phase that have been charged.
    bucket: Mutex<(TokenBucket<BURST_MS>, u64)>,
}

impl Target {
    pub(crate) fn monitor<'a>(&self, observer: &'a dyn Observer) -> Observed<'a> {
        Observed::new(observer, self.rate)
    }
}

impl<'a> Observed<'a> {
    pub fn new(observer: &'a dyn Observer, rate: Option<u64>) -> Observed<'a> {
        Observed { observer, rate, is_out_of_patience: &|| false, bucket: Mutex::default() }
    }

    /// Waits until the rate allows for the bytes that a phase has processed so far.
    fn pace(&self, bytes: u64) {
        let Some(rate) = self.rate else { return };
        let (bucket, charged) = &mut *self.bucket.lock().unwrap_or_else(PoisonError::into_inner);
        let cost =
            u128::from(bytes.saturating_sub(std::mem::replace(charged, bytes))) * 1_000_000_000 / u128::from(rate);
        bucket.spend(host::clock::now(), Nanos(cost.try_into().unwrap_or(u64::MAX)));
        while let Some(until) = bucket.blocked_until(host::clock::now()).filter(|_| !self.observer.is_cancelled()) {
            std::thread::sleep(Duration::from_nanos(until.since(host::clock::now()).0).min(CANCEL_CHECK_INTERVAL));
        }
    }
}

impl Monitor for Observed<'_> {
    fn report(&self, Progress { phase, done, total }: Progress) -> ControlFlow<()> {
        // An observer's progress counts bytes, so the phases that count packs report each tenth as text.
        let is_step = total >= 100 && done > 0 && done * 10 / total != (done - 1) * 10 / total;
        match phase {
            Phase::BackUp | Phase::BackUpFiles => self.observer.progress("backing up", done, total),
            Phase::ReadPacks => self.observer.progress("reading", done, total),
            Phase::Restore => self.observer.progress("restoring", done, total),
            Phase::CompareRestored => self.observer.progress("comparing", done, total),
            Phase::VerifyPacks if is_step => {
                self.observer.status(&format!("Verified {done} of {}.", plural::count(total, "pack")))
            }
            Phase::Repack if is_step => {
                self.observer.status(&format!("Repacked {done} of {}.", plural::count(total, "pack")))
            }
            _ => {}
        }
        match phase {
            Phase::BackUp | Phase::ReadFiles | Phase::ReadPacks | Phase::Restore => self.pace(done),
            Phase::WaitForLock if (self.is_out_of_patience)() => {
                return ControlFlow::Break(());
            }
            Phase::Repack => self.pace(done.saturating_mul(PACK_BYTES)),
            _ => {}
        }
        if self.observer.is_cancelled() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }

    fn should_stop_reading(&self) -> bool {
        (self.is_out_of_patience)()
    }

    fn waiting_for(&self, conflict: &Error) {
        self.observer
            .status(&format!("Waiting, because {conflict}. If its host has crashed, see `pstorage backup unlock`."));
    }
}

impl Drop for Observed<'_> {
    fn drop(&mut self) {
        self.observer.end_progress();
    }
}

pub(crate) struct Retries {
    observer: Arc<dyn Observer>,
    noted_at: Mutex<Option<Instant>>,
}

impl Retries {
    pub fn new(observer: Arc<dyn Observer>) -> Retries {
        Retries { observer, noted_at: Mutex::default() }
    }
}

impl RetryObserver for Retries {
    fn on_retry(&self, cause: &ErrorKind) {
        let mut noted_at = self.noted_at.lock().unwrap_or_else(PoisonError::into_inner);
        if noted_at.is_none_or(|time| time.elapsed() >= RETRY_NOTE_INTERVAL) && !self.is_cancelled() {
            *noted_at = Some(Instant::now());
            self.observer.note(&format!("repeating a request: {cause}"));
        }
    }

    fn is_cancelled(&self) -> bool {
        self.observer.is_cancelled()
    }
}
