//! `host:port` addresses and their resolution to socket addresses. Names are resolved on a separate thread, because the
//! system resolver blocks.

use crate::address_book::AddressBook;
use host::wake::Waker;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Mutex, MutexGuard};
use types::NodeId;

/// The address of a node.
#[derive(Default)]
pub(crate) struct Address {
    /// The address as it was configured.
    pub(crate) text: String,
    resolved: Vec<SocketAddr>,
    /// The further addresses of a multihomed node.
    alternatives: Vec<SocketAddr>,
    /// The address that this round skips.
    failed: Option<IpAddr>,
    next: usize,
    tried: usize,
}
impl Address {
    pub(crate) fn new(text: String) -> Address {
        let resolved = text.parse().into_iter().collect();
        Address { text, resolved, ..Address::default() }
    }
    /// Whether the address is a host name, which must be resolved before each connection attempt.
    pub(crate) fn is_name(&self) -> bool {
        self.text.parse::<SocketAddr>().is_err()
    }
    /// Stores the result of a name resolution.
    pub(crate) fn set_resolved(&mut self, found: Vec<SocketAddr>) {
        self.resolved = found;
    }
    /// The first socket address that the configured one stands for.
    pub(crate) fn first(&self) -> Option<SocketAddr> {
        self.resolved.first().copied()
    }
    pub(crate) fn has_alternatives(&self) -> bool {
        !self.alternatives.is_empty()
    }
    /// Looks up the further addresses of `node`, which has this address.
    pub(crate) fn update_alternatives(&mut self, node: NodeId, book: &AddressBook) {
        let all = self.resolved.iter().flat_map(|address| book.alternatives(node, *address));
        self.alternatives = all.filter(|address| !self.resolved.contains(address)).collect();
    }
    /// Starts a new round of connection attempts, which skips the address `failed`.
    pub(crate) fn start_round(&mut self, node: NodeId, book: &AddressBook, failed: Option<IpAddr>) {
        self.update_alternatives(node, book);
        (self.tried, self.failed) = (0, failed);
    }
    fn candidates(&self) -> impl Iterator<Item = SocketAddr> {
        self.resolved.iter().chain(&self.alternatives).copied()
    }
    /// Whether [`Self::next_candidate`] has a result.
    pub(crate) fn has_untried(&self) -> bool {
        let all: Vec<SocketAddr> = self.candidates().collect();
        let mut untried = all.iter().cycle().skip(self.next).take(all.len().saturating_sub(self.tried));
        untried.any(|address| Some(address.ip()) != self.failed)
    }
    /// Returns the next socket address to try in this round. A round starts after the address that failed last.
    pub(crate) fn next_candidate(&mut self) -> Option<SocketAddr> {
        let count = self.candidates().count();
        while self.tried < count {
            let index = self.next % count;
            (self.tried, self.next) = (self.tried + 1, index + 1);
            if let Some(address) = self.candidates().nth(index).filter(|a| Some(a.ip()) != self.failed) {
                return Some(address);
            }
        }
        None
    }
    /// Records that a candidate worked, so that the next round starts with it.
    pub(crate) fn prefer(&mut self, worked: Option<SocketAddr>) {
        let index = self.candidates().position(|address| Some(address) == worked);
        self.next = index.unwrap_or(self.next);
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

    const NODE: NodeId = NodeId::Cs(types::CsId(1));

    #[test]
    fn alternatives_join_a_running_round_and_a_failed_address_is_skipped() {
        let a = |n: u8| SocketAddr::from(([10, n, 0, 1], 7));
        let (mut x, mut book) = (Address::new(a(0).to_string()), AddressBook::default());
        assert_eq!([x.next_candidate(), x.next_candidate()], [Some(a(0)), None]);
        book.insert(NODE, vec![a(0).ip(), a(1).ip()]);
        x.update_alternatives(NODE, &book);
        assert_eq!([x.next_candidate(), x.next_candidate()], [Some(a(1)), None]);
        x.start_round(NODE, &book, Some(a(0).ip()));
        assert_eq!([x.next_candidate(), x.next_candidate()], [Some(a(1)), None]);
    }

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
        x.start_round(NODE, &AddressBook::default(), None);
        assert_eq!(x.next_candidate(), Some(a(1)));
        assert_eq!(x.next_candidate(), Some(a(2)));
        x.prefer(Some(a(2)));
        x.start_round(NODE, &AddressBook::default(), None);
        assert_eq!(x.next_candidate(), Some(a(2)));
        assert!(!Address::new("[::1]:5".into()).is_name());
    }
}
