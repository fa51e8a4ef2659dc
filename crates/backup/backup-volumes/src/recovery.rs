//! How a restore deals with an outage of its target, with damage, and with its own interruption.

use crate::error::classify;
use backup_repository::{Error, OnDamage};
use session::observer::Observer;
use std::sync::Arc;
use std::time::Duration;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RestoreOptions {
    /// How long each download is repeated while the target is unavailable.
    pub patience: Duration,
    pub on_damage: OnDamage,
    /// Other restores from the target run beside it, and the caller has reported the space that all of them need.
    pub is_one_of_several: bool,
}

impl Default for RestoreOptions {
    fn default() -> RestoreOptions {
        RestoreOptions { patience: Duration::from_secs(3600), on_damage: OnDamage::Fail, is_one_of_several: false }
    }
}

/// Makes the downloads from a target patient until it is dropped. A guest that reads a served backup needs its error sooner.
pub(crate) struct Patience<'a>(Option<&'a Arc<dyn backup_target::Target>>);

impl<'a> Patience<'a> {
    pub fn new(objects: &'a Arc<dyn backup_target::Target>, options: RestoreOptions) -> Patience<'a> {
        objects.set_read_patience(options.patience);
        Patience((!options.is_one_of_several).then_some(objects))
    }
}

impl Drop for Patience<'_> {
    fn drop(&mut self) {
        self.0.inspect(|objects| objects.set_read_patience(Duration::ZERO));
    }
}

/// The target has failed a download, for a reason that does not lie in the backup.
#[derive(Debug, thiserror::Error)]
#[error("cannot download the backup")]
struct DownloadFailed;

/// Like [`classify`], for the failure of a restore.
pub(crate) fn classify_restore(error: Error) -> anyhow::Error {
    match error {
        Error::Target(_) => classify(error).context(DownloadFailed),
        _ if error.is_damage() => {
            anyhow::anyhow!("{:#}. With --salvage, the restore continues, and leaves zeros there", classify(error))
        }
        _ => classify(error),
    }
}

/// Whether a failed restore keeps what it has written for the next attempt. Otherwise it gives that space back.
pub(crate) fn is_worth_resuming(error: &anyhow::Error, observer: &dyn Observer) -> bool {
    if observer.is_cancelled() { observer.is_terminated() } else { error.is::<DownloadFailed>() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use backup_target::ErrorKind;
    use session::observer::Unattended;

    struct Signalled {
        is_terminated: bool,
    }

    impl Observer for Signalled {
        fn is_cancelled(&self) -> bool {
            true
        }

        fn is_terminated(&self) -> bool {
            self.is_terminated
        }
    }

    #[test]
    fn a_restore_keeps_its_data_only_after_a_failure_of_the_target_or_a_shutdown() {
        let outage = classify_restore(ErrorKind::Unavailable("503".into()).at("bucket").into()).context("outer");
        assert!(is_worth_resuming(&outage, &Unattended));
        assert!(!is_worth_resuming(&outage, &Signalled { is_terminated: false }));
        assert!(is_worth_resuming(&classify_restore(Error::Cancelled), &Signalled { is_terminated: true }));
        for error in [Error::Sink(std::io::ErrorKind::StorageFull.into()), Error::MissingBlob(crate::Id([0; 32]))] {
            assert!(!is_worth_resuming(&classify_restore(error), &Unattended));
        }
    }
}
