//! The peer addresses of the metadata servers. The replicated state has the address with which a server was added. A
//! server that was renumbered announces its new one, and reaches its peers through its corrected configuration file.

use std::collections::BTreeMap;
use types::{MdsId, Nanos};

/// How long one address of a silent peer is tried before the next one.
const TRY_INTERVAL: Nanos = Nanos::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct Addresses {
    configured: BTreeMap<MdsId, String>,
    /// What each server, including this one, last said about itself.
    announced: BTreeMap<MdsId, String>,
    /// What the event loop was last told to dial.
    dialled: BTreeMap<MdsId, String>,
}

impl Addresses {
    pub fn new(me: MdsId, configured: &[(MdsId, String)]) -> Addresses {
        let announced = configured.iter().filter(|(id, _)| *id == me).cloned().collect();
        Addresses { configured: configured.iter().cloned().collect(), announced, dialled: BTreeMap::new() }
    }
    /// Returns the address that a server has announced.
    pub fn announced(&self, id: MdsId) -> Option<&str> {
        self.announced.get(&id).map(String::as_str)
    }
    /// Records an announcement. Returns true if the address is new.
    pub fn announce(&mut self, id: MdsId, address: &str) -> bool {
        !address.is_empty() && self.announced.insert(id, address.into()).is_none_or(|old| old != address)
    }
    /// Returns the address at which to dial a peer, if it has changed. `stored` comes from the replicated state, and
    /// `silence` is the time since the peer was last heard.
    pub fn next_dial(&mut self, id: MdsId, stored: &str, silence: Nanos) -> Option<String> {
        let mut candidates = vec![self.announced(id).unwrap_or(stored)];
        for other in self.configured.get(&id).map(String::as_str).into_iter().chain([stored]) {
            if !candidates.contains(&other) {
                candidates.push(other);
            }
        }
        let address = candidates[(silence.0 / TRY_INTERVAL.0) as usize % candidates.len()].to_owned();
        (self.dialled.insert(id, address.clone()).as_ref() != Some(&address)).then_some(address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_peer_is_tried_at_every_known_address() {
        let (me, peer) = (MdsId(1), MdsId(2));
        let mut a = Addresses::new(me, &[(me, "own".into()), (peer, "configured".into())]);
        let dial = |a: &mut Addresses, seconds| a.next_dial(peer, "stored", Nanos::from_secs(seconds));
        assert_eq!(
            [0, 1, 2, 4].map(|s| dial(&mut a, s)),
            [Some("stored"), None, Some("configured"), Some("stored")].map(|a| a.map(String::from))
        );
        assert!(a.announce(peer, "new") && !a.announce(peer, "new") && !a.announce(peer, ""));
        assert_eq!((dial(&mut a, 0).as_deref(), a.announced(me)), (Some("new"), Some("own")));
    }
}
