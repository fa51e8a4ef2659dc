//! Finds the volumes of a mirror, and their recovery points. A name alone identifies neither.

use crate::store::Listing;
use anyhow::Result;
use mirror::{Found, Partial, Refusal, Snapshot, Volume};
use session::files;
use session::leader::Leader;
use session::link::Link;
use types::InodeId;
use volume_admin::Engines;
use volume_admin::snapshots::damage::DamageState;
use volume_admin::snapshots::{mirrored, native};
use volume_admin::volumes::rewrite::Rewrite;
use volume_admin::volumes::{self, VolumeFile, attachment};
use wire::volume::mirrors::{MEMBER_XATTR, snapshot_name};

/// The name is included, so that two volumes of a mirror cannot exchange their names unnoticed.
fn tag(mirror: u64, name: &str) -> Vec<u8> {
    format!("{mirror:016x} {name}").into_bytes()
}

pub(crate) fn assign(link: &mut Link, file: &VolumeFile, mirror: Option<u64>) -> Result<()> {
    files::set_xattr(link, file.ino, MEMBER_XATTR, mirror.map(|id| tag(id, &file.name)))
}

fn is_member(link: &mut Link, mirror: u64, name: &str, ino: InodeId) -> Result<bool> {
    Ok(files::xattr(link, ino, MEMBER_XATTR)? == Some(tag(mirror, name)))
}

/// Returns the file if it belongs to the mirror.
pub(crate) fn check(link: &mut Link, mirror: u64, file: VolumeFile) -> Result<VolumeFile> {
    if is_member(link, mirror, &file.name, file.ino)? { Ok(file) } else { Err(Refusal::Unrelated(file.name).into()) }
}

/// Returns the files with their change locks.
pub(crate) fn lock(link: &mut Link, mirror: u64, names: &[String]) -> Result<Vec<VolumeFile>> {
    names.iter().map(|name| volumes::get_for_change(link, name).and_then(|file| check(link, mirror, file))).collect()
}

/// Returns the id of the mirror that a volume belongs to, or did under an earlier name.
fn mirror_of(link: &mut Link, ino: InodeId) -> Result<Option<u64>> {
    let tag = files::xattr(link, ino, MEMBER_XATTR)?.and_then(|tag| String::from_utf8(tag).ok());
    Ok(tag.and_then(|tag| u64::from_str_radix(tag.split_once(' ')?.0, 16).ok()))
}

/// Deletes the snapshots that a removed mirror has left on a volume, because the volume was deleted or renamed at that time.
pub fn release_if_orphaned(link: &mut Link, name: &str) -> Result<()> {
    let ino = volumes::inode_of(link, name)?;
    if mirror_of(link, ino)?.is_none() {
        return Ok(());
    }
    // A new mirror holds this lock until its record exists.
    let file = volumes::get_for_change(link, name)?;
    let (id, listing) = (mirror_of(link, file.ino)?, Listing::read(&mut Leader::of(link)?)?);
    if listing.unreadable.is_empty() && id.is_some_and(|id| listing.mirrors.iter().all(|other| other.mirror.id != id)) {
        for snapshot in mirrored::recovery_points(link, file.ino)? {
            native::operations::delete(link, file.ino, &snapshot)?;
        }
        assign(link, &file, None)?;
    }
    mirrored::unlock(link, file.ino)
}

/// Releases the volumes of a removed mirror that have been renamed.
pub(crate) fn release_renamed(link: &mut Link, mirror: u64) -> Result<()> {
    for volume in volumes::all_volumes(&mut Leader::of(link)?)? {
        if mirror_of(link, volume.ino)? == Some(mirror) {
            release_if_orphaned(link, &String::from_utf8_lossy(&volume.name))?;
        }
    }
    Ok(())
}

pub(crate) fn name_of(uuid: u128) -> String {
    snapshot_name(Snapshot::point_of(uuid))
}

pub(crate) fn inspect(engines: Engines, link: &mut Link, mirror: u64, name: &str) -> Result<Found> {
    let Some((ino, _)) = volumes::peek(link, name)? else { return Ok(Found::Nothing) };
    if !is_member(link, mirror, name, ino)? {
        return Ok(Found::Unrelated);
    }
    let marks = volumes::marks(link, ino)?;
    let partial = match marks.incomplete.as_deref().map(Rewrite::parse) {
        Some(Rewrite::Receive(progress)) if !DamageState::of(engines, link, ino)?.is_damaged() => Some(Partial {
            snapshot: progress.uuid,
            base: Some(progress.base).filter(|base| *base != 0),
            offset: progress.offset,
        }),
        _ => None,
    };
    let all = native::list(link, ino)?.snapshots.into_iter().map(|listed| listed.snapshot);
    let own = all.filter(|snapshot| !snapshot.is_deleted && snapshot.name == name_of(snapshot.uuid));
    Ok(Found::Member(Volume {
        is_read_only: marks.mirror.is_some(),
        is_exclusive: attachment::query(link, ino)?.attachment.is_exclusive(),
        is_incomplete: marks.incomplete.is_some(),
        snapshots: own.map(|own| Snapshot { uuid: own.uuid, size: own.size, is_intact: !own.is_damaged }).collect(),
        partial,
    }))
}
