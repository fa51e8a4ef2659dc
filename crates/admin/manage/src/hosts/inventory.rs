//! Groups a cluster's servers and nodes by host.

use super::{Record, RecordState};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use wire::coordination::query::{NodeInfo, NodeState, Overview};
use wire::sites::Location;
use wire::status::{ClusterReport, CsReport, CsState, MdsReport};

#[derive(Clone, Debug, Default)]
pub struct Host {
    /// Its address, if it has only a metadata server.
    pub name: String,
    pub addresses: BTreeSet<IpAddr>,
    pub node: Option<NodeInfo>,
    /// Its node is still a member, but see [`is_silent`].
    pub is_agent_silent: bool,
    pub mds: Vec<MdsReport>,
    pub cs: Vec<CsReport>,
    pub record: Option<Record>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HostState {
    Up,
    /// Some of its servers or its agent do not respond.
    Degraded,
    Down,
    Maintenance,
    Removing,
}

impl HostState {
    pub fn name(self) -> &'static str {
        match self {
            HostState::Up => "up",
            HostState::Degraded => "degraded",
            HostState::Down => "down",
            HostState::Maintenance => "maintenance",
            HostState::Removing => "removing",
        }
    }
}

/// Whether the node is a member whose programs have had to stop, or soon will.
pub fn is_silent(overview: &Overview, node: &NodeInfo) -> bool {
    let interval = overview.timing.heartbeat_interval().as_millis();
    node.state == NodeState::Online && node.silent_ms.is_some_and(|ms| ms > 5 * interval)
}

impl Host {
    pub fn is_online(&self) -> bool {
        self.node.as_ref().is_some_and(|node| node.state == NodeState::Online)
    }

    fn responses(&self) -> impl Iterator<Item = bool> {
        let servers = self.mds.iter().map(|mds| mds.alive).chain(self.cs.iter().map(|cs| cs.alive));
        servers.chain(self.node.as_ref().map(|_| self.is_online() && !self.is_agent_silent))
    }

    /// Whether its agent or any of its servers responds.
    pub fn is_responding(&self) -> bool {
        self.responses().any(|responds| responds)
    }

    /// Whether it responds, or may still hold its node's lease.
    pub fn is_running(&self) -> bool {
        self.is_responding() || self.is_online()
    }

    pub fn is_leaving(&self) -> bool {
        self.record.as_ref().is_some_and(|record| record.state != RecordState::Active)
    }

    pub fn is_storage_host(&self) -> bool {
        self.record.is_some() || !self.mds.is_empty() || !self.cs.is_empty()
    }

    pub fn is_witness(&self) -> bool {
        self.location().first().and_then(|room| Location::of_room(room)) == Some(Location::Witness)
    }

    /// Its room, row and rack. Each is empty if it is not configured.
    pub fn location(&self) -> &[String] {
        let recorded = self.record.as_ref().map(|record| &record.domains[..3]);
        recorded.or(self.cs.first().map(|cs| &cs.site.location[..])).unwrap_or_default()
    }

    pub fn state(&self) -> HostState {
        if self.is_leaving() {
            HostState::Removing
        } else if self.cs.iter().any(|cs| cs.state == CsState::Maintenance) {
            HostState::Maintenance
        } else if !self.is_responding() {
            HostState::Down
        } else if self.responses().all(|responds| responds) {
            HostState::Up
        } else {
            HostState::Degraded
        }
    }
}

pub(super) fn ip_of(address: &str) -> Option<IpAddr> {
    address.parse::<SocketAddr>().ok().map(|address| address.ip())
}

fn entry<'a>(hosts: &'a mut BTreeMap<String, Host>, name: &str) -> &'a mut Host {
    hosts.entry(name.into()).or_insert_with(|| Host { name: name.into(), ..Host::default() })
}

/// Returns the hosts by name. A metadata server reports no host name, so without a record it is matched by its address.
pub fn assemble(report: &ClusterReport, nodes: Option<&Overview>, records: &BTreeMap<String, Record>) -> Vec<Host> {
    let mut hosts = BTreeMap::new();
    for (name, record) in records {
        let host = entry(&mut hosts, name);
        host.addresses.insert(record.address);
        host.record = Some(record.clone());
    }
    for cs in report.cs.iter().filter(|cs| !cs.host.is_empty()) {
        // A chunk server reports the current host name, which may have changed since the host joined.
        let mut at_address = records.iter().filter(|(_, record)| Some(record.address) == ip_of(&cs.addr));
        let only = at_address.next().filter(|_| at_address.next().is_none() && !records.contains_key(&cs.host));
        let host = entry(&mut hosts, only.map_or(&cs.host, |(name, _)| name));
        host.addresses.extend(ip_of(&cs.addr));
        host.cs.push(cs.clone());
    }
    for node in nodes.iter().flat_map(|overview| &overview.nodes) {
        let host = entry(&mut hosts, &node.name);
        host.is_agent_silent = nodes.is_some_and(|overview| is_silent(overview, node));
        host.addresses.extend(&node.addresses);
        host.node = Some(node.clone());
    }
    for mds in &report.mds {
        let ip = ip_of(&mds.addr);
        let recorded = records.iter().find(|(_, record)| record.mds == Some(mds.id)).map(|(name, _)| name.clone());
        let mut at_address = hosts.values().filter(|host| ip.is_some_and(|ip| host.addresses.contains(&ip)));
        let only = at_address.next().filter(|_| at_address.next().is_none()).map(|host| host.name.clone());
        let name = recorded.or(only).unwrap_or_else(|| ip.map_or_else(|| mds.addr.clone(), |ip| ip.to_string()));
        let host = entry(&mut hosts, &name);
        host.addresses.extend(ip);
        host.mds.push(mds.clone());
    }
    hosts.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_keeps_its_disks_when_its_name_changes() {
        let address = "10.0.0.2".parse().unwrap();
        let record =
            Record { address, domains: Default::default(), mds: None, state: RecordState::Active, has_password: false };
        let server = |host: &str, addr: &str| CsReport { host: host.into(), addr: addr.into(), ..CsReport::default() };
        let cs = vec![server("b.example.com", "10.0.0.2:2700"), server("c", "10.0.0.3:2700")];
        let hosts = assemble(&ClusterReport { cs, ..ClusterReport::default() }, None, &[("b".into(), record)].into());
        assert_eq!(Vec::from_iter(hosts.iter().map(|host| (&*host.name, host.cs.len()))), [("b", 1), ("c", 1)]);
    }
}
