//! Five nodes on two networks, each with a member of one group. The first three also run the servers.
//!
//! * Each host in turn is killed, frozen and partitioned while it writes a file. The other members must agree on the new
//!   view soon after the leader has detected the failure, and a partitioned member must be suspended first.
//! * Each network in turn fails. No member may see an event, and no node may rejoin.
//! * All members must have seen the same events in the same order.

use super::{Fixture, TIMEOUT, cluster_name, json_lines, nodes_in, now, seconds, time_of};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;
use testkit::arguments::Arguments;
use testkit::figure::Pause;
use testkit::hosts::{Cluster, HostOptions, Hosts, Network};
use testkit::process::wait_until;
use testkit::product::Product;
use testkit::work_dir::WorkDir;

const HOSTS: [usize; 5] = [1, 2, 3, 4, 5];
/// The time from the detection of a failure until all members have finished the change. They must not wait for a session timeout.
const AGREEMENT: Pause = Pause::new(Duration::from_secs(1), Duration::from_secs(15));
/// How long a network stays cut. It exceeds the failover budget.
const CUT_TIME: Duration = Duration::from_secs(6);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fault {
    Killed,
    Frozen,
    Partitioned,
}

/// The time of a failover in seconds, until the last member has finished the change.
struct Failover {
    from_fault: f64,
    from_detection: f64,
}

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    let faults = [("killed", Fault::Killed), ("frozen", Fault::Frozen), ("partitioned", Fault::Partitioned)];
    a.validate_parts(&["networks", faults[0].0, faults[1].0, faults[2].0])?;
    let work_dir = WorkDir::create(a)?;
    let product = Product::install(work_dir.dir())?;
    let mut hosts = Hosts::with_two_networks(&work_dir.dir().join("hosts"), HOSTS.len(), &HostOptions::default())?;
    let cluster = Cluster::create_multihomed(&mut hosts, &product, &cluster_name())?;
    let mut fx = Fixture { hosts, cluster };
    HOSTS.into_iter().try_for_each(|host| fx.start_agent(host).and_then(|()| fx.start_member(host)))?;
    HOSTS.into_iter().try_for_each(|host| fx.wait_for_view(host, &HOSTS, 0).map(drop))?;
    let (mut results, mut slowest) = (vec![], 0.0f64);
    if a.is_selected("networks") {
        results.push(cut_networks(&mut fx)?);
    }
    for (name, fault) in faults.into_iter().filter(|(name, _)| a.is_selected(name)) {
        let fail = |host| fail_host(&mut fx, host, fault).with_context(|| format!("host{host} {name}"));
        let all: Vec<Failover> = HOSTS.into_iter().map(fail).collect::<Result<_>>()?;
        slowest = all.iter().map(|f| f.from_detection).fold(slowest, f64::max);
        let list =
            |time: fn(&Failover) -> f64| all.iter().map(|f| format!("{:.2}", time(f))).collect::<Vec<_>>().join(" ");
        let (detection, fault) = (list(|f| f.from_detection), list(|f| f.from_fault));
        results.push(format!("{name}: agreed {detection} s after detection, {fault} s after the fault"));
    }
    results.push(format!("{} events in one order", check_order(&mut fx)?));
    let line = results.join("; ");
    AGREEMENT
        .check("agreement after the detection of a failure", Duration::from_secs_f64(slowest))
        .with_context(|| line.clone())?;
    drop(fx);
    work_dir.remove()?;
    Ok(line)
}

fn fail_host(fx: &mut Fixture, victim: usize, fault: Fault) -> Result<Failover> {
    let others: Vec<usize> = HOSTS.into_iter().filter(|host| *host != victim).collect();
    // With a file open for writing, the fence has to reach the chunk servers.
    let file = fx.cluster.mount(&mut fx.hosts, victim, "")?.join(format!("host{victim}"));
    let script = format!(
        "exec 3>{}; while head -c 64k /dev/zero >&3 && sync {0}; do echo written; sleep 0.2; done",
        file.display()
    );
    let before = fx.log(victim, "writer").matches("written").count();
    let mut writer = fx.hosts.host(victim).command("sh")?;
    writer.args(["-c", &script]);
    fx.hosts.host(victim).spawn("writer", writer)?.wait_for("written", before, TIMEOUT)?;

    let failed_at = now();
    match fault {
        Fault::Killed => fx.hosts.kill(victim)?,
        Fault::Frozen => fx.hosts.freeze(victim)?,
        Fault::Partitioned => fx.hosts.isolate(victim)?,
    }
    let (mut first_start, mut last_finish) = (i64::MAX, 0);
    for host in &others {
        let change = fx.wait_for_view(*host, &others, failed_at)?;
        ensure!(nodes_in(&change.start["failed"]) == [format!("host{victim}")], "host{host} saw {}", change.start);
        (first_start, last_finish) = (first_start.min(time_of(&change.start)), last_finish.max(change.finished));
    }
    let events = json_lines(&fx.run(others[0], "get-event --kind node-failed,node-fenced --json")?);
    let events: Vec<&Value> = events.iter().filter(|event| time_of(event) >= failed_at).collect();
    let bystander = events.iter().find(|event| !event["text"].to_string().contains(&format!("host{victim}")));
    ensure!(bystander.is_none(), "another node failed too: {bystander:?}");
    let detected_at = time_of(events.first().context("no event reports the failure")?);
    if fault == Fault::Partitioned {
        let is_in_time = |e: &Value| e["event"] == "suspended" && (failed_at..first_start).contains(&time_of(e));
        ensure!(
            fx.member_events(victim).iter().any(is_in_time),
            "its member was not suspended before the others started"
        );
    }

    let returned_at = now();
    match fault {
        Fault::Killed => fx.restart_host(victim)?,
        Fault::Frozen => fx.hosts.thaw(victim)?,
        Fault::Partitioned => fx.hosts.reconnect(victim)?,
    }
    if fault != Fault::Killed {
        ensure!(!fx.wait_for_exit(victim, "member")?, "its member did not notice that it had failed");
        fx.wait_for_exit(victim, "writer")?;
        let point = fx.cluster.point().display().to_string();
        wait_until("its mount to return", TIMEOUT, || fx.sh(victim, &format!("ls {point}/host{victim}")).is_ok())?;
        fx.clear_mount(victim)?;
    }
    fx.wait_online(others[0], victim)?;
    fx.start_member(victim)?;
    HOSTS.into_iter().try_for_each(|host| fx.wait_for_view(host, &HOSTS, returned_at).map(drop))?;
    fx.cluster.wait_healthy(&mut fx.hosts, others[0])?;
    Ok(Failover { from_fault: seconds(last_finish - failed_at), from_detection: seconds(last_finish - detected_at) })
}

fn cut_networks(fx: &mut Fixture) -> Result<String> {
    let observe = |fx: &mut Fixture| -> Result<Value> {
        let nodes: Vec<Value> = fx.nodes(1)?.iter().map(|node| json!([node["state"], node["epoch"]])).collect();
        Ok(json!({ "nodes": nodes, "group events": HOSTS.map(|host| fx.member_events(host).len()) }))
    };
    let before = observe(fx)?;
    let faults: [(&str, fn(&mut Hosts, Network, bool) -> Result<()>); 2] =
        [("silent", Hosts::set_silent), ("down", Hosts::set_links_down)];
    for (fault, set) in faults {
        for network in Network::BOTH {
            set(&mut fx.hosts, network, true)?;
            std::thread::sleep(CUT_TIME);
            HOSTS.into_iter().try_for_each(|host| fx.run(host, "lock run probe -- true").map(drop))?;
            let after = observe(fx)?;
            ensure!(after == before, "{} {fault}: {before} became {after}", network.interface());
            set(&mut fx.hosts, network, false)?;
        }
    }
    // The bootstrap lists name only the first network.
    let (host, restarted_at) = (HOSTS[4], now());
    fx.hosts.set_silent(Network::First, true)?;
    fx.hosts.host(host).process("agent").context("the agent is running")?.terminate(TIMEOUT)?;
    fx.start_agent(host).context("starting an agent without the first network")?;
    fx.start_member(host)?;
    HOSTS.into_iter().try_for_each(|host| fx.wait_for_view(host, &HOSTS, restarted_at).map(drop))?;
    let addresses = fx.run(1, &format!("group resolve host{host}:{}", super::GROUP))?;
    let has = |network: Network| addresses.contains(&format!("{}:", network.address(host)));
    ensure!(Network::BOTH.into_iter().all(has), "the service on host{host} resolves to {addresses}");
    fx.hosts.set_silent(Network::First, false)?;
    Ok("4 network failures changed no node and no group".into())
}

/// Checks that all members agree on each event, and that none has skipped one. Returns the number of events.
fn check_order(fx: &mut Fixture) -> Result<usize> {
    let (mut all, mut memberships) = (BTreeMap::new(), Vec::new());
    for host in HOSTS {
        for event in fx.member_events(host) {
            if event["event"] == "joining" {
                memberships.push((host, Vec::new()));
            }
            let step = ["stop", "start", "finish"].into_iter().position(|step| event["event"] == step);
            let Some(position) = event["change"].as_u64().zip(step) else { continue };
            let view = json!(["members", "joined", "left", "failed", "active", "epoch"].map(|key| &event[key]));
            let first = all.entry(position).or_insert_with(|| view.clone());
            ensure!(*first == view, "host{host} saw {view} in change {}, and another member {first}", position.0);
            memberships.last_mut().context("an event before the join")?.1.push(position);
        }
    }
    let order: Vec<_> = all.into_keys().collect();
    for (host, seen) in memberships {
        ensure!(order.windows(seen.len().max(1)).any(|part| part == seen), "host{host} saw {seen:?} of {order:?}");
    }
    Ok(order.len())
}
