//! Two hosts with servers and agents, and a third that runs only a metadata server.
//!
//! Each of the two loses power in turn while it has the active member and a lock. The other one must become active, get
//! the lock, and read and write files. The loss of the witness must change nothing.

use super::{Fixture, TIMEOUT, cluster_name, now, seconds};
use anyhow::{Context, Result, ensure};
use std::time::Duration;
use testkit::arguments::Arguments;
use testkit::content::{ensure_equal, random_file};
use testkit::hosts::{Cluster, HostOptions, Hosts};
use testkit::product::Product;
use testkit::work_dir::WorkDir;

const PAIR: [usize; 2] = [1, 2];
const WITNESS: usize = 3;
/// Exceeds the failover budget.
const WITNESS_OUTAGE: Duration = Duration::from_secs(6);

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    let work_dir = WorkDir::create(a)?;
    let product = Product::install(work_dir.dir())?;
    let mut hosts = Hosts::new(&work_dir.dir().join("hosts"), WITNESS, &HostOptions::default())?;
    let cluster = Cluster::create_with_servers(&mut hosts, &product, &cluster_name(), "2:1", PAIR.len())?;
    cluster.write_bootstrap_list(&mut hosts, &[PAIR[0], PAIR[1], WITNESS])?;
    for host in [PAIR[1], WITNESS] {
        cluster.make_mds_only(&mut hosts, host, "mds", 2510)?;
        cluster.start(&mut hosts, host, "mds")?;
    }
    cluster.wait_voters(&mut hosts, PAIR[0], 3)?;
    let mut fx = Fixture { hosts, cluster };
    PAIR.into_iter().try_for_each(|host| fx.start_agent(host).and_then(|()| fx.start_member(host)))?;
    let mut results = vec![];
    for (lost, survivor) in [(PAIR[0], PAIR[1]), (PAIR[1], PAIR[0])] {
        let time = lose_host(&mut fx, lost, survivor, a.seed).with_context(|| format!("without host{lost}"))?;
        results.push(format!("host{survivor} was active {time:.2} s after the loss of host{lost}"));
    }

    let events = PAIR.map(|host| fx.member_events(host).len());
    fx.hosts.power_cut(WITNESS)?;
    std::thread::sleep(WITNESS_OUTAGE);
    PAIR.into_iter().try_for_each(|host| fx.run(host, "lock run data -- true").map(drop))?;
    ensure!(PAIR.map(|host| fx.member_events(host).len()) == events, "the loss of the witness disturbed the group");
    drop(fx);
    work_dir.remove()?;
    Ok(format!("{}; the loss of the witness changed nothing", results.join("; ")))
}

/// Returns the seconds until the survivor was active.
fn lose_host(fx: &mut Fixture, lost: usize, survivor: usize, seed: u64) -> Result<f64> {
    let (original, copy) = (fx.hosts.dir().join(format!("original{lost}")), fx.hosts.dir().join(format!("copy{lost}")));
    random_file(&original, 4, seed + lost as u64)?;
    fx.run(lost, &format!("fs put {} /before{lost}", original.display()))?;
    let before = fx.wait_for_view(lost, &PAIR, 0)?.start;
    ensure!(before["is_active"] == true, "host{lost} is not the active member: {before}");
    let mut holder = fx.cluster.command(fx.hosts.host(lost), &["lock", "run", "data", "--", "sh", "-c"])?;
    holder.arg("echo holding; exec sleep 999");
    fx.hosts.host(lost).spawn("holder", holder)?.wait_for("holding", 0, TIMEOUT)?;

    let lost_at = now();
    fx.hosts.power_cut(lost)?;
    let change = fx.wait_for_view(survivor, &[survivor], lost_at)?;
    let is_active = change.start["is_active"] == true && change.start["epoch"].as_u64() > before["epoch"].as_u64();
    ensure!(is_active, "host{survivor} has not become active with a higher epoch: {}", change.start);
    fx.run(survivor, "lock run data -- true")?;
    fx.run(survivor, &format!("fs get /before{lost} {}", copy.display()))?;
    ensure_equal(&original, &copy)?;
    fx.run(survivor, &format!("fs put {} /during{lost}", original.display()))?;

    let returned_at = now();
    fx.restart_host(lost)?;
    fx.start_member(lost)?;
    fx.wait_for_view(survivor, &PAIR, returned_at)?;
    fx.cluster.wait_healthy(&mut fx.hosts, survivor)?;
    std::fs::remove_file(&copy)?;
    fx.run(lost, &format!("fs get /during{lost} {}", copy.display()))?;
    ensure_equal(&original, &copy)?;
    Ok(seconds(change.finished - lost_at))
}
