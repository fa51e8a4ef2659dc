//! Chooses the chunk server addresses for a reply. A peer gets them all once per connection, and then those that change.
//! Every reply also repeats a few in rotation, which repairs the loss of an earlier one.

use super::Server;
use std::collections::{BTreeMap, BTreeSet};
use types::{CsId, NodeId};

/// The number of unchanged addresses in a reply.
const REPEATED: usize = 8;

/// What one peer has been sent. The default is nothing.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Sent {
    /// The number of [`AddressChanges`] that it has, or `None` if it needs all addresses.
    changes: Option<usize>,
    next_repeated: CsId,
}

/// The servers whose addresses have changed in this term, oldest first.
#[derive(Debug, Default)]
pub(super) struct AddressChanges {
    servers: Vec<CsId>,
    announced: usize,
}

impl AddressChanges {
    pub fn record(&mut self, cs: CsId) {
        self.servers.push(cs);
    }

    /// Returns true if there were changes since the last call.
    pub fn take_news(&mut self) -> bool {
        std::mem::replace(&mut self.announced, self.servers.len()) < self.servers.len()
    }

    /// Returns the addresses for the next reply to a peer, and updates `sent`.
    pub fn select(&self, servers: &BTreeMap<CsId, Server>, sent: &mut Sent) -> Vec<(NodeId, String)> {
        let entry = |(cs, s): (&CsId, &Server)| (!s.addr.is_empty()).then(|| (NodeId::Cs(*cs), s.addr.clone()));
        let Some(known) = sent.changes.replace(self.servers.len()) else {
            return servers.iter().filter_map(entry).collect();
        };
        let from = sent.next_repeated;
        let mut rotation = servers.range(from..).chain(servers.range(..from)).map(|(cs, _)| *cs);
        let changed = self.servers.iter().skip(known).copied();
        let chosen: BTreeSet<CsId> = rotation.by_ref().take(REPEATED).chain(changed).collect();
        sent.next_repeated = rotation.next().unwrap_or_default();
        chosen.iter().filter_map(|cs| servers.get_key_value(cs)).filter_map(entry).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::Nanos;

    #[test]
    fn a_peer_gets_all_addresses_then_changes_and_a_rotation() {
        let servers = (1..=20).map(|n| (CsId(n), Server::unregistered("address", "", Nanos::ZERO))).collect();
        let (mut changes, mut sent) = (AddressChanges::default(), Sent::default());
        let mut next = |changes: &AddressChanges| {
            changes.select(&servers, &mut sent).into_iter().map(|(node, _)| node).collect::<Vec<_>>()
        };
        let nodes = |ranges: &[std::ops::RangeInclusive<u32>]| {
            ranges.iter().cloned().flatten().map(|n| NodeId::Cs(CsId(n))).collect::<Vec<_>>()
        };
        assert_eq!(next(&changes).len(), 20);
        changes.record(CsId(19));
        assert!(changes.take_news() && !changes.take_news());
        assert_eq!(next(&changes), nodes(&[1..=8, 19..=19]));
        assert_eq!(next(&changes), nodes(&[9..=12, 13..=16]));
        assert_eq!(next(&changes), nodes(&[1..=4, 17..=20]));
    }
}
