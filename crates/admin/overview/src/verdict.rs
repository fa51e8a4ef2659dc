//! Whether data is safe and available, and what the operator should do next.

use crate::warning::{self, Part, Warning};
use serde_json::{Value, json};
use session::quorum::NoQuorum;
use std::fmt;
use warning_codes::WarningCode;

/// The `safe`, `available` and `next` lines of `status`, and the overall result.
pub struct Verdict {
    pub safe: Safety,
    pub available: Availability,
    pub warnings: Vec<Warning>,
    pub healthy: bool,
}

/// Whether all data is safe.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Answer {
    Yes,
    /// Safe, but only as long as no disk fails.
    YesWithoutRedundancy,
    /// Safe, but some chunks have all their replicas on one of several hosts.
    YesWithoutHostRedundancy,
    /// Some chunks cannot be written, so their replicas are not all known to be current.
    AsFarAsKnown,
    Unknown,
    No,
}

/// The `safe` line.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Safety {
    pub answer: Answer,
    pub details: String,
}

impl Safety {
    pub fn new(answer: Answer, details: impl Into<String>) -> Safety {
        Safety { answer, details: details.into() }
    }

    pub fn is_yes(&self) -> bool {
        !matches!(self.answer, Answer::Unknown | Answer::No)
    }

    pub fn add_detail(&mut self, detail: &str) {
        self.details = format!("{}; {detail}", self.details);
    }
}

impl fmt::Display for Safety {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let answer = match self.answer {
            Answer::Yes => "yes;",
            Answer::YesWithoutRedundancy => "yes, but only while no disk fails:",
            Answer::YesWithoutHostRedundancy => "yes, but only while no host fails:",
            Answer::AsFarAsKnown => "yes as far as is known;",
            Answer::Unknown => "unknown:",
            Answer::No => "no:",
        };
        write!(f, "{answer} {}", self.details)
    }
}

/// The `available` line, with the limits or the cause.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Availability {
    Yes,
    Partly(String),
    No(String),
}

impl fmt::Display for Availability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Availability::Yes => f.write_str("yes"),
            Availability::Partly(limits) => write!(f, "partly: {limits}"),
            Availability::No(cause) => write!(f, "no: {cause}"),
        }
    }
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

impl Level {
    pub fn name(self) -> &'static str {
        match self {
            Level::Healthy => "healthy",
            Level::Warning => "warning",
            Level::Degraded => "degraded",
            Level::Critical => "critical",
        }
    }
}

impl Verdict {
    #[cfg(test)]
    pub(crate) fn healthy() -> Verdict {
        let safe = Safety::new(Answer::Yes, "all chunks have all their replicas");
        Verdict { safe, available: Availability::Yes, warnings: Vec::new(), healthy: true }
    }
    pub fn of_outage(outage: &NoQuorum) -> Verdict {
        let safe = Safety::new(Answer::Unknown, "the state of the chunk servers is not available without a leader");
        let mut warnings = Vec::from_iter(outage.advice().into_iter().map(|step| Warning::new(step.code, step.text)));
        if warnings.iter().any(|warning| warning.code == WarningCode::NoQuorum) {
            warnings = warnings.into_iter().map(|warning| warning.about([Part::Quorum])).collect();
            warning::fold(&mut warnings);
        }
        Verdict { safe, available: Availability::No(outage.cause()), warnings, healthy: false }
    }
    pub fn level(&self) -> Level {
        match (self.healthy, self.safe.is_yes() && self.available == Availability::Yes) {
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
        match &mut self.available {
            Availability::Yes => self.available = Availability::Partly(limit.into()),
            Availability::Partly(text) | Availability::No(text) => *text = format!("{text}; {limit}"),
        }
        self.healthy = false;
    }
    /// Returns the keys of `status --json` that are present with or without a quorum.
    pub fn to_json(&self) -> Value {
        let with_old_code = |w: &Warning| format!("[{}] {}", w.code.old_name(), w.message());
        let object =
            |w: &Warning| json!({ "code": w.code, "message": w.message(), "cause": w.cause, "volumes": w.volumes });
        json!({
            "healthy": self.healthy, "level": self.level(),
            "safe": self.safe.to_string(), "available": self.available.to_string(),
            "warnings": self.warnings.iter().map(object).collect::<Value>(),
            "next": self.warnings.iter().map(with_old_code).collect::<Value>(),
        })
    }
}
