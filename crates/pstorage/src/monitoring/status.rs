//! `status`: reports whether data is safe and available, and what the operator should do next.

use anyhow::Result;
use overview::native_snapshots::NativeSnapshots;
use overview::pods::Platform;
use overview::retained::Retained;
use overview::status::{evaluate, outage_json, to_json};
use overview::stores::Stores;
use overview::volumes::Totals;
use overview::{Verdict, breakdown, metadata, nodes, resources, risks, space, stripes, view};
use session::cluster::ClusterSpec;
use session::find;
use session::link::Link;
use session::monitor::{Monitor, Snapshot};
use session::quorum::NoQuorum;
use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;
use terminal::exit::UNHEALTHY;
use terminal::units;
use types::plural;
use wire::coordination::SessionDenial;
use wire::status::{ClusterReport, CsState};

/// `pstorage stat` lists all of them among the clients.
const GATEWAYS_SHOWN: usize = 8;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The time in which a cluster that is short of space must have been measured, or its largest holder is not named.
const MEASURING_TIMEOUT: Duration = Duration::from_secs(3);

/// Show whether data is safe and available, and what to do next.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl status
  pstorage -c mycl status --json | jq .warnings

Each cause is reported once, with one remedy. Its consequences are indented below it.

Exit codes: 0 healthy; 3 the cluster responds but is not healthy; 1 it does not respond or has no quorum. Without a quorum, the
output lists the metadata servers that are down.")]
pub struct Status {
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

/// Lists the non-empty chunk states, which add up to the total. Work in progress follows the semicolon.
fn chunk_states(r: &ClusterReport) -> String {
    let list = |counts: &[(u64, &str)]| -> String {
        counts.iter().filter(|(n, _)| *n > 0).map(|(n, name)| format!(", {n} {name}")).collect()
    };
    let states = list(&[
        (view::healthy_chunks(r), "healthy"),
        (r.standby, "standby"),
        (r.degraded.saturating_sub(r.urgent), "degraded"),
        (r.urgent, "urgent"),
        (r.blocked.saturating_sub(r.offline), "blocked"),
        (r.offline, "offline"),
    ]);
    let work = list(&[(r.joining, "replicating"), (r.overcommitted, "overcommitted")]).replacen(',', "; of these,", 1);
    format!("{} total{states}{work}", r.chunks)
}

/// Fetches the leader's report, and whether connections are encrypted.
fn fetch_report(at: &ClusterSpec) -> Result<(Snapshot, bool)> {
    // Opening a session takes a commit, which proves that the leader has a working quorum.
    let (snapshot, sealed) = match Link::open(at, CONNECT_TIMEOUT) {
        Ok(link) => {
            let found = (Monitor::of(at, &link.group).poll_with_space()?, link.key().is_some());
            link.close().map(|()| found)?
        }
        Err(e) if e.is::<SessionDenial>() => {
            eprintln!("pstorage: {e}");
            (Monitor::open(at, CONNECT_TIMEOUT)?.poll_with_space()?, session::keys::find(at.name()?)?.is_some())
        }
        Err(e) => return Err(e),
    };
    if !snapshot.report.current {
        return Err(NoQuorum::from_snapshot(at.name()?, &snapshot).into());
    }
    Ok((snapshot, sealed))
}

pub fn status(at: &ClusterSpec, a: &Status) -> Result<ExitCode> {
    let name = at.name()?;
    let (snapshot, sealed) = fetch_report(at).inspect_err(|e| match e.downcast_ref() {
        Some(outage) => print_outage(name, outage, e, a.json),
        None if find::is_down(e) => {
            print_outage(name, &NoQuorum::all_down(name, find::unreachable_addresses(e)), e, a.json)
        }
        None => {}
    })?;
    let mut v = evaluate(name, &snapshot).on(Platform::of_this_process());
    if breakdown::lacks_space(&v) {
        let measured = manage::Cluster::new(at.clone()).with_timeout(MEASURING_TIMEOUT).space("/", 1).ok();
        breakdown::start_advice_with(name, measured.as_ref().and_then(|all| all.parts.first()), &mut v);
    }
    if a.json {
        println!("{}", to_json(&snapshot, &v, sealed));
    } else {
        print(name, &snapshot, &v, sealed);
    }
    Ok(if v.healthy { ExitCode::SUCCESS } else { ExitCode::from(UNHEALTHY) })
}

fn print_outage(name: &str, outage: &NoQuorum, error: &anyhow::Error, as_json: bool) {
    let platform = Platform::of_this_process();
    if as_json {
        let mut json = outage_json(outage, &format!("{error:#}"), platform);
        json["error"]["cause"] = crate::invocation::cause_of(error).name().into();
        return println!("{json}");
    }
    println!("cluster {name}");
    print_verdict(&Verdict::of_outage(outage).on(platform));
    println!("\n  MDS  address                state");
    for m in &outage.members {
        let id = m.id.map_or("?".into(), |id| id.to_string());
        let state = match (m.alive, outage.has_auth_failure(m)) {
            (true, _) => "running",
            (false, true) => "running, but authentication fails",
            (false, false) if outage.cut_off.is_some() => "unreachable from this host",
            (false, false) => "not responding",
        };
        println!("  {id:<4} {:<22} {state}", m.addr);
    }
}

fn print_verdict(v: &Verdict) {
    println!("  safe:      {}", v.safe);
    println!("  available: {}", v.available);
    let steps = v.lines();
    println!("  next:      {}", steps.first().map_or("nothing to do", String::as_str));
    steps.iter().skip(1).for_each(|step| println!("             {step}"));
}

/// Describes how the cluster is secured. Neither end of a connection accepts a downgrade, so this host's mode applies
/// to all hosts.
fn protection(r: &ClusterReport, sealed: bool) -> &'static str {
    let local = |a: &str| a.parse::<SocketAddr>().is_ok_and(|a| a.ip().is_loopback());
    let reached = r.mds.iter().map(|m| &m.addr).chain(r.cs.iter().map(|c| &c.addr)).any(|a| !local(a));
    match (sealed, reached) {
        (true, _) => "password; all connections are mutually authenticated and encrypted",
        (false, false) => "none; reachable only from this host",
        (false, true) => "NONE: any host that can reach the servers can read, modify and delete all data",
    }
}

fn print(name: &str, snapshot: &Snapshot, v: &Verdict, sealed: bool) {
    let (r, status) = (&snapshot.report, snapshot.metadata.as_ref());
    println!(
        "cluster {name} ({}), replicas {}:{}, durability {}",
        r.id,
        r.norm,
        r.min,
        if r.sync { "sync" } else { "flush" }
    );
    print_verdict(v);
    snapshot.risks.iter().for_each(|all| println!("  failures:  {}", risks::summary(snapshot, all)));
    let sites = overview::sites::Sites::of(snapshot);
    sites.lines().iter().for_each(|line| println!("  site:      {line}"));
    sites.witness_lines().iter().for_each(|line| println!("  witness:   {line}"));
    sites.preference().map(overview::preference::describe).inspect(|line| println!("  preferred: {line}"));
    println!("  chunks:    {}", chunk_states(r));
    space::usage_line(snapshot).iter().for_each(|line| println!("  space:     {line}"));
    space::Rebuilds::of(snapshot.space.as_ref()).line().iter().for_each(|line| println!("  rebuild:   {line}"));
    if let Some(all) = stripes::of(snapshot) {
        println!("  stripes:   {}\n  encoding:  {}", stripes::states_line(all), stripes::space_line(all));
        stripes::job_lines(all).iter().for_each(|line| println!("  job:       {line}"));
    }
    r.jobs
        .iter()
        .filter(|j| j.is_open())
        .for_each(|j| println!("  job:       {}", overview::jobs::status_line(j, snapshot)));
    status.iter().for_each(|s| println!("  metadata:  {}", metadata::usage(s)));
    if let Some(totals) = Totals::of(snapshot) {
        totals.line().iter().for_each(|line| println!("  volumes:   {line}"));
        let gateways = overview::volumes::gateway_lines(snapshot);
        gateways.iter().take(GATEWAYS_SHOWN).for_each(|gateway| println!("  gateway:   {gateway}"));
    }
    NativeSnapshots::of(snapshot).and_then(|all| all.line()).iter().for_each(|line| println!("  snapshots: {line}"));
    Stores::of(snapshot).line().iter().for_each(|line| println!("  snapshots: {line}"));
    let backups = overview::backups::of(snapshot);
    backups.iter().flat_map(overview::backups::lines).for_each(|line| println!("  backup:    {line}"));
    overview::mirrors::of(snapshot)
        .as_ref()
        .and_then(overview::mirrors::line)
        .inspect(|line| println!("  mirrors:   {line}"));
    let deleted = snapshot.deleted_volumes.as_deref().and_then(overview::deleted_volumes::line);
    deleted.iter().for_each(|line| println!("  deleted:   {line}"));
    Retained::of(snapshot).and_then(|all| all.line()).iter().for_each(|line| println!("  retained:  {line}"));
    if let Some(nodes) = snapshot.nodes.as_ref().filter(|overview| !overview.nodes.is_empty()) {
        println!("  nodes:     {}", nodes::summary(nodes));
    }
    resources::status_of(snapshot).iter().for_each(|ha| println!("  resources: {}", resources::summary(ha)));
    println!("  protected: {}", protection(r, sealed));
    overview::encryption::DiskEncryption::of(snapshot).line().iter().for_each(|line| println!("  encrypted: {line}"));
    println!(
        "\n  {}, {}, {}",
        plural::phrase(r.inodes, "file or directory", "files and directories"),
        units::bytes(r.bytes),
        plural::count(r.sessions, "session")
    );
    if r.locks_held + r.locks_waited > 0 {
        let more = format!("pstorage -c {name} fs locks");
        println!("  {} held, {} waiting; see `{more}`", plural::count(r.locks_held, "lock"), r.locks_waited);
    }
    println!("\n  MDS  address                state            lag");
    for m in &r.mds {
        let state = match (m.alive, m.leader, m.leaving, m.voter) {
            (_, _, true, _) => "leaving",
            (true, true, ..) => "leader",
            (true, false, _, true) => "follower",
            (true, false, _, false) => "non-voter",
            (false, _, _, true) => "not responding",
            (false, _, _, false) => "not responding (non-voter)",
        };
        let member = status.and_then(|s| s.members.iter().find(|member| member.id == m.id));
        println!("  {:<4} {:<22} {state:<16} {}", m.id.0, m.addr, member.map_or("unknown".into(), metadata::lag));
    }
    println!("\n  CS    address                state            used        capacity    replicas  tier  location");
    for c in &r.cs {
        let is_full = c.state == CsState::Active && snapshot.health.out_of_space.contains(&c.id);
        let state = if is_full { view::FULL } else { view::state_of(c) };
        let (used, of) = (units::bytes(c.allocated), units::bytes(c.capacity));
        let place: Vec<&str> =
            c.site.location.iter().chain([&c.host]).map(String::as_str).filter(|n| !n.is_empty()).collect();
        let (id, addr, copies, tier, place) = (c.id.0, &c.addr, c.copies, c.site.tier, place.join("."));
        println!("  {id:<5} {addr:<22} {state:<16} {used:<11} {of:<11} {copies:<9} {tier:<5} {place}");
    }
    println!("\n  CS    scrub progress          corrupt    repaired     pending  lost     passes");
    for c in &r.cs {
        let i = &c.integrity;
        let share = format!("{}.{} %", i.done / 10, i.done % 10);
        println!(
            "  {:<5} {share:<23} {:<10} {:<12} {:<8} {:<8} {}",
            c.id.0,
            i.found + i.rewritten,
            i.mended + i.overtaken + i.rewritten,
            i.pending,
            i.lost,
            i.passes
        );
    }
    if !r.events.is_empty() {
        println!("\n  recent events (see `pstorage -c {name} event list` for more)");
        for e in r.events.iter().rev().take(5).rev() {
            println!("  {} {:<4} {}", units::time(e.time), e.severity, e.text);
        }
    }
}

#[cfg(test)]
mod tests {
    use chunk_store::StoreError;
    use wire::status::CsReport;

    #[test]
    fn the_chunk_stores_messages_about_space_are_recognized() {
        for need in [0, 8] {
            let trouble = StoreError::NoSpace { need, free: 0, coming: 0 }.to_string();
            assert!(overview::servers::reports_no_space(&CsReport { alive: true, trouble, ..CsReport::default() }));
        }
    }
}
