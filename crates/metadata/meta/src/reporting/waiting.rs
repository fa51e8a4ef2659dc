//! Lists the chunks that wait for unresponsive servers after a power loss.

use super::files::with_paths;
use crate::context::Context;
use crate::takeovers::Waiting;
use std::collections::{BTreeMap, BTreeSet};
use types::InodeId;
use wire::admin::FileProblem;
use wire::power_loss::WaitingChunks;

/// The most files in one reply.
const FILES_MAX: usize = 100;

/// Returns one entry for each set of servers, and apart from it one for the chunks that will continue by themselves.
pub(crate) fn waiting_chunks(cx: &Context, waiting: &Waiting) -> Vec<WaitingChunks> {
    let mut merged: BTreeMap<_, (u64, BTreeSet<InodeId>)> = BTreeMap::new();
    for (wait, chunks) in waiting.by_cause() {
        let seconds = waiting.end_of(cx, wait).map(|end| end.since(cx.now).as_millis().div_ceil(1000) as u32);
        let (count, files) = merged.entry((seconds, &wait.servers)).or_default();
        *count += chunks.len() as u64;
        files.extend(chunks.files().take(FILES_MAX + 1));
    }
    let mut room = FILES_MAX;
    let mut all = Vec::new();
    for ((continues_in, servers), (chunks, inodes)) in merged {
        let files = with_paths(cx, inodes.iter().take(room).map(|ino| (*ino, FileProblem::Offline)));
        room -= files.len();
        let has_more_files = files.len() < inodes.len();
        all.push(WaitingChunks { servers: servers.clone(), chunks, continues_in, files, has_more_files });
    }
    all
}
