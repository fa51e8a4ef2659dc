//! The attributes that let snapshots and clones be checked and recovered after a restore of the metadata. See
//! `docs/internals/protocols/restore.md`.

use crate::condition::Problem;
use crate::registry::{self, Report};
use anyhow::Result;
use csnap_store::{Catalog, StoreId};
use serde::{Deserialize, Serialize};
use session::files;
use session::link::Link;
use types::InodeId;
use wire::volume::BASE_XATTR;

/// On a store's file: the id of its last snapshot, so that a backup tells which snapshots it knew.
const GENERATION_XATTR: &str = wire::attributes::STORE_GENERATION.name;
/// On a store's file: a [`Losses`] as JSON.
const LOSSES_XATTR: &str = wire::attributes::STORE_LOSSES.name;
/// Starts the [`Report::problem`] of a store whose server refuses all calls.
pub const UNUSABLE: &str =
    "writes fail, and its snapshots and clones cannot be read, because the store cannot be opened";
/// The reason in that problem if the store may lack the copies for later writes to its origin.
pub const STALE: &str = "its only current replica may have been on a server that was given up";

/// What restores have cost a store.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Losses {
    /// The names of the snapshots that the last restore has removed.
    pub removed: Vec<String>,
    /// The snapshots up to this id may need parts of the store that the restored metadata did not know.
    pub damaged_up_to: u32,
}

impl Losses {
    pub fn of(link: &mut Link, store_file: InodeId) -> Result<Losses> {
        let value = files::xattr(link, store_file, LOSSES_XATTR)?;
        Ok(value.and_then(|value| serde_json::from_slice(&value).ok()).unwrap_or_default())
    }

    pub fn record(&self, link: &mut Link, store_file: InodeId) -> Result<()> {
        let value = (*self != Losses::default()).then(|| serde_json::to_vec(self)).transpose()?;
        files::set_xattr(link, store_file, LOSSES_XATTR, value)
    }

    /// Whether a snapshot that may be damaged still exists.
    pub fn has_damage(&self, catalog: &Catalog) -> bool {
        catalog.live().any(|snapshot| snapshot.id <= self.damaged_up_to)
    }
}

pub fn is_unusable(report: &Report) -> bool {
    matches!(report.problem_kind(), Some(Problem::Unusable { .. }))
}

fn hexadecimal(link: &mut Link, ino: InodeId, name: &str) -> Result<Option<u128>> {
    Ok(files::xattr(link, ino, name)?.and_then(|value| u128::from_str_radix(str::from_utf8(&value).ok()?, 16).ok()))
}

pub fn generation(link: &mut Link, store_file: InodeId) -> Result<Option<u32>> {
    Ok(hexadecimal(link, store_file, GENERATION_XATTR)?.and_then(|id| id.try_into().ok()))
}

pub fn record_generation(link: &mut Link, store: StoreId, id: u32) -> Result<()> {
    let file = registry::store_inode(link, store)?;
    if generation(link, file)? == Some(id) {
        return Ok(());
    }
    files::set_xattr(link, file, GENERATION_XATTR, Some(format!("{id:x}").into()))
}

pub fn base(link: &mut Link, clone: InodeId) -> Result<Option<u128>> {
    hexadecimal(link, clone, BASE_XATTR)
}

pub fn record_base(link: &mut Link, clone: InodeId, uuid: u128) -> Result<()> {
    files::set_xattr(link, clone, BASE_XATTR, Some(format!("{uuid:032x}").into()))
}
