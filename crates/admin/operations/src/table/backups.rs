//! The operations on backups, their targets and their schedules.

use super::{ADMINISTRATOR, UNSCOPED};
use crate::Operation;
use crate::effect::{acts, destroys, may_destroy, reads};
use crate::resources::{backup_maintenance, backup_schedules, backup_targets, backups, cluster_restores};

pub fn add(all: &mut Vec<Operation>) {
    operations! { all, "backups":
        "GET /backup-targets", list_backup_targets, UNSCOPED, backup_targets::list,
            ["backup target list"], reads(),
            "List the cluster's backup targets, by name.";
        "GET /backup-targets/{target}", get_backup_target, UNSCOPED, backup_targets::get,
            ["backup target list"], reads(),
            "Show a backup target, without its secrets.";
        "PUT /backup-targets/{target}", set_backup_target, ADMINISTRATOR, backup_targets::set,
            ["backup target add"], acts("Set backup target `{target}`"),
            "Add a backup target, or replace its credentials. It creates a repository there unless one exists. The location \
            of a target cannot change.";
        "DELETE /backup-targets/{target}", delete_backup_target, ADMINISTRATOR, backup_targets::delete,
            ["backup target remove"], destroys(backup_targets::removal),
            "Remove a backup target and its secrets from the cluster. Its backups stay. No schedule may use it.";
        "GET /backup-targets/{target}/backups", list_backups, UNSCOPED, backups::list,
            ["backup list"], reads(),
            "List the backups in a target, oldest first.";
        "POST /backup-targets/{target}/backups", create_backup, UNSCOPED, backups::create,
            ["backup create"], acts("Create a backup in target `{target}`"),
            "Back up volumes or directories at one instant. They may be in use. Warning: repeating it after a restart of the \
            server can make a second backup.";
        "GET /backup-targets/{target}/backups/{backup}", get_backup, UNSCOPED, backups::get,
            ["backup list"], reads(),
            "Show a backup.";
        "DELETE /backup-targets/{target}/backups/{backup}", delete_backup, UNSCOPED, backups::delete,
            ["backup delete"], destroys(backups::deletion),
            "Delete a backup. The other backups stay complete. Pruning then frees its space.";
        "POST /backup-targets/{target}/backups/{backup}/restore", restore_backup, UNSCOPED, backups::restore,
            ["backup restore"], acts("Restore volume `{volume}` from backup {backup}"),
            "Restore a volume of a backup as a new volume. That volume appears only once it is complete.";
        "POST /backup-targets/{target}/backups/{backup}/restore-path", restore_backup_path, UNSCOPED, backups::restore_path,
            ["backup restore"], acts("Restore `{path}` from backup {backup}"),
            "Restore a directory of a backup, or anything below one, to a new path. That path appears only once it is complete.";
        "POST /backup-targets/{target}/restore", restore_backups, UNSCOPED, cluster_restores::restore_several,
            ["backup restore"], acts("Restore volumes and directories from backup target `{target}`"),
            "Restore several volumes and directories from their newest backups. A group comes from one instant. What exists is \
            left alone, so repeating it continues. The `results` name what it has restored.";
        "POST /backup-targets/{target}/restore-definitions", restore_definitions, ADMINISTRATOR,
            cluster_restores::restore_definitions,
            ["backup restore"], acts("Restore definitions from backup target `{target}`"),
            "Create the missing schedules, quotas, iSCSI targets, shares and HA resources from the newest backup of the \
            metadata. Services and backup schedules stay stopped. The `results` have the state of each definition.";
        "POST /backup-targets/{target}/verify", verify_backups, UNSCOPED, backup_maintenance::verify,
            ["backup verify"], acts("Verify backup target `{target}`"),
            "Check that all backups in a target can be restored. If it finds damage, the operation fails, and its \
            `backup_report` names the damage.";
        "POST /backup-targets/{target}/prune", prune_backups, UNSCOPED, backup_maintenance::prune,
            ["backup prune"],
            may_destroy("Prune backup target `{target}` without deleting a backup", backup_maintenance::pruning),
            "Delete expired backups, and free the space that no backup needs. It waits for running backups, and new ones \
            wait for it.";
        "POST /backup-targets/{target}/unlock", unlock_backup_target, UNSCOPED, backup_maintenance::unlock,
            ["backup unlock"], acts("Remove locks from backup target `{target}`"),
            "Remove the locks that ended processes have left in a target, and list the others.";
        "GET /backup-schedules", list_backup_schedules, UNSCOPED, backup_schedules::list,
            ["backup schedule list"], reads(),
            "List the backup schedules, by name.";
        "GET /backup-schedules/{schedule}", get_backup_schedule, UNSCOPED, backup_schedules::get,
            ["backup schedule show"], reads(),
            "Show a backup schedule, with the volumes that it selects.";
        "PUT /backup-schedules/{schedule}", set_backup_schedule, UNSCOPED, backup_schedules::set,
            ["backup schedule set"], may_destroy("Set backup schedule `{schedule}`", backup_schedules::change),
            "Add a backup schedule, or replace all its options. A new or changed schedule runs at once, unless it is paused.";
        "POST /backup-schedules/{schedule}/preview", preview_backup_schedule, UNSCOPED, backup_schedules::preview,
            ["backup schedule set"], acts("Preview a change of backup schedule `{schedule}`"),
            "Show what setting a backup schedule would select, and which backups it would delete. It changes nothing.";
        "DELETE /backup-schedules/{schedule}", delete_backup_schedule, UNSCOPED, backup_schedules::delete,
            ["backup schedule remove"], destroys(backup_schedules::removal),
            "Remove a backup schedule. Its backups stay, and no longer expire.";
        "POST /backup-schedules/{schedule}/pause", pause_backup_schedule, UNSCOPED, backup_schedules::pause,
            ["backup schedule pause"], acts("Pause backup schedule `{schedule}`"),
            "Pause a backup schedule. A run in progress stops.";
        "POST /backup-schedules/{schedule}/resume", resume_backup_schedule, UNSCOPED, backup_schedules::resume,
            ["backup schedule resume"], acts("Resume backup schedule `{schedule}`"),
            "Resume a backup schedule that is paused, or that is held after a restore of the metadata.";
        "POST /backup-schedules/{schedule}/run", run_backup_schedule, UNSCOPED, backup_schedules::run,
            ["backup schedule run"], acts("Run backup schedule `{schedule}`"),
            "Run a backup schedule now. Cancelling ends only the wait.";
    }
}
