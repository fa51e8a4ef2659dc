//! Groups the servers by the hosts and disks that they depend on.

use super::failover::Connectivity;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use types::{CsId, MdsId, NodeId};
use wire::risks::{Effect, Hardware};

#[derive(Clone, Debug)]
pub(super) struct ChunkServer {
    pub id: CsId,
    pub address: String,
    pub hardware: Hardware,
    pub tier: u8,
    pub is_running: bool,
    /// It accepts new replicas.
    pub is_eligible: bool,
    /// It is in service and outside the sites that are declared down, so its failure domain counts even while it is offline or full.
    pub is_counted: bool,
}

#[derive(Clone, Debug)]
pub(super) struct MetadataServer {
    pub id: MdsId,
    pub address: String,
    /// `None` if its release does not report it.
    pub hardware: Option<Hardware>,
    pub is_voter: bool,
    pub is_running: bool,
}

/// A site, a host or a disk, with the servers that fail with it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Domain {
    /// The host's id, or else its name.
    pub host: String,
    pub host_name: String,
    pub disk: Option<String>,
    /// A site has neither a host nor a disk.
    pub site: Option<String>,
    pub cs: BTreeSet<CsId>,
    pub mds: BTreeSet<MdsId>,
}

#[derive(Clone, Debug)]
pub(super) struct Topology {
    pub cs: Vec<ChunkServer>,
    mds: Vec<MetadataServer>,
    /// Each host is followed by its disks. The sites come last.
    pub domains: Vec<Domain>,
    /// A new chunk needs its minimum of replicas in different failure domains.
    pub has_strict_domains: bool,
    pub connectivity: Connectivity,
}

fn ip_of(address: &str) -> Option<IpAddr> {
    address.parse::<SocketAddr>().ok().map(|address| address.ip())
}

/// Identifies a host in the same way as the placement of replicas.
pub(super) fn host_of(hardware: &Hardware) -> &str {
    if hardware.host_id.is_empty() { &hardware.host } else { &hardware.host_id }
}

impl Topology {
    pub fn new(cs: Vec<ChunkServer>, mds: Vec<MetadataServer>) -> Topology {
        let mut domains: BTreeMap<(String, Option<String>), Domain> = BTreeMap::new();
        let mut add = |hardware: &Hardware, unknown_disk: String, cs: Option<CsId>, mds: Option<MdsId>| {
            let disks = if hardware.disks.is_empty() { &[unknown_disk][..] } else { &hardware.disks };
            for disk in disks.iter().cloned().map(Some).chain([None]) {
                let host = host_of(hardware).to_owned();
                let new = || Domain {
                    host: host.clone(),
                    host_name: hardware.host.clone(),
                    disk: disk.clone(),
                    ..Domain::default()
                };
                let domain = domains.entry((host.clone(), disk.clone())).or_insert_with(new);
                domain.cs.extend(cs);
                domain.mds.extend(mds);
            }
        };
        cs.iter().for_each(|server| add(&server.hardware, format!("cs{}", server.id), Some(server.id), None));
        mds.iter().for_each(|server| add(&locate(server, &cs), format!("mds{}", server.id), None, Some(server.id)));
        let domains = domains.into_values().collect();
        Topology { cs, mds, domains, has_strict_domains: false, connectivity: Connectivity::default() }
    }

    pub fn servers(&self) -> impl Iterator<Item = NodeId> {
        self.mds.iter().map(|server| NodeId::Mds(server.id)).chain(self.cs.iter().map(|server| NodeId::Cs(server.id)))
    }

    /// Whether the cluster was set up without a second host or disk. On loopback addresses, the two kinds of servers cannot
    /// always be matched, so each is judged alone.
    pub fn is_only_one(&self, domain: &Domain) -> bool {
        let (all_cs, all_mds) = (domain.cs.len() == self.cs.len(), domain.mds.len() == self.mds.len());
        match self.mds.iter().all(|server| ip_of(&server.address).is_some_and(|ip| ip.is_loopback())) {
            true => (all_cs || domain.cs.is_empty()) && (all_mds || domain.mds.is_empty()),
            false => all_cs && all_mds,
        }
    }

    /// The number of voters that an election or a commit needs.
    pub fn quorum(&self) -> usize {
        self.mds.iter().filter(|server| server.is_voter).count() / 2 + 1
    }

    /// Returns the running voters outside a domain.
    pub fn voters_without(&self, domain: &Domain) -> Vec<MdsId> {
        let running = self.mds.iter().filter(|server| server.is_voter && server.is_running);
        running.map(|server| server.id).filter(|id| !domain.mds.contains(id)).collect()
    }

    pub fn effect_on_metadata(&self, domain: &Domain) -> Option<Effect> {
        match domain.mds.len() {
            0 => None,
            all if all == self.mds.len() => Some(Effect::LosesData),
            _ if self.voters_without(domain).len() < self.quorum() => Some(Effect::BlocksWrites),
            _ => self.obstacle_to_failover(domain).map(|_| Effect::BlocksWrites),
        }
    }
}

/// Finds the host of a metadata server. `make-cs --host` can give it another name than the one that it reports.
fn locate(server: &MetadataServer, cs: &[ChunkServer]) -> Hardware {
    let (ip, own) = (ip_of(&server.address), server.hardware.clone().unwrap_or_default());
    let is_loopback = ip.is_some_and(|ip| ip.is_loopback());
    let mut neighbours =
        cs.iter().filter(|other| ip.is_some() && ip_of(&other.address) == ip).map(|other| &other.hardware);
    match neighbours.next().filter(|first| neighbours.all(|other| host_of(other) == host_of(first))) {
        Some(neighbour) => Hardware { disks: own.disks, ..neighbour.clone() },
        // Loopback addresses stand for the hosts of a test cluster.
        None if own.host.is_empty() || is_loopback => {
            let host = ip.map_or_else(|| server.address.clone(), |ip| ip.to_string());
            Hardware { host, host_id: String::new(), disks: own.disks }
        }
        None => own,
    }
}
