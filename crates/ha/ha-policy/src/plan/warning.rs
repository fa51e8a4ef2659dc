//! Conditions that an administrator should know about.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, thiserror::Error)]
pub enum Warning {
    #[error(
        "fencing is enabled but no fence device is configured, so no resource is started, stopped or recovered; \
         add a resource of class stonith"
    )]
    NoFenceDevice,
    #[error(
        "fencing is disabled, so a lost node may go on writing to shared storage; \
         add a fence device and set stonith-enabled=true"
    )]
    FencingDisabled,
    #[error(
        "the resources of the lost node {node} are not recovered because fencing is disabled; \
         enable fencing or, for evaluation only, set allow-unfenced-recovery=true"
    )]
    UnfencedNode { node: String },
    #[error("node {node} needs fencing ({cause}) but cannot be fenced; restore quorum and check the fence devices")]
    CannotFence { node: String, cause: FenceCause },
    #[error("no enabled fence device covers node {node}; check pcmk_host_list, pcmk_host_map and the fencing levels")]
    NoDeviceForNode { node: String },
    #[error("the cluster has no quorum; bring more than half of its nodes online")]
    NoQuorum,
    #[error("{resource} cannot run on any node; `pstorage ha explain` shows its scores")]
    NoNode { resource: String },
    #[error("{resource} is active on more than one node; make sure that nothing else starts it")]
    MultipleActive { resource: String },
    #[error("{resource} is blocked after a failure; repair it and clear its failures")]
    Blocked { resource: String },
    #[error("{resource} has reached its migration-threshold on {node}; clear its failures to allow it there again")]
    ThresholdReached { resource: String, node: String },
    #[error("the order constraints around {action} form a cycle; remove one of them")]
    OrderCycle { action: String },
    #[error("constraint {constraint} is ignored because it relates a resource to its own group or clone; remove it")]
    ConstraintIgnored { constraint: String },
    #[error("{resource} is limited to {limit} instances; lower its clone-max")]
    TooManyInstances { resource: String, limit: u32 },
}

impl Warning {
    /// A stable name for the kind of warning.
    pub fn code(&self) -> &'static str {
        match self {
            Warning::NoFenceDevice => "no-fence-device",
            Warning::FencingDisabled => "fencing-disabled",
            Warning::UnfencedNode { .. } => "unfenced-node",
            Warning::CannotFence { .. } => "cannot-fence",
            Warning::NoDeviceForNode { .. } => "no-device-for-node",
            Warning::NoQuorum => "no-quorum",
            Warning::NoNode { .. } => "no-node",
            Warning::MultipleActive { .. } => "multiple-active",
            Warning::Blocked { .. } => "resource-blocked",
            Warning::ThresholdReached { .. } => "threshold-reached",
            Warning::OrderCycle { .. } => "order-cycle",
            Warning::ConstraintIgnored { .. } => "constraint-ignored",
            Warning::TooManyInstances { .. } => "too-many-instances",
        }
    }
}

/// Why a node must be fenced.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, thiserror::Error)]
pub enum FenceCause {
    #[error("the cluster has never seen the node")]
    Unseen,
    #[error("the node left the cluster unexpectedly")]
    Lost,
    #[error("the node's controller has stopped")]
    ControllerLost,
    #[error("the node failed to join the cluster")]
    JoinFailed,
    #[error("fencing was requested")]
    Requested,
    #[error("the node has no quorum and no-quorum-policy is suicide")]
    NoQuorum,
    #[error("{0} may still be active on the offline node")]
    ResourceActive(String),
    #[error("{0} failed on the node")]
    ResourceFailed(String),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_released_codes_are_unchanged() {
        let name = String::new;
        for (warning, code) in [
            (Warning::NoFenceDevice, "no-fence-device"),
            (Warning::FencingDisabled, "fencing-disabled"),
            (Warning::UnfencedNode { node: name() }, "unfenced-node"),
            (Warning::CannotFence { node: name(), cause: FenceCause::Lost }, "cannot-fence"),
            (Warning::NoDeviceForNode { node: name() }, "no-device-for-node"),
            (Warning::NoQuorum, "no-quorum"),
            (Warning::NoNode { resource: name() }, "no-node"),
            (Warning::MultipleActive { resource: name() }, "multiple-active"),
            (Warning::Blocked { resource: name() }, "resource-blocked"),
            (Warning::ThresholdReached { resource: name(), node: name() }, "threshold-reached"),
            (Warning::OrderCycle { action: name() }, "order-cycle"),
            (Warning::ConstraintIgnored { constraint: name() }, "constraint-ignored"),
            (Warning::TooManyInstances { resource: name(), limit: 1 }, "too-many-instances"),
        ] {
            assert_eq!(warning.code(), code);
        }
    }
}
