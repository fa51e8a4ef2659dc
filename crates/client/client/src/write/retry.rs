//! Determines whether an unanswered shared-writer operation was applied, from the operation tables of the replicas.

use super::changes::Start;
use super::{PriorAttempt, QueuedChange, Writer};
use crate::chunks::Ready;
use crate::op::ClientError;
use host::node::Effects;
use marks::coverage_point;
use replica::ops::OpStatus;
use types::Nanos;
use wire::share::RecordLocation;

/// A younger operation is in no stripe. The leader waits twice as long, which allows for a difference of wall clocks.
const ENCODED_AGE_MIN: Nanos = Nanos::from_secs(30);

/// The result of looking up an operation.
enum Lookup {
    /// It was applied at this file offset.
    Applied {
        at: u64,
        location: RecordLocation,
    },
    /// Its shared writer has since reused the slot.
    Superseded,
    NotApplied,
    /// The result is not available yet.
    Pending,
    /// The result cannot be determined under this lease.
    Unknown,
}

impl Writer<'_> {
    /// Checks whether an earlier attempt has applied a change. Returns `None` if it is to be executed.
    pub(super) fn check_prior_attempt(&mut self, queued: &QueuedChange, fx: &mut Effects) -> Option<Start> {
        let (ticket, prior) = (queued.ticket, queued.attempt.filter(|_| self.env.rules().retries_known)?);
        Some(match self.look_up(&prior, queued.change.is_append(), queued.since, fx) {
            Lookup::NotApplied => return None,
            Lookup::Pending => Start::Wait,
            Lookup::Unknown => {
                self.proxy.require_own_lease(ticket);
                Start::Finished(Err(ClientError::LeaseLost))
            }
            Lookup::Superseded => {
                self.ops.cancel(ticket);
                self.proxy.drop_superseded(ticket);
                Start::Started
            }
            Lookup::Applied { at, location } => {
                coverage_point!("client.operation-had-happened");
                self.ops.place_append(ticket, at);
                self.note_written(ticket, location);
                if !prior.part {
                    self.finish_if_idle(ticket);
                }
                Start::Started
            }
        })
    }
    /// Looks up an operation under a write lease. An append may be anywhere beyond the size that the file had when it
    /// was submitted.
    fn look_up(&mut self, prior: &PriorAttempt, is_append: bool, since: Nanos, fx: &mut Effects) -> Lookup {
        // Applying it would have moved inline content to chunks.
        if !prior.sent || self.file.buffer.is_inline() {
            return Lookup::NotApplied;
        }
        let was_truncated = self.file.size.truncate_gen() != prior.begun.truncate_gen;
        // Only the shared writer itself knows the age of its operation.
        let may_be_encoded = !prior.part || self.env.now().since(since) >= ENCODED_AGE_MIN;
        let log2 = self.chunks.chunk_log2();
        let first = (prior.after >> log2) as u32;
        let last = if is_append { (self.file.size.planned() >> log2) as u32 } else { first };
        for index in first..=last.max(first) {
            let ready = self.chunk_handler().prepare(index, false, since, fx);
            let encoded_at = self.chunks.stripe(index).and_then(|stripe| stripe.hides_ops_before);
            let was_truncated = was_truncated || may_be_encoded && encoded_at > Some(prior.begun.newest_chunk);
            match ready {
                Ready::Hole if was_truncated => return unknown_after_truncation(),
                Ready::Hole => continue,
                Ready::Lost => return unknown_after_truncation(),
                Ready::Wait => return Lookup::Pending,
                Ready::Yes => {}
            }
            let Some(chunk) = self.chunks.get(index) else { return Lookup::Pending };
            let Some(applied) = chunk.applied_ops() else { return Lookup::Unknown };
            match applied.find(prior.op) {
                OpStatus::NotApplied if was_truncated && chunk.id() > prior.begun.newest_chunk => {
                    return unknown_after_truncation();
                }
                OpStatus::NotApplied => {}
                OpStatus::Superseded => return Lookup::Superseded,
                OpStatus::Applied(op) => {
                    let epoch = self.lease.epoch().unwrap_or_default();
                    let location = RecordLocation { chunk: chunk.id(), index, epoch, record: op.record };
                    return Lookup::Applied { at: (u64::from(index) << log2) + u64::from(op.offset), location };
                }
            }
        }
        if was_truncated && is_append { unknown_after_truncation() } else { Lookup::NotApplied }
    }
}

/// The file was truncated or encoded after the operation was submitted, which may have removed the evidence of it.
fn unknown_after_truncation() -> Lookup {
    coverage_point!("client.tried-before-a-cut");
    Lookup::Unknown
}
