//! Writes `<status>`.

use super::FEATURE_SET;
use super::configuration::write_agent;
use super::output::Output;
use ha_policy::model::{
    Configuration, Millis, NodeState, OperationRecord, PartialDigest, Probed, ResourceHistory, Score, State, Task,
    Timestamp, TransitionKey,
};
use std::collections::{BTreeMap, HashSet};

pub fn write(out: &mut Output, configuration: &Configuration, state: &State) {
    out.open("status");
    for node in &state.nodes {
        let id = configuration.node(&node.name).map_or(&node.name, |configured| &configured.id);
        out.open("node_state")
            .attribute("id", id)
            .attribute("uname", &node.name)
            .optional("in_ccm", node.member)
            .attribute("crmd", if node.controller_online { "online" } else { "offline" })
            .optional("join", node.join)
            .optional("expected", node.expected);
        write_attributes(out, id, node);
        write_histories(out, id, node, configuration);
        out.close();
    }
    out.close();
}

fn write_attributes(out: &mut Output, id: &str, node: &NodeState) {
    let mut pairs: Vec<(String, String)> = node.attributes.clone().into_iter().collect();
    let mut counts: BTreeMap<String, (Score, Option<Timestamp>)> = BTreeMap::new();
    for failure in &node.fail_counts {
        // The current format has no count for a resource as a whole, so an old one is attributed to its probe.
        let (task, interval) = failure.operation.clone().unwrap_or((Task::Monitor, Millis::ZERO));
        let sum = counts.entry(format!("{}#{task}_{}", failure.resource, interval.0)).or_default();
        *sum = (sum.0 + failure.count, sum.1.max(failure.last_failure));
    }
    for (subject, (count, last_failure)) in counts {
        pairs.push((format!("fail-count-{subject}"), count.to_string()));
        pairs.extend(last_failure.map(|time| (format!("last-failure-{subject}"), time.0.to_string())));
    }
    if pairs.is_empty() {
        return;
    }
    out.open("transient_attributes").attribute("id", id).open("instance_attributes").id(&format!("status-{id}"));
    for (name, value) in pairs {
        out.open("nvpair").id(&format!("status-{id}-{name}")).attribute("name", name).attribute("value", value).close();
    }
    out.close();
    out.close();
}

fn write_histories(out: &mut Output, id: &str, node: &NodeState, configuration: &Configuration) {
    if node.resources.is_empty() && node.probed == Probed::None {
        return;
    }
    out.open("lrm").attribute("id", id).open("lrm_resources");
    node.resources.iter().for_each(|history| write_history(out, history, &node.name));
    let recorded: HashSet<&str> = node.resources.iter().map(|history| history.id.as_str()).collect();
    for primitive in configuration.uncloned_primitives() {
        if node.probed.covers(&primitive.id) && !recorded.contains(primitive.id.as_str()) {
            write_history(out, &ResourceHistory::clean_probe(primitive), &node.name);
        }
    }
    out.close();
    out.close();
}

fn write_history(out: &mut Output, history: &ResourceHistory, node: &str) {
    write_agent(out.open("lrm_resource").attribute("id", &history.id), &history.agent);
    history.operations.iter().for_each(|record| write_record(out, &history.id, record, node));
    out.close();
}

fn write_record(out: &mut Output, resource: &str, record: &OperationRecord, node: &str) {
    let (status, code) = (record.status as i32, record.return_code.0);
    let key = record.transition.map(transition_key);
    out.open("lrm_rsc_op")
        .attribute("id", &record.id)
        .attribute("operation_key", format_args!("{resource}_{}_{}", record.task, record.interval.0))
        .attribute("operation", &record.task)
        .attribute("crm_feature_set", FEATURE_SET)
        .optional("transition-key", key.as_ref())
        .optional("transition-magic", key.as_ref().map(|key| format!("{status}:{code};{key}")))
        .optional("exit-reason", record.exit_reason.as_ref())
        .attribute("on_node", node)
        .attribute("call-id", record.call_id)
        .attribute("rc-code", code)
        .attribute("op-status", status)
        .attribute("interval", record.interval.0)
        .optional("last-rc-change", record.changed_at.map(|time| time.0))
        .optional("op-digest", record.digest)
        .optional("migrate_source", record.migrate_source.as_ref())
        .optional("migrate_target", record.migrate_target.as_ref());
    write_partial_digest(out, "op-restart-digest", "op-force-restart", &record.restart_digest);
    write_partial_digest(out, "op-secure-digest", "op-secure-params", &record.secure_digest);
    out.close();
}

fn write_partial_digest(out: &mut Output, digest: &str, list: &str, partial: &Option<Box<PartialDigest>>) {
    if let Some(partial) = partial {
        // Pacemaker looks for each name with a space on either side.
        out.optional(list, partial.parameters.as_ref().map(|names| format!(" {} ", names.join(" "))));
        out.attribute(digest, partial.digest);
    }
}

fn transition_key(TransitionKey { action, transition, expected, controller }: TransitionKey) -> String {
    let hex = format!("{controller:032x}");
    let uuid = [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-");
    format!("{action}:{transition}:{}:{uuid}", expected.0)
}
