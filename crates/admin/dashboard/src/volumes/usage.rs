//! Measures the used space of volumes in the background, but only of those that a request has asked for recently. The cache has at
//! most one entry for each volume.

use super::List;
use crate::lock;
use manage::Cluster;
use manage::volumes::{CloneBase, InodeId, ListedVolume, Usage};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// A volume is measured only within this time after a request for it.
const INTEREST: Duration = Duration::from_secs(30);
/// A measurement is repeated after this time if the volume is or was open, or if the result was not exact.
const SHORT_LIFETIME: Duration = Duration::from_secs(10);
const LONG_LIFETIME: Duration = Duration::from_secs(120);
/// Measuring alternates with pauses of the same length.
const BATCH: Duration = Duration::from_millis(500);
const URGENT_MAX: usize = 64;

#[derive(Clone, Default)]
pub struct Measured {
    pub usage: Option<Usage>,
    /// The snapshot of a csnap clone, whose name only its store knows.
    pub base: Option<CloneBase>,
}

struct Entry {
    measured: Measured,
    /// When the last attempt to measure it has ended, and the chunks that the volume had.
    attempt: Option<(Instant, Option<u32>)>,
    was_open: bool,
    /// It was requested among few others. A volume's own page then does not wait for the whole list.
    is_urgent: bool,
    requested: Instant,
}

impl Entry {
    fn is_due(&self, volume: &ListedVolume) -> bool {
        let is_steady = !self.was_open && self.measured.usage.is_some_and(|usage| usage.is_exact);
        let lifetime = if is_steady { LONG_LIFETIME } else { SHORT_LIFETIME };
        self.requested.elapsed() < INTEREST
            && self.attempt.is_none_or(|(at, chunks)| chunks != volume.chunks || at.elapsed() >= lifetime)
    }
}

#[derive(Default)]
struct State {
    volumes: List,
    entries: BTreeMap<InodeId, Entry>,
    has_work: bool,
}

#[derive(Default)]
pub struct UsageCache {
    state: Mutex<State>,
    requested: Condvar,
}

fn is_csnap_clone(volume: &ListedVolume) -> bool {
    matches!(volume.clone_of, Some(CloneBase::Unknown))
}

impl UsageCache {
    /// Returns what is known of each of the `wanted` volumes, and has it refreshed.
    pub fn request(&self, all: &List, wanted: &[&ListedVolume]) -> Vec<Measured> {
        let (mut state, requested) = (lock(&self.state), Instant::now());
        (state.volumes, state.has_work) = (all.clone(), true);
        self.requested.notify_one();
        let look_up = |volume: &&ListedVolume| {
            if volume.chunks == Some(0) && !is_csnap_clone(volume) {
                return Measured { usage: Some(Usage { bytes: 0, is_exact: true }), base: None };
            }
            let new =
                Entry { measured: Measured::default(), attempt: None, was_open: false, is_urgent: false, requested };
            let entry = state.entries.entry(volume.summary.ino).or_insert(new);
            entry.requested = requested;
            entry.is_urgent |= wanted.len() <= URGENT_MAX;
            entry.was_open |= !volume.summary.users.is_empty();
            entry.measured.clone()
        };
        wanted.iter().map(look_up).collect()
    }

    /// Runs for the life of the process.
    pub fn keep_current(&self, cluster: &Cluster) {
        loop {
            let (volumes, due) = self.wait_for_work();
            if !due.is_empty()
                && let Err(e) = self.measure(cluster, due.into_iter().map(|index| &volumes[index]))
            {
                tracing::debug!("cannot measure the used space of the volumes: {e:#}");
            }
            std::thread::sleep(BATCH);
        }
    }

    /// Returns the volumes, and the indexes of those to measure. The urgent ones come first, and then the oldest measurements.
    fn wait_for_work(&self) -> (List, Vec<usize>) {
        let waited = self.requested.wait_while(lock(&self.state), |state| !state.has_work);
        let State { volumes, entries, has_work } = &mut *waited.unwrap_or_else(PoisonError::into_inner);
        let existing = BTreeSet::from_iter(volumes.iter().map(|volume| volume.summary.ino));
        entries.retain(|ino, _| existing.contains(ino));
        let due = volumes.iter().enumerate().filter_map(|(index, volume)| {
            entries
                .get(&volume.summary.ino)
                .filter(|entry| entry.is_due(volume))
                .map(|entry| ((!entry.is_urgent, entry.attempt), index))
        });
        let due = BTreeSet::from_iter(due);
        *has_work = !due.is_empty();
        (volumes.clone(), due.into_iter().map(|(_, index)| index).collect())
    }

    fn measure<'a>(&self, cluster: &Cluster, due: impl Iterator<Item = &'a ListedVolume>) -> manage::Result<()> {
        let (mut measurer, started) = (cluster.volumes().measurer()?, Instant::now());
        for volume in due.take_while(|_| started.elapsed() < BATCH) {
            let usage = measurer.usage(volume).ok();
            let base = if is_csnap_clone(volume) { measurer.base(volume).ok().flatten() } else { None };
            if let Some(entry) = lock(&self.state).entries.get_mut(&volume.summary.ino) {
                entry.measured = Measured { usage, base };
                entry.is_urgent = false;
                entry.attempt = Some((Instant::now(), volume.chunks));
                entry.was_open = !volume.summary.users.is_empty();
            }
        }
        Ok(())
    }
}
