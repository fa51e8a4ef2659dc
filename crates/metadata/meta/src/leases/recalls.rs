//! Takes leases back: recalls, returns, revocations and their timeouts.

use super::Leases;
use super::blocked::BLOCKED_RECALL_TIMEOUT;
use super::file::{Recalled, Revoked};
use super::share::Ended;
use crate::context::Context;
use crate::limits::{
    BACKGROUND_RECALLS_MAX, EXAMINED_MAX, GATEWAY_TIMEOUT, RECALL_RESET_TIMEOUT, RECALL_TIMEOUT,
    RECALL_UNCACHED_TIMEOUT, RETRY_INTERVAL, REVOKE_TIMEOUT, REVOKE_UNCACHED_TIMEOUT, STALE_PAGES_TIMEOUT, many_chunks,
};
use crate::log::{OnApply, RaftLog};
use crate::requests::ReturnedLease;
use crate::sessions::Sessions;
use crate::volumes::{is_gateway_of, may_write};
use host::node::Effects;
use marks::{coverage_point, invariant};
use meta_state::{Command, EndSource};
use types::{InodeId, LeaseEpoch, Nanos, SessionId};
use wire::meta::FileEnd;
use wire::share::Sharing;
use wire::{FromMds, LeaseKind};

/// Whether a size report needs a commit. One for a removed file or with nothing new does not.
pub(crate) fn is_news(cx: &Context, end: &FileEnd, source: EndSource) -> bool {
    cx.state.inode(end.ino).is_some() && cx.state.end_may_change_state(end, source)
}

impl Leases {
    /// Recalls the file's write lease at once. Returns false if it has no writer.
    pub fn recall_writer(&mut self, cx: &Context, sessions: &Sessions, ino: InodeId, fx: &mut Effects) -> bool {
        let Some(file) = self.files.get_mut(&ino) else { return false };
        let Some((writer, _)) = file.writer() else { return false };
        file.recall(cx, sessions, ino, writer, fx);
        true
    }

    /// Recalls all leases on a file so that the leader can work on its chunks.
    pub fn recall_all(&mut self, cx: &Context, ino: InodeId) {
        let now = cx.now;
        if let Some(file) = self.files.get_mut(&ino) {
            for (_, held) in file.holders.iter_mut() {
                // The next lease sweep sends the recall.
                held.recalled.get_or_insert(Recalled { sent: Nanos::ZERO, ..Recalled::new(now) });
            }
        }
    }

    /// Records the remaining work that the holder of a recalled lease reports. The leader keeps waiting as long as it
    /// decreases.
    pub fn handle_recall_progress(
        &mut self,
        cx: &Context,
        session: SessionId,
        ino: InodeId,
        epoch: LeaseEpoch,
        left: u64,
    ) {
        let now = cx.now;
        let file = self.files.get_mut(&ino);
        let held = file.and_then(|f| f.holders.get_mut(&session)).filter(|h| h.epoch == epoch);
        if let Some(recall) = held.and_then(|h| h.recalled.as_mut()) {
            recall.record_progress(now, left);
        }
    }

    /// Handles a returned lease. The file size is committed before the lease is released.
    pub fn handle_return(
        &mut self,
        cx: &Context,
        log: &mut RaftLog,
        sessions: &Sessions,
        mut lease: ReturnedLease,
        end: Option<FileEnd>,
        fx: &mut Effects,
    ) {
        if self.held(lease.ino, lease.session, lease.epoch) != Some(LeaseKind::Write) {
            lease.lasts.clear();
        } else if let Some(end) = end.filter(|end| end.ino == lease.ino && is_news(cx, end, EndSource::Holder)) {
            let cmd = Command::SetEnds { ends: vec![end], source: EndSource::Holder, time: cx.wall_time() };
            log.propose(cx, &cmd, OnApply::Return(lease));
            return;
        }
        self.complete_return(cx, sessions, lease, fx);
    }

    /// Releases a returned lease, and acknowledges the return.
    pub fn complete_return(&mut self, cx: &Context, sessions: &Sessions, lease: ReturnedLease, fx: &mut Effects) {
        let ReturnedLease { session, ino, epoch, lasts } = lease;
        if self.file(ino).holders.get(&session).is_some_and(|held| held.epoch <= epoch) {
            let held = self.files.remove_holder(ino, session);
            self.confirmations.remove(ino, session);
            match held.as_ref().is_some_and(|held| held.recalled.is_some()) {
                true => self.openers.insert(ino, session),
                false => self.openers.remove(ino, session),
            }
            if held.is_some_and(|held| held.kind == LeaseKind::Write && held.epoch == epoch) {
                // A lease from an earlier term may have ended long ago without the holder noticing. Its last record
                // numbers cannot be trusted and are fetched from the servers instead.
                coverage_point!("lease.writer-returned");
                let trusted = epoch.term() == cx.term();
                if lasts.len() > EXAMINED_MAX {
                    self.lasts.remove_file(ino);
                }
                for (chunk, last) in lasts.into_iter().take(EXAMINED_MAX) {
                    if trusted { self.set_last_record(ino, chunk, last) } else { self.forget_last_record(ino, chunk) }
                }
            }
        }
        self.end_proxy_leases(cx, ino, session, epoch, Ended::Returned);
        sessions.send(session, FromMds::ReturnOk { ino, epoch }, fx);
    }

    /// Records that `fence` revokes a lease. The lease counts as held until the holder acknowledges the revocation or
    /// all chunks are fenced. `sent` is when the holder was last notified. The holder may still have the file open.
    pub(super) fn record_revocation(
        &mut self,
        ino: InodeId,
        session: SessionId,
        epoch: LeaseEpoch,
        fence: LeaseEpoch,
        (since, sent): (Nanos, Nanos),
    ) {
        invariant!(fence > epoch, "a fence has a higher epoch than the lease that it revokes: inode {ino}");
        invariant!(self.held(ino, session, epoch).is_none(), "a revoked lease is no longer held: inode {ino}");
        self.openers.insert(ino, session);
        let revoked = Revoked { session, epoch, fence, since, sent, min_epoch_proposed: false, fenced_all: false };
        self.file(ino).revoked.push(revoked);
    }

    /// Returns the sessions that have yet to acknowledge a revocation on the file.
    pub fn revoked_sessions(&self, ino: InodeId) -> impl Iterator<Item = SessionId> {
        self.files.get(&ino).into_iter().flat_map(|file| &file.revoked).map(|revoked| revoked.session)
    }

    /// Revokes all leases on a file. Each counts as held until its holder acknowledges or all chunks are fenced.
    pub fn revoke_all(&mut self, cx: &Context, sessions: &Sessions, ino: InodeId, fx: &mut Effects) {
        self.note_holder(ino);
        let holders: Vec<SessionId> = self.file(ino).holders.keys().copied().collect();
        holders.into_iter().for_each(|session| self.revoke(cx, sessions, ino, session, fx));
    }

    /// Revokes one session's lease on a file.
    pub fn revoke(&mut self, cx: &Context, sessions: &Sessions, ino: InodeId, session: SessionId, fx: &mut Effects) {
        let now = cx.now;
        let fence = self.mint();
        let Some(held) = self.files.remove_holder(ino, session) else { return };
        let epoch = held.epoch;
        self.record_revocation(ino, session, epoch, fence, (now, now));
        self.end_proxy_leases(cx, ino, session, epoch, Ended::Revoked);
        self.track_stale_pages(cx, sessions, ino, session);
        if let Some(writer) = held.revoked(session) {
            self.file(ino).last_writer = Some(writer);
            self.lasts.remove_file(ino);
        }
        sessions.send(session, FromMds::Revoke { ino, epoch }, fx);
    }

    /// Records that the kernel of a session that lost this file may serve cached pages until the session acknowledges
    /// or its contact period expires. That period runs from its last message: later requests are answered only after
    /// the revocation.
    pub(super) fn track_stale_pages(&mut self, cx: &Context, sessions: &Sessions, ino: InodeId, session: SessionId) {
        if !cx.state.may_cache(session) {
            return;
        }
        let heard = sessions.get(session).map_or(cx.now, |a| a.last_seen);
        self.file(ino).cached_until.insert(session, heard + STALE_PAGES_TIMEOUT);
    }

    /// Handles a former holder's acknowledgement of a revocation, with the file size that it had reached.
    pub fn handle_revoke_ack(
        &mut self,
        cx: &Context,
        log: &mut RaftLog,
        sessions: &Sessions,
        session: SessionId,
        ino: InodeId,
        epoch: LeaseEpoch,
        end: Option<FileEnd>,
        fx: &mut Effects,
    ) {
        if end.is_some() && cx.state.inode(ino).is_none() {
            sessions.send(session, FromMds::ReturnOk { ino, epoch }, fx);
        } else if let Some(end) = end.filter(|end| end.ino == ino)
            && !self.propose_ends(cx, log, vec![end], Some(session))
        {
            coverage_point!("lease.end-not-proposed");
            return; // The client will retry.
        }
        // The holder issues no more writes, but earlier ones may still be on their way to the servers.
        self.end_proxy_leases(cx, ino, session, epoch, Ended::Fenced);
        let file = self.file(ino);
        file.revoked.retain(|revoked| revoked.session != session || revoked.epoch > epoch);
        if file.revoked.iter().all(|revoked| revoked.session != session) {
            file.cached_until.remove(&session);
        }
        // The session may still count as a holder: it missed a grant, or declared a lease that an earlier leader revoked.
        if file.holders.get(&session).is_some_and(|h| h.epoch <= epoch) {
            let writer = self.files.remove_holder(ino, session).and_then(|h| h.revoked(session));
            let file = self.file(ino);
            file.last_writer = writer.or(file.last_writer);
        }
    }

    /// Commits the revocation of a lease whose holder does not acknowledge it, so that a later leader rejects the
    /// lease.
    fn propose_min_lease_epoch(
        &mut self,
        cx: &Context,
        log: &mut RaftLog,
        ino: InodeId,
        session: SessionId,
        epoch: LeaseEpoch,
    ) {
        if !cx.rules.min_lease_epochs {
            return self.on_min_lease_epoch_applied(cx, ino, session, epoch);
        }
        coverage_point!("lease.min-epoch-raised");
        let min_epoch = LeaseEpoch(epoch.0 + 1);
        let then = OnApply::MinLeaseEpoch { ino, session, epoch };
        let proposed = log.propose(cx, &Command::MinLeaseEpoch { ino, epoch: min_epoch }, then);
        if let Some(revoked) = self.files.get_mut(&ino).and_then(|file| file.revocation(session, epoch)) {
            revoked.min_epoch_proposed = proposed;
        }
    }

    /// Marks all chunks of the file for fencing once the revocation is committed.
    pub fn on_min_lease_epoch_applied(&mut self, cx: &Context, ino: InodeId, session: SessionId, epoch: LeaseEpoch) {
        let Some(file) = self.files.get_mut(&ino) else { return };
        let Some(revoked) = file.revocation(session, epoch) else {
            return;
        };
        revoked.fenced_all = true;
        file.suspects.insert_all(&cx.state, ino);
        self.wake(ino);
    }

    /// Resends recalls and revocations, and escalates those that are overdue. Returns the silent gateways of large volumes. Their
    /// sessions must be ended, because a revocation would have to fence every chunk.
    pub fn sweep(&mut self, cx: &Context, log: &mut RaftLog, sessions: &Sessions, fx: &mut Effects) -> Vec<SessionId> {
        let now = cx.now;
        let (mut revoke, mut silent_gateways) = (vec![], vec![]);
        let is_large = |ino| cx.state.count_chunks(ino).0 as usize > many_chunks(cx.options.turn_budget);
        let mut unacknowledged = vec![];
        let mut blocked = vec![];
        self.files.set_quiet_aside();
        let recalls = self.files.active().flat_map(|(_, file)| file.holders.values()).filter_map(|held| held.recalled);
        let mut outstanding = recalls.filter(|recall| recall.sent != Nanos::ZERO).count();
        self.suspect_files = 0;
        for (ino, file) in self.files.active_mut() {
            self.suspect_files += usize::from(!file.suspects.is_empty());
            let has_waiters = file.has_waiters();
            let (is_blocked, is_wanted_by_leader) = (file.is_blocked(now), file.is_wanted_by_leader());
            let is_shared = file.share.is_some();
            let mut is_postponed = false;
            for (session, held) in file.holders.iter_mut() {
                let Some(recall) = &mut held.recalled else { continue };
                // A session that is not attached is still declaring its leases, or is losing them all.
                let is_paced = recall.sent == Nanos::ZERO && !has_waiters && outstanding >= BACKGROUND_RECALLS_MAX;
                if is_paced || !sessions.is_attached(*session) {
                    (*recall, is_postponed) = (Recalled { sent: Nanos::ZERO, ..Recalled::new(now) }, true);
                    continue;
                }
                outstanding += usize::from(recall.sent == Nanos::ZERO);
                let reset = !sessions.is_connected(*session);
                let timeout = match recall.has_replied() {
                    _ if reset => RECALL_RESET_TIMEOUT,
                    false if !cx.state.may_cache(*session) => RECALL_UNCACHED_TIMEOUT,
                    _ => RECALL_TIMEOUT,
                };
                if recall.sent == Nanos::ZERO {
                    recall.last_reply = now;
                }
                if is_blocked && held.kind == LeaseKind::Write && recall.has_replied() {
                    let is_displaced = !may_write(cx, ino, *session);
                    let is_former_proxy = !is_shared && sessions.sharing(*session) == Sharing::WriteProxy;
                    let must_yield = is_wanted_by_leader || is_displaced || is_former_proxy;
                    if must_yield && now.since(recall.since) >= BLOCKED_RECALL_TIMEOUT {
                        blocked.push(ino);
                    }
                    recall.excuse(now);
                }
                let is_costly =
                    now.since(recall.last_reply) >= timeout && is_large(ino) && is_gateway_of(&cx.state, ino, *session);
                let reset_at = sessions.get(*session).and_then(|client| client.reset).unwrap_or_default();
                if is_costly && now.since(recall.last_reply.max(reset_at)) >= GATEWAY_TIMEOUT {
                    silent_gateways.push(*session);
                } else if recall.is_overdue(now, if is_costly { Nanos::NEVER } else { timeout }) {
                    coverage_point!("lease.recall-ignored");
                    log.note(format!("session {session} did not return its lease on inode {ino} in time; revoking it"));
                    revoke.push(ino);
                } else if now.since(recall.sent) >= RETRY_INTERVAL {
                    recall.sent = now;
                    sessions.send(*session, FromMds::Recall { ino, epoch: held.epoch, keep: LeaseKind::None }, fx);
                }
            }
            for revoked in &mut file.revoked {
                if now.since(revoked.sent) >= RETRY_INTERVAL {
                    revoked.sent = now;
                    sessions.send(revoked.session, FromMds::Revoke { ino, epoch: revoked.epoch }, fx);
                }
                // No acknowledgement can arrive over a broken connection, and the recall has already waited for a
                // reconnect.
                let reset = !sessions.is_connected(revoked.session);
                let timeout = match cx.state.may_cache(revoked.session) {
                    _ if reset => Nanos::ZERO,
                    true => REVOKE_TIMEOUT,
                    false => REVOKE_UNCACHED_TIMEOUT,
                };
                if !revoked.min_epoch_proposed && now.since(revoked.since) >= timeout {
                    unacknowledged.push((ino, revoked.session, revoked.epoch));
                }
            }
            let caching = file.cached_until.len();
            file.cached_until.retain(|_, until| now < *until);
            if file.cached_until.len() < caching {
                self.dirty.insert(ino);
            }
            if has_waiters || (!file.suspects.is_empty() && !is_postponed) || file.end_query.is_some() {
                self.dirty.insert(ino);
            }
        }

        self.confirmations.expire(now);
        for (ino, session, epoch) in unacknowledged {
            self.propose_min_lease_epoch(cx, log, ino, session, epoch);
        }
        for ino in blocked {
            coverage_point!("lease.taken-while-blocked");
            self.revoke_all(cx, sessions, ino, fx);
            self.put_layout_changes_first(ino);
        }
        for ino in revoke {
            if let Some(file) = self.files.get_mut(&ino) {
                file.suspects.insert_all(&cx.state, ino);
            }
            self.revoke_all(cx, sessions, ino, fx);
        }
        silent_gateways
    }
}
