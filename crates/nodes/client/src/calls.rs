//! Dispatches the replies to metadata calls, including those that the client makes on its own behalf.

use crate::{Client, ClientAnswer, ClientError};
use types::{InodeId, LeaseEpoch, Nanos};
use wire::LeaseKind;
use wire::names::{MetaError, MetaOp, MetaOutcome, SetTime};

/// The purpose of a metadata call, which determines how its reply is handled.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum For {
    /// An application operation, identified by its ticket.
    Program(u64),
    /// A request for a lease on a file.
    Lease(InodeId),
    /// A read of a file's inline data.
    Body(InodeId, LeaseEpoch),
    /// A size change for the operation with this ticket.
    Truncate { ino: InodeId, epoch: LeaseEpoch, ticket: u64, size: u64 },
    /// A write-out of a small file's inline data.
    SetBody { ino: InodeId, epoch: LeaseEpoch, ticket: u64, version: u64 },
    /// The removal of inline data that has been moved to chunks.
    Unbody(InodeId, LeaseEpoch),
    /// A query for the cluster's free space.
    Space,
    /// A probe that confirms contact with a leader.
    Contact,
    /// The cancellation of a lock wait.
    Unwait(u64),
    /// A poll for whether a lock has been granted.
    Waiting(u64),
}

pub(crate) type Outcome = Result<MetaOutcome, MetaError>;

impl Client {
    /// Handles the reply to a metadata call after any lease that came with it has been installed. `attrs_current` means
    /// that the attributes in the reply are valid under that lease.
    pub(crate) fn group_answered(&mut self, purpose: For, op: &MetaOp, outcome: Outcome, attrs_current: bool) {
        if let Ok(MetaOutcome::Attr { attr, inline, .. }) = &outcome
            && attrs_current
        {
            self.body_stands(attr.ino, *inline);
        }
        match purpose {
            For::Unwait(t) => self.unwaited(t, outcome),
            For::Waiting(t) => self.waiting(t, outcome),
            For::Program(t) => self.program_answered(t, op, outcome),
            For::Lease(ino) => self.opened(ino, outcome.err()),
            For::Body(ino, epoch) if self.under(ino, epoch) => {
                let body = match outcome {
                    Ok(MetaOutcome::Body(b)) => Some(b),
                    _ => None,
                };
                self.body_loaded(ino, body);
            }
            For::Body(..) => {}
            For::Truncate { ino, epoch, ticket, size } => self.truncated(ino, epoch, ticket, size, outcome),
            For::SetBody { ino, epoch, ticket, version } => {
                self.set_body_answered(ino, epoch, ticket, version, outcome)
            }
            For::Unbody(ino, epoch) => {
                if !self.call_over(ino, epoch) {
                    return;
                }
                match outcome {
                    Ok(_) | Err(MetaError::Invalid) => self.unbodied(ino, None),
                    Err(MetaError::NotHeld) => self.suspend(ino),
                    Err(e) => self.unbodied(ino, Some(ClientError::Meta(e))),
                }
            }
            For::Contact => self.contact_answered(),
            For::Space => {
                if let Ok(MetaOutcome::Statfs { free, .. }) = outcome {
                    self.space = Some((free, self.now));
                }
                self.space_asked = Nanos::ZERO;
                self.wake_starved();
            }
        }
    }
    /// Adopts the modification time that the leader assigned to a "set to now" request. The write-lease holder is
    /// authoritative for it from then on.
    pub(crate) fn touched(&mut self, op: &MetaOp, outcome: &Outcome) {
        if let (MetaOp::Setattr { set, .. }, Ok(MetaOutcome::Attr { attr, .. })) = (op, outcome)
            && set.mtime == Some(SetTime::Now)
            && let Some(f) = self.files.get_mut(&attr.ino).filter(|f| f.writes())
        {
            f.mtime = attr.mtime;
            f.end_dirty = true;
            self.ends.insert(attr.ino);
        }
    }
    fn program_answered(&mut self, ticket: u64, op: &MetaOp, outcome: Outcome) {
        let reads = self.ops.get(&ticket).is_some_and(|o| matches!(o.kind, crate::op::OpKind::Read { .. }));
        if reads && let MetaOp::ReadBody { ino } = op {
            return self.body_read(*ino, ticket, outcome);
        }
        if matches!(op, MetaOp::Lock { wait: Some(_), .. }) && self.lock_answered(ticket, &outcome) {
            return;
        }
        self.answer(ticket, outcome.map(ClientAnswer::Meta).map_err(ClientError::Meta));
    }
    fn under(&self, ino: InodeId, epoch: LeaseEpoch) -> bool {
        self.files.get(&ino).and_then(|f| f.epoch()) == Some(epoch)
    }
    /// Accounts for the end of a call that is valid only under the lease `epoch`. Returns whether that lease is still
    /// held.
    fn call_over(&mut self, ino: InodeId, epoch: LeaseEpoch) -> bool {
        let lease_held = self.under(ino, epoch);
        if let Some(f) = self.files.get_mut(&ino).filter(|_| lease_held) {
            f.calls = f.calls.saturating_sub(1);
        }
        self.dirty.insert(ino);
        lease_held
    }
    fn set_body_answered(&mut self, ino: InodeId, epoch: LeaseEpoch, ticket: u64, version: u64, outcome: Outcome) {
        let lease_held = self.call_over(ino, epoch);
        if outcome.is_err()
            && let Some(f) = self.files.get_mut(&ino)
        {
            // The content is still only in memory, so a flush that waited for this call has to send it again.
            f.handed_mark = 0;
        }
        match outcome {
            Ok(_) if lease_held => self.body_set(ino, version),
            Ok(_) => {}
            Err(MetaError::NotHeld) if lease_held => {
                self.note_dirty(ino);
                self.suspend(ino);
            }
            Err(MetaError::NotHeld) => {}
            Err(MetaError::NotFound | MetaError::SessionGone) => {}
            // An interrupted move left chunks behind, so the content must go to chunks.
            Err(_) if lease_held => {
                self.note_dirty(ino);
                self.start_unbody(ino);
            }
            Err(_) => {}
        }
        let gone = matches!(outcome, Err(MetaError::NotFound | MetaError::SessionGone));
        if gone && lease_held {
            self.drop_dirty(ino);
        }
        let error = outcome.err().filter(|_| gone).map(crate::op::group_error);
        self.op_part_done(ticket, error);
    }

    /// Asks the leader to set the file's size.
    pub(crate) fn call_truncate(&mut self, ino: InodeId, ticket: u64, size: u64) {
        let Some(f) = self.files.get_mut(&ino) else { return };
        let Some(epoch) = f.epoch() else { return };
        f.stage = crate::stage::Stage::Truncating;
        f.calls += 1;
        let (end, zeroed) = (f.end(), f.zeroed);
        let op = MetaOp::Truncate { ino, size, epoch, end, zeroed };
        self.call(For::Truncate { ino, epoch, ticket, size }, op, LeaseKind::None);
    }
    fn truncated(&mut self, ino: InodeId, epoch: LeaseEpoch, ticket: u64, size: u64, outcome: Outcome) {
        let lease_held = self.call_over(ino, epoch);
        if lease_held && let Some(f) = self.files.get_mut(&ino) {
            f.stage = crate::stage::Stage::None;
        }
        match &outcome {
            Ok(MetaOutcome::Attr { attr, inline, zero, .. }) => {
                let newer =
                    self.files.get(&ino).is_some_and(|f| f.lease.is_some() && f.truncate_gen < attr.truncate_gen);
                if lease_held || newer {
                    self.cut_at(ino, attr.size, attr.mtime, attr.truncate_gen, *zero, *inline);
                }
            }
            Err(MetaError::NotHeld) => {
                // The truncation was not applied. Retry it under the next lease.
                return self.truncate_again(ino, ticket, size, lease_held);
            }
            _ => {}
        }
        self.truncate_answered(ticket, outcome.map(ClientAnswer::Meta).map_err(crate::op::group_error));
    }
}
