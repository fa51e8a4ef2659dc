//! Proves with one listing that no index file has been removed since a backup.
//!
//! `restic repair index` drops lost packs from the index, and leaves the snapshots alone. A snapshot alone is therefore no proof
//! that its blobs exist.

use super::objects::Kind;
use super::store::Store;
use crate::format::snapshot::IndexState;
use crate::{Id, Result};

/// The id of each file with its time, sorted by id.
fn list(store: &Store) -> Result<Vec<(Id, Option<i64>)>> {
    let files = store.objects.describe(Kind::Index)?.into_iter();
    Ok(files.map(|(id, file)| (id, file.modified.map(|time| time.as_millisecond()))).collect())
}

fn up_to(files: &[(Id, Option<i64>)], newest_ms: Option<i64>) -> IndexState {
    let ids = Vec::from_iter(files.iter().filter(|(_, time)| *time <= newest_ms).flat_map(|(id, _)| id.0));
    IndexState { newest_ms, digest: Id::of(&ids) }
}

pub fn current(store: &Store) -> Result<IndexState> {
    let files = list(store)?;
    Ok(up_to(&files, files.iter().filter_map(|(_, time)| *time).max()))
}

/// Whether all files of `state` still exist. A file that was added without a later time also makes this false.
pub fn still_holds(store: &Store, state: Option<IndexState>) -> Result<bool> {
    let Some(state) = state else { return Ok(false) };
    Ok(up_to(&list(store)?, state.newest_ms) == state)
}
