//! Lists the volumes in a scope. The cost follows the names that start like one of its patterns.

use meta_state::State;
use std::collections::BTreeMap;
use types::InodeId;
use wire::access::Scope;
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
    let (limit, mut found) = (limit.clamp(1, LIMIT_MAX) as usize, BTreeMap::new());
    for prefix in scope.prefixes().map(str::as_bytes) {
        let before = prefix.split_last().map(|(last, start)| [start, &[last.saturating_sub(1), u8::MAX]].concat());
        let entries = entries_after(state, directory, before.unwrap_or_default().max(after.to_vec()));
        let candidates = entries.take_while(|entry| entry.name.starts_with(prefix) || entry.name.as_slice() < prefix);
        let volumes = candidates.filter(|entry| entry.attr.kind == FileKind::File && scope.includes(&entry.name));
        found.extend(volumes.take(limit + 1).map(|entry| (entry.name.clone(), DirEntry { certain: false, ..entry })));
    }
    let end = found.len() <= limit;
    (found.into_values().take(limit).collect(), end)
}

pub(super) fn entries_after(state: &State, ino: InodeId, after: Vec<u8>) -> impl Iterator<Item = DirEntry> {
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
