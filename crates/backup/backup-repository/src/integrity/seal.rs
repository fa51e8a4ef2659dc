//! The tags that bind a backup to its content. restic keeps the tags of a snapshot that it rewrites, but no unknown fields.

use crate::format::snapshot::Snapshot;
use crate::images::layout::escape;
use crate::storage::damage::Damage;
use crate::storage::lock::Lock;
use crate::storage::objects::Kind;
use crate::storage::store::Store;
use crate::{Backup, Id, Result};
use jiff::Timestamp;
use std::collections::BTreeMap;

const SEAL_PREFIX: &str = "pstorage-seal/";
const LAYOUT_PREFIX: &str = "pstorage-layout/";

pub fn is_seal(tag: &str) -> bool {
    tag.starts_with(SEAL_PREFIX) || tag.starts_with(LAYOUT_PREFIX)
}

/// What a snapshot had when it was written. The backups of release 0.4 have no seal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seal {
    pub tree: Id,
    pub time: Timestamp,
    /// The digest of each image, by its escaped name. Unlike the id of a tree, it does not depend on how the JSON is written.
    layouts: BTreeMap<String, Id>,
}

impl Seal {
    pub fn from_tags(tags: &[String]) -> Option<Self> {
        let (tree, time) = tags.iter().find_map(|tag| tag.strip_prefix(SEAL_PREFIX))?.split_once('/')?;
        let layout = |tag: &String| {
            let (name, digest) = tag.strip_prefix(LAYOUT_PREFIX)?.split_once('/')?;
            Some((name.into(), digest.parse().ok()?))
        };
        Some(Self {
            tree: tree.parse().ok()?,
            time: time.parse().ok()?,
            layouts: tags.iter().filter_map(layout).collect(),
        })
    }

    pub fn layout(&self, image: &str) -> Option<Id> {
        self.layouts.get(&escape(image)).copied()
    }
}

pub fn layout_tag(image: &str, digest: Id) -> String {
    format!("{LAYOUT_PREFIX}{}/{digest}", escape(image))
}

/// Seals and writes a snapshot. It succeeds only if the lock is still there afterwards, so that no prune can have run.
pub fn commit(store: &Store, lock: &Lock, mut snapshot: Snapshot) -> Result<Backup> {
    snapshot.tags.push(format!("{SEAL_PREFIX}{}/{}", snapshot.tree, snapshot.time));
    // A host may lack the right to delete. The record then keeps the next backup from repeating this snapshot's tree.
    let withdraw = |id| match store.objects.delete(Kind::Snapshot, id) {
        Ok(()) => Damage::default(),
        Err(_) => Damage { backups: [id].into(), ..Damage::default() },
    };
    Ok(Backup::new(lock.publish(Kind::Snapshot, &snapshot, withdraw)?, snapshot))
}
