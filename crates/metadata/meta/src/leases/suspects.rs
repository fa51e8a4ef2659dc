//! The suspects of each file: chunks whose replicas may differ, and which are taken over once the file has no holders.

use super::Leases;
use super::file::FenceScan;
use crate::context::Context;
use crate::servers::ChunkServers;
use marks::coverage_point;
use meta_state::{ChunkRecord, State};
use std::collections::BTreeSet;
use types::{ChunkId, CsId, InodeId};

/// The chunks of one file that must be taken over before the next grant.
#[derive(Clone, Debug, Default)]
pub(super) struct Suspects {
    chunks: BTreeSet<ChunkId>,
    /// All chunks from this index on are suspects too.
    all_from: Option<u32>,
}

impl Suspects {
    pub fn is_empty(&self) -> bool {
        self.chunks.is_empty() && self.all_from.is_none()
    }

    pub fn contains(&self, chunk: ChunkId, index: u32) -> bool {
        self.all_from.is_some_and(|first| index >= first) || self.chunks.contains(&chunk)
    }

    pub fn insert(&mut self, chunk: ChunkId) {
        self.chunks.insert(chunk);
    }

    pub fn insert_all(&mut self, state: &State, ino: InodeId) {
        self.all_from = state.all_chunks(ino).next().map(|(index, ..)| index);
    }

    pub fn iter(&self, state: &State, ino: InodeId) -> impl Iterator<Item = ChunkId> {
        let rest = self.all_from.into_iter().flat_map(move |first| state.file_chunks(ino, first, usize::MAX));
        self.chunks.iter().copied().chain(rest.map(|(_, chunk, _)| chunk))
    }

    /// Removes and returns at most `limit` chunks.
    pub fn take(&mut self, state: &State, ino: InodeId, limit: usize) -> Vec<ChunkId> {
        let mut taken: Vec<ChunkId> = std::iter::from_fn(|| self.chunks.pop_first()).take(limit).collect();
        if let Some(first) = self.all_from {
            let mut rest = state.file_chunks(ino, first, usize::MAX);
            taken.extend(rest.by_ref().take(limit - taken.len()).map(|(_, chunk, _)| chunk));
            self.all_from = rest.next().map(|(index, ..)| index);
        }
        taken
    }
}

impl Leases {
    /// Schedules a takeover of a chunk that may have untrustworthy replicas or the tail of a dead session. It starts
    /// once the file has no lease holders.
    pub fn mark_suspect(&mut self, cx: &Context, chunk: ChunkId) {
        let record = cx.state.chunk(chunk).filter(|_| !cx.state.lost_chunks().contains(&chunk));
        let Some(ino) = record.map(|record| record.ino) else { return };
        // Recall the leases, because an idle holder would never notice the problem.
        self.file(ino).suspects.insert(chunk);
        self.recall_all(cx, ino);
    }

    /// Like [`Self::mark_suspect`], but defers the chunk of a large file. A small one counts towards [`Self::suspect_files`] at
    /// once.
    pub fn mark_suspect_in_background(&mut self, cx: &Context, chunk: ChunkId) {
        let Some(ChunkRecord { ino, .. }) = cx.state.chunk(chunk) else { return };
        if !self.defer_suspect(cx, ino, chunk) {
            self.suspect_files += usize::from(!self.has_suspects(ino));
            self.mark_suspect(cx, chunk);
        }
    }

    /// Returns about how many files have suspects. Every sweep visits them all, so marking keeps pace with their recalls.
    pub fn suspect_files(&self) -> usize {
        self.suspect_files
    }

    /// Schedules a takeover if a running member's replica is still listed as unusable after a takeover or a view change.
    pub fn recheck_unusable_members(&mut self, cx: &Context, servers: &ChunkServers, chunk: ChunkId) {
        let Some(record) = cx.state.chunk(chunk) else { return };
        let is_back = |cs: CsId| !servers.is_dead(cx, cs);
        if record.view.members.iter().any(|m| servers.is_unusable(m.cs, chunk) && is_back(m.cs)) {
            coverage_point!("suspects.back-too-late");
            self.mark_suspect(cx, chunk);
        }
    }

    /// Schedules a takeover of a chunk that its holders cannot use, and distrusts its last record. The caller revokes
    /// the leases.
    pub fn mark_unsettled(&mut self, ino: InodeId, chunk: ChunkId) {
        self.file(ino).suspects.insert(chunk);
        self.lasts.remove(ino, chunk);
    }

    /// Drops what is known about a chunk that was lost or salvaged, and makes the file's holders learn of it.
    pub fn invalidate_chunk(&mut self, cx: &Context, ino: InodeId, chunk: ChunkId) {
        self.lasts.remove(ino, chunk);
        self.set_fence_scan(ino, None);
        self.wake(ino);
        self.recall_all(cx, ino);
    }

    pub fn has_suspects(&self, ino: InodeId) -> bool {
        self.is(ino, |file| !file.suspects.is_empty())
    }

    /// Returns true if takeovers are about to start in the file, which would interrupt other changes of its views.
    pub fn awaits_takeovers(&self, ino: InodeId) -> bool {
        self.has_suspects(ino) || self.has_revocations(ino)
    }

    pub fn is_suspect(&self, chunk: ChunkId, record: &ChunkRecord) -> bool {
        self.is(record.ino, |file| file.suspects.contains(chunk, record.index))
    }

    /// Returns true if the file has suspects, and no holder that keeps them from being taken over.
    pub fn has_due_suspects(&self, ino: InodeId) -> bool {
        self.is(ino, |file| file.holders.is_empty() && !file.has_unfenced_revocations() && !file.suspects.is_empty())
    }

    pub fn suspects(&self, state: &State, ino: InodeId) -> impl Iterator<Item = ChunkId> {
        self.files.get(&ino).into_iter().flat_map(move |file| file.suspects.iter(state, ino))
    }

    /// Removes and returns at most `limit` of the file's suspects.
    pub fn take_suspects(&mut self, state: &State, ino: InodeId, limit: usize) -> Vec<ChunkId> {
        self.files.get_mut(&ino).map(|file| file.suspects.take(state, ino, limit)).unwrap_or_default()
    }

    pub fn fence_scan(&self, ino: InodeId) -> Option<FenceScan> {
        self.frozen.get(&ino).copied().unwrap_or_else(|| self.files.get(&ino)?.fence_scan)
    }

    /// Stores the progress of a scan, until the file gets a new holder.
    pub fn set_fence_scan(&mut self, ino: InodeId, scan: Option<FenceScan>) {
        self.frozen.entry(ino).and_modify(|frozen| *frozen = scan);
        // The reader of a directory's snapshot is no waiter, so the file may have no entry.
        if scan.is_some_and(|scan| scan.next.is_some()) && !self.is_frozen(ino) {
            self.files.get_or_create(ino);
        }
        if let Some(file) = self.files.get_mut(&ino) {
            file.fence_scan = scan;
        }
    }
}
