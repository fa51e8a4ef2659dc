//! Whether data is safe and available, and what the operator should do next.

use crate::warning::{self, Part, Warning};
use connect::quorum::NoQuorum;
use serde_json::{Value, json};
use terminal::compat::WARNING_CODES;

/// The `safe`, `available` and `next` lines of `status`, and the overall result.
pub struct Verdict {
    pub safe: String,
    pub available: String,
    pub warnings: Vec<Warning>,
    pub healthy: bool,
}

/// The overall health. The numbers are the values of the metric `pstorage_health_level`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    Healthy = 0,
    /// Healthy, but with warnings.
    Warning = 1,
    /// Not healthy, but all data is safe and available.
    Degraded = 2,
    Critical = 3,
}

impl Verdict {
    pub fn of_outage(outage: &NoQuorum) -> Verdict {
        let safe = "unknown: the state of the chunk servers is not available without a leader".into();
        let steps = outage.remedies();
        let steps = steps.iter().filter_map(|step| step.strip_prefix('[')?.split_once("] "));
        let mut warnings = Vec::from_iter(steps.map(|(code, message)| Warning::new(code, message)));
        if warnings.iter().any(|warning| warning.code == "no-quorum") {
            warnings = warnings.into_iter().map(|warning| warning.about([Part::Quorum])).collect();
            warning::fold(&mut warnings);
        }
        Verdict { safe, available: format!("no: {}", outage.cause()), warnings, healthy: false }
    }
    pub fn level(&self) -> Level {
        match (self.healthy, self.safe.starts_with("yes") && self.available == "yes") {
            (true, _) if self.warnings.is_empty() => Level::Healthy,
            (true, _) => Level::Warning,
            (false, true) => Level::Degraded,
            (false, false) => Level::Critical,
        }
    }
    pub fn warn(&mut self, warning: Warning) {
        self.warnings.push(warning);
    }
    /// Returns the warnings in the form `[code] message`. The consequences of a cause follow it, indented.
    pub fn lines(&self) -> Vec<String> {
        warning::lines(&self.warnings)
    }
    /// Adds a limit on availability.
    pub fn limit(&mut self, limit: &str) {
        self.available =
            if self.available == "yes" { format!("partly: {limit}") } else { format!("{}; {limit}", self.available) };
        self.healthy = false;
    }
    /// Returns the keys of `status --json` that are present with or without a quorum.
    pub fn to_json(&self) -> Value {
        let with_old_code = |w: &Warning| format!("[{}] {}", WARNING_CODES.old(&w.code), w.message());
        let object =
            |w: &Warning| json!({ "code": w.code, "message": w.message(), "cause": w.cause, "volumes": w.volumes });
        json!({
            "healthy": self.healthy, "level": self.level(), "safe": self.safe, "available": self.available,
            "warnings": self.warnings.iter().map(object).collect::<Value>(),
            "next": self.warnings.iter().map(with_old_code).collect::<Value>(),
        })
    }
}
