//! Background jobs in `jobs`, `status` and the dashboard.

use manage::jobs::{JobReport, JobStatus};
use serde_json::{Value, json};
use std::time::Duration;
use terminal::table::{Cell, Table};
use terminal::{compat, units};

pub fn to_json(status: &JobStatus) -> Value {
    compat::json(
        "jobs",
        json!({"jobs": status.jobs, "recount_pending": status.is_counting, "rate_limit": status.rate_limit,
            "erasure_coding": status.encoding.as_ref().map(crate::stripes::to_json)}),
    )
}

pub fn lines(status: &JobStatus) -> Vec<String> {
    let of_stripes = Vec::from_iter(status.encoding.iter().flat_map(crate::stripes::job_lines));
    if status.jobs.is_empty() && of_stripes.is_empty() {
        let text = if status.is_counting {
            "The leader is still counting pending work."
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
