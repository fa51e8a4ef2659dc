//! Reads `<configuration>`: its options, nodes, fencing topology, tags and alerts.

use super::attribute_sets::{self, extract, read_node_attributes, read_utilization};
use super::context::{Context, Schema, children, referable_id};
use super::{constraints, resources};
use crate::diagnostic::{Result, Severity, excerpt};
use crate::limits::{self, MAX_ID_BYTES, MAX_NODES};
use crate::options::{MOVED_TO_OPERATION_DEFAULTS, MOVED_TO_RESOURCE_DEFAULTS, Scope};
use crate::pattern;
use crate::xml::Element;
use ha_policy::model::{
    AgentClass, Alert, AlertFilter, AttributeSet, Configuration, FencingLevel, FencingTarget, Node, Recipient, Tag,
};
use std::collections::HashSet;

const SECTIONS: [&str; 10] = [
    "crm_config",
    "rsc_defaults",
    "op_defaults",
    "nodes",
    "resources",
    "constraints",
    "fencing-topology",
    "tags",
    "alerts",
    "acls",
];

pub fn read<'t>(context: &mut Context<'t>, tree: &'t Element<'t>) -> Result<Configuration> {
    context.check(tree, &[], &SECTIONS)?;
    if let Some(second) = SECTIONS.iter().find_map(|name| children(tree, name).nth(1)) {
        return Err(second.problem("this section occurs twice", "merge the two"));
    }
    let section = |name| children(tree, name).next();
    if let Some(acl) = section("acls").and_then(|acls| acls.children.first()) {
        return Err(acl.unsupported("access control lists", "remove the contents of <acls>"));
    }
    let mut options = |name, set: &'static str, scope| -> Result<Vec<AttributeSet>> {
        let Some(section) = section(name) else { return Ok(Vec::new()) };
        context.check(section, &[], &[set])?;
        attribute_sets::read(context, section, set, scope)
    };
    let mut all = Configuration {
        properties: options("crm_config", "cluster_property_set", Scope::Cluster)?,
        resource_defaults: options("rsc_defaults", "meta_attributes", Scope::Resource)?,
        operation_defaults: options("op_defaults", "meta_attributes", Scope::Operation)?,
        ..Configuration::default()
    };
    all.resource_defaults.extend(extract(&mut all.properties, &MOVED_TO_RESOURCE_DEFAULTS));
    all.operation_defaults.extend(extract(&mut all.properties, &MOVED_TO_OPERATION_DEFAULTS));
    if matches!(context.schema, Schema::Major(1 | 2)) {
        all.resource_defaults.extend(extract(&mut all.operation_defaults, &[("requires", "requires")]));
    }
    if let Some(section) = section("nodes") {
        all.nodes = read_nodes(context, section)?;
    }
    if let Some(section) = section("resources") {
        resources::Resources { templates: all.templates, resources: all.resources } =
            resources::read(context, section)?;
        limits::check(&all).map_err(|(cause, remedy)| section.problem(cause, remedy))?;
    }
    if let Some(section) = section("tags") {
        all.tags = read_tags(context, section, &all)?;
    }
    if let Some(section) = section("constraints") {
        constraints::Constraints { locations: all.locations, colocations: all.colocations, orders: all.orders } =
            constraints::read(context, section, &all)?;
        limits::check(&all).map_err(|(cause, remedy)| section.problem(cause, remedy))?;
    }
    if let Some(section) = section("fencing-topology") {
        all.fencing_levels = read_fencing_levels(context, section, &all)?;
        pattern::match_fencing_patterns(&mut all);
    }
    if let Some(section) = section("alerts") {
        context.check(section, &[], &["alert"])?;
        all.alerts = section.children.iter().map(|alert| read_alert(context, alert)).collect::<Result<_>>()?;
    }
    Ok(all)
}

fn read_nodes<'t>(context: &mut Context<'t>, section: &'t Element<'t>) -> Result<Vec<Node>> {
    context.check(section, &[], &["node"])?;
    if let Some(element) = section.children.get(MAX_NODES) {
        return Err(element.problem(format!("there are more than {MAX_NODES} nodes"), "split the cluster"));
    }
    let mut nodes: Vec<Node> = Vec::new();
    for element in &section.children {
        context.check(element, &["uname", "type", "score"], &["instance_attributes", "utilization"])?;
        if element.get("type") == Some("remote") {
            return Err(element.unsupported("remote nodes", "make the host a cluster node, or remove it"));
        }
        let (id, name) = (element.require("id")?, element.require("uname")?);
        if name.len() > MAX_ID_BYTES {
            return Err(element.problem(format!("the name is longer than {MAX_ID_BYTES} bytes"), "shorten it"));
        }
        if let Some(other) = nodes.iter().find(|node| node.id == id || node.name.eq_ignore_ascii_case(name)) {
            let cause = format!("node `{}` has the same ID or name, so this one is left out", other.name);
            context.findings.add(Severity::Error, element.problem(cause, "remove one of them"));
            continue;
        }
        nodes.push(Node {
            kind: element.keyword("type")?.unwrap_or_default(),
            description: element.string("description"),
            score: element.score()?,
            attributes: read_node_attributes(context, element)?,
            utilization: read_utilization(context, element)?,
            ..Node::new(id, name)
        });
    }
    Ok(nodes)
}

fn read_tags(context: &mut Context, section: &Element, configuration: &Configuration) -> Result<Vec<Tag>> {
    context.check(section, &[], &["tag"])?;
    let templates = configuration.templates.iter().map(|template| template.id.as_str());
    let mut taken: HashSet<&str> = configuration.resources.iter().flat_map(|r| r.ids()).chain(templates).collect();
    let mut tags = Vec::new();
    for element in &section.children {
        context.check(element, &[], &["obj_ref"])?;
        let mut tag = Tag { id: referable_id(element)?, members: Vec::new() };
        if !taken.insert(element.require("id")?) {
            return Err(element.problem("a resource or another tag has this ID", "rename one of them"));
        }
        if element.children.is_empty() {
            return Err(element.problem("the tag is empty", "add an <obj_ref>"));
        }
        let mut members = HashSet::new();
        for member in &element.children {
            let id = member.require("id")?;
            if !context.has_id(id) && configuration.nodes.iter().all(|node| node.id != id) {
                context.findings.add(Severity::Note, member.problem("nothing has this ID", "correct or remove it"));
            }
            if members.insert(id) {
                tag.members.push(id.to_string());
            }
        }
        tags.push(tag);
    }
    Ok(tags)
}

fn read_fencing_levels(context: &mut Context, section: &Element, all: &Configuration) -> Result<Vec<FencingLevel>> {
    context.check(section, &[], &["fencing-level"])?;
    let devices = all.primitives().filter(|primitive| primitive.agent.class == AgentClass::Stonith);
    let known: HashSet<&str> = devices.map(|device| device.id.as_str()).chain(["watchdog"]).collect();
    let mut levels = Vec::new();
    for element in &section.children {
        let attributes = ["target", "target-pattern", "target-attribute", "target-value", "index", "devices"];
        context.check(element, &attributes, &[])?;
        let target = if let Some(pattern) = element.string("target-pattern") {
            context.count_pattern(element)?;
            if let Err(cause) = pattern::compile(&pattern) {
                let problem = element.invalid("target-pattern", &pattern, format!("correct it: {cause}"));
                context.findings.add(Severity::Error, problem);
            }
            FencingTarget::Pattern { pattern, nodes: Vec::new() }
        } else if let Some(name) = element.string("target-attribute") {
            FencingTarget::Attribute { name, value: element.require("target-value")?.to_string() }
        } else {
            let name = element.require("target")?;
            let node = all.nodes.iter().find(|node| node.name.eq_ignore_ascii_case(name));
            // A file without nodes gets them when they join.
            if node.is_none() && !all.nodes.is_empty() {
                let cause = format!("there is no node `{}`", excerpt(name));
                context.findings.add(Severity::Note, element.problem(cause, "name a node from <nodes>"));
            }
            FencingTarget::Node(node.map_or(name, |node| &node.name).to_string())
        };
        let index = element.parse("index", |text| text.trim().parse().ok().filter(|index| *index > 0), "use 1 to 9")?;
        let list = element.require("devices")?;
        let devices: Vec<String> = list.split([',', ' ']).filter(|id| !id.is_empty()).map(str::to_string).collect();
        if devices.is_empty() {
            return Err(element.invalid("devices", list, "list the IDs of fence devices, separated by commas"));
        }
        for device in devices.iter().filter(|device| !known.contains(device.as_str())) {
            let cause = format!("there is no fence device `{}`", excerpt(device));
            context.findings.add(Severity::Note, element.problem(cause, "name a primitive of class stonith"));
        }
        levels.push(FencingLevel {
            id: element.id(),
            target,
            index: index.ok_or_else(|| element.missing("index"))?,
            devices,
        });
    }
    Ok(levels)
}

fn read_alert<'t>(context: &mut Context<'t>, element: &'t Element<'t>) -> Result<Alert> {
    context.check(element, &["path"], &["recipient", "select", "meta_attributes", "instance_attributes"])?;
    let mut recipients = Vec::new();
    for recipient in children(element, "recipient") {
        context.check(recipient, &["value"], &["meta_attributes", "instance_attributes"])?;
        recipients.push(Recipient {
            id: recipient.id(),
            description: recipient.string("description"),
            value: recipient.string("value").ok_or_else(|| recipient.missing("value"))?,
            meta: attribute_sets::read(context, recipient, "meta_attributes", Scope::Opaque)?,
            parameters: attribute_sets::read(context, recipient, "instance_attributes", Scope::Opaque)?,
        });
    }
    Ok(Alert {
        id: element.id(),
        description: element.string("description"),
        path: element.require("path")?.to_string(),
        meta: attribute_sets::read(context, element, "meta_attributes", Scope::Opaque)?,
        parameters: attribute_sets::read(context, element, "instance_attributes", Scope::Opaque)?,
        filter: children(element, "select").next().map(|select| read_alert_filter(context, select)).transpose()?,
        recipients,
    })
}

fn read_alert_filter<'t>(context: &mut Context<'t>, element: &'t Element<'t>) -> Result<AlertFilter> {
    context.check(element, &[], &["select_nodes", "select_fencing", "select_resources", "select_attributes"])?;
    let has = |name| children(element, name).next().is_some();
    let names = |list: &Element| list.children.iter().map(|item| item.require("name").map(str::to_string)).collect();
    Ok(AlertFilter {
        nodes: has("select_nodes"),
        fencing: has("select_fencing"),
        resources: has("select_resources"),
        attributes: children(element, "select_attributes").next().map(names).transpose()?,
    })
}
