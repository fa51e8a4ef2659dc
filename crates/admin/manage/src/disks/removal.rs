//! Decides whether a set of chunk servers can be removed. The leader checks only one at a time, and allows the removal of a dead
//! one even if its replicas then have to share hosts.

use super::Disk;
use crate::servers::{CsId, format_ids};
use anyhow::{Context, Result};
use session::ensure_as;
use std::collections::{BTreeMap, BTreeSet};
use terminal::units;
use types::Layout;
use types::plural;
use wire::sites::SitesReport;
use wire::status::CsState;
use wire::stripes::EncodingStatus;

/// A disk that is about to be added.
#[derive(Clone, Debug)]
pub struct NewDisk {
    pub host: String,
    pub bytes: u64,
}

fn is_readable(disk: &Disk) -> bool {
    disk.server.alive && disk.server.state != CsState::Failed
}

/// Whether `disk remove`, or with a `new` disk `disk replace`, would be accepted.
pub fn is_removable(
    all: &[Disk],
    ids: &[CsId],
    new: Option<&NewDisk>,
    layout: &Layout,
    offline_chunks: u64,
    stripes: Option<&EncodingStatus>,
    sites: &SitesReport,
) -> bool {
    ids.is_empty() || check_all(all, ids, new, layout, offline_chunks, stripes, sites).is_ok()
}

pub fn check_all(
    all: &[Disk],
    ids: &[CsId],
    new: Option<&NewDisk>,
    layout: &Layout,
    offline_chunks: u64,
    stripes: Option<&EncodingStatus>,
    sites: &SitesReport,
) -> Result<()> {
    let offline_chunks = offline_chunks + stripes.map_or(0, |status| status.counts.unreadable);
    if !check_sites(all, ids, new, layout, offline_chunks, sites)? {
        check(all, ids, new, layout, offline_chunks)?;
    }
    let shards = stripes.iter().flat_map(|status| &status.schemes).map(|(scheme, _)| scheme.shards()).max();
    check_shards(all, ids, new, shards.unwrap_or(0), layout.domain > 0)
}

/// Checks each site that loses some of its disks as if it were a cluster, because it keeps its share of the replicas. Returns
/// whether that has covered all of `ids`.
fn check_sites(
    all: &[Disk],
    ids: &[CsId],
    new: Option<&NewDisk>,
    layout: &Layout,
    offline_chunks: u64,
    sites: &SitesReport,
) -> Result<bool> {
    let sites = Vec::from_iter(sites.sites.iter().filter(|site| !site.cs.is_empty()));
    let (share, mut checked) = (usize::from(layout.norm) / sites.len().max(1), 0);
    for site in sites.iter().filter(|_| sites.len() > 1 && share > 0) {
        let disks = Vec::from_iter(all.iter().filter(|disk| site.cs.contains(&disk.server.id)).cloned());
        let leaving = ids.iter().filter(|id| site.cs.contains(id)).count();
        if leaving > 0 && (leaving < disks.len() || new.is_some()) {
            let layout = Layout { norm: share.min(disks.len()) as u8, ..*layout };
            check(&disks, ids, new, &layout, offline_chunks).with_context(|| {
                format!(
                    "site `{}` must keep its share of the replicas, so only its disks count",
                    terminal::escape::text(&site.name)
                )
            })?;
            checked += leaving;
        }
    }
    Ok(checked == ids.len())
}

fn check(all: &[Disk], ids: &[CsId], new: Option<&NewDisk>, layout: &Layout, offline_chunks: u64) -> Result<()> {
    let (leaving, others): (Vec<&Disk>, Vec<&Disk>) = all.iter().partition(|disk| ids.contains(&disk.server.id));
    let servers = plural::select(leaving.len(), "server", "servers");
    let ids = format_ids(&Vec::from_iter(leaving.iter().map(|disk| disk.server.id)));
    let refusal = format!("cannot remove chunk {servers} {ids}");
    ensure_as!(
        InUse,
        offline_chunks == 0 || leaving.iter().all(|disk| is_readable(disk) || disk.server.copies == 0),
        "{refusal}: {} no reachable replica, and this disk may hold the only one. Bring the servers \
         back that are down, or list the affected files with `pstorage metadata lost` and give them up with `cs remove --force`",
        plural::phrase(offline_chunks, "chunk has", "chunks have")
    );
    // A removal that has begun was checked then, and part of its data has moved since.
    if leaving.iter().all(|disk| disk.server.state == CsState::Releasing) {
        return Ok(());
    }

    let is_usable = |disk: &&&Disk| is_readable(disk) && disk.server.state != CsState::Releasing;
    let staying = others.iter().filter(is_usable).map(|disk| (disk.host(), disk.server.free));
    let staying = Vec::from_iter(staying.chain(new.map(|new| (new.host.as_str(), new.bytes))));
    let mut free_by_host = BTreeMap::<&str, u64>::new();
    staying.iter().for_each(|(host, free)| *free_by_host.entry(host).or_default() += free);

    let (replicas, is_spread_over_hosts) = (usize::from(layout.norm), layout.domain > 0);
    let remedy = "Start the chunk servers that are down, or add the new disk or host first; on the old disk's host, \
                  `pstorage disk replace ID PATH` adds a disk and then removes the old one";
    ensure_as!(
        NoSpace,
        staying.len() >= replicas,
        "{refusal}: the number of replicas is {replicas}, but only {} running chunk servers would remain. {remedy}",
        staying.len()
    );
    let hosts = BTreeSet::from_iter(leaving.iter().map(|disk| disk.host()).chain(free_by_host.keys().copied()));
    ensure_as!(
        NoSpace,
        !is_spread_over_hosts || free_by_host.len() >= hosts.len().min(replicas),
        "{refusal}: files have {} on separate hosts, but only {} with running chunk servers would \
         remain. {remedy}",
        plural::count(replicas, "replica"),
        plural::count(free_by_host.len(), "host")
    );

    let held = |host: Option<&str>| -> u64 {
        // A server that is down keeps its last figure, also after its replicas have been rebuilt elsewhere.
        let holding = leaving.iter().filter(|disk| disk.server.copies > 0);
        holding.filter(|disk| host.is_none_or(|host| disk.host() == host)).map(|d| d.server.allocated).sum()
    };
    // Without a spare host, replicas can only move to other disks of the same one.
    let confined = free_by_host.iter().filter(|_| is_spread_over_hosts && free_by_host.len() <= replicas);
    let places = confined.map(|(host, free)| (format!("on host {host}"), held(Some(host)), *free));
    // The removals that have begun need space too.
    let draining = others.iter().filter(|disk| disk.server.state == CsState::Releasing && disk.server.copies > 0);
    let has_effect = leaving.iter().any(|disk| disk.server.alive || disk.server.copies > 0);
    let moving = held(None) + draining.filter(|_| has_effect).map(|disk| disk.server.allocated).sum::<u64>();
    for (place, needed, free) in places.chain([("in the cluster".into(), moving, free_by_host.values().sum())]) {
        ensure_as!(
            NoSpace,
            needed <= free,
            "{refusal}: {} must move to other disks {place}, which have only {} free. Add a disk, or delete files",
            units::bytes(needed),
            units::bytes(free)
        );
    }
    Ok(())
}

/// Fails if the removal leaves too few failure domains for stripes of this many shards.
fn check_shards(
    all: &[Disk],
    ids: &[CsId],
    new: Option<&NewDisk>,
    shards: usize,
    is_spread_over_hosts: bool,
) -> Result<()> {
    let serving = || all.iter().filter(|disk| disk.server.state != CsState::Releasing);
    let count = |hosts: Vec<&str>| if is_spread_over_hosts { BTreeSet::from_iter(hosts).len() } else { hosts.len() };
    let staying = serving().filter(|disk| !ids.contains(&disk.server.id)).map(Disk::host);
    let before = count(serving().map(Disk::host).collect());
    let after = count(staying.chain(new.map(|new| new.host.as_str())).collect());
    ensure_as!(
        NoSpace,
        after >= shards.min(before),
        "cannot remove chunk servers {}: erasure-coded chunks need {}, but only {after} would remain. Add \
         the new disk or host first, or set a scheme with fewer shards and run `pstorage encode -p / --now --wait`",
        format_ids(ids),
        plural::count(shards, "failure domain")
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::status::CsReport;

    /// Each word is a host, in upper case for a dead server. The ids count from 0, and each server holds 6 of its 10 bytes.
    fn disks(hosts: &str) -> Vec<Disk> {
        let server = |(id, host): (u32, &str)| CsReport {
            id: CsId(id),
            host: host.to_lowercase(),
            alive: host == host.to_lowercase(),
            allocated: 6,
            free: 4,
            copies: 1,
            ..CsReport::default()
        };
        (0..).zip(hosts.split(' ')).map(|pair| Disk { server: server(pair), record: None }).collect()
    }

    #[test]
    fn a_dead_disk_whose_replicas_are_rebuilt_needs_no_space() {
        let layout = Layout { norm: 3, domain: 1, ..Layout::default() };
        let allows = |all: &[Disk]| is_removable(all, &[CsId(0)], None, &layout, 0, None, &SitesReport::default());
        let mut all = disks("A b c d");
        all.iter_mut().for_each(|disk| disk.server.free = 1);
        assert!(!allows(&all));
        all[0].server.copies = 0;
        assert!(allows(&all));
    }

    #[test]
    fn each_site_keeps_its_share_whatever_the_other_has() {
        let site =
            |ids: std::ops::Range<u32>| wire::sites::SiteReport { cs: ids.map(CsId).collect(), ..Default::default() };
        let sites = SitesReport { sites: vec![site(0..2), site(2..5)], ..SitesReport::default() };
        let (layout, new) =
            (Layout { norm: 4, domain: 1, ..Layout::default() }, NewDisk { host: "a".into(), bytes: 6 });
        let allows = |hosts, id, new| is_removable(&disks(hosts), &[CsId(id)], new, &layout, 0, None, &sites);
        assert!(!allows("a b c d e", 0, None) && allows("a b c d e", 4, None));
        assert!(allows("A b C D E", 0, Some(&new)));
    }

    #[test]
    fn a_removal_needs_a_failure_domain_for_each_shard() {
        let allows = |hosts, new: Option<&str>| {
            let new = new.map(|host| NewDisk { host: host.into(), bytes: 6 });
            check_shards(&disks(hosts), &[CsId(0)], new.as_ref(), 4, true).is_ok()
        };
        assert!(!allows("a b c d", None) && !allows("A b c d", Some("b")));
        assert!(allows("A b c d", Some("a")) && allows("a a b c d", None) && allows("a b c d e", None));
    }

    #[test]
    fn a_removal_needs_the_hosts_and_the_space_for_all_replicas() {
        let on = |host: &str, bytes| Some(NewDisk { host: host.into(), bytes });
        for (hosts, ids, new, offline, refusal) in [
            ("a b c", &[2][..], None, 0, "only 2 running chunk servers"),
            ("a b C", &[2], None, 0, "only 2 running chunk servers"),
            ("a b C", &[2], on("c", 6), 0, ""),
            ("a b C", &[2], on("d", 6), 0, ""),
            ("a b C", &[2], on("a", 6), 0, "only 2 hosts"),
            ("a b c", &[2], on("c", 5), 0, "6 B must move to other disks on host c, which have only 5 B"),
            ("a B C", &[2], on("c", 6), 0, "only 2 running chunk servers"),
            ("a a b b C C", &[4, 5], None, 0, "only 2 hosts"),
            ("a b c d e", &[3, 4], None, 0, ""),
            ("a b c d e f", &[3, 4, 5], None, 0, "18 B must move to other disks in the cluster"),
            ("a b c D", &[3], None, 1, "no reachable replica"),
            ("a b c d E", &[3], None, 1, ""),
            ("a b", &[7], None, 1, ""),
        ] {
            let (ids, layout) = (Vec::from_iter(ids.iter().copied().map(CsId)), Layout::default());
            let result = check(&disks(hosts), &ids, new.as_ref(), &Layout { norm: 3, domain: 1, ..layout }, offline);
            let message = result.map_or_else(|e| e.to_string(), |()| String::new());
            assert!(message.contains(refusal) && message.is_empty() == refusal.is_empty(), "{hosts}: {message}");
        }
    }
}
