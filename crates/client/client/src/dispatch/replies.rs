//! Routes the replies to metadata calls, including those that the client makes on its own behalf.

use super::Client;
use crate::calls::{AnsweredCall, CallPurpose, Outcome};
use crate::op::{ClientAnswer, ClientError};
use crate::operations::OpKind;
use crate::write::Writer;
use host::node::Effects;
use marks::coverage_point;
use types::{InodeId, LeaseEpoch};
use wire::details::DetailedReply;
use wire::names::{MetaOp, MetaOutcome, SetTime, cacheable_inodes};

impl Client {
    pub(super) fn send_queued_calls(&mut self, fx: &mut Effects) {
        let refusals = self.calls.send_queued(&mut self.session, self.env.now(), fx);
        self.on_refusals(refusals, fx);
    }
    /// Ends the calls that the leader is too old to understand.
    pub(super) fn on_refusals(&mut self, refusals: Vec<DetailedReply>, fx: &mut Effects) {
        for refusal in refusals {
            self.on_call_reply(refusal, fx);
        }
    }

    /// Passes on what a reply carries: details, the right to cache, a lease, and last the outcome itself.
    pub(super) fn on_call_reply(&mut self, reply: DetailedReply, fx: &mut Effects) {
        let Some(AnsweredCall { call, first_sent, written }) = self.calls.on_reply(&reply, self.session.id()) else {
            return;
        };
        let DetailedReply { mut outcome, grant, cacheable, details, terms, .. } = reply;
        if outcome.as_ref().is_ok_and(|outcome| self.details.update(outcome, details)) {
            self.attr_cache.next_generation();
        }
        // Only a reply confirmed by a majority proves that there is no other leader.
        if (cacheable.is_some() || call.purpose == CallPurpose::Contact) && outcome.is_ok() {
            self.data.contact.confirm(first_sent, &self.env);
        }
        if let Some(cacheable) = cacheable {
            self.attr_cache.allow(
                cacheable,
                first_sent,
                cacheable_inodes(&call.op, &outcome),
                &self.session,
                &self.env,
            );
        }
        // The reply to a repeated call may be older than the lease that comes with it.
        let location = match (&grant, &outcome) {
            (Some(grant), Ok(MetaOutcome::Attr { attr, inline, .. })) if grant.attr == *attr => {
                Some((attr.ino, *inline))
            }
            _ => None,
        };
        if let Some(grant) = grant {
            self.on_grant(grant, terms, fx);
        }
        if let (MetaOp::Setattr { set, .. }, Ok(MetaOutcome::Attr { attr, .. })) = (&call.op, &outcome)
            && set.mtime == Some(SetTime::Now)
        {
            self.files_handler().with_file(attr.ino, |file| file.writer().on_touched(attr.mtime));
        }
        if let Ok(MetaOutcome::Attr { attr, .. }) = &outcome
            && call.op.owner_change().is_some()
        {
            self.on_owner_changed(attr);
        }
        if let (CallPurpose::Application(_), Ok(outcome)) = (call.purpose, &mut outcome) {
            self.writeback.correct(outcome);
            if let MetaOp::Readdir { ino, .. } = call.op {
                self.writeback.on_listed(ino, outcome, self.env.now());
            }
        }
        // Only replies to the application are corrected. Internal calls, such as a truncation, handle their own
        // replies.
        if let Ok(MetaOutcome::Attr { attr, .. } | MetaOutcome::Info { attr, .. }) = &mut outcome
            && matches!(call.purpose, CallPurpose::Application(_))
            && self.env.rules().own_ends_known
            && !self.files.correct_attrs(attr)
            && written.contains(&attr.ino)
        {
            coverage_point!("client.answer-behind-own-writes");
            return self.calls.refresh_attrs(call, attr.ino);
        }
        if let Ok(MetaOutcome::Names { entries, .. }) = &mut outcome
            && self.env.rules().own_ends_known
        {
            for entry in entries {
                entry.certain &= self.files.correct_attrs(&mut entry.attr) || !written.contains(&entry.attr.ino);
            }
        }
        if let Some((ino, is_inline)) = location {
            self.files_handler().with_file(ino, |file| file.writer().set_content_location(is_inline));
        }
        self.route_outcome(call.purpose, &call.op, outcome);
    }

    /// Passes the outcome of a call to the component that made it.
    pub(super) fn route_outcome(&mut self, purpose: CallPurpose, op: &MetaOp, outcome: Outcome) {
        match purpose {
            CallPurpose::Application(ticket) => self.on_application_outcome(ticket, op, outcome),
            CallPurpose::Lease(ino) => {
                if let Err(error) = outcome {
                    self.files_handler().with_file(ino, |file| file.on_open_failed(error));
                }
                self.env.resume(ino);
            }
            CallPurpose::Handover(ino) if outcome.is_err() => self.writeback_handler().on_handover_failed(ino),
            CallPurpose::Handover(_) => {}
            CallPurpose::LoadInline(ino, epoch) => {
                self.files_handler().with_file(ino, |file| file.writer().on_inline_loaded(epoch, outcome));
            }
            CallPurpose::Truncate { ino, epoch, ticket, size } => {
                self.files_handler().with_replied_file(ino, |file| file.on_truncated(epoch, ticket, size, outcome));
            }
            CallPurpose::SetInline { ino, epoch, ticket, version } => {
                self.on_leased_outcome(ino, epoch, outcome, |writer, o| {
                    writer.on_inline_written(epoch, ticket, version, o)
                });
            }
            CallPurpose::RemoveInline(ino, epoch) => {
                self.on_leased_outcome(ino, epoch, outcome, |writer, o| writer.on_inline_removed(epoch, o));
            }
            // The leader's next reminder repeats one that has failed.
            CallPurpose::ReleaseOrphan => {}
            CallPurpose::Space => {
                let free = if let Ok(MetaOutcome::Statfs { free, .. }) = outcome { Some(free) } else { None };
                self.data.writes.on_cluster_space(free, &mut self.env);
            }
            CallPurpose::Quota(account) => self.on_growth_reported(account, op, outcome),
            CallPurpose::SizeForOwnerChange(ticket) => self.resume_owner_change(ticket, outcome),
            CallPurpose::SnapshotMap(snapshot, first) => self.snapshot_reader().on_map(snapshot, first, outcome),
            CallPurpose::SnapshotListing(ino, job) => self.snapshot_reader().on_listing(ino, job, outcome),
            CallPurpose::ConfirmRead(ticket, ino) => self.on_read_confirmed(ticket, ino, outcome),
            CallPurpose::Contact => self.data.contact.end_probe(),
            CallPurpose::CancelLockWait(ticket) => self.lock_handler().end_wait(ticket, outcome),
            CallPurpose::PollLock(ticket) => self.lock_handler().on_poll_reply(ticket, outcome),
        }
    }
    fn on_application_outcome(&mut self, ticket: u64, op: &MetaOp, outcome: Outcome) {
        match op {
            MetaOp::ReadBody { ino } if matches!(self.ops.kind(ticket), Some(OpKind::Read { .. })) => {
                self.files_handler().with_replied_file(*ino, |file| file.on_inline_read(ticket, outcome));
            }
            MetaOp::Lock { wait: Some(_), .. } => self.lock_handler().on_blocking_reply(ticket, outcome),
            _ => {
                self.ops.complete(ticket, outcome.map(ClientAnswer::Meta).map_err(ClientError::Meta), self.env.now());
            }
        }
    }
    fn on_leased_outcome(
        &mut self,
        ino: InodeId,
        epoch: LeaseEpoch,
        outcome: Outcome,
        handle: impl FnOnce(&mut Writer, Outcome),
    ) {
        self.files_handler().with_replied_file(ino, |file| file.on_leased_reply(epoch, outcome, handle));
    }
}
