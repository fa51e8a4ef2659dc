//! Prints the results, and writes them to files unless other processes disturbed the run.

use super::options::Options;
use super::table::{Summary, render, summarize};
use super::{Results, chart, targets};
use anyhow::{Context, Result, bail};
use serde_json::{Value, json};
use testkit::figure;

/// The maximum number of CPUs that unrelated processes may use. Above it, they distort the results.
const OTHERS_MAX: f64 = 0.3;
/// The names of the report, the chart and the raw measurements.
const FILES: [&str; 3] = ["figures.md", "figures.svg", "figures.jsonl"];

/// Prints the report and writes the output files. A missed target is no failure.
pub fn publish(outcome: &Results, options: &Options) -> Result<()> {
    let lines = summarize(&outcome.measurements);
    let text = render(outcome, &lines, FILES[1]);
    println!("\n{text}");
    if let Some(why) = interference(&lines).filter(|_| !options.busy) {
        bail!("no results were written because {why}; repeat the run on an idle machine, or pass --busy");
    }
    std::fs::create_dir_all(&options.out).with_context(|| format!("failed to create `{}`", options.out.display()))?;
    for (name, text) in FILES.iter().zip([text, chart::draw(&lines), to_json_lines(outcome)]) {
        let path = options.out.join(name);
        std::fs::write(&path, text).with_context(|| format!("failed to write `{}`", path.display()))?;
        println!("wrote {}", path.display());
    }
    let verdicts = targets::evaluate(&outcome.measurements);
    for v in &verdicts {
        figure::report(&format!("{}: {}", v.workload.name, v.metric), v.measured, "", v.target());
    }
    let missed = verdicts.iter().filter(|v| !v.is_met());
    let missed: Vec<String> = missed
        .map(|v| format!("; {}, {}: {:.2}, target {}", v.workload.name, v.metric, v.measured, v.bound()))
        .collect();
    println!("compare: {} of {} targets reached{}", verdicts.len() - missed.len(), verdicts.len(), missed.concat());
    for (system, why) in &outcome.skipped {
        println!("compare: {system} was skipped, because {why}");
    }
    if !missed.is_empty() {
        println!("compare: use `--profile NAME --only WORKLOAD` to see where the time goes");
    }
    Ok(())
}

/// Returns the reason why the results are unreliable, if other processes used too much CPU.
pub fn interference(lines: &[Summary<'_>]) -> Option<String> {
    let peak = lines.iter().map(|l| l.others).fold(0.0, f64::max);
    (peak > OTHERS_MAX).then(|| format!("other processes used up to {peak:.1} CPUs (the limit is {OTHERS_MAX})"))
}

/// Returns JSON lines: one that describes the run, then one per measurement.
fn to_json_lines(outcome: &Results) -> String {
    let head: serde_json::Map<String, Value> =
        outcome.machine.0.iter().map(|(name, value)| ((*name).to_owned(), json!(value))).collect();
    let first = json!({"run": head, "systems": outcome.systems});
    let all = std::iter::once(first).chain(outcome.measurements.iter().map(super::Measurement::json));
    all.map(|line| format!("{line}\n")).collect()
}
