//! Where the chunk servers are, including those that have not reported to this leader.

use super::placing::Placing;
use super::{ChunkServers, Server};
use crate::context::Context;
use crate::log::{OnApply, RaftLog};
use meta_state::{AdminState, Command, is_storable_location};
use placement::{Domains, Position};
use std::collections::BTreeMap;
use types::{CsId, Nanos};
use wire::server::Site;
use wire::space::SPACE_LEVEL;

const CHECK_INTERVAL: Nanos = Nanos::from_secs(1);
/// The most locations that one sweep commits.
const CHANGES_MAX: usize = 256;

/// Looks up the locations of the servers.
pub(super) struct Locations<'a> {
    placing: Placing<'a>,
    by_host: BTreeMap<&'a str, &'a Site>,
}

impl<'a> Placing<'a> {
    pub(super) fn locations(self) -> Locations<'a> {
        let by_host = self.servers.values().filter_map(|server| Some((&*server.host, server.site.as_ref()?))).collect();
        Locations { placing: self, by_host }
    }
}

impl<'a> Locations<'a> {
    /// A server whose location is unknown is assumed to be where the other servers on its host are.
    pub fn site_of(&self, cs: CsId, server: &'a Server) -> placement::Site<'a> {
        let site = server.site.as_ref().or_else(|| self.by_host.get(&*server.host).copied());
        let [room, row, rack] = site.map_or([""; 3], |site| site.location.each_ref().map(String::as_str));
        let host = site.map(|site| &site.host_id).filter(|id| !id.is_empty()).unwrap_or(&server.host);
        [self.placing.cx.state.sites().site_of(cs).unwrap_or(room), row, rack, host]
    }

    pub fn domains(&self) -> Domains {
        let Placing { servers, sites, cx, .. } = self.placing;
        let position = |(cs, server): (&CsId, &'a Server)| Position {
            cs: *cs,
            site: self.site_of(*cs, server),
            tier: server.site.as_ref().map(|site| site.tier),
            is_in_service: server.admin_state.is_in_service() && sites.admits(cx, *cs),
        };
        Domains::new(&Vec::from_iter(servers.iter().map(position)))
    }
}

impl ChunkServers {
    /// Takes over the locations that earlier leaders have committed.
    pub(super) fn load_locations(&mut self, cx: &Context) {
        for (cs, server) in &mut self.servers {
            if let Some(site) = cx.state.server_location(*cs) {
                server.site = Some(site);
            }
        }
        self.invalidate_domains();
    }

    /// Commits the locations that have changed, and forgets those of removed servers.
    pub(super) fn sweep_locations(&mut self, cx: &Context, log: &mut RaftLog) {
        if cx.now < self.term.next_location_check || cx.state.feature_level() < SPACE_LEVEL {
            return;
        }
        self.term.next_location_check = cx.now + CHECK_INTERVAL;
        let changed = self.servers.iter().filter(|(_, server)| server.registered).filter_map(|(cs, server)| {
            let site = server.site.as_ref().filter(|site| is_storable_location(site))?;
            let is_new = cx.state.server_location(*cs).as_ref() != Some(site);
            is_new.then(|| Command::LocateCs { cs: *cs, site: Some(site.clone()) })
        });
        let removed = cx.state.located_servers().filter(|cs| cx.state.admin_state(*cs) == AdminState::Dropped);
        let forgotten = removed.map(|cs| Command::LocateCs { cs, site: None });
        let commands = Vec::from_iter(changed.chain(forgotten).take(CHANGES_MAX));
        if !commands.is_empty() {
            log.propose(cx, &Command::Batch(commands), OnApply::Nothing);
        }
    }
}
