//! A warning of `status`, and the rule that folds consequences under their cause.
//!
//! Each warning lists the [`Part`]s of the cluster that it is about. Among the warnings about one part, the one with the
//! lowest [rank](WarningCode::rank) is the cause. Only a cause keeps its remedy, so that the remedies do not compete.

use crate::step::{Remedy, Step};
use std::collections::BTreeSet;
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
    /// What the remedy asks for first. It is `None` if the remedy needs judgement, or concerns more than servers and replicas.
    pub step: Option<Step>,
    /// What the remedy asks for if the disk or the host is lost.
    pub step_if_lost: Option<Step>,
    /// The sentence of the remedy that describes `step_if_lost`.
    text_if_lost: Option<String>,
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
            step: None,
            step_if_lost: None,
            text_if_lost: None,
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

    /// Names the step that the message describes.
    pub(crate) fn with_step(self, step: Step) -> Warning {
        self.assert_names(&step);
        Warning { step: Some(step), ..self }
    }

    /// Like [`Self::advise`] and [`Self::with_step`].
    pub(crate) fn with_remedy(self, remedy: Remedy) -> Warning {
        let warning = self.advise(remedy.text);
        remedy.step.into_iter().fold(warning, Warning::with_step)
    }

    /// Appends a sentence to the remedy, for the case that the disk or the host is lost.
    pub(crate) fn if_lost(mut self, remedy: Remedy) -> Warning {
        self.text_if_lost = Some(remedy.text.clone());
        self.remedy = Some(Vec::from_iter(self.remedy.into_iter().chain([remedy.text])).join(". "));
        remedy.step.iter().for_each(|step| self.assert_names(step));
        Warning { step_if_lost: remedy.step, ..self }
    }

    /// Describes the steps in other words, if `describe` has some for the first.
    pub(crate) fn reword_steps(&mut self, describe: impl Fn(&Step) -> Option<String>) {
        let Some(first) = self.step.as_ref().and_then(&describe) else { return };
        let if_lost = self.step_if_lost.as_ref().and_then(&describe).map(|text| format!("If it is lost: {text}"));
        let if_lost = if_lost.or_else(|| self.text_if_lost.clone());
        self.remedy = Some(Vec::from_iter([first].into_iter().chain(if_lost)).join(". "));
    }

    pub(crate) fn reword_finding(&mut self, finding: &str) {
        self.finding = finding.into();
    }

    fn assert_names(&self, step: &Step) {
        debug_assert!(
            step.arguments().is_none_or(|arguments| self.message().contains(&arguments)),
            "the message `{self}` does not name the command of {step:?}"
        );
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

    /// Puts a sentence before the remedy.
    pub(crate) fn start_remedy_with(&mut self, sentence: &str) {
        self.remedy = Some(self.remedy.take().map_or(sentence.into(), |remedy| format!("{sentence}. {remedy}")));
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
        let is_implied =
            |warning: &mut &Warning| cause.code == WarningCode::SiteDown && is_implied_by_site(warning.code);
        let implied = BTreeSet::from_iter(rest.extract_if(.., is_implied).map(|warning| warning.code));
        while let Some(first) = rest.first().copied() {
            lines.push(match rest.extract_if(.., |other| other.code == first.code).count() {
                1 => format!("  - {first}"),
                count => format!("  - {first} (and {} more)", count - 1),
            });
        }
        if !implied.is_empty() {
            let codes = Vec::from_iter(implied.iter().map(|code| format!("[{code}]")));
            lines.push(format!("  - also {}; `status --json` has the details", codes.join(" ")));
        }
    }
    lines
}

/// Whether such a warning only repeats that a site's servers are down.
fn is_implied_by_site(code: WarningCode) -> bool {
    matches!(
        code,
        WarningCode::HostDown
            | WarningCode::CsUnreachable
            | WarningCode::MdsUnreachable
            | WarningCode::NodeDown
            | WarningCode::Cleanup
            | WarningCode::NoPlacement
            | WarningCode::SinglePointOfFailure
            | WarningCode::RiseWaiting
    )
}
