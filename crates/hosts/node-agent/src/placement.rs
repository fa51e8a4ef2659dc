//! Decides for which snapshot stores this node runs a server, so that each store has an active one and two standbys.
//!
//! All agents rank the online nodes in the same order for a store. The first ones without a server fill the vacancies in its
//! group at once. Each further one tries after a delay, because a node may be unable to run a server. The group elects the
//! active server, so a wrong decision here costs only a process.

use agentd::Services;
use anyhow::Result;
use session::leader::{Leader, unexpected};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use wire::coordination::query::{Answer, GroupInfo, MemberState, NodeState, Query};

const SERVERS_MAX: usize = 3;
/// How long a vacancy is left to each node of a better rank.
const TURN: Duration = Duration::from_secs(5);

/// The nodes that have a working server in a group.
#[derive(Default)]
struct Servers<'a> {
    nodes: Vec<&'a str>,
    active: Option<&'a str>,
}

impl<'a> Servers<'a> {
    fn of(group: &'a GroupInfo) -> Servers<'a> {
        let working =
            group.members.iter().filter(|(_, state)| !matches!(state, MemberState::Watching | MemberState::Failed));
        let active = working.clone().find(|(member, _)| group.active.is_some_and(|(owner, _)| owner == member.owner));
        Servers {
            nodes: working.map(|(member, _)| member.node.as_str()).collect(),
            active: active.map(|(member, _)| member.node.as_str()),
        }
    }

    /// Whether `node` should run a server, when the group has had a vacancy for `waited`.
    fn includes(&self, group: &str, node: &str, online: &[&str], waited: Duration) -> bool {
        let order = |name: &str| (self.active != Some(name), rank(group, name));
        let is_ahead = |other: &&&str| (order(other), **other) < (order(node), node);
        if self.nodes.contains(&node) {
            return self.nodes.iter().filter(is_ahead).count() < SERVERS_MAX;
        }
        let ahead = online.iter().filter(is_ahead).filter(|other| !self.nodes.contains(other)).count();
        let (vacancies, turns) = (SERVERS_MAX.saturating_sub(self.nodes.len()), waited.as_secs() / TURN.as_secs());
        vacancies > 0 && ahead < vacancies + turns as usize
    }
}

/// Spreads the servers of different stores over the nodes. It is the same on all hosts.
fn rank(group: &str, node: &str) -> u64 {
    group.bytes().chain(node.bytes()).fold(0, |hash, byte| types::rng::mix(hash ^ u64::from(byte)))
}

#[derive(Default)]
pub struct Placement {
    /// Since when each group has had too few servers.
    vacancies: BTreeMap<String, Instant>,
}

impl Placement {
    /// Removes from `services` the snapshot servers that other nodes run.
    pub fn select(&mut self, leader: &mut Leader, node: &str, services: &mut Services) -> Result<()> {
        let mut vacancies = BTreeMap::new();
        let has_stores = services.values().any(|arguments| csnapd::group_of(arguments).is_some());
        let nodes = if has_stores { leader.overview()?.nodes } else { Vec::new() };
        let online = Vec::from_iter(nodes.iter().filter(|n| n.state == NodeState::Online).map(|n| n.name.as_str()));
        if online.len() > SERVERS_MAX {
            let groups = groups(leader)?;
            services.retain(|_, arguments| {
                let Some(group) = csnapd::group_of(arguments) else { return true };
                let servers = groups.get(&group).map(Servers::of).unwrap_or_default();
                let since = self.vacancies.get(&group).copied().unwrap_or_else(Instant::now);
                let is_included = servers.includes(&group, node, &online, since.elapsed());
                vacancies.extend((servers.nodes.len() < SERVERS_MAX).then_some((group, since)));
                is_included
            });
        }
        self.vacancies = vacancies;
        Ok(())
    }
}

/// Returns the groups of all snapshot stores.
fn groups(leader: &mut Leader) -> Result<BTreeMap<String, GroupInfo>> {
    let (mut all, prefix) = (BTreeMap::<String, _>::new(), wire::coordination::SNAPSHOT_GROUP_PREFIX);
    loop {
        let after = all.keys().next_back().map_or(prefix, String::as_str).to_owned();
        let page = match leader.query(&Query::Groups { after })? {
            Answer::Groups(page) => page,
            other => return Err(unexpected(&other)),
        };
        let is_last = page.last().is_none_or(|group| !group.name.starts_with(prefix));
        all.extend(page.into_iter().map(|group| (group.name.clone(), group)));
        if is_last {
            return Ok(all);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vacancies_are_filled_in_turn_and_only_standbys_are_surplus() {
        let mut ranked = ["a", "b", "c", "d", "e"];
        ranked.sort_by_key(|node| rank("g", node));
        let chosen = |members: &[usize], active: Option<usize>, waited| {
            let servers =
                Servers { nodes: members.iter().map(|n| ranked[*n]).collect(), active: active.map(|n| ranked[n]) };
            Vec::from_iter((0..ranked.len()).filter(|n| servers.includes("g", ranked[*n], &ranked, waited)))
        };
        assert_eq!(chosen(&[], None, Duration::ZERO), [0, 1, 2]);
        assert_eq!(chosen(&[1, 2], Some(1), Duration::ZERO), [0, 1, 2]);
        assert_eq!(chosen(&[1, 2], Some(1), TURN), [0, 1, 2, 3]);
        assert_eq!(chosen(&[2, 3, 4], Some(3), 9 * TURN), [2, 3, 4]);
        assert_eq!(chosen(&[0, 1, 2, 3, 4], Some(4), Duration::ZERO), [0, 1, 4]);
    }
}
