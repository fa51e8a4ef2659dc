//! The operations on the snapshots of volumes.

use super::{MANAGE, MANAGE_AND_SNAPSHOT, READ, SNAPSHOT, UNSCOPED, WRITE_AND_SNAPSHOT};
use crate::Operation;
use crate::effect::{acts, destroys, may_destroy, reads};
use crate::resources::{background, policies, snapshots, transfers, volumes};

pub fn add(all: &mut Vec<Operation>) {
    operations! { all, "snapshots":
        "GET /volumes/{volume}/snapshots", list_snapshots, READ, snapshots::list,
            ["volume snapshots"], reads(),
            "List the snapshots of a volume, by name.";
        "POST /volumes/{volume}/snapshots", take_snapshot, SNAPSHOT, snapshots::take,
            ["volume snapshot"], acts("Take snapshot `{volume}@{name}`"),
            "Take a snapshot. The volume may be in use.";
        "POST /snapshot-groups", take_snapshot_group, SNAPSHOT, snapshots::take_group,
            ["volume snapshot"], acts("Take the snapshots {snapshots}"),
            "Take snapshots of several volumes at one instant.";
        "GET /volumes/{volume}/snapshots/{snapshot}", get_snapshot, READ, snapshots::get,
            ["volume snapshots"], reads(),
            "Show a snapshot.";
        "PATCH /volumes/{volume}/snapshots/{snapshot}", change_snapshot, SNAPSHOT, snapshots::change,
            ["volume snapshot-priority"], acts("Give snapshot `{volume}@{snapshot}` the priority {priority}"),
            "Change the priority of a snapshot.";
        "DELETE /volumes/{volume}/snapshots/{snapshot}", delete_snapshot, SNAPSHOT, snapshots::delete,
            ["volume delete"], destroys(snapshots::deletion),
            "Delete a snapshot. It must be neither open nor a LUN. Native clones keep their content.";
        "POST /volumes/{volume}/snapshots/{snapshot}/clones", create_clone, MANAGE, volumes::create_clone,
            ["volume clone"], acts("Create volume `{name}` from snapshot `{volume}@{snapshot}`"),
            "Create a volume that starts with the content of a snapshot.";
        "POST /volumes/{volume}/snapshots/{snapshot}/rollback", roll_back, WRITE_AND_SNAPSHOT, background::roll_back,
            ["volume rollback"], destroys(background::rollback_destruction),
            "Return a detached volume to a snapshot. All its snapshots stay. After an interruption, the volume cannot be \
            attached until this is repeated. Warning: repeating it discards what was written since.";
        "GET /volumes/{volume}/snapshots/{snapshot}/changes", list_changes, READ, snapshots::changes,
            ["volume diff"], reads(),
            "List the ranges in which a snapshot may differ from another, or from its volume.";
        "GET /volumes/{volume}/snapshots/{snapshot}/content", export_snapshot, READ, transfers::export_snapshot,
            ["volume export"], reads(),
            "Download a snapshot as a raw image.";
        "GET /volumes/{volume}/snapshots/{snapshot}/stream", send_snapshot, READ, transfers::send,
            ["volume send"], reads(),
            "Download a snapshot, or its differences from an older one, as a stream.";
        "POST /volumes/{volume}/stream", receive_snapshots, MANAGE_AND_SNAPSHOT, transfers::receive,
            ["volume receive"], acts("Receive snapshots into volume `{volume}`"),
            "Upload streams, and take their snapshots. A full stream creates the volume.";
        "GET /volumes/{volume}/snapshot-policy", get_snapshot_policy, READ, policies::get,
            ["volume snapshots"], reads(),
            "Show the schedules and the space of a volume's snapshots.";
        "PATCH /volumes/{volume}/snapshot-policy", change_snapshot_policy, SNAPSHOT, policies::change,
            ["volume snapshot-limit"], acts("Limit the space of the snapshots of volume `{volume}`"),
            "Limit the space of a volume's snapshots.";
        "PUT /volumes/{volume}/schedules/{interval}", set_schedule, SNAPSHOT, policies::set_schedule,
            ["volume schedule"], may_destroy("Set a snapshot schedule of volume `{volume}`", policies::schedule_change),
            "Take a snapshot once in each interval.";
        "DELETE /volumes/{volume}/schedules/{interval}", delete_schedule, SNAPSHOT, policies::delete_schedule,
            ["volume schedule"], acts("End the snapshots of volume `{volume}` every {interval} s"),
            "End a schedule. Its snapshots stay.";
        "POST /volumes/{volume}/convert", convert_snapshots, UNSCOPED, background::convert,
            ["volume convert"], acts("Convert volume `{volume}` to native snapshots"),
            "Move a detached volume and its clones from csnap to native snapshots.";
    }
}
