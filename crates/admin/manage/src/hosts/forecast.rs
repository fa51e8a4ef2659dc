//! Predicts the space that the data needs once a host has joined or has got a site, or once sites are turned on.

use super::replicas::{Spread, final_stage, layout_of};
use super::{Policy, Topology};
use std::collections::{BTreeMap, BTreeSet};
use types::CsId;
use volume_admin::budget::Estimate;
use volume_admin::budget::guard::{Accuracy, Need, Work};
use wire::server::Site;
use wire::space::{ServerSpace, ServerState, SpaceReport};

/// A change that has yet to be made.
#[derive(Clone, Copy, Debug)]
pub enum Intent<'a> {
    /// A host joins with disks that have this much space outside their margins.
    Join {
        host: &'a str,
        site: &'a Site,
        disks: &'a [u64],
    },
    SetSite {
        host: &'a str,
        name: &'a str,
    },
    EnableSites,
}

impl Topology {
    /// Returns `None` if the change copies no data, or if the cluster's space is unknown.
    pub fn need_of(&self, intent: Intent) -> Option<Need> {
        need_of(self.space.as_ref()?, self.policy, intent)
    }
}

fn need_of(now: &SpaceReport, policy: Option<Policy>, intent: Intent) -> Option<Need> {
    let future = apply(now, intent);
    // Until sites are on, the other hosts' sites and with them the final stage are unknown.
    if future == *now || (matches!(intent, Intent::SetSite { .. }) && !future.has_sites) {
        return None;
    }
    let root = (now.layout.norm, now.layout.min);
    let stage = policy.map_or(root, |policy| final_stage(policy.replicas, root, spread_of(&future)));
    let (action, work) = match intent {
        _ if stage.0 > root.0 => (format!("the automatic rise to replicas={}:{}", stage.0, stage.1), Work::Rise),
        Intent::Join { .. } => return None,
        _ => ("spreading the data over the sites".into(), Work::Replication),
    };
    let estimate = Estimate::for_all_data(&future, &layout_of(now, root), &layout_of(now, stage));
    Some(Need { action, work, accuracy: Accuracy::About, estimate })
}

/// Returns a report with a further, empty server that has `usable` bytes outside its margin.
pub(crate) fn with_new_server(report: &SpaceReport, host: &str, site: &Site, usable: u64) -> SpaceReport {
    let largest = report.servers.iter().max_by_key(|server| server.capacity);
    let reserve_like = |other: &ServerSpace| {
        (u128::from(usable) * u128::from(other.guest_reserve) / u128::from(other.usable().max(1))) as u64
    };
    let last = report.servers.iter().map(|server| server.cs.0).max().unwrap_or(0);
    let mut future = report.clone();
    future.servers.push(ServerSpace {
        cs: CsId(last.saturating_add(1)),
        host: host.into(),
        site: Some(site.clone()),
        capacity: usable,
        allocated: Some(0),
        guest_reserve: largest.map_or(0, reserve_like),
        ..ServerSpace::default()
    });
    future
}

fn room_of(server: &ServerSpace) -> &str {
    server.site.as_ref().map_or("", |site| &site.location[0])
}

fn apply(now: &SpaceReport, intent: Intent) -> SpaceReport {
    let mut future = now.clone();
    match intent {
        Intent::Join { host, site, disks } => {
            for usable in disks {
                future = with_new_server(&future, host, site, *usable);
            }
        }
        Intent::SetSite { host, name } => {
            let mut was_missing = false;
            for server in future.servers.iter_mut().filter(|server| server.host == host) {
                if room_of(server).is_empty() {
                    was_missing = true;
                    // With sites, a server without one takes no replicas.
                    if now.has_sites && server.state == ServerState::Excluded {
                        server.state = ServerState::Available;
                    }
                }
                server.site.get_or_insert_default().location[0] = name.into();
            }
            future.has_sites |= was_missing && future.servers.iter().all(|server| !room_of(server).is_empty());
        }
        Intent::EnableSites => future.has_sites = true,
    }
    future
}

/// Servers that are away are expected back.
fn spread_of(report: &SpaceReport) -> Spread {
    let mut sites: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for server in report.servers.iter().filter(|server| server.state != ServerState::Excluded) {
        let id = server.site.as_ref().map(|site| &site.host_id).filter(|id| !id.is_empty());
        sites.entry(room_of(server)).or_default().insert(id.unwrap_or(&server.host));
    }
    match Vec::from_iter(sites.values().map(BTreeSet::len))[..] {
        [first, second] if report.has_sites => Spread::TwoSites([first, second]),
        ref all => Spread::Hosts(all.iter().sum()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hosts::replicas::tests::space;

    fn cluster(replicas: (u8, u8), servers: &str, rooms: &[&str]) -> SpaceReport {
        let mut report = space(servers);
        report.layout = layout_of(&report, replicas);
        for (server, room) in report.servers.iter_mut().zip(rooms) {
            server.site.get_or_insert_default().location[0] = (*room).into();
        }
        report
    }

    fn need(report: &SpaceReport, has_policy: bool, intent: Intent) -> Option<(Work, u64, u64)> {
        let policy = has_policy.then_some(Policy { replicas: (report.layout.norm, report.layout.min) });
        need_of(report, policy, intent).map(|need| (need.work, need.estimate.needed, need.estimate.lacking()))
    }

    #[test]
    fn the_command_that_turns_sites_on_needs_the_fourth_replica() {
        let four = |rooms| cluster((3, 2), "h1:78/100 h2:78/100 h3:78/100 h4:78/100", rooms);
        let set = Intent::SetSite { host: "h4", name: "b" };
        assert_eq!(need(&four(&["a", "b"]), true, set), None);
        assert_eq!(need(&four(&["a", "b", "a"]), true, set), Some((Work::Rise, 104, 16)));
        assert_eq!(need(&four(&["a", "b", "a", "b"]), true, set), None);
        assert_eq!(need(&four(&["a", "b", "a", "b"]), true, Intent::EnableSites), Some((Work::Rise, 104, 16)));
    }

    #[test]
    fn a_small_site_lacks_space_even_without_a_rise() {
        let report = cluster((2, 1), "h1:60/100 h2:60/100 h3:0/20", &["a", "a", "b"]);
        assert_eq!(need(&report, false, Intent::EnableSites), Some((Work::Replication, 60, 40)));
    }

    #[test]
    fn a_joining_host_needs_space_only_for_a_rise() {
        let site = Site::default();
        let join = |disks| Intent::Join { host: "new", site: &site, disks };
        let one = cluster((1, 1), "h1:40/100", &[]);
        assert_eq!(need(&one, true, join(&[20, 10])), Some((Work::Rise, 40, 10)));
        assert_eq!(need(&one, true, join(&[])), None);
        assert_eq!(need(&one, false, join(&[20])), None);
        assert_eq!(need(&cluster((3, 2), "h1:9/10 h2:9/10 h3:9/10", &[]), true, join(&[1])), None);
    }
}
