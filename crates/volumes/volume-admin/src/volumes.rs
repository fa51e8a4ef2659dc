//! Creates, changes and deletes volumes. Each step is a file operation; see `docs/internals/formats/volumes.md`.

pub mod attachment;
mod attribute_scan;
pub mod backups;
pub mod deleted;
pub mod encryption;
pub mod handover;
pub mod inventory;
pub mod mapped;
mod marks;
pub mod replacement;
pub mod rewrite;
pub mod serial_number;
pub(crate) mod space;

pub use attribute_scan::all_with_xattr;
pub(crate) use marks::set_byte_lock;
pub use marks::{change_marks, claim_direct_access, marks};
pub use session::files::{ClusterFile as VolumeFile, by_inode, create_directory, create_unnamed, directory, lookup};
pub use session::locks::{CHANGE_LOCK, CHANGE_TIMEOUT, lock, lock_as, lock_holders, lock_operation, range_operation};
pub use session::records::require_level;

use crate::Engines;
use crate::snapshots::{self, native};
use anyhow::Result;
use client::{ClientAnswer, ClientOp};
use session::error::ErrorKind;
use session::files::{self, creation_error};
use session::leader::Leader;
use session::link::Link;
use session::monitor::Connection;
use session::{bail_as, ensure_as, error_as};
use std::ops::Range;
use std::time::{Duration, Instant};
use types::{InodeId, Layout};
use volume::Limits;
use wire::description::SessionDescription;
use wire::locks::{LockResult, TO_END};
use wire::names::{FileKind, MetaError, MetaOp, MetaOutcome, RenameMode, SetAttr, XattrMode};
use wire::volume::{BASE_READER_BYTE, DIRECTORY, LIMITS_XATTR, OPENER_XATTR, READER_BYTE, VolumeEvent, VolumeSummary};

/// The largest volume, in bytes.
pub const SIZE_MAX: u64 = 1 << 50;
/// A lock on this range excludes all users of a file.
pub const WHOLE_FILE: Range<u64> = 0..TO_END;
/// Long enough for a gateway to close a volume, and for the leader to end the session of one that has exited.
pub const RELEASE_TIMEOUT: Duration = Duration::from_millis(2500);
/// The attribute in which a provisioner, such as the CSI driver, describes its volume or directory.
pub const LABEL_XATTR: &str = wire::attributes::LABEL.name;
/// The CSI driver appends this to the name of a deleted claim's volume or directory, while its snapshots are still needed.
pub const DELETED_CLAIM_SUFFIX: &str = ".deleted";

/// Whether one of the [`lock_holders`] is a process on this host.
pub(crate) fn is_on_this_host(holder: &str) -> bool {
    SessionDescription::parse(holder).host == session::host_name()
}

/// Returns the layout that a new volume inherits.
pub fn default_layout(link: &mut Link) -> Result<Layout> {
    let parent = directory(link, DIRECTORY)?.unwrap_or(files::ROOT);
    Ok(by_inode(link, parent)?.layout)
}

pub fn find(link: &mut Link, name: &str) -> Result<Option<VolumeFile>> {
    let Some(parent) = directory(link, DIRECTORY)? else { return Ok(None) };
    Ok(lookup(link, parent, name)?.filter(|(kind, _)| *kind == FileKind::File).map(|(_, file)| file))
}

/// Returns the file and the size of a volume. Unlike [`find`], it does not wait for a gateway whose writes are stalled.
pub fn peek(link: &mut Link, name: &str) -> Result<Option<(InodeId, u64)>> {
    files::peek_in(link, DIRECTORY, name)
}

/// Like [`peek`], but fails if there is no such volume.
pub fn inode_of(link: &mut Link, name: &str) -> Result<InodeId> {
    peek(link, name)?.map(|(ino, _)| ino).ok_or_else(|| not_found(name))
}

/// Like [`find`], but fails if there is no such volume.
pub fn get(link: &mut Link, name: &str) -> Result<VolumeFile> {
    find(link, name)?.ok_or_else(|| not_found(name))
}

pub fn all_volumes(leader: &mut Leader) -> Result<Vec<VolumeSummary>> {
    leader.call(Connection::serves_volumes, |leader| leader.volumes().map(Some))
}

/// Returns the name of the volume with an inode.
pub fn volume_name(leader: &mut Leader, ino: InodeId) -> Result<Option<String>> {
    let volumes = all_volumes(leader)?;
    Ok(volumes.into_iter().find(|volume| volume.ino == ino).and_then(|volume| String::from_utf8(volume.name).ok()))
}

pub fn not_found(name: &str) -> anyhow::Error {
    match volume::split_name(name) {
        Some((volume, _)) => error_as!(
            InvalidInput,
            "`{name}` is the name of a snapshot, but this command needs a volume; `pstorage volume snapshots {volume}` \
             shows snapshots"
        ),
        None => error_as!(NotFound, "volume `{name}` does not exist; `pstorage volume list` shows the existing ones"),
    }
}

fn exists(name: &str) -> anyhow::Error {
    error_as!(Exists, "volume `{name}` already exists; choose another name, or delete it first")
}

fn check_size(size: u64) -> Result<()> {
    ensure_as!(
        InvalidInput,
        (1..=SIZE_MAX).contains(&size),
        "invalid size of {size} bytes: a volume must have between 1 byte and 1 PiB"
    );
    Ok(())
}

/// Prepares a new volume, which nothing else can see before [`publish`].
pub fn prepare(link: &mut Link, name: &str, size: u64) -> Result<VolumeFile> {
    volume::check_name(name)?;
    check_size(size)?;
    let parent = create_directory(link, DIRECTORY)?;
    if lookup(link, parent, name)?.is_some() {
        return Err(exists(name));
    }
    deleted::prepare_directory(link)?;
    let file = create_unnamed(link, parent, name)?;
    link.meta(MetaOp::Setattr { ino: file.ino, set: SetAttr { size: Some(size), ..SetAttr::default() } })??;
    let mode = attachment::default_mode(link)?;
    attachment::set_mode(link, &file, mode)?;
    Ok(VolumeFile { size, ..file })
}

/// Gives a prepared volume its name.
pub fn publish(link: &mut Link, file: &VolumeFile) -> Result<()> {
    let parent = create_directory(link, DIRECTORY)?;
    match link.meta(MetaOp::Link { ino: file.ino, parent, name: file.name.clone().into() })? {
        Ok(_) => link.report(VolumeEvent::Created { volume: file.name.clone(), size: file.size }),
        Err(MetaError::Exists) => return Err(exists(&file.name)),
        Err(e) => return Err(creation_error(e)),
    }
    Ok(())
}

/// Returns a volume that no other command can change until this session ends.
pub fn get_for_change(link: &mut Link, name: &str) -> Result<VolumeFile> {
    loop {
        let ino = get(link, name)?.ino;
        if let Err(holders) = lock(link, ino, CHANGE_LOCK, CHANGE_TIMEOUT)? {
            bail_as!(
                Busy,
                "another command is changing volume `{name}` (it is open on {}); try again later",
                holders.join(", ")
            );
        }
        let file = get(link, name)?;
        if file.ino == ino {
            return attachment::allow_maintenance(link, ino).map(|()| file);
        }
    }
}

/// Keeps gateways out until this session ends. Fails if one has the volume open. `action` completes "cannot …".
///
/// A waiting lock request makes the leader end the session of a disconnected holder. That is right for a process on this
/// host, which must have exited. A gateway elsewhere may only be cut off, so the request does not wait for it.
pub fn lock_detached(link: &mut Link, file: &VolumeFile, action: &str) -> Result<()> {
    lock_against_users(link, file, WHOLE_FILE, action)
}

/// Like [`lock_detached`], for the users whose locks are in a range.
pub(crate) fn lock_against_users(link: &mut Link, file: &VolumeFile, range: Range<u64>, action: &str) -> Result<()> {
    snapshots::mirrored::check_not_copy(link, file, action)?;
    // A gateway gives up its claim before its lock, so the owner is checked last. It makes the better message.
    let locked = lock_out_users(link, file, range, action);
    attachment::check_unowned(link, file.ino, &file.name, action)?;
    // A lock on the whole file has replaced the others.
    locked.and_then(|()| attachment::allow_maintenance(link, file.ino))
}

fn lock_out_users(link: &mut Link, file: &VolumeFile, range: Range<u64>, action: &str) -> Result<()> {
    if range.contains(&READER_BYTE) {
        backups::stop_scheduled(link, file.ino)?;
    }
    let deadline = Instant::now() + RELEASE_TIMEOUT;
    let holders = loop {
        let attempt = link.run(lock_operation(file.ino, range.clone(), false))??;
        if attempt == ClientAnswer::Meta(MetaOutcome::Lock(LockResult::Held)) {
            link.depend_on_session();
            return Ok(());
        }
        let holders = lock_holders(link, file.ino)?;
        if holders.iter().all(|holder| is_on_this_host(holder)) {
            match lock(link, file.ino, range.clone(), RELEASE_TIMEOUT)? {
                Ok(()) => return Ok(()),
                Err(holders) => break holders,
            }
        } else if Instant::now() >= deadline {
            break holders;
        }
        link.sleep(Duration::from_millis(200))?;
    };
    bail_as!(
        InUse,
        "cannot {action} volume `{}`: it is attached, and in use by {}; stop its users first. A gateway that has died counts \
         as attached for up to 35 s",
        file.name,
        holders.join(", ")
    )
}

/// The value of the opener attribute after [`fence_gateways`]. A gateway's first write replaces it.
pub(crate) fn opener_token(link: &Link) -> Vec<u8> {
    format!("{:016x}", link.me.0).into_bytes()
}

/// Makes a gateway that has lost its session, and does not know yet, fail instead of resuming on changed content.
pub fn fence_gateways(link: &mut Link, file: &VolumeFile) -> Result<()> {
    let value = opener_token(link);
    link.meta(MetaOp::Setxattr { ino: file.ino, name: OPENER_XATTR.into(), value, mode: XattrMode::Either })??;
    Ok(())
}

/// Changes the size. The caller must have the volume to itself in order to shrink it.
pub fn set_size(link: &mut Link, file: &mut VolumeFile, size: u64) -> Result<()> {
    check_size(size)?;
    if size > file.size {
        // Growth changes no snapshot.
        claim_direct_access(link, file.ino, true)?;
    }
    link.run(ClientOp::Truncate { ino: file.ino, size })??;
    link.run(ClientOp::Close { ino: file.ino })??;
    file.size = size;
    Ok(())
}

pub fn limits(link: &mut Link, file: &VolumeFile) -> Result<Limits> {
    match link.meta(MetaOp::Getxattr { ino: file.ino, name: LIMITS_XATTR.into() })? {
        Ok(MetaOutcome::Body(value)) => Ok(Limits::decode(&value)),
        Ok(_) | Err(MetaError::NoAttr) => Ok(Limits::default()),
        Err(e) => Err(e.into()),
    }
}

pub fn set_limits(link: &mut Link, file: &VolumeFile, limits: Limits) -> Result<()> {
    let name = LIMITS_XATTR.into();
    let value = limits.encode();
    link.meta(MetaOp::Setxattr { ino: file.ino, name, value, mode: XattrMode::Either })?.map_err(creation_error)?;
    Ok(())
}

/// Renames a volume from [`get_for_change`], unless it is attached: its user would reconnect to whichever volume has the old
/// name by then.
pub fn rename(link: &mut Link, file: &VolumeFile, new_name: &str) -> Result<()> {
    volume::check_name(new_name)?;
    // Clones find their base by its inode. Gateways of earlier releases count as readers of the snapshot instead.
    lock_against_users(link, file, 0..BASE_READER_BYTE, "rename").map_err(|e| name_clones(link, file, e))?;
    rename_unchecked(link, file, new_name)
}

pub(crate) fn rename_unchecked(link: &mut Link, file: &VolumeFile, new_name: &str) -> Result<()> {
    let parent = create_directory(link, DIRECTORY)?;
    let mode = RenameMode::NoReplace;
    let name = file.name.clone().into();
    let to_name = new_name.into();
    match link.meta(MetaOp::Rename { parent, name, to_parent: parent, to_name, mode, keep: false })? {
        Ok(_) => link.report(VolumeEvent::Renamed { volume: file.name.clone(), new_name: new_name.into() }),
        Err(MetaError::Exists) => return Err(exists(new_name)),
        Err(e) => return Err(e.into()),
    }
    Ok(())
}

/// Adds to a refusal that the volume's users may only be reading its snapshots.
fn name_clones(link: &mut Link, file: &VolumeFile, refusal: anyhow::Error) -> anyhow::Error {
    match marks(link, file.ino) {
        Ok(marks) if marks.origin.is_some() => ErrorKind::of(&refusal).error(format!(
            "{refusal:#}. A gateway also uses the volume if it has one of its snapshots open, or runs an earlier release and \
             serves a clone"
        )),
        _ if native::list(link, file.ino).is_ok_and(|all| all.snapshots.iter().any(|s| s.is_open)) => {
            ErrorKind::of(&refusal)
                .error(format!("{refusal:#}. A gateway also uses the volume if it has one of its snapshots open"))
        }
        _ => refusal,
    }
}

/// Deletes a volume from [`get_for_change`] for good, unless it is attached.
pub fn delete(engines: Engines, link: &mut Link, file: &VolumeFile) -> Result<()> {
    snapshots::check_no_snapshots(engines, link, file, "delete")?;
    lock_detached(link, file, "delete")?;
    let marks = engines.stores.remove_empty_store(link, file)?;
    let parent = create_directory(link, DIRECTORY)?;
    link.meta(MetaOp::Unlink { parent, name: file.name.clone().into(), keep: false })??;
    link.report(VolumeEvent::Deleted { volume: file.name.clone() });
    engines.stores.forget_clone(link, &marks);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::assert_refused;

    #[test]
    fn a_volume_has_from_one_byte_to_one_pebibyte() {
        check_size(1).unwrap();
        check_size(1 << 50).unwrap();
        for size in [0, (1 << 50) + 1] {
            assert_refused(check_size(size), ErrorKind::InvalidInput, "between 1 byte and 1 PiB");
        }
    }

    #[test]
    fn a_snapshot_in_the_place_of_a_volume_is_not_reported_as_missing() {
        assert_refused::<()>(Err(not_found("v")), ErrorKind::NotFound, "volume `v` does not exist");
        assert_refused::<()>(Err(not_found("v@a")), ErrorKind::InvalidInput, "`pstorage volume snapshots v`");
    }
}
