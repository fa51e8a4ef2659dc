//! Keeps space available: grows the store, reclaims deleted snapshots, and applies the policy for a full store.

use super::parties::Parties;
use super::{Incident, Output, Shared, Step, Stop};
use crate::protocol::Refusal;
use csnap_store::{CloneState, FullPolicy, Stall, Store};
use types::Nanos;

/// After this time, a device that could not grow is asked again, and a failure no longer counts as recent.
const RETRY_INTERVAL: Nanos = Nanos::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Space {
    pub is_stopping: bool,
    /// The size that the driver has been asked for.
    growing_to: Option<u64>,
    /// The limit under which growth last failed, and when.
    growth_failure: Option<(u64, Nanos)>,
    reclaim_stall: Option<Stall>,
    /// What was last found corrupt. It is forgotten once a deletion has completed, which may have removed it.
    corruption: Option<String>,
    /// A full device needs time to get the space of a dropped snapshot back.
    next_drop: Nanos,
    failure: Option<(String, Nanos)>,
}

impl Space {
    /// Returns true if more can be done at once.
    pub fn maintain(&mut self, shared: &mut Shared, budget: usize) -> bool {
        if self.is_stopping {
            return false;
        }
        let usage = shared.store.usage();
        if usage.free < usage.size / 4 {
            self.grow(shared);
        }
        let snapshots = shared.store.catalog().snapshots.len();
        let (mut done, mut result) = (0, Ok(true));
        while done < budget && result == Ok(true) {
            result = shared.store.reclaim();
            done += usize::from(result == Ok(true));
        }
        self.corruption.take_if(|_| shared.store.catalog().snapshots.len() < snapshots);
        match result {
            // A corrupt page is read again and again.
            Err(Stall::Busy) if done == 0 && matches!(self.reclaim_stall, Some(Stall::Corrupt(_))) => {}
            Ok(_) | Err(Stall::Busy) => self.reclaim_stall = None,
            Err(stall) => {
                if let Stall::Corrupt(why) = &stall {
                    self.on_corruption(shared, why);
                }
                self.reclaim_stall = Some(stall);
            }
        }
        done > 0
    }

    pub fn on_corruption(&mut self, shared: &mut Shared, why: &str) {
        if self.corruption.replace(why.into()).is_none() {
            shared.outputs.push(Output::Incident(Incident::Corrupt(why.into())));
        }
    }

    /// Returns whether the store is growing.
    fn grow(&mut self, shared: &mut Shared) -> bool {
        let (size, limit) = (shared.store.usage().size, shared.store.catalog().size_limit);
        let has_failed = self.growth_failure.is_some_and(|(old, at)| old == limit && shared.now < at + RETRY_INTERVAL);
        let chunk_size = u64::from(shared.store.superblock().chunk_size);
        let target = size.saturating_mul(2).min(limit) / chunk_size * chunk_size;
        if self.growing_to.is_none() && target > size && !has_failed {
            self.growing_to = Some(target);
            shared.outputs.push(Output::Grow(target));
        }
        self.growing_to.is_some()
    }

    pub fn on_grown(&mut self, store: &mut Store, now: Nanos, size: u64) {
        let Some(target) = self.growing_to.take() else { return };
        self.growth_failure = (size < target).then_some((store.catalog().size_limit, now));
        store.grow(size.min(target));
    }

    fn is_reclaiming(&self, store: &Store) -> bool {
        let catalog = store.catalog();
        let has_work = catalog.snapshots.iter().any(|snapshot| snapshot.is_deleted)
            || catalog.clones.iter().any(|clone| clone.state == CloneState::Deleted);
        has_work && self.reclaim_stall.is_none()
    }

    /// Decides about a job for which the store has no free block. Without `parties`, no snapshot is dropped for it.
    pub fn make_room(&mut self, shared: &mut Shared, parties: Option<&Parties>) -> Stop {
        if self.grow(shared) || shared.store.is_releasing() {
            Stop::Wait
        } else {
            self.apply_policy(shared, parties, self.cause(&shared.store))
        }
    }

    /// Decides about a job whose write has found the device itself full.
    pub fn on_device_full(&mut self, shared: &mut Shared, parties: Option<&Parties>) -> Stop {
        if shared.now < self.next_drop {
            return Stop::Wait;
        }
        let snapshots = shared.store.catalog().live().count();
        let decision = self.apply_policy(shared, parties, Refusal::DeviceFull);
        if shared.store.catalog().live().count() < snapshots {
            self.next_drop = shared.now + RETRY_INTERVAL;
        }
        decision
    }

    /// Why a store without a free block does not grow.
    fn cause(&self, store: &Store) -> Refusal {
        let has_failed = self.growth_failure.is_some_and(|(limit, _)| limit == store.catalog().size_limit);
        if has_failed { Refusal::DeviceFull } else { Refusal::NoSpace }
    }

    fn apply_policy(&mut self, shared: &mut Shared, parties: Option<&Parties>, refusal: Refusal) -> Stop {
        let (catalog, now) = (shared.store.catalog(), shared.now);
        if self.is_reclaiming(&shared.store) {
            return Stop::Wait;
        }
        // Snapshots are reclaimed in order, so behind a corrupt one no other would free anything.
        let may_drop =
            catalog.when_full == FullPolicy::DropSnapshot && !matches!(self.reclaim_stall, Some(Stall::Corrupt(_)));
        let Some(parties) = parties.filter(|_| may_drop) else { return refusal.into() };
        if !parties.are_readers_known(now) {
            return Stop::Wait;
        }
        let unused =
            catalog.live().filter(|s| !parties.is_in_use(now, s.id) && catalog.clones_of(s.id).next().is_none());
        // Other volumes have filled the device, so a snapshot that takes none of it is not worth giving up.
        let unused = unused.filter(|s| refusal != Refusal::DeviceFull || shared.store.bytes_of(s.id) > 0);
        let Some(victim) = unused.min_by_key(|snapshot| (snapshot.priority, snapshot.id)).cloned() else {
            return refusal.into();
        };
        if let Err(stall) = super::admin::change_snapshot(&mut shared.store, victim.id, |s| s.is_deleted = true) {
            return stall.into();
        }
        self.reclaim_stall = None;
        shared.outputs.push(Output::Incident(Incident::Dropped(victim.name)));
        Stop::Wait
    }

    /// Records the outcome of a job that a write is waiting for.
    pub fn note(&mut self, shared: &mut Shared, step: &Step) {
        let why = match step {
            Err(Stop::Refuse(refusal @ (Refusal::NoSpace | Refusal::DeviceFull | Refusal::Failed(_)))) => {
                refusal.to_string()
            }
            Err(Stop::Corrupt(_)) => "they need a damaged part of the store".into(),
            _ => return,
        };
        if self.recent_failure(shared.now).is_none() {
            shared.outputs.push(Output::Incident(Incident::Failing(why.clone())));
        }
        self.failure = Some((why, shared.now));
    }

    fn recent_failure(&self, now: Nanos) -> Option<&str> {
        self.failure.as_ref().filter(|(_, at)| now < *at + RETRY_INTERVAL + RETRY_INTERVAL).map(|(why, _)| why.as_str())
    }

    /// Whether the next copy would fail, even if no guest tries because it has paused on the last error.
    fn is_exhausted(&self, store: &Store) -> bool {
        let (usage, catalog) = (store.usage(), store.catalog());
        let can_grow = self.cause(store) == Refusal::NoSpace
            && catalog.size_limit.saturating_sub(usage.size) >= store.superblock().chunk_size.into();
        let gets_space = can_grow || store.is_releasing() || self.is_reclaiming(store);
        usage.free == 0 && !gets_space && catalog.when_full == FullPolicy::FailWrites
    }

    /// Each text continues "its …". It starts with "writes" exactly if the origin cannot be written.
    pub fn problem(&self, store: &Store, now: Nanos) -> Option<String> {
        if store.is_device_full() {
            return Some("writes wait, because the store's device has no space for metadata; free space there".into());
        }
        let failure = self.recent_failure(now).map(String::from);
        let failure = failure.or_else(|| self.is_exhausted(store).then(|| self.cause(store).to_string()));
        let corruption =
            self.corruption.as_ref().map(|why| format!("data is damaged: {why}; run `pstorage csnap check --data`"));
        match (failure, corruption) {
            (Some(why), Some(corruption)) => Some(format!("writes fail: {why}; its {corruption}")),
            (Some(why), None) => Some(format!("writes fail: {why}")),
            (None, corruption) => corruption,
        }
    }
}
