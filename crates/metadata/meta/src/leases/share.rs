//! Shared writing (mode S). When a write lease moves back and forth between sessions that support sharing, the leader
//! directs them to one client, the write proxy, which holds the lease and writes on their behalf. This is a performance
//! optimization; the proxy's ordinary write lease keeps the replicas consistent.
//!
//! One rule matters for safety: operations of a blocked session must not execute after those of the session that
//! acquires its locks. Each operation therefore names a share, which the leader assigned to the shared writer. Before a
//! session is blocked, the proxy leases of all its shares are recalled.

use super::Leases;
use super::file::FileLease;
use crate::context::Context;
use crate::limits::RETRY_INTERVAL;
use crate::log::{OnApply, RaftLog};
use crate::requests::OpRequest;
use crate::servers::ChunkServers;
use crate::sessions::Sessions;
use host::node::Effects;
use marks::coverage_point;
use meta_state::{Command, EndSource};
use std::collections::BTreeSet;
use types::{Incarnation, InodeId, LeaseEpoch, Nanos, SessionId};
use wire::meta::FileEnd;
use wire::share::Sharing;
use wire::{FromMds, LeaseKind};

/// Number of write conflicts in quick succession after which a file is shared.
const CONFLICT_THRESHOLD: u32 = 4;
/// Maximum gap between conflicts that count as consecutive.
const CONFLICT_GAP_MAX: Nanos = Nanos::from_millis(500);
/// Maximum number of shared writers per file, since replicas remember the operations of only that many. With more, the
/// sessions take turns.
const SHARED_WRITERS_MAX: usize = 16;

/// A period during which one write proxy writes a file for a set of shared writers.
#[derive(Clone, Debug)]
pub(super) struct Share {
    pub epoch: LeaseEpoch,
    proxy: Incarnation,
    addr: String,
    writers: BTreeSet<SessionId>,
}

/// A lease held by a write proxy.
#[derive(Clone, Debug)]
pub(super) struct ProxyLease {
    session: SessionId,
    epoch: LeaseEpoch,
    share: LeaseEpoch,
    /// The sessions whose operations the proxy may execute.
    writers: BTreeSet<SessionId>,
    /// True if the lease was revoked.
    revoked: bool,
}

/// A size query sent to the write proxy, with the client queries that are waiting for its reply.
#[derive(Clone, Debug)]
pub(super) struct EndQuery {
    number: u64,
    epoch: LeaseEpoch,
    sent: Nanos,
    reads: Vec<OpRequest>,
}

/// How a lease ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Ended {
    /// The holder returned it.
    Returned,
    /// It was revoked. The holder will acknowledge that, or its chunks will be fenced.
    Revoked,
    /// Its session was fenced, or the holder confirmed that it issues no more writes.
    Fenced,
}

/// Counts recent write conflicts on a file.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Contention {
    count: u32,
    last: Nanos,
}

impl Contention {
    /// Records a request for a file that another session is writing. Returns true if the file should be shared.
    fn record_conflict(&mut self, now: Nanos) -> bool {
        if now.since(self.last) > CONFLICT_GAP_MAX {
            self.count = 0;
        }
        self.last = now;
        self.count += 1;
        self.count >= CONFLICT_THRESHOLD
    }
}

/// How a lease request is routed.
pub(crate) enum Route {
    /// Handle it as an ordinary request for this kind of lease.
    Lease(LeaseKind),
    /// The session has already received a `Shared` reply.
    Redirected,
}

impl FileLease {
    /// Requeues the queries that were waiting for a proxy that no longer writes the file.
    fn requeue_end_query(&mut self) {
        if let Some(query) = self.end_query.take() {
            self.stats.extend(query.reads);
        }
    }

    /// Returns the share epoch for a grant, which is `NONE` unless the session is the file's write proxy.
    pub(super) fn share_of(&self, sessions: &Sessions, session: SessionId) -> LeaseEpoch {
        let is_proxy = |share: &&Share| sessions.get(session).is_some_and(|client| client.incarnation == share.proxy);
        self.share.as_ref().filter(is_proxy).map_or(LeaseEpoch::NONE, |share| share.epoch)
    }

    /// Returns true if the session is a write proxy but is not, or no longer, assigned to this file.
    pub(super) fn is_unassigned_proxy(&self, sessions: &Sessions, session: SessionId) -> bool {
        sessions.sharing(session) == Sharing::WriteProxy && self.share_of(sessions, session) == LeaseEpoch::NONE
    }

    /// Tracks a new lease if it is granted for the file's `share`.
    pub(super) fn track_proxy_lease(&mut self, session: SessionId, epoch: LeaseEpoch, share: LeaseEpoch) {
        if let Some(Share { writers, .. }) = self.share.as_ref().filter(|current| current.epoch == share) {
            self.proxy_leases.push(ProxyLease { session, epoch, share, writers: writers.clone(), revoked: false });
        }
    }
}

/// Tells a write proxy that the file is not shared.
pub(super) fn send_not_shared(cx: &Context, sessions: &Sessions, ino: InodeId, session: SessionId, fx: &mut Effects) {
    let Some(proxy) = sessions.get(session).map(|a| a.incarnation) else { return };
    let newest_chunk = cx.state.newest_chunk();
    let Some(meta_state::InodeView { attr, layout, .. }) = cx.state.inode(ino) else { return };
    let message =
        FromMds::Shared { ino, share: LeaseEpoch::NONE, proxy, addr: String::new(), attr, layout, newest_chunk };
    sessions.send(session, message, fx);
}

impl Leases {
    fn share(&self, ino: InodeId) -> Option<&Share> {
        self.files.get(&ino)?.share.as_ref()
    }

    /// Routes a lease request for a file that is shared or should become shared.
    pub fn route_request(
        &mut self,
        cx: &Context,
        servers: &ChunkServers,
        sessions: &Sessions,
        ino: InodeId,
        session: SessionId,
        want: LeaseKind,
        fx: &mut Effects,
    ) -> Route {
        let proxy = self.share(ino).and_then(|share| sessions.of_client(share.proxy));
        if proxy.is_some_and(|proxy| proxy.reset.is_some() || proxy.dead) {
            coverage_point!("share.proxy-left");
            self.end_share(cx, sessions, ino, fx);
        }
        let shared = self.share(ino).is_some();
        let plain = if want == LeaseKind::Shared { LeaseKind::Write } else { want };
        match (sessions.sharing(session), want) {
            (Sharing::WriteProxy, _) if self.is(ino, |file| !file.is_unassigned_proxy(sessions, session)) => {
                Route::Lease(plain)
            }
            (Sharing::WriteProxy, _) => {
                coverage_point!("share.none-for-proxy");
                send_not_shared(cx, sessions, ino, session, fx);
                Route::Redirected
            }
            (Sharing::SharedWriter, LeaseKind::Shared | LeaseKind::Read) if shared => {
                self.join_share(cx, sessions, ino, session, plain, fx)
            }
            (Sharing::SharedWriter, LeaseKind::Shared)
                if !crate::volumes::attachments::is_exclusive(&cx.state, ino)
                    && self.detect_contention(cx, sessions, ino, session)
                    && self.begin_share(cx, servers, ino) =>
            {
                self.join_share(cx, sessions, ino, session, plain, fx)
            }
            _ => {
                if shared {
                    coverage_point!("share.ended-for-another");
                    self.end_share(cx, sessions, ino, fx);
                }
                Route::Lease(plain)
            }
        }
    }

    /// Records a conflict if another shared writer holds the write lease. Returns true if conflicts are frequent.
    fn detect_contention(&mut self, cx: &Context, sessions: &Sessions, ino: InodeId, session: SessionId) -> bool {
        let now = cx.now;
        let Some(file) = self.files.get_mut(&ino) else { return false };
        let Some((writer, _)) = file.writer().filter(|(s, _)| *s != session) else { return false };
        sessions.sharing(writer) == Sharing::SharedWriter && file.contention.record_conflict(now)
    }

    /// Starts a share and chooses its write proxy, preferably on a server of the first chunk to save a network hop.
    /// Returns false if no proxy is available.
    fn begin_share(&mut self, cx: &Context, servers: &ChunkServers, ino: InodeId) -> bool {
        let members = cx.state.all_chunks(ino).next().map(|(.., record)| record.view.members).unwrap_or_default();
        let proxy_of =
            |cs| servers.get(cs).filter(|s| s.is_running(cx.now) && s.proxy.0.is_some()).map(|s| s.proxy.clone());
        let Some((proxy, addr)) = members.iter().map(|member| member.cs).chain(servers.ids()).find_map(proxy_of) else {
            return false;
        };
        coverage_point!("share.begun");
        let epoch = self.mint();
        let file = self.file(ino);
        file.share = Some(Share { epoch, proxy, addr, writers: BTreeSet::new() });
        true
    }

    fn join_share(
        &mut self,
        cx: &Context,
        sessions: &Sessions,
        ino: InodeId,
        session: SessionId,
        plain: LeaseKind,
        fx: &mut Effects,
    ) -> Route {
        let newest_chunk = cx.state.newest_chunk();
        let file = self.file(ino);
        let Some(share) = &mut file.share else { return Route::Lease(plain) };
        if share.writers.len() >= SHARED_WRITERS_MAX && !share.writers.contains(&session) {
            coverage_point!("share.too-many");
            self.end_share(cx, sessions, ino, fx);
            return Route::Lease(plain);
        }
        share.writers.insert(session);
        for lease in file.proxy_leases.iter_mut().filter(|lease| lease.share == share.epoch) {
            lease.writers.insert(session);
        }
        let Some(meta_state::InodeView { attr, layout, .. }) = cx.state.inode(ino) else { return Route::Redirected };
        let (proxy, addr) = (share.proxy, share.addr.clone());
        let message = FromMds::Shared { ino, share: share.epoch, proxy, addr, attr, layout, newest_chunk };
        file.queue.retain(|w| w.session != session);
        sessions.send(session, message, fx);
        Route::Redirected
    }

    /// Ends the share and recalls the proxy's lease. Later requests get ordinary leases.
    pub(super) fn end_share(&mut self, cx: &Context, sessions: &Sessions, ino: InodeId, fx: &mut Effects) {
        let Some(file) = self.files.get_mut(&ino) else { return };
        let Some(share) = file.share.take() else { return };
        self.dirty.insert(ino);
        file.contention = Contention::default();
        let Some(proxy) = sessions.session_of(share.proxy) else { return };
        if file.holders.contains_key(&proxy) {
            file.recall(cx, sessions, ino, proxy, fx);
        } else {
            file.queue.retain(|w| w.session != proxy);
            send_not_shared(cx, sessions, ino, proxy, fx);
        }
    }

    /// Asks a write proxy or a blocked writer for the file size, without a recall. Returns false if neither holds the file.
    pub fn query_proxy_end(&mut self, cx: &Context, sessions: &Sessions, ino: InodeId, fx: &mut Effects) -> bool {
        let now = cx.now;
        let keeps_lease = |writer: SessionId| {
            sessions.sharing(writer) == Sharing::WriteProxy || self.is(ino, |file| file.is_blocked(now))
        };
        let Some((session, epoch)) = self.writer(ino).filter(|(writer, _)| keeps_lease(*writer)) else {
            if let Some(file) = self.files.get_mut(&ino) {
                file.requeue_end_query();
            }
            return false;
        };
        let Some(file) = self.files.get_mut(&ino) else { return false };
        let query = match &mut file.end_query {
            Some(query) => query,
            None if file.stats.is_empty() => return true,
            none => {
                self.end_queries += 1;
                let (number, reads) = (self.end_queries, std::mem::take(&mut file.stats));
                none.insert(EndQuery { number, epoch, sent: Nanos::ZERO, reads })
            }
        };
        if query.epoch == epoch && (query.sent == Nanos::ZERO || now.since(query.sent) >= RETRY_INTERVAL) {
            query.sent = now;
            let message = FromMds::QueryFileEnd { ino, epoch, number: query.number };
            sessions.send(session, message, fx);
        }
        true
    }

    /// Commits the size that the write proxy reported, and then replies to the queries that preceded the request.
    pub fn handle_end_reply(&mut self, cx: &Context, log: &mut RaftLog, session: SessionId, number: u64, end: FileEnd) {
        let Some(file) = self.files.get_mut(&end.ino) else { return };
        let holds = file.holders.get(&session).is_some_and(|h| h.epoch == end.epoch);
        let Some(query) = file.end_query.take_if(|query| holds && query.number == number && query.epoch == end.epoch)
        else {
            return;
        };
        coverage_point!("share.end-reported");
        let (reads, time) = (query.reads, cx.wall_time());
        let cmd = Command::SetEnds { ends: vec![end], source: EndSource::Holder, time };
        log.propose(cx, &cmd, OnApply::ProxyEnd(reads));
    }

    /// Records that a lease has ended, along with all earlier leases of that session on the file.
    pub(super) fn end_proxy_leases(
        &mut self,
        cx: &Context,
        ino: InodeId,
        session: SessionId,
        epoch: LeaseEpoch,
        how: Ended,
    ) {
        let Some(file) = self.files.get_mut(&ino) else { return };
        let has_ended = |s: &ProxyLease| s.session == session && s.epoch <= epoch;
        let shares: BTreeSet<LeaseEpoch> = file.proxy_leases.iter().filter(|s| has_ended(s)).map(|s| s.share).collect();
        if shares.is_empty() {
            return;
        }
        file.requeue_end_query();
        if file.share.as_ref().is_some_and(|s| shares.contains(&s.epoch)) {
            file.share = None;
            file.contention = Contention::default();
        }
        if how == Ended::Returned {
            file.proxy_leases.retain(|s| !has_ended(s));
            return;
        }
        file.proxy_leases.iter_mut().filter(|s| has_ended(s)).for_each(|s| s.revoked = true);
        if how == Ended::Fenced {
            // Only a takeover of the chunks guarantees that no more writes arrive. Start it now, because the file may
            // have no waiters.
            file.suspects.insert_all(&cx.state, ino);
            self.wake(ino);
        }
    }

    /// Ends the shares of a session that is about to be blocked, so that no proxy executes its operations afterwards.
    /// Returns true if the block has to wait.
    pub fn end_shares_of(&mut self, cx: &Context, sessions: &Sessions, session: SessionId, fx: &mut Effects) -> bool {
        if !cx.rules.shares_end_before_writers {
            return false;
        }
        let shares = |file: &FileLease| file.share.as_ref().is_some_and(|s| s.writers.contains(&session));
        let ended: Vec<InodeId> = self.files.active().filter(|(_, file)| shares(file)).map(|(ino, _)| ino).collect();
        for ino in ended {
            coverage_point!("share.ended-for-the-dead");
            self.end_share(cx, sessions, ino, fx);
        }
        self.files.active().flat_map(|(_, file)| &file.proxy_leases).any(|s| s.writers.contains(&session))
    }

    /// Removes revoked proxy leases once each chunk of their file has been taken over, or its takeover has fenced all members that
    /// it can reach. No client can use such a chunk before its members are known to agree.
    pub fn sweep_shares(&mut self, is_taking_over: impl Fn(InodeId) -> bool) {
        let taken = |file: &FileLease| file.proxy_leases.iter().any(|s| s.revoked);
        let files: Vec<InodeId> = self.files.active().filter(|(_, file)| taken(file)).map(|(ino, _)| ino).collect();
        for ino in files {
            let busy = self.has_pending_update(ino) || is_taking_over(ino);
            let Some(file) = self.files.get_mut(&ino) else { continue };
            let open = |s: &ProxyLease| {
                file.revoked.iter().any(|d| (d.session, d.epoch) == (s.session, s.epoch) && !d.fenced_all)
            };
            let has_ended = |s: &ProxyLease| s.revoked && !busy && file.suspects.is_empty() && !open(s);
            let left: Vec<ProxyLease> = file.proxy_leases.iter().filter(|s| !has_ended(s)).cloned().collect();
            file.proxy_leases = left;
            self.wake(ino);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_conflicts_in_quick_succession_count() {
        let mut t = Contention::default();
        let ms = Nanos::from_millis;
        assert!(!t.record_conflict(ms(1000)) && !t.record_conflict(ms(1400)) && !t.record_conflict(ms(1800)));
        assert!(t.record_conflict(ms(2200)));
        assert!(!t.record_conflict(ms(2800)), "a pause resets the count");
    }
}
