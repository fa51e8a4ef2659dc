//! Records damage in the target, so that later backups from any host avoid it.
//!
//! A record is a sealed document named `locks/damage-ID`. Every backup lists `locks/` anyway, so finding the records costs no
//! request. Every host that can back up may also write there. restic ignores names that are not ids.

use super::index::MAX_RELOADS;
use super::objects::Kind;
use super::store::Store;
use crate::{Error, Id, Result};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Damage {
    /// No new backup refers to any blob in these packs.
    pub packs: BTreeSet<Id>,
    /// No new backup relies on these files, even if its host has an intact copy in a cache.
    pub index_files: BTreeSet<Id>,
    /// The backups that could not be restored. Without them, the loss of an index file would not result in a new record.
    pub backups: BTreeSet<Id>,
    /// The backups that were built on an altered one, with that ancestor. Nothing else shows this once the ancestor is deleted.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub altered_ancestors: BTreeMap<Id, Id>,
}

impl Damage {
    /// Returns what stays true for as long as these backups exist.
    pub fn lasting(&self, exists: impl Fn(&Id) -> bool) -> Damage {
        let mut altered_ancestors = self.altered_ancestors.clone();
        altered_ancestors.retain(|backup, _| exists(backup));
        Damage { backups: altered_ancestors.keys().copied().collect(), altered_ancestors, ..Damage::default() }
    }
}

/// The sum of all records.
#[derive(Default)]
pub struct Records {
    pub ids: BTreeSet<Id>,
    pub damage: Damage,
    has_unreadable: bool,
}

impl Records {
    pub fn list(store: &Store) -> Result<Self> {
        Self::load(store, &store.objects.list(Kind::Damage)?.into_keys().collect())
    }

    pub fn load(store: &Store, listed: &BTreeSet<Id>) -> Result<Self> {
        let mut listed = listed.clone();
        for _ in 0..MAX_RELOADS {
            match Self::load_exactly(store, listed) {
                // A verification has replaced the record.
                Err(error) if error.is_missing_object() => {
                    listed = store.objects.list(Kind::Damage)?.into_keys().collect();
                }
                result => return result,
            }
        }
        Err(Error::LockContention)
    }

    fn load_exactly(store: &Store, ids: BTreeSet<Id>) -> Result<Self> {
        let mut records = Self::default();
        for &id in &ids {
            match store.load::<Damage>(Kind::Damage, id) {
                Ok(Damage { packs, index_files, backups, altered_ancestors }) => {
                    records.damage.altered_ancestors.extend(altered_ancestors);
                    records.damage.index_files.extend(index_files);
                    records.damage.packs.extend(packs);
                    records.damage.backups.extend(backups);
                }
                // The next verification replaces a damaged record.
                Err(error) if error.is_damage() && !error.is_missing_object() => records.has_unreadable = true,
                Err(error) => return Err(error),
            }
        }
        Ok(Self { ids, ..records })
    }

    /// Writes a record, unless these records cover the damage already.
    pub fn add(&self, store: &Store, found: &Damage) -> Result<()> {
        let Damage { packs, index_files, backups, .. } = &self.damage;
        if !(found.packs.is_subset(packs)
            && found.index_files.is_subset(index_files)
            && found.backups.is_subset(backups))
        {
            store.save(Kind::Damage, found)?;
        }
        Ok(())
    }

    /// The caller must have checked everything that these records name. Records that were written since then stay.
    pub fn replace(&self, store: &Store, remaining: &Damage) -> Result<()> {
        if self.damage == *remaining && self.ids.len() <= 1 && !self.has_unreadable {
            return Ok(());
        }
        if *remaining != Damage::default() {
            store.save(Kind::Damage, remaining)?;
        }
        self.ids.iter().try_for_each(|&id| store.objects.delete(Kind::Damage, id))
    }
}
