//! What an agent is called with: its parameters and meta attributes, after rules and inheritance.

use crate::cluster::Cluster;
use crate::cluster::rules::{Clock, Values};
use crate::model::{Agent, Configuration, Millis, OnFail, State, Task, Timestamp};
use std::collections::BTreeMap;

/// One operation of a primitive on one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Definition {
    pub agent: Agent,
    /// The outermost group or clone, or the primitive itself.
    pub service: String,
    /// Those of the primitive, and those of the operation that the primitive lacks.
    pub parameters: BTreeMap<String, String>,
    /// For a clone instance, this includes the clone's options with their defaults.
    pub meta: BTreeMap<String, String>,
    pub timeout: Millis,
    pub start_delay: Millis,
    /// The primitive lists this operation, and has not disabled it.
    pub is_listed: bool,
    /// Neither `is-managed` nor any kind of maintenance keeps the planner from recovering the primitive.
    pub is_managed: bool,
    /// `None` leaves the response to the planner's default.
    pub on_fail: Option<OnFail>,
}

/// Looks up definitions in one configuration.
pub struct Definitions<'c, 'a>(&'c Cluster<'a>);

/// Passes the definitions at the time `now` to `read`. Only the node attributes in `state` matter.
pub fn with_definitions<T>(
    config: &Configuration,
    state: &State,
    now: Timestamp,
    read: impl FnOnce(&Definitions) -> T,
) -> T {
    let (config, clock) = (config.expanded(), Clock::new(now));
    read(&Definitions(&Cluster::new(&config, state, &clock, None)))
}

fn owned(values: Values) -> BTreeMap<String, String> {
    values.into_iter().map(|(name, value)| (name.to_string(), value.to_string())).collect()
}

impl Definitions<'_, '_> {
    /// Returns `None` if the configuration lacks the primitive or the node.
    pub fn get(&self, primitive: &str, node: &str, task: &Task, interval: Millis) -> Option<Definition> {
        let (cluster, tree) = (self.0, &self.0.tree);
        let (id, node) = (tree.find(primitive)?, &cluster.nodes[cluster.nodes.find(node)?]);
        let (agent, operations) = (tree[id].definition()?.agent.clone(), cluster.operations(id));
        let operation = operations.find(task, interval);
        let mut parameters = tree.parameters(id, node, cluster.scope());
        cluster.scope().on(node).collect(operation.iter().flat_map(|own| &own.parameters), &mut parameters);
        let mut meta = owned(tree.meta_values(id, cluster.scope()));
        let top = &tree[tree[id].top];
        if let Some(clone) = top.as_clone() {
            let counts = [("clone-max", clone.max), ("clone-node-max", clone.node_max)];
            let promoted = [
                ("promoted-max", clone.promoted_max),
                ("promoted-node-max", clone.promoted_node_max),
                ("master-max", clone.promoted_max),
                ("master-node-max", clone.promoted_node_max),
            ];
            let counts = counts.into_iter().chain(promoted.into_iter().filter(|_| clone.promotable));
            meta.extend(counts.map(|(name, count)| (name.to_string(), count.to_string())));
            let flags = [("globally-unique", top.unique), ("notify", clone.notify)];
            meta.extend(flags.map(|(name, flag)| (name.to_string(), flag.to_string())));
        }
        Some(Definition {
            agent,
            service: top.name.to_string(),
            parameters: owned(parameters),
            meta,
            timeout: operations.timeout(task, interval),
            start_delay: operation.and_then(|own| own.start_delay).unwrap_or_default(),
            is_listed: operation.is_some(),
            is_managed: tree[id].meta.managed && !node.maintenance,
            on_fail: operations.on_fail(task, interval),
        })
    }
}
