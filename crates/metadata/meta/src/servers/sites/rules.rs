//! The conditions that sites put on the members of a chunk.
//!
//! A write goes to all members of a view. The rule that it needs two sites is therefore a condition on new views, and costs a write
//! nothing.

use super::{Site, Sites};
use crate::context::Context;
use placement::Rule;
use std::collections::BTreeSet;
use types::CsId;

/// Returns the most of `count` items that one site gets if they are spread evenly. Each site can take as many as its `places`.
pub(crate) fn even_share(count: usize, places: impl Iterator<Item = usize> + Clone) -> usize {
    (1..count).find(|share| places.clone().map(|places| places.min(*share)).sum::<usize>() >= count).unwrap_or(count)
}

impl Sites {
    /// Whether the site of `cs` has less than its share of a chunk on `members`.
    pub fn has_share_left(&self, cx: &Context, rule: Rule, members: &[CsId], cs: CsId) -> bool {
        if self.sites.is_empty() || !cx.rules.lost_sites_are_awaited {
            return true;
        }
        let site_of = |cs: CsId| cx.state.sites().site_of(cs);
        let in_site =
            members.iter().filter(|other| site_of(**other) == site_of(cs) && !self.is_in_lost_site(cx, **other));
        in_site.count() < even_share(rule.replicas, self.sites.values().map(|site| site.places(rule)))
    }

    pub fn one_server_of_each_down_site(&self, cx: &Context) -> Vec<CsId> {
        let down = self.sites.values().filter(|site| cx.state.sites().is_down(&site.name));
        down.filter_map(|site| site.servers.first().copied()).collect()
    }

    /// Returns the servers of lost sites, if a third site could take their replicas. A chunk with fewer replicas than there are sites
    /// has no share to leave for a lost one.
    pub fn replaceable_servers(&self) -> impl Iterator<Item = CsId> {
        let lost = self.sites.values().filter(|site| site.is_lost && self.sites.len() > 2);
        lost.flat_map(|site| &site.servers).copied()
    }

    /// Returns how many replicas may be added to `members`. The share of each lost site is left for its return.
    pub fn new_replicas_max(&self, cx: &Context, rule: Rule, members: &[CsId]) -> usize {
        let suitable = || self.sites.values().filter(|site| site.suits(rule));
        match suitable().filter(|site| site.is_lost && cx.rules.lost_sites_are_awaited).count() {
            0 => usize::MAX,
            lost => {
                let allowed = (rule.replicas - rule.replicas / suitable().count() * lost).max(rule.min);
                let kept = members.iter().filter(|cs| !self.is_in_lost_site(cx, **cs));
                // Replicas that share a site, to reach `min`, do not use up the share of another.
                let sites = BTreeSet::from_iter(kept.clone().map(|cs| cx.state.sites().site_of(*cs))).len();
                let empty_sites = (suitable().count() - lost).min(allowed).saturating_sub(sites);
                allowed.saturating_sub(kept.count()).max(empty_sites)
            }
        }
    }

    /// If the servers `kept` are all in one site, returns the other sites that are not declared down.
    fn missing<'a>(&'a self, cx: &'a Context, rule: Rule, kept: &[CsId]) -> impl Iterator<Item = &'a Site> + use<'a> {
        let stored = cx.state.sites();
        let mut present = kept.iter().filter_map(|cs| stored.site_of(*cs));
        let first = present.next();
        let applies = rule.replicas > 1 && cx.rules.writes_need_two_sites && present.all(|site| Some(site) == first);
        let is_missing =
            move |name: &str, site: &Site| Some(name) != first && !stored.is_down(name) && site.suits(rule);
        self.sites.iter().filter(move |(name, site)| applies && is_missing(name, site)).map(|(_, site)| site)
    }

    /// Returns the servers of which a new chunk on `chosen` needs one. There are none if the chunk may be created as it is.
    pub fn second_site_servers(&self, cx: &Context, rule: Rule, chosen: &[CsId]) -> Vec<CsId> {
        self.missing(cx, rule, chosen).flat_map(|site| &site.servers).copied().collect()
    }

    /// Whether a view of `members` must not become one of `kept`, because a single site would then acknowledge the writes.
    pub fn forbids(&self, cx: &Context, rule: Rule, members: &[CsId], kept: &[CsId]) -> bool {
        let has_member =
            |site: &Site| members.iter().filter_map(|cs| self.of(cx, *cs)).any(|own| own.name == site.name);
        self.missing(cx, rule, kept).any(has_member)
    }
}
