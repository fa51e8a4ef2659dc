//! What the readers of the configuration's parts share: the dialect, the IDs, the size budget and the findings.

use crate::diagnostic::{Finding, Lines, Problem, Result, Severity, closest, excerpt};
use crate::limits::{MAX_DEPTH, MAX_ELEMENTS, MAX_ID_BYTES, MAX_PATTERNS, MAX_TEXT_BYTES};
use crate::xml::{Element, is_id_char, is_id_start, is_same_name};
use std::collections::HashMap;

/// Further findings of one severity are dropped.
const MAX_FINDINGS: usize = 100;

#[derive(Default)]
pub struct Findings {
    problems: Vec<(Severity, Problem)>,
    counts: [usize; 3],
}

impl Findings {
    pub fn add(&mut self, severity: Severity, mut problem: Problem) {
        let count = &mut self.counts[severity as usize];
        // An element that `id-ref` points to is read once for each reference.
        let is_repeat = |(_, other): &(_, Problem)| other.offset == problem.offset && other.cause == problem.cause;
        if *count == MAX_FINDINGS || self.problems.iter().any(is_repeat) {
            return;
        }
        *count += 1;
        if *count == MAX_FINDINGS {
            problem.remedy += &format!(" (no more than {MAX_FINDINGS} {severity}s are listed)");
        }
        self.problems.push((severity, problem));
    }

    pub fn is_full(&self, severity: Severity) -> bool {
        self.counts[severity as usize] == MAX_FINDINGS
    }

    pub fn finish(mut self, lines: &mut Lines) -> Vec<Finding> {
        self.problems.sort_by_key(|(_, problem)| problem.offset);
        self.problems.into_iter().map(|(severity, problem)| problem.into_finding(severity, lines)).collect()
    }
}

/// The `validate-with` attribute of the document.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Schema {
    /// Heartbeat, the releases before Pacemaker 1.0, or a file written by hand.
    Unnamed,
    /// The major version of the schema. Pacemaker 2.x uses schema 3, and Pacemaker 3.x schema 4.
    Major(u32),
    /// Validation is switched off, or the schema is experimental.
    Unchecked,
}

impl Schema {
    pub fn of(root: &Element) -> Result<Schema> {
        let name = root.get("validate-with").unwrap_or_default().trim();
        let major = name.strip_prefix("pacemaker-").and_then(|version| version.split_once('.')?.0.parse().ok());
        match (name, major) {
            ("" | "transitional-0.6", _) | (_, Some(0)) => Ok(Schema::Unnamed),
            ("none" | "pacemaker-next" | "pacemaker-1.1", _) => Ok(Schema::Unchecked),
            (_, Some(major @ 1..=4)) => Ok(Schema::Major(major)),
            _ => Err(root.invalid("validate-with", name, "use a schema from pacemaker-1.0 to pacemaker-4.x")),
        }
    }
}

pub struct Context<'t> {
    pub schema: Schema,
    pub findings: &'t mut Findings,
    /// The first element with each ID and name.
    by_id: HashMap<&'t str, Vec<&'t Element<'t>>>,
    elements: usize,
    text_bytes: usize,
    patterns: usize,
}

impl<'t> Context<'t> {
    pub fn new(tree: &'t Element<'t>, schema: Schema, findings: &'t mut Findings) -> Self {
        let (elements, text_bytes) = tree.weight();
        let by_id = HashMap::with_capacity(elements);
        let mut context = Context { schema, findings, by_id, elements, text_bytes, patterns: 0 };
        context.index(tree);
        context
    }

    fn index(&mut self, element: &'t Element<'t>) {
        // In these elements, `id` is a reference or belongs to another name space.
        if let Some(id) = element.get("id").filter(|_| !matches!(element.name, "resource_ref" | "obj_ref" | "node")) {
            let same_id = self.by_id.entry(id).or_default();
            if !same_id.is_empty() && matches!(self.schema, Schema::Major(_)) {
                self.findings.add(Severity::Warning, element.problem("the ID is used twice", "make it unique"));
            }
            if same_id.len() < MAX_ID_KINDS && same_id.iter().all(|other| other.name != element.name) {
                same_id.push(element);
            }
        }
        element.children.iter().for_each(|child| self.index(child));
    }

    pub fn has_id(&self, id: &str) -> bool {
        self.by_id.contains_key(id)
    }

    pub fn find(&self, name: &str, id: &str) -> Option<&'t Element<'t>> {
        self.by_id.get(id)?.iter().copied().find(|element| element.name == name)
    }

    /// Follows `id-ref`, if the element has one.
    pub fn resolve(&mut self, element: &'t Element<'t>) -> Result<&'t Element<'t>> {
        let mut target = element;
        for _ in 0..MAX_DEPTH {
            let Some(id) = target.get("id-ref") else { return Ok(target) };
            target = self.find(element.name, id).ok_or_else(|| {
                let cause = format!("id-ref `{}` names no <{}>", excerpt(id), element.name);
                element.problem(cause, "correct the reference or add the element")
            })?;
            self.charge(element, target, 1)?;
        }
        Err(element.problem("id-ref leads in a circle", "refer to an element that has content"))
    }

    /// Accounts for copies of `original` that `user` causes.
    pub fn charge(&mut self, user: &Element, original: &Element, copies: usize) -> Result<()> {
        let (elements, text_bytes) = original.weight();
        self.elements = self.elements.saturating_add(elements.saturating_mul(copies));
        self.text_bytes = self.text_bytes.saturating_add(text_bytes.saturating_mul(copies));
        if self.elements <= MAX_ELEMENTS && self.text_bytes <= MAX_TEXT_BYTES {
            return Ok(());
        }
        let cause = format!(
            "with its references expanded, the configuration exceeds {MAX_ELEMENTS} elements or {} MiB of text",
            MAX_TEXT_BYTES >> 20
        );
        Err(user.problem(cause, "use fewer references, or split the cluster"))
    }

    pub fn count_pattern(&mut self, element: &Element) -> Result<()> {
        self.patterns += 1;
        match self.patterns > MAX_PATTERNS {
            true => Err(element.problem(format!("there are more than {MAX_PATTERNS} patterns"), "use tags instead")),
            false => Ok(()),
        }
    }

    /// Refuses attributes and children that no supported schema allows. `id` and `description` always are.
    pub fn check(&mut self, element: &Element, attributes: &[&str], children: &[&str]) -> Result<()> {
        if element.get("id").is_some_and(|id| id.len() > MAX_ID_BYTES) {
            return Err(element.problem(format!("the ID is longer than {MAX_ID_BYTES} bytes"), "shorten it"));
        }
        for (name, _) in &element.attributes {
            let is_general = matches!(*name, "id" | "description") || name.starts_with("xml");
            if is_general || attributes.iter().any(|allowed| is_same_name(allowed, name)) {
                continue;
            }
            let remedy = match closest(name, attributes.iter().copied()) {
                Some(allowed) => format!("did you mean `{allowed}`?"),
                None => "remove it".to_string(),
            };
            let problem = element.problem(format!("the attribute `{}` is unknown", excerpt(name)), remedy);
            match self.schema {
                Schema::Unchecked => self.findings.add(Severity::Warning, problem),
                _ => return Err(problem),
            }
        }
        match element.children.iter().find(|child| !children.contains(&child.name)) {
            Some(child) => Err(child.unexpected_in(element, children)),
            None => Ok(()),
        }
    }

    /// For values that the schema leaves unchecked: an invalid one is reported and counts as absent.
    pub fn tolerate<T>(&mut self, result: Result<Option<T>>) -> Option<T> {
        result.unwrap_or_else(|problem| {
            self.findings.add(Severity::Error, problem);
            None
        })
    }
}

/// Heartbeat lets elements of different kinds share an ID. The bound keeps look-ups fast.
const MAX_ID_KINDS: usize = 16;

/// The ID of a resource, template or tag. Others refer to it, so the writer could not repair it.
pub fn referable_id(element: &Element) -> Result<String> {
    let id = element.require("id")?;
    if id.starts_with(is_id_start) && id.chars().all(is_id_char) {
        return Ok(id.to_string());
    }
    Err(element.invalid("id", id, "start with a letter or `_`, and use only letters, digits, `_`, `-` and `.`"))
}

pub fn children<'t>(element: &'t Element<'t>, name: &'static str) -> impl Iterator<Item = &'t Element<'t>> {
    element.children.iter().filter(move |child| child.name == name)
}
