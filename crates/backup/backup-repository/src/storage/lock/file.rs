//! A lock file, and when it expires. restic ignores the fields that start with `pstorage_`.

use super::Mode;
use super::process::Process;
use crate::Id;
use crate::format::json;
use crate::storage::store::Store;
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use std::fmt;

/// Defined by the format.
const STALE_AFTER: SignedDuration = SignedDuration::from_mins(30);
/// The holder refreshes its lock after a third of this time. The rest covers clock skew and slow requests.
pub const LEASE_SECONDS: u32 = 180;
/// Twice the interval at which restic refreshes a lock.
const STAND_IN_LEASE_SECONDS: u32 = 600;
/// `restic unlock` sends SIGHUP to the process of each lock with its own host's name, and removes the lock if that fails. The
/// signal would end a holder, and it fails for a live one from a container or another user. No host has a name like this.
const HOSTNAME_SUFFIX: &str = " (pstorage)";

#[derive(Clone, Serialize, Deserialize)]
pub struct LockFile {
    /// By the holder's clock.
    #[serde(with = "json::time")]
    time: Timestamp,
    pub exclusive: bool,
    #[serde(default)]
    hostname: String,
    #[serde(default)]
    pid: i64,
    /// At this age, an exclusive lock may be replaced by a shared one.
    #[serde(rename = "pstorage_lease_seconds", skip_serializing_if = "Option::is_none")]
    lease_seconds: Option<u32>,
    #[serde(rename = "pstorage_process", skip_serializing_if = "Option::is_none")]
    process: Option<Process>,
    /// When the lock was written, by the target's clock. Only a file that replaces another one stores it.
    #[serde(rename = "pstorage_written_ms", skip_serializing_if = "Option::is_none")]
    written_ms: Option<i64>,
    /// The holder writes no index file or snapshot, so nothing can be in flight once it has ended.
    #[serde(rename = "pstorage_reader", default, skip_serializing_if = "std::ops::Not::not")]
    is_reader: bool,
}

/// Describes the lock of another operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockInfo {
    pub id: Id,
    /// If the lock file was damaged, this says so, and `pid` is 0.
    pub hostname: String,
    pub pid: i64,
    pub is_exclusive: bool,
    /// When the lock was written or last refreshed.
    pub time: Timestamp,
    /// Whether the holder ran on this machine and has ended.
    pub has_ended: bool,
}

impl fmt::Display for LockInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mode = if self.is_exclusive { "exclusive" } else { "shared" };
        let ended = if self.has_ended { ", which has ended" } else { "" };
        write!(f, "{mode} lock of process {} on {}{ended}", self.pid, self.hostname)
    }
}

impl LockFile {
    pub fn new(store: &Store, mode: Mode, time: Timestamp) -> Self {
        let exclusive = mode == Mode::Exclusive;
        let (hostname, pid) = (format!("{}{HOSTNAME_SUFFIX}", store.options.hostname), std::process::id().into());
        let lease_seconds = exclusive.then_some(LEASE_SECONDS);
        let (process, is_reader) = (Process::current(), mode == Mode::Reading);
        Self { time, exclusive, hostname, pid, lease_seconds, process, written_ms: None, is_reader }
    }

    /// Takes the place of a damaged lock file, which has no known age and would otherwise never expire.
    pub fn stand_in(time: Timestamp) -> Self {
        let (hostname, lease_seconds) = ("an unknown host (damaged lock file)".into(), Some(STAND_IN_LEASE_SECONDS));
        Self {
            time,
            exclusive: true,
            hostname,
            pid: 0,
            lease_seconds,
            process: None,
            written_ms: None,
            is_reader: false,
        }
    }

    pub fn to_shared(&self) -> Self {
        Self { exclusive: false, lease_seconds: None, ..self.clone() }
    }

    /// Makes the lock expire by the target's clock. `modified` is the time of its object.
    pub fn written_at(self, modified: Option<Timestamp>) -> Self {
        Self { written_ms: self.written_ms.or(modified.map(|time| time.as_millisecond())), ..self }
    }

    /// Release 0.4 writes no suffix, and the stand-in has no process.
    fn is_ours(&self) -> bool {
        self.hostname.ends_with(HOSTNAME_SUFFIX)
            || self.process.is_some()
            || self.lease_seconds.is_some()
            || self.pid == 0
    }

    fn after(&self, period: SignedDuration) -> Timestamp {
        let written = self.written_ms.and_then(|time| Timestamp::from_millisecond(time).ok()).unwrap_or(self.time);
        written.checked_add(period).unwrap_or(Timestamp::MAX)
    }

    /// Whether the holder has not refreshed the lock for as long as the format allows. All times are the target's.
    pub fn is_old(&self, now: Timestamp) -> bool {
        self.after(STALE_AFTER) < now
    }

    /// Whether any operation may remove the lock.
    pub fn is_stale(&self, now: Timestamp) -> bool {
        self.is_ours() && self.is_old(now) || self.is_reader && self.has_ended()
    }

    pub fn has_ended(&self) -> bool {
        self.process.as_ref().is_some_and(|process| process.has_ended(self.pid))
    }

    pub fn blocks(&self, mode: Mode, now: Timestamp) -> bool {
        let is_valid = !self.is_stale(now) && self.expiry(mode).is_none_or(|time| now <= time);
        is_valid && (mode == Mode::Exclusive || self.exclusive && !self.has_ended())
    }

    /// Pruning always waits for the full period, because an index file or snapshot of the holder may still be in flight.
    /// A lock of restic never expires, because restic may continue after its lock has been removed.
    pub fn expiry(&self, mode: Mode) -> Option<Timestamp> {
        let lease = self.lease_seconds.filter(|_| mode != Mode::Exclusive);
        let period = lease.map_or(STALE_AFTER, |seconds| SignedDuration::from_secs(seconds.into()).min(STALE_AFTER));
        self.is_ours().then(|| self.after(period))
    }

    pub fn describe(&self, id: Id) -> LockInfo {
        let Self { time, exclusive: is_exclusive, pid, .. } = *self;
        let hostname = self.hostname.trim_end_matches(HOSTNAME_SUFFIX).into();
        LockInfo { id, hostname, pid, is_exclusive, time, has_ended: self.has_ended() }
    }
}
