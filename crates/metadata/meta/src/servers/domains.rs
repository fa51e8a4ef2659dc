//! The conditions that sites, racks and hosts put on the members of a chunk. Every choice of a server and every drop of a member
//! goes through this module. See `docs/internals/protocols/recovery.md`.

use super::placing::Placing;
use super::{ChunkServers, Server};
use crate::context::Context;
use meta_state::AdminState;
use placement::{Domain, Rule, without};
use replica::takeover::MissingDomain;
use types::{ChunkId, CsId, View};
use wire::settings::STRICT_DOMAINS;

impl Placing<'_> {
    fn is_dead(&self, cs: CsId) -> bool {
        self.servers.get(&cs).is_none_or(|server| server.is_dead(self.cx.now))
    }

    fn not_dead(&self, servers: &[CsId]) -> Vec<CsId> {
        servers.iter().copied().filter(|cs| !self.is_dead(*cs)).collect()
    }

    fn running(&self, servers: &[CsId]) -> Vec<CsId> {
        let is_running = |cs: &CsId| self.servers.get(cs).is_some_and(|server| server.is_running(self.cx.now));
        servers.iter().copied().filter(is_running).collect()
    }

    /// Whether a further replica on `cs` protects a chunk on `members` against a further failure, as far as the cluster has the
    /// domains for that. It must do so both if the members that do not run return and if they do not. That includes those that a
    /// new leader has not heard from yet.
    pub(super) fn adds_protection(&self, rule: Rule, members: &[CsId], cs: CsId) -> bool {
        let is_apart = |kept: &[CsId]| self.domains().may_add(rule, kept, cs);
        self.sites.has_share_left(self.cx, rule, members, cs)
            && (!self.cx.rules.repairs_add_domains || is_apart(members) && is_apart(&self.running(members)))
    }

    /// Removes those of the `chosen` servers that add no protection, unless the chunk needs them to have `min` replicas. A domain
    /// that is down or full would otherwise make the others fill up.
    pub(super) fn keep_useful(&self, rule: Rule, members: &[CsId], min: usize, chosen: &mut Vec<CsId>) {
        let mut taken = members.to_vec();
        loop {
            let mut rest = chosen.iter().copied().filter(|cs| !taken.contains(cs));
            let is_short = taken.iter().filter(|cs| !self.sites.is_in_lost_site(self.cx, **cs)).count() < min;
            let useful = rest.clone().find(|cs| self.adds_protection(rule, &taken, *cs));
            let needed = || rest.find(|cs| is_short && self.counts_for_min(rule, &taken, *cs));
            let Some(next) = useful.or_else(needed) else { break };
            taken.push(next);
        }
        chosen.retain(|cs| taken.contains(cs));
    }

    /// Whether a replica on `cs` brings a chunk on `members` closer to acknowledging writes.
    fn counts_for_min(&self, rule: Rule, members: &[CsId], cs: CsId) -> bool {
        let present = Vec::from_iter(members.iter().copied().filter(|cs| !self.sites.is_in_lost_site(self.cx, *cs)));
        self.missing_kind(rule, None, &present).is_none_or(|kind| self.is_in_further_domain(kind, &present, cs))
    }

    fn is_in_further_domain(&self, kind: Domain, members: &[CsId], cs: CsId) -> bool {
        let domains = self.domains();
        domains.count(kind, &[members, &[cs]].concat()) > domains.count(kind, members)
    }

    /// See [`placement::Domains::missing`]. Returns `None` unless the minimum counts failure domains.
    fn missing_kind(&self, rule: Rule, members: Option<&[CsId]>, kept: &[CsId]) -> Option<Domain> {
        if rule.min < 2 || !self.cx.rules.writes_need_min_domains || self.cx.setting(&STRICT_DOMAINS) == 0 {
            return None;
        }
        self.domains().missing(rule, &self.sites.one_server_of_each_down_site(self.cx), members, kept)
    }

    /// Whether the members on `kept` are in too few hosts or racks to acknowledge writes. `lost_site` is a server of a site that is
    /// assumed to be declared down.
    pub fn lacks_domains(&self, rule: Rule, members: &[CsId], kept: &[CsId], lost_site: Option<CsId>) -> bool {
        let mut down = self.sites.one_server_of_each_down_site(self.cx);
        down.extend(lost_site.filter(|cs| !self.is_in_down_site(*cs)));
        self.missing_kind(rule, Some(members), kept).is_some()
            && self.domains().missing(rule, &down, Some(members), kept).is_some()
    }

    fn is_in_down_site(&self, cs: CsId) -> bool {
        let sites = self.cx.state.sites();
        sites.site_of(cs).is_some_and(|site| sites.is_down(site))
    }

    /// Whether these servers are enough, and in enough hosts or racks, for a new chunk to acknowledge writes.
    pub fn has_min(&self, rule: Rule, servers: &[CsId]) -> bool {
        servers.len() >= rule.min && self.missing_kind(rule, None, servers).is_none()
    }

    /// Whether a new chunk may be created on these servers.
    pub fn suffices(&self, rule: Rule, servers: &[CsId]) -> bool {
        self.has_min(rule, servers) && self.sites.second_site_servers(self.cx, rule, servers).is_empty()
    }

    /// Returns what a view of `members` would lack for acknowledging writes if it became one of `kept`.
    pub fn missing_domain(&self, rule: Rule, members: &[CsId], kept: &[CsId]) -> Option<MissingDomain> {
        if self.sites.forbids(self.cx, rule, members, kept) {
            return Some(MissingDomain::Site);
        }
        self.missing_kind(rule, Some(members), kept).map(|_| MissingDomain::HostOrRack)
    }

    /// Whether a replica on `cs` would be in the [missing domain](Self::missing_domain).
    pub fn is_in_missing_domain(&self, rule: Rule, members: &[CsId], kept: &[CsId], cs: CsId) -> bool {
        if self.sites.forbids(self.cx, rule, members, kept) {
            return !self.sites.forbids(self.cx, rule, members, &[kept, &[cs]].concat());
        }
        self.missing_kind(rule, Some(members), kept).is_some_and(|kind| self.is_in_further_domain(kind, kept, cs))
    }

    /// Chooses a server outside `members` in the [missing domain](Self::missing_domain), for a write that waits. The servers in
    /// `not` are still chosen for a second site, because a site is declared down only after replacements in it have failed.
    pub fn choose_in_missing_domain(
        &self,
        not: &[CsId],
        rule: Rule,
        members: &[CsId],
        kept: &[CsId],
        seed: u64,
    ) -> Option<CsId> {
        if self.sites.forbids(self.cx, rule, members, kept) {
            return self.choose_in_second_site(rule, kept, true, |cs| !members.contains(&cs), seed);
        }
        let kind = self.missing_kind(rule, Some(members), kept)?;
        let choose = |rule: Rule, is_usable: &dyn Fn(CsId, &Server) -> bool| {
            let is_open = |cs: CsId| {
                self.servers.get(&cs).is_some_and(|server| server.is_running(self.cx.now) && is_usable(cs, server))
                    && !members.contains(&cs)
                    && !not.contains(&cs)
                    && self.is_in_further_domain(kind, kept, cs)
            };
            self.choose_among(is_open, 1, rule, kept, seed).pop()
        };
        let any_tier = Rule { strict: false, ..rule };
        choose(rule, &|cs, _| self.is_eligible(cs))
            .or_else(|| choose(any_tier, &|cs, server| self.is_in_use(cs, server) && !self.disks.is_out_of_space(cs)))
            .or_else(|| choose(any_tier, &|_, _| true))
    }

    /// Whether the members that are not dead stay in `min` failure domains, if they were, when those on `before` become `after`.
    pub(super) fn keeps_min_domains(&self, rule: Rule, before: &[CsId], after: &[CsId]) -> bool {
        !self.cx.rules.drops_keep_domains
            || self.domains().keeps_minimum(rule, &self.not_dead(before), &self.not_dead(after))
    }

    /// Whether a move loses no failure domain, or loses one only to spread the replicas evenly over the sites.
    pub(super) fn move_keeps_domains(&self, rule: Rule, members: &[CsId], from: CsId, to: CsId) -> bool {
        let domains = self.domains();
        let rest = without(members, from);
        !self.cx.rules.moves_keep_domains
            || domains.may_add(rule, &rest, to)
            || domains.spread(rule, &[&rest[..], &[to]].concat()) >= domains.spread(rule, members)
    }

    /// Returns a surplus member whose removal keeps more failure domains than that of `victim`.
    pub fn better_victim(&self, rule: Rule, members: &[CsId], victim: CsId) -> Option<CsId> {
        if !self.cx.rules.moves_keep_domains || self.is_dead(victim) {
            return None;
        }
        // The last of several equal members is chosen, and that should be one that has to go anyway.
        let mut members = self.not_dead(members);
        members.sort_by_key(|cs| self.cx.state.admin_state(*cs) == AdminState::Releasing);
        self.domains().better_victim(rule, &members, victim)
    }

    /// Whether a new replica on `cs` lets one of the `leaving` members go, or at least spreads the replicas further.
    /// Otherwise the trim would drop the new replica or its neighbour again, and the copying would never end.
    pub(super) fn can_replace(&self, rule: Rule, staying: &[CsId], leaving: &[CsId], cs: CsId) -> bool {
        let Some(first) = leaving.first() else { return true };
        let before = [staying, leaving].concat();
        if before.len() < rule.replicas || leaving.iter().any(|cs| self.is_dead(*cs)) {
            return true;
        }
        let joined = [&before[..], &[cs]].concat();
        let Some(dropped) = self.better_victim(rule, &joined, *first) else { return true };
        leaving.contains(&dropped) || self.is_further_apart(rule, &before, &without(&joined, dropped))
    }

    /// Returns the number of failures that it takes to lose those of these replicas that are not dead.
    pub fn protection(&self, rule: Rule, members: &[CsId]) -> usize {
        self.domains().protection(rule, &self.not_dead(members))
    }

    /// Whether `after` is in more sites, or in more of the rule's failure domains, than `before`.
    pub fn is_further_apart(&self, rule: Rule, before: &[CsId], after: &[CsId]) -> bool {
        let domains = self.domains();
        let sites = |servers: &[CsId]| if rule.has_sites { domains.count(Domain::Room, servers) } else { 0 };
        (sites(after), domains.spread(rule, after)) > (sites(before), domains.spread(rule, before))
    }

    /// Returns the number of the rule's failure domains that are in service, whether they run or not.
    pub fn domains_in_service(&self, rule: Rule) -> usize {
        self.domains().in_service(rule, rule.domain, &[])
    }
}

impl ChunkServers {
    /// Returns what the chunk would lack for acknowledging writes without its member on `cs`.
    pub fn missing_without(&self, cx: &Context, chunk: ChunkId, view: &View, cs: CsId) -> Option<MissingDomain> {
        let members = servers_of(view);
        self.placing(cx).missing_domain(cx.rule_of(chunk), &members, &without(&members, cs))
    }

    /// Whether the member on `cs`, which is full or slow but has all data, may be dropped so that the writes continue without it.
    pub fn can_spare(&self, cx: &Context, chunk: ChunkId, cs: CsId) -> bool {
        let Some(record) = cx.state.chunk(chunk) else { return false };
        let members = servers_of(&record.view);
        members.len() > usize::from(record.min)
            && self.missing_without(cx, chunk, &record.view, cs).is_none()
            && self.placing(cx).keeps_min_domains(cx.rule_of(chunk), &members, &without(&members, cs))
    }
}

/// Returns the servers of a view's members.
pub(crate) fn servers_of(view: &View) -> Vec<CsId> {
    view.members.iter().map(|member| member.cs).collect()
}
