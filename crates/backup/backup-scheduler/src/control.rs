//! Connects the work of a schedule with the threads that record its progress and stop it.

use backup_schedule::{Progress, Totals};
use session::observer::Observer;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// It outlives a run, because the open target refers to it.
pub(crate) struct Control {
    schedule: String,
    is_cancelled: AtomicBool,
    state: Mutex<(Progress, Totals)>,
}

impl Control {
    pub fn new(schedule: &str) -> Control {
        Control { schedule: schedule.into(), is_cancelled: AtomicBool::new(false), state: Mutex::default() }
    }

    fn state(&self) -> MutexGuard<'_, (Progress, Totals)> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn reset(&self) {
        self.is_cancelled.store(false, Ordering::Relaxed);
        *self.state() = Default::default();
    }

    pub fn cancel(&self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
    }

    pub fn begin(&self, activity: String) {
        self.state().0 = Progress { activity, done: 0, total: 0 };
    }

    pub fn count(&self, change: impl FnOnce(&mut Totals)) {
        change(&mut self.state().1);
    }

    pub fn current(&self) -> (Progress, Totals) {
        self.state().clone()
    }
}

impl Observer for Control {
    fn warn(&self, message: &str) {
        tracing::warn!("schedule {}: {message}", self.schedule);
    }

    fn note(&self, message: &str) {
        tracing::info!("schedule {}: {message}", self.schedule);
    }

    fn status(&self, message: &str) {
        self.note(message);
    }

    fn progress(&self, _: &'static str, done: u64, total: u64) {
        let (progress, _) = &mut *self.state();
        (progress.done, progress.total) = (done, total);
    }

    fn is_cancelled(&self) -> bool {
        self.is_cancelled.load(Ordering::Relaxed)
    }
}
