//! File sizes: the updates that grants wait for, and the queries that wait for a writer to report the size.

use super::Leases;
use crate::context::Context;
use crate::log::{OnApply, RaftLog};
use crate::requests::OpRequest;
use crate::sessions::Sessions;
use host::node::Effects;
use marks::invariant;
use meta_state::{Command, EndSource};
use types::{InodeId, LeaseEpoch, Nanos, SessionId};
use wire::FromMds;
use wire::meta::FileEnd;
use wire::names::MetaOp;

/// A failed writer's size stays unknown for as long as its chunks are offline, which is when an operator asks for them.
const REPORT_WAIT_MAX: Nanos = Nanos::from_secs(10);

impl Leases {
    /// Returns true if a grant has to wait for a proposal that changes the file.
    pub fn has_pending_update(&self, ino: InodeId) -> bool {
        self.pending_updates.contains_key(&ino)
    }

    /// Records that such a change was proposed.
    pub fn begin_update(&mut self, ino: InodeId) {
        *self.pending_updates.entry(ino).or_default() += 1;
    }

    /// Records that one of the updates that block a grant of this file was applied.
    pub fn end_update(&mut self, ino: InodeId) {
        invariant!(self.has_pending_update(ino), "only an update that has begun ends: inode {ino}");
        let left = self.pending_updates.get(&ino).map_or(0, |n| n.saturating_sub(1));
        if left == 0 {
            self.pending_updates.remove(&ino);
            self.wake(ino);
        } else {
            self.pending_updates.insert(ino, left);
        }
    }

    /// Proposes file sizes reported by a takeover, a fence or a former holder. Grants for these files wait for the
    /// commit, because a grant contains the size. `notify` is the former holder to acknowledge, or `None` if the sizes
    /// come from replicas. Returns false if the proposal failed.
    pub fn propose_ends(
        &mut self,
        cx: &Context,
        log: &mut RaftLog,
        ends: Vec<FileEnd>,
        notify: Option<SessionId>,
    ) -> bool {
        let files: Vec<(InodeId, LeaseEpoch)> = ends.iter().map(|e| (e.ino, e.epoch)).collect();
        let source = if notify.is_some() { EndSource::Former } else { EndSource::Fence };
        let cmd = Command::SetEnds { ends, source, time: cx.wall_time() };
        let proposed = log.propose(cx, &cmd, OnApply::Ends { ends: files.clone(), notify });
        if proposed {
            files.into_iter().for_each(|(ino, _)| self.begin_update(ino));
        }
        proposed
    }

    /// Completes `propose_ends` after the commit.
    pub fn on_ends_applied(
        &mut self,
        sessions: &Sessions,
        ends: &[(InodeId, LeaseEpoch)],
        notify: Option<SessionId>,
        fx: &mut Effects,
    ) {
        for (ino, _) in ends {
            self.end_update(*ino);
        }
        for (ino, epoch) in ends.iter().copied() {
            if let Some(session) = notify {
                sessions.send(session, FromMds::ReturnOk { ino, epoch }, fx);
            }
        }
    }

    /// Returns true if a writer was revoked and the size is unknown until the file's chunks have been taken over.
    /// `is_busy` tells whether such a takeover is in progress.
    pub fn is_recovering_end(&self, ino: InodeId, is_busy: impl FnOnce() -> bool) -> bool {
        self.is(ino, |file| file.is_recovering_end(is_busy()))
    }

    /// Queues an attribute query until the file's size is known. Client retries are queued only once.
    /// Returns false if the query only serves a report, and has waited long enough. It then gets the committed size.
    pub fn queue_size_query(&mut self, now: Nanos, ino: InodeId, query: &OpRequest) -> bool {
        let file = self.file(ino);
        if file.stats.is_empty() {
            file.stats_since = now;
        }
        if matches!(query.op, MetaOp::Info { .. }) && now.since(file.stats_since) >= REPORT_WAIT_MAX {
            file.stats.retain(|queued| queued.id() != query.id());
            return false;
        }
        if !file.stats.iter().any(|queued| queued.id() == query.id()) {
            file.stats.push(query.clone());
        }
        true
    }

    pub fn has_size_queries(&self, ino: InodeId) -> bool {
        self.is(ino, |file| !file.stats.is_empty() || file.end_query.is_some())
    }

    /// Runs the queued attribute queries again. Returns false if there are none.
    pub fn release_size_queries(&mut self, log: &mut RaftLog, ino: InodeId) -> bool {
        let Some(file) = self.files.get_mut(&ino).filter(|file| !file.stats.is_empty()) else { return false };
        file.stats.drain(..).for_each(|query| log.queue_query(query));
        self.wake(ino);
        true
    }
}
