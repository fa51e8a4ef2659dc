//! Lists the volumes or directories in a scope. The cost follows the names that start like one of its patterns.

use meta_state::State;
use std::collections::BTreeMap;
use types::InodeId;
use wire::access::{Scope, matches_entry};
use wire::names::{DirEntry, FileKind, MetaOp, MetaOutcome};

const PAGE: u32 = 256;
const LIMIT_MAX: u32 = 1024;

/// Returns up to `limit` entries above `after`, and whether they are the last.
pub(crate) fn entries_in_scope(
    state: &State,
    directory: InodeId,
    scope: &Scope,
    after: &[u8],
    limit: u32,
) -> (Vec<DirEntry>, bool) {
    matching_entries(state, directory, FileKind::File, scope.volume_patterns(), after, limit)
}

/// Like [`entries_in_scope`], for any kind of entry.
pub(crate) fn matching_entries<'a>(
    state: &State,
    directory: InodeId,
    kind: FileKind,
    patterns: impl Iterator<Item = &'a str>,
    after: &[u8],
    limit: u32,
) -> (Vec<DirEntry>, bool) {
    let (limit, mut found) = (limit.clamp(1, LIMIT_MAX) as usize, BTreeMap::new());
    for pattern in patterns {
        let prefix = pattern.split_once('*').map_or(pattern, |(prefix, _)| prefix).as_bytes();
        let before = prefix.split_last().map(|(last, start)| [start, &[last.saturating_sub(1), u8::MAX]].concat());
        let entries = entries_after(state, directory, before.unwrap_or_default().max(after.to_vec()));
        let candidates = entries.take_while(|entry| entry.name.starts_with(prefix) || entry.name.as_slice() < prefix);
        let matching = candidates.filter(|entry| entry.attr.kind == kind && matches_entry(pattern, &entry.name));
        found.extend(matching.take(limit + 1).map(|entry| (entry.name.clone(), DirEntry { certain: false, ..entry })));
    }
    let end = found.len() <= limit;
    (found.into_values().take(limit).collect(), end)
}

pub(crate) fn entries_after(state: &State, ino: InodeId, after: Vec<u8>) -> impl Iterator<Item = DirEntry> {
    let mut next = Some(after);
    let pages =
        std::iter::from_fn(move || match state.query(&MetaOp::Readdir { ino, after: next.take()?, limit: PAGE }) {
            Ok(MetaOutcome::Names { entries, end }) => {
                next = entries.last().filter(|_| !end).map(|entry| entry.name.clone());
                Some(entries)
            }
            _ => None,
        });
    pages.flatten()
}
