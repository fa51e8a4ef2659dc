//! The times that follow from the failover budget.

use serde::{Deserialize, Serialize};
use types::Nanos;

/// The part of the budget that is left for the storage fence, which waits for chunk read leases to expire.
const FENCE_MS: u32 = 750;

/// The failover budget in milliseconds: the time from a host's failure until other hosts may take over from it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Timing(pub u32);

impl Timing {
    /// The leader declares a node failed after this much silence.
    pub fn failure_timeout(self) -> Nanos {
        Nanos::from_millis(self.0.saturating_sub(FENCE_MS).into())
    }
    /// How long a node may act after sending a heartbeat that was answered. It allows for 5 % drift on both clocks.
    pub fn lease(self) -> Nanos {
        Nanos(self.failure_timeout().0 / 112 * 100)
    }
    /// When, within its lease, an isolated node starts to stop its services.
    pub fn stop_after(self) -> Nanos {
        Nanos(self.lease().0 / 5 * 4)
    }
    pub fn heartbeat_interval(self) -> Nanos {
        Nanos(self.stop_after().0 / 10).clamp(Nanos::from_millis(50), Nanos::from_secs(2))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::FAILOVER_BUDGET;

    #[test]
    fn every_allowed_budget_outlasts_an_election_and_ends_the_lease_before_the_failure() {
        for budget in [FAILOVER_BUDGET.range.0, FAILOVER_BUDGET.default, FAILOVER_BUDGET.range.1] {
            let t = Timing(budget as u32);
            assert!(t.stop_after() > t.heartbeat_interval() + Nanos::from_millis(1200), "{budget}");
            assert!(t.stop_after() < t.lease() && t.lease().0 / 95 * 105 < t.failure_timeout().0, "{budget}");
        }
    }
}
