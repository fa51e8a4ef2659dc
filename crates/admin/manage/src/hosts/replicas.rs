//! Raises the replicas of a cluster's files as hosts join, as far as they fit. It never lowers them.

use super::{Policy, records};
use crate::Observer;
use crate::files::Location;
use crate::files::tree::Entry;
use crate::holders;
use anyhow::Result;
use client::{ClientAnswer, ClientError, ClientOp};
use session::link::Link;
use session::monitor::{Monitor, Snapshot};
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use types::{Layout, LayoutChange};
use volume::ROOT;
use volume_admin::budget::Estimate;
use wire::LeaseKind;
use wire::names::{MetaError, MetaOp, MetaOutcome};
use wire::sites::SitesReport;
use wire::space::SpaceReport;
use wire::status::{ClusterReport, CsReport, CsState};

/// The replicas and their minimum, in the order in which a cluster gets them. The minimum rises last, because writes to a chunk
/// would wait until it has a second replica.
const STAGES: [(u8, u8); 4] = [FIRST, (2, 1), (3, 1), LAST];
pub const FIRST: (u8, u8) = (1, 1);
pub const LAST: (u8, u8) = (3, 2);
/// Takes the place of [`LAST`] with two sites, because each site needs the minimum to continue alone.
const LAST_OF_TWO_SITES: (u8, u8) = (4, 2);
/// Maximum number of requests in flight.
const BATCH: usize = 64;
/// A file can be moved from a directory that a pass has yet to visit to one that it has visited.
const PASSES_MAX: usize = 4;

/// Whether a cluster with this default has yet to reach [`LAST`] by itself.
pub fn is_provisional(replicas: (u8, u8)) -> bool {
    STAGES.contains(&replicas) && replicas != LAST
}

/// Counts the machines whose chunk servers accept replicas.
pub fn usable_hosts(report: &ClusterReport) -> usize {
    count_usable(report.cs.iter())
}

fn count_usable<'a>(servers: impl Iterator<Item = &'a CsReport>) -> usize {
    let usable = servers.filter(|cs| cs.alive && matches!(cs.state, CsState::Active | CsState::Slow));
    BTreeSet::from_iter(usable.map(|cs| if cs.site.host_id.is_empty() { &cs.host } else { &cs.site.host_id })).len()
}

/// Returns the usable hosts of each site, if exactly two sites have disks.
pub fn hosts_of_two_sites(report: &ClusterReport, sites: &SitesReport) -> Option<[usize; 2]> {
    let with_disks = sites.sites.iter().filter(|site| !site.cs.is_empty());
    Vec::from_iter(with_disks.map(|site| count_usable(report.cs.iter().filter(|cs| site.cs.contains(&cs.id)))))
        .try_into()
        .ok()
}

/// The hosts that take replicas.
#[derive(Clone, Copy)]
pub(super) enum Spread {
    Hosts(usize),
    TwoSites([usize; 2]),
}

impl Spread {
    fn next_stage(self, completed: (u8, u8), root: (u8, u8)) -> Option<(u8, u8)> {
        match self {
            Spread::Hosts(hosts) => next_stage(completed, root, hosts),
            Spread::TwoSites(hosts) => next_stage_of_two_sites(completed, root, hosts),
        }
    }
}

/// Returns the replicas of `/` after all steps that these hosts allow.
pub(super) fn final_stage(completed: (u8, u8), root: (u8, u8), spread: Spread) -> (u8, u8) {
    spread.next_stage(completed, root).map_or(root, |next| final_stage(next, next, spread))
}

/// Returns the replicas that these hosts allow, if those of `/` are lower and do not rise by themselves. That is the case after an
/// operator has lowered them, for example to remove a host or to write during an outage.
pub fn lowered_from(completed: (u8, u8), report: &ClusterReport, sites: &SitesReport) -> Option<(u8, u8)> {
    let spread = hosts_of_two_sites(report, sites).map_or(Spread::Hosts(usable_hosts(report)), Spread::TwoSites);
    let root = (report.norm, report.min);
    if root.1 > 1 || spread.next_stage(completed, root).is_some() {
        return None;
    }
    let (norm, min) = final_stage(FIRST, FIRST, spread);
    Some((norm.max(root.0), min)).filter(|allowed| *allowed != root)
}

/// Returns the layout of `/` at a stage.
pub(super) fn layout_of(space: &SpaceReport, (norm, min): (u8, u8)) -> Layout {
    Layout { norm, min, ..space.layout }.with_encoding(None)
}

/// What becomes of the replicas.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Rise {
    /// The highest stage that the hosts allow, and that fits.
    pub next: Option<(u8, u8)>,
    /// The stage after that, if the hosts allow it.
    pub waiting: Option<((u8, u8), Obstacle)>,
}

/// Why a stage waits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Obstacle {
    /// This many bytes of disk space are lacking.
    Space(u64),
    /// Whether it fits is known only once the replicas of the present stage exist.
    Copying,
}

/// `completed` is the stage of the [`Policy`]. Without `space`, every stage fits.
pub fn plan(completed: (u8, u8), report: &ClusterReport, sites: &SitesReport, space: Option<&SpaceReport>) -> Rise {
    let spread = hosts_of_two_sites(report, sites).map_or(Spread::Hosts(usable_hosts(report)), Spread::TwoSites);
    let mut rise = Rise::default();
    let Some(highest) = spread.next_stage(completed, (report.norm, report.min)) else { return rise };
    let lower = STAGES.into_iter().filter(|stage| stage.1 == 1 && completed < *stage && *stage < highest);
    for stage in lower.chain([highest]) {
        rise.waiting = space.and_then(|space| obstacle(stage, report, space)).map(|obstacle| (stage, obstacle));
        if rise.waiting.is_some() {
            break;
        }
        rise.next = Some(stage);
    }
    rise
}

fn obstacle(stage: (u8, u8), report: &ClusterReport, space: &SpaceReport) -> Option<Obstacle> {
    // This also lets an interrupted step finish.
    if stage.0 <= report.norm {
        return None;
    }
    let lacking =
        |present| Estimate::for_all_data(space, &layout_of(space, present), &layout_of(space, stage)).lacking();
    let is_copying = report.counting || report.degraded + report.blocked + report.standby > 0;
    match lacking((report.norm, report.min)) {
        // While replicas are missing, all that is stored may be different data.
        0 => (is_copying && lacking(FIRST) > 0).then_some(Obstacle::Copying),
        bytes => Some(Obstacle::Space(bytes)),
    }
}

/// Like [`next_stage`]. The minimum stays at 1 while a site has only one host.
fn next_stage_of_two_sites(completed: (u8, u8), root: (u8, u8), hosts: [usize; 2]) -> Option<(u8, u8)> {
    let next = match hosts {
        [first, second] if first.min(second) >= 2 && completed >= STAGES[2] => LAST_OF_TWO_SITES,
        [first, second] => STAGES[(first + second).clamp(1, 3) - 1],
    };
    ((STAGES.contains(&root) || root == next) && root >= completed && next > completed).then_some(next)
}

/// `root` is ahead of `completed` during a step. Any other difference is an operator's choice, which ends the steps.
fn next_stage(completed: (u8, u8), root: (u8, u8), hosts: usize) -> Option<(u8, u8)> {
    let next = match hosts {
        3.. if completed == STAGES[2] => LAST,
        _ => STAGES[hosts.clamp(1, 3) - 1],
    };
    (STAGES.contains(&root) && root >= completed && next > completed).then_some(next)
}

/// Whether a step can be taken without making writes wait.
pub fn is_due(next: (u8, u8), report: &ClusterReport) -> bool {
    next.1 == 1 || report.urgent + report.blocked + report.standby == 0
}

pub(super) fn raise(link: &mut Link, observer: &dyn Observer) -> Result<bool> {
    if !records::try_lock_replicas(link)? {
        return Ok(false);
    }
    let Some(policy) = records::read_policy(link)? else { return Ok(false) };
    let Snapshot { report, sites, space, .. } = Monitor::of(&link.at, &link.group).poll()?;
    let next = plan(policy.replicas, &report, &sites, space.as_ref()).next;
    let Some(to) = next.filter(|to| report.current && is_due(*to, &report)) else {
        return Ok(false);
    };
    observer
        .status(&format!("raising the replicas from {}:{} to {}:{}", policy.replicas.0, policy.replicas.1, to.0, to.1));
    let mut pass = Pass { from: policy.replicas, to, has_changed: false };
    for _ in 0..PASSES_MAX {
        pass.run(link)?;
        if !std::mem::take(&mut pass.has_changed) {
            break;
        }
    }
    records::write_policy(link, &Policy { replicas: to })?;
    Ok(true)
}

/// Changes all files and directories whose replicas are a stage from `from` up to `to`.
struct Pass {
    from: (u8, u8),
    to: (u8, u8),
    has_changed: bool,
}

impl Pass {
    /// A directory is changed before it is listed, so that a file which is created meanwhile inherits the new layout.
    fn run(&mut self, link: &mut Link) -> Result<()> {
        let root = Location { path: "/", inode: Some(ROOT) }.entry(link)?;
        holders::walk(link, root, |link, entries| {
            entries.chunks(BATCH).try_for_each(|batch| self.change(link, batch)).map(ControlFlow::Continue)
        })
    }

    fn change(&mut self, link: &mut Link, entries: &[Entry]) -> Result<()> {
        let submit = |link: &mut Link, op| link.submit(ClientOp::Meta { op, want: LeaseKind::None });
        let tickets = Vec::from_iter(entries.iter().map(|entry| submit(link, MetaOp::Getattr { ino: entry.ino })));
        for (ticket, entry) in tickets.into_iter().zip(entries) {
            let layout = match (link.wait(ticket)?, entry.unlisted) {
                (Ok(ClientAnswer::Meta(MetaOutcome::Attr { layout, .. })), _) | (_, Some((_, layout))) => layout,
                (Ok(_) | Err(ClientError::Meta(MetaError::NotFound)), None) => continue,
                (Err(e), None) => return Err(e.into()),
            };
            let replicas = (layout.norm, layout.min);
            if STAGES.contains(&replicas) && (self.from..self.to).contains(&replicas) {
                let change = LayoutChange { replicas: Some(self.to), ..LayoutChange::default() };
                submit(link, MetaOp::SetLayout { ino: entry.ino, change });
                self.has_changed = true;
            }
        }
        link.drain(0)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use types::CsId;
    use wire::sites::SiteReport;
    use wire::space::ServerSpace;

    /// Each word is a server as `HOST:ALLOCATED/CAPACITY`. The ids count from 0, and the layout is 3:2 over hosts.
    pub fn space(servers: &str) -> SpaceReport {
        let server = |(id, text): (u32, &str)| {
            let parts = Vec::from_iter(text.split([':', '/']));
            ServerSpace {
                cs: CsId(id),
                host: parts[0].into(),
                site: Some(Default::default()),
                allocated: Some(parts[1].parse().unwrap()),
                capacity: parts[2].parse().unwrap(),
                ..ServerSpace::default()
            }
        };
        let layout = Layout { norm: 3, min: 2, domain: 1, ..Layout::default() };
        SpaceReport { layout, servers: (0..).zip(servers.split(' ')).map(server).collect(), ..SpaceReport::default() }
    }

    fn report(space: &SpaceReport, (norm, min): (u8, u8)) -> ClusterReport {
        let describe = |server: &ServerSpace| CsReport {
            id: server.cs,
            host: server.host.clone(),
            alive: true,
            ..CsReport::default()
        };
        ClusterReport { norm, min, cs: space.servers.iter().map(describe).collect(), ..ClusterReport::default() }
    }

    #[test]
    fn the_cluster_takes_the_highest_stage_that_fits() {
        use Obstacle::Space;
        for (completed, root, servers, next, waiting) in [
            ((1, 1), (1, 1), "h1:401/999 h2:0/308", None, Some(((2, 1), Space(93)))),
            ((1, 1), (1, 1), "h1:401/999 h2:0/308 h3:0/308", Some((2, 1)), Some(((3, 1), Space(186)))),
            ((1, 1), (1, 1), "h1:401/999 h2:0/401 h3:0/401", Some((3, 1)), None),
            ((2, 1), (2, 1), "h1:400/999 h2:200/300 h3:200/300", None, Some(((3, 1), Space(200)))),
            ((2, 1), (2, 1), "h1:400/999 h2:200/300 h3:200/300 h4:0/200", Some((3, 1)), None),
            ((2, 1), (3, 1), "h1:400/400 h2:9/9 h3:9/9", Some((3, 1)), None),
            ((3, 1), (3, 1), "h1:9/9 h2:9/9 h3:9/9", Some((3, 2)), None),
        ] {
            let space = space(servers);
            let rise = plan(completed, &report(&space, root), &SitesReport::default(), Some(&space));
            assert_eq!(rise, Rise { next, waiting }, "{completed:?} {servers}");
        }
        let full = report(&space("h1:9/9 h2:9/9 h3:9/9"), FIRST);
        assert_eq!(plan(FIRST, &full, &SitesReport::default(), None).next, Some((3, 1)));
    }

    #[test]
    fn missing_replicas_do_not_make_the_data_look_smaller() {
        let rise = |servers| {
            let space = space(servers);
            let copying = ClusterReport { degraded: 1, ..report(&space, (2, 1)) };
            plan((2, 1), &copying, &SitesReport::default(), Some(&space))
        };
        let waiting = Some(((3, 1), Obstacle::Copying));
        assert_eq!(rise("h1:200/999 h2:100/300 h3:100/300"), Rise { next: None, waiting });
        assert_eq!(rise("h1:200/999 h2:100/400 h3:100/400").next, Some((3, 1)));
    }

    #[test]
    fn two_sites_stay_at_their_stage_until_the_fourth_replica_fits() {
        let site = |ids: [u32; 2]| SiteReport { cs: ids.map(CsId).into(), ..SiteReport::default() };
        let sites = SitesReport { sites: vec![site([0, 1]), site([2, 3])], ..SitesReport::default() };
        let rise = |stage, servers| {
            let space = space(servers);
            plan(stage, &report(&space, stage), &sites, Some(&space))
        };
        for stage in [(3, 1), (3, 2)] {
            let waiting = Some(((4, 2), Obstacle::Space(16)));
            assert_eq!(rise(stage, "a1:78/100 a2:78/100 b1:78/100 b2:78/100"), Rise { next: None, waiting });
            assert_eq!(rise(stage, "a1:75/100 a2:75/100 b1:75/100 b2:75/100").next, Some((4, 2)));
        }
    }

    #[test]
    fn each_of_two_sites_always_has_the_minimum() {
        for (completed, root, hosts, next) in [
            ((1, 1), (1, 1), [1, 1], Some((2, 1))),
            ((2, 1), (2, 1), [2, 2], Some((3, 1))),
            ((3, 1), (3, 1), [5, 1], None),
            ((3, 1), (3, 1), [3, 0], None),
            ((3, 1), (3, 1), [2, 2], Some((4, 2))),
            ((3, 2), (4, 2), [3, 2], Some((4, 2))),
            ((4, 2), (4, 2), [3, 3], None),
            ((3, 2), (2, 1), [3, 3], None),
        ] {
            assert_eq!(next_stage_of_two_sites(completed, root, hosts), next, "{completed:?} {root:?} {hosts:?}");
        }
    }

    #[test]
    fn replicas_only_rise_and_an_operators_default_stays() {
        for (completed, root, hosts, next) in [
            ((1, 1), (1, 1), 0, None),
            ((1, 1), (1, 1), 1, None),
            ((1, 1), (1, 1), 2, Some((2, 1))),
            ((1, 1), (1, 1), 5, Some((3, 1))),
            ((1, 1), (2, 1), 3, Some((3, 1))),
            ((2, 1), (3, 1), 3, Some((3, 1))),
            ((3, 1), (3, 1), 2, None),
            ((3, 1), (3, 1), 3, Some((3, 2))),
            ((3, 2), (3, 2), 1, None),
            ((3, 2), (1, 1), 3, None),
            ((2, 1), (1, 1), 3, None),
            ((2, 1), (2, 2), 3, None),
        ] {
            assert_eq!(next_stage(completed, root, hosts), next, "{completed:?} {root:?} {hosts}");
        }
    }
}
