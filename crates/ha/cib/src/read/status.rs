//! Reads `<status>`: membership, transient attributes and fail counts.
//!
//! No schema describes this section, so unknown elements and attributes are skipped.

use super::context::{Findings, Schema};
use super::epoch_seconds;
use super::history::HistoryReader;
use crate::diagnostic::{Result, Severity, excerpt};
use crate::xml::{A_BOOLEAN, Element, Parser};
use ha_policy::model::value::parse_bool;
use ha_policy::model::{Configuration, FailCount, Millis, NodeState, Score, Task};
use std::collections::{BTreeMap, HashMap};

#[derive(Clone, Copy)]
pub struct Dialect {
    is_heartbeat: bool,
    /// Since feature set 3.0.13 there is a fail count per operation. Pacemaker ignores counts of the other kind.
    counts_per_operation: bool,
}

impl Dialect {
    pub fn of(root: &Element, schema: Schema) -> Dialect {
        let feature_set = root.get("crm_feature_set").unwrap_or_default().split('.');
        let counts_per_operation = feature_set.map(|part| part.parse::<u32>().unwrap_or(0)).ge([3, 0, 13]);
        Dialect { is_heartbeat: schema == Schema::Unnamed, counts_per_operation }
    }
}

pub fn read(
    parser: &mut Parser,
    text: &str,
    configuration: &Configuration,
    dialect: Dialect,
    findings: &mut Findings,
) -> Result<Vec<NodeState>> {
    let mut history = HistoryReader::new(configuration, text);
    let by_id: HashMap<&str, &str> = configuration.nodes.iter().map(|node| (&*node.id, &*node.name)).collect();
    let mut nodes: Vec<NodeState> = Vec::new();
    while let Some(tag) = parser.child()? {
        if tag.name != "node_state" {
            parser.skip()?;
            continue;
        }
        let element = tag.element()?;
        let name = element.get("id").and_then(|id| by_id.get(id).copied()).or_else(|| {
            let uname = element.get("uname")?;
            configuration.nodes.iter().map(|node| &*node.name).find(|name| name.eq_ignore_ascii_case(uname))
        });
        let Some(name) = name.filter(|name| nodes.iter().all(|node| node.name != *name)) else {
            let cause = if name.is_some() { "the node already has a state" } else { "the node is not in <nodes>" };
            findings.add(Severity::Note, element.problem(format!("{cause}, so this is skipped"), "remove it"));
            parser.skip()?;
            continue;
        };
        let mut node = read_membership(&element, name, findings);
        while let Some(tag) = parser.child()? {
            match tag.name {
                "transient_attributes" => collect_attributes(&parser.tree(tag)?, &mut node.attributes),
                "lrm" => history.read(parser, &mut node, findings)?,
                _ => parser.skip()?,
            }
        }
        history.finish(&mut node);
        // Heartbeat records a shutdown request here. Later files may carry the attribute along without effect.
        if let Some(time) = element.get("shutdown").filter(|time| dialect.is_heartbeat && *time != "0") {
            node.attributes.entry("shutdown".to_string()).or_insert_with(|| time.to_string());
        }
        node.fail_counts = extract_fail_counts(&mut node.attributes);
        let is_foreign = |count: &mut FailCount| count.operation.is_some() != dialect.counts_per_operation;
        for count in node.fail_counts.extract_if(.., is_foreign).filter(|count| count.count != Score::ZERO) {
            let cause = format!("the fail count of `{}` does not fit crm_feature_set", excerpt(&count.resource));
            let remedy = match dialect.counts_per_operation {
                true => "it counts only if it is named fail-count-RESOURCE#OPERATION_INTERVAL",
                false => "it counts only if <cib> has a crm_feature_set of 3.0.13 or later",
            };
            findings.add(Severity::Note, element.problem(cause, remedy));
        }
        nodes.push(node);
    }
    Ok(nodes)
}

fn read_membership(element: &Element, name: &str, findings: &mut Findings) -> NodeState {
    // Since Pacemaker 2.1.7, both attributes hold the time at which they became true, or 0.
    let since = |text: &str| text.trim().parse::<u64>().ok().map(|time| time > 0);
    let online = |text: &str| match text {
        "online" => Some(true),
        "offline" => Some(false),
        _ => since(text),
    };
    fn tolerate<T>(result: Result<Option<T>>, findings: &mut Findings) -> Option<T> {
        result.map_err(|problem| findings.add(Severity::Warning, problem)).ok().flatten()
    }
    NodeState {
        name: name.to_string(),
        member: tolerate(element.parse("in_ccm", |text| parse_bool(text).or(since(text)), A_BOOLEAN), findings),
        controller_online: tolerate(element.parse("crmd", online, "use online or offline"), findings) == Some(true),
        join: tolerate(element.keyword("join"), findings),
        expected: tolerate(element.keyword("expected"), findings),
        ..NodeState::default()
    }
}

fn collect_attributes(element: &Element, attributes: &mut BTreeMap<String, String>) {
    if let ("nvpair", Some(name), Some(value)) = (element.name, element.get("name"), element.get("value")) {
        attributes.entry(name.to_string()).or_insert_with(|| value.to_string());
    }
    element.children.iter().for_each(|child| collect_attributes(child, attributes));
}

/// The names end in `RESOURCE` or `RESOURCE#TASK_INTERVAL`.
fn extract_fail_counts(attributes: &mut BTreeMap<String, String>) -> Vec<FailCount> {
    let mut counts: BTreeMap<(String, Option<(Task, Millis)>), (Score, _)> = BTreeMap::new();
    attributes.retain(|name, value| {
        let count = name.strip_prefix("fail-count-");
        let Some(subject) = count.or(name.strip_prefix("last-failure-")) else { return true };
        let operation = |text: &str| {
            let (task, interval) = text.rsplit_once('_')?;
            Some((Task::from_name(task), Millis(interval.parse().ok()?)))
        };
        let key = match subject.split_once('#').map(|(resource, rest)| (resource, operation(rest))) {
            None => (subject.to_string(), None),
            Some((resource, Some(operation))) => (resource.to_string(), Some(operation)),
            Some((_, None)) => return true,
        };
        let entry = counts.entry(key).or_default();
        match count {
            Some(_) => entry.0 = Score::parse_lossy(value),
            None => entry.1 = epoch_seconds(value),
        }
        false
    });
    let fail_count =
        |((resource, operation), (count, last_failure))| FailCount { resource, operation, count, last_failure };
    counts.into_iter().map(fail_count).collect()
}
