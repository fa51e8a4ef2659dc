//! The operations on HA resources and their nodes.

use super::UNSCOPED;
use crate::Operation;
use crate::effect::acts;
use crate::resources::ha;

pub fn add(all: &mut Vec<Operation>) {
    operations! { all, "ha":
        "POST /ha/resources/{resource}/move", move_resource, UNSCOPED, ha::move_resource,
            ["ha move"], acts("Move HA resource `{resource}`"),
            "Move an HA resource, and wait for up to 90 s until it runs. Warning: without a `node`, a repeated request moves it \
            again.";
        "PUT /ha/nodes/{node}/standby", start_standby, UNSCOPED, ha::start_standby,
            ["ha node"], acts("Put node `{node}` in standby"),
            "Start to move all HA resources off a node.";
        "DELETE /ha/nodes/{node}/standby", end_standby, UNSCOPED, ha::end_standby,
            ["ha node"], acts("End the standby of node `{node}`"),
            "Let a node run HA resources again.";
    }
}
