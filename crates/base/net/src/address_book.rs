//! The addresses of multihomed servers. A server listens on the same ports at each of its addresses.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use types::NodeId;
use wire::paths::{ADDRESSES_MAX, Ip, PathMsg};

/// Bounds the memory that peers can make a process use. Further servers are treated as having one address.
const SERVERS_MAX: usize = 16_384;

/// All addresses of each server that has several.
///
/// An entry only adds alternatives to an address that is known from elsewhere, and only if it includes that address. An
/// entry from before a server was renumbered therefore has no effect.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct AddressBook(BTreeMap<NodeId, Vec<IpAddr>>);

/// Checks the addresses of one multihomed server. The error names the problem.
pub fn check_addresses(addresses: &[IpAddr]) -> Result<(), String> {
    if addresses.len() > ADDRESSES_MAX {
        return Err(format!("a server can have at most {ADDRESSES_MAX} addresses"));
    }
    for (i, ip) in addresses.iter().enumerate() {
        if ip.is_unspecified() || ip.is_multicast() || matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local()) {
            return Err(format!("{ip} is a wildcard, multicast or IPv6 link-local address"));
        }
        if ip.is_loopback() != addresses[0].is_loopback() {
            return Err("loopback addresses cannot be combined with others".into());
        }
        if addresses[..i].contains(ip) {
            return Err(format!("{ip} is given twice"));
        }
    }
    Ok(())
}

pub(crate) fn from_wire(addresses: Vec<Ip>) -> Vec<IpAddr> {
    addresses.into_iter().map(IpAddr::from).collect()
}
pub(crate) fn to_wire(addresses: &[IpAddr]) -> Vec<Ip> {
    addresses.iter().copied().map(Ip::from).collect()
}

impl AddressBook {
    /// Records a server's addresses, and returns whether that changed anything. Invalid entries are ignored.
    pub fn insert(&mut self, server: NodeId, addresses: Vec<IpAddr>) -> bool {
        let is_valid =
            !matches!(server, NodeId::Client(_)) && addresses.len() > 1 && check_addresses(&addresses).is_ok();
        let known = self.0.get(&server);
        if !is_valid || known.map_or(self.0.len() >= SERVERS_MAX, |known| *known == addresses) {
            return false;
        }
        self.0.insert(server, addresses);
        true
    }
    /// Adds the entries of `newer`, which replace existing ones.
    pub fn merge(&mut self, newer: &AddressBook) {
        for (server, addresses) in newer.iter() {
            self.insert(server, addresses.to_vec());
        }
    }
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
    /// The entries, with metadata servers first.
    pub fn iter(&self) -> impl Iterator<Item = (NodeId, &[IpAddr])> {
        self.0.iter().map(|(server, addresses)| (*server, addresses.as_slice()))
    }
    /// The other addresses of the node that listens on `address`. A write proxy has those of its chunk server.
    pub fn alternatives(&self, node: NodeId, address: SocketAddr) -> Vec<SocketAddr> {
        match node {
            NodeId::Client(_) => self.search(address, |server| matches!(server, NodeId::Cs(_))),
            _ => self.0.get(&node).map_or_else(Vec::new, |all| others(all, address)),
        }
    }
    /// Returns these addresses of metadata servers, followed by all their alternatives.
    pub fn expand_metadata_servers(&self, mut addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
        for address in addresses.clone() {
            let new = self.search(address, |server| matches!(server, NodeId::Mds(_)));
            let new: Vec<SocketAddr> = new.into_iter().filter(|other| !addresses.contains(other)).collect();
            addresses.extend(new);
        }
        addresses
    }
    fn search(&self, address: SocketAddr, is_wanted: fn(NodeId) -> bool) -> Vec<SocketAddr> {
        let entries = self.iter().filter(|(server, _)| is_wanted(*server));
        let mut found: Vec<SocketAddr> = entries.flat_map(|(_, all)| others(all, address)).collect();
        found.sort();
        found.dedup();
        found
    }
    /// Applies a message from the peer `from`, and returns the servers whose entries have changed. Only metadata
    /// servers may speak for others, and not for those for which `is_first_hand` is true.
    pub(crate) fn apply(&mut self, from: NodeId, msg: PathMsg, is_first_hand: impl Fn(NodeId) -> bool) -> Vec<NodeId> {
        let entries = match (msg, from) {
            (PathMsg::Own { addresses, .. }, _) => vec![(from, addresses)],
            (PathMsg::Others(mut entries), NodeId::Mds(_)) => {
                entries.retain(|(server, _)| !is_first_hand(*server));
                entries
            }
            _ => Vec::new(),
        };
        entries.into_iter().filter_map(|(server, all)| self.insert(server, from_wire(all)).then_some(server)).collect()
    }
}

fn others(all: &[IpAddr], address: SocketAddr) -> Vec<SocketAddr> {
    let others = all.iter().filter(|ip| all.contains(&address.ip()) && **ip != address.ip());
    others.map(|ip| SocketAddr::new(*ip, address.port())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{CsId, Incarnation, MdsId};

    const MDS: NodeId = NodeId::Mds(MdsId(1));
    const CS: NodeId = NodeId::Cs(CsId(1025));
    const CLIENT: NodeId = NodeId::Client(Incarnation(7));

    fn ips(text: &str) -> Vec<IpAddr> {
        text.split(' ').map(|ip| ip.parse().unwrap()).collect()
    }
    fn at(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    #[test]
    fn alternatives_keep_the_port_and_need_a_matching_address() {
        let mut book = AddressBook::default();
        assert!(book.insert(CS, ips("10.0.0.1 fd00::1")) && !book.insert(CS, ips("10.0.0.1 fd00::1")));
        assert_eq!(book.alternatives(CS, at("10.0.0.1:7")), [at("[fd00::1]:7")]);
        assert_eq!(book.alternatives(CLIENT, at("10.0.0.1:8")), [at("[fd00::1]:8")]);
        assert_eq!(book.alternatives(CS, at("10.0.0.2:7")), []);
        assert_eq!(book.alternatives(MDS, at("10.0.0.1:7")), []);
        book.insert(MDS, ips("10.0.0.1 10.1.0.1"));
        let both = vec![at("10.0.0.1:9"), at("10.1.0.1:9")];
        assert_eq!(book.expand_metadata_servers(vec![both[0]]), both);
        assert_eq!(book.expand_metadata_servers(both.clone()), both);
    }

    #[test]
    fn invalid_entries_are_ignored() {
        let five = "10.0.0.1 10.1.0.1 10.2.0.1 10.3.0.1 10.4.0.1";
        for bad in ["10.0.0.1", "10.0.0.1 10.0.0.1", "10.0.0.1 127.0.0.1", "10.0.0.1 0.0.0.0", "::2 fe80::1", five] {
            assert!(!AddressBook::default().insert(CS, ips(bad)), "{bad}");
        }
    }

    #[test]
    fn only_metadata_servers_speak_for_others() {
        let addresses = to_wire(&ips("10.0.0.1 10.1.0.1"));
        let (mut book, others) = (AddressBook::default(), PathMsg::Others(vec![(CS, addresses.clone())]));
        assert_eq!(book.apply(CLIENT, PathMsg::Own { connection: 1, addresses }, |_| false), []);
        assert_eq!(book.apply(CLIENT, others.clone(), |_| false), []);
        assert_eq!(book.apply(NodeId::Cs(CsId(2)), others.clone(), |_| false), []);
        assert_eq!(book.apply(MDS, others.clone(), |_| true), []);
        assert_eq!(book.apply(MDS, others, |_| false), [CS]);
    }
}
