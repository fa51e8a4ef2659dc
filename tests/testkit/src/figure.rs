//! Reports measured figures beside their targets. A missed target never fails a test, because it depends on the machine and on
//! what else runs there. `cargo xtask targets` collects the figures in one table.
//!
//! This file uses only the standard library, so that tests which cannot depend on the test kit can include it by its path.
//! `tests/kubernetes/soak/report.sh` writes the same format.

use std::fs::File;
use std::io::{self, Write};
use std::time::Duration;

/// If this variable is set, each figure is appended to the file that it names, as one line of JSON.
pub const FILE_VARIABLE: &str = "PSTORAGE_FIGURES";

#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Target {
    AtLeast(f64),
    AtMost(f64),
    Below(f64),
}

impl Target {
    /// NaN stands for a value that could not be measured, and meets no target.
    pub fn is_met_by(self, value: f64) -> bool {
        match self {
            Target::AtLeast(bound) => value >= bound,
            Target::AtMost(bound) => value <= bound,
            Target::Below(bound) => value < bound,
        }
    }

    fn relation_and_bound(self) -> (&'static str, f64) {
        match self {
            Target::AtLeast(bound) => (">=", bound),
            Target::AtMost(bound) => ("<=", bound),
            Target::Below(bound) => ("<", bound),
        }
    }
}

/// Prints and records a figure. If a test reports one name several times, the table shows the worst value.
pub fn report(name: &str, value: f64, unit: &str, target: Target) {
    let (relation, bound) = target.relation_and_bound();
    let verdict = if target.is_met_by(value) { "met" } else { "missed" };
    println!("figure  {name}: {value:.3} {unit}, target {relation} {bound:.3} {unit}, {verdict}");
    let Some(path) = std::env::var_os(FILE_VARIABLE) else { return };
    // A single write keeps the lines of concurrent threads apart.
    let line = to_json(name, value, unit, target) + "\n";
    let file = File::options().create(true).append(true).open(&path);
    if let Err(e) = file.and_then(|mut file| file.write_all(line.as_bytes())) {
        eprintln!("failed to record the figure in {}: {e}", path.display());
    }
}

/// Reports a duration that should not exceed `target`.
pub fn report_time(name: &str, measured: Duration, target: Duration) {
    let (unit, per_second) = if target < Duration::from_secs(1) { ("ms", 1000.0) } else { ("s", 1.0) };
    report(name, measured.as_secs_f64() * per_second, unit, Target::AtMost(target.as_secs_f64() * per_second));
}

pub fn to_json(name: &str, value: f64, unit: &str, target: Target) -> String {
    let (relation, bound) = target.relation_and_bound();
    format!(
        r#"{{"name":{},"value":{},"unit":{},"relation":"{relation}","target":{},"met":{}}}"#,
        json_string(name),
        json_number(value),
        json_string(unit),
        json_number(bound),
        target.is_met_by(value)
    )
}

fn json_number(number: f64) -> String {
    if number.is_finite() { number.to_string() } else { "null".into() }
}

fn json_string(text: &str) -> String {
    let escaped = text.replace('\\', "\\\\").replace('"', "\\\"").replace(char::is_control, " ");
    format!("\"{escaped}\"")
}

/// How long a user may wait for something, such as a write during a failover.
#[derive(Clone, Copy, Debug)]
pub struct Pause {
    target: Duration,
    limit: Duration,
}

impl Pause {
    /// `target` is for an idle machine. `limit` must hold on a loaded one, and yet be shorter than the timeout that would end the
    /// wait if the product failed to react.
    pub const fn new(target: Duration, limit: Duration) -> Pause {
        assert!(2 * limit.as_micros() >= 3 * target.as_micros(), "a limit must be at least 1.5 times its target");
        Pause { target, limit }
    }

    pub const fn target(self) -> Duration {
        self.target
    }

    pub const fn limit(self) -> Duration {
        self.limit
    }

    /// Reports the figure, and fails only if it reaches the limit.
    pub fn check(self, name: &str, measured: Duration) -> io::Result<()> {
        report_time(name, measured, self.target);
        if measured >= self.limit {
            let message = format!("{name}: {measured:.2?}, but the limit against outages is {:?}", self.limit);
            return Err(io::Error::new(io::ErrorKind::TimedOut, message));
        }
        Ok(())
    }
}
