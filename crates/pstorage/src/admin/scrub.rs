//! `scrub`: starts a manual scrub of all stored data and reports scrub results.

use anyhow::{Result, bail};
use client::{ClientAnswer, ClientOp};
use connect::cluster::ClusterSpec;
use connect::link::Link;
use serde_json::json;
use std::io::IsTerminal;
use std::process::ExitCode;
use std::time::Duration;
use terminal::compat;
use terminal::exit::UNHEALTHY;
use wire::integrity::ScrubStats;
use wire::status::ClusterReport;

/// Verify stored data against its checksums now, in addition to the continuous background scrub.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl scrub                  show what scrubbing has found so far
  pstorage -c mycl scrub --now --wait     scrub everything, repair corruption, and wait for completion
  pstorage -c mycl scrub /share /vm.img   scrub all replicas of these paths and wait for completion

Every chunk server verifies all its blocks and on-disk structures against their checksums, and compares its replicas with those
on other servers. Corrupt data is repaired from another replica. With paths, the figures cover only this scrub, and servers that
do not respond are listed.

Exit code 3 means that some data is unrecoverable, is awaiting repair, or could not be scrubbed.")]
pub struct Scrub {
    /// Start a manual scrub of the whole cluster.
    #[arg(long)]
    now: bool,
    /// Wait for the scrub to complete.
    #[arg(long, requires = "now")]
    wait: bool,
    /// Print JSON, one line per path.
    #[arg(long)]
    json: bool,
    /// Files and directories in the cluster to scrub immediately and recursively.
    paths: Vec<String>,
}

/// Interval between progress polls.
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// Whether every live chunk server has completed the scrub numbered `run`.
fn is_complete(r: &ClusterReport, run: u64) -> bool {
    r.current && r.cs.iter().filter(|c| c.alive).all(|c| c.integrity.run >= run)
}
/// Returns the average progress of the live chunk servers, in thousandths.
fn progress_permille(r: &ClusterReport, run: u64) -> u64 {
    let parts = r.cs.iter().filter(|c| c.alive).map(|c| match (c.integrity.run >= run, c.integrity.asked == run) {
        (true, _) => 1000,
        (false, true) => u64::from(c.integrity.done),
        (false, false) => 0,
    });
    let (n, sum) = parts.fold((0, 0), |(n, s), p| (n + 1, s + p));
    u64::checked_div(sum, n).unwrap_or(0)
}
/// Sums the integrity counters of all chunk servers.
fn sum(r: &ClusterReport) -> ScrubStats {
    let mut all = ScrubStats::default();
    for i in r.cs.iter().map(|c| &c.integrity) {
        all.checked += i.checked;
        all.found += i.found;
        all.mended += i.mended;
        all.overtaken += i.overtaken;
        all.lost += i.lost;
        all.pending += i.pending;
        all.rewritten += i.rewritten;
        all.transient += i.transient;
        all.given_up += i.given_up;
        all.compared += i.compared;
        all.differing += i.differing;
    }
    all
}

pub fn scrub(at: &ClusterSpec, a: &Scrub) -> Result<ExitCode> {
    if a.now {
        connect::leader::require_server_key(at.name()?)?;
    }
    let mut link = Link::open(at, Duration::from_secs(5))?;
    if !a.paths.is_empty() {
        let done = scrub_paths(&mut link, a);
        let closed = link.close();
        return done.and_then(|code| closed.map(|()| code));
    }
    let mut report = link.status()?;
    let mut run = report.scrub;
    if a.now {
        let ClientAnswer::Scrubbing(n) = link.run(ClientOp::Scrub)?? else {
            bail!("unexpected reply from the cluster: expected a scrub number")
        };
        run = n;
        if a.wait {
            report = follow(&mut link, run, std::io::stderr().is_terminal() && !a.json)?;
        }
    }
    let metadata = connect::monitor::Monitor::of(at, &link.group).poll()?.metadata;
    link.close()?;
    let (all, unreadable) = (sum(&report), metadata.map(|status| status.unreadable).unwrap_or_default());
    let healthy = all.lost == 0 && all.pending == 0 && unreadable.is_empty();
    let finished = is_complete(&report, run);
    if a.json {
        let cs: Vec<_> = report.cs.iter().map(|c| json!({ "id": c.id.0, "integrity": c.integrity })).collect();
        let unreadable: Vec<_> = unreadable.iter().map(overview::metadata::file_json).collect();
        let v = json!({ "run": run, "complete": finished, "healthy": healthy, "totals": all, "cs": cs, "unreadable": unreadable });
        println!("{}", compat::json("scrub", v));
    } else {
        print(run, finished, &all);
        if !unreadable.is_empty() {
            println!("Files with a chunk that has no usable replica (`pstorage metadata lost` lists all):");
            unreadable.iter().for_each(|file| println!("  {}", overview::metadata::describe(file)));
        }
    }
    Ok(if healthy { ExitCode::SUCCESS } else { ExitCode::from(UNHEALTHY) })
}
fn scrub_paths(link: &mut Link, a: &Scrub) -> Result<ExitCode> {
    let mut code = ExitCode::SUCCESS;
    for p in &a.paths {
        let one = crate::admin::scrub_path::inspect(link, p, a.json)?;
        if one != ExitCode::SUCCESS {
            code = one;
        }
    }
    Ok(code)
}
/// Waits for the scrub numbered `run` to complete, showing its progress if `bar` is set.
fn follow(link: &mut Link, run: u64, bar: bool) -> Result<Box<ClusterReport>> {
    loop {
        let report = link.status()?;
        let finished = is_complete(&report, run);
        if bar {
            let share = if finished { 1000 } else { progress_permille(&report, run) };
            eprint!("\rscrubbing: {:>3}.{} %", share / 10, share % 10);
            if finished {
                eprintln!();
            }
        }
        if finished {
            return Ok(report);
        }
        link.sleep(POLL_INTERVAL)?;
    }
}
fn print(run: u64, finished: bool, i: &ScrubStats) {
    match (run, finished) {
        (0, _) => println!("No manual scrub has been requested. Background scrubbing is running."),
        (n, true) => println!("Scrub {n} is complete."),
        (n, false) => println!("Scrub {n} is in progress; `pstorage status` shows its progress."),
    }
    println!("Totals since the servers started:");
    print_blocks([i.checked, i.found, i.mended, i.overtaken, i.pending, i.lost]);
    println!("  rewritten from memory      {}", i.rewritten);
    println!("  chunks compared            {} ({} differed)", i.compared, i.differing);
    println!("  replicas marked unclean    {}", i.given_up);
}
/// Prints the block counters of a scrub.
pub fn print_blocks([checked, found, repaired, overtaken, pending, lost]: [u64; 6]) {
    println!("  blocks verified            {checked}");
    println!("  corrupt blocks found       {found}");
    println!("    repaired                 {repaired}");
    println!("    overwritten or dropped   {overtaken}");
    println!("    awaiting repair          {pending}");
    println!("    UNRECOVERABLE            {lost}");
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::CsId;
    use wire::status::CsReport;

    fn cs(alive: bool, integrity: ScrubStats) -> CsReport {
        let state = if alive { wire::status::CsState::Active } else { wire::status::CsState::Inactive };
        CsReport { id: CsId(1025), alive, state, integrity, ..CsReport::default() }
    }

    #[test]
    fn scrub_is_complete_when_all_live_servers_have_finished() {
        let at = |run, asked, done| ScrubStats { run, asked, done, found: 1, ..ScrubStats::default() };
        let mut r = ClusterReport { current: true, ..ClusterReport::default() };
        r.cs = vec![cs(true, at(3, 0, 0)), cs(true, at(2, 3, 500)), cs(false, at(0, 0, 0))];
        assert!(!is_complete(&r, 3) && is_complete(&r, 2));
        assert_eq!(progress_permille(&r, 3), 750);
        r.cs[1].integrity = at(3, 0, 0);
        assert!(is_complete(&r, 3));
        r.current = false;
        assert!(!is_complete(&r, 3), "a stale report does not prove completion");
        assert_eq!(sum(&r).found, 3);
    }
}
