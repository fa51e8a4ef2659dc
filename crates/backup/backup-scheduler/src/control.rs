//! Connects the work of a schedule with the threads that record its progress and stop it.

use backup_schedule::{Progress, Totals};
use session::observer::Observer;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

/// It outlives a run, because the open target refers to it.
pub(crate) struct Control {
    schedule: String,
    is_cancelled: AtomicBool,
    /// The next run is due, so the maintenance after this one should not wait for anything.
    is_next_due: AtomicBool,
    state: Mutex<State>,
}

struct State {
    progress: Progress,
    advanced: Instant,
    totals: Totals,
}

impl Default for State {
    fn default() -> State {
        State { progress: Progress::default(), advanced: Instant::now(), totals: Totals::default() }
    }
}

impl Control {
    pub fn new(schedule: &str) -> Control {
        Control {
            schedule: schedule.into(),
            is_cancelled: false.into(),
            is_next_due: false.into(),
            state: Mutex::default(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn reset(&self) {
        self.is_cancelled.store(false, Ordering::Relaxed);
        self.set_next_due(false);
        *self.state() = State::default();
    }

    pub fn cancel(&self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
    }

    pub fn set_next_due(&self, is_due: bool) {
        self.is_next_due.store(is_due, Ordering::Relaxed);
    }

    pub fn is_next_due(&self) -> bool {
        self.is_next_due.load(Ordering::Relaxed)
    }

    pub fn begin(&self, activity: String) {
        let state = &mut *self.state();
        (state.progress, state.advanced) = (Progress { activity, ..Progress::default() }, Instant::now());
    }

    pub fn count(&self, change: impl FnOnce(&mut Totals)) {
        change(&mut self.state().totals);
    }

    pub fn current(&self) -> (Progress, Totals) {
        let state = self.state();
        (Progress { stalled: state.advanced.elapsed().as_secs(), ..state.progress.clone() }, state.totals)
    }
}

impl Observer for Control {
    fn warn(&self, message: &str) {
        tracing::warn!("schedule {}: {message}", self.schedule);
    }

    fn note(&self, message: &str) {
        tracing::info!("schedule {}: {message}", self.schedule);
        self.state().progress.note = Some(message.into());
    }

    fn status(&self, message: &str) {
        self.note(message);
    }

    fn progress(&self, _: &'static str, done: u64, total: u64) {
        let State { progress, advanced, .. } = &mut *self.state();
        (progress.done, progress.total, progress.note, *advanced) = (done, total, None, Instant::now());
    }

    fn is_cancelled(&self) -> bool {
        self.is_cancelled.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_note_lasts_until_the_next_progress_and_a_new_run_starts_afresh() {
        let control = Control::new("s");
        control.begin("backing up v".into());
        control.note("waiting");
        assert_eq!(control.current().0.note.as_deref(), Some("waiting"));
        control.progress("backing up", 1, 2);
        let progress = control.current().0;
        assert_eq!((&progress.activity[..], progress.done, progress.note), ("backing up v", 1, None));

        control.count(|totals| totals.created += 1);
        control.begin("backing up w".into());
        let (progress, totals) = control.current();
        assert_eq!((progress.done, totals.created), (0, 1));

        control.cancel();
        control.set_next_due(true);
        assert!(control.is_cancelled() && control.is_next_due());
        control.reset();
        assert!(!control.is_cancelled() && !control.is_next_due());
        assert_eq!(control.current().1, Totals::default());
    }
}
