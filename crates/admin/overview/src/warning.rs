//! A warning of `status`, and the rule that folds consequences under their cause.
//!
//! Each warning lists the [`Part`]s of the cluster that it is about. Among the warnings about one part, the one with the
//! lowest [rank](WarningCode::rank) is the cause. Only a cause keeps its remedy, so that the remedies do not compete.

use types::{CsId, MdsId};
use warning_codes::WarningCode;

/// Something that has failed or is lacking.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Part {
    ChunkServer(CsId),
    MetadataServer(MdsId),
    Node(String),
    Space,
    /// The space that background work may use.
    BackgroundSpace,
    Quorum,
    /// The paths between running servers.
    Paths,
}

#[derive(Clone, Debug)]
pub struct Warning {
    pub code: WarningCode,
    finding: String,
    remedy: Option<String>,
    parts: Vec<Part>,
    /// What tells it from other warnings with its code. If it covers several subjects, each has a finding of its own.
    subjects: Vec<(String, Option<String>)>,
    /// The volumes that are known to be affected.
    pub volumes: Vec<String>,
    /// The index of the warning that explains this one. That warning has no cause itself.
    pub cause: Option<usize>,
}

impl Warning {
    /// A warning that can be a consequence keeps its remedy out of `finding`; see [`Self::advise`].
    pub fn new(code: WarningCode, finding: impl Into<String>) -> Warning {
        Warning {
            code,
            finding: finding.into(),
            remedy: None,
            parts: Vec::new(),
            subjects: Vec::new(),
            volumes: Vec::new(),
            cause: None,
        }
    }

    /// Adds the sentences that say what to do.
    pub fn advise(self, remedy: impl Into<String>) -> Warning {
        Warning { remedy: Some(remedy.into()), ..self }
    }

    pub fn about(mut self, parts: impl IntoIterator<Item = Part>) -> Warning {
        self.parts.extend(parts);
        self
    }

    pub fn about_servers(self, servers: impl IntoIterator<Item = CsId>) -> Warning {
        self.about(servers.into_iter().map(Part::ChunkServer))
    }

    /// Names the server, host or other object, if several can have this warning. Notifications report each one.
    pub fn with_subject(self, subject: impl ToString) -> Warning {
        Warning { subjects: vec![(subject.to_string(), None)], ..self }
    }

    /// Like [`Self::with_subject`], for a warning that sums up these subjects and findings.
    pub fn with_subjects(self, all: impl IntoIterator<Item = (String, String)>) -> Warning {
        Warning { subjects: all.into_iter().map(|(subject, finding)| (subject, Some(finding))).collect(), ..self }
    }

    /// Returns each subject with its finding. The subject of a warning about the whole cluster is empty.
    pub(crate) fn subjects(&self) -> impl Iterator<Item = (&str, &str)> {
        let named =
            self.subjects.iter().map(|(subject, own)| (subject.as_str(), own.as_deref().unwrap_or(&self.finding)));
        named.chain(self.subjects.is_empty().then_some(("", self.finding())))
    }

    pub(crate) fn remedy(&self) -> Option<&str> {
        self.remedy.as_deref()
    }

    pub fn is_about(&self, part: &Part) -> bool {
        self.parts.contains(part)
    }

    /// Appends a sentence to the finding.
    pub fn add_effect(&mut self, effect: &str) {
        self.finding += &format!(". {effect}");
    }

    pub fn finding(&self) -> &str {
        &self.finding
    }

    pub fn message(&self) -> String {
        match &self.remedy {
            Some(remedy) if self.cause.is_none() => format!("{}. {remedy}", self.finding),
            _ => self.finding.clone(),
        }
    }

    fn rank(&self) -> usize {
        self.code.rank().unwrap_or(usize::MAX)
    }

    /// Whether it can explain others.
    pub fn is_fault(&self) -> bool {
        self.code.rank().is_some()
    }
}

impl std::fmt::Display for Warning {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "[{}] {}", self.code, self.message())
    }
}

/// Sorts the warnings, with the deepest causes first, and links each consequence to its root cause.
pub(crate) fn fold(warnings: &mut [Warning]) {
    warnings.sort_by_key(Warning::rank);
    for index in 0..warnings.len() {
        let own = &warnings[index];
        let mut deeper = warnings.iter().take_while(|other| other.rank() < own.rank());
        let direct = deeper.position(|other| own.parts.iter().any(|part| other.is_about(part)));
        warnings[index].cause = direct.map(|direct| warnings[direct].cause.unwrap_or(direct));
    }
}

/// Returns a line for each cause, followed by an indented line for each code among its consequences.
pub(crate) fn lines(warnings: &[Warning]) -> Vec<String> {
    let mut lines = Vec::new();
    for (index, cause) in warnings.iter().enumerate().filter(|(_, warning)| warning.cause.is_none()) {
        lines.push(cause.to_string());
        let mut rest = Vec::from_iter(warnings.iter().filter(|warning| warning.cause == Some(index)));
        while let Some(first) = rest.first().copied() {
            lines.push(match rest.extract_if(.., |other| other.code == first.code).count() {
                1 => format!("  - {first}"),
                count => format!("  - {first} (and {} more)", count - 1),
            });
        }
    }
    lines
}
