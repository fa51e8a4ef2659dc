//! The leader dies in the middle of a change of the password, before another metadata server has heard of it: the two that are
//! left still understand each other, choose a leader and end the change. Nobody runs a command for it.

use super::fixture::{Ground, PATIENCE};
use anyhow::{Context, Result, ensure};
use std::time::Instant;
use testkit::arguments::Arguments;
use testkit::hosts::address;
use testkit::process::wait_until;

const HOSTS: [usize; 3] = [1, 2, 3];

pub(super) fn play(g: &mut Ground, a: &Arguments) -> Result<String> {
    g.found(&[])?;
    for host in [2, 3] {
        g.fed(host, &["auth-node", "-P"], super::fixture::PASSWORD)?;
        g.join(host)?;
    }
    g.settle(1, 3, 0)?;
    let mut longest = 0.0f64;
    let rounds = a.rounds.unwrap_or(2);
    for round in 0..rounds {
        longest = longest.max(once(g, round).with_context(|| format!("round {round}"))?);
    }
    Ok(format!(
        "{rounds} leaders died in a change of the password that one of the two others had not heard of: those went on within {longest:.1} s"
    ))
}

fn once(g: &mut Ground, round: u64) -> Result<f64> {
    let leader = g.leader(1)?;
    let others: Vec<usize> = HOSTS.into_iter().filter(|h| *h != leader).collect();
    let (hears, deaf) = (others[0], others[1]);
    let before = g.key(hears)?.authority;
    g.hosts.cut_off(deaf)?;
    // Too few have new keys for the change to end, so this one waits until its host is killed.
    let input = g.repo(leader, "input");
    std::fs::write(&input, format!("password of round {round}\n"))?;
    let script = format!("exec \"$0\" \"$@\" < {}", input.display());
    let exe = g.exe().display().to_string();
    let at = address(leader).to_string();
    let h = g.hosts.host(leader);
    let mut command = h.command("sh")?;
    command.args(["-c", &script, &exe, "-c", super::fixture::NAME, "-b", &at, "auth-node", "--change-password", "-P"]);
    h.daemon("change", command)?;
    wait_until("a metadata server that has heard of the change", PATIENCE, || {
        g.key(hears).is_ok_and(|k| k.authority != before)
    })?;
    ensure!(g.key(deaf)?.authority == before, "host{deaf} was to hear nothing");
    g.hosts.kill(leader)?;
    let begun = Instant::now();
    g.hosts.rejoin(deaf)?;
    wait_until("two metadata servers that decide", PATIENCE, || g.leader(hears).is_ok_and(|l| l != leader))?;
    let took = begun.elapsed().as_secs_f64();
    let new = g.key(hears)?.authority;
    wait_until("a new key for who had not heard of it", PATIENCE, || g.key(deaf).is_ok_and(|k| k.authority == new))?;
    // The dead one has its new key too, or comes back in time for one.
    g.hosts.start(leader)?;
    g.start(leader, "mds")?;
    g.settle(hears, 3, 0)?;
    // A change is over before the next one begins.
    let ended = "the change of the password has ended";
    wait_until("the end of the change", PATIENCE, || {
        g.events(hears).is_ok_and(|all| all.iter().filter(|e| e.contains(ended)).count() as u64 > round)
    })?;
    Ok(took)
}
