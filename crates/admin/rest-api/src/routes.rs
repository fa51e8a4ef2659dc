//! The table of routes.

/// Appends a group of routes to `$all`.
macro_rules! routes {
    ($all:ident, $tag:literal: $($line:literal, $id:ident, $needs:ident, $handler:path, $text:literal;)+) => {
        $all.extend([$(crate::route::Route::new($tag, $line, stringify!($id), $needs, $handler, $text)),+]);
    };
}

mod access;
mod cluster;
mod notifications;

use crate::caller::Needs;
use crate::resources::{
    attachments, backup_maintenance, backup_schedules, backup_targets, backups, deleted_volumes, encoding, imports,
    mirror_peers, mirrors, operations, policies, retained, snapshots, targets, transfers, volumes,
};
use crate::route::Route;
use manage::access::Rights;
use std::sync::LazyLock;

const READ: Needs = Needs::Rights(Rights::READ);
const SNAPSHOT: Needs = Needs::Rights(Rights::SNAPSHOT);
pub const MANAGE: Needs = Needs::Rights(Rights::MANAGE);
pub const WRITE_AND_SNAPSHOT: Needs = Needs::Rights(Rights::WRITE.with(Rights::SNAPSHOT));
pub const MANAGE_AND_SNAPSHOT: Needs = Needs::Rights(Rights::MANAGE.with(Rights::SNAPSHOT));
const UNSCOPED: Needs = Needs::NoScope;
pub const ADMINISTRATOR: Needs = Needs::Administrator;

pub static ALL: LazyLock<Vec<Route>> = LazyLock::new(|| {
    let mut all = Vec::new();
    routes! { all, "volumes":
        "GET /volumes", list_volumes, READ, volumes::list,
            "List the volumes in the token's scope, by name.";
        "POST /volumes", create_volume, MANAGE, volumes::create,
            "Create an empty volume. It takes no space yet, so a full cluster accepts it with a warning.";
        "GET /volumes/{volume}", get_volume, READ, volumes::get,
            "Show a volume.";
        "PATCH /volumes/{volume}", change_volume, MANAGE, volumes::change,
            "Change the settings of a volume.";
        "DELETE /volumes/{volume}", delete_volume, MANAGE, volumes::delete,
            "Delete a volume. It must be neither attached nor a LUN. It can be restored for the time of the setting \
            `volume.keep_deleted`.";
        "GET /deletion-policy", get_deletion_policy, READ, deleted_volumes::policy,
            "Show how long a deleted volume can be restored.";
        "GET /deleted-volumes", list_deleted_volumes, READ, deleted_volumes::list,
            "List the deleted volumes in the token's scope that can be restored.";
        "POST /deleted-volumes/{volume}/undelete", undelete_volume, MANAGE, deleted_volumes::undelete,
            "Restore a deleted volume with its snapshots.";
        "DELETE /deleted-volumes/{volume}", purge_volume, MANAGE, deleted_volumes::purge,
            "Free the space of deleted volumes now, so that they cannot be restored. Those with snapshots also need the right \
            `snapshot`.";
        "POST /volumes/{volume}/resize", resize_volume, MANAGE, volumes::resize,
            "Resize a volume. It can grow while it is attached or is a LUN.";
        "POST /volumes/{volume}/rename", rename_volume, MANAGE, volumes::rename,
            "Rename a volume. It must be neither attached nor a LUN.";
        "POST /volumes/{volume}/flatten", flatten_volume, MANAGE, operations::flatten,
            "Copy into a clone what it still reads from its snapshot. The clone may be in use. Any other volume stays as it \
            is.";
        "GET /volumes/{volume}/encoding", get_volume_encoding, READ, encoding::get,
            "Show how much of a volume is erasure coded.";
        "POST /volumes/{volume}/encode", encode_volume, UNSCOPED, encoding::encode,
            "Convert all chunks to the volume's `encoding`, or back to replicas, without waiting until they are quiet. The \
            volume may be in use. Cancelling ends only the wait.";
        "GET /volumes/{volume}/content", export_volume, READ, transfers::export_volume,
            "Download a volume as a raw image. It may be inconsistent if the volume is in use.";
        "PUT /volumes/{volume}/content", import_volume, MANAGE, transfers::import,
            "Upload a raw image. It creates the volume or replaces its content, but only once it is complete.";
        "POST /volumes/{volume}/imports", start_import, MANAGE, imports::start,
            "Begin the upload of a disk image in any format, as a new volume. Send the file to the operation's `data`. The \
            import fails after ten minutes without data.";
        "POST /recovery", recover_volumes, UNSCOPED, operations::recover,
            "Make volumes usable again after a restore of the metadata.";
        "GET /retained", list_retained, UNSCOPED, retained::list,
            "List the deleted volumes and files that remain for their clones.";
        "GET /space", get_space, READ, volumes::space,
            "Show the cluster's free space.";
    }
    routes! { all, "attachments":
        "GET /volumes/{volume}/attachment", get_attachment, READ, attachments::get,
            "Show who may write a volume.";
        "PUT /volumes/{volume}/attachment", attach_volume, MANAGE, attachments::attach,
            "Give an exclusive volume an owner. After the response, no write of a former owner takes effect. Warning: \
            repeating it with `force` also fences the new owner's writer, if that has started.";
        "DELETE /volumes/{volume}/attachment", detach_volume, MANAGE, attachments::detach,
            "Leave a volume without an owner. Warning: repeating it also detaches an owner that has attached since.";
        "POST /volumes/{volume}/attachment/readmit", readmit_clients, MANAGE, attachments::readmit,
            "Lift the fences of an owner's iSCSI targets and remote NBD clients. The fenced guest must have been stopped.";
        "PUT /volumes/{volume}/migration", begin_migration, MANAGE, attachments::begin_migration,
            "Admit one writer of another owner, for a live migration.";
        "POST /volumes/{volume}/migration/finish", finish_migration, MANAGE, attachments::finish_migration,
            "Make the migration's target the owner, and fence the source's writer.";
        "POST /volumes/{volume}/migration/abort", abort_migration, MANAGE, attachments::abort_migration,
            "End a migration, and fence its target's writer.";
    }
    routes! { all, "snapshots":
        "GET /volumes/{volume}/snapshots", list_snapshots, READ, snapshots::list,
            "List the snapshots of a volume, by name.";
        "POST /volumes/{volume}/snapshots", take_snapshot, SNAPSHOT, snapshots::take,
            "Take a snapshot. The volume may be in use.";
        "POST /snapshot-groups", take_snapshot_group, SNAPSHOT, snapshots::take_group,
            "Take snapshots of several volumes at one instant.";
        "GET /volumes/{volume}/snapshots/{snapshot}", get_snapshot, READ, snapshots::get,
            "Show a snapshot.";
        "PATCH /volumes/{volume}/snapshots/{snapshot}", change_snapshot, SNAPSHOT, snapshots::change,
            "Change the priority of a snapshot.";
        "DELETE /volumes/{volume}/snapshots/{snapshot}", delete_snapshot, SNAPSHOT, snapshots::delete,
            "Delete a snapshot. It must be neither open nor a LUN. Native clones keep their content.";
        "POST /volumes/{volume}/snapshots/{snapshot}/clones", create_clone, MANAGE, volumes::create_clone,
            "Create a volume that starts with the content of a snapshot.";
        "POST /volumes/{volume}/snapshots/{snapshot}/rollback", roll_back, WRITE_AND_SNAPSHOT, operations::roll_back,
            "Return a detached volume to a snapshot. All its snapshots stay. After an interruption, the volume cannot be \
            attached until this is repeated. Warning: repeating it discards what was written since.";
        "GET /volumes/{volume}/snapshots/{snapshot}/changes", list_changes, READ, snapshots::changes,
            "List the ranges in which a snapshot may differ from another, or from its volume.";
        "GET /volumes/{volume}/snapshots/{snapshot}/content", export_snapshot, READ, transfers::export_snapshot,
            "Download a snapshot as a raw image.";
        "GET /volumes/{volume}/snapshots/{snapshot}/stream", send_snapshot, READ, transfers::send,
            "Download a snapshot, or its differences from an older one, as a stream.";
        "POST /volumes/{volume}/stream", receive_snapshots, MANAGE_AND_SNAPSHOT, transfers::receive,
            "Upload streams, and take their snapshots. A full stream creates the volume.";
        "GET /volumes/{volume}/snapshot-policy", get_snapshot_policy, READ, policies::get,
            "Show the schedules and the space of a volume's snapshots.";
        "PATCH /volumes/{volume}/snapshot-policy", change_snapshot_policy, SNAPSHOT, policies::change,
            "Limit the space of a volume's snapshots.";
        "PUT /volumes/{volume}/schedules/{interval}", set_schedule, SNAPSHOT, policies::set_schedule,
            "Take a snapshot once in each interval.";
        "DELETE /volumes/{volume}/schedules/{interval}", delete_schedule, SNAPSHOT, policies::delete_schedule,
            "End a schedule. Its snapshots stay.";
        "POST /volumes/{volume}/convert", convert_snapshots, UNSCOPED, operations::convert,
            "Move a detached volume and its clones from csnap to native snapshots.";
    }
    routes! { all, "backups":
        "GET /backup-targets", list_backup_targets, UNSCOPED, backup_targets::list,
            "List the cluster's backup targets, by name.";
        "GET /backup-targets/{target}", get_backup_target, UNSCOPED, backup_targets::get,
            "Show a backup target, without its secrets.";
        "PUT /backup-targets/{target}", set_backup_target, ADMINISTRATOR, backup_targets::set,
            "Add a backup target, or replace its credentials. It creates a repository there unless one exists. The location \
            of a target cannot change.";
        "DELETE /backup-targets/{target}", delete_backup_target, ADMINISTRATOR, backup_targets::delete,
            "Remove a backup target and its secrets from the cluster. Its backups stay. No schedule may use it.";
        "GET /backup-targets/{target}/backups", list_backups, UNSCOPED, backups::list,
            "List the backups in a target, oldest first.";
        "POST /backup-targets/{target}/backups", create_backup, UNSCOPED, backups::create,
            "Back up volumes or directories at one instant. They may be in use. Warning: repeating it after a restart of the \
            server can make a second backup.";
        "GET /backup-targets/{target}/backups/{backup}", get_backup, UNSCOPED, backups::get,
            "Show a backup.";
        "DELETE /backup-targets/{target}/backups/{backup}", delete_backup, UNSCOPED, backups::delete,
            "Delete a backup. The other backups stay complete. Pruning then frees its space.";
        "POST /backup-targets/{target}/backups/{backup}/restore", restore_backup, UNSCOPED, backups::restore,
            "Restore a volume of a backup as a new volume. That volume appears only once it is complete.";
        "POST /backup-targets/{target}/backups/{backup}/restore-path", restore_backup_path, UNSCOPED, backups::restore_path,
            "Restore a directory of a backup, or anything below one, to a new path. That path appears only once it is complete.";
        "POST /backup-targets/{target}/verify", verify_backups, UNSCOPED, backup_maintenance::verify,
            "Check that all backups in a target can be restored. If it finds damage, the operation fails, and its \
            `backup_report` names the damage.";
        "POST /backup-targets/{target}/prune", prune_backups, UNSCOPED, backup_maintenance::prune,
            "Delete expired backups, and free the space that no backup needs. It waits for running backups, and new ones \
            wait for it.";
        "POST /backup-targets/{target}/unlock", unlock_backup_target, UNSCOPED, backup_maintenance::unlock,
            "Remove the locks that ended processes have left in a target, and list the others.";
        "GET /backup-schedules", list_backup_schedules, UNSCOPED, backup_schedules::list,
            "List the backup schedules, by name.";
        "GET /backup-schedules/{schedule}", get_backup_schedule, UNSCOPED, backup_schedules::get,
            "Show a backup schedule, with the volumes that it selects.";
        "PUT /backup-schedules/{schedule}", set_backup_schedule, UNSCOPED, backup_schedules::set,
            "Add a backup schedule, or replace all its options. A new or changed schedule runs at once, unless it is paused.";
        "POST /backup-schedules/{schedule}/preview", preview_backup_schedule, UNSCOPED, backup_schedules::preview,
            "Show what setting a backup schedule would select, and which backups it would delete. It changes nothing.";
        "DELETE /backup-schedules/{schedule}", delete_backup_schedule, UNSCOPED, backup_schedules::delete,
            "Remove a backup schedule. Its backups stay, and no longer expire.";
        "POST /backup-schedules/{schedule}/pause", pause_backup_schedule, UNSCOPED, backup_schedules::pause,
            "Pause a backup schedule. A run in progress stops.";
        "POST /backup-schedules/{schedule}/resume", resume_backup_schedule, UNSCOPED, backup_schedules::resume,
            "Resume a backup schedule that is paused, or that is held after a restore of the metadata.";
        "POST /backup-schedules/{schedule}/run", run_backup_schedule, UNSCOPED, backup_schedules::run,
            "Run a backup schedule now. Cancelling ends only the wait.";
    }
    routes! { all, "mirrors":
        "GET /mirror-peers", list_mirror_peers, UNSCOPED, mirror_peers::list,
            "List the mirror peers, by name.";
        "POST /mirror-peers/{peer}/token", create_mirror_token, ADMINISTRATOR, mirror_peers::invite,
            "Create the token with which another cluster becomes this peer. It works once, within a day, and replaces an unused one.";
        "POST /mirror-peers", add_mirror_peer, ADMINISTRATOR, mirror_peers::add,
            "Become the peer of the cluster that has issued a token.";
        "PATCH /mirror-peers/{peer}", change_mirror_peer, ADMINISTRATOR, mirror_peers::change,
            "Replace the scope or the addresses of a mirror peer.";
        "DELETE /mirror-peers/{peer}", delete_mirror_peer, ADMINISTRATOR, mirror_peers::delete,
            "Revoke a mirror peer. Its mirrors stop, and their volumes stay.";
        "GET /mirrors", list_mirrors, UNSCOPED, mirrors::list,
            "List the mirrors, by name.";
        "POST /mirrors", add_mirror, UNSCOPED, mirrors::add,
            "Mirror volumes to a peer as one consistent group. The first transfer runs in the background.";
        "GET /mirrors/{mirror}", get_mirror, UNSCOPED, mirrors::get,
            "Show a mirror.";
        "PATCH /mirrors/{mirror}", change_mirror, UNSCOPED, mirrors::change,
            "Change, pause or resume a mirror in its primary cluster.";
        "DELETE /mirrors/{mirror}", delete_mirror, UNSCOPED, mirrors::delete,
            "End a mirror in this cluster. Its volumes stay, and become writable.";
        "POST /mirrors/{mirror}/sync", sync_mirror, UNSCOPED, mirrors::sync,
            "Send the changes now.";
        "POST /mirrors/{mirror}/test", test_mirror, UNSCOPED, mirrors::test,
            "Make writable clones of the newest complete copy.";
        "POST /mirrors/{mirror}/switch", switch_mirror, UNSCOPED, mirrors::switch,
            "Make the peer the primary, without loss. The volumes must not be attached.";
        "POST /mirrors/{mirror}/promote", promote_mirror, UNSCOPED, mirrors::promote,
            "Make this cluster the primary when the peer is gone. The volumes return to the newest complete copy.";
        "POST /mirrors/{mirror}/failback", fail_back_mirror, UNSCOPED, mirrors::fail_back,
            "Make this cluster the copy. The `results` name the snapshots that keep the present content.";
    }
    routes! { all, "operations":
        "GET /operations", list_operations, READ, operations::list,
            "List the operations that the token could have started, by id. The server remembers the last 1000.";
        "GET /operations/{id}", get_operation, READ, operations::get,
            "Show an operation.";
        "PUT /operations/{id}/data", send_import_data, MANAGE, imports::append,
            "Send an import's file, or a part of it. After an interruption, continue at the operation's `received`.";
        "POST /operations/{id}/cancel", cancel_operation, READ, operations::cancel,
            "Ask an operation to stop. It ends once its reads and writes in flight have completed. The token must be one \
            that could have started it.";
    }
    routes! { all, "targets":
        "GET /iscsi/targets", list_targets, UNSCOPED, targets::list,
            "List the iSCSI targets, by name.";
        "GET /iscsi/targets/{target}", get_target, UNSCOPED, targets::get,
            "Show a target.";
        "PUT /iscsi/targets/{target}", create_target, UNSCOPED, targets::create,
            "Create a target without LUNs.";
        "DELETE /iscsi/targets/{target}", delete_target, UNSCOPED, targets::delete,
            "Delete a stopped target. Its volumes are kept.";
        "POST /iscsi/targets/{target}/start", start_target, UNSCOPED, targets::start,
            "Let the agents run the gateways, and wait until they accept logins. After the error `busy`, the agents keep \
            trying.";
        "POST /iscsi/targets/{target}/stop", stop_target, UNSCOPED, targets::stop,
            "Stop the gateways that the agents run.";
        "PUT /iscsi/targets/{target}/luns/{lun}", add_lun, UNSCOPED, targets::add_lun,
            "Add a LUN. To grow it, resize its volume.";
        "PATCH /iscsi/targets/{target}/luns/{lun}", change_lun, UNSCOPED, targets::change_lun,
            "Change the settings of a LUN.";
        "DELETE /iscsi/targets/{target}/luns/{lun}", delete_lun, UNSCOPED, targets::delete_lun,
            "Remove a LUN with its reservations. Its volume is kept.";
        "PUT /iscsi/targets/{target}/accounts/{user}", set_account, UNSCOPED, targets::set_account,
            "Add a CHAP account, or change its secret. Once a target has one, every initiator must authenticate.";
        "DELETE /iscsi/targets/{target}/accounts/{user}", delete_account, UNSCOPED, targets::delete_account,
            "Remove a CHAP account, and end its sessions.";
        "PUT /iscsi/targets/{target}/mutual-account", set_mutual_account, UNSCOPED, targets::set_mutual_account,
            "Set the account with which the target authenticates itself.";
        "DELETE /iscsi/targets/{target}/mutual-account", delete_mutual_account, UNSCOPED, targets::delete_mutual_account,
            "Remove the account with which the target authenticates itself.";
        "PUT /iscsi/targets/{target}/initiators/{initiator}", allow_initiator, UNSCOPED, targets::allow_initiator,
            "Add an initiator to the ACL. Once a target has one, no other can log in.";
        "DELETE /iscsi/targets/{target}/initiators/{initiator}", delete_initiator, UNSCOPED, targets::delete_initiator,
            "Remove an initiator from the ACL.";
        "PUT /iscsi/targets/{target}/portals/{node}/{portal}", add_portal, UNSCOPED, targets::add_portal,
            "Add a portal on a node that runs an agent.";
        "DELETE /iscsi/targets/{target}/portals/{node}/{portal}", delete_portal, UNSCOPED, targets::delete_portal,
            "Remove a portal.";
    }
    access::add(&mut all);
    notifications::add(&mut all);
    cluster::add(&mut all);
    all
});
