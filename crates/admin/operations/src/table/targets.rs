//! The operations on iSCSI targets.

use super::UNSCOPED;
use crate::Operation;
use crate::effect::{acts, destroys, reads};
use crate::resources::targets;

pub fn add(all: &mut Vec<Operation>) {
    operations! { all, "targets":
        "GET /iscsi/targets", list_targets, UNSCOPED, targets::list,
            ["iscsi list"], reads(),
            "List the iSCSI targets, by name.";
        "GET /iscsi/targets/{target}", get_target, UNSCOPED, targets::get,
            ["iscsi list"], reads(),
            "Show a target.";
        "PUT /iscsi/targets/{target}", create_target, UNSCOPED, targets::create,
            ["iscsi create"], acts("Create iSCSI target `{target}`"),
            "Create a target without LUNs.";
        "DELETE /iscsi/targets/{target}", delete_target, UNSCOPED, targets::delete,
            ["iscsi delete"], destroys(targets::deletion),
            "Delete a stopped target. Its volumes are kept.";
        "POST /iscsi/targets/{target}/start", start_target, UNSCOPED, targets::start,
            ["iscsi start"], acts("Start iSCSI target `{target}`"),
            "Let the agents run the gateways, and wait until they accept logins. After the error `busy`, the agents keep \
            trying.";
        "POST /iscsi/targets/{target}/stop", stop_target, UNSCOPED, targets::stop,
            ["iscsi stop"], acts("Stop iSCSI target `{target}`"),
            "Stop the gateways that the agents run.";
        "PUT /iscsi/targets/{target}/luns/{lun}", add_lun, UNSCOPED, targets::add_lun,
            ["iscsi lun-add"], acts("Add volume `{volume}` to iSCSI target `{target}` as LUN {lun}"),
            "Add a LUN. To grow it, resize its volume.";
        "PATCH /iscsi/targets/{target}/luns/{lun}", change_lun, UNSCOPED, targets::change_lun,
            ["iscsi lun-set"], acts("Change LUN {lun} of iSCSI target `{target}`"),
            "Change the settings of a LUN.";
        "DELETE /iscsi/targets/{target}/luns/{lun}", delete_lun, UNSCOPED, targets::delete_lun,
            ["iscsi lun-delete"], destroys(targets::lun_removal),
            "Remove a LUN with its reservations. Its volume is kept.";
        "PUT /iscsi/targets/{target}/accounts/{user}", set_account, UNSCOPED, targets::set_account,
            ["iscsi account-add"], acts("Set CHAP account `{user}` of iSCSI target `{target}`"),
            "Add a CHAP account, or change its secret. Once a target has one, every initiator must authenticate.";
        "DELETE /iscsi/targets/{target}/accounts/{user}", delete_account, UNSCOPED, targets::delete_account,
            ["iscsi account-delete"], destroys(targets::account_removal),
            "Remove a CHAP account, and end its sessions.";
        "PUT /iscsi/targets/{target}/mutual-account", set_mutual_account, UNSCOPED, targets::set_mutual_account,
            ["iscsi account-add"], acts("Set the mutual CHAP account of iSCSI target `{target}`"),
            "Set the account with which the target authenticates itself.";
        "DELETE /iscsi/targets/{target}/mutual-account", delete_mutual_account, UNSCOPED, targets::delete_mutual_account,
            ["iscsi account-delete"], destroys(targets::mutual_account_removal),
            "Remove the account with which the target authenticates itself.";
        "PUT /iscsi/targets/{target}/initiators/{initiator}", allow_initiator, UNSCOPED, targets::allow_initiator,
            ["iscsi acl-add"], acts("Add {initiator} to the ACL of iSCSI target `{target}`"),
            "Add an initiator to the ACL. Once a target has one, no other can log in.";
        "DELETE /iscsi/targets/{target}/initiators/{initiator}", delete_initiator, UNSCOPED, targets::delete_initiator,
            ["iscsi acl-delete"], acts("Remove {initiator} from the ACL of iSCSI target `{target}`"),
            "Remove an initiator from the ACL.";
        "PUT /iscsi/targets/{target}/portals/{node}/{portal}", add_portal, UNSCOPED, targets::add_portal,
            ["iscsi portal-add"], acts("Add portal {portal} to iSCSI target `{target}`"),
            "Add a portal on a node that runs an agent.";
        "DELETE /iscsi/targets/{target}/portals/{node}/{portal}", delete_portal, UNSCOPED, targets::delete_portal,
            ["iscsi portal-delete"], acts("Remove portal {portal} from iSCSI target `{target}`"),
            "Remove a portal.";
    }
}
