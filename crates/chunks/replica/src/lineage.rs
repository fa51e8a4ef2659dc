//! Which incarnations of a chunk server have run on a store. The metadata records the incarnation that registered last;
//! a store that does not list it is an older image and may lack acknowledged writes.

use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use types::Incarnation;

/// Incarnations that are kept besides the one that registered last.
const RECENT_MAX: usize = 32;
/// Low bits of a tracked incarnation, which are random.
const RANDOM_BITS: u32 = 40;
/// High bits of a tracked incarnation.
const TAG: u64 = 0x6c_696e;

/// Tags a random incarnation as one that records itself in its store. The first release records nothing, so the absence
/// of its incarnations from a store proves nothing.
pub fn tracked(random: Incarnation) -> Incarnation {
    Incarnation(TAG << RANDOM_BITS | random.0 & ((1 << RANDOM_BITS) - 1))
}

/// Whether the incarnation was durable in its store before it first tried to register.
pub fn is_tracked(incarnation: Incarnation) -> bool {
    incarnation.0 >> RANDOM_BITS == TAG
}

/// The incarnations that a store remembers.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Lineage {
    /// The newest one known to have registered. Kept apart so that a series of failed starts cannot push it out.
    registered: Incarnation,
    /// Oldest first. Any of them may have registered without receiving the reply.
    recent: Vec<Incarnation>,
}

impl Lineage {
    /// Records a start.
    pub fn begin(&mut self, incarnation: Incarnation) {
        self.recent.push(incarnation);
        self.recent.drain(..self.recent.len().saturating_sub(RECENT_MAX));
    }
    /// Records a successful registration. Returns whether that changed anything.
    pub fn confirm(&mut self, incarnation: Incarnation) -> bool {
        core::mem::replace(&mut self.registered, incarnation) != incarnation
    }
    /// Whether no tracked incarnation has opened the store.
    pub fn is_empty(&self) -> bool {
        self.recent.is_empty()
    }
    /// Returns every recorded incarnation.
    pub fn incarnations(&self) -> Vec<Incarnation> {
        self.recent.iter().copied().chain([self.registered]).filter(|i| i.is_some()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_starts_do_not_push_out_the_registered_incarnation() {
        let mut lineage = Lineage::default();
        let first = tracked(Incarnation(1));
        lineage.begin(first);
        assert!(lineage.confirm(first) && !lineage.confirm(first));
        (2..1000).for_each(|i| lineage.begin(tracked(Incarnation(i))));
        let all = lineage.incarnations();
        assert!(all.contains(&first) && all.len() == RECENT_MAX + 1);
        assert!(is_tracked(first) && is_tracked(tracked(Incarnation(u64::MAX))) && !is_tracked(Incarnation(1)));
    }
}
