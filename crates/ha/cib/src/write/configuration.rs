//! Writes `<configuration>`.

use super::constraints;
use super::output::Output;
use super::rules::write_sets;
use ha_policy::model::{
    Agent, Alert, AttributeSet, Cloned, Configuration, FencingLevel, FencingTarget, Group, Node, NodeKind, Operation,
    Primitive, Resource,
};

pub fn write(out: &mut Output, configuration: &Configuration) {
    out.open("configuration");
    write_sets(out.open("crm_config"), "cluster_property_set", &configuration.properties);
    out.close();
    out.open("nodes");
    configuration.nodes.iter().for_each(|node| write_node(out, node));
    out.close();
    out.open("resources");
    configuration.templates.iter().for_each(|template| write_primitive(out, "template", template));
    configuration.resources.iter().for_each(|resource| write_resource(out, resource));
    out.close();
    constraints::write(out, configuration);
    write_list(out, "fencing-topology", &configuration.fencing_levels, write_fencing_level);
    let write_defaults = |out: &mut Output, set| write_sets(out, "meta_attributes", std::slice::from_ref(set));
    write_list(out, "rsc_defaults", &configuration.resource_defaults, write_defaults);
    write_list(out, "op_defaults", &configuration.operation_defaults, write_defaults);
    write_list(out, "tags", &configuration.tags, |out, tag| {
        out.open("tag").fixed_id(&tag.id);
        tag.members.iter().for_each(|member| out.open("obj_ref").attribute("id", member).close());
        out.close();
    });
    write_list(out, "alerts", &configuration.alerts, write_alert);
    out.close();
}

/// Writes nothing for an empty list.
fn write_list<'a, T>(out: &mut Output, name: &'static str, items: &'a [T], write: impl Fn(&mut Output, &'a T)) {
    if !items.is_empty() {
        out.open(name);
        items.iter().for_each(|item| write(out, item));
        out.close();
    }
}

fn write_node(out: &mut Output, node: &Node) {
    out.open("node").fixed_id(&node.id).attribute("uname", &node.name);
    out.optional("type", Some(node.kind).filter(|kind| *kind != NodeKind::Member));
    out.optional("description", node.description.as_ref()).optional("score", node.score);
    write_sets(out, "instance_attributes", &node.attributes);
    write_sets(out, "utilization", &node.utilization);
    out.close();
}

/// Ends the start tag.
fn write_options(out: &mut Output, description: &Option<String>, meta: &[AttributeSet], parameters: &[AttributeSet]) {
    out.optional("description", description.as_ref());
    write_sets(out, "meta_attributes", meta);
    write_sets(out, "instance_attributes", parameters);
}

fn write_resource(out: &mut Output, resource: &Resource) {
    match resource {
        Resource::Primitive(primitive) => write_primitive(out, "primitive", primitive),
        Resource::Group(group) => write_group(out, group),
        Resource::Clone(clone) => {
            write_options(out.open("clone").fixed_id(&clone.id), &clone.description, &clone.meta, &clone.parameters);
            match &clone.child {
                Cloned::Primitive(primitive) => write_primitive(out, "primitive", primitive),
                Cloned::Group(group) => write_group(out, group),
            }
            out.close();
        }
    }
}

fn write_group(out: &mut Output, group: &Group) {
    write_options(out.open("group").fixed_id(&group.id), &group.description, &group.meta, &group.parameters);
    group.members.iter().for_each(|member| write_primitive(out, "primitive", member));
    out.close();
}

pub fn write_agent<'o>(out: &'o mut Output, agent: &Agent) -> &'o mut Output {
    out.attribute("class", agent.class).optional("provider", agent.provider.as_ref()).attribute("type", &agent.kind)
}

fn write_primitive(out: &mut Output, name: &'static str, primitive: &Primitive) {
    out.open(name).fixed_id(&primitive.id);
    match &primitive.template {
        Some(template) => out.attribute("template", template),
        None => write_agent(out, &primitive.agent),
    };
    write_options(out, &primitive.description, &primitive.meta, &primitive.parameters);
    write_list(out, "operations", &primitive.operations, write_operation);
    write_sets(out, "utilization", &primitive.utilization);
    out.close();
}

fn write_operation(out: &mut Output, operation: &Operation) {
    out.open("op")
        .id(&operation.id)
        .attribute("name", &operation.task)
        .attribute("interval", operation.interval)
        .optional("timeout", operation.timeout)
        .optional("role", operation.role)
        .optional("on-fail", operation.on_fail)
        .optional("enabled", operation.enabled)
        .optional("record-pending", operation.record_pending)
        .optional("start-delay", operation.start_delay)
        .optional("interval-origin", operation.interval_origin);
    write_options(out, &operation.description, &operation.meta, &operation.parameters);
    out.close();
}

fn write_fencing_level(out: &mut Output, level: &FencingLevel) {
    out.open("fencing-level").id(&level.id);
    match &level.target {
        FencingTarget::Node(name) => out.attribute("target", name),
        FencingTarget::Pattern { pattern, .. } => out.attribute("target-pattern", pattern),
        FencingTarget::Attribute { name, value } => {
            out.attribute("target-attribute", name).attribute("target-value", value)
        }
    };
    out.attribute("index", level.index).attribute("devices", level.devices.join(",")).close();
}

fn write_alert(out: &mut Output, alert: &Alert) {
    out.open("alert").id(&alert.id).attribute("path", &alert.path);
    write_options(out, &alert.description, &alert.meta, &alert.parameters);
    if let Some(filter) = &alert.filter {
        out.open("select");
        if let Some(names) = &filter.attributes {
            out.open("select_attributes");
            names.iter().for_each(|name| out.open("attribute").id("").attribute("name", name).close());
            out.close();
        }
        let kinds = [
            ("select_fencing", filter.fencing),
            ("select_nodes", filter.nodes),
            ("select_resources", filter.resources),
        ];
        kinds.into_iter().filter(|(_, selected)| *selected).for_each(|(name, _)| out.open(name).close());
        out.close();
    }
    for recipient in &alert.recipients {
        out.open("recipient").id(&recipient.id).attribute("value", &recipient.value);
        write_options(out, &recipient.description, &recipient.meta, &recipient.parameters);
        out.close();
    }
    out.close();
}
