//! Takes the components through the events in the life of the session: attach, renewal, loss and detach.

use super::Client;
use crate::op::ClientError;
use crate::session::Due;
use host::node::Effects;
use marks::coverage_point;
use types::{Nanos, SessionId, Term};
use wire::meta::HeldLease;
use wire::names::MetaError;

impl Client {
    pub(super) fn tick_session(&mut self, fx: &mut Effects) {
        let now = self.env.now();
        if self.session.is_detached() {
            return;
        }
        self.queries.tick(&self.session, now, fx);
        if self.locks.need_session() {
            self.session.watch_leader();
        }
        match self.session.tick(now) {
            Some(Due::Attach) => self.attach(fx),
            Some(Due::Renew) => {
                let ends = self.data.writes.next_size_reports(|ino| self.files.size_reports(ino));
                self.session.renew(ends, self.ops.load(now), now, fx);
            }
            None => {}
        }
        if self.session.is_attached() {
            let refusals = self.calls.resend_overdue(&mut self.session, &self.env, fx);
            self.on_refusals(refusals, fx);
        }
    }
    pub(super) fn attach(&mut self, fx: &mut Effects) {
        let mut held = self.files.declared_leases(self.env.rules());
        held.extend(self.writeback.abandoned_leases());
        let ends = self.data.writes.all_size_reports(|ino| self.files.size_reports(ino));
        self.session.attach(held, ends, &self.admission, &self.env, fx);
    }
    /// Drops what is invalid in the session and term that the leader has confirmed.
    pub(super) fn on_attached(&mut self, session: SessionId, term: Term, now: Nanos) {
        if self.session.id().is_some() && self.session.id() != session {
            coverage_point!("client.other-session");
            self.writeback_handler().on_session_lost();
            self.files_handler().on_session_lost();
        }
        if term > self.session.term() {
            self.files_handler().with_all_files(|file| file.share().on_leader_changed());
        }
        self.admission.on_attached();
        self.session.on_attached(session, term, now);
        if !self.session.leader_reclaims() {
            self.files.forbid_reclaims();
        }
    }
    /// Continues with a leader that has just accepted the session, except for the leases in `revoked`.
    pub(super) fn resume_session(&mut self, revoked: Vec<HeldLease>, fx: &mut Effects) {
        for lease in revoked {
            if !self.writeback.is_abandoned(lease.ino) {
                self.files_handler().on_revoked(lease.ino, lease.epoch, fx);
            }
        }
        let refusals = self.calls.resend_all(&mut self.session, &self.env, fx);
        self.on_refusals(refusals, fx);
        self.send_queued_calls(fx);
        self.writeback_handler().on_attached(fx);
        self.files_handler().tick_leases(fx);
    }

    pub(super) fn on_session_gone(&mut self, session: SessionId, term: Term) {
        if session == self.session.id() && !self.session.is_stale_term(term, self.env.rules()) {
            coverage_point!("client.session-over");
            self.end_session();
        }
    }
    /// Drops all state of an ended session. A new session is then opened.
    pub(super) fn end_session(&mut self) {
        self.session.on_ended();
        self.data.servers.clear_read_leases();
        self.attr_cache.clear();
        self.writeback_handler().on_session_lost();
        self.files_handler().on_session_lost();
        for call in self.calls.on_session_ended() {
            self.route_outcome(call.purpose, &call.op, Err(MetaError::SessionGone));
        }
        // Pending operations on locked files fail instead of resuming in the next session: another client may have held
        // the lock in between, and the application may have relied on it.
        let locked_files = self.locks.take_locked_files();
        if self.env.rules().lost_locks_stop_work {
            for ino in locked_files {
                self.files_handler().with_file(ino, |file| file.fail_queued(ClientError::SessionLost));
            }
        }
        self.lock_handler().on_session_ended();
        self.data.writes.resume_starved(&mut self.env);
    }
    /// Ends the session, if that was asked for, once all leases are returned and all calls have completed.
    pub(super) fn detach_if_done(&mut self, fx: &mut Effects) {
        let now = self.env.now();
        if self.session.is_detaching()
            && self.session.is_attached()
            && !self.files.need_session()
            && self.calls.is_empty()
            && let Some(ticket) = self.session.finish_detach(now, fx)
        {
            self.ops.finish_part(ticket, None, now);
        }
    }
    /// Cleanly ends the session of a write proxy that has long been idle, and stops its timers until the next message.
    pub(super) fn sleep_if_dormant(&mut self, fx: &mut Effects) -> bool {
        let (has_work, now) = (!self.files.is_empty() || !self.ops.is_empty(), self.env.now());
        if !self.data.proxy.check_dormant(has_work, self.session.is_attached(), now) {
            return false;
        }
        if self.session.is_attached() {
            self.session.send_detach(now, fx);
            self.end_session();
        }
        self.env.sleep_until(Nanos::NEVER);
        true
    }
}
