//! Records when each pack was last downloaded and found intact, so that verifications of a share add up to all data.
//!
//! The log is a sealed document named `locks/read-ID`, for the same reasons as a [record of damage](super::damage). Losing it
//! only makes the verifications start over.

use super::objects::Kind;
use super::store::Store;
use crate::{Backup, Id, Result};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// In seconds since 1970.
pub type ReadTime = u64;
pub const NEVER: ReadTime = 0;

/// The first eight bytes of an id. They keep the log of the largest repository below the limit for a document.
pub fn key(id: Id) -> u64 {
    u64::from_be_bytes(std::array::from_fn(|position| id.0[position]))
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadLog {
    /// A pack that is absent is due: it is new, or a verification ended before it got there.
    pub(crate) packs: BTreeMap<u64, ReadTime>,
    /// For the root tree of each backup, the time since which all its packs have been read. Equal backups share their root.
    pub(crate) roots: BTreeMap<u64, ReadTime>,
}

impl ReadLog {
    /// Returns the time at which the backup was last proved readable: all its data has been read back then or later.
    pub fn proved(&self, backup: &Backup) -> Option<Timestamp> {
        let time = self.roots.get(&key(backup.tree)).filter(|time| **time != NEVER)?;
        Timestamp::from_second(time.cast_signed()).ok()
    }

    /// Sets [`Backup::proved`].
    pub fn annotate(&self, backups: &mut [Backup]) {
        for backup in backups {
            backup.proved = self.proved(backup);
        }
    }

    /// Also returns the ids of its documents. Concurrent verifications leave more than one.
    pub(crate) fn load(store: &Store) -> Result<(Self, Vec<Id>)> {
        let ids = Vec::from_iter(store.objects.list(Kind::ReadLog)?.into_keys());
        let mut log = Self::default();
        for &id in &ids {
            let part: Self = match store.load(Kind::ReadLog, id) {
                Err(error) if error.is_damage() => continue,
                result => result?,
            };
            for (merged, times) in [(&mut log.packs, part.packs), (&mut log.roots, part.roots)] {
                for (key, time) in times {
                    merged.entry(key).and_modify(|other| *other = time.min(*other)).or_insert(time);
                }
            }
        }
        Ok((log, ids))
    }

    pub(crate) fn replace(&self, store: &Store, old: &[Id]) -> Result<()> {
        store.save(Kind::ReadLog, self)?;
        old.iter().try_for_each(|&id| store.objects.delete(Kind::ReadLog, id))
    }

    /// Chooses the packs to read, most urgent first. `packs` has their ids and sizes.
    ///
    /// These are the packs that the log lacks, and `percent` of all bytes from those that were read longest ago. Without the
    /// former, the newest backup would never be proved.
    pub(crate) fn choose(&self, packs: &[(Id, u64)], percent: u8, now: ReadTime) -> Vec<Id> {
        let time = |id| match self.packs.get(&key(id)) {
            // At first, all packs are a backlog, which takes several verifications.
            None if self.packs.is_empty() => Some(NEVER),
            // The time is from a clock that has been set back since.
            Some(&time) if time > now => Some(NEVER),
            time => time.copied(),
        };
        let mut ordered = Vec::from_iter(packs.iter().map(|&(id, size)| (time(id), id, size)));
        ordered.sort_unstable();
        let mut budget = (packs.iter().map(|(_, size)| size).sum::<u64>() * u64::from(percent)).div_ceil(100);
        let is_chosen = |&(time, _, size): &(Option<ReadTime>, Id, u64)| {
            let has_budget = budget > 0;
            budget = budget.saturating_sub(time.map_or(0, |_| size));
            has_budget || time.is_none()
        };
        ordered.into_iter().take_while(is_chosen).map(|(_, id, _)| id).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_packs_are_read_in_addition_to_the_share_of_the_oldest() {
        let packs = [1, 2, 3, 4, 5].map(|number| (Id([number; 32]), 10));
        let choose = |times: &[(u8, ReadTime)], percent| {
            let log = ReadLog {
                packs: times.iter().map(|&(number, time)| (key(Id([number; 32])), time)).collect(),
                ..ReadLog::default()
            };
            Vec::from_iter(log.choose(&packs, percent, 100).iter().map(|id| id.0[0]))
        };
        assert_eq!(choose(&[], 1), [1]);
        assert_eq!(choose(&[], 100), [1, 2, 3, 4, 5]);
        let times = [(1, 50), (2, 40), (3, NEVER), (4, 101)];
        assert_eq!(choose(&times, 0), [5]);
        assert_eq!(choose(&times, 60), [5, 3, 4, 2]);
    }
}
