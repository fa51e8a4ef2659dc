//! Joins in progress. The leader drives the joins of chunks without a writer, and supervises all joins.

mod handler;
mod handover;

pub(crate) use handler::JoinHandler;

use crate::context::Context;
use crate::fences::Fences;
use crate::log::{OnApply, RaftLog};
use crate::servers::Server;
use crate::views::{Interruption, Views};
use marks::coverage_point;
use meta_state::{ChunkRecord, ViewChange};
use replica::sequencer::Sequencer;
use std::collections::BTreeMap;
use types::{ChunkId, InodeId, Member, Nanos};

/// A join that the leader drives because the chunk has no writer.
struct LeaderJoin {
    ino: InodeId,
    seq: Sequencer,
    member: Member,
    since: Nanos,
    /// True if the joining replica is fully synced. No new lease is granted until it has become a member.
    ready: bool,
    committing: bool,
}

/// What the leader knows about a join that it or a lease holder drives.
#[derive(Clone, Copy)]
struct Supervised {
    ino: InodeId,
    member: Member,
    /// When the join began or last made progress.
    began: Nanos,
    /// When the leader last started to drive it.
    adopted_at: Option<Nanos>,
}

/// The joins of one term.
#[derive(Default)]
pub(crate) struct Joins {
    /// The joins that the leader drives.
    driven: BTreeMap<ChunkId, LeaderJoin>,
    supervised: BTreeMap<ChunkId, Supervised>,
}

impl Joins {
    /// Returns the number of joins that the leader drives.
    pub fn len(&self) -> usize {
        self.driven.len()
    }

    pub fn is_driving(&self, chunk: ChunkId) -> bool {
        self.driven.contains_key(&chunk)
    }

    /// Stops driving the chunk's join, because a takeover or a view change ends it.
    pub fn abandon(&mut self, chunk: ChunkId) {
        self.driven.remove(&chunk);
    }

    /// Returns the entry of the chunk's join, and starts one if the joining replica is new.
    fn supervise(&mut self, now: Nanos, ino: InodeId, chunk: ChunkId, member: Member) -> &mut Supervised {
        let new = Supervised { ino, member, began: now, adopted_at: None };
        let known = self.supervised.entry(chunk).or_insert(new);
        if known.member != member {
            *known = new;
        }
        known
    }

    fn of_file(&self, ino: InodeId) -> impl Iterator<Item = (ChunkId, &LeaderJoin)> {
        self.driven.iter().filter(move |(_, join)| join.ino == ino).map(|(chunk, join)| (*chunk, join))
    }

    /// Returns true if a join keeps a lease on the file from being granted. Readers can coexist with a join until it is
    /// ready to commit. A writer cannot, because it becomes the sequencer.
    pub fn blocks_grant(&self, cx: &Context, ino: InodeId, is_for_reader: bool) -> bool {
        self.of_file(ino)
            .any(|(chunk, join)| (!is_for_reader || join.ready || join.committing) && cx.state.chunk(chunk).is_some())
    }

    /// Records a server's resync progress, before the registry stores it. Progress on any replica extends the timeout
    /// of all of them, because they take turns.
    pub fn record_progress(&mut self, cx: &Context, server: &Server, resyncing: &[(ChunkId, u64)]) {
        if resyncing != server.resyncing
            && resyncing.iter().any(|(_, bytes)| *bytes > 0)
            && cx.rules.slow_joins_continue
        {
            for (chunk, _) in resyncing {
                self.driven.entry(*chunk).and_modify(|join| join.since = cx.now);
                self.supervised.entry(*chunk).and_modify(|join| join.began = cx.now);
            }
        }
    }

    /// Commits the fully synced joining replicas of a file that has no lease holders.
    pub fn commit_ready(&mut self, cx: &Context, log: &mut RaftLog, fences: &Fences, views: &mut Views, ino: InodeId) {
        let ready = self.of_file(ino).filter(|(_, join)| join.ready && !join.committing);
        for chunk in ready.map(|(chunk, _)| chunk).collect::<Vec<_>>() {
            match fences.may_grow(cx, chunk) {
                true => self.commit(cx, log, views, chunk),
                false => _ = self.driven.entry(chunk).and_modify(|join| join.ready = false),
            }
        }
    }

    fn commit(&mut self, cx: &Context, log: &mut RaftLog, views: &mut Views, chunk: ChunkId) {
        let Some(ver) = cx.state.chunk(chunk).map(|r| r.view.ver) else { return };
        if views.is_changing(chunk) {
            return;
        }
        let Some(join) = self.driven.get_mut(&chunk).filter(|join| !join.committing) else { return };
        join.committing = true;
        let member = join.member;
        views.propose_change(cx, log, chunk, ver, ViewChange::JoinCommit(member));
    }

    /// Cancels the joins that the leader drives in a file.
    pub fn cancel_in_file(&mut self, cx: &Context, log: &mut RaftLog, views: &mut Views, ino: InodeId) {
        for chunk in self.of_file(ino).map(|(chunk, _)| chunk).collect::<Vec<_>>() {
            self.cancel(cx, log, views, chunk, Interruption::Writer);
        }
    }

    fn cancel(&mut self, cx: &Context, log: &mut RaftLog, views: &mut Views, chunk: ChunkId, cause: Interruption) {
        let Some(ChunkRecord { view, .. }) = cx.state.chunk(chunk) else {
            coverage_point!("views.cut-while-joining");
            // The file was removed or truncated in the meantime.
            return self.abandon(chunk);
        };
        match view.joiner {
            _ if views.is_changing(chunk) => {}
            Some(joiner) => {
                views.interruptions.record(cx.now, chunk, cause);
                let then = OnApply::JoinCancelled { chunk };
                views.propose_change_then(cx, log, chunk, view.ver, ViewChange::JoinCancel(joiner), then);
            }
            None => self.abandon(chunk),
        }
    }
}
