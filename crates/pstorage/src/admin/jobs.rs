//! `jobs`: shows, pauses, resumes and waits for the cluster's background jobs.

use anyhow::{Context, Result};
use connect::cluster::ClusterSpec;
use connect::link::Link;
use serde_json::json;
use std::io::IsTerminal;
use std::time::{Duration, Instant};
use terminal::compat;
use terminal::table::{Cell, Table};
use terminal::units;
use wire::jobs::{Job, JobReport};
use wire::names::MetaOp;
use wire::status::ClusterReport;

/// Show the progress of background jobs, or pause, resume or wait for them.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl jobs
  pstorage -c mycl jobs wait                 wait until no work is pending
  pstorage -c mycl jobs pause balance scrub
  pstorage -c mycl jobs resume               resume all jobs

Jobs:
  replicate   re-creates replicas that are missing or are on offline servers
  release     drains servers that are being removed (rm-cs)
  relocate    moves replicas to their tier, or out of a shared failure domain
  balance     evens out space usage across servers
  trim        removes surplus replicas, which is the last step of every move
  scrub       reads all data and verifies its checksums

The setting mds.recovery.latency_growth limits how much replication may slow down clients.")]
pub struct Jobs {
    /// Action to take. Without one, the jobs are listed.
    action: Option<Action>,
    /// Jobs to act on. Defaults to all.
    #[arg(value_name = "JOB", value_parser = parse_job)]
    which: Vec<Job>,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Copy, PartialEq, clap::ValueEnum)]
enum Action {
    /// Start no new work. Replicas that are already being copied are completed.
    Pause,
    /// Resume paused jobs.
    Resume,
    /// Show progress until the jobs are done.
    Wait,
}

/// Interval between status polls.
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// Interval between progress lines when standard error is not a terminal.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

fn parse_job(name: &str) -> Result<Job, String> {
    let all = || format!("valid jobs are {}", Job::ALL.map(Job::name).join(", "));
    Job::ALL.into_iter().find(|j| j.name().eq_ignore_ascii_case(name)).ok_or_else(all)
}

pub fn jobs(at: &ClusterSpec, a: &Jobs) -> Result<()> {
    let which = if a.which.is_empty() { &Job::ALL[..] } else { &a.which };
    let mut link = Link::open(at, Duration::from_secs(10))?;
    match a.action {
        Some(Action::Wait) => {
            let open = |r: &ClusterReport| r.counting || r.jobs.iter().any(|j| which.contains(&j.job) && j.is_open());
            follow(at.name()?, &mut link, which, |r| Ok(!open(r)))?;
        }
        Some(action) => {
            let value = if action == Action::Pause { "1" } else { "" };
            let changes = which.iter().map(|j| (j.pause_setting().name.into(), value.into())).collect();
            link.meta(MetaOp::Configure { changes, version: None })??;
        }
        None => {}
    }
    let r = link.status()?;
    link.close()?;
    if a.json {
        let v = json!({"jobs": r.jobs, "recount_pending": r.counting, "rate_limit": r.allowance});
        println!("{}", compat::json("jobs", v));
    } else if r.jobs.is_empty() {
        println!(
            "{}",
            if r.counting { "The leader is still counting pending work." } else { "No jobs have pending work." }
        );
    } else {
        table(&r.jobs).print();
        if let Some(rate) = r.allowance {
            println!("\nClients are active, so replication is limited to {}/s.", units::bytes(rate));
        }
    }
    Ok(())
}

fn table(jobs: &[JobReport]) -> Table {
    let row = |j: &JobReport| {
        vec![
            Cell::text(j.job.name()),
            Cell::number(format!("{} %", j.done / 10), j.done as f64),
            Cell::number(j.copies, j.copies as f64),
            Cell::number(units::bytes(j.bytes), j.bytes as f64),
            Cell::number(format!("{}/s", units::bytes(j.rate)), j.rate as f64),
            Cell::text(format_eta(j)),
        ]
    };
    Table { columns: &["JOB", "DONE", "REPLICAS", "LEFT", "RATE", "ETA"], rows: jobs.iter().map(row).collect() }
}

fn format_eta(j: &JobReport) -> String {
    match j.eta {
        _ if j.paused => "paused".into(),
        _ if j.stuck > 0 => format!("{} replicas are waiting for a server", j.stuck),
        Some(seconds) => format!("about {} left", units::duration(Duration::from_secs(seconds))),
        None => "estimating".into(),
    }
}

/// Formats a job's progress as one line.
pub fn line(j: &JobReport) -> String {
    let (left, rate) = (units::bytes(j.bytes), units::bytes(j.rate));
    format!("{}: {} % done, {left} left, {rate}/s; {}", j.job.name(), j.done / 10, format_eta(j))
}

/// Shows the progress of the first of these jobs that has pending work, until `is_done` returns true for a leader's
/// report.
pub fn follow(
    name: &str,
    link: &mut Link,
    which: &[Job],
    is_done: impl Fn(&ClusterReport) -> Result<bool>,
) -> Result<()> {
    let terminal = std::io::stderr().is_terminal();
    let hint = || format!("the work continues in the background; run `pstorage -c {name} jobs` to see its progress");
    let mut last_printed: Option<Instant> = None;
    loop {
        let r = link.status().with_context(hint)?;
        if r.current && is_done(&r)? {
            break;
        }
        if let Some(j) = r.jobs.iter().find(|j| which.contains(&j.job) && j.is_open()) {
            if terminal {
                eprint!("\r{}\x1b[K", line(j));
            } else if last_printed.is_none_or(|t| t.elapsed() >= LOG_INTERVAL) {
                eprintln!("{}", line(j));
                last_printed = Some(Instant::now());
            }
        }
        link.sleep(POLL_INTERVAL).with_context(hint)?;
    }
    if terminal {
        eprint!("\r\x1b[K");
    }
    Ok(())
}
