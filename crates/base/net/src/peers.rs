//! Per-peer state: the address, the live connections, frames waiting for a connection, and the reconnect backoff.

use crate::address::Address;
use crate::send::PendingFrames;
use std::collections::BTreeMap;
use types::{Nanos, NodeId};

/// The backoff after the first failure.
const MIN_BACKOFF: Nanos = Nanos::from_millis(10);
const MAX_BACKOFF: Nanos = Nanos::from_millis(500);
/// Only an operator can undo a revocation, and each attempt costs both sides a handshake.
const REVOKED_BACKOFF: Nanos = Nanos::from_secs(5);
/// A connection that lasts this long resets the backoff.
const STABLE_AFTER: Nanos = Nanos::from_secs(1);

/// The state of an outgoing connection attempt.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Dialling {
    /// No attempt is in progress.
    #[default]
    No,
    /// The host name is being resolved.
    Resolving,
    /// This connection is being established or is waiting for the peer's `Hello`.
    Conn(u64),
}

#[derive(Default)]
pub(crate) struct Peer {
    pub(crate) address: Option<Address>,
    /// Tokens of live connections, the newest last.
    pub(crate) live: Vec<u64>,
    pub(crate) dialling: Dialling,
    /// Attempts to connect to other addresses that are still running beside the one in `dialling`.
    pub(crate) earlier_attempts: Vec<u64>,
    /// The live connections that the dialled one is to replace, because their path has failed.
    pub(crate) replacing: Vec<u64>,
    /// Frames to send once the connection is live.
    pub(crate) held: PendingFrames,
    failures: u32,
    /// A failure to connect has been logged, and nothing has answered at the peer's address since.
    pub(crate) is_known_unreachable: bool,
    /// The peer has just refused this process's key for good.
    pub(crate) is_revoked_by: bool,
    /// The end of the current backoff.
    pub(crate) retry_at: Nanos,
    /// A frame was dropped during the backoff, so the node gets a reset when the backoff ends.
    pub(crate) reset_pending: bool,
}

impl Peer {
    /// Starts the next backoff after a failed dial or a broken connection.
    pub(crate) fn record_failure(&mut self, now: Nanos) {
        let pause = Nanos(MIN_BACKOFF.0 << self.failures.min(16)).min(MAX_BACKOFF);
        self.failures += 1;
        self.retry_at = now + if std::mem::take(&mut self.is_revoked_by) { REVOKED_BACKOFF } else { pause };
    }
    /// Records that a connection that became live at `since` broke at `now`.
    pub(crate) fn record_disconnect(&mut self, since: Nanos, now: Nanos) {
        if now.since(since) >= STABLE_AFTER {
            self.failures = 0;
        }
        self.record_failure(now);
    }
    /// Sets a new address and resets the backoff, because failures at the old address are irrelevant.
    pub(crate) fn set_address(&mut self, to: Address) {
        self.address = Some(to);
        self.is_known_unreachable = false;
        self.failures = 0;
        self.retry_at = Nanos::ZERO;
    }
    fn is_idle(&self) -> bool {
        self.address.is_none() && self.live.is_empty() && self.dialling == Dialling::No && !self.reset_pending
    }
}

/// All peers.
#[derive(Default)]
pub(crate) struct Peers(BTreeMap<NodeId, Peer>);

impl Peers {
    pub(crate) fn get(&self, node: NodeId) -> Option<&Peer> {
        self.0.get(&node)
    }
    pub(crate) fn get_mut(&mut self, node: NodeId) -> Option<&mut Peer> {
        self.0.get_mut(&node)
    }
    pub(crate) fn entry(&mut self, node: NodeId) -> &mut Peer {
        self.0.entry(node).or_default()
    }
    /// Removes `node` if it has no state worth retaining. Without this the map would grow forever, because every client
    /// process has a new id.
    pub(crate) fn remove_if_idle(&mut self, node: NodeId) {
        if self.0.get(&node).is_some_and(Peer::is_idle) {
            self.0.remove(&node);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_up_to_half_a_second() {
        let mut p = Peer::default();
        let now = Nanos::from_secs(5);
        let pauses: Vec<u64> = (0..8)
            .map(|_| {
                p.record_failure(now);
                p.retry_at.since(now).as_millis()
            })
            .collect();
        assert_eq!(pauses, [10, 20, 40, 80, 160, 320, 500, 500]);
        p.record_disconnect(Nanos::from_millis(4500), now);
        assert_eq!(p.retry_at.since(now).as_millis(), 500, "a short-lived connection must not reset the backoff");
        p.record_disconnect(Nanos::from_secs(4), now);
        assert_eq!(p.retry_at.since(now).as_millis(), 10);
        p.is_revoked_by = true;
        p.record_failure(now);
        assert_eq!((p.retry_at.since(now), p.is_revoked_by), (REVOKED_BACKOFF, false));
    }

    #[test]
    fn only_idle_peers_are_removed() {
        let mut all = Peers::default();
        let node = NodeId::Cs(types::CsId(1));
        all.entry(node).live.push(7);
        all.remove_if_idle(node);
        assert!(all.get(node).is_some());
        all.entry(node).live.clear();
        all.remove_if_idle(node);
        assert!(all.get(node).is_none());
    }
}
