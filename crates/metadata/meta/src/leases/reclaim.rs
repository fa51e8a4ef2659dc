//! Decides who gets a file after its write lease was revoked.
//!
//! A lease is usually revoked because a chunk server failed, and its holder still has writes in flight or buffered. It can
//! complete them only if no other session holds the file in between, so it gets the file back before any waiter.

use types::{LeaseEpoch, Nanos, SessionId};

/// A writer that cannot reach the chunk servers must not block the file forever. It loses its priority after this many
/// consecutive reclaims, once [`RECLAIM_TIME`] has also passed. The count covers long outages, and the time covers
/// files with many chunks.
const RECLAIMS_MAX: u32 = 3;
const RECLAIM_TIME: Nanos = Nanos::from_secs(10);

/// How often a writer got the file back while other sessions waited. Reset when it returns the lease.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Reclaims {
    count: u32,
    first: Nanos,
}

impl Reclaims {
    pub fn incremented(self, now: Nanos) -> Reclaims {
        Reclaims { count: self.count + 1, first: if self.count == 0 { now } else { self.first } }
    }
    fn are_exhausted(&self, now: Nanos) -> bool {
        self.count >= RECLAIMS_MAX && now.since(self.first) >= RECLAIM_TIME
    }
}

/// The writer whose lease was revoked last, until the next grant.
#[derive(Clone, Copy, Debug)]
pub(super) struct RevokedWriter {
    pub session: SessionId,
    /// Epoch of the revoked lease.
    pub epoch: LeaseEpoch,
    /// No other session has held the file since this epoch.
    pub exclusive_since: LeaseEpoch,
    pub reclaims: Reclaims,
    /// True if a minimum lease epoch above `epoch` was proposed.
    pub min_epoch_proposed: bool,
}

/// What must happen before another session is granted the file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ReclaimStep {
    /// Grant the file to the revoked writer.
    Reclaim,
    /// Commit this minimum lease epoch. The writer will declare its revoked lease to the next leader, which must reject
    /// it.
    RaiseMinEpoch(LeaseEpoch),
    /// Wait until the minimum lease epoch is committed.
    Wait,
    /// Grant the file to the other session.
    Proceed,
}

impl RevokedWriter {
    /// Chooses the next step. `may_reclaim` means that the writer is connected and has acknowledged the revocation.
    /// `min_epoch` is the file's committed minimum lease epoch.
    pub fn before_other_grant(&self, may_reclaim: bool, min_epoch: LeaseEpoch, now: Nanos) -> ReclaimStep {
        if may_reclaim && !self.reclaims.are_exhausted(now) {
            ReclaimStep::Reclaim
        } else if min_epoch > self.epoch {
            ReclaimStep::Proceed
        } else if self.min_epoch_proposed {
            ReclaimStep::Wait
        } else {
            ReclaimStep::RaiseMinEpoch(LeaseEpoch(self.epoch.0 + 1))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn priority_ends_after_both_limits_and_then_the_min_epoch_is_raised() {
        let (epoch, start) = (LeaseEpoch(7), Nanos::from_secs(1));
        let late = start + RECLAIM_TIME;
        let reclaims = Reclaims::default().incremented(start);
        let mut w =
            RevokedWriter { session: SessionId(1), epoch, exclusive_since: epoch, reclaims, min_epoch_proposed: false };
        assert_eq!(w.before_other_grant(true, LeaseEpoch::NONE, late), ReclaimStep::Reclaim);
        w.reclaims = w.reclaims.incremented(start).incremented(start);
        assert_eq!(w.before_other_grant(true, LeaseEpoch::NONE, start), ReclaimStep::Reclaim);
        assert_eq!(w.before_other_grant(true, epoch, late), ReclaimStep::RaiseMinEpoch(LeaseEpoch(8)));
        w.min_epoch_proposed = true;
        assert_eq!(w.before_other_grant(false, epoch, start), ReclaimStep::Wait);
        assert_eq!(w.before_other_grant(false, LeaseEpoch(8), start), ReclaimStep::Proceed);
    }
}
