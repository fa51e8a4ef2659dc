//! Kills the leader during a password change, before one follower has learned of it. The two remaining servers must
//! still authenticate each other, elect a leader and complete the change without operator action.

use super::fixture::{Fixture, TIMEOUT};
use anyhow::{Context, Result, ensure};
use std::time::Instant;
use testkit::arguments::Arguments;
use testkit::hosts::address;
use testkit::process::wait_until;

const HOSTS: [usize; 3] = [1, 2, 3];

pub(super) fn run(fx: &mut Fixture, a: &Arguments) -> Result<String> {
    fx.init_cluster(&[])?;
    for host in [2, 3] {
        fx.run_ok_with_input(host, &["auth-node", "-P"], super::fixture::PASSWORD)?;
        fx.join(host)?;
    }
    fx.wait_for_servers(1, 3, 0)?;
    let mut longest = 0.0f64;
    let rounds = a.rounds.unwrap_or(2);
    for round in 0..rounds {
        longest = longest.max(run_round(fx, round).with_context(|| format!("round {round}"))?);
    }
    Ok(format!(
        "{rounds} leaders killed during a password change that one follower had missed; the followers \
         elected a new leader within {longest:.1} s"
    ))
}

fn run_round(fx: &mut Fixture, round: u64) -> Result<f64> {
    let leader = fx.leader(1)?;
    let others: Vec<usize> = HOSTS.into_iter().filter(|h| *h != leader).collect();
    let (informed, isolated) = (others[0], others[1]);
    let before = fx.key(informed)?.authority;
    fx.hosts.isolate(isolated)?;
    // The change cannot complete while too few servers have new keys, so this command blocks until its host is killed.
    let input = fx.repo(leader, "input");
    std::fs::write(&input, format!("password of round {round}\n"))?;
    let script = format!("exec \"$0\" \"$@\" < {}", input.display());
    let exe = fx.exe().display().to_string();
    let at = address(leader).to_string();
    let h = fx.hosts.host(leader);
    let mut command = h.command("sh")?;
    command.args(["-c", &script, &exe, "-c", super::fixture::NAME, "-b", &at, "auth-node", "--change-password", "-P"]);
    h.spawn("change", command)?;
    wait_until("a follower to receive the new key", TIMEOUT, || fx.key(informed).is_ok_and(|k| k.authority != before))?;
    ensure!(fx.key(isolated)?.authority == before, "the partitioned host{isolated} unexpectedly received the new key");
    fx.hosts.kill(leader)?;
    let started = Instant::now();
    fx.hosts.reconnect(isolated)?;
    wait_until("the two remaining servers to elect a leader", TIMEOUT, || {
        fx.leader(informed).is_ok_and(|l| l != leader)
    })?;
    let elapsed = started.elapsed().as_secs_f64();
    let new = fx.key(informed)?.authority;
    wait_until("the previously partitioned server to receive the new key", TIMEOUT, || {
        fx.key(isolated).is_ok_and(|k| k.authority == new)
    })?;
    // The killed leader either has its new key already or restarts in time to get one.
    fx.hosts.start(leader)?;
    fx.start(leader, "mds")?;
    fx.wait_for_servers(informed, 3, 0)?;
    // Let this change complete before the next round starts another.
    let ended = "the password change is complete";
    wait_until("the password change to complete", TIMEOUT, || {
        fx.events(informed).is_ok_and(|all| all.iter().filter(|e| e.contains(ended)).count() as u64 > round)
    })?;
    Ok(elapsed)
}
