//! `cargo xtask counts`: compares the instruction counts of `bench/instructions` with a baseline. Unlike timings, they
//! do not depend on machine load, but they are specific to one compiler version and CPU architecture.

use crate::setup;
use crate::step::{cargo, command};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::Path;
use std::process::Stdio;

const BASELINE: &str = "bench/instructions/baseline.json";
/// How far a count may exceed its baseline.
const MAX_INCREASE_PERCENT: f64 = 3.0;
/// What the checks of a scoped key may add to a request.
const MAX_SCOPE_PERCENT: f64 = 2.0;

type Counts = BTreeMap<String, u64>;

/// Counts instructions and returns the problems found. With `record`, first saves the counts as the new baseline.
pub fn run(root: &Path, record: bool) -> Vec<String> {
    let missing = setup::for_counts();
    if !missing.is_empty() {
        return missing;
    }
    compare(root, record).unwrap_or_else(|error| vec![error])
}

fn compare(root: &Path, record: bool) -> Result<Vec<String>, String> {
    let compiler = format!("{} for {}", output(root, "rustc", "--version")?.trim(), std::env::consts::ARCH);
    let now = parse(&output(root, &cargo(), "bench --package instructions --profile counts -- --output-format=json")?)?;
    let path = root.join(BASELINE);
    if record {
        let text = format!("{:#}\n", json!({"compiler": compiler, "instructions": now}));
        std::fs::write(&path, text).map_err(|e| format!("{BASELINE}: {e}"))?;
    }
    let text = std::fs::read_to_string(&path).map_err(|e| format!("{BASELINE}: {e}"))?;
    let baseline: Value = serde_json::from_str(&text).map_err(|e| format!("{BASELINE}: {e}"))?;
    let before = serde_json::from_value(baseline["instructions"].clone()).map_err(|e| format!("{BASELINE}: {e}"))?;
    let mut problems = find_regressions(&before, &now);
    problems.extend(check_scopes(&now));
    if baseline["compiler"] != compiler {
        println!("comparison skipped: {BASELINE} was recorded with {}, but this is {compiler}", baseline["compiler"]);
        return Ok(Vec::new());
    }
    Ok(problems)
}

fn output(root: &Path, name: &str, args: &str) -> Result<String, String> {
    let out = command(name).args(args.split(' ')).current_dir(root).stderr(Stdio::inherit()).output();
    let out = out.map_err(|e| format!("failed to run {name}: {e}"))?;
    let stdout = out.status.success().then(|| String::from_utf8_lossy(&out.stdout).into_owned());
    stdout.ok_or_else(|| format!("`{name} {args}` failed: {}", out.status))
}

/// Parses the output of gungraun, which is one line of JSON per benchmark.
fn parse(stdout: &str) -> Result<Counts, String> {
    let parse_line = |line: &str| {
        let v: Value = serde_json::from_str(line).ok()?;
        Some((
            v["function_name"].as_str()?.to_owned(),
            v.pointer("/profiles/0/data/total/metrics/Ir/values/new")?.as_u64()?,
        ))
    };
    stdout
        .lines()
        .map(|line| parse_line(line).ok_or_else(|| format!("no instruction count in gungraun output: {line}")))
        .collect()
}

/// Prints what a scoped key adds to each path that has such a variant, and returns a message for each that is too costly.
fn check_scopes(counts: &Counts) -> impl Iterator<Item = String> {
    counts.iter().filter_map(|(name, scoped)| {
        let plain = counts.get(name.strip_suffix("_scoped")?)?;
        let cost = (*scoped as f64 / *plain as f64 - 1.0) * 100.0;
        println!("compared: {name} {cost:+.1} %");
        (cost > MAX_SCOPE_PERCENT).then(|| format!("{name} takes {cost:.1} % more instructions than without a scope"))
    })
}

/// Prints each benchmark's count and returns a message for each regression.
fn find_regressions(before: &Counts, now: &Counts) -> Vec<String> {
    const HINT: &str = "if this is intended, run `cargo xtask counts --record`";
    if !before.keys().eq(now.keys()) {
        return vec![format!("{BASELINE} lists a different set of benchmarks; {HINT}")];
    }
    let mut problems = Vec::new();
    for ((name, before), now) in before.iter().zip(now.values()) {
        let increase = (*now as f64 / *before as f64 - 1.0) * 100.0;
        println!("counted: {name} {now} ({increase:+.1} %)");
        if increase > MAX_INCREASE_PERCENT {
            problems.push(format!("{name} takes {increase:.1} % more instructions than in {BASELINE}; {HINT}"));
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_above_three_percent_or_a_missing_benchmark_fails() {
        let crc = |n| Counts::from([("crc".to_owned(), n)]);
        assert!(
            find_regressions(&crc(1000), &crc(1029)).is_empty() && find_regressions(&crc(1000), &crc(500)).is_empty()
        );
        assert!(find_regressions(&crc(1000), &crc(1031))[0].starts_with("crc takes 3.1 %"));
        assert_eq!(find_regressions(&crc(1000), &Counts::new()).len(), 1);
    }
}
