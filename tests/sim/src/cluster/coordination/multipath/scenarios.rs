//! Scenarios in which nexus 2 preempts nexus 0, whose gateway cannot cooperate.

use super::initiator::Load;
use super::{Hosts, Switches};
use crate::catalog::Script;
use crate::check::reservations::{Answer, Command};
use crate::world::{MS, S, Verdict};
use wire::Msg;

/// Returns the name, description and script of every scenario in this file.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        ("preempt-with-queued-write", "the victim's write waits for a lease in its gateway", queued_write),
        ("preempt-frozen-gateway", "the victim's gateway is frozen, and its write is on the way to a proxy", frozen),
        ("preempt-isolated-node", "the victim's node is partitioned, and the victim asks for the status", isolated),
    ]
}

/// Nexus 0 holds a reservation that admits all registrants, which are all nexuses.
fn start(mutant: Option<&str>) -> Result<Hosts, String> {
    let switches = Switches::without(mutant).ok_or("unknown mutant")?;
    let mut hosts = Hosts::with_gateways(1, switches, crate::scenario::trace_printer())?;
    (0..6).try_for_each(|nexus| expect(&mut hosts, nexus, Command::Register(nexus as u64 + 10), Answer::Good))?;
    expect(&mut hosts, 0, Command::Reserve { key: 10, kind: 5 }, Answer::Good)?;
    expect(&mut hosts, 0, Command::Write(1 << 40), Answer::Good)?;
    Ok(hosts)
}

fn expect(hosts: &mut Hosts, nexus: usize, command: Command, expected: Answer) -> Result<(), String> {
    match hosts.execute(nexus, command)? {
        answer if answer == expected => Ok(()),
        answer => Err(format!("{command:?} of nexus {nexus} has returned {answer:?}, not {expected:?}")),
    }
}

/// The read shows what the block holds after the preemption.
fn preempt_and_read(hosts: &mut Hosts) -> Result<(), String> {
    expect(hosts, 2, Command::Preempt { key: 12, victim: 10, kind: 5, aborts: true }, Answer::Good)?;
    hosts.execute(2, Command::Read { block: 0 }).map(drop)
}

fn queued_write(mutant: Option<&str>) -> Result<(), String> {
    let mut hosts = start(mutant)?;
    hosts.execute(2, Command::Read { block: 0 })?;
    hosts.isolate(&[hosts.gateway(0)], hosts.world.now() + 2 * S);
    hosts.initiators().submit(0, Command::Write(2 << 40));
    hosts.run_for(100 * MS)?;
    preempt_and_read(&mut hosts)?;
    hosts.run_for(3 * S)?;
    hosts.finish_paths()
}

fn frozen(mutant: Option<&str>) -> Result<(), String> {
    let mut hosts = start(mutant)?;
    hosts.initiators().load = Some(Load { pause: 20 * MS, change_percent: 0, first: 3 });
    hosts.run_for(S)?;
    (1..60).try_for_each(|round| expect(&mut hosts, 0, Command::Write((1 << 40) + round), Answer::Good))?;
    let victim = hosts.gateway(0);
    let is_held = move |from, message: &Msg| from == victim && matches!(message, Msg::Share(_));
    hosts.world.add_rule(Box::new(move |m| if is_held(m.from, m.msg) { Verdict::Hold } else { Verdict::Pass }));
    hosts.initiators().submit(0, Command::Write(2 << 40));
    hosts.run_until("the write to leave for the proxy", S, |hosts| hosts.world.held() > 0)?;
    hosts.world.freeze(victim, 20 * S);
    // The other gateways keep the proxy busy until the agent has evicted this one.
    hosts.run_for(5 * S)?;
    preempt_and_read(&mut hosts)?;
    hosts.world.release(true, |_, _, _| true);
    hosts.run_for(S)?;
    hosts.finish_paths()
}

fn isolated(mutant: Option<&str>) -> Result<(), String> {
    let mut hosts = start(mutant)?;
    hosts.isolate(&hosts.nodes[0].slots(), hosts.world.now() + 20 * S);
    preempt_and_read(&mut hosts)?;
    hosts.initiators().submit(0, Command::ReadStatus);
    hosts.run_for(S)?;
    hosts.finish_paths()
}
