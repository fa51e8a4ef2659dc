//! Removes the base of a file that has overwritten everything that it inherited from a deleted snapshot.
//!
//! A rollback of a directory makes clones that the user has not asked for, and that no command flattens. Volumes keep their
//! bases, because their users see those. See `docs/internals/protocols/bases.md`.

use super::hidden::is_intact;
use crate::background::{Cursor, JobStatus};
use crate::context::Context;
use crate::leases::Leases;
use crate::servers::ChunkServers;
use host::node::Effects;
use meta_state::State;
use std::collections::BTreeMap;
use stripe::BlockSet;
use types::{BLOCK, ChunkId, InodeId, Member, Nanos, NodeId, ViewVer};
use wire::file_snapshots::{self, Base, Change, Reply, SnapshotId, bitmap_range};
use wire::holders::{DataHolder, HOLDERS_LEVEL};
use wire::names::{MetaOp, MetaOutcome};
use wire::versions::{Query, VersionMsg};

/// The least time between two passes.
const PAUSE: Nanos = Nanos::from_secs(10);
const REPLY_TIMEOUT: Nanos = Nanos::from_secs(5);
/// The most files that one sweep examines to find the next check.
const SEARCH_MAX: usize = 512;
/// Tells the ids of these queries from those of the other jobs.
const ID_BIT: u64 = 1 << 38;

/// Where the last check of a file has found an inherited block.
struct Finding {
    index: u32,
    /// The file's modification time, if it had no writer. The finding holds while that stays the same.
    mtime: Option<i64>,
}

/// The replies about one chunk index.
#[derive(Default)]
struct Comparison {
    /// The blocks in which a base has data.
    inherited: BlockSet,
    /// The blocks that every member of the clone's chunk has marked as written.
    written: Option<BlockSet>,
    awaited: Vec<u64>,
}

struct Check {
    ino: InodeId,
    base: Base,
    /// Each snapshot from which the file reads, with its newest chunk.
    sources: Vec<(SnapshotId, ChunkId)>,
    chunk_log2: u8,
    mtime: Option<i64>,
    /// The check begins where the last one has ended, and then turns to the lower indexes.
    start: u32,
    has_wrapped: bool,
    index: u32,
    comparison: Comparison,
    asked_at: Nanos,
    /// The file's chunks whose bitmaps have been read.
    views: Vec<(ChunkId, ViewVer)>,
}

enum Progress {
    Asked,
    AllOverwritten,
    /// The index cannot be checked at present.
    Unknown,
}

#[derive(Default)]
pub(super) struct OverwrittenClones {
    cursor: Cursor<InodeId>,
    running: Option<Check>,
    /// The check on which the pending change relies.
    passed: Option<Check>,
    /// Has only files with a base.
    findings: BTreeMap<InodeId, Finding>,
    last_id: u64,
}

impl OverwrittenClones {
    pub fn status(&self) -> JobStatus {
        JobStatus::new("release-bases").with_cursor(&self.cursor)
    }

    /// Starts at most one check. `is_busy` says whether a file has a change on its way.
    pub fn sweep(
        &mut self,
        cx: &Context,
        servers: &ChunkServers,
        leases: &Leases,
        is_busy: impl Fn(InodeId) -> bool,
        fx: &mut Effects,
    ) -> Option<Change> {
        self.running.take_if(|check| cx.now.since(check.asked_at) >= REPLY_TIMEOUT);
        self.passed.take_if(|check| !is_busy(check.ino));
        let is_resting = !self.cursor.is_running() && self.cursor.is_resting(cx.now);
        if self.running.is_some() || self.passed.is_some() || is_resting || cx.state.feature_level() < HOLDERS_LEVEL {
            return None;
        }
        let mut files = cx.state.file_snapshots().after(self.cursor.position_or_start());
        for _ in 0..SEARCH_MAX {
            let Some((ino, file)) = files.next() else {
                self.findings.retain(|ino, _| cx.state.file_snapshots().terms(*ino).base.is_some());
                self.cursor.finish();
                self.cursor.schedule(cx.now + PAUSE);
                return None;
            };
            self.cursor.advance(ino);
            let base = file.terms.base.filter(|_| !is_busy(ino));
            self.running = base.and_then(|base| self.begin(cx, leases, ino, base));
            if self.running.is_some() {
                return self.proceed(cx, servers, fx);
            }
        }
        None
    }

    fn begin(&self, cx: &Context, leases: &Leases, ino: InodeId, base: Base) -> Option<Check> {
        let state = &cx.state;
        let inode = state.inode(ino)?;
        let mtime = leases.writer(ino).is_none().then_some(inode.attr.mtime);
        let finding = self.findings.get(&ino);
        // A restored file keeps the modification time of its snapshot until it is written.
        let is_unchanged =
            mtime.is_some_and(|time| time < inode.attr.btime || finding.is_some_and(|f| f.mtime == mtime));
        let (_, nearest, _) = state.base_snapshots(ino).next().filter(|_| !is_unchanged)?;
        let is_file = state.holder_of(&state.volume_directories(), ino) == DataHolder::File;
        if !nearest.is_deleted || !is_file || state.is_damaged(ino) || state.quarantine(ino).covers_current() {
            return None;
        }
        let chunk_log2 = inode.layout.chunk_log2;
        let sources = state.base_snapshots(ino).map(|(ino, snapshot, newest)| {
            let source = SnapshotId { ino, id: snapshot.id };
            has_only_chunks_of(state, source, chunk_log2).then_some((source, newest))
        });
        let start = finding.map_or(0, |finding| finding.index);
        Some(Check {
            ino,
            base,
            sources: sources.collect::<Option<_>>()?,
            chunk_log2,
            mtime,
            start,
            has_wrapped: false,
            index: start,
            comparison: Comparison::default(),
            asked_at: cx.now,
            views: Vec::new(),
        })
    }

    /// Asks about the next index, or ends the check.
    fn proceed(&mut self, cx: &Context, servers: &ChunkServers, fx: &mut Effects) -> Option<Change> {
        let mut check = self.running.take()?;
        match check.ask(cx, servers, &mut self.last_id, fx) {
            Progress::Asked => self.running = Some(check),
            Progress::Unknown => _ = self.findings.insert(check.ino, Finding { index: check.index, mtime: None }),
            Progress::AllOverwritten => return Some(Change::RemoveBase { ino: self.passed.insert(check).ino }),
        }
        None
    }

    pub fn awaits(&self, reply: &VersionMsg) -> bool {
        self.running.as_ref().zip(id_of(reply)).is_some_and(|(check, id)| check.comparison.awaited.contains(&id))
    }

    /// Handles a reply that it [awaits](Self::awaits).
    pub fn on_reply(
        &mut self,
        cx: &Context,
        servers: &ChunkServers,
        reply: VersionMsg,
        fx: &mut Effects,
    ) -> Option<Change> {
        let mut check = self.running.take()?;
        let comparison = &mut check.comparison;
        comparison.awaited.retain(|id| Some(*id) != id_of(&reply));
        match reply {
            VersionMsg::Runs { runs, .. } => {
                comparison.inherited = comparison.inherited.union(&BlockSet::from_iter(runs));
            }
            VersionMsg::Data(data) if is_intact(&data) => {
                let own = BlockSet::from_bitmap(&data.payload);
                comparison.written = Some(comparison.written.take().map_or(own.clone(), |all| all.intersection(&own)));
            }
            _ => {
                self.findings.insert(check.ino, Finding { index: check.index, mtime: None });
                return None;
            }
        }
        if !comparison.awaited.is_empty() {
            self.running = Some(check);
            return None;
        }
        let Comparison { inherited, written, .. } = std::mem::take(comparison);
        if !inherited.minus(&written.unwrap_or_default()).is_empty() {
            self.findings.insert(check.ino, Finding { index: check.index, mtime: check.mtime });
            return None;
        }
        check.index = check.index.checked_add(1)?;
        self.running = Some(check);
        self.proceed(cx, servers, fx)
    }

    /// Whether the file still has the writes that its check has seen. Call this once the file is frozen and settled.
    ///
    /// A write that all members have is lost only together with those members, which changes the view.
    pub fn still_holds(&self, state: &State, ino: InodeId) -> bool {
        let is_unchanged = |(chunk, ver): &(ChunkId, ViewVer)| state.chunk(*chunk).is_some_and(|c| c.view.ver == *ver);
        self.passed.as_ref().is_some_and(|check| {
            check.ino == ino
                && state.file_snapshots().terms(ino).base == Some(check.base)
                && check.views.iter().all(is_unchanged)
        })
    }
}

fn id_of(reply: &VersionMsg) -> Option<u64> {
    match reply {
        VersionMsg::Runs { id, .. } | VersionMsg::Refused { id, .. } | VersionMsg::Deleted { id, .. } => Some(*id),
        VersionMsg::Data(data) => Some(data.id),
        _ => None,
    }
}

/// Whether a snapshot has no inline data, and chunks of this size.
fn has_only_chunks_of(state: &State, snapshot: SnapshotId, chunk_log2: u8) -> bool {
    let query = MetaOp::Snapshots(Box::new(file_snapshots::Query::Map { snapshot, first: u32::MAX }));
    let Ok(MetaOutcome::Snapshots(reply)) = state.query(&query) else { return false };
    matches!(*reply, Reply::Map(map) if map.inline.is_none() && map.chunk_log2 == chunk_log2)
}

impl Check {
    /// Returns the first index from the current one on at which a base has inherited data.
    fn next_index(&self, state: &State) -> Option<u32> {
        let places = self.sources.iter().filter_map(|(source, _)| state.next_place(source.ino, self.index));
        let is_inherited = |index: &u32| u64::from(*index) << self.chunk_log2 < self.base.size;
        places.map(|place| place.index).min().filter(is_inherited)
    }

    fn ask(&mut self, cx: &Context, servers: &ChunkServers, last_id: &mut u64, fx: &mut Effects) -> Progress {
        loop {
            match self.next_index(&cx.state).filter(|index| !self.has_wrapped || *index < self.start) {
                Some(index) => self.index = index,
                None if self.has_wrapped => return Progress::AllOverwritten,
                None => {
                    (self.index, self.has_wrapped) = (0, true);
                    continue;
                }
            }
            let Some(queries) = self.queries(cx, servers) else { return Progress::Unknown };
            for (chunk, member, query) in queries {
                *last_id += 1;
                // A reply may reach the same server in a later term.
                let id = cx.term().0 << 40 | ID_BIT | *last_id;
                self.comparison.awaited.push(id);
                let query = VersionMsg::Query { chunk, replica: member.replica(), id, query };
                fx.send.push((NodeId::Cs(member.cs), query.into()));
            }
            self.asked_at = cx.now;
            return Progress::Asked;
        }
    }

    /// Returns the queries about the current index, of which there is at least one. Stripes are not examined.
    fn queries(&mut self, cx: &Context, servers: &ChunkServers) -> Option<Vec<(ChunkId, Member, Query)>> {
        let state = &cx.state;
        let is_running = |member: &Member| servers.is_running(cx, member.cs);
        let members_of = |chunk: ChunkId| {
            state.chunk(chunk).filter(|_| !state.lost_chunks().contains(&chunk)).map(|record| record.view.members)
        };
        let (offset, length) = bitmap_range(self.chunk_log2);
        let inherited_bytes = (self.base.size - (u64::from(self.index) << self.chunk_log2)).min(offset.into());
        let blocks = 0..inherited_bytes.div_ceil(BLOCK.into()) as u32;
        let mut queries = Vec::new();
        for (source, newest) in &self.sources {
            let place = Some(state.place(source.ino, self.index)).filter(|place| place.stripe.is_none())?;
            if let Some((chunk, _)) = place.chunk.filter(|(chunk, _)| chunk <= newest) {
                let member = members_of(chunk)?.into_iter().find(is_running)?;
                queries.push((chunk, member, Query::Allocated { snapshot: source.id, blocks: blocks.clone() }));
            }
        }
        let (chunk, ver) = Some(state.place(self.ino, self.index)).filter(|place| place.stripe.is_none())?.chunk?;
        let members = members_of(chunk).filter(|members| !members.is_empty() && members.iter().all(is_running))?;
        let bitmap = Query::Blocks {
            snapshot: SnapshotId::CURRENT,
            blocks: (offset / BLOCK..(offset + length) / BLOCK).collect(),
        };
        queries.extend(members.into_iter().map(|member| (chunk, member, bitmap.clone())));
        self.views.push((chunk, ver));
        Some(queries)
    }
}
