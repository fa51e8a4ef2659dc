//! Divides a server's free space among those who want it: guests first, then chunks below their minimum, then all other work.

use super::{ChunkServers, Server};
use crate::context::Context;
use placement::Rule;
use types::CsId;

/// A resync may add this part of the reserve for guests to a server that was beyond its limit already.
const RESYNC_GROWTH_DIVISOR: u64 = 4;

/// Who needs space.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Priority {
    /// A write waits for it. It may use all space up to the fill margin.
    Guest,
    /// The chunk has fewer failure domains than its minimum. It may use half of the reserve for guests.
    BelowMinimum,
    /// All other work leaves the whole reserve.
    Background,
}

/// The space that a server must have to take a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SpaceNeed {
    pub priority: Priority,
    pub bytes: u64,
}

impl SpaceNeed {
    /// A new chunk is empty.
    pub const NEW_CHUNK: SpaceNeed = SpaceNeed { priority: Priority::Guest, bytes: 1 };
    /// Any server has this much. It shows where a replica would go if there were space.
    pub const NOTHING: SpaceNeed = SpaceNeed { priority: Priority::Guest, bytes: 0 };
}

impl Server {
    /// Returns the bytes that work of this priority must leave unallocated.
    pub fn kept_from(&self, priority: Priority) -> u64 {
        match priority {
            Priority::Guest => self.reserved,
            Priority::BelowMinimum => self.reserved + self.guest_reserve / 2,
            Priority::Background => self.reserved + self.guest_reserve,
        }
    }

    /// Returns the bytes that work of this priority may allocate.
    pub fn headroom(&self, priority: Priority) -> u64 {
        self.space.capacity.saturating_sub(self.kept_from(priority)).saturating_sub(self.space.allocated)
    }

    /// Like [`Self::headroom`], for bringing former replicas up to date. They occupy their space already, so a restart of a nearly
    /// full server must not leave their chunks degraded.
    pub fn resync_headroom(&self, priority: Priority) -> u64 {
        let limit = self.allocated_before_resync + self.guest_reserve / RESYNC_GROWTH_DIVISOR;
        self.headroom(priority).max(limit.min(self.space.capacity).saturating_sub(self.space.allocated))
    }
}

impl ChunkServers {
    /// Whether a running server has used up even its margin, or refuses writes.
    pub fn is_exhausted(&self, cx: &Context, cs: CsId) -> bool {
        let Some(server) = self.get(cs).filter(|server| server.is_running(cx.now)) else { return false };
        server.space.allocated >= server.space.capacity || self.is_out_of_space(cs)
    }

    /// Whether some of these servers are full, and none of the others is expected back.
    pub fn are_full(&self, cx: &Context, rule: Rule, servers: &[CsId]) -> bool {
        let is_full = |cs: &CsId| {
            self.get(*cs).is_some_and(|s| {
                s.is_running(cx.now) && (s.free() == 0 || self.is_out_of_space(*cs) || !rule.allows(s.tier()))
            })
        };
        servers.iter().any(is_full) && !self.expected_back(cx).iter().any(|cs| servers.contains(cs))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::Nanos;

    fn server(allocated: u64, allocated_before_resync: u64) -> Server {
        let mut server = Server::unregistered("", "", Nanos::ZERO);
        server.space.capacity = 1000;
        server.space.allocated = allocated;
        server.reserved = 50;
        server.guest_reserve = 40;
        server.allocated_before_resync = allocated_before_resync;
        server
    }

    #[test]
    fn guests_get_the_most_space_and_background_work_the_least() {
        let priorities = [Priority::Guest, Priority::BelowMinimum, Priority::Background];
        assert_eq!(priorities.map(|priority| server(800, 0).headroom(priority)), [150, 130, 110]);
        assert_eq!(priorities.map(|priority| server(920, 0).headroom(priority)), [30, 10, 0]);
    }

    #[test]
    fn a_resync_beyond_the_limit_grows_by_a_quarter_of_the_reserve() {
        let headroom = |allocated, before| server(allocated, before).resync_headroom(Priority::Background);
        assert_eq!([headroom(800, 700), headroom(910, 700)], [110, 0]);
        assert_eq!([headroom(930, 930), headroom(935, 930), headroom(940, 930)], [10, 5, 0]);
    }
}
