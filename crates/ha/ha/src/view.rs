//! A decoded copy of the HA store. It may be behind, but is always the store at one revision.

use crate::documents::{Orders, Report, Requests, decode};
use ha_policy::model::{self, Configuration};
use std::collections::BTreeMap;
use types::Incarnation;
use wire::ha::{self as store, NodeState, Revision, Update};

/// Reads a CIB, and gives it the named nodes with [`add_nodes`].
pub type Parser = fn(xml: &str, nodes: &[&str]) -> Result<Configuration, String>;

/// Adds the nodes that the configuration does not list, and gives the others the cluster's spelling.
pub fn add_nodes(configuration: &mut Configuration, names: &[&str]) {
    for &name in names {
        match configuration.nodes.iter_mut().find(|node| node.name.eq_ignore_ascii_case(name)) {
            Some(node) => node.name = name.into(),
            None => configuration.nodes.push(model::Node::new(format!("node-{name}"), name)),
        }
    }
}

#[derive(Clone, Debug)]
pub struct Node {
    /// Without the bytes of the report.
    pub row: store::Node,
    pub report: Report,
}

#[derive(Clone, Debug, Default)]
pub struct View {
    pub revision: Revision,
    pub basis: Revision,
    /// The number of nodes whose agents are online.
    pub agents: u32,
    pub stored: store::Configuration,
    /// With all nodes that have had a manager.
    pub configuration: Configuration,
    pub requests: Requests,
    pub generation: Revision,
    pub orders: Orders,
    pub nodes: BTreeMap<String, Node>,
    /// The documents that could not be read, with the reasons.
    unreadable: BTreeMap<String, String>,
}

impl View {
    /// Applies an update. Returns false if it is older than the view, or leaves a gap.
    pub fn apply(&mut self, update: Update, parse: Parser) -> bool {
        if !(update.after..=update.revision).contains(&self.revision) {
            return false;
        }
        self.agents = update.agents;
        let known = std::mem::replace(&mut self.revision, update.revision);
        self.basis = update.basis;
        let mut old = std::mem::take(&mut self.nodes);
        let mut has_other_nodes = false;
        for mut row in update.nodes {
            let (bytes, before) = (std::mem::take(&mut row.report), old.remove(&row.name));
            has_other_nodes |= before.is_none();
            let report = match before.filter(|_| row.revision <= known) {
                Some(before) => before.report,
                None => self.read(format!("the report of {}", row.name), decode(&bytes)),
            };
            self.nodes.insert(row.name.clone(), Node { row, report });
        }
        old.keys().for_each(|name| _ = self.unreadable.remove(&format!("the report of {name}")));
        if let Some(plan) = update.plan.filter(|plan| plan.generation > known) {
            (self.generation, self.orders) = (plan.generation, self.read("the plan".into(), decode(&plan.data)));
        }
        let stored = update.configuration.filter(|stored| stored.revision > known);
        let is_stale = stored.is_some() || has_other_nodes || !old.is_empty();
        if let Some(stored) = stored {
            self.requests = self.read("the list of requests".into(), decode(&stored.requests));
            self.stored = stored;
        }
        if is_stale && self.is_configured() {
            let parsed = parse(&self.stored.xml, &Vec::from_iter(self.nodes.keys().map(String::as_str)));
            self.configuration = self.read("the configuration".into(), parsed);
        }
        true
    }

    fn read<T: Default>(&mut self, document: String, result: Result<T, impl ToString>) -> T {
        self.unreadable.remove(&document);
        result.unwrap_or_else(|error| {
            self.unreadable.insert(document, error.to_string());
            T::default()
        })
    }

    pub fn is_configured(&self) -> bool {
        self.stored.revision > Revision(0)
    }

    /// Why no decision may rest on this view.
    pub fn problem(&self) -> Option<String> {
        self.unreadable.first_key_value().map(|(document, reason)| format!("cannot read {document}: {reason}"))
    }

    pub fn controller(&self) -> Option<&Node> {
        self.nodes.values().filter(|node| node.row.state == NodeState::Active).min_by_key(|node| node.row.enrolled)
    }

    /// The node that this manager runs or ran, unless another has replaced it.
    pub fn node_of(&self, manager: Incarnation) -> Option<&Node> {
        self.nodes.values().find(|node| node.row.manager == manager)
    }
}
