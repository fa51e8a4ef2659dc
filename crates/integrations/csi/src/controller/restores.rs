//! Runs restores in the background, a few at a time, while Kubernetes repeats their calls.
//!
//! Nothing here is stored. A volume has no name until it is complete, and disappears with the session that writes it. After a
//! restart, the next call therefore starts the restore again. An unfinished [directory](super::directories) stays, and is filled again.

use crate::error::Result;
use crate::plan::parameters::Label;
use manage::Observer;
use std::collections::BTreeMap;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use terminal::units;

/// Each has its target's index and a few packs in memory.
const RUNNING_MAX: usize = 2;
/// A restore that waits for its turn costs only a thread.
const PENDING_MAX: usize = 256;
/// How long a call waits for the result.
const CALL_WAIT: Duration = Duration::from_secs(3);
/// The provisioner repeats a call at least every five minutes. After a longer silence, its claim is gone or another controller
/// has taken over, and the volume could leak.
const ABANDONED_AFTER: Duration = Duration::from_secs(20 * 60);
const CANCEL_CHECK_INTERVAL: Duration = Duration::from_millis(500);

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

enum Phase {
    Queued,
    Opening,
    Copying { done: u64, total: u64 },
    Ended(Result<()>),
}

struct Status {
    phase: Phase,
    last_call: Instant,
    is_stopped: bool,
    /// The last message of the restore, such as why it repeats a request.
    note: String,
}

struct Restore {
    request: Label,
    status: Mutex<Status>,
    ended: Condvar,
}

impl Restore {
    fn has_ended(&self) -> bool {
        matches!(lock(&self.status).phase, Phase::Ended(_))
    }

    /// Returns the result, or else what the restore is doing.
    fn wait(&self) -> std::result::Result<Result<()>, String> {
        let is_pending = |status: &mut Status| !matches!(status.phase, Phase::Ended(_));
        let waited = self.ended.wait_timeout_while(lock(&self.status), CALL_WAIT, is_pending);
        let mut status = waited.unwrap_or_else(PoisonError::into_inner).0;
        let activity = match &status.phase {
            Phase::Ended(result) => return Ok(result.clone()),
            Phase::Queued => format!("waiting, because {RUNNING_MAX} other restores are running"),
            Phase::Opening => "opening its source".into(),
            Phase::Copying { done, total } => format!("{} of {} done", units::bytes(*done), units::bytes(*total)),
        };
        Err(activity + &std::mem::take(&mut status.note))
    }
}

impl Observer for Restore {
    fn note(&self, message: &str) {
        tracing::info!("{message}");
        lock(&self.status).note = format!("; {message}");
    }

    fn progress(&self, _: &'static str, done: u64, total: u64) {
        lock(&self.status).phase = Phase::Copying { done, total };
    }

    fn is_cancelled(&self) -> bool {
        let status = lock(&self.status);
        status.is_stopped || status.last_call.elapsed() > ABANDONED_AFTER
    }
}

#[derive(Default)]
struct Slots {
    running: Mutex<usize>,
    freed: Condvar,
}

impl Slots {
    fn run(&self, restore: &Restore, work: impl FnOnce() -> Result<()>) -> Result<()> {
        let mut running = lock(&self.running);
        while *running >= RUNNING_MAX {
            require!(!restore.is_cancelled(), Aborted, "the restore was stopped before it had started");
            running = self.freed.wait_timeout(running, CANCEL_CHECK_INTERVAL).unwrap_or_else(PoisonError::into_inner).0;
        }
        *running += 1;
        drop(running);
        lock(&restore.status).phase = Phase::Opening;
        let result = work();
        *lock(&self.running) -= 1;
        self.freed.notify_one();
        result
    }
}

/// The restores by the names of their volumes. A caller has the volume's [`crate::operations::Guard`].
#[derive(Default)]
pub struct Restores {
    all: Mutex<BTreeMap<String, Arc<Restore>>>,
    slots: Arc<Slots>,
}

impl Restores {
    /// Starts `work` unless an earlier call has. Fails with `Aborted` while it runs, which makes Kubernetes repeat the call. A
    /// failure is returned once, and the next call starts again.
    pub(super) fn run(
        &self,
        name: &str,
        request: Label,
        work: impl FnOnce(Arc<dyn Observer>) -> Result<()> + Send + 'static,
    ) -> Result<()> {
        let restore = {
            let mut all = lock(&self.all);
            all.retain(|_, restore| !(restore.has_ended() && restore.is_cancelled()));
            if !all.contains_key(name) {
                require!(all.len() < PENDING_MAX, ResourceExhausted, "{PENDING_MAX} other restores are pending");
                all.insert(name.into(), self.start(name, request.clone(), work)?);
            }
            all[name].clone()
        };
        let is_same = restore.request == request;
        require!(is_same, AlreadyExists, "volume `{name}` is being restored with another size, source or parameters");
        lock(&restore.status).last_call = Instant::now();
        let result = restore.wait().map_err(|activity| error!(Aborted, "restoring volume `{name}`: {activity}"))?;
        lock(&self.all).remove(name);
        result
    }

    fn start(
        &self,
        name: &str,
        request: Label,
        work: impl FnOnce(Arc<dyn Observer>) -> Result<()> + Send + 'static,
    ) -> Result<Arc<Restore>> {
        let status = Status { phase: Phase::Queued, last_call: Instant::now(), is_stopped: false, note: String::new() };
        let restore = Arc::new(Restore { request, status: Mutex::new(status), ended: Condvar::new() });
        let (own, slots, name) = (restore.clone(), self.slots.clone(), name.to_owned());
        let run = move || {
            let result = slots.run(&own, || work(own.clone()));
            let result = result.inspect_err(|e| tracing::warn!("volume {name} was not restored: {}", e.message));
            lock(&own.status).phase = Phase::Ended(result);
            own.ended.notify_all();
        };
        let thread = std::thread::Builder::new().name("restore".into()).spawn(run);
        thread.map(|_| restore).map_err(|e| error!(Unavailable, "failed to start a thread: {e}"))
    }

    /// Succeeds once no restore of this controller can create the volume any more.
    pub(super) fn stop(&self, name: &str) -> Result<()> {
        let Some(restore) = lock(&self.all).get(name).cloned() else { return Ok(()) };
        lock(&restore.status).is_stopped = true;
        require!(restore.wait().is_ok(), Aborted, "the restore of volume `{name}` is stopping");
        lock(&self.all).remove(name);
        Ok(())
    }
}
