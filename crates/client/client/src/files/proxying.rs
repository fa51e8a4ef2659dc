//! Connects a file to shared writing: as a shared writer when a proxy is assigned, and as the write proxy, which puts
//! the requests of shared writers on the normal read and write paths.

use super::{FileHandler, FilesHandler};
use crate::op::{ClientError, ClientOp};
use crate::operations::OpKind;
use crate::share::Assignment;
use crate::write::{Change, PriorAttempt, QueuedChange};
use host::node::Effects;
use marks::coverage_point;
use types::{Incarnation, InodeId};
use wire::share::{RecordLocation, ShareMsg, ShareOp};

impl FilesHandler<'_> {
    /// Handles the leader's assignment of a write proxy to a file. To a proxy, it means that another one is assigned.
    pub fn on_proxy_assigned(&mut self, ino: InodeId, assignment: Assignment, fx: &mut Effects) {
        let (config, epoch) = (self.env.config(), assignment.epoch);
        if config.is_write_proxy() {
            self.with_file(ino, |file| file.on_proxy_unassigned());
        } else if config.shares && epoch.is_some() && !self.session.is_stale_term(epoch.term(), &config.rules) {
            self.with_opened_file(ino, |file| file.on_proxy_assigned(assignment, fx));
        }
    }
    /// Handles a request from a shared writer. A read or flush is returned with its ticket, to be started like an
    /// application's.
    pub fn on_shared_writer_request(
        &mut self,
        from: Incarnation,
        request: ShareMsg,
        action: ShareOp,
        fx: &mut Effects,
    ) -> Option<(u64, ClientOp)> {
        let file = self.files.get(request.ino).map(|file| (&file.lease, file.writes.size().truncate_gen()));
        let ticket = self.data.proxy.admit(from, &request, &action, file, self.env, fx)?;
        Some((ticket, self.with_opened_file(request.ino, |file| file.execute_request(ticket, request, action))?))
    }
}

impl FileHandler<'_> {
    fn on_proxy_assigned(&mut self, assignment: Assignment, fx: &mut Effects) {
        let layout = assignment.layout;
        if self.share().on_assigned(assignment, fx) {
            self.file.chunks.set_layout(layout);
            self.reader().restart_stalled();
        }
    }
    fn on_proxy_unassigned(&mut self) {
        self.file.lease.end_request();
        if self.file.lease.current().is_none() {
            self.stop_proxying();
        }
    }

    fn execute_request(&mut self, ticket: u64, request: ShareMsg, action: ShareOp) -> Option<ClientOp> {
        let ShareMsg { ino, op, attempt, first_attempt: begun, payload: data, .. } = request;
        self.file.lease.end_close();
        let (kind, change, after) = match action {
            ShareOp::Read { offset, length } => return Some(ClientOp::Read { ino, offset, length }),
            ShareOp::Flush { records } => {
                return self.adopt_unflushed(ticket, &records).then_some(ClientOp::Flush { ino: Some(ino) });
            }
            ShareOp::Write { offset } => {
                (OpKind::Write { ino }, Change::Write { at: Some(offset), data, buffered: false }, offset)
            }
            ShareOp::CompareWrite { offset } => {
                (OpKind::Write { ino }, Change::decode_compare_write(offset, data), offset)
            }
            ShareOp::Append { after } => {
                (OpKind::append(ino, data.clone()), Change::Write { at: None, data, buffered: false }, after)
            }
        };
        let now = self.env.now();
        self.ops.begin(ticket, kind, 0, now);
        let attempt = Some(PriorAttempt { op, after, begun, part: false, sent: true, attempt });
        self.file.writes.push_change(QueuedChange { attempt, ..QueuedChange::new(ticket, now, change) });
        self.resume();
        None
    }
    /// Takes over the records that a shared writer wants flushed. If any is lost, fails the flush and returns false.
    fn adopt_unflushed(&mut self, ticket: u64, records: &[RecordLocation]) -> bool {
        let file = &mut *self.file;
        let is_lost = |location: &RecordLocation| {
            let sequencer = file.chunks.sequencer(location.index).filter(|s| s.chunk() == location.chunk);
            file.unflushed.is_known_lost(location) || sequencer.is_some_and(|s| location.record > s.done())
        };
        if file.lease.current().is_some() && records.iter().any(is_lost) {
            coverage_point!("proxy.writer-lost-writes");
            self.ops.report(ticket, Err(ClientError::WritesLost));
            return false;
        }
        records.iter().for_each(|location| file.unflushed.add(*location));
        self.data.schedule.note_unsynced(file.lease.ino());
        true
    }

    /// After a grant, fails requests made under another share epoch or before a truncation. Their senders ask the
    /// leader again.
    pub(super) fn reject_stale_requests(&mut self) {
        let file = &mut *self.file;
        let stale = self.data.proxy.stale_requests(&file.lease, file.writes.size().truncate_gen(), self.env.rules());
        file.writes.remove_changes(|queued| stale.contains(&queued.ticket));
        file.reads.remove(&stale);
        self.fail_requests(stale);
    }
    /// Fails all requests for a file whose lease has ended. The shared writers retry them elsewhere.
    pub(super) fn stop_proxying(&mut self) {
        self.fail_queued(ClientError::LeaseLost);
        self.file.unflushed.on_proxying_stopped();
        let tickets = self.data.proxy.stop_serving(self.file.lease.ino());
        self.fail_requests(tickets);
        self.close();
    }
    fn fail_requests(&mut self, tickets: Vec<u64>) {
        for ticket in tickets {
            self.ops.complete(ticket, Err(ClientError::LeaseLost), self.env.now());
        }
        self.note_served();
    }
}
