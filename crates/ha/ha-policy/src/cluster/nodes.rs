//! The nodes: their attributes, and whether each is online, available for resources, or in need of fencing.

use super::options::Options;
use super::rules::{Scope, Values, leading_integer};
use crate::ids::{IdVec, NodeId};
use crate::model::value::is_true;
use crate::model::{self, Configuration, JoinState, NoQuorumPolicy, NodeKind, NodeState, Score, State};
use crate::plan::{FenceCause, Source};

use std::collections::BTreeMap;
use std::ops::{Index, IndexMut};

pub struct Node<'a> {
    pub name: &'a str,
    pub state: Option<&'a NodeState>,
    /// Added to the score of every resource.
    pub score: Score,
    pub attributes: Values<'a>,
    /// The fail counts in the form of attributes, which rules may test.
    failure_attributes: BTreeMap<String, String>,
    pub capacity: Values<'a>,
    pub online: bool,
    /// The node is a member, but cannot run actions until it has finished joining.
    pub pending: bool,
    pub standby: bool,
    pub maintenance: bool,
    pub shutting_down: bool,
    /// Set if the node's resources are in an unknown state until it is fenced.
    pub unclean: Option<FenceCause>,
}

impl Node<'_> {
    pub fn attribute(&self, name: &str) -> Option<&str> {
        self.attributes.get(name).copied().or_else(|| self.failure_attributes.get(name).map(String::as_str))
    }

    /// Why the node may not be given resources.
    pub fn unavailability(&self) -> Option<Source> {
        [
            (self.unclean.is_some(), Source::Unclean),
            (!self.online || self.pending, Source::Offline),
            (self.shutting_down, Source::ShuttingDown),
            (self.standby, Source::Standby),
            (self.maintenance, Source::Maintenance),
        ]
        .into_iter()
        .find_map(|(applies, source)| applies.then_some(source))
    }

    pub fn is_available(&self) -> bool {
        self.is_responsive() && !(self.pending || self.shutting_down || self.standby || self.maintenance)
    }

    /// Whether the results of actions on the node can be trusted.
    pub fn is_responsive(&self) -> bool {
        self.online && self.unclean.is_none()
    }

    pub fn mark_unclean(&mut self, cause: FenceCause) {
        self.unclean.get_or_insert(cause);
    }

    fn is_set(&self, attribute: &str) -> bool {
        self.attribute(attribute).is_some_and(is_true)
    }

    fn judge_without_fencing(&mut self, state: &NodeState) {
        if state.member == Some(true) && state.controller_online {
            self.online = state.join == Some(JoinState::Member);
        } else if state.member == Some(true) && !self.shutting_down && state.expected == Some(JoinState::Member) {
            self.mark_unclean(FenceCause::ControllerLost);
        }
    }

    fn judge_with_fencing(&mut self, state: &NodeState) {
        let terminate =
            self.is_set("terminate") || self.attribute("terminate").and_then(leading_integer).is_some_and(|n| n != 0);
        let is_member = state.member == Some(true);
        let is_present = is_member || state.controller_online;
        self.online = is_member;
        if self.shutting_down {
            self.online = state.controller_online;
        } else if state.member.is_none() {
            self.mark_unclean(FenceCause::Unseen);
        } else if state.join == Some(JoinState::Banned) {
            self.mark_unclean(FenceCause::JoinFailed);
        } else if !terminate && state.expected.is_none_or(|expected| expected == JoinState::Down) {
            self.pending = is_present;
        } else if terminate && state.join == Some(JoinState::Down) && !is_present {
            // The requested fencing has just happened.
        } else if !is_member {
            self.mark_unclean(FenceCause::Lost);
        } else if !state.controller_online {
            self.mark_unclean(FenceCause::ControllerLost);
        } else if terminate {
            self.mark_unclean(FenceCause::Requested);
        } else if state.join.is_none() {
            self.mark_unclean(FenceCause::JoinFailed);
        } else {
            self.pending = state.join != Some(JoinState::Member);
        }
    }
}

pub struct Nodes<'a> {
    pub all: IdVec<NodeId, Node<'a>>,
    /// The keys are in lower case, because host names are not case-sensitive.
    by_name: BTreeMap<String, NodeId>,
}

impl<'a> Nodes<'a> {
    pub fn new(config: &'a Configuration, state: &'a State, options: &Options<'a>, scope: Scope) -> Nodes<'a> {
        let states: BTreeMap<&str, &NodeState> = state.nodes.iter().map(|node| (node.name.as_str(), node)).collect();
        let mut sorted: Vec<&model::Node> = config.nodes.iter().collect();
        sorted.sort_by_key(|node| &node.name);
        let all: IdVec<NodeId, Node> = sorted
            .into_iter()
            .map(|node| {
                let is_dc = state.dc.as_ref() == Some(&node.name);
                resolve(node, states.get(node.name.as_str()).copied(), is_dc, options, scope)
            })
            .collect();
        let by_name = all.iter().map(|(id, node)| (node.name.to_ascii_lowercase(), id)).collect();
        Nodes { all, by_name }
    }

    pub fn find(&self, name: &str) -> Option<NodeId> {
        self.by_name.get(name).or_else(|| self.by_name.get(&name.to_ascii_lowercase())).copied()
    }
}

impl<'a> Index<NodeId> for Nodes<'a> {
    type Output = Node<'a>;

    fn index(&self, id: NodeId) -> &Node<'a> {
        &self.all[id]
    }
}

impl IndexMut<NodeId> for Nodes<'_> {
    fn index_mut(&mut self, id: NodeId) -> &mut Self::Output {
        &mut self.all[id]
    }
}

fn resolve<'a>(
    config: &'a model::Node,
    state: Option<&'a NodeState>,
    is_dc: bool,
    options: &Options<'a>,
    scope: Scope,
) -> Node<'a> {
    let mut attributes = scope.values(&config.attributes);
    attributes.extend(state.iter().flat_map(|state| &state.attributes).map(|(name, value)| (&**name, &**value)));
    let is_dc = if is_dc { "true" } else { "false" };
    attributes.extend([("#uname", &*config.name), ("#id", &*config.id), ("#kind", "cluster"), ("#is_dc", is_dc)]);
    attributes.extend(options.cluster_name.map(|name| ("#cluster-name", name)));
    let site = attributes.get("site-name").copied().or(options.cluster_name);
    attributes.extend(site.map(|site| ("#site-name", site)));

    let mut node = Node {
        name: &config.name,
        state,
        score: config.score.unwrap_or_default(),
        attributes,
        failure_attributes: state.map(failure_attributes).unwrap_or_default(),
        capacity: Values::new(),
        online: false,
        pending: false,
        standby: false,
        maintenance: false,
        shutting_down: false,
        unclean: None,
    };
    node.capacity = scope.on(&node).values(&config.utilization);
    node.standby = node.is_set("standby");
    node.maintenance = node.is_set("maintenance");
    node.shutting_down = node.attribute("shutdown").is_some_and(|value| value != "0");
    match state {
        _ if config.kind == NodeKind::Ping => {}
        Some(state) if options.fencing => node.judge_with_fencing(state),
        Some(state) => node.judge_without_fencing(state),
        None if options.fencing && options.startup_fencing => node.mark_unclean(FenceCause::Unseen),
        None => {}
    }
    if node.online && options.quorum_policy() == NoQuorumPolicy::Suicide {
        node.mark_unclean(FenceCause::NoQuorum);
    }
    node
}

fn failure_attributes(state: &NodeState) -> BTreeMap<String, String> {
    let mut attributes = BTreeMap::new();
    for failures in &state.fail_counts {
        let name = match &failures.operation {
            Some((task, interval)) => format!("{}#{task}_{}", failures.resource, interval.0),
            None => failures.resource.clone(),
        };
        attributes.insert(format!("fail-count-{name}"), failures.count.get().to_string());
        attributes.extend(failures.last_failure.map(|time| (format!("last-failure-{name}"), time.0.to_string())));
    }
    attributes
}
