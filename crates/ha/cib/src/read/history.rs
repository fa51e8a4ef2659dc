//! Reads a node's operation history.
//!
//! In a large cluster nearly all records are probes that found a resource stopped. They are recognised by their
//! [`Shape`] and summarised in [`Probed`].

use super::context::Findings;
use super::epoch_seconds;
use crate::diagnostic::{Problem, Result, Severity};
use crate::limits::MAX_INSTANCES;
use crate::shape::Shape;
use crate::xml::{Parser, Tag};
use ha_policy::model::{
    Agent, AgentClass, Configuration, Digest, ExecutionStatus, Keyword, Millis, NodeState, OperationRecord,
    PartialDigest, Primitive, Probed, ResourceHistory, ReturnCode, Task, TransitionKey,
};
use std::borrow::Cow;
use std::collections::{HashMap, HashSet};

/// A file has one for each combination of optional attributes, such as `provider`.
const MAX_SHAPES: usize = 8;

type Field<'a> = Option<Cow<'a, str>>;

/// The attributes of `<lrm_resource>`.
#[derive(Default)]
struct RawResource<'a> {
    offset: usize,
    id: Field<'a>,
    class: Field<'a>,
    provider: Field<'a>,
    kind: Field<'a>,
}

/// The attributes of `<lrm_rsc_op>`.
#[derive(Default)]
struct RawRecord<'a> {
    offset: usize,
    id: Field<'a>,
    operation: Field<'a>,
    interval: Field<'a>,
    call_id: Field<'a>,
    return_code: Field<'a>,
    status: Field<'a>,
    transition: Field<'a>,
    changed_at: Field<'a>,
    exit_reason: Field<'a>,
    digest: Field<'a>,
    restart_digest: Field<'a>,
    restart_parameters: Field<'a>,
    secure_digest: Field<'a>,
    secure_parameters: Field<'a>,
    migrate_source: Field<'a>,
    migrate_target: Field<'a>,
}

/// The values that tell whether a history of one record is a clean probe.
struct ProbeFields<'a>([Option<&'a str>; 10]);

impl<'a> ProbeFields<'a> {
    const NAMES: [(&'static str, &'static str); 10] = [
        ("lrm_resource", "id"),
        ("lrm_resource", "class"),
        ("lrm_resource", "provider"),
        ("lrm_resource", "type"),
        ("lrm_rsc_op", "id"),
        ("lrm_rsc_op", "operation"),
        ("lrm_rsc_op", "interval"),
        ("lrm_rsc_op", "rc-code"),
        ("lrm_rsc_op", "op-status"),
        ("lrm_rsc_op", "transition-key"),
    ];

    fn of(resource: &'a RawResource, record: &'a RawRecord) -> Self {
        let RawResource { id, class, provider, kind, .. } = resource;
        let RawRecord { operation, interval, return_code, status, transition, .. } = record;
        let fields = [id, class, provider, kind, &record.id, operation, interval, return_code, status, transition];
        ProbeFields(fields.map(|field| field.as_deref()))
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Seen {
    No,
    CleanProbe,
    History,
}

pub struct HistoryReader<'c, 'a> {
    /// The primitives that [`Probed`] can cover.
    primitives: Vec<&'c Primitive>,
    index: HashMap<&'c str, usize>,
    /// What the current node has recorded about each of `primitives`.
    seen: Vec<Seen>,
    /// Histories mostly come in the order of the configuration, which saves hashing.
    next: usize,
    /// All IDs that have a history and are not among `primitives`.
    others: HashSet<String>,
    /// How clean probes have been written so far.
    shapes: Vec<Shape<'a, 10>>,
}

impl<'c, 'a> HistoryReader<'c, 'a> {
    pub fn new(configuration: &'c Configuration, text: &str) -> Self {
        // The time of a probe decides whether it supersedes a migration, so then every record is kept.
        let has_migration = memchr::memmem::find(text.as_bytes(), b"migrate_source").is_some();
        let primitives: Vec<_> = configuration.uncloned_primitives().filter(|_| !has_migration).collect();
        let index = primitives.iter().enumerate().map(|(i, primitive)| (primitive.id.as_str(), i)).collect();
        let seen = vec![Seen::No; primitives.len()];
        HistoryReader { primitives, index, seen, next: 0, others: HashSet::new(), shapes: Vec::new() }
    }

    /// Reads the rest of `<lrm>`.
    pub fn read(&mut self, parser: &mut Parser<'a>, node: &mut NodeState, findings: &mut Findings) -> Result<()> {
        loop {
            while let Some(length) = self.read_familiar_probe(parser.rest()) {
                parser.advance(length);
            }
            let text = parser.rest();
            let Some(tag) = parser.child()? else { return Ok(()) };
            match tag.name {
                "lrm_resources" => self.read(parser, node, findings)?,
                "lrm_resource" => {
                    let (resource, records) = (RawResource::read(tag)?, read_records(parser)?);
                    if !matches!(&records[..], [record] if self.take_probe(ProbeFields::of(&resource, record))) {
                        node.resources.extend(self.history(resource, &records, findings)?);
                    } else if self.shapes.len() < MAX_SHAPES {
                        self.shapes.extend(Shape::of(&text[..text.len() - parser.rest().len()], ProbeFields::NAMES));
                    }
                }
                _ => parser.skip()?,
            }
        }
    }

    /// Takes a clean probe that is written like an earlier one from the start of `text`, and returns its length.
    fn read_familiar_probe(&mut self, text: &str) -> Option<usize> {
        let (length, fields) = self.shapes.iter().find_map(|shape| shape.read(text))?;
        self.take_probe(ProbeFields(fields)).then_some(length)
    }

    fn position(&mut self, id: &str) -> Option<usize> {
        let is_next = self.primitives.get(self.next).is_some_and(|primitive| primitive.id == id);
        let position = if is_next { self.next } else { *self.index.get(id)? };
        self.next = position + 1;
        Some(position)
    }

    /// Notes a history of one record if [`Probed`] can stand for it: see [`ResourceHistory::is_clean_probe`].
    fn take_probe(&mut self, ProbeFields(fields): ProbeFields) -> bool {
        let [Some(id), class, provider, kind, record, Some("monitor"), Some("0"), Some("7"), Some("0"), Some(key)] =
            fields
        else {
            return false;
        };
        let mut key = key.as_bytes().splitn(4, |byte| *byte == b':');
        let is_expected = key.nth(2) == Some(b"7") && key.next().is_some();
        let Some(position) = self.position(id) else { return false };
        let agent = &self.primitives[position].agent;
        let is_clean = is_expected
            && self.seen[position] == Seen::No
            && !record.is_some_and(|id| id.ends_with("_last_failure_0"))
            && (class, kind) == (Some(agent.class.as_str()), Some(&agent.kind))
            && (agent.provider.is_none() || provider == agent.provider.as_deref());
        if is_clean {
            self.seen[position] = Seen::CleanProbe;
        }
        is_clean
    }

    fn history(
        &mut self,
        raw: RawResource,
        records: &[RawRecord],
        findings: &mut Findings,
    ) -> Result<Option<ResourceHistory>> {
        let class = raw.class.as_deref().and_then(AgentClass::parse);
        let (Some(id), Some(class), Some(kind)) = (raw.id, class, raw.kind) else {
            let cause = "<lrm_resource> lacks a valid id, class or type and is skipped";
            findings.add(Severity::Warning, Problem::new(raw.offset, cause, "remove it"));
            return Ok(None);
        };
        let provider = raw.provider.filter(|_| class == AgentClass::Ocf);
        if let Some(position) = self.position(&id) {
            self.seen[position] = Seen::History;
        } else if !self.others.contains(&*id) {
            self.others.insert(id.to_string());
            if self.others.len() > 2 * MAX_INSTANCES {
                let cause = format!("the status has histories of more than {} resources", 2 * MAX_INSTANCES);
                return Err(Problem::new(raw.offset, cause, "remove those that are no longer configured"));
            }
        }
        let mut operations = Vec::with_capacity(records.len());
        for record in records {
            match record.parse() {
                Some(operation) => operations.push(operation),
                None => {
                    let cause = "<lrm_rsc_op> lacks a valid operation or rc-code and is skipped";
                    findings.add(Severity::Warning, Problem::new(record.offset, cause, "remove it"));
                }
            }
        }
        let agent = Agent { class, provider: provider.map(Cow::into_owned), kind: kind.into_owned() };
        Ok(Some(ResourceHistory { id: id.into_owned(), agent, operations }))
    }

    /// Records the node's clean probes in whichever form is smaller.
    pub fn finish(&mut self, node: &mut NodeState) {
        let with =
            |wanted: Seen| self.primitives.iter().zip(&self.seen).filter(move |(_, s)| **s == wanted).map(|p| p.0);
        if with(Seen::CleanProbe).count() > with(Seen::No).count() {
            node.probed = Probed::AllExcept(with(Seen::No).map(|primitive| primitive.id.clone()).collect());
        } else {
            node.resources.extend(with(Seen::CleanProbe).map(|primitive| ResourceHistory::clean_probe(primitive)));
        }
        self.seen.fill(Seen::No);
        self.next = 0;
    }
}

/// Reads the rest of `<lrm_resource>`.
fn read_records<'a>(parser: &mut Parser<'a>) -> Result<Vec<RawRecord<'a>>> {
    let mut records = Vec::new();
    while let Some(tag) = parser.child()? {
        if tag.name == "lrm_rsc_op" {
            let mut record = RawRecord::default();
            record.fill(tag)?;
            records.push(record);
        }
        parser.skip()?;
    }
    Ok(records)
}

impl<'a> RawResource<'a> {
    fn read(tag: Tag<'a>) -> Result<Self> {
        let mut raw = RawResource { offset: tag.offset, ..RawResource::default() };
        tag.for_each_attribute(|name, value| {
            match name {
                "id" => raw.id = Some(value),
                "class" => raw.class = Some(value),
                "provider" => raw.provider = Some(value),
                "type" => raw.kind = Some(value),
                _ => {}
            }
            Ok(())
        })?;
        Ok(raw)
    }
}

impl<'a> RawRecord<'a> {
    fn fill(&mut self, tag: Tag<'a>) -> Result<()> {
        self.offset = tag.offset;
        tag.for_each_attribute(|name, value| {
            let field = match name {
                "id" => &mut self.id,
                "operation" => &mut self.operation,
                "interval" => &mut self.interval,
                "call-id" | "call_id" => &mut self.call_id,
                "rc-code" | "rc_code" => &mut self.return_code,
                "op-status" | "op_status" => &mut self.status,
                "transition-key" | "transition_key" => &mut self.transition,
                "last-rc-change" => &mut self.changed_at,
                "exit-reason" => &mut self.exit_reason,
                "op-digest" | "op_digest" => &mut self.digest,
                "op-restart-digest" | "op_restart_digest" => &mut self.restart_digest,
                "op-force-restart" | "op_force_restart" => &mut self.restart_parameters,
                "op-secure-digest" => &mut self.secure_digest,
                "op-secure-params" => &mut self.secure_parameters,
                "migrate_source" => &mut self.migrate_source,
                "migrate_target" => &mut self.migrate_target,
                _ => return Ok(()),
            };
            *field = Some(value);
            Ok(())
        })
    }

    fn parse(&self) -> Option<OperationRecord> {
        fn number<T: std::str::FromStr>(field: &Field) -> Option<T> {
            field.as_deref()?.trim().parse().ok()
        }
        let text = |field: &Field| field.as_deref().map(str::to_string);
        let partial = |digest: &Field, list: &Field| {
            let parameters = list.as_deref().map(|list| list.split_whitespace().map(str::to_string).collect());
            Some(Box::new(PartialDigest { parameters, digest: Digest(parse_hex(digest.as_deref()?)) }))
        };
        let task = Task::from_name(self.operation.as_deref()?);
        let interval = Millis(number(&self.interval).unwrap_or(0));
        let return_code = ReturnCode(number(&self.return_code)?);
        // Heartbeat's keys do not say which result was expected.
        let usual = match (&task, interval, return_code) {
            (Task::Monitor, Millis::ZERO, _) => ReturnCode::NOT_RUNNING,
            (Task::Monitor, _, ReturnCode::RUNNING_PROMOTED) => ReturnCode::RUNNING_PROMOTED,
            _ => ReturnCode::OK,
        };
        Some(OperationRecord {
            id: text(&self.id).unwrap_or_default(),
            task,
            interval,
            call_id: number::<i32>(&self.call_id).unwrap_or(0).into(),
            return_code,
            status: ExecutionStatus::from_code(number(&self.status).unwrap_or(0)),
            transition: self.transition.as_deref().and_then(|key| parse_transition_key(key, usual)),
            changed_at: self.changed_at.as_deref().and_then(epoch_seconds),
            exit_reason: text(&self.exit_reason).filter(|reason| !reason.is_empty()),
            digest: self.digest.as_deref().map(|digest| Digest(parse_hex(digest))),
            restart_digest: partial(&self.restart_digest, &self.restart_parameters),
            secure_digest: partial(&self.secure_digest, &self.secure_parameters),
            migrate_source: text(&self.migrate_source),
            migrate_target: text(&self.migrate_target),
        })
    }
}

/// Parses `ACTION:TRANSITION:EXPECTED:UUID`. Heartbeat leaves out `EXPECTED`, and early releases also `ACTION`.
fn parse_transition_key(key: &str, usual: ReturnCode) -> Option<TransitionKey> {
    let (numbers, controller) = key.rsplit_once(':')?;
    let mut numbers = numbers.split(':').map(|number| number.parse::<i32>().ok());
    let (action, transition, expected) = match (numbers.next()?, numbers.next(), numbers.next()) {
        (action, Some(transition), Some(expected)) => (action?, transition?, ReturnCode(expected?)),
        (action, Some(transition), None) => (action?, transition?, usual),
        (transition, ..) => (0, transition?, usual),
    };
    Some(TransitionKey { action, transition, expected, controller: parse_hex(controller) })
}

/// Reads a digest or a UUID. Anonymised files have other characters in them, which count as 0.
fn parse_hex(text: &str) -> u128 {
    text.chars().filter(|c| *c != '-').fold(0, |sum, c| sum << 4 | u128::from(c.to_digit(16).unwrap_or(0)))
}
