//! Short outages of a node's only network. TCP retransmits after about 0.2, 0.6, 1.4, 3.0 and 6.2 s, so on its own it would
//! stretch the shorter outage beyond the suspension, and the longer one beyond the failure timeout.

use super::{Fixture, cluster_name};
use anyhow::{Result, ensure};
use std::time::Duration;
use testkit::arguments::Arguments;
use testkit::hosts::{Cluster, HostOptions, Hosts};
use testkit::product::Product;
use testkit::work_dir::WorkDir;

/// Hosts 1 to 3 run the metadata servers.
const NODE: usize = 4;
const ROUNDS: u64 = 5;
/// The length of each outage, and the events that the node's member may see.
const OUTAGES: [(Duration, &[&str]); 2] =
    [(Duration::from_secs(2), &[]), (Duration::from_millis(3300), &["suspended", "resumed"])];
/// The time in which the consequences of an outage would show.
const AFTERMATH: Duration = Duration::from_millis(2500);

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    let work_dir = WorkDir::create(a)?;
    let product = Product::install(work_dir.dir())?;
    let mut hosts = Hosts::new(&work_dir.dir().join("hosts"), NODE, &HostOptions::default())?;
    let cluster = Cluster::create_three_hosts(&mut hosts, &product, &cluster_name(), "flush")?;
    let mut fx = Fixture { hosts, cluster };
    fx.start_agent(NODE)?;
    fx.start_member(NODE)?;
    let rounds = a.rounds.unwrap_or(ROUNDS);
    for (length, allowed) in OUTAGES {
        for _ in 0..rounds {
            let known = fx.member_events(NODE).len();
            fx.hosts.isolate(NODE)?;
            std::thread::sleep(length);
            fx.hosts.reconnect(NODE)?;
            std::thread::sleep(AFTERMATH);
            let events = fx.member_events(NODE).split_off(known);
            let is_allowed = events.iter().all(|event| allowed.iter().any(|name| event["event"] == *name));
            ensure!(is_allowed, "after an outage of {length:?} the member saw {events:?}");
            fx.run(NODE, "lock run probe -- true")?;
        }
    }
    let failures = fx.run(NODE, "get-event --kind node-failed,node-fenced")?;
    ensure!(!failures.contains("host4"), "the node failed: {failures}");
    drop(fx);
    work_dir.remove()?;
    Ok(format!("{rounds} outages of 2 s caused no suspension, and {rounds} of 3.3 s no failure"))
}
