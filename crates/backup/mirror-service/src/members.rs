//! Finds the volumes of a mirror, and their recovery points. A name alone identifies neither.

use anyhow::Result;
use mirror::{Found, Partial, Refusal, Snapshot, Volume};
use session::files;
use session::link::Link;
use types::InodeId;
use volume_admin::Engines;
use volume_admin::snapshots::damage::DamageState;
use volume_admin::snapshots::native;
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
