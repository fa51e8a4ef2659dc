//! Remembers which chunk servers have been slow to answer a read, so that later reads try the others first.

use std::collections::BTreeMap;
use types::{CsId, Nanos};

/// A disk may be slow for hours, so its server is retried only this often.
const PENALTY: Nanos = Nanos::from_secs(10);

/// How a server has answered reads lately, from the best on.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Responsiveness {
    Normal,
    Slow,
    /// It has answered no read since one was overdue. In a busy cluster every server is slow at times, and a dead one must
    /// still come last.
    Silent,
}

/// The responsiveness of each server that has left a read overdue, and until when that counts.
#[derive(Debug, Default)]
pub(crate) struct SlowServers(BTreeMap<CsId, (Responsiveness, Nanos)>);

impl SlowServers {
    pub fn note_overdue(&mut self, cs: CsId, now: Nanos) {
        self.0.insert(cs, (Responsiveness::Silent, now + PENALTY));
    }
    /// Records a reply to a read, even if another member has answered it first.
    pub fn note_reply(&mut self, cs: CsId) {
        if let Some((responsiveness, _)) = self.0.get_mut(&cs) {
            *responsiveness = Responsiveness::Slow;
        }
    }
    pub fn responsiveness(&self, cs: CsId, now: Nanos) -> Responsiveness {
        match self.0.get(&cs) {
            Some((responsiveness, until)) if now < *until => *responsiveness,
            _ => Responsiveness::Normal,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Responsiveness::{Normal, Silent, Slow};
    use super::*;

    #[test]
    fn a_late_reply_raises_a_server_above_a_silent_one_until_both_are_retried() {
        let (mut servers, start) = (SlowServers::default(), Nanos::from_secs(1));
        [1, 2].into_iter().for_each(|cs| servers.note_overdue(CsId(cs), start));
        [2, 3].into_iter().for_each(|cs| servers.note_reply(CsId(cs)));
        let at = |now| [1, 2, 3].map(|cs| servers.responsiveness(CsId(cs), now));
        assert_eq!([at(start), at(start + PENALTY)], [[Silent, Slow, Normal], [Normal; 3]]);
    }
}
