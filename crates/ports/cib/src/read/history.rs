//! Reads a node's operation history.
//!
//! In a large cluster nearly all records are probes that found a resource stopped. They are recognised without
//! allocating and summarised in [`Probed`].

use super::context::Findings;
use super::epoch_seconds;
use crate::diagnostic::{Problem, Result, Severity};
use crate::limits::MAX_INSTANCES;
use crate::xml::{Parser, Tag};
use ha_policy::model::{
    Agent, AgentClass, Configuration, Digest, ExecutionStatus, Keyword, Millis, NodeState, OperationRecord,
    PartialDigest, Primitive, Probed, ResourceHistory, ReturnCode, Task, TransitionKey,
};
use std::borrow::Cow;
use std::collections::{HashMap, HashSet};

type Field<'a> = Option<Cow<'a, str>>;

/// The attributes of `<lrm_resource>`.
#[derive(Default)]
struct RawResource<'a> {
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

#[derive(Clone, Copy, PartialEq)]
enum Seen {
    No,
    CleanProbe,
    History,
}

pub struct HistoryReader<'c> {
    /// The primitives that [`Probed`] can cover.
    primitives: Vec<&'c Primitive>,
    index: HashMap<&'c str, usize>,
    /// What the current node has recorded about each of `primitives`.
    seen: Vec<Seen>,
    /// Histories mostly come in the order of the configuration, which saves hashing.
    next: usize,
    /// All IDs that have a history and are not among `primitives`.
    others: HashSet<String>,
}

impl<'c> HistoryReader<'c> {
    pub fn new(configuration: &'c Configuration, text: &str) -> Self {
        // The time of a probe decides whether it supersedes a migration, so then every record is kept.
        let has_migration = text.contains("migrate_source");
        let primitives: Vec<_> = configuration.uncloned_primitives().filter(|_| !has_migration).collect();
        let index = primitives.iter().enumerate().map(|(i, primitive)| (primitive.id.as_str(), i)).collect();
        HistoryReader { seen: vec![Seen::No; primitives.len()], primitives, index, next: 0, others: HashSet::new() }
    }

    /// Reads the rest of `<lrm>`.
    pub fn read(&mut self, parser: &mut Parser, node: &mut NodeState, findings: &mut Findings) -> Result<()> {
        let mut records = Vec::new();
        while let Some(tag) = parser.child()? {
            match tag.name {
                "lrm_resources" => self.read(parser, node, findings)?,
                "lrm_resource" => {
                    records.clear();
                    while let Some(tag) = parser.child()? {
                        if tag.name == "lrm_rsc_op" {
                            records.push(RawRecord::default());
                            records.last_mut().map_or(Ok(()), |record| record.fill(tag))?;
                        }
                        parser.skip()?;
                    }
                    node.resources.extend(self.resource(tag, &records, findings)?);
                }
                _ => parser.skip()?,
            }
        }
        Ok(())
    }

    fn resource(
        &mut self,
        tag: Tag,
        records: &[RawRecord],
        findings: &mut Findings,
    ) -> Result<Option<ResourceHistory>> {
        let raw = RawResource::read(tag)?;
        let class = raw.class.as_deref().and_then(AgentClass::parse);
        let (Some(id), Some(class), Some(kind)) = (raw.id, class, raw.kind) else {
            let cause = "<lrm_resource> lacks a valid id, class or type and is skipped";
            findings.add(Severity::Warning, Problem::new(tag.offset, cause, "remove it"));
            return Ok(None);
        };
        let provider = raw.provider.filter(|_| class == AgentClass::Ocf);
        let is_next = self.primitives.get(self.next).is_some_and(|primitive| primitive.id == id);
        if let Some(i) = if is_next { Some(self.next) } else { self.index.get(&*id).copied() } {
            self.next = i + 1;
            let agent = &self.primitives[i].agent;
            let is_same_agent =
                agent.class == class && agent.kind == kind && agent.provider.as_deref() == provider.as_deref();
            if is_same_agent && self.seen[i] == Seen::No && matches!(records, [record] if record.is_clean_probe()) {
                self.seen[i] = Seen::CleanProbe;
                return Ok(None);
            }
            self.seen[i] = Seen::History;
        } else if !self.others.contains(&*id) {
            self.others.insert(id.to_string());
            if self.others.len() > 2 * MAX_INSTANCES {
                let cause = format!("the status has histories of more than {} resources", 2 * MAX_INSTANCES);
                return Err(Problem::new(tag.offset, cause, "remove those that are no longer configured"));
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

impl<'a> RawResource<'a> {
    fn read(tag: Tag<'a>) -> Result<Self> {
        let mut raw = RawResource::default();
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

    /// Agrees with [`ResourceHistory::is_clean_probe`] whenever it returns true.
    fn is_clean_probe(&self) -> bool {
        let is = |field: &Field, value: &str| field.as_deref() == Some(value);
        is(&self.operation, "monitor")
            && is(&self.interval, "0")
            && is(&self.return_code, "7")
            && is(&self.status, "0")
            && self.transition.as_deref().is_some_and(|key| {
                let mut fields = key.as_bytes().splitn(4, |byte| *byte == b':');
                fields.nth(2) == Some(b"7") && fields.next().is_some()
            })
            && !self.id.as_deref().is_some_and(|id| id.ends_with("_last_failure_0"))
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
