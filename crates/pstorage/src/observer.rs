//! Shows the progress and the warnings of a management operation on the terminal.

use crate::files::fs::progress;
use anyhow::{Context, Result};
use indicatif::ProgressBar;
use manage::{Cluster, ClusterSpec, Observer};
use net::{SignalFlag, TerminationFlag};
use std::io::IsTerminal;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

#[derive(Default)]
pub struct Terminal {
    is_quiet: bool,
    assumes_yes: bool,
    bar: Mutex<Option<ProgressBar>>,
    stop: Mutex<Option<SignalFlag>>,
    termination: Mutex<Option<TerminationFlag>>,
    /// `None` unless they are kept, because a service would collect them without end.
    warnings: Mutex<Option<Vec<String>>>,
}

impl Terminal {
    /// Hides the progress bar if `is_quiet` is set.
    pub fn quiet(self, is_quiet: bool) -> Terminal {
        Terminal { is_quiet, ..self }
    }

    /// Confirms every step without a prompt if `assumes_yes` is set.
    pub fn assuming_yes(self, assumes_yes: bool) -> Terminal {
        Terminal { assumes_yes, ..self }
    }

    /// Also keeps the warnings that it prints, for `--json`.
    pub fn keeping_warnings(self) -> Arc<Terminal> {
        Arc::new(Terminal { warnings: Mutex::new(Some(Vec::new())), ..self })
    }

    pub fn warnings(&self) -> Vec<String> {
        lock(&self.warnings).clone().unwrap_or_default()
    }

    pub fn manage(self, at: &ClusterSpec) -> Cluster {
        Cluster::new(at.clone()).with_observer(Arc::new(self))
    }
}

/// Returns the management API for a command that has neither `--quiet` nor `--yes`.
pub fn cluster(at: &ClusterSpec) -> Cluster {
    Terminal::default().manage(at)
}

pub fn shared(assumes_yes: bool) -> Arc<dyn Observer> {
    Arc::new(Terminal::default().assuming_yes(assumes_yes))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Observer for Terminal {
    fn warn(&self, message: &str) {
        eprintln!("pstorage: warning: {message}");
        if let Some(kept) = &mut *lock(&self.warnings) {
            kept.push(message.into());
        }
    }

    fn note(&self, message: &str) {
        eprintln!("pstorage: {message}");
    }

    fn status(&self, message: &str) {
        eprintln!("{message}");
    }

    fn progress(&self, activity: &'static str, done: u64, total: u64) {
        let mut bar = lock(&self.bar);
        let bar = bar.get_or_insert_with(|| progress::bar(self.is_quiet, total, activity));
        bar.set_length(total);
        bar.set_position(done);
    }

    fn end_progress(&self) {
        lock(&self.bar).take().inspect(|bar| bar.finish_and_clear());
    }

    fn confirm(&self, question: &str) -> Result<()> {
        terminal::confirm::confirm(question, self.assumes_yes)
    }

    fn can_ask(&self) -> bool {
        !self.assumes_yes && std::io::stdin().is_terminal()
    }

    fn enable_cancellation(&self) -> Result<()> {
        // A new flag would forget a signal that has arrived.
        if lock(&self.stop).is_some() {
            return Ok(());
        }
        *lock(&self.termination) = Some(TerminationFlag::install().context("failed to install signal handlers")?);
        *lock(&self.stop) = Some(SignalFlag::install().context("failed to install signal handlers")?);
        Ok(())
    }

    fn is_cancelled(&self) -> bool {
        lock(&self.stop).as_ref().is_some_and(SignalFlag::is_set)
    }

    fn is_terminated(&self) -> bool {
        lock(&self.termination).as_ref().is_some_and(TerminationFlag::is_set)
    }

    fn start_conversion(&self) -> bool {
        // The private server's connections are of no interest.
        lifecycle::logging::set_level(1);
        !self.is_quiet && std::io::stderr().is_terminal()
    }
}
