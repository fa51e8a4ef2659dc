//! The operations on volumes and their attachments.

use super::{MANAGE, READ, UNSCOPED};
use crate::Operation;
use crate::effect::{acts, destroys, may_destroy, reads};
use crate::resources::{
    attachments, background, deleted_volumes, encoding, imports, retained, scrubs, transfers, volume_repairs, volumes,
};

pub fn add(all: &mut Vec<Operation>) {
    operations! { all, "volumes":
        "GET /volumes", list_volumes, READ, volumes::list,
            ["volume list"], reads(),
            "List the volumes in the token's scope, by name.";
        "POST /volumes", create_volume, MANAGE, volumes::create,
            ["volume create"], acts("Create volume `{name}`"),
            "Create an empty volume. It takes no space yet, so a full cluster accepts it with a warning.";
        "GET /volumes/{volume}", get_volume, READ, volumes::get,
            ["volume info"], reads(),
            "Show a volume.";
        "PATCH /volumes/{volume}", change_volume, MANAGE, volumes::change,
            ["volume set"], acts("Change the settings of volume `{volume}`"),
            "Change the settings of a volume.";
        "DELETE /volumes/{volume}", delete_volume, MANAGE, volumes::delete,
            ["volume delete"], destroys(volumes::deletion),
            "Delete a volume. It must be neither attached nor a LUN. It can be restored for the time of the setting \
            `volume.keep_deleted`.";
        "GET /deletion-policy", get_deletion_policy, READ, deleted_volumes::policy,
            ["config get"], reads(),
            "Show how long a deleted volume can be restored.";
        "GET /deleted-volumes", list_deleted_volumes, READ, deleted_volumes::list,
            ["volume deleted"], reads(),
            "List the deleted volumes in the token's scope that can be restored.";
        "POST /deleted-volumes/{volume}/undelete", undelete_volume, MANAGE, deleted_volumes::undelete,
            ["volume undelete"], acts("Restore the deleted volume `{volume}`"),
            "Restore a deleted volume with its snapshots.";
        "DELETE /deleted-volumes/{volume}", purge_volume, MANAGE, deleted_volumes::purge,
            ["volume purge"], destroys(deleted_volumes::purge_destruction),
            "Free the space of deleted volumes now, so that they cannot be restored. Those with snapshots also need the right \
            `snapshot`.";
        "POST /volumes/{volume}/resize", resize_volume, MANAGE, volumes::resize,
            ["volume resize", "iscsi lun-grow"],
            may_destroy("Resize volume `{volume}` to {size} bytes", volumes::shrinking),
            "Resize a volume. It can grow while it is attached or is a LUN.";
        "POST /volumes/{volume}/rename", rename_volume, MANAGE, volumes::rename,
            ["volume rename"], acts("Rename volume `{volume}` to `{name}`"),
            "Rename a volume. It must be neither attached nor a LUN.";
        "POST /volumes/{volume}/flatten", flatten_volume, MANAGE, background::flatten,
            ["volume flatten"], acts("Flatten volume `{volume}`"),
            "Copy into a clone what it still reads from its snapshot. The clone may be in use. Any other volume stays as it \
            is.";
        "POST /volumes/{volume}/rekey", rekey_volume, UNSCOPED, volume_repairs::rekey,
            ["volume rekey"], acts("Protect volume `{volume}` with the encryption key `{encryption_key}`"),
            "Protect an encrypted volume with another key, without rewriting its data. The server's host needs both keys.";
        "DELETE /volumes/{volume}/damage", clear_damage, MANAGE, volume_repairs::clear_damage,
            ["volume clear-damage"], acts("Declare the damaged volume `{volume}` intact"),
            "Declare the content of a damaged volume intact. It changes no data, and the existing snapshots keep their marks.";
        "POST /volumes/{volume}/scrub", scrub_volume, UNSCOPED, scrubs::scrub_volume,
            ["scrub"], acts("Scrub volume `{volume}`"),
            "Verify all replicas of a volume, and repair corruption. The operation fails unless that proves the volume intact.";
        "GET /volumes/{volume}/encoding", get_volume_encoding, READ, encoding::get,
            ["encode"], reads(),
            "Show how much of a volume is erasure coded.";
        "POST /volumes/{volume}/encode", encode_volume, UNSCOPED, encoding::encode,
            ["encode"], acts("Convert volume `{volume}` to its encoding"),
            "Convert all chunks to the volume's `encoding`, or back to replicas, without waiting until they are quiet. The \
            volume may be in use. Cancelling ends only the wait.";
        "GET /volumes/{volume}/content", export_volume, READ, transfers::export_volume,
            ["volume export"], reads(),
            "Download a volume as a raw image. It may be inconsistent if the volume is in use.";
        "PUT /volumes/{volume}/content", import_volume, MANAGE, transfers::import,
            ["volume import"], destroys(transfers::import_destruction),
            "Upload a raw image. It creates the volume or replaces its content, but only once it is complete.";
        "POST /volumes/{volume}/imports", start_import, MANAGE, imports::start,
            ["volume import"], acts("Import an image as the new volume `{volume}`"),
            "Begin the upload of a disk image in any format, as a new volume. Send the file to the operation's `data`. The \
            import fails after ten minutes without data.";
        "POST /recovery", recover_volumes, UNSCOPED, background::recover,
            ["volume recover"],
            may_destroy("Recover volumes after a restore of the metadata", background::recovery_destruction),
            "Make volumes usable again after a restore of the metadata.";
        "GET /retained", list_retained, UNSCOPED, retained::list,
            ["volume retained"], reads(),
            "List the deleted volumes and files that remain for their clones.";
        "GET /space", get_space, READ, volumes::space,
            ["status"], reads(),
            "Show the cluster's free space.";
    }
    operations! { all, "attachments":
        "GET /volumes/{volume}/attachment", get_attachment, READ, attachments::get,
            ["volume info"], reads(),
            "Show who may write a volume.";
        "PUT /volumes/{volume}/attachment", attach_volume, MANAGE, attachments::attach,
            ["volume attach"], acts("Attach volume `{volume}` to `{owner}`"),
            "Give an exclusive volume an owner. After the response, no write of a former owner takes effect. Warning: \
            repeating it with `force` also fences the new owner's writer, if that has started.";
        "DELETE /volumes/{volume}/attachment", detach_volume, MANAGE, attachments::detach,
            ["volume detach"], acts("Detach volume `{volume}`"),
            "Leave a volume without an owner. Warning: repeating it also detaches an owner that has attached since.";
        "POST /volumes/{volume}/attachment/readmit", readmit_clients, MANAGE, attachments::readmit,
            ["volume attach"], acts("Readmit the clients of `{owner}` to volume `{volume}`"),
            "Lift the fences of an owner's iSCSI targets and remote NBD clients. The fenced guest must have been stopped.";
        "PUT /volumes/{volume}/migration", begin_migration, MANAGE, attachments::begin_migration,
            ["volume migrate"], acts("Begin to migrate volume `{volume}` to `{owner}`"),
            "Admit one writer of another owner, for a live migration.";
        "POST /volumes/{volume}/migration/finish", finish_migration, MANAGE, attachments::finish_migration,
            ["volume migrate"], acts("Finish the migration of volume `{volume}`"),
            "Make the migration's target the owner, and fence the source's writer.";
        "POST /volumes/{volume}/migration/abort", abort_migration, MANAGE, attachments::abort_migration,
            ["volume migrate"], acts("Abort the migration of volume `{volume}`"),
            "End a migration, and fence its target's writer.";
    }
}
