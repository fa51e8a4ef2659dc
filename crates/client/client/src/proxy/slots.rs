//! What a write proxy remembers about each operation slot of each shared writer, so that it answers duplicates and
//! retries consistently.

use std::collections::BTreeMap;
use types::{OpId, SessionId};
use wire::share::{ShareMsg, ShareReply};

/// The outcome of the newest operation of a slot at this proxy.
#[derive(Clone, Copy, Debug)]
struct SlotOutcome {
    seq: u32,
    attempt: u32,
    /// It may have been applied.
    maybe_applied: bool,
    /// The final reply, if the operation was not applied and never will be. A delayed duplicate gets the same reply,
    /// because the shared writer may have moved on.
    final_reply: Option<ShareReply>,
}
/// Maximum number of slots tracked. Those of the oldest sessions are evicted first.
const TRACKED_SLOTS_MAX: usize = 1 << 16;

/// The history of the slots that this incarnation has seen.
#[derive(Debug, Default)]
pub(super) struct SlotHistory {
    /// The newest operation of each slot.
    outcomes: BTreeMap<(SessionId, u16), SlotOutcome>,
    /// The newest session that has had an entry evicted.
    evicted_upto: SessionId,
}

impl SlotHistory {
    /// Returns `None` if the request is to be executed, and otherwise the reply. `Refused` is used only if this
    /// incarnation knows that the operation was not applied here. A refused attempt stays refused, because the shared
    /// writer responds with a new attempt.
    pub fn admit(&mut self, request: &ShareMsg, can_execute: bool) -> Option<ShareReply> {
        let (OpId { session, slot, seq }, attempt) = (request.op, request.attempt);
        let last = self.outcomes.get(&(session, slot)).copied();
        if last.is_none()
            && self.outcomes.len() >= TRACKED_SLOTS_MAX
            && let Some(((evicted, _), _)) = self.outcomes.pop_first()
        {
            self.evicted_upto = self.evicted_upto.max(evicted);
        }
        let reply = match last {
            // The shared writer has since reused the slot.
            Some(last) if last.seq > seq => return Some(ShareReply::Ended),
            Some(last) if last.seq == seq && last.final_reply.is_some() => return last.final_reply,
            Some(last) if last.seq == seq && last.maybe_applied => return (!can_execute).then_some(ShareReply::Ended),
            Some(last) if last.seq == seq && last.attempt >= attempt => return Some(ShareReply::Refused),
            None if session <= self.evicted_upto => ShareReply::Ended,
            _ => ShareReply::Refused,
        };
        let maybe_applied = reply == ShareReply::Ended;
        self.outcomes.insert((session, slot), SlotOutcome { seq, attempt, maybe_applied, final_reply: None });
        (!can_execute).then_some(reply)
    }
    /// Whether no earlier attempt of the operation can have been applied by this proxy.
    pub fn is_unapplied(&self, op: OpId) -> bool {
        self.outcomes.get(&(op.session, op.slot)).is_some_and(|last| last.seq == op.seq && !last.maybe_applied)
    }
    pub fn record_reply(&mut self, op: OpId, reply: ShareReply) {
        if let Some(last) = self.outcomes.get_mut(&(op.session, op.slot)).filter(|last| last.seq == op.seq) {
            last.maybe_applied |= reply != ShareReply::Refused;
            last.final_reply = matches!(reply, ShareReply::Mismatch { .. } | ShareReply::Failed(_)).then_some(reply);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{InodeId, LeaseEpoch};
    use wire::share::{ShareCtl, ShareOp};

    #[test]
    fn a_refused_attempt_is_never_executed() {
        let mut s = SlotHistory::default();
        let request = |slot, seq, attempt| {
            let op = OpId { session: SessionId(7), slot, seq };
            let request = ShareCtl::Request(ShareOp::Append { after: 0 });
            ShareMsg { attempt, ..ShareMsg::new(InodeId(2), LeaseEpoch(5), op, 0, request) }
        };
        assert_eq!(s.admit(&request(0, 1, 0), false), Some(ShareReply::Refused));
        assert_eq!(s.admit(&request(0, 1, 0), true), Some(ShareReply::Refused), "a duplicate stays refused");
        assert_eq!(s.admit(&request(0, 1, 1), true), None, "a new attempt is admitted");
        s.record_reply(request(0, 1, 1).op, ShareReply::Refused);
        assert_eq!(s.admit(&request(0, 1, 1), true), Some(ShareReply::Refused));
        assert_eq!(s.admit(&request(0, 1, 0), true), Some(ShareReply::Refused), "a delayed older attempt is refused");
        assert_eq!(s.admit(&request(0, 1, 2), true), None);
        s.record_reply(request(0, 1, 2).op, ShareReply::Ended);
        assert_eq!(s.admit(&request(0, 1, 3), false), Some(ShareReply::Ended), "the operation may have been applied");
        assert_eq!(s.admit(&request(0, 1, 3), true), None, "it is admitted so that it can be looked up");
        assert_eq!(
            s.admit(&request(0, 2, 0), false),
            Some(ShareReply::Refused),
            "the slot's next operation starts afresh"
        );
        assert_eq!(s.admit(&request(0, 1, 3), true), Some(ShareReply::Ended), "the slot has been reused");
        assert_eq!(s.admit(&request(0, 3, 0), true), None);
        s.record_reply(request(0, 3, 0).op, ShareReply::Mismatch { at: 4 });
        assert_eq!(
            s.admit(&request(0, 3, 0), true),
            Some(ShareReply::Mismatch { at: 4 }),
            "a duplicate gets the stored reply"
        );
        assert_eq!(s.admit(&request(0, 1, 4), false), Some(ShareReply::Ended), "the slot was reused long ago");
        s.evicted_upto = SessionId(7);
        assert_eq!(
            s.admit(&request(1, 1, 0), false),
            Some(ShareReply::Ended),
            "the outcome is unknown after an eviction"
        );
        assert_eq!(s.admit(&request(1, 1, 1), false), Some(ShareReply::Ended));
    }
}
