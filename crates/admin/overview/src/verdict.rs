//! Whether data is safe and available, and what the operator should do next.

use connect::quorum::NoQuorum;
use serde_json::{Value, json};
use terminal::compat::WARNING_CODES;

/// The `safe`, `available` and `next` lines of `status`, and the overall result.
pub struct Verdict {
    pub safe: String,
    pub available: String,
    /// Warnings, each in the form `[code] message`.
    pub next: Vec<String>,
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
        Verdict { safe, available: format!("no: {}", outage.cause()), next: outage.remedies(), healthy: false }
    }
    pub fn level(&self) -> Level {
        match (self.healthy, self.safe.starts_with("yes") && self.available == "yes") {
            (true, _) if self.next.is_empty() => Level::Healthy,
            (true, _) => Level::Warning,
            (false, true) => Level::Degraded,
            (false, false) => Level::Critical,
        }
    }
    /// Returns the code and the message of each warning.
    pub fn warnings(&self) -> impl Iterator<Item = (&str, &str)> {
        self.next.iter().filter_map(|line| line.strip_prefix('[')?.split_once("] "))
    }
    /// Adds a limit on availability.
    pub fn limit(&mut self, limit: &str) {
        self.available =
            if self.available == "yes" { format!("partly: {limit}") } else { format!("{}; {limit}", self.available) };
        self.healthy = false;
    }
    /// Returns the keys of `status --json` that are present with or without a quorum.
    pub fn to_json(&self) -> Value {
        let with_old_code = |(code, message)| format!("[{}] {message}", WARNING_CODES.old(code));
        json!({
            "healthy": self.healthy, "level": self.level(), "safe": self.safe, "available": self.available,
            "warnings": self.warnings().map(|(code, message)| json!({"code": code, "message": message})).collect::<Value>(),
            "next": self.warnings().map(with_old_code).collect::<Value>(),
        })
    }
}
