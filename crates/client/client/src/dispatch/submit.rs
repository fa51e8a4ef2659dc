//! Routes the operations that an application submits.

use super::Client;
use crate::calls::CallPurpose;
use crate::flush::FlushKind;
use crate::op::{ClientAnswer, ClientError, ClientOp};
use crate::operations::OpKind;
use crate::write::{Change, QueuedChange};
use host::node::Effects;
use types::InodeId;
use wire::load::Work;
use wire::names::{MetaError, MetaOp, SetTime};
use wire::{LeaseKind, ToMds};

impl Client {
    pub(super) fn start(&mut self, ticket: u64, op: ClientOp, fx: &mut Effects) {
        let Some(op) = self.start_in_snapshot(ticket, op) else { return };
        let now = self.env.now();
        let queued = |change| QueuedChange::new(ticket, now, change);
        match op {
            ClientOp::Write { ino, offset, data, buffered } => {
                let change = Change::Write { at: Some(offset), data, buffered };
                self.submit_change(ino, OpKind::Write { ino }, queued(change));
            }
            ClientOp::WriteDurably { ino, offset, data } => {
                let kind = OpKind::DurableWrite { ino, durable_parts: 0, finished_parts: 0 };
                self.submit_change(ino, kind, queued(Change::Write { at: Some(offset), data, buffered: false }));
            }
            ClientOp::WritePage { ino, offset, data } => {
                let change = Change::Write { at: Some(offset), data, buffered: true };
                self.submit_change(ino, OpKind::Write { ino }, QueuedChange { page: true, ..queued(change) });
            }
            ClientOp::Append { ino, data, buffered } => {
                let kind = OpKind::append(ino, data.clone());
                self.submit_change(ino, kind, queued(Change::Write { at: None, data, buffered }));
            }
            ClientOp::CompareWrite { ino, offset, expected, data } => {
                let length_max = self.env.config().compare_max() as usize;
                if data.is_empty() || data.len() != expected.len() || data.len() > length_max {
                    return self.ops.report(ticket, Err(ClientError::Meta(MetaError::Invalid)));
                }
                self.submit_change(ino, OpKind::Write { ino }, queued(Change::CompareWrite { offset, expected, data }));
            }
            ClientOp::Zero { ino, offset, length, discard, keep_size } => {
                let change = Change::Zero { offset, length, discard, keep_size };
                self.submit_change(ino, OpKind::Zero { ino }, queued(change));
            }
            ClientOp::Truncate { ino, size } => {
                self.submit_change(ino, OpKind::Truncate { ino }, queued(Change::Truncate { size }));
            }
            ClientOp::Read { ino, offset, length } => {
                self.ops.begin_measured(ticket, OpKind::read(offset, length), 0, Some((Work::Read, length)), now);
                self.files_handler().with_opened_file(ino, |file| file.submit_read(ticket));
            }
            ClientOp::Extents { ino, offset, length } | ClientOp::FirstExtents { ino, offset, length } => {
                let may_end_early = matches!(op, ClientOp::FirstExtents { .. });
                self.ops.begin(ticket, OpKind::Extents { offset, length, may_end_early, runs: vec![] }, 0, now);
                self.files_handler().with_opened_file(ino, |file| file.submit_extent_query(ticket));
            }
            ClientOp::Snapshot(op) => self.start_snapshot_op(ticket, op, false),
            ClientOp::Flush { ino } => self.start_flush(ticket, FlushKind::Durable, ino),
            ClientOp::FlushAcknowledged { ino } => self.start_flush(ticket, FlushKind::Acknowledged, Some(ino)),
            ClientOp::WriteOut { ino } => self.start_flush(ticket, FlushKind::WriteOut, Some(ino)),
            ClientOp::SyncAll => self.start_flush(ticket, FlushKind::PerFile, None),
            ClientOp::Close { ino } => match self.files_handler().with_file(ino, |file| file.close()) {
                Some(()) => self.ops.begin(ticket, OpKind::Close { ino }, 1, now),
                None => self.report_done(ticket),
            },
            ClientOp::Drop { ino } => {
                self.files_handler().with_file(ino, |file| file.discard());
                self.report_done(ticket);
            }
            ClientOp::Cached { ino } => {
                self.files_handler().mark_cached(ino);
                self.report_done(ticket);
            }
            ClientOp::Revoked { ino, epoch } => {
                self.files_handler().with_file(ino, |file| file.on_cache_dropped(epoch, fx));
                self.report_done(ticket);
            }
            ClientOp::Forgotten { number } => {
                self.attr_cache.on_invalidation_done(number, &mut self.session, now, fx);
                self.report_done(ticket);
            }
            ClientOp::Meta { op, want } => {
                self.locks.note_call(&op);
                self.start_call(ticket, op, want);
            }
            ClientOp::Remove { op, remover } => {
                self.ops.begin_call(ticket, now);
                self.calls.call_remove(ticket, op, remover);
            }
            ClientOp::Lock(request) => self.lock_handler().start(ticket, request),
            ClientOp::Unwait { ticket: waiting } => {
                self.lock_handler().cancel_wait(waiting);
                self.report_done(ticket);
            }
            ClientOp::Status => {
                self.queries.start_query(ticket, ToMds::Status { id: ticket }, now);
                self.await_query(ticket, fx);
            }
            ClientOp::Events { after, most: limit } => {
                self.queries.start_query(ticket, ToMds::Events { id: ticket, after, limit }, now);
                self.await_query(ticket, fx);
            }
            ClientOp::Scrub => {
                self.queries.start_scrub(ticket);
                self.await_query(ticket, fx);
            }
            ClientOp::Inspect { cs, chunk } => {
                self.ops.begin_call(ticket, now);
                self.inspections.start(ticket, cs, chunk, &mut self.env);
            }
            ClientOp::Death { node, incarnation } => {
                self.session.broadcast(&ToMds::Death { node, incarnation }, fx);
                self.report_done(ticket);
            }
            ClientOp::Detach => {
                self.ops.begin(ticket, OpKind::Detach, 1, now);
                self.files_handler().close_all();
                self.session.begin_detach(ticket);
            }
        }
    }

    fn submit_change(&mut self, ino: InodeId, kind: OpKind, queued: QueuedChange) {
        let work = queued.change.data_length().map(|length| (Work::Write, length as u32));
        self.ops.begin_measured(queued.ticket, kind, 0, work, self.env.now());
        self.files_handler().with_opened_file(ino, |file| file.submit_change(queued));
    }
    fn start_flush(&mut self, ticket: u64, kind: FlushKind, ino: Option<InodeId>) {
        let work = (kind != FlushKind::WriteOut).then_some((Work::Flush, 0));
        self.ops.begin_measured(ticket, OpKind::Call, 1, work, self.env.now());
        self.flush_handler().start(ticket, kind, ino);
    }
    fn start_call(&mut self, ticket: u64, op: MetaOp, want: LeaseKind) {
        self.ops.begin_call(ticket, self.env.now());
        if let MetaOp::Setattr { ino, set } = &op {
            self.files_handler().with_file(*ino, |file| {
                file.writer().on_setattr(set);
                // A copy ends by setting the time. Its content can share that commit, instead of waiting for close.
                if matches!(set.mtime, Some(SetTime::At(_))) {
                    file.writer().write_out();
                }
            });
        }
        if want == LeaseKind::None && self.delay_owner_change(ticket, &op) {
            return;
        }
        let want = if self.env.config().shares && want == LeaseKind::Write { LeaseKind::Shared } else { want };
        self.calls.call_with_lease(CallPurpose::Application(ticket), op, want);
    }
    /// Sends a cluster query that has just been started, and makes the operation `ticket` wait for the reply.
    fn await_query(&mut self, ticket: u64, fx: &mut Effects) {
        self.ops.begin_call(ticket, self.env.now());
        self.env.wake_now();
        self.tick_session(fx);
    }
    fn report_done(&mut self, ticket: u64) {
        self.ops.report(ticket, Ok(ClientAnswer::Done));
    }
}
