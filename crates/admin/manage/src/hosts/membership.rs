//! Decides which hosts run metadata servers. It performs no I/O, and takes one step at a time.
//!
//! It only adds and removes servers. The leader chooses the voters among them, keeps their number odd where it can, and refuses
//! a removal that would lose the quorum.

#[cfg(test)]
mod tests;

use super::FailureDomains;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use types::MdsId;

/// The most servers that a cluster accepts, including those that are leaving.
const MEMBERS_MAX: usize = 7;
const HOSTS_FOR_FIVE: usize = 7;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Condition {
    /// It responds and has caught up.
    Ready,
    /// It is starting, catching up, or expected back.
    Unready,
    /// It has been silent for so long that it should be replaced.
    Lost,
    /// It or its host is being removed.
    Leaving,
}

#[derive(Clone, Copy, Debug)]
pub struct Member<'a> {
    pub id: MdsId,
    /// `None` if its host has no record.
    pub domains: Option<&'a FailureDomains>,
    /// False if an operator has created it.
    pub is_managed: bool,
    pub is_voter: bool,
    pub is_leader: bool,
    pub condition: Condition,
}

/// A running storage host that has no metadata server.
#[derive(Clone, Copy, Debug)]
pub struct Candidate<'a> {
    pub name: &'a str,
    pub domains: &'a FailureDomains,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// One of these hosts creates a server. The best one is first.
    Add(Vec<String>),
    Remove(MdsId),
}

/// Returns the number of servers for this many storage hosts. The second of two does not vote, but has the metadata.
pub fn wanted(hosts: usize) -> usize {
    if hosts >= HOSTS_FOR_FIVE { 5 } else { hosts.clamp(1, 3) }
}

/// Returns the number of hosts by which a cluster with sites is planned. It keeps three servers while one site would get three of
/// five, because the loss of that site would then leave no quorum.
pub fn hosts_that_count<'a>(hosts: impl Iterator<Item = &'a FailureDomains>) -> usize {
    let mut sites: BTreeMap<&str, usize> = BTreeMap::new();
    hosts.for_each(|[room, ..]| *sites.entry(room).or_default() += 1);
    let (all, places): (usize, usize) = (sites.values().sum(), sites.values().map(|hosts| hosts.min(&2)).sum());
    if sites.len() >= 3 && places < 5 { all.min(HOSTS_FOR_FIVE - 1) } else { all }
}

/// Counts the `members`, apart from `except`, that are in the same room, row, rack and machine. Less is better.
fn overlap(domains: Option<&FailureDomains>, members: &[Member<'_>], except: Option<MdsId>) -> [usize; 4] {
    let others = || members.iter().filter(|member| Some(member.id) != except).filter_map(|member| member.domains);
    std::array::from_fn(|level| {
        others().filter(|other| domains.is_some_and(|own| own[..=level] == other[..=level])).count()
    })
}

fn add(mut ranked: Vec<([usize; 4], &str)>) -> Option<Step> {
    ranked.sort_unstable();
    (!ranked.is_empty()).then(|| Step::Add(ranked.into_iter().map(|(_, name)| name.into()).collect()))
}

/// Returns the next step for a cluster with this many storage `hosts`, running or not.
pub fn plan(hosts: usize, members: &[Member<'_>], candidates: &[Candidate<'_>]) -> Option<Step> {
    let is_kept = |member: &Member<'_>| matches!(member.condition, Condition::Ready | Condition::Unready);
    let kept: Vec<Member<'_>> = members.iter().copied().filter(is_kept).collect();
    let candidates = if members.len() < MEMBERS_MAX { candidates } else { &[] };
    let rank =
        |except| candidates.iter().map(|c| (overlap(Some(c.domains), &kept, except), c.name)).collect::<Vec<_>>();
    if kept.len() < wanted(hosts) {
        return add(rank(None));
    }
    // Each further step ends in a removal. With every server that stays ready, they alone form a quorum.
    if !members.iter().all(|member| member.is_managed && matches!(member.condition, Condition::Ready | Condition::Lost))
    {
        return None;
    }
    if let Some(lost) = members.iter().find(|member| member.condition == Condition::Lost) {
        return Some(Step::Remove(lost.id));
    }
    let own_overlap = |member: &Member<'_>| overlap(member.domains, &kept, Some(member.id));
    let worst = kept.iter().max_by_key(|m| (own_overlap(m), Reverse(m.is_voter), Reverse(m.is_leader), m.id))?;
    // Either of two voters stops the cluster when it fails. The one that is removed returns as a non-voter.
    let has_two_voters = kept.len() == 2 && kept.iter().all(|member| member.is_voter);
    if kept.len() > wanted(hosts) || has_two_voters {
        return Some(Step::Remove(worst.id));
    }
    add(rank(Some(worst.id)).into_iter().filter(|(overlap, _)| *overlap < own_overlap(worst)).collect())
}
