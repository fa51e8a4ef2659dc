//! Takes the parts of a file through the events in the life of its lease: grant, recall, return and revocation.

use super::FileHandler;
use crate::durability::FlushNotice;
use crate::lease::{GrantKind, Recalled};
use crate::op::ClientError;
use host::node::Effects;
use marks::{coverage_point, invariant};
use types::LeaseEpoch;
use wire::details::LeaseTerms;
use wire::meta::Grant;
use wire::names::MetaError;
use wire::{LeaseKind, ToMds};

/// Why a lease ends.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Ending {
    Upgraded,
    Returned,
    Lost,
}

impl FileHandler<'_> {
    pub(super) fn on_grant(&mut self, mut grant: Grant, terms: LeaseTerms, fx: &mut Effects) {
        let kind = self.file.lease.classify(&grant, self.env.rules());
        match kind {
            GrantKind::Stale => return,
            GrantKind::Ended => {
                coverage_point!("client.grant-too-late");
                self.file.lease.end_request(); // This was the reply to it.
                self.confirm_revocation(grant.epoch, fx);
                return self.resume();
            }
            GrantKind::New => {}
            GrantKind::Upgrade => {
                coverage_point!("client.upgraded");
                self.end_lease(Ending::Upgraded);
            }
            GrantKind::AfterLoss => {
                coverage_point!("client.grant-while-held");
                self.lose_lease(ClientError::LeaseLost);
            }
        }
        self.share().leave();
        let file = &mut *self.file;
        file.lease.accept(&grant, terms, self.env);
        if self.session.is_detaching() {
            file.lease.close(); // A revoked writer gets its lease back without requesting it.
        }
        file.pages.on_lease_changed();
        file.chunks.set_layout(grant.layout);
        file.unflushed.on_grant(std::mem::take(&mut grant.losses));
        let is_seamless = file.lease.is_continued() || kind == GrantKind::Upgrade;
        self.writer().on_grant(&grant, is_seamless);
        if self.env.config().is_write_proxy() {
            self.reject_stale_requests();
        }
        self.data.writes.observe_quotas(terms.into(), self.env.now());
        let needs_ops = self.needs_applied_ops();
        self.with_unflushed(|chunks, unflushed| chunks.install(grant.chunks, needs_ops, unflushed));
        self.writer().resolve_in_doubt();
        self.data.schedule.notify(grant.ino, FlushNotice::Granted);
        self.resume();
    }
    /// Such a grant is never accepted. The leader repeats a lease that the client has declared to it, which a former leader
    /// may have ended since. It grants no other until it knows.
    pub(super) fn on_grant_of_earlier_term(&mut self, epoch: LeaseEpoch, fx: &mut Effects) {
        if self.file.lease.epoch().is_none() && self.file.pages.revoke_after_fence(&self.file.lease, epoch, self.env) {
            self.confirm_revocation(epoch, fx);
        }
    }
    /// Fails all operations that wait for a file that cannot be opened. Flushes have nothing left to do for it.
    pub fn on_open_failed(&mut self, error: MetaError) {
        self.fail_queued(ClientError::Meta(error));
        self.file.lease.end_request();
        self.file.unflushed.set_needs_lease(false);
        self.file.unflushed.abandon();
    }

    /// Returns the lease as soon as no operation needs it.
    pub fn close(&mut self) {
        self.file.lease.close();
        self.resume();
    }
    /// Discards the dirty data and any pending error, and returns the lease.
    pub fn discard(&mut self) {
        self.writer().note_removed();
        self.writer().lose_dirty(ClientError::Meta(MetaError::NotFound));
        self.file.unflushed.abandon();
        self.file.pages.discard();
        self.data.schedule.note_synced(self.file.lease.ino());
        self.close();
    }
    pub fn on_recall(&mut self, epoch: LeaseEpoch, fx: &mut Effects) {
        let ((session, incarnation), ino) = (self.session.identity(), self.ino());
        let reply = match self.file.lease.on_recall(epoch, self.env) {
            Recalled::Other => return,
            Recalled::Held => {
                ToMds::RecallProgress { session, incarnation, ino, epoch, remaining: self.file.writes.remaining_work() }
            }
            // Returning the lease would pass the file on while writes from before the revocation are unfinished.
            Recalled::Nothing if self.file.writes.has_unfinished() => return self.confirm_revocation(epoch, fx),
            Recalled::Nothing => {
                coverage_point!("client.recall-of-nothing");
                ToMds::Return { session, incarnation, ino, epoch, keep: LeaseKind::None, end: None, lasts: vec![] }
            }
        };
        self.session.send(reply, self.env.now(), fx);
    }
    /// Returns the lease. No operation may be in flight.
    pub(super) fn return_lease(&mut self, fx: &mut Effects) {
        self.file.pages.clear();
        self.chunks().announce_stable(fx);
        self.writer().check_drained();
        self.send_return(fx);
    }
    pub(super) fn send_return(&mut self, fx: &mut Effects) {
        let file = &mut *self.file;
        let lasts = if file.lease.is_write() { file.chunks.last_records() } else { vec![] };
        let end = file.writes.size().pending_report(&file.lease);
        file.lease.send_return(end, lasts, self.session, self.env.now(), fx);
    }
    /// Handles the leader's confirmation that the lease `epoch` has ended.
    pub fn on_returned(&mut self, epoch: LeaseEpoch) {
        let is_current = self.file.lease.epoch() == Some(epoch) && self.file.lease.is_returning();
        self.writer().on_return_confirmed(epoch, is_current);
        if is_current {
            self.end_lease(Ending::Returned);
        }
    }

    /// Handles the leader's revocation of leases up to `epoch`. Nothing is read or written under them any more. Returns
    /// true if the current lease was among them.
    pub(super) fn on_revoked(&mut self, epoch: LeaseEpoch, fx: &mut Effects) -> bool {
        let was_held = self.file.lease.on_revoked(epoch);
        let is_cache_dropped = self.file.pages.revoke_after_fence(&self.file.lease, epoch, self.env);
        if was_held {
            coverage_point!("client.lease-taken");
            self.suspend();
        }
        if is_cache_dropped {
            self.confirm_revocation(epoch, fx);
        }
        was_held
    }
    /// Confirms to the leader that leases up to `epoch` are no longer used and nothing is cached under them.
    fn confirm_revocation(&mut self, epoch: LeaseEpoch, fx: &mut Effects) {
        let ((session, incarnation), ino) = (self.session.identity(), self.ino());
        let end = self.file.writes.size().revoked_report();
        self.session.send(ToMds::RevokeAck { session, incarnation, ino, epoch, end }, self.env.now(), fx);
    }
    /// Drops a lease that the leader has ended. Its writes wait for the next lease, which shows their outcome.
    pub(super) fn suspend(&mut self) {
        let Some(epoch) = self.file.lease.epoch() else { return };
        self.file.lease.note_suspension(self.session, self.env);
        self.writer().suspend(epoch);
        self.end_lease(Ending::Lost);
    }
    /// Drops a lease with operations in flight. Writes fail, and reads wait for the next lease.
    fn lose_lease(&mut self, error: ClientError) {
        self.writer().abort(error);
        self.end_lease(Ending::Lost);
    }
    /// Clears all state that is valid only under the current lease. No write may be in flight under it.
    fn end_lease(&mut self, ending: Ending) {
        let ino = self.ino();
        invariant!(!self.file.writes.has_in_flight(), "no write stays in flight when its lease ends: inode {ino}");
        match ending {
            Ending::Lost => self.file.pages.on_lease_lost(ino, self.env),
            Ending::Upgraded | Ending::Returned => self.file.pages.on_lease_changed(),
        }
        if self.file.lease.is_write() {
            self.calls.note_write_lease_ended(ino);
        }
        self.writer().on_lease_ended(ending == Ending::Upgraded);
        self.chunks().on_lease_ended();
        self.data.fetches.stall_file(ino, &mut self.file.stalled, self.env);
        self.file.unflushed.on_lease_ended();
        self.file.lease.end();
        self.resume();
        if ending != Ending::Upgraded && self.env.config().is_write_proxy() {
            self.stop_proxying();
        }
    }
    pub(super) fn on_session_lost(&mut self) {
        self.file.lease.on_session_lost();
        if self.file.lease.current().is_some() {
            self.lose_lease(ClientError::SessionLost);
        }
        self.share().on_session_lost();
        self.writer().on_session_lost();
        self.resume();
    }
    /// Gives up a lease under which reads would wait for read leases forever. Returns true if this is one.
    pub(super) fn give_up_if_unreadable(&mut self, fx: &mut Effects) -> bool {
        let Some(epoch) = self.file.lease.epoch().filter(|_| self.file.lease.lacks_read_leases(self.session)) else {
            return false;
        };
        if self.writer().is_return_blocked() {
            // The lease stops the reads of all files. The leader treats it as revoked, and grants the file to this writer first.
            self.on_revoked(epoch, fx);
        } else {
            self.writer().requeue_comparisons();
            self.file.lease.give_up(self.env);
        }
        true
    }
    /// Answers the leader's query for the current file size.
    pub fn report_size(&mut self, epoch: LeaseEpoch, number: u64, fx: &mut Effects) {
        // The report would leave out a completed write that is still in the buffer.
        let is_complete = self.file.writes.size().visible() <= self.file.writes.size().issued();
        if self.file.lease.epoch() == Some(epoch) && is_complete {
            let ((session, incarnation), end) = (self.session.identity(), self.file.writes.size().report(epoch));
            self.session.send(ToMds::FileEndReply { session, incarnation, number, end }, self.env.now(), fx);
        }
    }

    /// Records that the front end caches the content under the current lease, or under the one that pending operations
    /// are waiting for. Returns false if there is neither.
    pub(super) fn mark_cached(&mut self) -> bool {
        let may_cache = self.file.lease.held().is_some() || self.file.has_pending_ops();
        if may_cache {
            self.file.pages.mark_cached(&mut self.data.contact, self.env);
        }
        may_cache
    }
    /// Asks the front end to drop its cache. Returns true once the lease may be returned.
    pub(super) fn revoke_cached_pages(&mut self) -> bool {
        let pending = self.file.lease_for_pending_ops();
        self.file.pages.revoke(&mut self.file.lease, pending, self.env)
    }
    /// Handles the front end's confirmation that it has dropped what it cached under `epoch`.
    pub fn on_cache_dropped(&mut self, epoch: LeaseEpoch, fx: &mut Effects) {
        if self.file.pages.on_dropped(&self.file.lease, epoch, self.env) {
            self.confirm_revocation(epoch, fx);
        }
    }
}
