//! The background jobs, which replicate, move, trim and scrub data.

use crate::{Cluster, Result};
use anyhow::Context;
use connect::link::Link;
use std::time::Duration;
use wire::names::MetaOp;
use wire::status::ClusterReport;

pub use wire::jobs::{Job, JobReport};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(300);

#[derive(Clone, Debug)]
pub struct JobStatus {
    /// The jobs that have pending work or are paused.
    pub jobs: Vec<JobReport>,
    /// The leader is still counting pending work.
    pub is_counting: bool,
    /// The bytes per second to which replication is limited because clients are active.
    pub rate_limit: Option<u64>,
}

/// See [`Cluster::jobs`].
pub struct Jobs<'a>(pub(crate) &'a Cluster);

impl Jobs<'_> {
    pub fn status(&self) -> Result<JobStatus> {
        self.status_after(|_| Ok(()))
    }

    /// A paused job starts no new work, but completes the replicas that it is copying.
    pub fn set_paused(&self, which: &[Job], is_paused: bool) -> Result<JobStatus> {
        let value = if is_paused { "1" } else { "" };
        let changes = which.iter().map(|job| (job.pause_setting().name.into(), value.into())).collect();
        self.status_after(|link| Ok(link.meta(MetaOp::Configure { changes, version: None })?.map(drop)?))
    }

    /// Waits until these jobs have no pending work.
    pub fn wait(&self, which: &[Job], on_progress: impl FnMut(&JobReport)) -> Result<JobStatus> {
        let is_open = |r: &ClusterReport| r.counting || r.jobs.iter().any(|j| which.contains(&j.job) && j.is_open());
        self.status_after(|link| follow(link, which, |report| Ok(!is_open(report)), on_progress))
    }

    fn status_after(&self, work: impl FnOnce(&mut Link) -> anyhow::Result<()>) -> Result<JobStatus> {
        let report = self.0.with_link_within(CONNECT_TIMEOUT, |link| work(link).and_then(|()| link.status()))?;
        Ok(JobStatus { jobs: report.jobs, is_counting: report.counting, rate_limit: report.allowance })
    }
}

pub fn parse_job(name: &str) -> std::result::Result<Job, String> {
    let all = || format!("valid jobs are {}", Job::ALL.map(Job::name).join(", "));
    Job::ALL.into_iter().find(|j| j.name().eq_ignore_ascii_case(name)).ok_or_else(all)
}

/// Reports the first of these jobs that has pending work, until `is_done` returns true for a leader's report.
pub(crate) fn follow(
    link: &mut Link,
    which: &[Job],
    is_done: impl Fn(&ClusterReport) -> anyhow::Result<bool>,
    mut on_progress: impl FnMut(&JobReport),
) -> anyhow::Result<()> {
    let name = link.at.name()?.to_owned();
    let hint = || format!("the work continues in the background; run `pstorage -c {name} jobs` to see its progress");
    loop {
        let report = link.status().with_context(hint)?;
        if report.current && is_done(&report)? {
            return Ok(());
        }
        if let Some(job) = report.jobs.iter().find(|j| which.contains(&j.job) && j.is_open()) {
            on_progress(job);
        }
        link.sleep(POLL_INTERVAL).with_context(hint)?;
    }
}
