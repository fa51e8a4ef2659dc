//! Passes a repository's progress to an observer, and the observer's cancellation back.

use backup_repository::{Monitor, Phase, Progress};
use session::observer::Observer;
use std::ops::ControlFlow;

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
