//! Says how much space a command needs, and asks if that is not available. A script gets only a warning.

use super::{Estimate, REMEDY, report};
use crate::copy::keep_session;
use anyhow::Result;
use session::link::Link;
use session::observer::Observer;
use terminal::units;
use types::Layout;

/// How the needed space relates to the estimate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Accuracy {
    About,
    AtLeast,
    UpTo,
}

impl Accuracy {
    pub(super) fn describe(self, bytes: u64) -> String {
        let word = match self {
            Accuracy::About => "about",
            Accuracy::AtLeast => "at least",
            Accuracy::UpTo => "up to",
        };
        format!("{word} {}", units::bytes(bytes))
    }
}

/// The kinds of work that need space. They differ in what happens without it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Work {
    /// The leader creates or moves replicas.
    Replication,
    /// The cluster raises the replicas of its files by itself.
    Rise,
    Removal,
    Restore,
    Mirror,
    /// The command writes like a guest.
    Copy,
}

impl Work {
    fn consequence(self) -> &'static str {
        match self {
            Work::Replication => {
                "The copying will stop at the reserve for guests, and some data will stay as it is until there is space"
            }
            Work::Rise => "The replicas will not rise that far until there is space",
            Work::Removal => "The removal cannot finish until there is space",
            Work::Restore => "The restore will stop if it reaches the reserve for guests",
            Work::Mirror => "The transfers will stop at the peer's reserve for guests until there is space",
            Work::Copy => "The command may use up the reserve for guests, whose writes would then fail",
        }
    }
}

/// The disk space that a command needs.
#[derive(Clone, Debug)]
pub struct Need {
    /// The subject of a sentence, such as "restoring volume `vm1`".
    pub action: String,
    pub work: Work,
    pub accuracy: Accuracy,
    pub estimate: Estimate,
}

impl Need {
    fn describe(&self) -> String {
        let needs = format!("{} needs {} of disk space", self.action, self.accuracy.describe(self.estimate.needed));
        let available = units::bytes(self.estimate.available);
        if self.estimate.fits() {
            return format!("{needs}, and {available} is available");
        }
        let lacking = self.accuracy.describe(self.estimate.lacking());
        format!(
            "{needs}, but only {available} is available, so {lacking} is lacking. {}. {REMEDY}",
            self.work.consequence()
        )
    }

    /// Reports the need without a question. Returns whether it fits.
    pub fn announce(&self, observer: &dyn Observer) -> bool {
        if self.estimate.needed == 0 {
            return true;
        }
        match self.estimate.fits() {
            true => observer.status(&self.describe()),
            false => observer.warn(&self.describe()),
        }
        self.estimate.fits()
    }

    /// Fails if the need does not fit and the user declines. The caller must have no session, which would expire meanwhile.
    pub fn confirm(&self, observer: &dyn Observer) -> Result<()> {
        if self.announce(observer) { Ok(()) } else { ask(observer) }
    }

    /// Like [`Self::confirm`], and keeps a session alive.
    pub fn confirm_in(&self, link: &mut Link, observer: &dyn Observer) -> Result<()> {
        if self.announce(observer) { Ok(()) } else { keep_session(link, || ask(observer))? }
    }
}

fn ask(observer: &dyn Observer) -> Result<()> {
    observer.confirm("Continue anyway?")
}

/// Returns `None` if the cluster's space is unknown.
pub fn estimate_new_data(link: &Link, layout: Layout, bytes: u64) -> Option<Estimate> {
    // Data is written as replicas, and encoded only later.
    Some(Estimate::for_new_data(&report(link)?, &layout.with_encoding(None), bytes))
}

/// The data that a command is about to write.
pub struct NewData {
    /// See [`Need::action`].
    pub action: String,
    pub work: Work,
    pub accuracy: Accuracy,
    pub layout: Layout,
    pub bytes: u64,
}

impl NewData {
    /// Returns `None` if the cluster's space is unknown.
    pub fn need(self, link: &Link) -> Option<Need> {
        let NewData { action, work, accuracy, layout, bytes } = self;
        Some(Need { action, work, accuracy, estimate: estimate_new_data(link, layout, bytes)? })
    }

    /// See [`Need::confirm_in`].
    pub fn confirm(self, link: &mut Link, observer: &dyn Observer) -> Result<()> {
        self.need(link).map_or(Ok(()), |need| need.confirm_in(link, observer))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Mutex;

    /// Declines every question.
    #[derive(Default)]
    struct Transcript(Mutex<Vec<String>>);

    impl Observer for Transcript {
        fn warn(&self, message: &str) {
            self.0.lock().unwrap().push(format!("warning: {message}"));
        }

        fn status(&self, message: &str) {
            self.0.lock().unwrap().push(message.into());
        }

        fn confirm(&self, question: &str) -> Result<()> {
            self.status(question);
            anyhow::bail!("declined")
        }
    }

    fn confirm(needed: u64, available: u64) -> (bool, Vec<String>) {
        let estimate = Estimate { needed, available };
        let need = Need { action: "removing it".into(), work: Work::Removal, accuracy: Accuracy::About, estimate };
        let transcript = Transcript::default();
        (need.confirm(&transcript).is_ok(), transcript.0.into_inner().unwrap())
    }

    #[test]
    fn only_a_need_that_does_not_fit_is_a_warning_with_a_question() {
        assert_eq!(confirm(0, 0), (true, Vec::new()));
        let line = "removing it needs about 5 B of disk space, and 5 B is available";
        assert_eq!(confirm(5, 5), (true, vec![line.into()]));
        let warning = "warning: removing it needs about 7 B of disk space, but only 5 B is available, so about 2 B is lacking. \
                       The removal cannot finish until there is space. Add a disk, free space, or lower the setting \
                       `mds.alloc.guest_reserve`";
        assert_eq!(confirm(7, 5), (false, vec![warning.into(), "Continue anyway?".into()]));
    }
}
