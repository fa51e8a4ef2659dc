//! Finds the names of the volumes and directories in a breakdown.

use super::{Amount, Part};
use crate::{holders, retained};
use anyhow::Result;
use session::link::Link;
use std::collections::{BTreeMap, BTreeSet};
use transfer::path::DirReader;
use types::InodeId;
use volume_admin::volumes::inventory::Inventory;
use wire::holders::{DataHolder, SpaceOwner};

type Names = BTreeMap<InodeId, String>;

/// What has been deleted or moved since it was measured is named by its inode.
pub(super) fn name_parts(
    link: &mut Link,
    inventory: &mut Inventory,
    top: (InodeId, &str),
    parts: Vec<(SpaceOwner, DataHolder, Amount)>,
) -> Result<Vec<Part>> {
    let mut files = BTreeSet::new();
    let mut directories = BTreeSet::new();
    for (owner, ..) in &parts {
        match *owner {
            SpaceOwner::File(ino) => files.insert(ino),
            SpaceOwner::Directory(ino) => directories.insert(ino),
        };
    }
    let has_stores = parts.iter().any(|(_, holder, _)| *holder == DataHolder::CsnapStore);
    let mut names = name_volumes(link, inventory, &files, has_stores)?;
    names.extend(name_directories(link, top, directories)?);
    let describe = |(owner, holder, amount)| {
        let (SpaceOwner::File(ino) | SpaceOwner::Directory(ino)) = owner;
        let name = names.get(&ino).cloned().unwrap_or_else(|| format!("inode {ino}"));
        Part { name, is_volume: matches!(owner, SpaceOwner::File(_)), holder, amount }
    };
    Ok(parts.into_iter().map(describe).collect())
}

/// A csnap store gets the name of its volume.
fn name_volumes(
    link: &mut Link,
    inventory: &mut Inventory,
    wanted: &BTreeSet<InodeId>,
    has_stores: bool,
) -> Result<Names> {
    let mut names = Names::new();
    let is_lacking = |names: &Names| wanted.iter().any(|ino| !names.contains_key(ino));
    if is_lacking(&names) {
        for volume in inventory.volumes()? {
            let name = String::from_utf8_lossy(&volume.name).into_owned();
            if has_stores && let Some(store) = holders::store_of(link, volume.ino)? {
                names.insert(store, name.clone());
            }
            names.insert(volume.ino, name);
        }
    }
    if is_lacking(&names) {
        names.extend(inventory.leader().deleted_volume_names()?);
    }
    if is_lacking(&names) {
        let bases = inventory.bases()?.into_iter().filter(|base| base.is_retained);
        names.extend(bases.filter_map(|base| Some((base.ino, retained::volume_name(&base)?.into()))));
    }
    Ok(names)
}

fn name_directories(link: &mut Link, (top, path): (InodeId, &str), mut wanted: BTreeSet<InodeId>) -> Result<Names> {
    let mut names = Names::from([(top, path.into())]);
    wanted.remove(&top);
    let mut pages = DirReader::of(top);
    while !wanted.is_empty()
        && let Some(entries) = pages.next(link)?
    {
        for entry in entries.into_iter().filter(|entry| wanted.remove(&entry.attr.ino)) {
            let name = String::from_utf8_lossy(&entry.name);
            names.insert(entry.attr.ino, format!("{}/{name}", path.trim_end_matches('/')));
        }
    }
    Ok(names)
}
