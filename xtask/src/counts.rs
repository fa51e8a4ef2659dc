//! Instructions of the paths in `bench/instructions`, compared with those that are written down. Unlike times they are the same on a busy
//! machine; but they belong to one compiler and one kind of processor.

use crate::setup;
use crate::step::{cargo, program};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::Path;
use std::process::Stdio;

const FILE: &str = "docs/performance/instructions.json";
/// A path may take so many percent more than is written down.
const MORE_MAX: f64 = 3.0;

type Counts = BTreeMap<String, u64>;

/// Counts; returns what is wrong. `record`: what is counted is written down instead.
pub fn run(root: &Path, record: bool) -> Vec<String> {
    let missing = setup::counts();
    if !missing.is_empty() {
        return missing;
    }
    compare(root, record).unwrap_or_else(|why| vec![why])
}

fn compare(root: &Path, record: bool) -> Result<Vec<String>, String> {
    let compiler = format!("{} for {}", output(root, "rustc", "--version")?.trim(), std::env::consts::ARCH);
    let now = parse(&output(root, &cargo(), "bench --package instructions --profile counts -- --output-format=json")?)?;
    let path = root.join(FILE);
    if record {
        let text = format!("{:#}\n", json!({"compiler": compiler, "instructions": now}));
        std::fs::write(&path, text).map_err(|e| format!("{FILE}: {e}"))?;
    }
    let text = std::fs::read_to_string(&path).map_err(|e| format!("{FILE}: {e}"))?;
    let written: Value = serde_json::from_str(&text).map_err(|e| format!("{FILE}: {e}"))?;
    let before = serde_json::from_value(written["instructions"].clone()).map_err(|e| format!("{FILE}: {e}"))?;
    let wrong = judge(&before, &now);
    if written["compiler"] != compiler {
        println!("not judged: {FILE} is of {}, this is {compiler}", written["compiler"]);
        return Ok(Vec::new());
    }
    Ok(wrong)
}

fn output(root: &Path, name: &str, args: &str) -> Result<String, String> {
    let out = program(name).args(args.split(' ')).current_dir(root).stderr(Stdio::inherit()).output();
    let out = out.map_err(|e| format!("{name}: {e}"))?;
    let said = out.status.success().then(|| String::from_utf8_lossy(&out.stdout).into_owned());
    said.ok_or_else(|| format!("`{name} {args}` ended with {}", out.status))
}

/// gungraun says a line of JSON for each path.
fn parse(said: &str) -> Result<Counts, String> {
    let one = |line: &str| {
        let v: Value = serde_json::from_str(line).ok()?;
        Some((
            v["function_name"].as_str()?.to_owned(),
            v.pointer("/profiles/0/data/total/metrics/Ir/values/new")?.as_u64()?,
        ))
    };
    said.lines().map(|line| one(line).ok_or_else(|| format!("gungraun tells no instructions in {line}"))).collect()
}

/// Prints a line for each path, and returns what is wrong.
fn judge(before: &Counts, now: &Counts) -> Vec<String> {
    const NEXT: &str = "if that is meant, `cargo xtask counts --record`";
    if !before.keys().eq(now.keys()) {
        return vec![format!("{FILE} has other paths than were counted; {NEXT}")];
    }
    let mut wrong = Vec::new();
    for ((name, before), now) in before.iter().zip(now.values()) {
        let more = (*now as f64 / *before as f64 - 1.0) * 100.0;
        println!("counted: {name} {now} ({more:+.1} %)");
        if more > MORE_MAX {
            wrong.push(format!("{name} takes {more:.1} % more instructions than {FILE} says; {NEXT}"));
        }
    }
    wrong
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_than_three_percent_or_a_path_that_is_gone_is_wrong() {
        let crc = |n| Counts::from([("crc".to_owned(), n)]);
        assert!(judge(&crc(1000), &crc(1029)).is_empty() && judge(&crc(1000), &crc(500)).is_empty());
        assert!(judge(&crc(1000), &crc(1031))[0].starts_with("crc takes 3.1 %"));
        assert_eq!(judge(&crc(1000), &Counts::new()).len(), 1);
    }
}
