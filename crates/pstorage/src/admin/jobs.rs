//! `jobs`: shows, pauses, resumes and waits for the cluster's background jobs.

use crate::observer::cluster;
use anyhow::Result;
use host_cli::show_progress;
use manage::jobs::{JobName, parse_job};
use overview::jobs::{all_lines, lines, to_json};
use session::cluster::ClusterSpec;

/// Show the progress of background jobs, or pause, resume or wait for them.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl jobs
  pstorage -c mycl jobs --all                also list the idle jobs
  pstorage -c mycl jobs wait                 wait until no work is pending
  pstorage -c mycl jobs pause balance scrub
  pstorage -c mycl jobs resume               resume all jobs

Jobs that can be paused and waited for:
  replicate   re-creates replicas that are missing or are on offline servers
  release     drains servers that are being removed (cs remove)
  relocate    moves replicas to their tier, or out of a shared failure domain
  balance     evens out space usage across servers
  trim        removes surplus replicas, which is the last step of every move
  scrub       reads all data and verifies its checksums
  encode      converts quiet chunks to shards, or back; the first four jobs also rebuild and move shards

The setting mds.recovery.latency_growth limits how much replication may slow down clients.")]
pub struct Jobs {
    /// Action to take. Without one, the jobs are listed.
    action: Option<Action>,
    /// Jobs to act on. Defaults to all.
    #[arg(value_name = "JOB", value_parser = parse_job)]
    which: Vec<JobName>,
    /// List all jobs, including the idle ones.
    #[arg(long)]
    all: bool,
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

pub fn jobs(at: &ClusterSpec, a: &Jobs) -> Result<()> {
    let (cluster, which) = (cluster(at), if a.which.is_empty() { &[JobName::All][..] } else { &a.which });
    let status = match a.action {
        Some(Action::Wait) => show_progress(|show| cluster.jobs().wait(which, show))?,
        Some(action) => cluster.jobs().set_paused(which, action == Action::Pause)?,
        None => cluster.jobs().status()?,
    };
    if a.json {
        println!("{}", to_json(&status));
    } else {
        let lines = if a.all { all_lines(&status) } else { lines(&status) };
        lines.iter().for_each(|line| println!("{line}"));
    }
    Ok(())
}
