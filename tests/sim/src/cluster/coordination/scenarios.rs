//! Scenarios for nodes, service groups and the lock manager. The programs' checkers run throughout.

mod unreached_chunks;

use super::super::Switches;
use super::faults::{Draw, evict_program, kill_program};
use super::group_user::GroupUser;
use super::lock_user::Flood;
use super::{Hosts, NODES};
use crate::catalog::Script;
use crate::network::NetConfig;
use crate::world::{MS, S, Verdict};
use wire::Msg;
use wire::coordination::CoordinationMsg;
use wire::coordination::query::{NodeState, Query};

/// Returns the name, description and script of every scenario in this file.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    let mut all: Vec<(&str, &str, Script)> = vec![
        (
            "programs-contend",
            "programs use locks and groups, die and are evicted, on a network that loses and repeats",
            contend,
        ),
        ("programs-deadlock", "programs wait for each other's locks, and none dies", deadlock),
        ("node-fenced-unaware", "an operator fences a partitioned node whose lease is still valid", fenced_unaware),
        (
            "node-lease-arrives-late",
            "the replies to a node's heartbeats arrive after it has been fenced",
            lease_arrives_late,
        ),
        (
            "node-with-deposed-leader",
            "a frozen leader resumes in a partition with a node that has been fenced",
            deposed_leader,
        ),
        (
            "node-budget-shrinks",
            "the failover budget is lowered while a partitioned node has a long lease",
            budget_shrinks,
        ),
        (
            "node-agent-restarts",
            "an agent is killed and restarted at once, while its programs keep running",
            agent_restarts,
        ),
        ("node-path-broken", "an agent reaches every metadata server but the leader, and keeps its lease", path_broken),
        ("node-agent-stops", "an agent stops cleanly, and its node is not fenced", agent_stops),
        (
            "node-fence-needs-storage",
            "a fenced node reaches the chunk servers, and the leader does not",
            fence_needs_storage,
        ),
        (
            "node-fenced-with-its-server",
            "a node is partitioned with its chunk server, and writes after its fence",
            with_its_server,
        ),
        (
            "node-fenced-and-restarted",
            "a storage client starts on a node that an operator has fenced",
            fenced_and_restarted,
        ),
        (
            "node-client-outlives-fence",
            "a frozen storage client resumes with a queued write after its node has rejoined",
            |m| client_outlives_fence(m, 0),
        ),
        ("node-client-outlives-session", "the same, but the client's session was retired before the fence", |m| {
            client_outlives_fence(m, 45 * S)
        }),
        ("node-lock-flood", "a flood of lock requests delays neither a view change nor a fence", lock_flood),
    ];
    all.extend(unreached_chunks::all());
    all
}

fn start(mutant: Option<&str>, has_storage: bool) -> Result<Hosts, String> {
    let switches =
        Switches::without(mutant).ok_or_else(|| format!("unknown mutant `{}`", mutant.unwrap_or_default()))?;
    Hosts::new(1, switches, has_storage, crate::scenario::trace_printer())
}

/// Starts a cluster in which each node has a group member that stays. With storage, each has also written to its file.
fn with_members(mutant: Option<&str>, has_storage: bool) -> Result<Hosts, String> {
    let mut hosts = start(mutant, has_storage)?;
    for node in 0..NODES {
        hosts.add_service(node, |_| Box::new(GroupUser::new(0, true, 0)));
        hosts.write_unlocked(node);
    }
    until_idle(&mut hosts)?;
    hosts.run_for(S)?;
    expect_seen(&hosts, &["writes without a lock"][..usize::from(has_storage)])?;
    Ok(hosts)
}

fn until_idle(hosts: &mut Hosts) -> Result<(), String> {
    hosts.run_until("the programs to be idle", 20 * S, |hosts| hosts.unfinished().is_none())
}

fn until_fenced(hosts: &mut Hosts) -> Result<(), String> {
    hosts.run_until("node 0 to be fenced", 30 * S, |hosts| hosts.is_in_state(0, NodeState::Fenced))
}

fn isolate_node(hosts: &mut Hosts) {
    hosts.isolate(&hosts.nodes[0].slots(), u64::MAX);
}

fn expect_seen(hosts: &Hosts, what: &[&str]) -> Result<(), String> {
    match what.iter().find(|what| !hosts.checkers.counts.contains_key(**what)) {
        Some(what) => Err(format!("scenario precondition failed: there were no {what}")),
        None => Ok(()),
    }
}

fn contend(mutant: Option<&str>) -> Result<(), String> {
    let mut hosts = start(mutant, false)?;
    hosts.add_random_services();
    hosts.world.network.config = NetConfig { loss: 10_000, twice: 100_000, late_max: 50 * MS, ..NetConfig::RELIABLE };
    for round in 0..60 {
        hosts.run_for(500 * MS)?;
        let draw = Draw::new(&mut hosts);
        if round % 10 == 0 { evict_program(&mut hosts, &draw) } else { kill_program(&mut hosts, &draw) }
    }
    hosts.finish()?;
    expect_seen(&hosts, &["grants with a valid value", "failed tries", "cancelled requests", "group events"])
}

fn deadlock(mutant: Option<&str>) -> Result<(), String> {
    let mut hosts = start(mutant, false)?;
    hosts.add_random_services();
    hosts.run_for(20 * S)?;
    hosts.finish()?;
    if hosts.checkers.counts.contains_key("grants with an invalid value") {
        return Err("a value block was invalid, although no writer died".into());
    }
    expect_seen(&hosts, &["deadlocks"])
}

fn fenced_unaware(mutant: Option<&str>) -> Result<(), String> {
    let mut hosts = with_members(mutant, false)?;
    isolate_node(&mut hosts);
    hosts.fence(0);
    until_fenced(&mut hosts)?;
    hosts.run_for(S)?;
    hosts.finish()
}

fn lease_arrives_late(mutant: Option<&str>) -> Result<(), String> {
    let mut hosts = with_members(mutant, false)?;
    let agent = hosts.nodes[0].agent;
    let rule = hosts.world.add_rule(Box::new(move |m| if m.to == agent { Verdict::Hold } else { Verdict::Pass }));
    hosts.run_until("a reply", S, |hosts| hosts.world.held() > 0)?;
    isolate_node(&mut hosts);
    until_fenced(&mut hosts)?;
    hosts.run_for(100 * MS)?;
    hosts
        .world
        .release(true, |_, _, m| matches!(m, Msg::Coordination(m) if matches!(**m, CoordinationMsg::Lease { .. })));
    hosts.run_for(100 * MS)?;
    hosts.world.remove_rule(rule);
    hosts.finish()
}

fn deposed_leader(mutant: Option<&str>) -> Result<(), String> {
    let mut hosts = with_members(mutant, false)?;
    let leader = hosts.leader().ok_or("there is no leader")?;
    hosts.isolate(&[leader, hosts.nodes[0].agent], u64::MAX);
    hosts.world.freeze(leader, 60 * S);
    until_fenced(&mut hosts)?;
    hosts.world.thaw(leader);
    hosts.run_for(2 * S)?;
    hosts.finish()
}

fn budget_shrinks(mutant: Option<&str>) -> Result<(), String> {
    let mut hosts = with_members(mutant, false)?;
    hosts.set_failover_budget(12_000);
    hosts.run_for(3 * S)?;
    isolate_node(&mut hosts);
    hosts.set_failover_budget(3_000);
    hosts.run_for(500 * MS)?;
    let leader = hosts.leader().ok_or("there is no leader")?;
    hosts.world.kill(leader);
    until_fenced(&mut hosts)?;
    hosts.run_for(S)?;
    hosts.finish()
}

fn agent_restarts(mutant: Option<&str>) -> Result<(), String> {
    let mut hosts = with_members(mutant, false)?;
    let (agent, before) = (hosts.nodes[0].agent, hosts.node_row(0).map(|row| row.epoch));
    hosts.world.kill(agent);
    hosts.world.start_later(agent, 20 * MS);
    hosts.run_until("a new epoch", 6 * S, |hosts| hosts.node_row(0).map(|row| row.epoch) > before)?;
    hosts.finish()
}

fn path_broken(mutant: Option<&str>) -> Result<(), String> {
    let mut hosts = with_members(mutant, false)?;
    let (agent, epoch) = (hosts.nodes[0].agent, hosts.node_row(0).map(|row| row.epoch));
    let leader = hosts.leader().ok_or("there is no leader")?;
    let is_broken = move |ends| ends == (agent, leader) || ends == (leader, agent);
    let rule =
        hosts.world.add_rule(Box::new(move |m| if is_broken((m.from, m.to)) { Verdict::Drop } else { Verdict::Pass }));
    hosts.run_until("another leader", 20 * S, |hosts| hosts.leader().is_some_and(|now| now != leader))?;
    hosts.run_for(6 * S)?;
    if !hosts.is_in_state(0, NodeState::Online) || hosts.node_row(0).map(|row| row.epoch) != epoch {
        return Err("node 0 has lost its lease".into());
    }
    hosts.world.remove_rule(rule);
    hosts.finish()
}

fn agent_stops(mutant: Option<&str>) -> Result<(), String> {
    let mut hosts = with_members(mutant, true)?;
    hosts.world.stop(hosts.nodes[0].agent);
    hosts.run_until("node 0 to be offline", S, |hosts| hosts.is_in_state(0, NodeState::Offline))?;
    hosts.run_for(6 * S)?;
    if hosts.state().is_none_or(|state| state.blocked().next().is_some()) {
        return Err("a session was fenced".into());
    }
    hosts.finish()
}

fn fence_needs_storage(mutant: Option<&str>) -> Result<(), String> {
    let mut hosts = with_members(mutant, true)?;
    let servers = hosts.nodes.iter().flat_map(|node| node.chunk_server);
    hosts.isolate(&servers.chain(hosts.nodes[0].slots()).collect::<Vec<_>>(), u64::MAX);
    hosts.fence(0);
    for _ in 0..16 {
        hosts.write_unlocked(0);
        hosts.run_for(500 * MS)?;
    }
    hosts.finish()
}

fn with_its_server(mutant: Option<&str>) -> Result<(), String> {
    let mut hosts = with_members(mutant, true)?;
    isolate_node(&mut hosts);
    until_fenced(&mut hosts)?;
    hosts.write_unlocked(0);
    hosts.run_for(100 * MS)?;
    expect_seen(&hosts, &["writes of evicted processes"])?;
    hosts.finish()
}

fn fenced_and_restarted(mutant: Option<&str>) -> Result<(), String> {
    let mut hosts = with_members(mutant, true)?;
    hosts.fence(0);
    until_fenced(&mut hosts)?;
    let client = hosts.nodes[0].storage.ok_or("the node has no storage client")?;
    hosts.world.kill(client);
    hosts.world.start(client);
    hosts.write_unlocked(0);
    hosts.run_for(3 * S)?;
    hosts.finish()
}

/// The client is frozen for `before` until its node is fenced.
fn client_outlives_fence(mutant: Option<&str>, before: u64) -> Result<(), String> {
    let mut hosts = with_members(mutant, true)?;
    let client = hosts.nodes[0].storage.ok_or("the node has no storage client")?;
    hosts.world.freeze(client, before + 60 * S);
    hosts.run_for(before)?;
    hosts.fence(0);
    until_fenced(&mut hosts)?;
    hosts.write_unlocked(0);
    expect_seen(&hosts, &["writes of evicted processes"])?;
    hosts.unfence(0);
    hosts.run_until("node 0 to rejoin", 5 * S, |hosts| hosts.is_in_state(0, NodeState::Online))?;
    hosts.world.thaw(client);
    hosts.run_for(3 * S)?;
    hosts.finish()
}

/// Returns how long it takes to fence a node that is off, and to finish the view change that follows.
fn time_fence(mutant: Option<&str>, floods_per_node: usize) -> Result<u64, String> {
    let mut hosts = with_members(mutant, false)?;
    hosts.mds.clone().into_iter().for_each(|slot| hosts.world.slow_disk(slot, 20, 60 * S));
    for node in 1..NODES {
        (0..floods_per_node).for_each(|_| hosts.add_service(node, |_| Box::new(Flood::default())));
    }
    hosts.run_for(S)?;
    hosts.world.power_off(hosts.nodes[0].host, crate::disks::Tear::None);
    hosts.command(Query::Fence { node: hosts.nodes[0].name.clone(), is_powered_off: true });
    let begun = hosts.world.now();
    hosts.run_until("the view change", 5 * S, |hosts| hosts.checkers.groups[0].check_settled().is_ok())?;
    expect_seen(&hosts, &["flood requests"][..floods_per_node.min(1)])?;
    Ok(hosts.world.now() - begun)
}

fn lock_flood(mutant: Option<&str>) -> Result<(), String> {
    // Each node has 32 batches of requests waiting. A commit can wait for a flush that a flood has begun, but no longer.
    let (idle, flooded) = (time_fence(mutant, 0)?, time_fence(mutant, 32)?);
    match flooded <= 3 * idle {
        true => Ok(()),
        false => {
            Err(format!("the fence and view change took {} ms, and {} ms without a flood", flooded / MS, idle / MS))
        }
    }
}
