//! Tracks which sites work, and declares them down and up. See `docs/internals/protocols/sites.md`.

mod rules;

pub(super) use rules::even_share;

use super::{ChunkServers, Server};
use crate::context::Context;
use crate::limits::{DEGRADED_SCAN_BATCH, RETRY_INTERVAL};
use crate::log::RaftLog;
use meta_state::{AdminState, DownReason, SiteChange};
use placement::Rule;
use std::collections::{BTreeMap, BTreeSet};
use types::{ChunkId, CsId, Incarnation, Nanos, NodeId, TIERS, View};
use wire::sites::{Location, SiteMap, SiteServers};
use wire::status::ServerError;

/// A site is declared up when it has worked for this long. Its servers return one by one, and a link may fail again at once.
const RETURN_DELAY: Nanos = Nanos::from_secs(10);

/// A site that has chunk servers in service.
#[derive(Clone, Debug, Default)]
struct Site {
    name: String,
    servers: Vec<CsId>,
    /// Its servers on each tier. One that has not reported to this leader counts for all.
    tiers: [usize; TIERS as usize],
    /// None of its servers works.
    is_lost: bool,
    history: History,
}

#[derive(Clone, Copy, Debug, Default)]
struct History {
    /// When the site was last found to be lost.
    lost_at: Option<Nanos>,
    /// When a chunk last found no server there to replace a member.
    failed_at: Option<Nanos>,
    next_proposal: Nanos,
    /// The last degraded chunk that is known not to wait for this site, since it was declared up.
    checked: (usize, ChunkId),
}

impl Site {
    /// Counts its servers that the rule allows.
    fn places(&self, rule: Rule) -> usize {
        if rule.strict { self.tiers[usize::from(rule.tier)] } else { self.servers.len() }
    }

    fn suits(&self, rule: Rule) -> bool {
        self.places(rule) > 0
    }

    /// Continues the search for a degraded chunk that is only in one other site, and waits at such a chunk. Returns true at the end.
    fn has_caught_up(&mut self, cx: &Context) -> bool {
        let mut chunks = cx.state.degraded_after(self.history.checked);
        for position @ (_, chunk) in chunks.by_ref().take(DEGRADED_SCAN_BATCH) {
            let members = cx.state.chunk(chunk).into_iter().flat_map(|record| record.view.members);
            let sites = BTreeSet::from_iter(members.filter_map(|member| cx.state.sites().site_of(member.cs)));
            if sites.len() == 1 && !sites.contains(&*self.name) && self.suits(cx.rule_of(chunk)) {
                return false;
            }
            self.history.checked = position;
        }
        chunks.next().is_none()
    }

    /// Returns the declaration that is due.
    fn next_change(&self, is_down: bool, may_go_down: bool, now: Nanos) -> Option<SiteChange> {
        let is_recent = |at: Option<Nanos>| at.is_some_and(|at| now.since(at) < RETURN_DELAY);
        let (has_failed, site) = (is_recent(self.history.failed_at), self.name.clone());
        if is_down {
            return (!has_failed && !is_recent(self.history.lost_at)).then_some(SiteChange::DeclareUp { site });
        }
        let reason = if self.is_lost { DownReason::Lost } else { DownReason::NoReplacement };
        (may_go_down && (self.is_lost || has_failed)).then_some(SiteChange::DeclareDown { site, reason })
    }
}

/// It has no sites unless the cluster uses at least two, and then restricts nothing.
#[derive(Debug, Default)]
pub(crate) struct Sites {
    sites: BTreeMap<String, Site>,
    next_correction: Nanos,
}

impl Sites {
    pub fn count(&self) -> usize {
        self.sites.len()
    }

    pub fn is_lost(&self, site: &str) -> bool {
        self.sites.get(site).is_some_and(|site| site.is_lost)
    }

    pub fn has_lost_site(&self) -> bool {
        self.sites.values().any(|site| site.is_lost)
    }

    /// Returns the servers in service of each site.
    pub fn servers(&self) -> impl Iterator<Item = &[CsId]> {
        self.sites.values().map(|site| &site.servers[..])
    }

    pub fn has_lost_member(&self, cx: &Context, view: &View) -> bool {
        view.members.iter().any(|member| self.is_in_lost_site(cx, member.cs))
    }

    fn of(&self, cx: &Context, cs: CsId) -> Option<&Site> {
        self.sites.get(cx.state.sites().site_of(cs)?)
    }

    /// A server without a site gets no replicas, because the rule cannot tell what fails together with it.
    pub(super) fn admits(&self, cx: &Context, cs: CsId) -> bool {
        self.sites.is_empty() || cx.state.sites().site_of(cs).is_some()
    }

    /// False for a server that is being removed, which may still run.
    pub fn is_in_lost_site(&self, cx: &Context, cs: CsId) -> bool {
        let is_lost = |site: &Site| site.is_lost && site.servers.binary_search(&cs).is_ok();
        self.of(cx, cs).is_some_and(is_lost) && cx.rules.lost_sites_are_awaited
    }

    /// Returns for how long a server has been silent, not counting the time until its site has returned.
    pub(super) fn silence(&self, cx: &Context, cs: CsId, server: &Server) -> Nanos {
        let lost_at = self.of(cx, cs).and_then(|site| site.history.lost_at).filter(|_| cx.rules.lost_sites_are_awaited);
        cx.now.since(server.last_seen.max(lost_at.unwrap_or_default()))
    }
}

impl ChunkServers {
    pub fn sites(&self) -> &Sites {
        &self.term.sites
    }

    /// Records that a chunk can continue only with the members on `kept`. The next sweep declares the sites of the others down.
    pub fn give_up_sites(&mut self, cx: &Context, members: &[CsId], kept: &[CsId]) {
        let sites_of =
            |servers: &[CsId]| BTreeSet::from_iter(servers.iter().filter_map(|cs| cx.state.sites().site_of(*cs)));
        for name in sites_of(members).difference(&sites_of(kept)) {
            self.term.sites.sites.get_mut(*name).into_iter().for_each(|site| site.history.failed_at = Some(cx.now));
        }
    }

    /// Derives the sites from the servers. Returns true if the sites' servers, or the lost sites, have changed.
    pub fn refresh_sites(&mut self, cx: &Context) -> bool {
        let (stored, has_sites) = (cx.state.sites(), cx.has_sites());
        let mut sites: BTreeMap<&str, Site> = BTreeMap::new();
        for (cs, server) in self.servers.iter().take_while(|_| has_sites) {
            let Some(name) = stored.site_of(*cs).filter(|_| cx.state.admin_state(*cs).is_in_service()) else {
                continue;
            };
            let site =
                sites.entry(name).or_insert_with(|| Site { name: name.into(), is_lost: true, ..Site::default() });
            site.servers.push(*cs);
            (0..)
                .zip(&mut site.tiers)
                .for_each(|(tier, count)| *count += usize::from(server.site.is_none() || server.tier() == tier));
            // A new leader gives the servers time to register, except in a site that is down already.
            let may_run = if stored.is_down(name) { server.is_running(cx.now) } else { !server.is_dead(cx.now) };
            site.is_lost &= !may_run || ServerError::of(&server.last_error) == Some(ServerError::DiskFailed);
        }
        if sites.len() < 2 {
            sites.clear();
        }
        let earlier = std::mem::take(&mut self.term.sites.sites);
        let mut has_changed = earlier.len() != sites.len();
        for (name, mut site) in sites {
            let old = earlier.get(name);
            has_changed |= old.is_none_or(|old| old.is_lost != site.is_lost || old.servers != site.servers);
            site.history = old.map(|old| old.history).unwrap_or_default();
            if site.is_lost {
                site.history.lost_at = Some(cx.now);
            }
            self.term.sites.sites.insert(name.into(), site);
        }
        has_changed
    }

    /// Proposes the declarations that are due, and the locations that the chunk servers have reported.
    pub fn sweep_sites(&mut self, cx: &Context, log: &mut RaftLog) {
        let (Sites { sites, next_correction }, stored) = (&mut self.term.sites, cx.state.sites());
        let working = sites.values().filter(|site| !site.is_lost).count();
        for (name, site) in sites.iter_mut().filter(|(_, site)| cx.now >= site.history.next_proposal) {
            let is_catching_up = stored.behind_since(name).is_some() && !stored.is_down(name);
            if !is_catching_up {
                site.history.checked = Default::default();
            }
            // A witness reaches both sites while their link is down. It must not let each of them continue without the other.
            let is_needed = cx.is_witness() && !site.is_lost && stored.behind().any(|other| other != name);
            let may_go_down = working > usize::from(!site.is_lost) && !is_needed;
            let change = site.next_change(stored.is_down(name), may_go_down, cx.now);
            if let Some(change) = change.or_else(|| {
                (is_catching_up && site.has_caught_up(cx)).then(|| SiteChange::MarkCaughtUp { site: name.clone() })
            }) {
                site.history.next_proposal = cx.now + RETRY_INTERVAL;
                log.propose_site_change(cx, change);
            }
        }
        if cx.now < *next_correction {
            return;
        }
        *next_correction = cx.now + RETRY_INTERVAL;
        for site in stored.behind().filter(|site| !sites.contains_key(*site)) {
            log.propose_site_change(cx, SiteChange::Forget { site: site.into() });
        }
        let is_removed = |server: &NodeId| match *server {
            NodeId::Cs(cs) => cx.state.admin_state(cs) == AdminState::Dropped,
            NodeId::Mds(mds) => cx.state.member(mds).is_none(),
            NodeId::Client(_) => true,
        };
        for server in stored.locations().map(|(server, _)| server).filter(is_removed) {
            log.propose_location(cx, server, None);
        }
        // A registration records the location too, unless the feature level was too low then.
        for (cs, server) in self.servers.iter().filter(|(_, server)| server.registered) {
            server.propose_location(cx, log, *cs);
        }
    }

    /// Returns the sites for a client on the host with this name. Returns `None` if no server has a location.
    pub fn site_map(&self, cx: &Context, client: Incarnation, host: &str) -> Option<SiteMap> {
        let stored = Some(cx.state.sites()).filter(|stored| stored.has_locations())?;
        let neighbour = self.servers.iter().find(|(_, server)| server.host == host || server.proxy.0 == client);
        let describe = |(name, site): (&String, &Site)| SiteServers {
            name: name.clone(),
            servers: site.servers.clone(),
            is_lost: site.is_lost,
        };
        let own = neighbour.and_then(|(cs, _)| stored.site_of(*cs)).map(Into::into);
        Some(SiteMap { own, sites: self.sites().sites.iter().map(describe).collect() })
    }
}

impl Server {
    pub(super) fn propose_location(&self, cx: &Context, log: &mut RaftLog, cs: CsId) {
        if let Some(site) = &self.site {
            log.propose_location(cx, NodeId::Cs(cs), Location::of_room(&site.location[0]));
        }
    }
}
