//! `host:port` addresses and their resolution to socket addresses. Names are resolved on a separate thread, because the
//! system resolver blocks.

use host::wake::Waker;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Mutex, MutexGuard};
use types::NodeId;

/// The address of a node.
#[derive(Default)]
pub(crate) struct Address {
    /// The address as it was configured.
    pub(crate) text: String,
    resolved: Vec<SocketAddr>,
    next: usize,
    tried: usize,
}
impl Address {
    pub(crate) fn new(text: String) -> Address {
        let resolved = text.parse().into_iter().collect();
        Address { text, resolved, next: 0, tried: 0 }
    }
    /// Whether the address is a host name, which must be resolved before each connection attempt.
    pub(crate) fn is_name(&self) -> bool {
        self.text.parse::<SocketAddr>().is_err()
    }
    /// Stores the result of a name resolution.
    pub(crate) fn set_resolved(&mut self, found: Vec<SocketAddr>) {
        self.resolved = found;
    }
    /// Starts a new round of connection attempts.
    pub(crate) fn start_round(&mut self) {
        self.tried = 0;
    }
    /// Returns the next socket address to try in this round. A round starts after the address that failed last.
    pub(crate) fn next_candidate(&mut self) -> Option<SocketAddr> {
        if self.tried >= self.resolved.len() {
            return None;
        }
        self.tried += 1;
        let a = self.resolved[self.next % self.resolved.len()];
        self.next = (self.next + 1) % self.resolved.len();
        Some(a)
    }
    /// Records that the last candidate worked, so that the next round starts with it.
    pub(crate) fn prefer_last(&mut self) {
        self.next = (self.next + self.resolved.len().saturating_sub(1)) % self.resolved.len().max(1);
    }
}

type Resolution = (NodeId, String, Result<Vec<SocketAddr>, String>);

/// Runs name resolutions in the background.
#[derive(Clone)]
pub(crate) struct Resolver {
    done: Arc<Mutex<Vec<Resolution>>>,
    waker: Waker,
}
impl Resolver {
    pub(crate) fn new(waker: Waker) -> Resolver {
        Resolver { done: Arc::default(), waker }
    }
    fn done(&self) -> MutexGuard<'_, Vec<Resolution>> {
        self.done.lock().expect("the resolver lock is poisoned")
    }
    /// Starts resolving `text` for `node`. The waker fires when [`Self::take`] has the result.
    pub(crate) fn start(&self, node: NodeId, text: String) {
        let me = self.clone();
        let name = text.clone();
        let started = std::thread::Builder::new().name("resolve".into()).spawn(move || {
            let found = name.to_socket_addrs().map(Iterator::collect).map_err(|e| e.to_string());
            me.done().push((node, name, found));
            me.waker.wake();
        });
        if let Err(e) = started {
            self.done().push((node, text, Err(e.to_string())));
            self.waker.wake();
        }
    }
    /// Returns the results that arrived since the last call.
    pub(crate) fn take(&self) -> Vec<Resolution> {
        std::mem::take(&mut self.done())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn candidates_are_tried_round_robin() {
        let a = |n: u16| SocketAddr::from(([127, 0, 0, 1], n));
        let mut x = Address::new("name:1".into());
        assert!(x.is_name() && x.next_candidate().is_none());
        x.set_resolved(vec![a(1), a(2), a(3)]);
        assert_eq!(
            [x.next_candidate(), x.next_candidate(), x.next_candidate(), x.next_candidate()],
            [Some(a(1)), Some(a(2)), Some(a(3)), None]
        );
        x.start_round();
        assert_eq!(x.next_candidate(), Some(a(1)));
        assert_eq!(x.next_candidate(), Some(a(2)));
        x.prefer_last();
        x.start_round();
        assert_eq!(x.next_candidate(), Some(a(2)));
        assert!(!Address::new("[::1]:5".into()).is_name());
    }
}
