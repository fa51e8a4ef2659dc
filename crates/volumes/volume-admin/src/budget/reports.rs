//! Fetches the figures of the chunk servers' space.

use anyhow::{Result, bail};
use session::cluster::ClusterSpec;
use session::link::{Link, with_link};
use session::monitor::{Monitor, check_monitor};
use wire::names::{MetaOp, MetaOutcome};
use wire::settings::{GUEST_RESERVE, SITES, STRICT_DOMAINS, STRICT_TIER};
use wire::space::{ServerSpace, ServerState, SpaceReport};
use wire::status::{CsReport, CsState};

type Settings = Vec<(String, String)>;

/// Returns `None` without a leader, if its release has no such report, or if this host's key may not monitor the cluster.
pub fn report(link: &Link) -> Option<SpaceReport> {
    Monitor::of(&link.at, &link.group).poll().ok()?.space
}

/// Polls the leader over one connection, and needs no session.
pub(super) struct Poller {
    at: ClusterSpec,
    monitor: Monitor,
    may_monitor: bool,
    /// Only for a key that may not monitor.
    settings: Option<Settings>,
}

impl Poller {
    pub fn of(link: &Link) -> Poller {
        let may_monitor = link.at.name().is_ok_and(|name| check_monitor(name).is_ok());
        Poller { at: link.at.clone(), monitor: Monitor::of(&link.at, &link.group), may_monitor, settings: None }
    }

    /// Returns `None` if the leader's release has no reserve for guests, and fails if there is no leader.
    pub fn poll(&mut self) -> Result<Option<SpaceReport>> {
        if let Some(Ok(Some(report))) = self.monitor.leader().map(|leader| leader.space()) {
            return Ok(Some(report));
        }
        // A reply that arrives after its timeout would be taken for the answer to the next query.
        if self.may_monitor {
            self.monitor.forget_leader();
        }
        let snapshot = self.monitor.poll_servers()?;
        let Some(leader) = self.monitor.leader() else { bail!("the cluster has no leader") };
        if self.may_monitor || !leader.keeps_guest_reserve() {
            return Ok(snapshot.space);
        }
        // The CSI driver's key usually may not monitor, but every key is shown the servers and the settings.
        let settings = match self.settings.take() {
            Some(settings) => settings,
            None => with_link(&self.at, read_settings)?,
        };
        Ok(Some(derive(&snapshot.report.cs, self.settings.insert(settings))))
    }

    /// Makes the next poll notice a changed setting.
    pub fn forget_settings(&mut self) {
        self.settings = None;
    }
}

fn read_settings(link: &mut Link) -> Result<Settings> {
    match link.meta(MetaOp::Settings)?? {
        MetaOutcome::Settings { set, .. } => Ok(set),
        other => bail!("unexpected reply from the cluster: expected settings, got {other:?}"),
    }
}

/// Returns a report that is right about the free space.
fn derive(servers: &[CsReport], settings: &Settings) -> SpaceReport {
    let describe = |server: &CsReport| ServerSpace {
        cs: server.id,
        host: server.host.clone(),
        site: Some(server.site.clone()),
        state: match server.state {
            CsState::Releasing => ServerState::Excluded,
            _ if !server.alive => ServerState::Unreachable,
            CsState::Failed => ServerState::Failed,
            _ => ServerState::Available,
        },
        capacity: server.capacity,
        allocated: Some(server.allocated),
        margin: server.capacity.saturating_sub(server.allocated).saturating_sub(server.free),
        guest_reserve: server.capacity / 100 * GUEST_RESERVE.value_in(settings),
        replicas: server.copies,
    };
    SpaceReport {
        has_sites: SITES.value_in(settings) == 1,
        has_strict_tiers: STRICT_TIER.value_in(settings) == 1,
        has_strict_domains: STRICT_DOMAINS.value_in(settings) == 1,
        servers: servers.iter().map(describe).collect(),
        ..SpaceReport::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_of_servers_tells_the_space_for_background_work() {
        let up = CsReport { alive: true, capacity: 1000, allocated: 600, free: 350, ..CsReport::default() };
        let servers =
            [up.clone(), CsReport { alive: false, ..up.clone() }, CsReport { state: CsState::Releasing, ..up }];
        let free = |settings: Settings| {
            Vec::from_iter(derive(&servers, &settings).servers.iter().map(ServerSpace::free_for_background))
        };
        assert_eq!(free(Vec::new()), [300, 0, 0]);
        assert_eq!(free(vec![(GUEST_RESERVE.name.into(), "20".into())]), [150, 0, 0]);
    }
}
