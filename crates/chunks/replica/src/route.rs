//! Chooses how the records of a chunk travel: directly from the holder to each member, or relayed from member to
//! member.
//!
//! Direct sends have the lowest latency. A relayed record crosses the holder's link once instead of once per replica,
//! which suits large records. Members accept records only in order, so all records in flight take the same route.

/// After this many consecutive records that prefer the other route, in-flight records are drained so that it can
/// switch.
const SWITCH_THRESHOLD: u32 = 8;

/// The current route of one chunk.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Route {
    /// Records of at least this many bytes prefer to be relayed. `None` disables relaying.
    pub relay_min_bytes: Option<u32>,
    relayed: bool,
    /// Number of consecutive records that did not take their preferred route.
    mismatches: u32,
}

impl Route {
    pub fn is_relayed(&self) -> bool {
        self.relayed
    }
    /// Updates the route for a new record of `bytes` bytes. `idle` means that no other record is in flight.
    pub fn choose(&mut self, bytes: usize, idle: bool) {
        let prefers_relay = self.relay_min_bytes.is_some_and(|least| bytes >= least as usize);
        if idle {
            self.relayed = prefers_relay;
        }
        self.mismatches = if prefers_relay == self.relayed { 0 } else { self.mismatches + 1 };
    }
    /// Whether new records must wait for those in flight, so that the route can switch.
    pub fn is_switching(&self) -> bool {
        self.mismatches >= SWITCH_THRESHOLD
    }
    /// Switches to direct sends. Returns whether records were being relayed.
    pub fn stop_relaying(&mut self) -> bool {
        core::mem::take(&mut self.relayed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_records_follow_a_long_one_for_a_while_and_never_overtake_it() {
        let mut r = Route { relay_min_bytes: Some(8192), ..Route::default() };
        r.choose(8192, true);
        for _ in 0..SWITCH_THRESHOLD {
            assert!(!r.is_switching());
            r.choose(4096, false);
            assert!(r.is_relayed());
        }
        assert!(r.is_switching());
        r.choose(4096, true);
        assert!(!r.is_relayed() && !r.is_switching());
        r.choose(8192, false);
        assert!(!r.is_relayed());
    }
}
