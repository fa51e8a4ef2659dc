//! Tells every replica of a file which snapshots remain. The metadata only says that a file needs it, so a new leader starts
//! the file again.

use crate::background::{Cursor, JobStatus, LastError};
use crate::budget::Budget;
use crate::context::Context;
use crate::servers::ChunkServers;
use host::node::Effects;
use meta_state::State;
use std::collections::BTreeMap;
use types::{ChunkId, InodeId, Member, Nanos, NodeId, ViewVer};
use wire::file_snapshots::Change;
use wire::versions::VersionMsg;

const PASSES_MAX: usize = 8;
/// The most chunks of one pass that are being trimmed.
const CHUNKS_MAX: usize = 16;
/// The most chunks that one step of a pass examines.
const SCAN_MAX: usize = 1024;
const RESEND_INTERVAL: Nanos = Nanos::from_secs(1);
/// A chunk is skipped after so many messages.
const SENDS_MAX: u32 = 10;
/// The delay before a pass is repeated that has skipped something.
const RETRY_INTERVAL: Nanos = Nanos::from_secs(5);

struct Trimming {
    ver: ViewVer,
    awaited: Vec<Member>,
    sends: u32,
    due: Nanos,
}

/// One pass over the chunks of a file.
struct Pass {
    round: u64,
    live: Vec<u32>,
    highest: u32,
    /// The index of the next chunk.
    cursor: Cursor<u32>,
    chunks: BTreeMap<ChunkId, Trimming>,
    /// The pass has missed a replica, or one may have been copied from a replica that was not trimmed yet.
    is_partial: bool,
}

#[derive(Default)]
pub(super) struct Trimmer {
    passes: BTreeMap<InodeId, Pass>,
    retries: BTreeMap<InodeId, Nanos>,
    /// The file whose pass was started last. The files take turns, starting after this one.
    last_started: InodeId,
    last_error: Option<LastError>,
}

impl Trimmer {
    pub fn status(&self, state: &State) -> JobStatus {
        let files = state.file_snapshots().trimming_after(InodeId::NONE).count();
        JobStatus::new("trim-snapshots").with_pending(files as u64).with_error(self.last_error.clone())
    }

    /// Returns the changes that record complete passes. `is_busy` says whether a file has one on its way.
    pub fn sweep(
        &mut self,
        cx: &Context,
        servers: &ChunkServers,
        is_busy: impl Fn(InodeId) -> bool,
        fx: &mut Effects,
    ) -> Vec<Change> {
        self.retries.retain(|_, at| cx.now < *at);
        let files = cx.state.file_snapshots();
        let last = self.last_started;
        let in_turn = files.trimming_after(last).chain(files.trimming_after(InodeId(0)).take_while(|ino| *ino <= last));
        for ino in in_turn {
            if self.passes.len() == PASSES_MAX {
                break;
            } else if !self.passes.contains_key(&ino) && !self.retries.contains_key(&ino) && !is_busy(ino) {
                self.passes.extend(Pass::new(cx, ino).map(|pass| (ino, pass)));
                self.last_started = ino;
            }
        }
        let running = Vec::from_iter(self.passes.keys().copied());
        running.into_iter().filter_map(|ino| self.step(cx, servers, ino, fx)).collect()
    }

    pub fn on_trimmed(
        &mut self,
        cx: &Context,
        servers: &ChunkServers,
        chunk: ChunkId,
        (member, round): (Member, u64),
        fx: &mut Effects,
    ) -> Option<Change> {
        let (&ino, pass) =
            self.passes.iter_mut().find(|(_, pass)| pass.round == round && pass.chunks.contains_key(&chunk))?;
        pass.chunks.get_mut(&chunk)?.awaited.retain(|awaited| *awaited != member);
        self.step(cx, servers, ino, fx)
    }

    fn step(&mut self, cx: &Context, servers: &ChunkServers, ino: InodeId, fx: &mut Effects) -> Option<Change> {
        if self.passes.get_mut(&ino)?.step(cx, servers, ino, fx) {
            return None;
        }
        let Pass { round, is_partial, chunks, .. } = self.passes.remove(&ino)?;
        debug_assert!(chunks.is_empty(), "a pass ends only when no reply is awaited");
        let is_current = cx.state.file_snapshots().get(ino)?.trim_round == round;
        if is_partial && is_current {
            self.retries.insert(ino, cx.now + RETRY_INTERVAL);
            self.last_error =
                Some(LastError::new(cx.now, format!("a replica of inode {ino} was unreachable or being copied")));
        }
        (is_current && !is_partial).then_some(Change::FinishTrim { ino, round })
    }
}

impl Pass {
    fn new(cx: &Context, ino: InodeId) -> Option<Pass> {
        let file = cx.state.file_snapshots().get(ino)?;
        let mut live = cx.state.readable_snapshot_ids(ino);
        live.retain(|id| *id <= file.highest && (cx.rules.trims_keep_directory_ids || cx.state.has_snapshot(ino, *id)));
        let mut cursor = Cursor::default();
        if cx.rules.deletions_recorded_first || !cx.state.names_deleted_snapshot(ino) {
            cursor.begin();
        }
        let (round, highest) = (file.trim_round, file.highest);
        Some(Pass { round, live, highest, cursor, chunks: BTreeMap::new(), is_partial: false })
    }

    /// Returns false once the pass has ended.
    fn step(&mut self, cx: &Context, servers: &ChunkServers, ino: InodeId, fx: &mut Effects) -> bool {
        let has_ended =
            |_: &ChunkId, trimming: &mut Trimming| trimming.awaited.is_empty() || trimming.sends > SENDS_MAX;
        for (chunk, trimming) in self.chunks.extract_if(.., has_ended) {
            let has_changed = cx.state.chunk(chunk).is_some_and(|record| record.view.ver != trimming.ver);
            self.is_partial |= has_changed || !trimming.awaited.is_empty();
        }
        self.add_chunks(cx, servers, ino);
        let (round, highest) = (self.round, self.highest);
        for (&chunk, trimming) in self.chunks.iter_mut().filter(|(_, trimming)| trimming.due <= cx.now) {
            (trimming.sends, trimming.due) = (trimming.sends + 1, cx.now + RESEND_INTERVAL);
            self.is_partial |= trimming.awaited.extract_if(.., |member| servers.is_dead(cx, member.cs)).count() > 0;
            for member in &trimming.awaited {
                let trim =
                    VersionMsg::Trim { chunk, replica: member.replica(), live: self.live.clone(), highest, round };
                fx.send.push((NodeId::Cs(member.cs), trim.into()));
            }
        }
        self.cursor.is_running() || !self.chunks.is_empty()
    }

    fn add_chunks(&mut self, cx: &Context, servers: &ChunkServers, ino: InodeId) {
        let Some(first) = self.cursor.position().filter(|_| self.chunks.len() < CHUNKS_MAX) else { return };
        let mut budget = Budget::new(SCAN_MAX);
        for (index, chunk, record) in cx.state.file_chunks(ino, first, usize::MAX) {
            if self.chunks.len() == CHUNKS_MAX || !budget.take() {
                return self.cursor.advance(index);
            } else if cx.state.lost_chunks().contains(&chunk) {
                continue;
            }
            let (ver, members) = (record.view.ver, &record.view.members);
            let awaited = Vec::from_iter(members.iter().copied().filter(|member| !servers.is_dead(cx, member.cs)));
            self.is_partial |= awaited.len() < members.len() || record.view.joiner.is_some();
            self.chunks
                .extend((!awaited.is_empty()).then_some((chunk, Trimming { ver, awaited, sends: 0, due: cx.now })));
        }
        self.cursor.finish();
    }
}
