//! The configuration as a whole, with its nodes, fencing topology, tags and alerts.

use super::keyword::keywords;
use super::{AttributeSet, Colocation, Location, Order, Primitive, Resource, Score};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Configuration {
    pub version: Version,
    /// The set with the ID `cib-bootstrap-options` takes precedence over the others, whatever their scores.
    pub properties: Vec<AttributeSet>,
    pub resource_defaults: Vec<AttributeSet>,
    pub operation_defaults: Vec<AttributeSet>,
    pub nodes: Vec<Node>,
    pub templates: Vec<Primitive>,
    pub resources: Vec<Resource>,
    pub locations: Vec<Location>,
    pub colocations: Vec<Colocation>,
    pub orders: Vec<Order>,
    pub fencing_levels: Vec<FencingLevel>,
    pub tags: Vec<Tag>,
    pub alerts: Vec<Alert>,
}

impl Configuration {
    pub fn node(&self, name: &str) -> Option<&Node> {
        self.nodes.iter().find(|node| node.name == name)
    }

    /// The primitives outside clones.
    pub fn uncloned_primitives(&self) -> impl Iterator<Item = &Primitive> {
        self.resources.iter().filter(|resource| !matches!(resource, Resource::Clone(_))).flat_map(Resource::primitives)
    }

    /// All primitives, including those in groups and clones.
    pub fn primitives(&self) -> impl Iterator<Item = &Primitive> {
        self.resources.iter().flat_map(Resource::primitives)
    }
}

keywords! {
    /// The cluster property `placement-rules`.
    #[derive(Default)]
    PlacementRules {
        /// Prefers spare nodes and lightly loaded nodes, and never moves a healthy resource for a soft preference.
        #[default]
        Native = "native",
        /// Places resources as Pacemaker does.
        Pacemaker = "pacemaker",
    }
}

keywords! {
    /// The cluster property `stonith-action`.
    #[derive(Default)]
    FenceAction {
        #[default]
        Reboot = "reboot",
        Off = "off" | "poweroff",
    }
}

keywords! {
    /// The cluster property `no-quorum-policy`.
    #[derive(Default)]
    NoQuorumPolicy {
        #[default]
        Stop = "stop",
        Freeze = "freeze",
        Ignore = "ignore",
        Demote = "demote",
        Suicide = "suicide" | "fence",
    }
}

/// Pacemaker's version counters. They are only carried from import to export.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    pub admin_epoch: u64,
    pub epoch: u64,
    pub num_updates: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    pub id: String,
    /// The host name (`uname`), by which everything else refers to the node.
    pub name: String,
    pub kind: NodeKind,
    pub description: Option<String>,
    pub score: Option<Score>,
    pub attributes: Vec<AttributeSet>,
    pub utilization: Vec<AttributeSet>,
}

impl Node {
    pub fn new(id: impl Into<String>, name: impl Into<String>) -> Node {
        Node { id: id.into(), name: name.into(), ..Node::default() }
    }
}

keywords! {
    #[derive(Default)]
    NodeKind {
        #[default]
        Member = "member" | "normal",
        /// Counts for quorum, but runs no resources.
        Ping = "ping",
    }
}

/// One attempt at fencing a node. All devices must succeed, or the level with the next index is tried.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FencingLevel {
    pub id: String,
    pub target: FencingTarget,
    pub index: u32,
    pub devices: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FencingTarget {
    Node(String),
    /// A regular expression and the names of the nodes that it matches.
    Pattern {
        pattern: String,
        nodes: Vec<String>,
    },
    Attribute {
        name: String,
        value: String,
    },
}

/// A name for several objects, which a constraint may use in place of a resource.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tag {
    pub id: String,
    pub members: Vec<String>,
}

/// A program to call on cluster events. Alerts do not affect planning.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alert {
    pub id: String,
    pub description: Option<String>,
    pub path: String,
    pub meta: Vec<AttributeSet>,
    pub parameters: Vec<AttributeSet>,
    pub filter: Option<AlertFilter>,
    pub recipients: Vec<Recipient>,
}

/// The kinds of event that an alert is called for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlertFilter {
    pub nodes: bool,
    pub fencing: bool,
    pub resources: bool,
    /// Changes of these node attributes, or of all if the list is empty.
    pub attributes: Option<Vec<String>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recipient {
    pub id: String,
    pub description: Option<String>,
    pub value: String,
    pub meta: Vec<AttributeSet>,
    pub parameters: Vec<AttributeSet>,
}
