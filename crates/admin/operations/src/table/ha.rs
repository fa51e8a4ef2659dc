//! The operations on HA resources and their nodes.

use super::{ADMINISTRATOR, UNSCOPED};
use crate::Operation;
use crate::effect::{acts, destroys, reads};
use crate::resources::{ha, ha_services, nodes};

pub fn add(all: &mut Vec<Operation>) {
    operations! { all, "nodes":
        "GET /nodes", list_nodes, UNSCOPED, nodes::list,
            ["node list"], reads(),
            "List the hosts that have run an agent, by name.";
        "PUT /nodes/{node}/fence", fence_node, ADMINISTRATOR, nodes::fence,
            ["node fence"], acts("Fence node `{node}`"),
            "Shut a node out of the storage. Its mounts and gateways exit. If the response is `timed-out`, the fence continues.";
        "DELETE /nodes/{node}/fence", unfence_node, ADMINISTRATOR, nodes::unfence,
            ["node unfence"], acts("Unfence node `{node}`"),
            "Let a fenced node use the storage again.";
        "DELETE /nodes/{node}", remove_node, ADMINISTRATOR, nodes::remove,
            ["node remove"], destroys(nodes::removal),
            "Forget a node whose agent has stopped.";
    }
    operations! { all, "ha":
        "GET /ha/resources", list_resources, UNSCOPED, ha::list,
            ["ha status"], reads(),
            "List the HA resources, by name.";
        "POST /ha/resources", add_resource, ADMINISTRATOR, ha_services::add,
            ["ha add"], acts("Add HA resource `{name}`"),
            "Keep a command, addresses or file systems running on one node. It waits for up to 90 s until the service runs, and \
            the service stays configured if it does not.";
        "DELETE /ha/resources/{resource}", remove_resource, ADMINISTRATOR, ha::remove,
            ["ha remove"], destroys(ha::removal),
            "Stop an HA resource, and delete it with its constraints. Its volumes are kept.";
        "POST /ha/resources/{resource}/start", start_resource, UNSCOPED, ha::start,
            ["ha start"], acts("Start HA resource `{resource}`"),
            "Let an HA resource run. It waits for up to 90 s.";
        "POST /ha/resources/{resource}/stop", stop_resource, UNSCOPED, ha::stop,
            ["ha stop"], acts("Stop HA resource `{resource}`"),
            "Stop an HA resource, and keep it stopped. It waits for up to 90 s.";
        "POST /ha/resources/{resource}/restart", restart_resource, UNSCOPED, ha::restart,
            ["ha restart"], acts("Restart HA resource `{resource}`"),
            "Restart an HA resource, and all that depends on it. A `node` selects one instance of a clone. Warning: a repeated \
            request restarts it again.";
        "POST /ha/resources/{resource}/cleanup", clean_up_resource, UNSCOPED, ha::clean_up,
            ["ha cleanup"], acts("Forget the failures of HA resource `{resource}`"),
            "Forget the failures of an HA resource, and check again where it runs.";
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
