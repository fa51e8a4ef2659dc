//! Passes a repository's progress and retries to an observer, and the observer's cancellation back.

use backup_repository::{Monitor, Phase, Progress};
use backup_target::{ErrorKind, RetryObserver};
use session::observer::Observer;
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

const RETRY_NOTE_INTERVAL: Duration = Duration::from_secs(20);

/// The activity ends when this is dropped.
pub(crate) struct Observed<'a>(pub &'a dyn Observer);

impl Monitor for Observed<'_> {
    fn report(&self, Progress { phase, done, total }: Progress) -> ControlFlow<()> {
        // An observer's progress counts bytes, so the phases that count packs report each tenth as text.
        let is_step = total >= 100 && done > 0 && done * 10 / total != (done - 1) * 10 / total;
        match phase {
            Phase::BackUp => self.0.progress("backing up", done, total),
            Phase::Restore => self.0.progress("restoring", done, total),
            Phase::VerifyPacks if is_step => self.0.status(&format!("Verified {done} of {total} packs.")),
            Phase::Repack if is_step => self.0.status(&format!("Repacked {done} of {total} packs.")),
            _ => {}
        }
        if self.0.is_cancelled() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }
}

impl Drop for Observed<'_> {
    fn drop(&mut self) {
        self.0.end_progress();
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
