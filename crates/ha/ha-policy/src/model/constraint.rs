//! Location, colocation and order constraints.
//!
//! A resource is named by its ID. Before [`super::Configuration::expanded`], the name may also be a tag or a template.
//! A constraint with `lifetime` rules applies only while one of them holds.

use super::keyword::keywords;
use super::{Role, Rule, Score};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Location {
    pub id: String,
    pub subject: LocationSubject,
    pub role: Option<Role>,
    pub preference: Preference,
    pub discovery: Option<Discovery>,
    pub lifetime: Vec<Rule>,
}

/// After expansion, only `Resource` occurs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LocationSubject {
    Resource(String),
    /// A regular expression, negated by a leading `!`, and the top-level resources that it selects.
    Pattern {
        pattern: String,
        matches: Vec<PatternMatch>,
    },
    Sets(Vec<ResourceSet>),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PatternMatch {
    pub resource: String,
    /// The replacements for `%0` to `%9` in the attribute names of the constraint's rules.
    pub captures: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Preference {
    /// The node need not exist yet.
    Node { node: String, score: Score },
    /// Each rule counts on its own.
    Rules(Vec<Rule>),
}

keywords! {
    /// Whether the resource is probed on the nodes that a location constraint selects.
    Discovery {
        Always = "always",
        Never = "never",
        Exclusive = "exclusive",
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Colocation {
    pub id: String,
    pub score: Score,
    pub subject: ColocationSubject,
    /// Whether the dependent's preferences affect the primary. The default is the dependent's `critical`.
    pub influence: Option<bool>,
    pub lifetime: Vec<Rule>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ColocationSubject {
    /// `dependent` (`rsc`) is placed relative to `primary` (`with-rsc`).
    Pair {
        dependent: String,
        dependent_role: Option<Role>,
        primary: String,
        primary_role: Option<Role>,
        /// Nodes with the same value of this attribute count as the same place. The default is the node name.
        node_attribute: Option<String>,
    },
    Sets(Vec<ResourceSet>),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    pub id: String,
    pub kind: OrderKind,
    /// Whether the opposite actions run in the opposite order. The default is true, except for `Serialize`.
    pub symmetrical: Option<bool>,
    pub require_all: Option<bool>,
    pub subject: OrderSubject,
    pub lifetime: Vec<Rule>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OrderSubject {
    Pair { first: String, first_action: OrderAction, then: String, then_action: OrderAction },
    Sets(Vec<ResourceSet>),
}

keywords! {
    #[derive(Default)]
    OrderKind {
        #[default]
        Mandatory = "Mandatory",
        Optional = "Optional",
        Serialize = "Serialize",
    }
}

keywords! {
    #[derive(Default)]
    OrderAction {
        #[default]
        Start = "start",
        Stop = "stop",
        Promote = "promote",
        Demote = "demote",
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResourceSet {
    pub id: String,
    pub resources: Vec<String>,
    /// Whether the constraint also holds between the members.
    pub sequential: bool,
    pub require_all: Option<bool>,
    pub ordering: SetOrdering,
    pub action: Option<OrderAction>,
    pub role: Option<Role>,
    pub score: Option<Score>,
    pub kind: Option<OrderKind>,
}

impl ResourceSet {
    /// A sequential set without further options.
    pub fn new(id: impl Into<String>, resources: Vec<String>) -> ResourceSet {
        ResourceSet {
            id: id.into(),
            resources,
            sequential: true,
            require_all: None,
            ordering: SetOrdering::Group,
            action: None,
            role: None,
            score: None,
            kind: None,
        }
    }
}

keywords! {
    /// The direction of colocation within a sequential set.
    #[derive(Default)]
    SetOrdering {
        /// Each member is placed with the one before it.
        #[default]
        Group = "group",
        /// Each member is placed with the one after it.
        Listed = "listed",
    }
}
