//! Background jobs in `jobs`, `status` and the dashboard.

use manage::jobs::{JobReport, JobState, JobStatus, JobSummary};
use serde_json::{Value, json};
use session::monitor::Snapshot;
use std::time::Duration;
use terminal::table::{Cell, Table};
use terminal::{compat, units};
use types::plural;

/// An error makes an idle job appear in the short listing for this long.
const RECENT_ERROR_SECONDS: u64 = 600;

pub fn to_json(status: &JobStatus) -> Value {
    compat::json(
        "jobs",
        json!({"jobs": status.jobs, "recount_pending": status.is_counting, "rate_limit": status.rate_limit,
            "erasure_coding": status.encoding.as_ref().map(crate::stripes::to_json), "all_jobs": status.all}),
    )
}

/// Lists the jobs that have work or a recent error, or are paused.
pub fn lines(status: &JobStatus) -> Vec<String> {
    lines_with(status, is_notable)
}

/// Like [`lines`], and also lists the idle jobs.
pub fn all_lines(status: &JobStatus) -> Vec<String> {
    let mut lines = lines_with(status, |_| true);
    if status.all.is_empty() {
        lines.push("The list of all jobs needs a metadata leader of this release, and a key that may monitor.".into());
    }
    lines
}

/// The work of the jobs that can be paused is shown in detail by [`progress_lines`].
fn is_notable(job: &JobSummary) -> bool {
    let has_recent_error = job.last_error.as_ref().is_some_and(|error| error.age_seconds < RECENT_ERROR_SECONDS);
    has_recent_error || !job.can_pause && job.state == JobState::Working
}

fn lines_with(status: &JobStatus, is_shown: fn(&JobSummary) -> bool) -> Vec<String> {
    let mut lines = progress_lines(status);
    let rows = Vec::from_iter(status.all.iter().filter(|job| is_shown(job)).map(summary_row));
    if !rows.is_empty() {
        lines.push(String::new());
        lines.extend(Table { columns: &["JOB", "STATE", "PENDING", "PASSES", "LAST ERROR"], rows }.lines("  "));
    }
    lines
}

fn summary_row(job: &JobSummary) -> Vec<Cell> {
    let error = job.last_error.as_ref().map_or("-".into(), |error| {
        format!("{} ago: {}", units::duration(Duration::from_secs(error.age_seconds)), error.message)
    });
    vec![
        Cell::text(&job.name),
        Cell::text(job.state.name()),
        Cell::number(job.progress.pending, job.progress.pending as f64),
        Cell::number(job.progress.passes, job.progress.passes as f64),
        Cell::text(error),
    ]
}

/// Shows the jobs that copy, move, verify and convert data, with their rates and estimates.
fn progress_lines(status: &JobStatus) -> Vec<String> {
    let of_stripes = Vec::from_iter(status.encoding.iter().flat_map(crate::stripes::job_lines));
    if status.jobs.is_empty() && of_stripes.is_empty() {
        let text = if status.is_counting {
            "The leader is still counting pending work."
        } else if status.all.iter().any(|job| job.state == JobState::Working) {
            "No jobs have data to copy or verify."
        } else {
            "No jobs have pending work."
        };
        return vec![text.into()];
    }
    let mut lines = if status.jobs.is_empty() { Vec::new() } else { table(&status.jobs).lines("  ") };
    lines.extend(of_stripes);
    if let Some(rate) = status.rate_limit {
        lines.extend([
            String::new(),
            format!("Clients are active, so replication is limited to {}/s.", units::bytes(rate)),
        ]);
    }
    lines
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
        _ if j.stuck > 0 => format!("{} waiting for a server", plural::phrase(j.stuck, "replica is", "replicas are")),
        Some(seconds) => format!("about {} left", units::duration(Duration::from_secs(seconds))),
        None => "estimating".into(),
    }
}

/// Formats a job's progress as one line.
pub fn line(j: &JobReport) -> String {
    line_with(j, &format_eta(j))
}

/// Like [`line()`], and says so if the job waits for space.
pub fn status_line(j: &JobReport, snapshot: &Snapshot) -> String {
    match crate::space::waiting(snapshot).find(|work| work.job == j.job && !j.paused) {
        Some(work) => line_with(j, &format!("waiting for space for {}", plural::count(work.replicas, "replica"))),
        None => line(j),
    }
}

fn line_with(j: &JobReport, outlook: &str) -> String {
    let (left, rate) = (units::bytes(j.bytes), units::bytes(j.rate));
    format!("{}: {} % done, {left} left, {rate}/s; {outlook}", j.job.name(), j.done / 10)
}

#[cfg(test)]
mod tests {
    use super::*;
    use manage::jobs::{JobError, JobProgress};

    #[test]
    fn idle_jobs_are_listed_only_on_request_or_after_a_recent_error() {
        let job = |name: &str, state, error_age: Option<u64>| JobSummary {
            name: name.into(),
            state,
            can_pause: false,
            progress: JobProgress::default(),
            last_error: error_age.map(|age_seconds| JobError { message: "no reply".into(), age_seconds }),
        };
        let all = vec![job("recovered", JobState::Idle, Some(RECENT_ERROR_SECONDS))];
        let mut status = JobStatus { jobs: Vec::new(), is_counting: false, rate_limit: None, encoding: None, all };
        assert_eq!(lines(&status), ["No jobs have pending work."]);
        assert!(all_lines(&status).concat().contains("recovered"));

        status.all.extend([job("busy", JobState::Working, None), job("failing", JobState::Idle, Some(1))]);
        let text = lines(&status).join("\n");
        assert!(text.contains("busy") && text.contains("ago: no reply") && !text.contains("recovered"), "{text}");
        assert_eq!(to_json(&status)["all_jobs"][1]["state"], "working");
    }
}
