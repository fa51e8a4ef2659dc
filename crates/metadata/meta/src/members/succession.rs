//! Keeps the leadership away from a witness, and from a site that lacks recent writes. The leader's site is the one that continues
//! when the link between the sites fails. Among the other sites, [`super::preference`] chooses.
//!
//! A witness must be able to win an election, because it may be the only survivor with the whole log. It should not serve, because
//! it is far away.

use super::{Members, PROMOTION_LAG_MAX};
use crate::context::Context;
use crate::limits::MDS_TIMEOUT;
use crate::log::RaftLog;
use std::cmp::Reverse;
use types::{MdsId, Nanos, NodeId};
use wire::sites::Location;

/// How long a witness waits for a successor. It covers the restart of a metadata server.
const PATIENCE: Nanos = Nanos::from_secs(10);
/// A leader that is unfit waits this long for the first reply from the preferred site, before it chooses another current one.
const PREFERENCE_PATIENCE: Nanos = Nanos::from_millis(500);
/// A leader that serves tries a transfer only this often, because it commits nothing during one.
const TRANSFER_INTERVAL: Nanos = Nanos::from_secs(2);

/// How well a server suits as the leader, from the worst on.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Fitness {
    Witness,
    /// Its site has lacked writes since this time. Of two such sites, the later one has run the services last.
    Behind(i64),
    Current,
    /// Its site is current and preferred.
    Preferred,
}

impl Fitness {
    pub fn of(cx: &Context, id: MdsId) -> Fitness {
        match cx.state.sites().location(NodeId::Mds(id)) {
            Some(Location::Witness) => Fitness::Witness,
            Some(Location::Site(site)) => match cx.state.sites().behind_since(site) {
                Some(since) => Fitness::Behind(since),
                None if is_preferred(cx, site) => Fitness::Preferred,
                None => Fitness::Current,
            },
            None => Fitness::Current,
        }
    }
}

fn is_preferred(cx: &Context, site: &str) -> bool {
    cx.state.sites().preferred() == Some(site) && cx.has_sites() && cx.rules.preferred_site_leads
}

/// Another voter, which is not leaving.
#[derive(Clone, Copy, Debug)]
pub(super) struct Voter {
    pub id: MdsId,
    fitness: Fitness,
    /// The index up to which it has the log, if it could take over now.
    pub matched: Option<u64>,
}

impl Voter {
    /// A preferred site that has just been lost is not behind yet, and must not delay the failover.
    fn fitness_after(&self, waited: Nanos) -> Fitness {
        match self.fitness {
            Fitness::Preferred if self.matched.is_none() && waited >= PREFERENCE_PATIENCE => Fitness::Current,
            fitness => fitness,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    Wait,
    HandOver(MdsId),
    Serve,
}

/// Only the best site is considered. A witness that gave the leadership to the other one could not take it back while the link
/// between them is down.
fn next_step(own: Fitness, voters: &[Voter], waited: Nanos) -> Step {
    let best = voters.iter().max_by_key(|voter| (voter.fitness_after(waited), voter.matched, Reverse(voter.id)));
    match best.filter(|best| best.fitness > own) {
        Some(best) if best.matched.is_some() => Step::HandOver(best.id),
        Some(_) if waited < PATIENCE => Step::Wait,
        _ => Step::Serve,
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Succession {
    since: Nanos,
    next_transfer: Nanos,
}

impl Members {
    pub(super) fn other_voters(&self, cx: &Context, log: &RaftLog) -> Vec<Voter> {
        let describe = |id: MdsId| {
            let is_close = |index: &u64| *index > 0 && index + PROMOTION_LAG_MAX >= log.raft().last_index();
            let matched = log.raft().matched(id).filter(is_close).filter(|_| self.was_seen_within(cx, id, MDS_TIMEOUT));
            Voter { id, fitness: Fitness::of(cx, id), matched }
        };
        let is_other = |id: &MdsId| *id != cx.id && cx.state.member(*id).is_none_or(|member| !member.leaving);
        log.raft().membership().voters.into_iter().filter(is_other).map(describe).collect()
    }

    /// Transfers the leadership if this server has it, and another one suits better. Returns true if none is to be expected.
    pub fn hand_over_if_unfit(&mut self, cx: &Context, log: &mut RaftLog) -> bool {
        let own = if cx.is_witness() { Fitness::Witness } else { Fitness::of(cx, cx.id) };
        if own == Fitness::Current && cx.is_leader() {
            self.hand_over_to_preferred_site(cx, log);
        }
        if own >= Fitness::Current || !log.raft().role().ready || !cx.rules.witnesses_hand_over {
            self.succession = None;
            return false;
        }
        let voters = self.other_voters(cx, log);
        let succession = self.succession.get_or_insert(Succession { since: cx.now, next_transfer: cx.now });
        let step = next_step(own, &voters, cx.now.since(succession.since));
        if let Step::HandOver(successor) = step
            && (!cx.is_leader() || cx.now >= succession.next_transfer)
        {
            succession.next_transfer = cx.now + TRANSFER_INTERVAL;
            log.transfer_leadership(successor);
        }
        step == Step::Serve
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_site_with_the_latest_writes_gets_the_leadership() {
        let stale = Voter { id: MdsId(1), fitness: Fitness::Behind(1), matched: Some(9) };
        let steps = |own, voters: &[Voter]| [Nanos::ZERO, PATIENCE].map(|waited| next_step(own, voters, waited));
        for fitness in [Fitness::Current, Fitness::Behind(2)] {
            let latest = Voter { id: MdsId(2), fitness, matched: Some(8) };
            assert_eq!(steps(Fitness::Witness, &[stale, latest]), [Step::HandOver(latest.id); 2]);
            assert_eq!(steps(Fitness::Witness, &[stale, Voter { matched: None, ..latest }]), [Step::Wait, Step::Serve]);
            assert_eq!(steps(stale.fitness, &[latest]), [Step::HandOver(latest.id); 2]);
            assert_eq!(steps(fitness, &[stale, latest]), [Step::Serve; 2]);
        }
        assert_eq!(steps(Fitness::Witness, &[]), [Step::Serve; 2]);
    }

    #[test]
    fn a_silent_preferred_site_delays_the_transfer_only_briefly() {
        let other = Voter { id: MdsId(1), fitness: Fitness::Current, matched: Some(9) };
        let preferred = Voter { id: MdsId(2), fitness: Fitness::Preferred, matched: Some(8) };
        let steps = |voters: &[Voter]| {
            [Nanos::ZERO, PREFERENCE_PATIENCE].map(|waited| next_step(Fitness::Witness, voters, waited))
        };
        assert_eq!(steps(&[other, preferred]), [Step::HandOver(preferred.id); 2]);
        assert_eq!(steps(&[other, Voter { matched: None, ..preferred }]), [Step::Wait, Step::HandOver(other.id)]);
    }
}
