//! The work that can take long: operations in the background, uploads and downloads.
//!
//! Nothing here is stored. Each kind of work leaves the cluster in a state from which the same request continues.

use crate::caller::Needs;
use crate::idempotency::Fingerprint;
use crate::resources::backups::BackupReport;
use crate::upload_pipe::UploadPipe;
use crate::values::Time;
use crate::{Caller, Error};
use manage::{ErrorKind, Observer};
use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};
use terminal::escape;

/// The most operations, uploads and downloads at a time.
const RUNNING_MAX: usize = 8;
/// The most operations that are remembered.
const KEPT_MAX: usize = 1000;

/// No lock here guards an invariant that a panic could leave broken.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[derive(Clone, Default)]
pub struct Status {
    pub warnings: Vec<String>,
    /// The bytes that are done, and their total.
    pub progress: Option<(u64, u64)>,
    /// The checks have passed, and the copying has begun.
    pub has_begun: bool,
    pub is_cancelled: bool,
    /// From then on, the work counts as cancelled.
    deadline: Option<Instant>,
    pub backup_report: Option<BackupReport>,
    /// With a line for each thing that was done.
    pub result: Option<(Time, Result<Vec<String>, Error>)>,
}

/// Follows one request.
#[derive(Default)]
pub struct Monitor {
    status: Mutex<Status>,
    changed: Condvar,
    /// The source of an import.
    pub upload: OnceLock<Arc<UploadPipe>>,
}

impl Monitor {
    pub fn status(&self) -> Status {
        lock(&self.status).clone()
    }

    pub fn wait(&self, limit: Duration, until: impl Fn(&Status) -> bool) -> Status {
        let waited = self.changed.wait_timeout_while(lock(&self.status), limit, |status| !until(status));
        waited.unwrap_or_else(PoisonError::into_inner).0.clone()
    }

    /// See [`Status::has_begun`].
    pub fn report_begun(&self) {
        lock(&self.status).has_begun = true;
        self.changed.notify_all();
    }

    pub fn cancel(&self) {
        let mut status = lock(&self.status);
        status.is_cancelled |= status.result.is_none();
    }

    pub fn cancel_after(&self, limit: Duration) {
        lock(&self.status).deadline = Some(Instant::now() + limit);
    }

    pub fn clear_deadline(&self) {
        lock(&self.status).deadline = None;
    }

    pub fn is_overdue(&self) -> bool {
        lock(&self.status).deadline.is_some_and(|deadline| Instant::now() >= deadline)
    }

    pub fn report(&self, report: BackupReport) {
        lock(&self.status).backup_report = Some(report);
    }

    pub fn finish(&self, result: Result<Vec<String>, Error>) {
        lock(&self.status).result = Some((Time::now(), result));
        self.changed.notify_all();
    }
}

impl Observer for Monitor {
    fn warn(&self, message: &str) {
        lock(&self.status).warnings.push(escape::text(message).into());
    }

    fn note(&self, message: &str) {
        self.warn(message.trim_end_matches(", or press Ctrl-C twice to abort"));
    }

    fn progress(&self, _: &'static str, done: u64, total: u64) {
        lock(&self.status).progress = Some((done, total));
    }

    fn enable_cancellation(&self) -> anyhow::Result<()> {
        self.report_begun();
        Ok(())
    }

    fn is_cancelled(&self) -> bool {
        self.is_overdue() || lock(&self.status).is_cancelled
    }
}

/// An operation in the background.
pub struct Entry {
    pub id: String,
    pub request: String,
    pub fingerprint: Option<Fingerprint>,
    pub volume: Option<String>,
    pub needs: Needs,
    pub started: Time,
    pub monitor: Arc<Monitor>,
}

impl Entry {
    /// Whether `new` is another attempt of the request that has started this.
    fn answers(&self, new: &Entry) -> bool {
        match &lock(&self.monitor.status).result {
            None => self.request == new.request && self.fingerprint == new.fingerprint,
            Some((_, result)) => result.is_ok() && new.fingerprint.is_some() && self.fingerprint == new.fingerprint,
        }
    }
}

#[derive(Default)]
pub struct Running {
    /// Oldest first.
    operations: Mutex<VecDeque<Arc<Entry>>>,
    count: Mutex<usize>,
}

/// A share of [`RUNNING_MAX`].
pub struct Slot(Arc<Running>);

impl Drop for Slot {
    fn drop(&mut self) {
        *lock(&self.0.count) -= 1;
    }
}

impl Running {
    pub fn slot(self: &Arc<Self>) -> Result<Slot, Error> {
        let mut count = lock(&self.count);
        if *count >= RUNNING_MAX {
            return Err(Error::overloaded(format!(
                "{RUNNING_MAX} operations and transfers are running; try again later"
            )));
        }
        *count += 1;
        Ok(Slot(self.clone()))
    }

    /// Returns the operation for a request, and a slot if it is a new one that has to be run.
    pub fn admit(self: &Arc<Self>, new: Entry) -> Result<(Arc<Entry>, Option<Slot>), Error> {
        let mut all = lock(&self.operations);
        if let Some(old) = all.iter().find(|old| old.answers(&new)) {
            // Equal requests can be for different files, whose parts must not be mixed.
            if new.monitor.upload.get().is_some() && new.fingerprint.is_none() {
                let why = format!("an upload to this volume is running as operation {}; continue or cancel it", old.id);
                return Err(Error::of(ErrorKind::Busy, why));
            }
            return Ok((old.clone(), None));
        }
        let (slot, new) = (self.slot()?, Arc::new(new));
        if all.len() >= KEPT_MAX {
            let oldest = all.iter().position(|old| lock(&old.monitor.status).result.is_some());
            oldest.and_then(|index| all.remove(index));
        }
        all.push_back(new.clone());
        Ok((new, Some(slot)))
    }

    pub fn forget(&self, id: &str) {
        lock(&self.operations).retain(|entry| entry.id != id);
    }

    /// Returns the operations within the caller's scope. Only administrators see those that need their role.
    pub fn visible_to(&self, caller: &Caller) -> Vec<Arc<Entry>> {
        let all = lock(&self.operations);
        all.iter().filter(|entry| caller.require(entry.needs, entry.volume.as_deref()).is_ok()).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(request: &str, key: Option<&str>) -> Entry {
        let (fingerprint, monitor) = (key.map(|key| Fingerprint::new(key, request)), Arc::default());
        let (id, request) = (String::new(), request.into());
        Entry { id, request, fingerprint, volume: None, needs: Needs::NoScope, started: Time(0), monitor }
    }

    #[test]
    fn a_repeated_request_joins_its_operation() {
        let running = Arc::new(Running::default());
        let is_new = |request, key| running.admit(entry(request, key)).unwrap().1.is_some();
        for (request, key, result, is_run_again) in [
            ("a", None, Ok(Vec::new()), true),
            ("b", Some("k"), Ok(Vec::new()), false),
            ("c", Some("k"), Err(Error::malformed("")), true),
        ] {
            let (first, slot) = running.admit(entry(request, key)).unwrap();
            assert!(slot.is_some() && !is_new(request, key));
            first.monitor.finish(result);
            assert_eq!(is_new(request, key), is_run_again, "{request}");
        }
        let slots = Vec::from_iter(std::iter::from_fn(|| running.slot().ok()));
        assert!(slots.len() == RUNNING_MAX && running.admit(entry("d", None)).is_err());
    }
}
