//! Locks, which keep pruning from deleting the blobs that a running backup relies on.
//!
//! A process writes its lock first and lists the others afterwards. Of two conflicting processes, at least one therefore sees
//! the other.
//!
//! A backup may replace the exclusive lock of an interrupted prune by a shared lock after a short lease. That is safe even if
//! the prune is still running, because the prune calls [`Lock::confirm`] before each step that could harm a backup.

mod file;
mod others;
mod process;
mod release;

pub use file::LockInfo;
pub use others::{UnlockReport, unlock};

use super::damage::Damage;
use super::objects::Kind;
use super::store::Store;
use crate::parallel::Shared;
use crate::{Error, Id, Monitor, Result};
use backup_target::ErrorKind;
use file::{LEASE_SECONDS, LockFile};
use jiff::Timestamp;
use others::{Access, Waiter, check_access, poll};
use release::{delete_noted, release};
use serde::Serialize;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// The holder gives up at this age. The margin to the format's 30 minutes covers clock skew and requests in flight.
const LOST_AFTER: Duration = Duration::from_secs(15 * 60);
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How often a lock is written that the next listing does not show.
const MAX_UNLISTED: usize = 3;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// A shared lock whose holder publishes nothing.
    Reading,
    Shared,
    Exclusive,
}

impl Mode {
    fn refresh_interval(self) -> Duration {
        match self {
            Self::Reading | Self::Shared => Duration::from_secs(5 * 60),
            Self::Exclusive => Duration::from_secs(u64::from(LEASE_SECONDS) / 3),
        }
    }
}

/// A held lock. A thread refreshes it until it is dropped.
pub struct Lock {
    /// The records that [`Self::acquire`] saw among the locks.
    pub damage_records: BTreeSet<Id>,
    store: Arc<Store>,
    holder: Arc<Shared<Holder>>,
    refresher: Option<(mpsc::SyncSender<()>, JoinHandle<()>)>,
}

impl Lock {
    pub fn acquire(store: &Arc<Store>, mode: Mode, monitor: &dyn Monitor) -> Result<Self> {
        let mut waiter = Waiter::new(store.options.lock_wait, monitor);
        let mut unlisted = 0;
        loop {
            let holder = Holder::create(store, mode)?;
            std::thread::sleep(store.options.lock_delay);
            let (conflict, time) = match check_access(store, mode, holder.current.id)? {
                Access::Free { damage_records } => return Ok(Self::keep_fresh(holder, damage_records)),
                Access::Blocked(conflict, time) => (conflict, time),
                Access::Unlisted if unlisted == MAX_UNLISTED => return Err(Error::LockLost),
                Access::Unlisted => {
                    unlisted += 1;
                    continue;
                }
            };
            let written = holder.current.instant;
            let target_time = || time.saturating_add(written.elapsed()).unwrap_or(time);
            drop(holder);
            waiter.pause(conflict)?;
            // Polling without a lock costs only a listing, and does not lock out other processes.
            while let Some(conflict) = poll(store, mode, target_time())? {
                waiter.pause(conflict)?;
            }
        }
    }

    /// Writes a shared lock without checking for others. It keeps a prune from starting, but does not stop a running one.
    pub fn announce(store: &Arc<Store>) -> Result<Self> {
        Holder::create(store, Mode::Reading).map(|holder| Self::keep_fresh(holder, BTreeSet::new()))
    }

    fn keep_fresh(holder: Holder, damage_records: BTreeSet<Id>) -> Self {
        let store = holder.store.clone();
        let holder = Arc::new(Shared::new(holder));
        let (stop, stopped) = mpsc::sync_channel(0);
        let refreshed = holder.clone();
        let thread = std::thread::spawn(move || {
            while stopped.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                // If the failure lasts, the operation's next check reports it.
                _ = refreshed.lock().refresh_if_due();
            }
        });
        Self { damage_records, store, holder, refresher: Some((stop, thread)) }
    }

    /// Goes without a lock if the target is read-only or full. Pruning can then make a read fail, but not return wrong data.
    pub fn if_writable(result: Result<Self>) -> Result<Option<Self>> {
        match result {
            Err(error) if matches!(error.target_kind(), Some(ErrorKind::AccessDenied | ErrorKind::Full)) => Ok(None),
            Err(Error::UploadRefused(_)) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Fails unless the lock has been valid without interruption.
    pub fn check(&self) -> Result<()> {
        self.holder.lock().refresh_if_due()
    }

    /// Fails if another process has removed the lock. Otherwise, no conflicting operation has started yet, whatever the
    /// clocks say.
    pub fn confirm(&self) -> Result<()> {
        self.holder.lock().confirm()
    }

    /// Writes a document that refers to other objects, which only this lock protects from pruning.
    ///
    /// If the lock has been lost, those objects may be gone. `withdraw` then gets the document's id, and returns the damage
    /// that later backups must avoid.
    pub fn publish(&self, kind: Kind, document: &impl Serialize, withdraw: impl FnOnce(Id) -> Damage) -> Result<Id> {
        self.check()?;
        let result = self.store.save(kind, document);
        let mut holder = self.holder.lock();
        // A request that timed out may still take effect, so the lock must then outlive the operation.
        let id = result.inspect_err(|error| {
            holder.is_abandoned |= matches!(error.target_kind(), Some(ErrorKind::Unavailable(_)));
        })?;
        let confirmed = holder.confirm();
        drop(holder);
        if matches!(confirmed, Err(Error::LockLost)) {
            self.record(&withdraw(id));
        }
        confirmed.map(|()| id)
    }

    /// Records what the loss of this lock may have damaged. If that fails, the next verification finds the damage.
    pub fn record(&self, damage: &Damage) {
        if *damage != Damage::default() {
            _ = self.store.save(Kind::Damage, damage);
        }
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.refresher.take() {
            drop(stop);
            _ = thread.join();
        }
    }
}

#[derive(Clone, Copy)]
struct Written {
    id: Id,
    time: Timestamp,
    instant: Instant,
}

impl Written {
    fn create(store: &Store, mode: Mode) -> Result<Self> {
        let (time, instant) = (store.now(), Instant::now());
        let id = store.save(Kind::Lock, &LockFile::new(store, mode, time))?;
        Ok(Self { id, time, instant })
    }
}

struct Holder {
    store: Arc<Store>,
    mode: Mode,
    current: Written,
    /// Stays until the next refresh. A listing is not atomic, and could miss both files if one replaced the other at once.
    previous: Option<Id>,
    is_lost: bool,
    /// Whether the files are left to expire instead of being deleted.
    is_abandoned: bool,
}

impl Holder {
    fn create(store: &Arc<Store>, mode: Mode) -> Result<Self> {
        let current = Written::create(store, mode)?;
        delete_noted(store);
        Ok(Self { store: store.clone(), mode, current, previous: None, is_lost: false, is_abandoned: false })
    }

    /// Uses both clocks, because the wall clock can be set back, and the monotonic clock stops during a suspend.
    fn check_age(&mut self) -> Result<Duration> {
        let wall = self.store.now().duration_since(self.current.time).unsigned_abs();
        let age = wall.max(self.current.instant.elapsed());
        self.is_lost |= age >= LOST_AFTER;
        if self.is_lost { Err(Error::LockLost) } else { Ok(age) }
    }

    fn confirm(&mut self) -> Result<()> {
        self.is_lost |= !self.store.objects.list(Kind::Lock)?.contains_key(&self.current.id);
        self.check_age().map(drop)
    }

    fn refresh_if_due(&mut self) -> Result<()> {
        if self.check_age()? < self.mode.refresh_interval() {
            return Ok(());
        }
        // The new file is written first. A process that removes the old file after the confirmation then sees the new one.
        let next = Written::create(&self.store, self.mode)?;
        self.confirm().inspect_err(|_| release(&self.store, next.id))?;
        let obsolete = self.previous.replace(self.current.id);
        self.current = next;
        if let Some(id) = obsolete {
            release(&self.store, id);
        }
        self.check_age().map(drop)
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        if !self.is_abandoned {
            for id in self.previous.into_iter().chain([self.current.id]) {
                release(&self.store, id);
            }
        }
    }
}
