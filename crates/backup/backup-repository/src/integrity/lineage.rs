//! Finds the backups that release 0.4 has built on an altered one. They took its shifted slots for the unchanged ones.

use crate::{Backup, Id, Result};
use std::collections::HashMap;

/// The backups by their ids, and by the ids that they had before restic rewrote them.
pub struct Lineage<'a>(HashMap<Id, &'a Backup>);

impl<'a> Lineage<'a> {
    pub fn new(all: &'a [Backup]) -> Self {
        let former = all.iter().filter_map(|backup| Some((backup.original?, backup)));
        Self(former.chain(all.iter().map(|backup| (backup.id, backup))).collect())
    }

    /// Returns the ancestor that was already altered when its child was made. A sealed backup has checked its parent.
    pub fn altered_ancestor(
        &self,
        mut backup: &'a Backup,
        mut is_altered: impl FnMut(&Backup) -> Result<bool>,
    ) -> Result<Option<Id>> {
        for _ in 0..self.0.len() {
            let Some(id) = backup.parent.filter(|_| backup.may_inherit_damage()) else { break };
            let Some(&parent) = self.0.get(&id) else { break };
            // A parent with another id was rewritten only later.
            if parent.id == id && is_altered(parent)? {
                return Ok(Some(id));
            }
            backup = parent;
        }
        Ok(None)
    }
}
