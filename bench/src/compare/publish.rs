//! What is done with the figures: shown always, written only if nobody disturbed them.

use super::options::Options;
use super::table::{Line, lines, page};
use super::{Outcome, chart, targets};
use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

/// Processors that others may keep busy. Above it, figures tell of them too.
const OTHERS_MAX: f64 = 0.3;
/// Names of what is written.
const FILES: [&str; 3] = ["figures.md", "figures.svg", "figures.jsonl"];

/// Prints the table, and writes it with its chart and the raw figures. An error, after that, if a bar is missed.
pub fn publish(outcome: &Outcome, options: &Options) -> Result<()> {
    let lines = lines(&outcome.cells);
    let text = page(outcome, &lines, FILES[1]);
    println!("\n{text}");
    if let Some(why) = busy(&lines).filter(|_| !options.busy) {
        bail!("nothing was written, for {why}: run it again on a quiet machine, or with --busy");
    }
    std::fs::create_dir_all(&options.out).with_context(|| format!("make `{}`", options.out.display()))?;
    for (name, text) in FILES.iter().zip([text, chart::draw(&lines), raw(outcome)]) {
        let path = options.out.join(name);
        std::fs::write(&path, text).with_context(|| format!("write `{}`", path.display()))?;
        println!("wrote {}", path.display());
    }
    let verdicts = targets::judge(&outcome.cells);
    let missed = verdicts.iter().filter(|v| !v.holds());
    let missed: Vec<String> =
        missed.map(|v| format!("; {}, {}: {:.2} for {}", v.row.name, v.what, v.reached, v.needed)).collect();
    println!("compare: {} of {} bars hold{}", verdicts.len() - missed.len(), verdicts.len(), missed.concat());
    ensure!(
        missed.is_empty(),
        "{} bars are missed; `--profile NAME --only ROW` shows where the time goes",
        missed.len()
    );
    Ok(())
}

/// What disturbed the figures, if anything did.
pub fn busy(lines: &[Line<'_>]) -> Option<String> {
    let most = lines.iter().map(|l| l.others).fold(0.0, f64::max);
    (most > OTHERS_MAX).then(|| format!("others kept up to {most:.1} processors busy; {OTHERS_MAX} are allowed"))
}

/// A line for the run, and one for each measurement.
fn raw(outcome: &Outcome) -> String {
    let head: serde_json::Map<String, Value> =
        outcome.machine.0.iter().map(|(name, value)| ((*name).to_owned(), json!(value))).collect();
    let first = json!({"run": head, "systems": outcome.systems});
    let all = std::iter::once(first).chain(outcome.cells.iter().map(super::Cell::json));
    all.map(|line| format!("{line}\n")).collect()
}
