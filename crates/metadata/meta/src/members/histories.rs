//! Decides which side gives way when a recovered server meets its former peers. Each takes the other for removed, or for a
//! member. See `docs/internals/protocols/restore.md`.

use types::{MdsId, Nanos};

/// A server that was part of a working quorum this recently may only be in an election.
const ELECTION_GRACE: Nanos = Nanos::from_secs(10);

/// When this server was last part of a working quorum.
#[derive(Debug, Default)]
pub(super) struct QuorumContact {
    last: Option<(MdsId, Nanos)>,
    /// The latest peer whose notice was ignored.
    reported: Option<MdsId>,
}

impl QuorumContact {
    pub fn record(&mut self, leader: MdsId, now: Nanos) {
        self.last = Some((leader, now));
    }

    /// Whether to believe that this server was removed. After a real removal, the last leader says so too, or the grace
    /// period ends.
    pub fn accepts_removal(&self, by: MdsId, now: Nanos) -> bool {
        self.last.is_none_or(|(leader, at)| leader == by || now.since(at) >= ELECTION_GRACE)
    }

    /// Returns true the first time in a row that it is called for this peer.
    pub fn is_unreported(&mut self, by: MdsId) -> bool {
        self.reported.replace(by) != Some(by)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_leader_can_remove_a_member_of_a_working_quorum() {
        let (mut contact, at) = (QuorumContact::default(), Nanos::from_secs(100));
        assert!(contact.accepts_removal(MdsId(3), at));
        contact.record(MdsId(1), at);
        assert!(contact.accepts_removal(MdsId(1), at));
        assert!(!contact.accepts_removal(MdsId(3), at + Nanos::from_secs(1)));
        assert!(contact.accepts_removal(MdsId(3), at + ELECTION_GRACE));
    }
}
