//! Replaces the whole content of a volume in one step, by renaming a new file over its file.

use crate::Engines;
use crate::properties::{Operation, Property};
use crate::snapshots::{self, native};
use crate::volumes::{self, VolumeFile, attachment};
use anyhow::{Result, bail};
use session::bail_as;
use session::files::{creation_error, new_inode};
use session::link::Link;
use types::InodeId;
use volume::IDENTITY_XATTR;
use wire::file_snapshots::{Change, Settings};
use wire::names::{MetaError, MetaOp, MetaOutcome, NewInode, RenameMode, XattrMode};
use wire::volume::{DIRECTORY, VolumeEvent};

/// Returns the identity that the users of a volume see.
pub fn identity(link: &mut Link, ino: InodeId) -> Result<[u8; 16]> {
    let stored = session::files::xattr(link, ino, IDENTITY_XATTR)?;
    Ok(identity_from(link.cluster, ino, stored.as_deref()))
}

/// Like [`identity`], from the value of the file's attribute.
pub(super) fn identity_from(cluster: types::ClusterId, ino: InodeId, stored: Option<&[u8]>) -> [u8; 16] {
    stored.and_then(volume::decode_identity).unwrap_or(volume::device_id(cluster, ino))
}

/// Locks a volume from [`volumes::get_for_change`] against gateways, and returns an empty file with its identity and
/// attributes. The file has no name, and disappears with the session unless it is passed to [`commit`].
pub fn prepare(engines: Engines, link: &mut Link, old: &VolumeFile) -> Result<VolumeFile> {
    snapshots::check_replaceable(engines, link, old, "overwrite")?;
    // Reservations belong to the identity, so new content does not make them current.
    if let Some(fault) = volumes::marks(link, old.ino)?.restore_fault().filter(|fault| fault.has_reservations) {
        bail_as!(InUse, "cannot overwrite volume `{}`: {}", old.name, fault.explain(&old.name));
    }
    volumes::lock_detached(link, old, "overwrite")?;
    volumes::backups::delete_bases(link, old)?;
    snapshots::mirrored::delete_recovery_points(link, old.ino)?;
    create_successor(link, old)
}

/// Like [`prepare`], without its checks and its lock.
pub fn create_successor(link: &mut Link, old: &VolumeFile) -> Result<VolumeFile> {
    let MetaOutcome::Attr { attr, layout, .. } = link.meta(MetaOp::Getattr { ino: old.ino })?? else {
        bail!("unexpected reply from the cluster: expected attributes");
    };
    let parent = volumes::create_directory(link, DIRECTORY)?;
    let new = new_inode(attr.mode);
    let create =
        MetaOp::Tmpfile { parent, new: NewInode { uid: attr.uid, gid: attr.gid, ..new }, layout: Some(layout) };
    let MetaOutcome::Attr { attr, .. } = link.meta(create)?.map_err(creation_error)? else {
        bail!("unexpected reply from the cluster: expected attributes");
    };
    link.depend_on_session();
    let MetaOutcome::List(names) = link.meta(MetaOp::Listxattr { ino: old.ino })?? else {
        bail!("unexpected reply from the cluster: expected attribute names");
    };
    let mut attributes = vec![(IDENTITY_XATTR.into(), volume::encode_identity(identity(link, old.ino)?))];
    let is_copied =
        |name: &Vec<u8>| Property::of_attribute(name).is_none_or(|own| own.is_carried_by(Operation::Import));
    for name in names.into_iter().filter(|name| is_copied(name) && name != IDENTITY_XATTR.as_bytes()) {
        if let MetaOutcome::Body(value) = link.meta(MetaOp::Getxattr { ino: old.ino, name: name.clone() })?? {
            attributes.push((name, value));
        }
    }
    for (name, value) in attributes {
        link.meta(MetaOp::Setxattr { ino: attr.ino, name, value, mode: XattrMode::Either })?.map_err(creation_error)?;
    }
    let settings = native::list(link, old.ino)?.settings;
    if settings != Settings::default() {
        let size_limit = Some(settings.size_limit);
        let when_full = Some(settings.when_full);
        native::change(link, Change::Configure { ino: attr.ino, size_limit, when_full })?;
    }
    let new = VolumeFile { ino: attr.ino, size: 0, layout, ..old.clone() };
    let mode = attachment::query(link, old.ino)?.attachment.mode;
    attachment::set_mode(link, &new, mode).map(|()| new)
}

/// Makes a file from [`prepare`], whose content must be durable, the volume.
pub fn commit(link: &mut Link, new: &VolumeFile) -> Result<()> {
    let parent = volumes::create_directory(link, DIRECTORY)?;
    // Only a file with a name can be renamed. No volume can be given this name, so one that has it is left from a command
    // that died between the two steps.
    let name = format!(".{}.new", new.name).into_bytes();
    match link.meta(MetaOp::Unlink { parent, name: name.clone(), keep: false })? {
        Ok(_) | Err(MetaError::NotFound) => {}
        Err(e) => return Err(e.into()),
    }
    link.meta(MetaOp::Link { ino: new.ino, parent, name: name.clone() })?.map_err(creation_error)?;
    let to_name = new.name.clone().into();
    let mode = RenameMode::Replace;
    link.meta(MetaOp::Rename { parent, name, to_parent: parent, to_name, mode, keep: false })??;
    link.report(VolumeEvent::Overwritten { volume: new.name.clone() });
    Ok(())
}
