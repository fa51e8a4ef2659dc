//! Locks, which keep pruning from deleting the blobs that a running backup relies on.
//!
//! A process writes its lock first and lists the others afterwards. Of two conflicting processes, at least one therefore sees
//! the other. Only its age makes a lock stale. A process id proves nothing, because containers can share a host name.

use super::objects::Kind;
use super::store::Store;
use crate::format::json;
use crate::parallel::Shared;
use crate::{Error, Id, Result};
use backup_target::ErrorKind;
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::HashSet;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

const REFRESH_AFTER: Duration = Duration::from_secs(5 * 60);
/// The holder gives up at this age. The margin to [`STALE_AFTER`] covers clock skew and requests in flight.
const LOST_AFTER: Duration = Duration::from_secs(15 * 60);
/// Defined by the format.
const STALE_AFTER: SignedDuration = SignedDuration::from_mins(30);
const POLL_INTERVAL: Duration = Duration::from_secs(20);
const MAX_LISTINGS: usize = 10;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    Shared,
    Exclusive,
}

#[derive(Serialize, Deserialize)]
struct LockFile {
    #[serde(with = "json::time")]
    time: Timestamp,
    exclusive: bool,
    #[serde(default)]
    hostname: String,
    #[serde(default)]
    pid: i64,
}

/// A held lock. A thread refreshes it until it is dropped.
pub struct Lock {
    store: Arc<Store>,
    holder: Arc<Shared<Holder>>,
    refresher: Option<(mpsc::SyncSender<()>, JoinHandle<()>)>,
}

impl Lock {
    pub fn acquire(store: &Arc<Store>, mode: Mode) -> Result<Self> {
        let current = Written::create(store, mode)?;
        let holder =
            Holder { store: store.clone(), mode, current, previous: None, is_lost: false, is_abandoned: false };
        std::thread::sleep(store.options.lock_delay);
        check_for_conflicts(store, mode, current.id)?;

        let holder = Arc::new(Shared::new(holder));
        let (stop, stopped) = mpsc::sync_channel(0);
        let refreshed = holder.clone();
        let thread = std::thread::spawn(move || {
            while stopped.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                // If the failure lasts, the operation's next check reports it.
                _ = refreshed.lock().refresh_if_due();
            }
        });
        Ok(Self { store: store.clone(), holder, refresher: Some((stop, thread)) })
    }

    /// Goes without a lock if the target is read-only or full. Pruning can then make a read fail, but not return wrong data.
    pub fn acquire_for_reading(store: &Arc<Store>) -> Result<Option<Self>> {
        match Self::acquire(store, Mode::Shared) {
            Err(error) if matches!(error.target_kind(), Some(ErrorKind::AccessDenied | ErrorKind::Full)) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Fails unless the lock has been valid without interruption.
    pub fn check(&self) -> Result<()> {
        self.holder.lock().refresh_if_due()
    }

    /// Writes a document that refers to other objects, which only this lock protects from pruning.
    pub fn publish(&self, kind: Kind, document: &impl Serialize) -> Result<Id> {
        self.check()?;
        let result = self.store.save(kind, document);
        let mut holder = self.holder.lock();
        // A request that timed out may still take effect, so the lock must then outlive the operation.
        let id = result.inspect_err(|error| {
            holder.is_abandoned |= matches!(error.target_kind(), Some(ErrorKind::Unavailable(_)));
        })?;
        // A document that arrived too late may refer to pruned packs, so it is withdrawn if the target permits that.
        holder.check_age().inspect_err(|_| _ = self.store.objects.delete(kind, id))?;
        Ok(id)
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
        let (hostname, pid) = (store.options.hostname.clone(), std::process::id().into());
        let id = store.save(Kind::Lock, &LockFile { time, exclusive: mode == Mode::Exclusive, hostname, pid })?;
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
    /// Uses both clocks, because the wall clock can be set back, and the monotonic clock stops during a suspend.
    fn check_age(&mut self) -> Result<Duration> {
        let wall = self.store.now().duration_since(self.current.time).unsigned_abs();
        let age = wall.max(self.current.instant.elapsed());
        self.is_lost |= age >= LOST_AFTER;
        if self.is_lost { Err(Error::LockLost) } else { Ok(age) }
    }

    fn refresh_if_due(&mut self) -> Result<()> {
        if self.check_age()? < REFRESH_AFTER {
            return Ok(());
        }
        // `restic unlock --remove-all` also removes live locks.
        self.is_lost = !self.store.objects.list(Kind::Lock)?.contains_key(&self.current.id);
        self.check_age()?;
        let next = Written::create(&self.store, self.mode)?;
        let in_time = self.check_age();
        let obsolete = self.previous.replace(self.current.id);
        self.current = next;
        if let Some(id) = obsolete {
            _ = self.store.objects.delete(Kind::Lock, id);
        }
        in_time.and(self.check_age()).map(drop)
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        if !self.is_abandoned {
            for id in self.previous.into_iter().chain([self.current.id]) {
                // A lock that cannot be deleted expires.
                _ = self.store.objects.delete(Kind::Lock, id);
            }
        }
    }
}

fn check_for_conflicts(store: &Store, mode: Mode, own: Id) -> Result<()> {
    let mut checked = HashSet::from([own]);
    for _ in 0..MAX_LISTINGS {
        let mut is_complete = true;
        // An empty file is the remnant of an interrupted upload.
        for (id, _) in store.objects.list(Kind::Lock)?.into_iter().filter(|&(id, size)| size > 0 && checked.insert(id))
        {
            let other: LockFile = match store.load(Kind::Lock, id) {
                // Its holder may have replaced it with a file that this listing lacks.
                Err(error) if error.is_missing_object() => {
                    is_complete = false;
                    continue;
                }
                result => result?,
            };
            let expires = other.time.checked_add(STALE_AFTER).unwrap_or(Timestamp::MAX);
            if expires < store.now() {
                // The holder may be a stalled restic, which resumes if its file still exists.
                store.objects.delete(Kind::Lock, id)?;
                is_complete = false;
            } else if other.exclusive || mode == Mode::Exclusive {
                let LockFile { hostname, pid, exclusive: is_exclusive, .. } = other;
                return Err(Error::Locked { hostname, pid, is_exclusive, expires });
            }
        }
        if is_complete {
            return Ok(());
        }
    }
    Err(Error::LockContention)
}
