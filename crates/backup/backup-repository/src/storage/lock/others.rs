//! Checks, waits for and removes the locks of other operations.

use super::file::{LockFile, LockInfo};
use super::{Holder, Mode};
use crate::format::crypto::random;
use crate::storage::objects::Kind;
use crate::storage::store::Store;
use crate::{Error, Id, Monitor, Phase, Progress, Result};
use backup_target::Object;
use jiff::Timestamp;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

const MAX_LISTINGS: usize = 10;
const FIRST_DELAY: Duration = Duration::from_secs(1);
const MAX_DELAY: Duration = Duration::from_secs(30);
const REPORT_INTERVAL: Duration = Duration::from_millis(100);

pub struct Conflict {
    /// The host name and the process id.
    holder: (String, i64),
    error: Error,
    /// The lock is one of restic that is no longer refreshed, so waiting is useless.
    is_abandoned: bool,
}

enum Other {
    Readable(LockFile),
    Damaged,
    /// The remnant of an interrupted upload.
    Empty,
    /// Its holder may have replaced it with a file that the listing lacks.
    Vanished,
}

pub enum Access {
    /// The same listing has shown these records of damage.
    Free { damage_records: BTreeSet<Id> },
    /// Also has the target's time.
    Blocked(Conflict, Timestamp),
    /// The listing lacks the caller's own lock.
    Unlisted,
}

fn list(store: &Store) -> Result<Vec<Object>> {
    Ok(store.objects.target.list(Kind::Lock.directory())?)
}

fn load(store: &Store, objects: &[Object], own: Option<Id>) -> Result<Vec<(Id, Other)>> {
    let mut listed = Kind::Lock.select(objects);
    listed.retain(|id, _| Some(*id) != own);
    let cache = store.open_cache(Kind::Lock, &listed);
    let load = |id, object: &Object| match object.size {
        0 => Ok(Other::Empty),
        _ => match store.load_cached::<LockFile>(Kind::Lock, id, &cache) {
            Err(error) if error.is_missing_object() => Ok(Other::Vanished),
            Err(error) if error.is_damage() => Ok(Other::Damaged),
            file => file.map(|file| Other::Readable(file.written_at(object.modified))),
        },
    };
    let others = objects.iter().filter_map(|object| Some((Kind::Lock.id_of(object)?, object)));
    others.filter(|(id, _)| Some(*id) != own).map(|(id, object)| Ok((id, load(id, object)?))).collect()
}

/// Returns the time of a lock that has just been written, or `None` if it is not listed. The hosts' clocks may differ by any
/// amount, so they count only if the target reports no times.
fn target_time(store: &Store, objects: &[Object], own: Id) -> Option<Timestamp> {
    let object = objects.iter().find(|object| Kind::Lock.id_of(object) == Some(own))?;
    Some(object.modified.unwrap_or_else(|| store.now()))
}

fn find_conflict(others: &[(Id, Other)], mode: Mode, now: Timestamp) -> Option<Conflict> {
    let blocking = others.iter().filter_map(|(id, other)| match other {
        Other::Readable(file) if file.blocks(mode, now) => Some((*id, file)),
        _ => None,
    });
    let (id, file) =
        blocking.max_by_key(|(_, file)| (file.is_old(now), file.expiry(mode).unwrap_or(Timestamp::MAX)))?;
    let LockInfo { hostname, pid, is_exclusive, .. } = file.describe(id);
    let holder = (hostname.clone(), pid);
    let error = Error::Locked { hostname, pid, is_exclusive, expires: file.expiry(mode) };
    Some(Conflict { holder, error, is_abandoned: file.is_old(now) })
}

/// Changes nothing, so `now` may be an estimate of the target's time.
pub fn poll(store: &Store, mode: Mode, now: Timestamp) -> Result<Option<Conflict>> {
    Ok(find_conflict(&load(store, &list(store)?, None)?, mode, now))
}

/// Access is free only after a listing that shows neither a conflicting lock nor an expired one.
pub fn check_access(store: &Store, mode: Mode, own: Id) -> Result<Access> {
    for _ in 0..MAX_LISTINGS {
        let objects = list(store)?;
        let Some(now) = target_time(store, &objects, own) else { return Ok(Access::Unlisted) };
        let others = load(store, &objects, Some(own))?;
        if let Some(conflict) = find_conflict(&others, mode, now) {
            return Ok(Access::Blocked(conflict, now));
        }
        let mut is_settled = true;
        for (id, other) in others {
            let replacement = match other {
                Other::Readable(file) if file.is_stale(now) => None,
                Other::Readable(file) if file.exclusive => Some(file.to_shared()),
                Other::Readable(_) | Other::Empty => continue,
                Other::Damaged => Some(LockFile::stand_in(now)),
                Other::Vanished => {
                    is_settled = false;
                    continue;
                }
            };
            if let Some(file) = replacement {
                store.save(Kind::Lock, &file)?;
            }
            // The holder may only be stalled, and would resume if its file still existed.
            store.objects.delete(Kind::Lock, id)?;
            is_settled = false;
        }
        if is_settled {
            return Ok(Access::Free { damage_records: Kind::Damage.select(&objects).into_keys().collect() });
        }
    }
    Err(Error::LockContention)
}

/// Spreads the attempts to take a lock over [`crate::Options::lock_wait`].
pub struct Waiter<'a> {
    monitor: &'a dyn Monitor,
    started: Instant,
    limit: Duration,
    delay: Duration,
    holder: Option<(String, i64)>,
}

impl<'a> Waiter<'a> {
    pub fn new(limit: Duration, monitor: &'a dyn Monitor) -> Self {
        Self { monitor, started: Instant::now(), limit, delay: FIRST_DELAY, holder: None }
    }

    /// Sleeps until the next attempt. Fails with the conflict's error if the time is up.
    pub fn pause(&mut self, Conflict { holder, error, is_abandoned }: Conflict) -> Result<()> {
        let waited = self.started.elapsed();
        if waited >= self.limit || is_abandoned {
            return Err(error);
        }
        let identity = Some(holder);
        if self.holder != identity {
            self.holder = identity;
            self.monitor.waiting_for(&error);
        }
        // Jitter separates two processes that have just locked each other out.
        let end = self.limit.min(waited + self.delay / 512 * (256 + u32::from(random::<1>()[0])));
        self.delay = MAX_DELAY.min(self.delay * 2);
        loop {
            let waited = self.started.elapsed().min(end);
            let progress = Progress { phase: Phase::WaitForLock, done: waited.as_secs(), total: self.limit.as_secs() };
            self.monitor.report(progress).continue_value().ok_or(Error::Cancelled)?;
            if waited == end {
                return Ok(());
            }
            std::thread::sleep(REPORT_INTERVAL.min(end - waited));
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UnlockReport {
    pub removed: Vec<LockInfo>,
    /// The locks whose holders may still be running.
    pub kept: Vec<LockInfo>,
}

pub fn unlock(store: &Arc<Store>, all: bool) -> Result<UnlockReport> {
    // This lock only reveals the target's time. A full target refuses it, and this host's time must then do.
    let probe = Holder::create(store, Mode::Reading).ok();
    let (objects, own) = (list(store)?, probe.as_ref().map(|probe| probe.current.id));
    let now = own.and_then(|own| target_time(store, &objects, own)).unwrap_or_else(|| store.now());
    let mut report = UnlockReport::default();
    for (id, other) in load(store, &objects, own)? {
        let (file, is_stale) = match other {
            Other::Readable(file) => (file.clone(), file.is_old(now) || file.has_ended()),
            Other::Damaged => (LockFile::stand_in(now), false),
            Other::Empty => (LockFile::stand_in(now).to_shared(), true),
            Other::Vanished => continue,
        };
        if all || is_stale {
            store.objects.delete(Kind::Lock, id)?;
            report.removed.push(file.describe(id));
        } else {
            report.kept.push(file.describe(id));
        }
    }
    Ok(report)
}
