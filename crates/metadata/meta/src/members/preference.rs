//! Moves the leadership to the preferred site, so that this site continues when only the link between the sites fails. The
//! preference changes no election: it is applied beforehand, while all is well. See `docs/internals/protocols/sites.md`.

use super::Members;
use super::succession::Fitness;
use crate::context::Context;
use crate::log::RaftLog;
use marks::coverage_point;
use meta_state::SiteChange;
use types::{MdsId, Nanos, NodeId};
use wire::failover::{PREFERRED_SITE_LEVEL, Preference, PreferenceState};
use wire::sites::Location;

/// The leader has led, and its successor has run, for this long before a transfer. A failover then finishes undisturbed, and a server
/// that keeps restarting is not chosen. It is also the pause between two attempts.
const SETTLE_TIME: Nanos = Nanos::from_secs(10);
/// A follower that has relayed a node's traffic for this long is about to get the leadership for that node's sake.
const LASTING_RELAY: Nanos = Nanos::from_secs(2);
/// It then keeps the leadership for this long. The node would otherwise lose its storage again at once.
const HOLD_FOR_NODE: Nanos = Nanos::from_secs(600);

/// The timers of the transfers to the preferred site.
#[derive(Debug, Default)]
pub(super) struct PreferenceTimers {
    next_transfer: Nanos,
    /// When the latest series of relayed replies began, and when its last one passed.
    relayed: Option<(Nanos, Nanos)>,
    held_until: Nanos,
}

impl PreferenceTimers {
    fn on_relayed_reply(&mut self, now: Nanos) {
        let series = self.relayed.filter(|(_, last)| now.since(*last) < LASTING_RELAY);
        let first = series.map_or(now, |(first, _)| first);
        self.relayed = Some((first, now));
        if now.since(first) >= LASTING_RELAY {
            self.held_until = now + HOLD_FOR_NODE;
        }
    }
}

impl Members {
    /// Notes that this follower has passed a reply of the leader on to a node that cannot reach the leader.
    pub fn on_relayed_reply(&mut self, cx: &Context) {
        self.preference.on_relayed_reply(cx.now);
    }

    /// Returns the voter in the preferred site that could take over now, or else the state that rules a transfer out.
    fn preferred_successor(&self, cx: &Context, log: &RaftLog, site: &str) -> Result<MdsId, PreferenceState> {
        let is_there = |id: MdsId| cx.state.sites().location(NodeId::Mds(id)).and_then(Location::site) == Some(site);
        if !cx.has_sites() {
            return Err(PreferenceState::SitesOff);
        }
        if is_there(cx.id) {
            return Err(PreferenceState::Leading);
        }
        if cx.state.sites().behind_since(site).is_some() {
            return Err(PreferenceState::Behind);
        }
        let mut voters = self.other_voters(cx, log);
        voters.retain(|voter| is_there(voter.id));
        if voters.is_empty() {
            return Err(PreferenceState::NoVoter);
        }
        voters.retain(|voter| voter.matched.is_some() && self.paths.is_well_connected(cx.now, voter.id, SETTLE_TIME));
        let best = voters.iter().max_by_key(|voter| voter.matched).ok_or(PreferenceState::VotersUnavailable)?;
        if cx.now < self.preference.held_until {
            return Err(PreferenceState::HeldForNode);
        }
        Ok(best.id)
    }

    /// Returns the preferred site, and whether it has the leader. Leader only.
    pub fn preference(&self, cx: &Context, log: &RaftLog) -> Option<Preference> {
        let site = cx.state.sites().preferred()?;
        let state = self.preferred_successor(cx, log, site).err().unwrap_or(PreferenceState::Moving);
        Some(Preference { site: site.into(), state })
    }

    /// Called on a leader whose own site is current, but not preferred.
    pub(super) fn hand_over_to_preferred_site(&mut self, cx: &Context, log: &mut RaftLog) {
        if cx.time_as_leader() < SETTLE_TIME || cx.now < self.preference.next_transfer {
            return;
        }
        let Some(site) = cx.state.sites().preferred() else { return };
        let successor = self.preferred_successor(cx, log, site).ok();
        if let Some(successor) = successor.filter(|id| Fitness::of(cx, *id) == Fitness::Preferred) {
            coverage_point!("members.to-preferred-site");
            self.preference.next_transfer = cx.now + SETTLE_TIME;
            log.note(format!("site {site} is preferred, so the leadership moves to metadata server {successor}"));
            log.transfer_leadership(successor);
        }
    }
}

/// Serves an operator's request to name the preferred site, or to have none. Returns true once the metadata says so.
pub(crate) fn request_preference(cx: &Context, log: &mut RaftLog, site: Option<String>) -> Result<bool, String> {
    let sites = cx.state.sites();
    if sites.preferred() == site.as_deref() {
        return Ok(true);
    }
    if cx.state.feature_level() < PREFERRED_SITE_LEVEL {
        return Err(format!("a preferred site needs feature level {PREFERRED_SITE_LEVEL}"));
    }
    if site.as_deref().is_some_and(|name| sites.locations().all(|(_, location)| location.site() != Some(name))) {
        return Err("no server is in that site".into());
    }
    log.propose_site_change(cx, SiteChange::Prefer { site });
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_relay_holds_the_leadership() {
        let mut timers = PreferenceTimers::default();
        [1, 2, 10, 11].into_iter().for_each(|second| timers.on_relayed_reply(Nanos::from_secs(second)));
        assert_eq!(timers.held_until, Nanos::ZERO);
        timers.on_relayed_reply(Nanos::from_secs(12));
        assert_eq!(timers.held_until, Nanos::from_secs(12) + HOLD_FOR_NODE);
    }
}
