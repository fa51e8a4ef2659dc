//! Which way the records of a chunk take: from the holder to each member, or from one member to the next.
//!
//! Side by side is the shortest way. Relayed, a record crosses the holder's link once instead of once for each copy, which is what
//! long ones want. A member takes records in order only, so all that are under way go the same way.

/// After so many records in a row that would rather go the other way, those under way are waited for.
const PATIENCE: u32 = 8;

/// The way of one chunk.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Route {
    /// Records of so many bytes or more want to be relayed; None = none may be.
    pub least: Option<u32>,
    relayed: bool,
    /// Records in a row that went against their wish.
    against: u32,
}

impl Route {
    /// Are records relayed at present?
    pub fn is_relayed(&self) -> bool {
        self.relayed
    }
    /// A record with so many bytes is issued. `quiet`: no other one is under way.
    pub fn choose(&mut self, bytes: usize, quiet: bool) {
        let wish = self.least.is_some_and(|least| bytes >= least as usize);
        if quiet {
            self.relayed = wish;
        }
        self.against = if wish == self.relayed { 0 } else { self.against + 1 };
    }
    /// Should no record be issued until those under way are acknowledged?
    pub fn turns(&self) -> bool {
        self.against >= PATIENCE
    }
    /// Side by side from now on. False: so it was.
    pub fn leave(&mut self) -> bool {
        core::mem::take(&mut self.relayed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_records_follow_a_long_one_for_a_while_and_never_overtake_it() {
        let mut r = Route { least: Some(8192), ..Route::default() };
        r.choose(8192, true);
        for _ in 0..PATIENCE {
            assert!(!r.turns());
            r.choose(4096, false);
            assert!(r.is_relayed());
        }
        assert!(r.turns());
        r.choose(4096, true);
        assert!(!r.is_relayed() && !r.turns());
        r.choose(8192, false);
        assert!(!r.is_relayed());
    }
}
