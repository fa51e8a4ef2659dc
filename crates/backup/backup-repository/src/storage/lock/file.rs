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

#[derive(Clone, Serialize, Deserialize)]
pub struct LockFile {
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
        let (hostname, pid) = (store.options.hostname.clone(), std::process::id().into());
        let lease_seconds = exclusive.then_some(LEASE_SECONDS);
        Self { time, exclusive, hostname, pid, lease_seconds, process: Process::current() }
    }

    /// Takes the place of a damaged lock file, which has no known age and would otherwise never expire.
    pub fn stand_in(time: Timestamp) -> Self {
        let (hostname, lease_seconds) = ("an unknown host (damaged lock file)".into(), Some(STAND_IN_LEASE_SECONDS));
        Self { time, exclusive: true, hostname, pid: 0, lease_seconds, process: None }
    }

    pub fn to_shared(&self) -> Self {
        Self { exclusive: false, lease_seconds: None, ..self.clone() }
    }

    pub fn is_stale(&self, now: Timestamp) -> bool {
        self.blocks_until(Mode::Exclusive) < now
    }

    pub fn has_ended(&self) -> bool {
        self.process.as_ref().is_some_and(|process| process.has_ended(self.pid))
    }

    pub fn blocks(&self, mode: Mode, now: Timestamp) -> bool {
        now <= self.blocks_until(mode) && (mode == Mode::Exclusive || self.exclusive && !self.has_ended())
    }

    /// Pruning always waits for the full period, because an index file or snapshot of the holder may still be in flight.
    pub fn blocks_until(&self, mode: Mode) -> Timestamp {
        let lease = self.lease_seconds.filter(|_| mode == Mode::Shared);
        let period = lease.map_or(STALE_AFTER, |seconds| SignedDuration::from_secs(seconds.into()).min(STALE_AFTER));
        self.time.checked_add(period).unwrap_or(Timestamp::MAX)
    }

    pub fn describe(&self, id: Id) -> LockInfo {
        let Self { time, exclusive: is_exclusive, pid, .. } = *self;
        LockInfo { id, hostname: self.hostname.clone(), pid, is_exclusive, time, has_ended: self.has_ended() }
    }
}
