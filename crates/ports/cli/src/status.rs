//! `status`: is my data safe, is it available, what next.

use crate::cluster::At;
use crate::exit::UNHEALTHY;
use crate::link::Link;
use crate::stat::view;
use crate::units;
use anyhow::Result;
use serde_json::json;
use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;
use wire::status::{ClusterReport, CsState};

/// Is my data safe, is it available, what next.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl status
  pstorage -c mycl status --json | jq .next

Exit codes: 0 healthy, 3 the cluster answers but is not healthy, 1 it does not answer.")]
pub struct Status {
    /// As JSON.
    #[arg(long)]
    json: bool,
}

/// The verdict, in three sentences.
pub struct Verdict {
    safe: String,
    available: String,
    next: Vec<String>,
    healthy: bool,
}

/// From so many percent on people hear how full the servers are.
const FILL_WARNED: u64 = 80;

/// How full the servers that run are, percent, and how many of them take new chunks.
fn fill(r: &ClusterReport) -> Option<(u64, usize)> {
    let run = || r.cs.iter().filter(|c| c.alive);
    let (taken, all) = run().fold((0, 0), |(t, a), c| (t + c.allocated, a + c.allocated + c.free));
    Some(((taken * 100).checked_div(all)?, run().filter(|c| c.free > 0).count()))
}

/// Judges a report.
pub fn judge(name: &str, r: &ClusterReport) -> Verdict {
    let dead_cs: Vec<String> = r.cs.iter().filter(|c| !c.alive).map(|c| format!("{} ({})", c.id, c.addr)).collect();
    let dead_mds: Vec<String> =
        r.mds.iter().filter(|m| !m.alive && !m.leaving).map(|m| format!("{} ({})", m.id, m.addr)).collect();
    let alive = r.cs.iter().filter(|c| c.alive).count();
    let mut next = vec![];
    let mut healthy = true;
    let safe = if r.norm == 1 {
        next.push(format!(
            "[one-copy] data has one copy: with three chunk servers, `pstorage -c {name} set-attr -p -R / replicas=3:2` makes it three"
        ));
        "yes, but only while no disk fails: every chunk has one copy".into()
    } else if r.blocked > 0 {
        healthy = false;
        format!("yes as far as known; {} of {} chunks have fewer living copies than a write needs", r.blocked, r.chunks)
    } else if r.degraded > 0 {
        healthy = false;
        format!("yes; {} of {} chunks have fewer than {} copies and are being repaired", r.degraded, r.chunks, r.norm)
    } else if !dead_cs.is_empty() {
        healthy = false;
        "yes; some copies stand on servers that do not answer".into()
    } else {
        format!("yes; all {} chunks have {} copies", r.chunks, r.norm)
    };
    let lost: u64 = r.cs.iter().map(|c| c.integrity.lost).sum();
    let safe = if lost > 0 {
        healthy = false;
        next.push(
            "[lost] `pstorage get-event` names the chunks; restore these files from a backup, or bring back a server that has them"
                .into(),
        );
        format!("no: {lost} blocks are damaged in every copy; the rest: {safe}")
    } else {
        safe
    };
    let available = if alive < usize::from(r.min) {
        healthy = false;
        next.push(format!("[too-few-cs] start chunk servers: {alive} run, a new chunk needs {}, {} missing: `service pstorage-csd start` on their hosts", r.min, usize::from(r.min) - alive));
        format!("no: {alive} chunk servers run, a write needs {}", r.min)
    } else if r.offline > 0 {
        format!("partly: writes to {} chunks wait, and reads of {} of them", r.blocked, r.offline)
    } else if r.blocked > 0 {
        format!("partly: writes to {} chunks wait", r.blocked)
    } else {
        "yes".into()
    };
    let available = match fill(r) {
        Some((_, with_room)) if with_room < usize::from(r.min) && alive >= usize::from(r.min) => {
            healthy = false;
            next.push(format!(
                "[full] no room is left for new data: remove files, or add a server with `pstorage -c {name} make-cs -r DIR`"
            ));
            format!(
                "{available}, but nothing new can be written: {with_room} chunk servers have room, and {} are needed",
                r.min
            )
        }
        Some((percent, _)) if percent >= FILL_WARNED => {
            next.push(format!(
                "[filling] {percent} % of the room is taken: remove files soon, or add a server with `pstorage -c {name} make-cs -r DIR`"
            ));
            available
        }
        _ => available,
    };
    if !dead_cs.is_empty() {
        next.push(format!(
            "[cs-away] start or replace chunk servers {}: `service pstorage-csd start` there, or `pstorage -c {name} rm-cs ID`",
            dead_cs.join(", ")
        ));
    }
    next.extend(held_up(name, r));
    if !dead_mds.is_empty() {
        healthy = false;
        let voters = r.mds.iter().filter(|m| m.voter).count();
        let run = r.mds.iter().filter(|m| m.voter && m.alive).count();
        let spare = run.saturating_sub(voters / 2 + 1);
        next.push(format!(
            "[mds-away] start metadata servers {}, or have others made with `make-mds` and these removed with `rm-mds`; {}",
            dead_mds.join(", "),
            if spare == 0 { "one more failure stops the cluster" } else { "the others hold the majority" }
        ));
    }
    for c in r.cs.iter().filter(|c| c.state == CsState::Slow) {
        next.push(format!("[cs-slow] look at the disk of chunk server {} ({}): it is slow, and is spared; `pstorage -c {name} rm-cs {0}` empties it", c.id, c.addr));
    }
    for c in r.cs.iter().filter(|c| !c.trouble.is_empty()) {
        healthy = false;
        next.push(format!("[cs-trouble] chunk server {}: {}; see `pstorage -c {name} get-event`", c.id, c.trouble));
    }
    for c in &r.cleanups {
        let servers: Vec<String> = c.servers.iter().map(|s| s.to_string()).collect();
        let waits = match (servers.is_empty(), c.chunks) {
            (false, _) => format!("chunk servers {} have yet to refuse it", servers.join(", ")),
            (true, n) => format!("{n} chunks that it wrote last are being looked at"),
        };
        next.push(format!("[cleanup] nothing: a mount is gone (session {}), its locks are free; {waits}", c.session.0));
    }
    Verdict { safe, available, next, healthy: healthy && r.blocked == 0 }
}

/// What keeps the cluster from repairing itself.
fn held_up(name: &str, r: &ClusterReport) -> Vec<String> {
    let mut next = vec![];
    if let Some(hosts) = r.braked {
        next.push(format!(
            "[braked] {hosts} hosts are offline, so their copies are not made anew: look at the network; if they are gone for good, \
             `pstorage -c {name} set-config mds.wd.max_offline_cs_hosts={hosts}`"
        ));
    }
    let kept: Vec<String> = r.cs.iter().filter(|c| c.state == CsState::Maintenance).map(|c| c.id.to_string()).collect();
    if !kept.is_empty() {
        let ids = kept.join(" ");
        next.push(format!(
            "[maintenance] chunk servers are waited for until `pstorage -c {name} maintenance --end {ids}`"
        ));
    }
    let paused: Vec<&str> = r.jobs.iter().filter(|j| j.paused).map(|j| j.job.name()).collect();
    if !paused.is_empty() {
        next.push(format!("[paused] jobs rest until `pstorage -c {name} jobs resume {}`", paused.join(" ")));
    }
    let stuck: u64 = r.jobs.iter().map(|j| j.stuck).sum();
    if stuck > 0 && r.cs.iter().all(|c| c.alive) {
        next.push(format!(
            "[no-place] no chunk server can take {stuck} copies: add one with `pstorage -c {name} make-cs -r DIR`"
        ));
    }
    next
}

/// How many chunks are in which state, as far as there are any.
fn chunk_states(r: &ClusterReport) -> String {
    let states = [
        (r.standby, "standby"),
        (r.degraded.saturating_sub(r.urgent), "degraded"),
        (r.urgent, "urgent"),
        (r.blocked.saturating_sub(r.offline), "blocked"),
        (r.offline, "offline"),
        (r.joining, "replicating"),
        (r.overcommitted, "overcommitted"),
    ];
    states
        .iter()
        .filter(|s| s.0 > 0)
        .fold(format!("{} in all", r.chunks), |all, (n, state)| format!("{all}, {n} {state}"))
}

pub fn status(at: &At, a: &Status) -> Result<ExitCode> {
    let mut link = Link::open(at, Duration::from_secs(5))?;
    let r = link.status()?;
    let sealed = link.key().is_some();
    link.close()?;
    let name = at.name()?;
    let v = judge(name, &r);
    if a.json {
        let out = json!({
            "protection": if sealed { "sealed" } else { "none" },
            "healthy": v.healthy, "safe": v.safe, "available": v.available, "next": v.next,
            "report": serde_json::to_value(&*r)?,
        });
        println!("{out}");
    } else {
        print(name, &r, &v, sealed);
    }
    Ok(if v.healthy { ExitCode::SUCCESS } else { ExitCode::from(UNHEALTHY) })
}

/// How the cluster is protected. Neither side lets itself be talked out of it, so what this host does is what all do.
fn protection(r: &ClusterReport, sealed: bool) -> &'static str {
    let local = |a: &str| a.parse::<SocketAddr>().is_ok_and(|a| a.ip().is_loopback());
    let reached = r.mds.iter().map(|m| &m.addr).chain(r.cs.iter().map(|c| &c.addr)).any(|a| !local(a));
    match (sealed, reached) {
        (true, _) => "password; every connection proves both hosts and is encrypted",
        (false, false) => "none; only this host reaches it",
        (false, true) => "NONE: whoever reaches its servers can read, change and remove everything",
    }
}

fn print(name: &str, r: &ClusterReport, v: &Verdict, sealed: bool) {
    println!(
        "cluster {name} ({}), replicas {}:{}, durability {}",
        r.id,
        r.norm,
        r.min,
        if r.sync { "sync" } else { "flush" }
    );
    println!("  safe:      {}", v.safe);
    println!("  available: {}", v.available);
    println!("  next:      {}", v.next.first().map_or("nothing to do", String::as_str));
    v.next.iter().skip(1).for_each(|step| println!("             {step}"));
    println!("  chunks:    {}", chunk_states(r));
    r.jobs.iter().filter(|j| j.is_open()).for_each(|j| println!("  job:       {}", crate::jobs::line(j)));
    println!("  protected: {}", protection(r, sealed));
    println!("\n  {} files and folders, {}, {} sessions", r.inodes, units::bytes(r.bytes), r.sessions);
    if r.locks_held + r.locks_waited > 0 {
        let more = format!("pstorage -c {name} locks");
        println!("  {} locks are held, {} are waited for: `{more}`", r.locks_held, r.locks_waited);
    }
    println!("\n  MDS  address                state");
    for m in &r.mds {
        let state = match (m.alive, m.leader, m.leaving, m.voter) {
            (_, _, true, _) => "is to leave",
            (true, true, ..) => "leads",
            (true, false, _, true) => "runs",
            (true, false, _, false) => "runs, to spare",
            (false, _, _, true) => "does not answer",
            (false, _, _, false) => "does not answer, not needed",
        };
        println!("  {:<4} {:<22} {state}", m.id.0, m.addr);
    }
    println!("\n  CS    address                state            used        of          copies  tier  place");
    for c in &r.cs {
        let state = view::state(c.state);
        let (used, of) = (units::bytes(c.allocated), units::bytes(c.capacity));
        let place: Vec<&str> =
            c.site.location.iter().chain([&c.host]).map(String::as_str).filter(|n| !n.is_empty()).collect();
        let (id, addr, copies, tier, place) = (c.id.0, &c.addr, c.copies, c.site.tier, place.join("."));
        println!("  {id:<5} {addr:<22} {state:<16} {used:<11} {of:<11} {copies:<7} {tier:<5} {place}");
    }
    println!("\n  CS    looked at (this look)   found      whole again  wanted   lost     looks");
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
        println!("\n  newest events (more: `pstorage -c {name} get-event`)");
        for e in r.events.iter().rev().take(5).rev() {
            println!("  {} {:<4} {}", units::time(e.time), e.severity, e.text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{CsId, SessionId};
    use wire::status::{CleanupReport, CsReport};

    fn cs(id: u32, alive: bool) -> CsReport {
        let state = if alive { CsState::Active } else { CsState::Inactive };
        let addr = format!("127.0.0.1:{id}");
        CsReport { id: CsId(id), addr, alive, state, capacity: 100, copies: 1, ..holds(1) }
    }
    fn holds(allocated: u64) -> CsReport {
        CsReport { allocated, free: 95 - allocated, ..CsReport::default() }
    }
    fn fill(r: &mut ClusterReport, servers: usize, allocated: u64) {
        r.cs.iter_mut().take(servers).for_each(|c| (c.allocated, c.free) = (allocated, holds(allocated).free));
    }

    #[test]
    fn says_what_is_wrong_and_what_to_do() {
        let mut r = ClusterReport { norm: 3, min: 2, chunks: 5, ..ClusterReport::default() };
        r.cs = vec![cs(1025, true), cs(1026, true), cs(1027, true)];
        assert!(judge("x", &r).healthy);
        r.cleanups = vec![CleanupReport { session: SessionId(7), servers: vec![CsId(1026)], chunks: 2 }];
        let v = judge("x", &r);
        assert!(v.healthy && v.next[0].contains("session 7") && v.next[0].contains("1026"), "{:?}", v.next);
        r.cleanups.clear();
        fill(&mut r, 3, 80);
        let v = judge("x", &r);
        assert!(
            v.healthy && v.available == "yes" && v.next[0].starts_with("[filling] 84 % of the room"),
            "{:?}",
            v.next
        );
        fill(&mut r, 2, 95);
        let v = judge("x", &r);
        assert!(!v.healthy && v.available.contains("1 chunk servers have room, and 2 are needed"), "{}", v.available);
        fill(&mut r, 3, 1);
        r.cs[1].alive = false;
        let v = judge("x", &r);
        assert!(!v.healthy && v.next[0].contains("1026"), "{:?}", v.next);
        r.cs[0].alive = false;
        assert!(judge("x", &r).available.starts_with("no"));
        r.cs[0].alive = true;
        r.cs[0].integrity.lost = 2;
        let v = judge("x", &r);
        assert!(!v.healthy && v.safe.starts_with("no: 2 blocks"), "{}", v.safe);
        let single = ClusterReport { norm: 1, min: 1, cs: vec![cs(1025, true)], ..ClusterReport::default() };
        assert!(judge("x", &single).next[0].contains("replicas=3:2"));
    }
}
