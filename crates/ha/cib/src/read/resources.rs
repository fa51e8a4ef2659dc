//! Reads templates, primitives, groups, clones and their operations.

use super::attribute_sets::{extract, read_meta_and_parameters, read_utilization};
use super::context::{Context, Schema, children, referable_id};
use crate::diagnostic::{Result, Severity, closest, excerpt};
use crate::options::Scope;
use crate::xml::Element;
use ha_policy::model::{
    Agent, AgentClass, AttributeSet, CloneSet, Cloned, Group, Millis, OnFail, Operation, Primitive, Resource, Task,
    first_value, set_value,
};
use std::collections::{BTreeSet, HashSet};

/// Options that Heartbeat accepts as attributes of the resource's element.
const INLINE_OPTIONS: [&str; 12] = [
    "is-managed",
    "target-role",
    "priority",
    "resource-stickiness",
    "resource-failure-stickiness",
    "multiple-active",
    "restart-type",
    "ordered",
    "collocated",
    "notify",
    "globally-unique",
    "interleave",
];

const STANDARD_OPERATIONS: [&str; 9] =
    ["start", "stop", "monitor", "promote", "demote", "migrate_to", "migrate_from", "notify", "reload"];

pub struct Resources {
    pub templates: Vec<Primitive>,
    pub resources: Vec<Resource>,
}

struct ResourceReader<'c, 't> {
    context: &'c mut Context<'t>,
    ids: HashSet<String>,
}

pub fn read<'t>(context: &mut Context<'t>, section: &'t Element<'t>) -> Result<Resources> {
    if let Some(bundle) = children(section, "bundle").next() {
        return Err(bundle.unsupported("bundles", "run the container as a primitive, such as ocf:heartbeat:podman"));
    }
    context.check(section, &[], &["primitive", "group", "clone", "template", "master", "master_slave"])?;
    let mut reader = ResourceReader { context, ids: HashSet::new() };
    let mut all = Resources { templates: Vec::new(), resources: Vec::new() };
    for element in &section.children {
        match element.name {
            "template" => all.templates.push(reader.primitive(element)?),
            "primitive" => all.resources.push(Resource::Primitive(reader.primitive(element)?)),
            "group" => all.resources.extend(reader.group(element)?.map(Resource::Group)),
            _ => all.resources.extend(reader.clone_set(element)?.map(Resource::Clone)),
        }
    }
    Ok(all)
}

impl<'t> ResourceReader<'_, 't> {
    fn unique_id(&mut self, element: &Element) -> Result<String> {
        let id = referable_id(element)?;
        match self.ids.insert(id.clone()) {
            true => Ok(id),
            false => Err(element.problem("another resource has this ID", "rename one of them")),
        }
    }

    fn primitive(&mut self, element: &'t Element<'t>) -> Result<Primitive> {
        let attributes = [&["class", "provider", "type", "template"][..], &INLINE_OPTIONS[..7]].concat();
        let sets = ["instance_attributes", "meta_attributes", "operations", "utilization"];
        self.context.check(element, &attributes, &sets)?;
        let id = self.unique_id(element)?;
        let template = element.string("template").filter(|_| element.name == "primitive");
        let agent = match &template {
            None => read_agent(element, self.context.schema)?,
            Some(name) => {
                let template = self.context.find("template", name).ok_or_else(|| {
                    element.problem(format!("there is no template `{}`", excerpt(name)), "correct the name or add it")
                })?;
                self.context.charge(element, template, 1)?;
                read_agent(template, self.context.schema)?
            }
        };
        let (meta, parameters) = read_meta_and_parameters(self.context, element, Scope::Resource, &INLINE_OPTIONS)?;
        let mut primitive = Primitive {
            description: element.string("description"),
            template,
            meta,
            parameters,
            utilization: read_utilization(self.context, element)?,
            ..Primitive::new(id, agent)
        };
        self.operations(element, &mut primitive)?;
        Ok(primitive)
    }

    fn operations(&mut self, parent: &'t Element<'t>, primitive: &mut Primitive) -> Result<()> {
        let mut seen = BTreeSet::new();
        for list in children(parent, "operations") {
            let list = self.context.resolve(list)?;
            self.context.check(list, &[], &["op"])?;
            for element in &list.children {
                let mut operation = read_operation(self.context, element)?;
                // `requires` was an option of the start operation before it became one of the resource.
                let requires = extract(&mut operation.meta, &[("requires", "requires")]);
                if !requires.is_empty() {
                    operation.meta.retain(|set| !set.attributes.is_empty());
                }
                if matches!(operation.task, Task::Start | Task::Promote) {
                    primitive.meta.extend(requires);
                }
                if operation.interval != Millis::ZERO {
                    self.check_recurring(
                        element,
                        &operation,
                        seen.insert((operation.task.clone(), operation.interval)),
                    );
                }
                primitive.operations.push(operation);
            }
        }
        Ok(())
    }

    fn check_recurring(&mut self, element: &Element, operation: &Operation, is_first: bool) {
        let problem = if matches!(operation.task, Task::Start | Task::Stop | Task::Promote | Task::Demote) {
            element.problem(format!("a {} operation cannot recur", operation.task), "set interval=\"0\"")
        } else if !is_first {
            element.problem("another operation has the same name and interval", "give each its own interval")
        } else {
            return;
        };
        self.context.findings.add(Severity::Error, problem);
    }

    fn group(&mut self, element: &'t Element<'t>) -> Result<Option<Group>> {
        self.context.check(element, &INLINE_OPTIONS[..9], &["primitive", "instance_attributes", "meta_attributes"])?;
        let id = self.unique_id(element)?;
        let (meta, parameters) = read_meta_and_parameters(self.context, element, Scope::Resource, &INLINE_OPTIONS)?;
        let members =
            children(element, "primitive").map(|member| self.primitive(member)).collect::<Result<Vec<_>>>()?;
        if members.is_empty() {
            let problem =
                element.problem("the group is empty and is left out", "add a <primitive> or remove the group");
            self.context.findings.add(Severity::Warning, problem);
            return Ok(None);
        }
        Ok(Some(Group { id, description: element.string("description"), meta, parameters, members }))
    }

    fn clone_set(&mut self, element: &'t Element<'t>) -> Result<Option<CloneSet>> {
        self.context.check(
            element,
            &INLINE_OPTIONS,
            &["primitive", "group", "instance_attributes", "meta_attributes"],
        )?;
        let id = self.unique_id(element)?;
        let (mut meta, parameters) = read_meta_and_parameters(self.context, element, Scope::Resource, &INLINE_OPTIONS)?;
        if element.name != "clone" {
            set_value(&mut meta, "promotable", "true");
        }
        if self.context.schema == Schema::Major(4) {
            make_uniqueness_explicit(&mut meta);
        }
        let mut inner = element.children.iter().filter(|child| matches!(child.name, "primitive" | "group"));
        let child = match (inner.next(), inner.next()) {
            (Some(child), None) if child.name == "group" => self.group(child)?.map(Cloned::Group),
            (Some(child), None) => Some(Cloned::Primitive(self.primitive(child)?)),
            _ => {
                let remedy = "put exactly one <primitive> or <group> in it";
                return Err(element.problem("a clone has one resource", remedy));
            }
        };
        Ok(child.map(|child| CloneSet { id, description: element.string("description"), meta, parameters, child }))
    }
}

/// Since Pacemaker 3.0, a clone with several instances per node is unique unless it says otherwise.
fn make_uniqueness_explicit(meta: &mut Vec<AttributeSet>) {
    let per_node = first_value(meta, "clone-node-max").and_then(|value| value.parse::<u64>().ok());
    if per_node > Some(1) && meta.iter().all(|set| set.get("globally-unique").is_none()) {
        set_value(meta, "globally-unique", "true");
    }
}

fn read_agent(element: &Element, schema: Schema) -> Result<Agent> {
    let class = element.keyword("class")?.ok_or_else(|| element.missing("class"))?;
    let provider = match class {
        AgentClass::Ocf if schema == Schema::Unnamed && element.get("provider").is_none() => Some("heartbeat"),
        AgentClass::Ocf => Some(element.require("provider")?),
        _ => None,
    };
    let kind = element.require("type")?;
    if provider == Some("pacemaker") && kind == "remote" {
        return Err(element.unsupported("remote nodes", "make the host a cluster node"));
    }
    Ok(Agent { class, provider: provider.map(str::to_string), kind: kind.to_string() })
}

fn read_operation<'t>(context: &mut Context<'t>, element: &'t Element<'t>) -> Result<Operation> {
    let timing = ["name", "interval", "timeout", "start-delay", "interval-origin"];
    let options = ["role", "on-fail", "enabled", "disabled", "record-pending", "requires", "prereq"];
    context.check(element, &[&timing[..], &options].concat(), &["instance_attributes", "meta_attributes"])?;
    let on_fail = element.keyword("on-fail")?;
    if on_fail == Some(OnFail::RestartContainer) {
        let cause = "the resource has no container, so `restart-container` has no effect";
        context.findings.add(Severity::Note, element.problem(cause, "remove `on-fail`"));
    }
    let (meta, parameters) = read_meta_and_parameters(context, element, Scope::Operation, &["requires", "prereq"])?;
    let task = Task::from_name(element.require("name")?);
    // An agent may have operations of its own, so only a name that resembles a standard one is suspect.
    if let Task::Other(name) = &task
        && let Some(standard) = closest(name, STANDARD_OPERATIONS)
    {
        let cause = format!("`{}` is not a standard operation", excerpt(name));
        context.findings.add(Severity::Note, element.problem(cause, format!("did you mean `{standard}`?")));
    }
    let start_delay = context.tolerate(element.duration("start-delay"));
    Ok(Operation {
        id: element.id(),
        description: element.string("description"),
        task,
        interval: context.tolerate(element.duration("interval")).unwrap_or_default(),
        timeout: context.tolerate(element.duration("timeout")),
        role: element.keyword("role")?,
        on_fail,
        enabled: element.boolean("enabled")?.or(element.boolean("disabled")?.map(|disabled| !disabled)),
        record_pending: element.boolean("record-pending")?,
        start_delay,
        interval_origin: context.tolerate(element.date("interval-origin")).filter(|_| start_delay.is_none()),
        meta,
        parameters,
    })
}
