//! Shared writing (mode S). When a write lease moves back and forth between sessions that support sharing, the leader
//! directs them to one client, the write proxy, which holds the lease and writes on their behalf. This is a performance
//! optimization; the proxy's ordinary write lease keeps the replicas consistent.
//!
//! One rule matters for safety: operations of a blocked session must not execute after those of the session that
//! acquires its locks. Each operation therefore names a share, which the leader assigned to the shared writer. Before a
//! session is blocked, the proxy leases of all its shares are recalled.

use crate::leader::{Attached, FileLease};
use crate::limits::RETRY_INTERVAL;
use crate::propose::{OnApply, PendingRead};
use crate::{MetaServer, lease};
use host::node::Effects;
use marks::mark;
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
pub(crate) struct Share {
    pub epoch: LeaseEpoch,
    proxy: Incarnation,
    addr: String,
    writers: BTreeSet<SessionId>,
}

/// A lease held by a write proxy.
#[derive(Clone, Debug)]
pub(crate) struct ProxyLease {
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
pub(crate) struct EndQuery {
    number: u64,
    epoch: LeaseEpoch,
    sent: Nanos,
    reads: Vec<PendingRead>,
}

/// How a lease ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Ended {
    /// The holder returned it.
    Returned,
    /// It was revoked. The holder will acknowledge that, or its chunks will be fenced.
    Revoked,
    /// Its session was fenced, or the holder confirmed that it issues no more writes.
    Fenced,
}

/// Counts recent write conflicts on a file.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Contention {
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
        if let Some(t) = self.end_query.take() {
            self.stats.extend(t.reads);
        }
    }
}

impl MetaServer {
    fn share(&self, ino: InodeId) -> Option<&Share> {
        self.leader.as_ref().and_then(|l| l.files.get(&ino)).and_then(|f| f.share.as_ref())
    }
    fn attached(&self, session: SessionId) -> Option<&Attached> {
        self.leader.as_ref().and_then(|l| l.attached.get(&session))
    }
    pub(crate) fn sharing(&self, session: SessionId) -> Sharing {
        self.attached(session).map_or(Sharing::No, |a| a.sharing)
    }

    /// Routes a lease request for a file that is shared or should become shared.
    pub(crate) fn route_lease_request(
        &mut self,
        ino: InodeId,
        session: SessionId,
        want: LeaseKind,
        fx: &mut Effects,
    ) -> Route {
        if self.is_proxy_lost(ino) {
            mark!("share.proxy-left");
            self.end_share(ino, fx);
        }
        let shared = self.share(ino).is_some();
        let plain = if want == LeaseKind::Shared { LeaseKind::Write } else { want };
        match (self.sharing(session), want) {
            (Sharing::WriteProxy, _) if self.is_proxy_of(ino, session) => Route::Lease(plain),
            (Sharing::WriteProxy, _) => {
                mark!("share.none-for-proxy");
                self.send_not_shared(ino, session, fx);
                Route::Redirected
            }
            (Sharing::SharedWriter, LeaseKind::Shared | LeaseKind::Read) if shared => {
                self.join_share(ino, session, plain, fx)
            }
            (Sharing::SharedWriter, LeaseKind::Shared)
                if self.detect_contention(ino, session) && self.begin_share(ino) =>
            {
                self.join_share(ino, session, plain, fx)
            }
            _ => {
                if shared {
                    mark!("share.ended-for-another");
                    self.end_share(ino, fx);
                }
                Route::Lease(plain)
            }
        }
    }
    /// Returns true if the file is shared and its write proxy is disconnected or dead.
    fn is_proxy_lost(&self, ino: InodeId) -> bool {
        let Some(l) = &self.leader else { return false };
        let Some(s) = self.share(ino) else { return false };
        let session = l.nodes.get(&s.proxy).and_then(|x| l.attached.get(x));
        session.is_some_and(|a| a.reset.is_some() || a.dead)
    }
    /// Returns true if the session is the write proxy of the file's share.
    fn is_proxy_of(&self, ino: InodeId, session: SessionId) -> bool {
        self.share(ino).is_some_and(|s| self.attached(session).is_some_and(|a| a.incarnation == s.proxy))
    }
    /// Returns the share epoch for a grant, which is `NONE` unless the session is the file's write proxy.
    pub(crate) fn share_of(&self, ino: InodeId, session: SessionId) -> LeaseEpoch {
        self.share(ino).filter(|_| self.is_proxy_of(ino, session)).map_or(LeaseEpoch::NONE, |s| s.epoch)
    }
    /// Returns true if the session is a write proxy but is not, or no longer, assigned to this file.
    pub(crate) fn is_unassigned_proxy(&self, ino: InodeId, session: SessionId) -> bool {
        self.sharing(session) == Sharing::WriteProxy && !self.is_proxy_of(ino, session)
    }
    pub(crate) fn send_not_shared(&self, ino: InodeId, session: SessionId, fx: &mut Effects) {
        let Some(proxy) = self.attached(session).map(|a| a.incarnation) else { return };
        let newest_chunk = self.state.newest_chunk();
        let Some(meta_state::InodeView { attr, layout, .. }) = self.state.inode(ino) else { return };
        let m =
            FromMds::Shared { ino, share: LeaseEpoch::NONE, proxy, addr: String::new(), attr, layout, newest_chunk };
        self.send_session(session, m, fx);
    }

    /// Records a conflict if another shared writer holds the write lease. Returns true if conflicts are frequent.
    fn detect_contention(&mut self, ino: InodeId, session: SessionId) -> bool {
        let now = self.now;
        let Some(l) = &mut self.leader else { return false };
        let Some(f) = l.files.get_mut(&ino) else { return false };
        let Some((writer, _)) = f.writer().filter(|(s, _)| *s != session) else { return false };
        l.attached.get(&writer).is_some_and(|a| a.sharing == Sharing::SharedWriter) && f.contention.record_conflict(now)
    }
    /// Starts a share and chooses its write proxy, preferably on a server of the first chunk to save a network hop.
    /// Returns false if no proxy is available.
    fn begin_share(&mut self, ino: InodeId) -> bool {
        let now = self.now;
        let view = self.state.all_chunks(ino).next().and_then(|(_, c, _)| self.state.chunk(c)).map(|r| r.view.clone());
        let members = view.iter().flat_map(|v| &v.members).map(|m| m.cs);
        let any = self.servers.keys().copied();
        let serves = |cs: &types::CsId| {
            let s = self.servers.get(cs)?;
            (s.registered && !s.is_dead(now) && s.proxy.0.is_some()).then(|| s.proxy.clone())
        };
        let Some((proxy, addr)) = members.chain(any).find_map(|cs| serves(&cs)) else { return false };
        let Some(l) = &mut self.leader else { return false };
        mark!("share.begun");
        let epoch = l.mint();
        let f = l.file(ino);
        f.share = Some(Share { epoch, proxy, addr, writers: BTreeSet::new() });
        true
    }
    fn join_share(&mut self, ino: InodeId, session: SessionId, plain: LeaseKind, fx: &mut Effects) -> Route {
        let newest_chunk = self.state.newest_chunk();
        let Some(l) = &mut self.leader else { return Route::Lease(plain) };
        let f = l.file(ino);
        let Some(s) = &mut f.share else { return Route::Lease(plain) };
        if s.writers.len() >= SHARED_WRITERS_MAX && !s.writers.contains(&session) {
            mark!("share.too-many");
            self.end_share(ino, fx);
            return Route::Lease(plain);
        }
        s.writers.insert(session);
        let epoch = s.epoch;
        f.proxy_leases.iter_mut().filter(|x| x.share == epoch).for_each(|x| {
            x.writers.insert(session);
        });
        let Some(meta_state::InodeView { attr, layout, .. }) = self.state.inode(ino) else { return Route::Redirected };
        let m =
            FromMds::Shared { ino, share: s.epoch, proxy: s.proxy, addr: s.addr.clone(), attr, layout, newest_chunk };
        f.queue.retain(|w| w.session != session);
        self.send_session(session, m, fx);
        Route::Redirected
    }

    /// Ends the share and recalls the proxy's lease. Later requests get ordinary leases.
    pub(crate) fn end_share(&mut self, ino: InodeId, fx: &mut Effects) {
        let now = self.now;
        let Some(l) = &mut self.leader else { return };
        let Some(f) = l.files.get_mut(&ino) else { return };
        let Some(s) = f.share.take() else { return };
        l.dirty.insert(ino);
        f.contention = Contention::default();
        let Some(proxy) = l.nodes.get(&s.proxy).copied() else { return };
        if f.holders.contains_key(&proxy) {
            lease::recall(f, &[proxy], now, ino, fx, &l.attached);
        } else {
            f.queue.retain(|w| w.session != proxy);
            self.send_not_shared(ino, proxy, fx);
        }
    }
    /// Asks the write proxy for the file size, without recalling its lease. Returns false if no proxy holds the file.
    pub(crate) fn query_proxy_end(&mut self, ino: InodeId, fx: &mut Effects) -> bool {
        let now = self.now;
        let writer = self.leader.as_ref().and_then(|l| l.files.get(&ino)).and_then(|f| f.writer());
        let Some((session, epoch)) = writer.filter(|(s, _)| self.sharing(*s) == Sharing::WriteProxy) else {
            if let Some(f) = self.leader.as_mut().and_then(|l| l.files.get_mut(&ino)) {
                f.requeue_end_query();
            }
            return false;
        };
        let Some(l) = &mut self.leader else { return false };
        let Some(f) = l.files.get_mut(&ino) else { return false };
        let t = match &mut f.end_query {
            Some(t) => t,
            None if f.stats.is_empty() => return true,
            none => {
                l.end_queries += 1;
                let (number, reads) = (l.end_queries, std::mem::take(&mut f.stats));
                none.insert(EndQuery { number, epoch, sent: Nanos::ZERO, reads })
            }
        };
        if t.epoch == epoch && (t.sent == Nanos::ZERO || now.since(t.sent) >= RETRY_INTERVAL) {
            t.sent = now;
            let m = FromMds::QueryFileEnd { ino, epoch, number: t.number };
            self.send_session(session, m, fx);
        }
        true
    }
    /// Commits the size that the write proxy reported, and then replies to the queries that preceded the request.
    pub(crate) fn handle_end_reply(&mut self, session: SessionId, number: u64, end: FileEnd) {
        let Some(f) = self.leader.as_mut().and_then(|l| l.files.get_mut(&end.ino)) else { return };
        let holds = f.holders.get(&session).is_some_and(|h| h.epoch == end.epoch);
        let Some(t) = f.end_query.take_if(|t| holds && t.number == number && t.epoch == end.epoch) else { return };
        mark!("share.end-reported");
        let (reads, time) = (t.reads, self.wall_time());
        let cmd = Command::SetEnds { ends: vec![end], source: EndSource::Holder, time };
        self.propose(&cmd, OnApply::ProxyEnd(reads));
    }

    /// Tracks a new lease if it was granted to the file's write proxy.
    pub(crate) fn track_proxy_lease(&mut self, ino: InodeId, session: SessionId, epoch: LeaseEpoch) {
        let Some(f) = self.leader.as_mut().and_then(|l| l.files.get_mut(&ino)) else { return };
        let share = f.holders.get(&session).map_or(LeaseEpoch::NONE, |h| h.share);
        if let Some(s) = f.share.as_ref().filter(|s| s.epoch == share) {
            f.proxy_leases.push(ProxyLease { session, epoch, share, writers: s.writers.clone(), revoked: false });
        }
    }
    /// Records that a lease has ended, along with all earlier leases of that session on the file.
    pub(crate) fn end_proxy_leases(&mut self, ino: InodeId, session: SessionId, epoch: LeaseEpoch, how: Ended) {
        let Some(l) = &mut self.leader else { return };
        let Some(f) = l.files.get_mut(&ino) else { return };
        let over = |s: &ProxyLease| s.session == session && s.epoch <= epoch;
        let shares: BTreeSet<LeaseEpoch> = f.proxy_leases.iter().filter(|s| over(s)).map(|s| s.share).collect();
        if shares.is_empty() {
            return;
        }
        f.requeue_end_query();
        if f.share.as_ref().is_some_and(|s| shares.contains(&s.epoch)) {
            f.share = None;
            f.contention = Contention::default();
        }
        if how == Ended::Returned {
            f.proxy_leases.retain(|s| !over(s));
            return;
        }
        f.proxy_leases.iter_mut().filter(|s| over(s)).for_each(|s| s.revoked = true);
        if how == Ended::Fenced {
            // Only a takeover of the chunks guarantees that no more writes arrive. Start it now, because the file may
            // have no waiters.
            f.suspects.insert_all(&self.state, ino);
            l.dirty.insert(ino);
        }
    }

    /// Ends the shares of a session that is about to be blocked, so that no proxy executes its operations afterwards.
    /// Returns true if the block has to wait.
    pub(crate) fn end_shares_of(&mut self, session: SessionId, fx: &mut Effects) -> bool {
        if !self.cfg.rules.shares_end_before_writers {
            return false;
        }
        let Some(l) = &mut self.leader else { return false };
        let shares = |f: &FileLease| f.share.as_ref().is_some_and(|s| s.writers.contains(&session));
        let ended: Vec<InodeId> = l.files.active().filter(|(_, f)| shares(f)).map(|(ino, _)| ino).collect();
        for ino in ended {
            mark!("share.ended-for-the-dead");
            self.end_share(ino, fx);
        }
        let Some(l) = &self.leader else { return false };
        l.files.active().flat_map(|(_, f)| &f.proxy_leases).any(|s| s.writers.contains(&session))
    }
    /// Removes revoked proxy leases once all chunks of their file have been taken over.
    pub(crate) fn sweep_shares(&mut self) {
        let Some(l) = &mut self.leader else { return };
        let taken = |f: &FileLease| f.proxy_leases.iter().any(|s| s.revoked);
        let files: Vec<InodeId> = l.files.active().filter(|(_, f)| taken(f)).map(|(ino, _)| ino).collect();
        for ino in files {
            let busy = l.is_busy_or_queued(ino);
            let Some(f) = l.files.get_mut(&ino) else { continue };
            let open = |s: &ProxyLease| {
                f.revoked.iter().any(|d| (d.session, d.epoch) == (s.session, s.epoch) && !d.fenced_all)
            };
            let over = |s: &ProxyLease| s.revoked && !busy && f.suspects.is_empty() && !open(s);
            let left: Vec<ProxyLease> = f.proxy_leases.iter().filter(|s| !over(s)).cloned().collect();
            f.proxy_leases = left;
            l.dirty.insert(ino);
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
