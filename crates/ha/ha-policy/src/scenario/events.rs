//! Things that happen to a simulated cluster: nodes come and go, operations fail, an administrator steps in.

use super::{OperationResult, Simulation};
use crate::ResourcePlan;
use crate::model::{
    CloneSet, Cloned, JoinState, Keyword, Millis, Node, NodeState, PlacementRules, Resource, ReturnCode, Role, Task,
    set_value,
};
use crate::recorder::{Recorder, new_record};

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EventError {
    #[error("there is no node `{0}`; name a node of the configuration, or bring it up first")]
    UnknownNode(String),
    #[error("there is no resource `{0}`; use an ID from the configuration")]
    UnknownResource(String),
    #[error("`{0}` is a group or a clone, which has no operations; name a primitive in it")]
    NotPrimitive(String),
    #[error("node `{0}` is not online, so it runs no operations; name another node")]
    NodeOffline(String),
    #[error("node `{0}` is not online, so it has no transient attributes; bring it up first")]
    AttributeOfOfflineNode(String),
    #[error("`{0}` names a recurring operation that the resource does not have; {1}")]
    UnknownOperation(OperationResult, String),
}

impl Simulation {
    /// Lets a node join as if it had just booted, and adds it to the configuration if it is new. An online node stays
    /// as it is.
    pub fn node_up(&mut self, name: &str) {
        let name = self.node_name(name).unwrap_or_else(|_| {
            let nodes = &mut self.cluster.configuration.nodes;
            let id = (nodes.len() + 1..).map(|n| n.to_string()).find(|id| nodes.iter().all(|node| node.id != *id));
            nodes.push(Node::new(id.unwrap_or_default(), name));
            name.to_string()
        });
        if !self.state_of(&name).is_online() {
            *self.state_of(&name) = NodeState::online(&name);
            self.membership_changed(true);
        }
    }

    /// Loses a node without warning. What it ran may still be active until it is fenced.
    pub fn node_fail(&mut self, name: &str) -> Result<(), EventError> {
        let name = self.node_name(name)?;
        let node = self.state_of(&name);
        if node.member != Some(false) {
            (node.member, node.controller_online) = (Some(false), false);
            (node.join, node.expected) = (Some(JoinState::Down), Some(JoinState::Member));
            self.membership_changed(false);
        }
        Ok(())
    }

    /// Takes a node away that is known to have stopped its resources.
    pub fn node_down(&mut self, name: &str) -> Result<(), EventError> {
        self.node_name(name).map(|name| self.mark_down(&name))
    }

    pub fn set_standby(&mut self, name: &str, standby: bool) -> Result<(), EventError> {
        let name = self.node_name(name)?;
        for node in self.cluster.configuration.nodes.iter_mut().filter(|node| node.name == name) {
            set_value(&mut node.attributes, "standby", if standby { "on" } else { "off" });
        }
        self.cluster.state.node_mut(&name).and_then(|node| node.attributes.remove("standby"));
        Ok(())
    }

    /// Sets a transient attribute, as an agent does for a promotion score. It lasts until the node leaves.
    pub fn set_node_attribute(&mut self, node: &str, name: &str, value: &str) -> Result<(), EventError> {
        let node = self.node_name(node)?;
        let Some(state) = self.cluster.state.node_mut(&node).filter(|state| state.is_online()) else {
            return Err(EventError::AttributeOfOfflineNode(node));
        };
        state.attributes.insert(name.to_string(), value.to_string());
        Ok(())
    }

    /// Sets `target-role` on a resource, and on those in it that have their own.
    pub fn set_target_role(&mut self, id: &str, role: Role) -> Result<(), EventError> {
        let resource = self.cluster.configuration.resources.iter_mut().find(|r| r.ids().any(|other| other == id));
        let resource = resource.ok_or_else(|| EventError::UnknownResource(id.to_string()))?;
        let mut is_inside = false;
        let mut visit = |own_id: &str, meta: &mut Vec<_>, is_container: bool| {
            let has_own = |set: &crate::model::AttributeSet| set.get("target-role").is_some();
            if own_id == id || (is_inside && meta.iter().any(has_own)) {
                set_value(meta, "target-role", role.as_str());
            }
            is_inside |= is_container && own_id == id;
        };
        if let Resource::Clone(CloneSet { id, meta, .. }) = resource {
            visit(id, meta, true);
        }
        if let Resource::Group(group) | Resource::Clone(CloneSet { child: Cloned::Group(group), .. }) = resource {
            visit(&group.id, &mut group.meta, true);
        }
        resource.primitives_mut().iter_mut().for_each(|primitive| visit(&primitive.id, &mut primitive.meta, false));
        Ok(())
    }

    /// Decides quorum for the rest of the simulation, whatever happens to the nodes.
    pub fn set_quorum(&mut self, has_quorum: bool) {
        self.cluster.state.has_quorum = has_quorum;
        self.tracks_quorum = false;
    }

    /// Gives an operation its result the next time that it runs: at once if it recurs and its resource is active on
    /// the node, and otherwise when a plan runs it.
    pub fn fail_operation(&mut self, result: &OperationResult) -> Result<(), EventError> {
        let (result, resource) = self.resolve(result)?;
        if result.is_recurring() && resource.current.iter().any(|location| location.node == result.node) {
            self.record(&result, &resource);
        } else {
            self.armed.push(result);
        }
        Ok(())
    }

    /// Records the result as if the operation had just run.
    pub fn inject(&mut self, result: &OperationResult) -> Result<(), EventError> {
        self.resolve(result).map(|(result, resource)| self.record(&result, &resource))
    }

    /// Checks the names, and finds the instance and the interval that are meant.
    fn resolve(&self, result: &OperationResult) -> Result<(OperationResult, ResourcePlan), EventError> {
        let mut result = OperationResult { node: self.node_name(&result.node)?, ..result.clone() };
        if !self.cluster.state.node(&result.node).is_some_and(NodeState::is_online) {
            return Err(EventError::NodeOffline(result.node));
        }
        let configuration = self.cluster.configuration.expanded();
        let role_there = |r: &ResourcePlan| r.current.iter().find(|l| l.node == result.node).map(|l| l.role);
        let instances = self.plan().resources.into_iter().filter(|resource| result.is_for(&resource.instance));
        let Some(resource) = instances.min_by_key(|resource| role_there(resource).is_none()) else {
            let is_known = configuration.resources.iter().flat_map(Resource::ids).any(|id| id == result.resource);
            let error = if is_known { EventError::NotPrimitive } else { EventError::UnknownResource };
            return Err(error(result.resource));
        };
        if result.is_recurring() {
            let primitive = configuration.primitives().filter(|primitive| primitive.id == result.primitive());
            let recurring: Vec<_> = primitive.flat_map(|p| &p.operations).filter(|op| op.interval.0 > 0).collect();
            let is_promoted = role_there(&resource) == Some(Role::Promoted);
            let candidates = recurring.iter().filter(|op| result.has_operation(&op.task, op.interval));
            let misfit = |role| (role == Some(Role::Stopped), (role == Some(Role::Promoted)) != is_promoted);
            let Some(operation) = candidates.min_by_key(|op| misfit(op.role)) else {
                let names: Vec<_> = recurring.iter().map(|op| format!("{}_{}", op.task, op.interval.0)).collect();
                let remedy = match names.is_empty() {
                    true => "add a monitor to it".to_string(),
                    false => format!("use {}", names.join(" or ")),
                };
                return Err(EventError::UnknownOperation(result, remedy));
            };
            result.interval = Some(operation.interval);
        }
        Ok((result, resource))
    }

    fn record(&mut self, result: &OperationResult, resource: &ResourcePlan) {
        let is_fatal = self.start_failure_is_fatal();
        let Some(node) = self.cluster.state.node_mut(&result.node) else { return };
        let mut recorder = Recorder::new(node);
        let id = recorder.id_of(&resource.instance);
        let interval = result.interval.unwrap_or_default();
        let is_promoted = resource.current.iter().any(|l| l.node == result.node && l.role == Role::Promoted);
        let earlier = recorder.records(&id).iter().filter(|old| old.interval == interval).max_by_key(|old| old.call_id);
        let expected = match (&result.task, earlier.and_then(|old| old.transition)) {
            (Task::Monitor, _) if interval == Millis::ZERO => ReturnCode::NOT_RUNNING,
            (Task::Monitor, Some(key)) => key.expected,
            (Task::Monitor, None) if is_promoted => ReturnCode::RUNNING_PROMOTED,
            _ => ReturnCode::OK,
        };
        let mut record = new_record(result.task.clone(), interval, expected, self.now);
        (record.return_code, record.digest) = (result.code, earlier.and_then(|old| old.digest));
        recorder.record(&id, &resource.agent, record, is_fatal);
    }

    pub(super) fn mark_down(&mut self, name: &str) {
        let down = Some(JoinState::Down);
        let node =
            NodeState { name: name.into(), member: Some(false), join: down, expected: down, ..Default::default() };
        if std::mem::replace(self.state_of(name), node).member == Some(true) {
            self.membership_changed(false);
        }
    }

    /// A file may have quorum without a majority, or the reverse. A join never takes it away, and a loss never adds it.
    fn membership_changed(&mut self, has_joined: bool) {
        let voters = self.cluster.configuration.nodes.len();
        // Corosync's `two_node` option lets either half of a pair go on.
        let is_pair = voters == 2 && self.effective_rules() == PlacementRules::Pacemaker;
        let state = &mut self.cluster.state;
        let members = state.nodes.iter().filter(|node| node.member == Some(true)).count();
        let has_majority = 2 * members > voters;
        if self.tracks_quorum && has_joined {
            state.has_quorum |= has_majority;
        } else if self.tracks_quorum {
            state.has_quorum &= has_majority || (is_pair && members == 1);
        }
        if !state.dc.as_deref().and_then(|dc| state.node(dc)).is_some_and(NodeState::is_online) {
            state.dc = state.nodes.iter().find(|node| node.is_online()).map(|node| node.name.clone());
        }
    }

    /// The configured spelling of a node's name.
    fn node_name(&self, name: &str) -> Result<String, EventError> {
        let node = self.cluster.configuration.nodes.iter().find(|node| node.name.eq_ignore_ascii_case(name));
        node.map(|node| node.name.clone()).ok_or_else(|| EventError::UnknownNode(name.to_string()))
    }

    fn state_of(&mut self, name: &str) -> &mut NodeState {
        let nodes = &mut self.cluster.state.nodes;
        let index = nodes.iter().position(|node| node.name == name).unwrap_or_else(|| {
            nodes.push(NodeState { name: name.to_string(), ..NodeState::default() });
            nodes.len() - 1
        });
        &mut nodes[index]
    }
}
