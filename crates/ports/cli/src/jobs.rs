//! `jobs`: what the cluster does in the background, how far that is, and pauses.

use crate::cluster::At;
use crate::link::Link;
use crate::table::{Cell, Table};
use crate::units;
use anyhow::{Context, Result};
use serde_json::json;
use std::io::IsTerminal;
use std::time::{Duration, Instant};
use wire::jobs::{Job, JobReport};
use wire::names::MetaOp;
use wire::status::ClusterReport;

/// What the cluster does in the background: how far it is, how fast, how long it will take.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl jobs
  pstorage -c mycl jobs wait                 until nothing is left to do
  pstorage -c mycl jobs pause balance scrub
  pstorage -c mycl jobs resume               all of them

Jobs:
  replicate   makes copies that chunks lack, or that stand on offline servers
  release     takes copies from servers that leave (rm-cs)
  relocate    brings copies to their tier, or out of a shared failure domain
  balance     evens out how full the servers are
  trim        removes copies beyond those that are wanted; every move ends so
  scrub       reads everything and compares it with its checksums

How much clients may feel of copies being made is the setting mds.recovery.latency_growth.")]
pub struct Jobs {
    /// What to do; without it they are shown.
    action: Option<Action>,
    /// Which jobs; all unless given.
    #[arg(value_name = "JOB", value_parser = job)]
    which: Vec<Job>,
    /// As JSON.
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Copy, PartialEq, clap::ValueEnum)]
enum Action {
    /// Begin nothing more; copies that are being made are finished.
    Pause,
    /// Go on.
    Resume,
    /// Show the progress until they are done.
    Wait,
}

/// Between looks.
const STEP: Duration = Duration::from_millis(300);
/// Between lines where nobody looks at a terminal.
const LINE: Duration = Duration::from_secs(10);

fn job(name: &str) -> Result<Job, String> {
    let all = || format!("jobs are {}", Job::ALL.map(Job::name).join(", "));
    Job::ALL.into_iter().find(|j| j.name() == name).ok_or_else(all)
}

pub fn jobs(at: &At, a: &Jobs) -> Result<()> {
    let which = if a.which.is_empty() { &Job::ALL[..] } else { &a.which };
    let mut link = Link::open(at, Duration::from_secs(10))?;
    match a.action {
        Some(Action::Wait) => {
            let open = |r: &ClusterReport| r.counting || r.jobs.iter().any(|j| which.contains(&j.job) && j.is_open());
            follow(at.name()?, &mut link, which, |r| Ok(!open(r)))?;
        }
        Some(action) => {
            let value = if action == Action::Pause { "1" } else { "" };
            let changes = which.iter().map(|j| (j.paused().name.into(), value.into())).collect();
            link.meta(MetaOp::Configure { changes, version: None })??;
        }
        None => {}
    }
    let r = link.status()?;
    link.close()?;
    if a.json {
        println!("{}", json!({"jobs": r.jobs, "counting": r.counting, "allowance": r.allowance}));
    } else if r.jobs.is_empty() {
        println!("{}", if r.counting { "What is to be done is being counted." } else { "No job has anything to do." });
    } else {
        table(&r.jobs).lines("  ").iter().for_each(|l| println!("{l}"));
        if let Some(rate) = r.allowance {
            println!("\nClients are at work: copies are made at no more than {}/s.", units::bytes(rate));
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
            Cell::text(outlook(j)),
        ]
    };
    Table { columns: &["JOB", "DONE", "COPIES", "LEFT", "RATE", "ETA"], rows: jobs.iter().map(row).collect() }
}

fn outlook(j: &JobReport) -> String {
    match j.eta {
        _ if j.paused => "paused".into(),
        _ if j.stuck > 0 => format!("{} copies wait for a server", j.stuck),
        Some(seconds) => format!("about {} to go", units::duration(Duration::from_secs(seconds))),
        None => "time not known yet".into(),
    }
}

/// A job in a line.
pub fn line(j: &JobReport) -> String {
    let (left, rate) = (units::bytes(j.bytes), units::bytes(j.rate));
    format!("{}: {} % done, {left} left, {rate}/s; {}", j.job.name(), j.done / 10, outlook(j))
}

/// Shows how far the first of these jobs is that has something to do, until `over` says so of a leader's report.
pub fn follow(name: &str, link: &mut Link, which: &[Job], over: impl Fn(&ClusterReport) -> Result<bool>) -> Result<()> {
    let terminal = std::io::stderr().is_terminal();
    let hint = || format!("the work goes on without this command; `pstorage -c {name} jobs` shows how far it is");
    let mut told: Option<Instant> = None;
    loop {
        let r = link.status().with_context(hint)?;
        if r.current && over(&r)? {
            break;
        }
        if let Some(j) = r.jobs.iter().find(|j| which.contains(&j.job) && j.is_open()) {
            if terminal {
                eprint!("\r{}\x1b[K", line(j));
            } else if told.is_none_or(|t| t.elapsed() >= LINE) {
                eprintln!("{}", line(j));
                told = Some(Instant::now());
            }
        }
        link.rest(STEP).with_context(hint)?;
    }
    if terminal {
        eprint!("\r\x1b[K");
    }
    Ok(())
}
