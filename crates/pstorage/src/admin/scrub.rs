//! `scrub`: starts a manual scrub of all stored data and reports scrub results.

use crate::files::fs::progress;
use crate::observer::cluster;
use anyhow::Result;
use manage::Cluster;
use manage::scrub::{MissingServer, PathProgress, ScrubStatus, Total};
use serde_json::json;
use session::cluster::ClusterSpec;
use std::io::IsTerminal;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use terminal::compat;
use terminal::exit::UNHEALTHY;
use types::plural;

/// Verify stored data against its checksums, repair corruption, and report the results.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl scrub                  show what scrubbing has found so far
  pstorage -c mycl scrub --now --wait     scrub everything, repair corruption, and wait for completion
  pstorage -c mycl scrub /share /vm.img   scrub all replicas of these paths and wait for completion

Every chunk server verifies all its blocks and on-disk structures against their checksums, and compares its replicas with those
on other servers. Corrupt data is repaired from another replica. A path includes everything that reading it needs: its
snapshots with their deleted files, its snapshot store, and the bases of a clone. With paths, the figures cover only this scrub.

Exit code 3 means that some data is unrecoverable, is awaiting repair, or could not be scrubbed because its server is down. Exit
code 0 proves that the data is intact only with --wait or with paths.")]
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

/// Interval between progress lines when standard error is not a terminal.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

pub fn scrub(at: &ClusterSpec, a: &Scrub) -> Result<ExitCode> {
    if a.now {
        session::leader::require_server_key(at.name()?)?;
    }
    let cluster = cluster(at);
    let is_healthy = match a.paths.is_empty() {
        true => scrub_all(&cluster, a)?,
        false => a.paths.iter().try_fold(true, |all, path| scrub_path(&cluster, path, a.json).map(|own| all && own))?,
    };
    Ok(if is_healthy { ExitCode::SUCCESS } else { ExitCode::from(UNHEALTHY) })
}

fn scrub_all(cluster: &Cluster, a: &Scrub) -> Result<bool> {
    let shows_progress = a.wait && std::io::stderr().is_terminal() && !a.json;
    let mut show = |share: u64| {
        if shows_progress {
            eprint!("\rscrubbing: {:>3}.{} %", share / 10, share % 10);
        }
    };
    let status = if a.now { cluster.scrub().start(a.wait.then_some(&mut show))? } else { cluster.scrub().status()? };
    if shows_progress {
        eprintln!();
    }
    let ScrubStatus { run, is_complete, totals, servers, unreadable, missing, .. } = &status;
    let healthy = status.is_healthy();
    if a.json {
        let cs: Vec<_> = servers.iter().map(|(id, integrity)| json!({ "id": id.0, "integrity": integrity })).collect();
        let unreadable: Vec<_> = unreadable.iter().map(overview::metadata::file_json).collect();
        let v = json!({ "run": run, "complete": is_complete, "healthy": healthy, "totals": totals, "cs": cs, "unreadable": unreadable, "missing": missing_json(missing) });
        println!("{}", operations::printed::scrubs::status(&status, compat::json("scrub", v)));
    } else {
        print(&status);
        print_missing(missing, "it is down; start it, or wait until its data is re-replicated, and scrub again");
        if !unreadable.is_empty() {
            println!("Files with a chunk that has no usable replica (`pstorage metadata lost` lists all):");
            unreadable.iter().for_each(|file| println!("  {}", overview::metadata::describe(file)));
        }
    }
    Ok(healthy && (*is_complete || !a.wait))
}

/// Returns whether the scrub is complete and has left no corruption.
fn scrub_path(cluster: &Cluster, path: &str, as_json: bool) -> Result<bool> {
    let bar = progress::bar(as_json, 0, "scrubbing");
    let mut next_line = (!as_json && bar.is_hidden()).then(|| Instant::now() + PROGRESS_INTERVAL);
    let report = cluster.scrub().path(path, |&PathProgress { totals, bytes_done, bytes_found }| {
        bar.set_length(bytes_found);
        bar.set_position(bytes_done);
        if let Some(next) = next_line.as_mut().filter(|next| Instant::now() >= **next) {
            *next = Instant::now() + PROGRESS_INTERVAL;
            let bytes = terminal::units::bytes(bytes_done);
            eprintln!(
                "scrubbing: {} ({bytes}) checked, {} found so far",
                plural::count(totals.replicas, "replica"),
                plural::count(totals.files, "file")
            );
        }
    })?;
    bar.finish_and_clear();
    let (complete, healthy) = (report.is_complete(), report.is_healthy());
    if as_json {
        let missing = missing_json(&report.missing);
        let v = json!({ "path": path, "complete": complete, "healthy": healthy, "totals": report.totals, "missing": missing });
        println!("{}", compat::json("scrub", v));
    } else {
        print_path(path, &report.totals);
        print_missing(&report.missing, "it did not respond, or its replicas kept changing");
    }
    Ok(complete && healthy)
}

/// Describes the chunk servers whose replicas could not be scrubbed.
fn missing_json(all: &[MissingServer]) -> serde_json::Value {
    let describe = |cs: &MissingServer| json!({ "cs": cs.id.0, "address": cs.address.as_deref().unwrap_or("?"), "chunks": cs.chunks });
    all.iter().map(describe).collect()
}

fn print_missing(all: &[MissingServer], why: &str) {
    for MissingServer { id, address, chunks } in all {
        let address = address.as_deref().unwrap_or("?");
        println!(
            "  NOT SCRUBBED               {} on chunk server {id} at {address}: {why}",
            plural::count(chunks, "chunk")
        );
    }
}

fn print_path(path: &str, t: &Total) {
    println!(
        "{path}: scrubbed {}, {}, {}",
        plural::count(t.files, "file"),
        plural::count(t.chunks, "chunk"),
        plural::count(t.replicas, "replica")
    );
    if t.dependencies > 0 {
        println!("  bases and snapshot stores  {}", t.dependencies);
    }
    print_blocks([t.checked, t.corrupt, t.repaired, t.superseded, t.pending, t.lost]);
    println!("  chunks compared            {} ({} differed)", t.compared, t.differing);
    if t.not_compared > 0 {
        println!(
            "  chunks NOT COMPARED        {}: written during the scrub, or a replica did not respond",
            t.not_compared
        );
    }
    println!("  replicas unusable          {}", t.discarded_replicas);
    if t.unreadable_chunks > 0 {
        println!("  chunks UNREADABLE          {}: see `pstorage metadata lost`", t.unreadable_chunks);
    }
    if t.differing > 0 {
        println!("Replicas differed. `pstorage event list` tells whether they are being repaired; then scrub again.");
    }
}

fn print(ScrubStatus { run, is_complete, totals: i, missing, .. }: &ScrubStatus) {
    match (run, is_complete) {
        (0, _) => println!("No manual scrub has been requested. Background scrubbing is running."),
        (n, true) => println!("Scrub {n} is complete."),
        (n, false) if !missing.is_empty() => println!("Scrub {n} is incomplete, because some chunk servers are down."),
        (n, false) => println!("Scrub {n} is in progress; `pstorage status` shows its progress."),
    }
    println!("Totals since the servers started:");
    print_blocks([i.checked, i.found, i.mended, i.overtaken, i.pending, i.lost]);
    println!("  rewritten from memory      {}", i.rewritten);
    println!("  chunks compared            {} ({} differed)", i.compared, i.differing);
    println!("  replicas marked unclean    {}", i.given_up);
}
/// Prints the block counters of a scrub.
fn print_blocks([checked, found, repaired, overtaken, pending, lost]: [u64; 6]) {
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

    #[test]
    fn missing_servers_keep_their_released_json_keys() {
        let server = MissingServer { id: types::CsId(1025), address: Some("a".into()), chunks: 2 };
        assert_eq!(missing_json(&[server]), json!([{ "cs": 1025, "address": "a", "chunks": 2 }]));
    }
}
