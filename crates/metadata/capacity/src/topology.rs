//! Finds the failure domains of the servers that a layout may use.

use std::collections::BTreeMap;
use types::Layout;
use wire::server::Site;
use wire::space::{ServerSpace, ServerState, SpaceReport};

/// A kind of failure domain, numbered as in [`Layout::domain`].
pub(crate) type Kind = usize;
pub(crate) const DISK: Kind = 0;
pub(crate) const ROOM: Kind = 4;

/// A server in service.
#[derive(Clone, Copy)]
pub(crate) struct Member {
    /// Its position in the report.
    pub index: usize,
    /// The number of its domain of each kind.
    domains: [usize; ROOM + 1],
}

pub(crate) struct Topology<'a> {
    pub report: &'a SpaceReport,
    pub layout: Layout,
    pub has_sites: bool,
    /// The members of each domain are adjacent.
    pub members: Vec<Member>,
    /// The mean size of the replicas on the running servers, if they have any.
    replica_size: Option<u64>,
}

impl<'a> Topology<'a> {
    pub fn new(report: &'a SpaceReport, layout: &Layout) -> Topology<'a> {
        let mut located = locate(report, layout);
        located.sort_unstable();
        let mut members = Vec::with_capacity(located.len());
        let mut domains = [0; ROOM + 1];
        let mut previous = [""; ROOM];
        for (path, index) in located {
            let shared = path.iter().zip(previous).take_while(|(name, other)| **name == *other).count();
            for number in &mut domains[..=ROOM - shared] {
                *number += 1;
            }
            members.push(Member { index, domains });
            previous = path;
        }
        let available = || report.servers.iter().filter(|server| is_running(server));
        let allocated = sum(available().filter_map(|server| server.allocated));
        let replica_size = allocated.checked_div(sum(available().map(|server| server.replicas)));
        Topology { report, layout: *layout, has_sites: report.has_sites, members, replica_size }
    }

    pub fn server(&self, member: &Member) -> &'a ServerSpace {
        &self.report.servers[member.index]
    }

    /// Returns the layout's kind of domain.
    pub fn kind(&self) -> Kind {
        usize::from(self.layout.domain).min(ROOM)
    }

    /// Returns the bytes on a server that are still part of chunks. The last report of a server that is away includes the replicas
    /// that have been rebuilt elsewhere since.
    pub fn held(&self, server: &ServerSpace) -> u64 {
        let estimate = self.replica_size.map(|size| size.saturating_mul(server.replicas));
        match (server.allocated, estimate) {
            (Some(allocated), _) if is_running(server) => allocated,
            (Some(allocated), Some(estimate)) => allocated.min(estimate),
            (allocated, estimate) => allocated.or(estimate).unwrap_or(0).min(server.capacity),
        }
    }
}

/// Returns the room, row, rack and host of each server that the layout may use, with its position in the report.
fn locate<'a>(report: &'a SpaceReport, layout: &Layout) -> Vec<([&'a str; ROOM], usize)> {
    // As in placement, a server whose location is unknown is taken to be where the other servers of its host are.
    let mut neighbours: BTreeMap<&str, &Site> = BTreeMap::new();
    if report.servers.iter().any(|server| server.site.is_none()) {
        neighbours.extend(report.servers.iter().filter_map(|server| Some((&*server.host, server.site.as_ref()?))));
    }
    let mut located = Vec::with_capacity(report.servers.len());
    for (index, server) in report.servers.iter().enumerate() {
        let tier = server.site.as_ref().map_or(0, |site| site.tier);
        if server.state == ServerState::Excluded || (report.has_strict_tiers && tier != layout.tier) {
            continue;
        }
        let path = match server.site.as_ref().or_else(|| neighbours.get(&*server.host).copied()) {
            Some(Site { location: [room, row, rack], host_id, .. }) => {
                [room, row, rack, if host_id.is_empty() { &server.host } else { host_id }].map(String::as_str)
            }
            None => ["", "", "", server.host.as_str()],
        };
        located.push((path, index));
    }
    located
}

/// Splits adjacent members into their domains of this kind.
pub(crate) fn domains(members: &[Member], kind: Kind) -> impl Iterator<Item = &[Member]> + Clone {
    members.chunk_by(move |a, b| a.domains[kind] == b.domains[kind])
}

/// A server that has failed still runs, and its error may be that it is full.
pub(crate) fn is_running(server: &ServerSpace) -> bool {
    matches!(server.state, ServerState::Available | ServerState::Failed)
}

/// The sizes come from other processes, so their sum must not overflow.
pub(crate) fn sum(bytes: impl Iterator<Item = u64>) -> u64 {
    bytes.fold(0, u64::saturating_add)
}
