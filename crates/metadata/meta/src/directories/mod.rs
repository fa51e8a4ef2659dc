//! The leader's part in directory leases. The leases are in the replicated state; this component recalls them for the
//! requests that need them, and revokes those of unresponsive holders. See
//! `docs/internals/protocols/directory-leases.md`.

mod batches;
mod losses;
mod replies;

pub(crate) use batches::DirectoryHandler;
pub(crate) use replies::BatchReplies;

use crate::attr_caches::Wait;
use crate::context::Context;
use crate::hold::Hold;
use crate::limits::{RECALL_TOTAL_TIMEOUT, RETRY_INTERVAL, STALE_PAGES_TIMEOUT};
use crate::log::{OnApply, RaftLog};
use crate::requests::{BatchRequest, OpRequest, OpResult};
use crate::sessions::Sessions;
use host::node::Effects;
use losses::LossReports;
use marks::coverage_point;
use meta_state::{Command, messages};
use std::collections::{BTreeMap, BTreeSet};
use types::{InodeId, Nanos, NodeId, SessionId};
use wire::directories::DirectoryMsg;
use wire::names::MetaOp;

/// The leader's view of [`wire::directories::DIRECTORY_LEASE_TERM`], with a margin for clock drift.
const LEASE_TERM: Nanos = STALE_PAGES_TIMEOUT;
/// For how long a directory is not leased again after another session has needed it.
const CONTENTION_BACKOFF: Nanos = Nanos::from_secs(10);
/// The same, if the holder itself has needed it for an ordinary operation.
const OWN_BACKOFF: Nanos = Nanos::from_secs(1);
/// A waiting request is dropped unless its client repeats it within this time.
const WAITER_TIMEOUT: Nanos = Nanos::from_secs(2);

#[derive(Clone, Copy, Debug)]
struct Recall {
    since: Nanos,
    sent: Nanos,
}

/// A committed batch whose reply waits for other sessions to drop their cached attributes.
struct HeldReply {
    request: BatchRequest,
    waits: Vec<Wait>,
}

/// The recalls and batches in progress.
#[derive(Default)]
pub(crate) struct Directories {
    pub losses: LossReports,
    /// The requests that wait for a lease to end, by session and slot, with the time of their last arrival.
    waiters: BTreeMap<(SessionId, u16), (OpRequest, Nanos)>,
    /// The same for the requests that wait for a holder to commit the creation of an inode.
    premature: BTreeMap<(SessionId, u16), (OpRequest, Nanos)>,
    recalls: BTreeMap<InodeId, Recall>,
    /// Until when a directory is not leased.
    contended: BTreeMap<InodeId, Nanos>,
    /// The directories in whose trees nothing is leased, because their snapshot is being taken.
    excluded: BTreeSet<InodeId>,
    /// When each holder's leases were last extended in this term.
    extended: BTreeMap<SessionId, Nanos>,
    /// Holders with a batch that has no reply yet.
    busy: BTreeSet<SessionId>,
    held_replies: Vec<HeldReply>,
    /// Holders whose leases are no longer extended, and whether their revocation has been proposed.
    cut_off: BTreeMap<SessionId, bool>,
    /// When the cluster was last seen to be held. Terms and recalls count from then at the earliest.
    held_at: Nanos,
}

impl Directories {
    /// Sets a change aside if a lease stands in its way, and returns true in that case.
    pub fn hold_change(&mut self, cx: &Context, sessions: &Sessions, request: &OpRequest, fx: &mut Effects) -> bool {
        let conflicts = cx.state.conflicting_leases(request.session, &request.op);
        if conflicts.is_empty() {
            return self.hold_premature(cx, sessions, request, fx);
        }
        !cx.state.has_cached_reply(request.id()) && self.hold(cx, sessions, request, conflicts, fx)
    }

    /// Sets a query aside if another session may have changed what it asks for, and returns true in that case.
    pub fn hold_query(
        &mut self,
        cx: &Context,
        sessions: &Sessions,
        query: &OpRequest,
        result: &OpResult,
        fx: &mut Effects,
    ) -> bool {
        if cx.state.directory_leases().is_empty() || !cx.rules.queries_recall_directories {
            return false;
        }
        let found = result.iter().flat_map(|outcome| outcome.inodes()).map(|attr| attr.ino);
        let inodes = query.op.named_inodes().into_iter().chain(found);
        let conflicts = inodes.filter_map(|ino| cx.state.foreign_lease(ino, query.session)).collect();
        self.hold(cx, sessions, query, conflicts, fx)
            || (result.is_err() && self.hold_premature(cx, sessions, query, fx))
    }

    /// Sets a request aside if it names an inode that may so far exist only in a holder's memory. Its next batch normally
    /// creates the inode. If the request is repeated before that, all of the holder's leases are recalled.
    fn hold_premature(&mut self, cx: &Context, sessions: &Sessions, request: &OpRequest, fx: &mut Effects) -> bool {
        let Some(holder) = possible_creator(cx, request) else { return false };
        let earlier = self.premature.insert((request.session, request.slot), (request.clone(), cx.now));
        if earlier.is_some_and(|(earlier, _)| earlier.seq == request.seq) {
            self.hold(cx, sessions, request, cx.state.directory_leases().held_by(holder).collect(), fx);
        }
        true
    }

    fn hold(
        &mut self,
        cx: &Context,
        sessions: &Sessions,
        request: &OpRequest,
        conflicts: Vec<InodeId>,
        fx: &mut Effects,
    ) -> bool {
        if conflicts.is_empty() {
            return false;
        }
        let key = (request.session, request.slot);
        if self.waiters.get(&key).is_none_or(|(waiter, _)| waiter.seq <= request.seq) {
            self.waiters.insert(key, (request.clone(), cx.now));
        }
        for directory in conflicts {
            let is_own = cx.state.directory_leases().holder_of(directory) == Some(request.session);
            let until = self.contended.entry(directory).or_default();
            *until = (*until).max(cx.now + if is_own { OWN_BACKOFF } else { CONTENTION_BACKOFF });
            self.recalls.entry(directory).or_insert(Recall { since: cx.now, sent: Nanos::ZERO });
        }
        self.send_recalls(cx, sessions, fx);
        true
    }

    pub fn set_excluded(&mut self, top: InodeId, is_excluded: bool) {
        _ = if is_excluded { self.excluded.insert(top) } else { self.excluded.remove(&top) };
    }

    /// Recalls leased directories for the leader's own work. Returns false if there are none.
    pub fn recall(&mut self, cx: &Context, sessions: &Sessions, leased: Vec<InodeId>, fx: &mut Effects) -> bool {
        for directory in &leased {
            self.recalls.entry(*directory).or_insert(Recall { since: cx.now, sent: Nanos::ZERO });
        }
        self.send_recalls(cx, sessions, fx);
        !leased.is_empty()
    }

    fn send_recalls(&mut self, cx: &Context, sessions: &Sessions, fx: &mut Effects) {
        let mut due: BTreeMap<SessionId, Vec<InodeId>> = BTreeMap::new();
        for (directory, recall) in &mut self.recalls {
            if let Some(holder) = cx.state.directory_leases().holder_of(*directory)
                && (recall.sent == Nanos::ZERO || cx.now.since(recall.sent) >= RETRY_INTERVAL)
            {
                recall.sent = cx.now;
                due.entry(holder).or_default().push(*directory);
            }
        }
        for (holder, directories) in due {
            let client = sessions.get(holder).map(|client| NodeId::Client(client.incarnation));
            fx.send.extend(client.map(|client| (client, DirectoryMsg::Recall { directories }.into())));
        }
    }

    /// Returns the waiting requests whose obstacle may be gone. The caller routes them again.
    pub fn take_waiters(&mut self, cx: &Context) -> Vec<OpRequest> {
        let recalled = self.recalls.len();
        self.recalls.retain(|directory, _| cx.state.directory_leases().holder_of(*directory).is_some());
        let mut due = if self.recalls.len() == recalled { BTreeMap::new() } else { std::mem::take(&mut self.waiters) };
        due.extend(self.premature.extract_if(.., |_, (request, _)| possible_creator(cx, request).is_none()));
        due.into_values().map(|(request, _)| request).collect()
    }

    /// Whether a directory may be leased without starving a request.
    fn is_uncontended(&self, cx: &Context, directory: InodeId) -> bool {
        // These wait for all leases in a tree.
        let is_for_tree = |op: &MetaOp| match op {
            MetaOp::Rename { to_parent, .. } => cx.state.is_under_quota(*to_parent),
            op => matches!(op, MetaOp::SetQuota { .. } | MetaOp::SetOwnerQuota { .. }),
        };
        self.contended.get(&directory).is_none_or(|until| cx.now >= *until)
            && !self.excluded.iter().any(|top| cx.state.is_within(*top, directory))
            && !self.waiters.values().any(|(request, _)| is_for_tree(&request.op))
    }

    /// Repeats recalls, and revokes the leases of holders that have ended or ignore them.
    pub fn sweep(&mut self, cx: &Context, log: &mut RaftLog, sessions: &Sessions, hold: &Hold, fx: &mut Effects) {
        let (leases, now) = (cx.state.directory_leases(), cx.now);
        self.contended.retain(|_, until| now < *until);
        self.waiters.retain(|_, (_, arrived)| now.since(*arrived) < WAITER_TIMEOUT);
        self.premature.retain(|_, (_, arrived)| now.since(*arrived) < WAITER_TIMEOUT);
        self.send_recalls(cx, sessions, fx);
        // Batches are dropped during a hold, so a holder can neither renew nor release.
        if hold.is_active(cx) {
            self.held_at = now;
            self.cut_off.retain(|_, is_proposed| *is_proposed);
        }
        let mut awaited = BTreeSet::new();
        for (holder, recall) in self.recalls.iter().filter_map(|(d, recall)| Some((leases.holder_of(*d)?, recall))) {
            awaited.insert(holder);
            if now.since(recall.since.max(self.held_at)) >= RECALL_TOTAL_TIMEOUT {
                self.cut_off.entry(holder).or_insert(false);
            }
        }
        for session in leases.sessions() {
            let is_wanted = awaited.contains(&session) || self.cut_off.contains_key(&session);
            if (cx.is_session_live(session) && !is_wanted)
                || self.busy.contains(&session)
                || self.cut_off.get(&session) == Some(&true)
            {
                continue;
            }
            let (held, extended) = (leases.held_by(session).count(), self.extended.get(&session).copied());
            let held_at = if cx.is_session_live(session) { self.held_at } else { Nanos::ZERO };
            let has_expired = now.since(extended.unwrap_or(cx.leader_since()).max(held_at)) >= LEASE_TERM;
            if held > 0 && !has_expired && cx.rules.revocations_wait_for_expiry {
                continue;
            }
            if log.propose(cx, &Command::RevokeDirectories { session }, OnApply::DirectoriesRevoked { session }) {
                self.cut_off.insert(session, true);
                if held > 0 {
                    coverage_point!("directories.revoked");
                    log.record_event(cx, messages::writeback_lost(session, sessions.description(session), held));
                }
            }
        }
    }

    pub fn on_revoked(&mut self, session: SessionId) {
        self.cut_off.remove(&session);
        self.extended.remove(&session);
    }
}

/// Returns the other session that holds leases and has reserved, but not yet used, an inode number in the request.
fn possible_creator(cx: &Context, request: &OpRequest) -> Option<SessionId> {
    let leases = cx.state.directory_leases();
    if leases.is_empty() {
        return None;
    }
    let named = request.op.named_inodes();
    leases.sessions().filter(|session| *session != request.session).find(|session| {
        let (start, end) = leases.holder(*session).inodes;
        named.iter().any(|ino| (start..end).contains(ino)) && leases.held_by(*session).next().is_some()
    })
}
