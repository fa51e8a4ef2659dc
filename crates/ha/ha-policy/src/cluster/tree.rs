//! The resources as a forest in which each clone instance is a subtree, with their meta attributes resolved.

use super::nodes::Node;
use super::options::Options;
use super::rules::{Scope, Values, leading_integer};
use crate::ids::{Id, IdVec, ResourceId};
use crate::model::value::parse_bool;
use crate::model::{
    self, Agent, AgentClass, AttributeSet, CloneSet, Cloned, Configuration, Group, Keyword, Millis, Primitive, Role,
    Score,
};
use crate::plan::Warning;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Index;

/// The most instances of one clone, unless the cluster has more nodes. Each instance costs time and memory.
const MAX_INSTANCES: u32 = 1024;

pub struct Resource<'a> {
    /// The ID in the configuration, which the instances of a clone share.
    pub name: &'a str,
    pub kind: Kind<'a>,
    pub parent: Option<ResourceId>,
    /// The outermost ancestor, or the resource itself.
    pub top: ResourceId,
    pub children: Vec<ResourceId>,
    /// The number of the clone instance that the resource is, or is a member of.
    pub number: Option<u32>,
    /// False within an anonymous clone.
    pub unique: bool,
    pub orphan: bool,
    pub meta: Meta,
    meta_sets: &'a [AttributeSet],
    parameter_sets: &'a [AttributeSet],
}

#[derive(Clone, Copy)]
pub enum Kind<'a> {
    /// An orphan has no definition.
    Primitive {
        agent: &'a Agent,
        definition: Option<&'a Primitive>,
    },
    Group {
        ordered: bool,
        colocated: bool,
    },
    Clone(CloneOptions<'a>),
}

#[derive(Clone, Copy)]
pub struct CloneOptions<'a> {
    child: &'a Cloned,
    pub max: u32,
    pub node_max: u32,
    pub min: u32,
    pub ordered: bool,
    pub interleave: bool,
    pub notify: bool,
    pub promotable: bool,
    pub promoted_max: u32,
    pub promoted_node_max: u32,
}

/// What must hold before a resource may start. Each value includes those before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Requires {
    Nothing,
    Quorum,
    Fencing,
    Unfencing,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum MultipleActive {
    StopStart,
    StopOnly,
    StopUnexpected,
    Block,
}

#[derive(Clone, Copy)]
pub struct Meta {
    pub priority: Score,
    pub stickiness: Score,
    pub critical: bool,
    /// The highest role that `target-role` allows, if it sets a limit.
    pub role_limit: Option<Role>,
    pub managed: bool,
    pub maintenance: bool,
    pub requires: Requires,
    pub provides_unfencing: bool,
    /// `None` if failures never ban the resource.
    pub migration_threshold: Option<Score>,
    /// In seconds.
    pub failure_timeout: Option<i64>,
    pub multiple_active: MultipleActive,
    pub allow_migrate: bool,
    pub allow_unhealthy_nodes: bool,
    /// Whether the resource restarts with one that it is only optionally ordered after (`restart-type=restart`).
    pub restarts_with_first: bool,
}

impl<'a> Resource<'a> {
    pub fn agent(&self) -> Option<&'a Agent> {
        match self.kind {
            Kind::Primitive { agent, .. } => Some(agent),
            _ => None,
        }
    }

    pub fn definition(&self) -> Option<&'a Primitive> {
        match self.kind {
            Kind::Primitive { definition, .. } => definition,
            _ => None,
        }
    }

    pub fn as_clone(&self) -> Option<&CloneOptions<'a>> {
        match &self.kind {
            Kind::Clone(options) => Some(options),
            _ => None,
        }
    }

    pub fn is_primitive(&self) -> bool {
        matches!(self.kind, Kind::Primitive { .. })
    }

    pub fn is_group(&self) -> bool {
        matches!(self.kind, Kind::Group { .. })
    }

    pub fn is_clone(&self) -> bool {
        matches!(self.kind, Kind::Clone(_))
    }

    pub fn is_promotable(&self) -> bool {
        self.as_clone().is_some_and(|clone| clone.promotable)
    }

    pub fn is_fence_device(&self) -> bool {
        self.agent().is_some_and(|agent| agent.class == AgentClass::Stonith)
    }

    /// The name with the instance number, if there is one.
    pub fn label(&self) -> String {
        self.number.map_or_else(|| self.name.to_string(), |number| format!("{}:{number}", self.name))
    }
}

pub struct Tree<'a> {
    pub all: IdVec<ResourceId, Resource<'a>>,
    /// The top-level resources by falling priority and then in configuration order, followed by the orphans.
    pub roots: Vec<ResourceId>,
    /// Within a clone, a name leads to the first instance.
    by_name: BTreeMap<&'a str, ResourceId>,
    defaults: &'a [AttributeSet],
    /// Whether any resource provides or requires unfencing.
    pub unfencing: bool,
}

impl<'a> Index<ResourceId> for Tree<'a> {
    type Output = Resource<'a>;

    fn index(&self, id: ResourceId) -> &Resource<'a> {
        &self.all[id]
    }
}

impl<'a> Tree<'a> {
    pub fn new(
        config: &'a Configuration,
        nodes: usize,
        options: &Options,
        scope: Scope,
        warnings: &mut Vec<Warning>,
    ) -> Tree<'a> {
        let meta_sets = config.resources.iter().map(model::Resource::meta).chain(config.primitives().map(|p| &*p.meta));
        let unfencing = meta_sets.flatten().chain(&config.resource_defaults).any(|set| {
            ["provides", "requires"].iter().any(|name| set.get(name).is_some_and(|value| value == "unfencing"))
        });
        let mut tree = Tree {
            all: IdVec::default(),
            roots: Vec::new(),
            by_name: BTreeMap::new(),
            defaults: &config.resource_defaults,
            unfencing: unfencing && options.fencing,
        };
        let mut builder = Builder { tree: &mut tree, options, scope };
        for resource in &config.resources {
            match resource {
                model::Resource::Primitive(primitive) => _ = builder.primitive(primitive, None),
                model::Resource::Group(group) => _ = builder.group(group, None),
                model::Resource::Clone(clone) => builder.clone_set(clone, nodes as u32, warnings),
            }
        }
        let all = &tree.all;
        tree.roots.sort_by_key(|&root| Reverse(all[root].meta.priority));
        tree
    }

    pub fn find(&self, name: &str) -> Option<ResourceId> {
        self.by_name.get(name).copied()
    }

    /// The resource that a constraint means by this name. Anything within a clone stands for the clone.
    pub fn find_for_constraint(&self, name: &str) -> Option<ResourceId> {
        let id = self.find(name).filter(|&id| self[id].number.is_some() || !self[id].orphan)?;
        Some(if self[id].number.is_some() { self[id].top } else { id })
    }

    /// The resource itself and everything in it, parents first.
    pub fn subtree(&self, id: ResourceId) -> impl Iterator<Item = ResourceId> {
        let below = |&child: &ResourceId| std::iter::once(child).chain(self[child].children.iter().copied());
        std::iter::once(id).chain(self[id].children.iter().flat_map(below))
    }

    pub fn primitives(&self, id: ResourceId) -> impl Iterator<Item = ResourceId> {
        self.subtree(id).filter(|&id| self[id].is_primitive())
    }

    /// The resource itself, its parent and so on.
    pub fn lineage(&self, id: ResourceId) -> impl Iterator<Item = ResourceId> {
        std::iter::successors(Some(id), |&id| self[id].parent)
    }

    pub fn is_in_promotable(&self, id: ResourceId) -> bool {
        self[self[id].top].is_promotable()
    }

    /// The primitive that is to `instance` what `model` is to its own instance of the same clone.
    pub fn counterpart(&self, model: ResourceId, instance: ResourceId) -> ResourceId {
        let same_name = |&member: &ResourceId| self[member].name == self[model].name;
        self[instance].children.iter().copied().find(same_name).unwrap_or(instance)
    }

    pub fn meta_values(&self, id: ResourceId, scope: Scope) -> Values<'a> {
        self.inherited_meta(self[id].meta_sets, self[id].agent(), self[id].parent, scope)
    }

    fn inherited_meta(
        &self,
        own: &'a [AttributeSet],
        agent: Option<&Agent>,
        parent: Option<ResourceId>,
        scope: Scope,
    ) -> Values<'a> {
        let scope = Scope { agent, ..scope };
        let mut values = scope.values(own);
        for ancestor in parent.into_iter().flat_map(|parent| self.lineage(parent)) {
            scope.collect(self[ancestor].meta_sets, &mut values);
        }
        scope.collect(self.defaults, &mut values);
        values
    }

    /// The agent's parameters on a node, including those that the resource inherits.
    pub fn parameters(&self, id: ResourceId, node: &Node, scope: Scope) -> Values<'a> {
        let mut values = Values::new();
        for holder in self.lineage(id) {
            scope.on(node).collect(self[holder].parameter_sets, &mut values);
        }
        values
    }

    /// Adds a resource that only the history knows.
    pub fn add_orphan(&mut self, name: &'a str, agent: &'a Agent, options: &Options, scope: Scope) -> ResourceId {
        let mut builder = Builder { tree: self, options, scope };
        let id = builder.add(name, Kind::Primitive { agent, definition: None }, &[], &[], None).0;
        self.all[id].orphan = true;
        self.all[id].meta.managed &= options.stop_orphans;
        id
    }

    /// Adds an instance beyond `clone-max`, which must be stopped.
    pub fn add_orphan_instance(&mut self, clone: ResourceId, options: &Options, scope: Scope) -> ResourceId {
        let instance = Builder { tree: self, options, scope }.instance(clone);
        for id in Vec::from_iter(self.subtree(instance)) {
            self.all[id].orphan = true;
        }
        instance
    }
}

struct Builder<'b, 'a> {
    tree: &'b mut Tree<'a>,
    options: &'b Options<'b>,
    scope: Scope<'b>,
}

impl<'a> Builder<'_, 'a> {
    fn primitive(&mut self, primitive: &'a Primitive, parent: Option<ResourceId>) -> ResourceId {
        let kind = Kind::Primitive { agent: &primitive.agent, definition: Some(primitive) };
        self.add(&primitive.id, kind, &primitive.meta, &primitive.parameters, parent).0
    }

    fn group(&mut self, group: &'a Group, parent: Option<ResourceId>) -> ResourceId {
        let kind = Kind::Group { ordered: true, colocated: true };
        let (id, values) = self.add(&group.id, kind, &group.meta, &group.parameters, parent);
        // On a clone, `ordered` is about the instances.
        let own = self.scope.values(&group.meta);
        self.tree.all[id].kind =
            Kind::Group { ordered: flag(&own, "ordered", true), colocated: flag(&values, "collocated", true) };
        for member in &group.members {
            self.primitive(member, Some(id));
        }
        id
    }

    fn clone_set(&mut self, clone: &'a CloneSet, nodes: u32, warnings: &mut Vec<Warning>) {
        let values = self.tree.inherited_meta(&clone.meta, None, None, self.scope);
        let count = |name, default: u32| {
            let value = values.get(name).map(|text| Score::parse_lossy(text).get());
            value.map_or(default, |value| value.max(0).unsigned_abs())
        };
        let primitives = match &clone.child {
            Cloned::Primitive(primitive) => std::slice::from_ref(primitive),
            Cloned::Group(group) => &group.members,
        };
        // Other classes of agent can neither tell their instances apart nor promote them.
        let all_are =
            |classes: &[AgentClass]| primitives.iter().all(|primitive| classes.contains(&primitive.agent.class));
        let wants_unique = flag(&values, "globally-unique", false);
        let unique = wants_unique && all_are(&[AgentClass::Ocf, AgentClass::Stonith]);
        let (wanted, limit) =
            (count("clone-max", nodes.max(1)), if wants_unique && !unique { nodes } else { MAX_INSTANCES.max(nodes) });
        if wanted > limit && unique {
            warnings.push(Warning::TooManyInstances { resource: clone.id.clone(), limit });
        }
        let options = CloneOptions {
            child: &clone.child,
            max: wanted.min(limit),
            node_max: count("clone-node-max", 1).min(if unique { u32::MAX } else { 1 }),
            min: count("clone-min", 0),
            ordered: flag(&values, "ordered", false),
            interleave: flag(&values, "interleave", false),
            notify: flag(&values, "notify", false),
            promotable: flag(&values, "promotable", false) && all_are(&[AgentClass::Ocf]),
            promoted_max: count("promoted-max", 1),
            promoted_node_max: count("promoted-node-max", 1),
        };
        let id = self.add(&clone.id, Kind::Clone(options), &clone.meta, &clone.parameters, None).0;
        self.tree.all[id].unique = unique;
        for _ in 0..options.max {
            self.instance(id);
        }
        if options.max == 0 {
            // The history may still refer to the clone's primitives.
            self.tree.add_orphan_instance(id, self.options, self.scope);
        }
    }

    fn instance(&mut self, clone: ResourceId) -> ResourceId {
        match self.tree[clone].as_clone().map(|options| options.child) {
            Some(Cloned::Primitive(primitive)) => self.primitive(primitive, Some(clone)),
            Some(Cloned::Group(group)) => self.group(group, Some(clone)),
            None => clone,
        }
    }

    fn add(
        &mut self,
        name: &'a str,
        kind: Kind<'a>,
        meta_sets: &'a [AttributeSet],
        parameter_sets: &'a [AttributeSet],
        parent: Option<ResourceId>,
    ) -> (ResourceId, Values<'a>) {
        let tree = &*self.tree;
        let agent = if let Kind::Primitive { agent, .. } = kind { Some(agent) } else { None };
        let values = tree.inherited_meta(meta_sets, agent, parent, self.scope);
        let above = parent.map(|parent| &tree[parent]);
        let number =
            above.and_then(|above| if above.is_clone() { Some(above.children.len() as u32) } else { above.number });
        let promotable = parent.is_some_and(|parent| tree.is_in_promotable(parent));
        let resource = Resource {
            name,
            kind,
            parent,
            top: above.map_or(ResourceId::new(tree.all.len()), |above| above.top),
            children: Vec::new(),
            number,
            unique: above.is_none_or(|above| above.unique),
            orphan: false,
            meta: self.meta(&values, agent, number.is_some(), promotable),
            meta_sets,
            parameter_sets,
        };
        let id = self.tree.all.push(resource);
        match parent {
            Some(parent) => self.tree.all[parent].children.push(id),
            None => self.tree.roots.push(id),
        }
        self.tree.by_name.entry(name).or_insert(id);
        (id, values)
    }

    fn meta(&self, values: &Values, agent: Option<&Agent>, is_cloned: bool, promotable: bool) -> Meta {
        let text = |name| values.get(name).map(|text| text.trim());
        let score = |name| text(name).map(Score::parse_lossy);
        let is = |name, word| text(name).is_some_and(|text| text.eq_ignore_ascii_case(word));
        let maintenance = self.options.maintenance || flag(values, "maintenance", false);
        let is_fence_device = agent.is_some_and(|agent| agent.class == AgentClass::Stonith);
        let requires = if is("requires", "nothing") {
            Requires::Nothing
        } else if is("requires", "fencing") {
            Requires::Fencing
        } else if is("requires", "quorum") || is_fence_device || !self.options.fencing {
            Requires::Quorum
        } else if self.tree.unfencing {
            Requires::Unfencing
        } else {
            Requires::Fencing
        };
        let multiple_active = [
            ("stop_only", MultipleActive::StopOnly),
            ("stop_unexpected", MultipleActive::StopUnexpected),
            ("block", MultipleActive::Block),
        ];
        let multiple_active = multiple_active.into_iter().find(|(word, _)| is("multiple-active", word));
        let failure_timeout = text("failure-timeout").and_then(Millis::parse).map(|timeout| (timeout.0 / 1000) as i64);
        Meta {
            priority: score("priority").unwrap_or_default(),
            stickiness: score("resource-stickiness").unwrap_or(Score::new(is_cloned.into())),
            critical: flag(values, "critical", true),
            role_limit: text("target-role")
                .and_then(Role::parse)
                .filter(|&role| role == Role::Stopped || (role == Role::Unpromoted && promotable)),
            managed: !maintenance && flag(values, "is-managed", true),
            maintenance,
            requires,
            provides_unfencing: is("provides", "unfencing"),
            migration_threshold: Some(score("migration-threshold").unwrap_or(Score::INFINITY))
                .filter(|&threshold| threshold != Score::ZERO)
                .map(|threshold| threshold.max(Score::new(1))),
            failure_timeout: failure_timeout.filter(|&seconds| seconds > 0),
            multiple_active: multiple_active.map_or(MultipleActive::StopStart, |(_, value)| value),
            allow_migrate: flag(values, "allow-migrate", false),
            allow_unhealthy_nodes: flag(values, "allow-unhealthy-nodes", false),
            restarts_with_first: is("restart-type", "restart"),
        }
    }
}

fn flag(values: &Values, name: &str, default: bool) -> bool {
    values.get(name).and_then(|text| parse_bool(text)).unwrap_or(default)
}

/// Splits `db:1` into the name and the instance number.
pub fn split_instance(id: &str) -> (&str, Option<usize>) {
    match id.rsplit_once(':') {
        Some((name, digits)) if digits.bytes().all(|byte| byte.is_ascii_digit()) => {
            (name, leading_integer(digits).map(|number| number as usize))
        }
        _ => (id, None),
    }
}
