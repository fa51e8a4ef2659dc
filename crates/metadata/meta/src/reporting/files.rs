//! Lists affected files with their paths, in bounded time.

use crate::budget::TURN_BUDGET;
use crate::context::Context;
use crate::servers::ChunkServers;
use std::collections::{BTreeMap, BTreeSet};
use types::{ChunkId, CsId, InodeId};
use wire::admin::{AffectedFile, FilePage, FileProblem};

/// The number of directory entries that one reply may examine to find paths.
const PATH_BUDGET: usize = 500_000;
/// The number of chunks that one reply examines, apart from the rest of its last file.
const SCAN_BUDGET: usize = 20_000;
/// The number of chunks on unreachable servers that a search for examples examines in the index of replicas.
const EXAMPLE_BUDGET: usize = 80_000;

/// The number of files in a page of a listing.
const PAGE_FILES: usize = 256;

/// Returns the next files of the report.
pub(crate) fn reported_files(cx: &Context, after: InodeId) -> FilePage {
    let files = with_paths(cx, cx.state.reported_files(after).take(PAGE_FILES));
    FilePage { next: files.last().map(|file| file.ino), files }
}

fn is_offline(cx: &Context, servers: &ChunkServers, chunk: ChunkId) -> bool {
    cx.state.chunk(chunk).is_some_and(|r| r.view.members.iter().all(|x| !servers.is_running(cx, x.cs)))
}

fn down(cx: &Context, servers: &ChunkServers) -> BTreeSet<CsId> {
    servers.ids().filter(|cs| !servers.is_running(cx, *cs)).collect()
}

/// Returns the next files that are quarantined, or have a chunk that is lost or has no reachable replica. Those in `encoded`
/// have a stripe with too few reachable shards.
pub(crate) fn unreadable_files(
    cx: &Context,
    servers: &ChunkServers,
    encoded: &BTreeSet<InodeId>,
    after: InodeId,
) -> FilePage {
    let (mut files, mut scanned_to, mut previous) = (BTreeMap::new(), None, after);
    let may_be_offline = cx.state.replicas().may_have_chunks_within(&down(cx, servers));
    for (examined, (ino, chunk)) in cx.state.chunks_by_file(after).take_while(|_| may_be_offline).enumerate() {
        if examined >= SCAN_BUDGET && ino != previous {
            scanned_to = Some(previous);
            break;
        }
        previous = ino;
        files.extend(is_offline(cx, servers, chunk).then_some((ino, FileProblem::Offline)));
    }
    let encoded = encoded
        .range(InodeId(after.0.saturating_add(1))..)
        .take_while(|ino| scanned_to.is_none_or(|last| **ino <= last));
    files.extend(encoded.take(PAGE_FILES).map(|ino| (*ino, FileProblem::Offline)));
    let lost = cx.state.files_with_lost_chunks(after).take_while(|ino| scanned_to.is_none_or(|last| *ino <= last));
    files.extend(lost.take(PAGE_FILES).map(|ino| (ino, FileProblem::Lost)));
    let quarantined = cx.state.quarantined_files(after).take_while(|ino| scanned_to.is_none_or(|last| *ino <= last));
    files.extend(quarantined.take(PAGE_FILES).map(|ino| (ino, FileProblem::Lost)));
    let files = with_paths(cx, files.into_iter().take(PAGE_FILES));
    FilePage { next: files.last().map(|file| file.ino).or(scanned_to), files }
}

/// Returns a few of the files that [`unreadable_files`] lists.
pub(super) fn unreadable_examples(
    cx: &Context,
    servers: &ChunkServers,
    encoded: &BTreeSet<InodeId>,
    count: usize,
) -> Vec<AffectedFile> {
    let offline = cx.state.replicas().chunks_within(&down(cx, servers), EXAMPLE_BUDGET);
    let offline = offline.take(TURN_BUDGET).filter_map(|c| cx.state.chunk(c));
    let mut files: BTreeMap<InodeId, FileProblem> = offline.map(|r| (r.ino, FileProblem::Offline)).collect();
    files.extend(encoded.iter().take(count).map(|ino| (*ino, FileProblem::Offline)));
    files.extend(cx.state.files_with_lost_chunks(InodeId::NONE).take(count).map(|ino| (ino, FileProblem::Lost)));
    files.extend(cx.state.quarantined_files(InodeId::NONE).take(count).map(|ino| (ino, FileProblem::Lost)));
    with_paths(cx, files.into_iter().take(count))
}

/// Adds the paths. The page ends early when the budget runs out, unless that happens for its first file.
pub(super) fn with_paths(cx: &Context, files: impl Iterator<Item = (InodeId, FileProblem)>) -> Vec<AffectedFile> {
    let (mut budget, mut page) = (PATH_BUDGET, Vec::new());
    for (ino, problem) in files {
        let path = cx.state.path_of(ino, &mut budget);
        if path.is_none() && budget == 0 && !page.is_empty() {
            break;
        }
        page.push(AffectedFile { ino, path, problem });
    }
    page
}
