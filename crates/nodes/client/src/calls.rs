//! Dispatches the replies to metadata calls, including those that the client makes on its own behalf.

use crate::{Client, ClientAnswer, ClientError};
use types::{InodeId, LeaseEpoch, Nanos};
use wire::LeaseKind;
use wire::details::ByteQuota;
use wire::names::{MetaError, MetaOp, MetaOutcome, SetTime};

/// The purpose of a metadata call, which determines how its reply is handled.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum CallPurpose {
    /// An application operation, identified by its ticket.
    Application(u64),
    /// A request for a lease on a file.
    Lease(InodeId),
    /// A read of a file's inline data.
    LoadInline(InodeId, LeaseEpoch),
    /// A size change for the operation with this ticket.
    Truncate { ino: InodeId, epoch: LeaseEpoch, ticket: u64, size: u64 },
    /// A write-out of a small file's inline data.
    SetInline { ino: InodeId, epoch: LeaseEpoch, ticket: u64, version: u64 },
    /// The removal of inline data that has been moved to chunks.
    RemoveInline(InodeId, LeaseEpoch),
    /// A query for the cluster's free space.
    Space,
    /// A report of the sizes of files below a directory with a quota.
    Quota(InodeId),
    /// A probe that confirms contact with a leader.
    Contact,
    /// The cancellation of a lock wait.
    CancelLockWait(u64),
    /// A poll for whether a lock has been granted.
    PollLock(u64),
}

pub(crate) type Outcome = Result<MetaOutcome, MetaError>;

impl Client {
    /// Handles the reply to a metadata call after any lease that came with it has been installed. `attrs_current` means
    /// that the attributes in the reply are valid under that lease.
    pub(crate) fn on_call_reply(&mut self, purpose: CallPurpose, op: &MetaOp, outcome: Outcome, attrs_current: bool) {
        if let Ok(MetaOutcome::Attr { attr, inline, .. }) = &outcome
            && attrs_current
        {
            self.set_content_location(attr.ino, *inline);
        }
        match purpose {
            CallPurpose::CancelLockWait(t) => self.end_lock_wait(t, outcome),
            CallPurpose::PollLock(t) => self.on_lock_poll_reply(t, outcome),
            CallPurpose::Application(t) => self.on_application_call_reply(t, op, outcome),
            CallPurpose::Lease(ino) => self.on_open_reply(ino, outcome.err()),
            CallPurpose::LoadInline(ino, epoch) if self.holds_epoch(ino, epoch) => {
                let body = match outcome {
                    Ok(MetaOutcome::Body(b)) => Some(b),
                    _ => None,
                };
                self.on_inline_loaded(ino, body);
            }
            CallPurpose::LoadInline(..) => {}
            CallPurpose::Truncate { ino, epoch, ticket, size } => {
                self.on_truncate_reply(ino, epoch, ticket, size, outcome)
            }
            CallPurpose::SetInline { ino, epoch, ticket, version } => {
                self.on_set_inline_reply(ino, epoch, ticket, version, outcome)
            }
            CallPurpose::RemoveInline(ino, epoch) => {
                if !self.end_leased_call(ino, epoch) {
                    return;
                }
                match outcome {
                    Ok(_) | Err(MetaError::Invalid) => self.on_moved_to_chunks(ino, None),
                    Err(MetaError::NotHeld) => self.suspend(ino),
                    Err(e) => self.on_moved_to_chunks(ino, Some(ClientError::Meta(e))),
                }
            }
            CallPurpose::Quota(directory) => {
                let quota = if let Ok(MetaOutcome::Quotas(all)) = &outcome { ByteQuota::of(all) } else { None };
                if let MetaOp::ReportSizes { ino, .. } = op
                    && let Some(f) = self.files.get_mut(ino)
                {
                    f.quota = quota.map(|quota| quota.directory);
                }
                self.dirty.extend(self.quotas.on_reply(directory, quota, self.now));
            }
            CallPurpose::Contact => self.end_contact_probe(),
            CallPurpose::Space => {
                if let Ok(MetaOutcome::Statfs { free, .. }) = outcome {
                    self.space = Some((free, self.now));
                }
                self.space_requested_at = Nanos::ZERO;
                self.wake_starved();
            }
        }
    }
    /// Adopts the modification time that the leader assigned to a "set to now" request. The write-lease holder is
    /// authoritative for it from then on.
    pub(crate) fn adopt_touched_mtime(&mut self, op: &MetaOp, outcome: &Outcome) {
        if let (MetaOp::Setattr { set, .. }, Ok(MetaOutcome::Attr { attr, .. })) = (op, outcome)
            && set.mtime == Some(SetTime::Now)
            && let Some(f) = self.files.get_mut(&attr.ino).filter(|f| f.has_write_lease())
        {
            f.mtime = attr.mtime;
            f.end_dirty = true;
            self.ends.insert(attr.ino);
        }
    }
    fn on_application_call_reply(&mut self, ticket: u64, op: &MetaOp, outcome: Outcome) {
        let reads = self.ops.get(&ticket).is_some_and(|o| matches!(o.kind, crate::op::OpKind::Read { .. }));
        if reads && let MetaOp::ReadBody { ino } = op {
            return self.on_inline_read_reply(*ino, ticket, outcome);
        }
        if matches!(op, MetaOp::Lock { wait: Some(_), .. }) && self.on_lock_reply(ticket, &outcome) {
            return;
        }
        self.complete_op(ticket, outcome.map(ClientAnswer::Meta).map_err(ClientError::Meta));
    }
    fn holds_epoch(&self, ino: InodeId, epoch: LeaseEpoch) -> bool {
        self.files.get(&ino).and_then(|f| f.epoch()) == Some(epoch)
    }
    /// Accounts for the end of a call that is valid only under the lease `epoch`. Returns whether that lease is still
    /// held.
    fn end_leased_call(&mut self, ino: InodeId, epoch: LeaseEpoch) -> bool {
        let lease_held = self.holds_epoch(ino, epoch);
        if let Some(f) = self.files.get_mut(&ino).filter(|_| lease_held) {
            f.calls = f.calls.saturating_sub(1);
        }
        self.dirty.insert(ino);
        lease_held
    }
    fn on_set_inline_reply(&mut self, ino: InodeId, epoch: LeaseEpoch, ticket: u64, version: u64, outcome: Outcome) {
        let lease_held = self.end_leased_call(ino, epoch);
        if outcome.is_err()
            && let Some(f) = self.files.get_mut(&ino)
        {
            // The content is still only in memory, so a flush that waited for this call has to send it again.
            f.handed_mark = 0;
        }
        match outcome {
            Ok(_) if lease_held => self.on_inline_stored(ino, version),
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
                self.start_move_to_chunks(ino);
            }
            Err(_) => {}
        }
        let gone = matches!(outcome, Err(MetaError::NotFound | MetaError::SessionGone));
        if gone && lease_held {
            self.drop_dirty(ino);
        }
        let error = outcome.err().filter(|_| gone).map(crate::op::to_client_error);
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
        self.call(CallPurpose::Truncate { ino, epoch, ticket, size }, op, LeaseKind::None);
    }
    fn on_truncate_reply(&mut self, ino: InodeId, epoch: LeaseEpoch, ticket: u64, size: u64, outcome: Outcome) {
        let lease_held = self.end_leased_call(ino, epoch);
        if lease_held && let Some(f) = self.files.get_mut(&ino) {
            f.stage = crate::stage::Stage::None;
        }
        match &outcome {
            Ok(MetaOutcome::Attr { attr, inline, zero, .. }) => {
                let newer =
                    self.files.get(&ino).is_some_and(|f| f.lease.is_some() && f.truncate_gen < attr.truncate_gen);
                if lease_held || newer {
                    self.apply_truncate(ino, attr.size, attr.mtime, attr.truncate_gen, *zero, *inline);
                }
            }
            Err(MetaError::NotHeld) => {
                // The truncation was not applied. Retry it under the next lease.
                return self.requeue_truncate(ino, ticket, size, lease_held);
            }
            _ => {}
        }
        self.complete_truncate(ticket, outcome.map(ClientAnswer::Meta).map_err(crate::op::to_client_error));
    }
}
