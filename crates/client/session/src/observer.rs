//! How a long operation reports to its caller, and how the caller cancels it.

use crate::ensure_as;
use anyhow::Result;

/// Follows an operation. By default, messages go to `tracing`, every step is confirmed, and nothing is cancelled.
pub trait Observer: Send + Sync {
    /// The operation continues, but its result may not be what was intended.
    fn warn(&self, message: &str) {
        tracing::warn!("{message}");
    }

    /// Reports a fact that the user should know.
    fn note(&self, message: &str) {
        tracing::info!("{message}");
    }

    /// Reports what the operation is doing or waiting for.
    fn status(&self, message: &str) {
        tracing::info!("{message}");
    }

    /// Reports how many bytes an activity such as `importing` has processed.
    fn progress(&self, _activity: &'static str, _done: u64, _total: u64) {}

    /// The activity has ended, with or without success.
    fn end_progress(&self) {}

    /// Called before a step that cannot be undone. An error ends the operation.
    fn confirm(&self, _question: &str) -> Result<()> {
        Ok(())
    }

    /// Whether [`Self::confirm`] gets a user's decision. A step that must not be taken by default is refused otherwise.
    fn can_ask(&self) -> bool {
        false
    }

    /// From this call on, the operation polls [`Self::is_cancelled`]. A command installs its signal handlers here.
    fn enable_cancellation(&self) -> Result<()> {
        Ok(())
    }

    fn is_cancelled(&self) -> bool {
        false
    }

    /// Whether the cancellation comes from SIGTERM, as at a shutdown. Unlike Ctrl-C, that does not mean that the result is unwanted.
    fn is_terminated(&self) -> bool {
        false
    }

    /// Called before `qemu-img` converts an image, whose connections are then logged at the level `INFO`. Returns whether
    /// that program may draw its progress on standard error.
    fn start_conversion(&self) -> bool {
        false
    }
}

/// The observer that has the default behaviour.
pub struct Unattended;

impl Observer for Unattended {}

impl dyn Observer + '_ {
    pub fn check_cancelled(&self) -> Result<()> {
        ensure_as!(Cancelled, !self.is_cancelled(), "interrupted");
        Ok(())
    }
}

/// The progress of one activity, which ends when this is dropped.
pub struct Progress<'a> {
    observer: &'a dyn Observer,
    activity: &'static str,
    total: u64,
}

impl<'a> Progress<'a> {
    pub fn start(observer: &'a dyn Observer, activity: &'static str, total: u64) -> Progress<'a> {
        observer.progress(activity, 0, total);
        Progress { observer, activity, total }
    }

    pub fn set_position(&self, done: u64) {
        self.observer.progress(self.activity, done, self.total);
    }
}

impl Drop for Progress<'_> {
    fn drop(&mut self) {
        self.observer.end_progress();
    }
}
