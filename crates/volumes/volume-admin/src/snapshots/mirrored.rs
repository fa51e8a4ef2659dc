//! Changes the read-only copies of a mirror.
//!
//! Every change goes through the caller's session, which holds the lock of the mirror, so the end of that session fences all of
//! them. A function that takes the link by value drops it on failure. The readers of a copy never delay a change.
//! The caller holds the change lock of every volume that it passes in.

use crate::Engines;
use crate::budget::reserve::Reserve;
use crate::copy::Configure;
use crate::snapshots::engine::Engine;
use crate::snapshots::history::History;
use crate::snapshots::native::operations::{describe, new_snapshot};
use crate::snapshots::overwrite::OldContent;
use crate::snapshots::{self, admission, native, receive, rollback};
use crate::volumes::rewrite::{self, Progress, Rewrite};
use crate::volumes::{self, VolumeFile, attachment, encryption};
use anyhow::{Context, Result, bail};
use client::LockAction;
use session::error::{ErrorKind, HasSnapshots, OrError};
use session::link::Link;
use session::observer::Observer;
use session::{ensure_as, files};
use snapshot_stream::{Decoder, Header};
use std::collections::BTreeMap;
use std::io::Read;
use types::InodeId;
use types::snapshots::Snapshot;
use volume_stack::{Volume, VolumeStack};
use wire::volume::ATTACHED_BYTE;
use wire::volume::mirrors::{MEMBER_XATTR, is_mirror_snapshot};

/// After a crash of the receiver, at most this much data crosses the link again.
const CHECKPOINT_BYTES: u64 = 32 << 20;

/// Explains what the leader would refuse. `action` completes "cannot …".
pub fn check_not_copy(link: &mut Link, file: &VolumeFile, action: &str) -> Result<()> {
    ensure_as!(
        InUse,
        volumes::marks(link, file.ino)?.mirror.is_none(),
        "cannot {action} volume `{}`: it is a mirror's read-only copy; change the primary instead, or end the mirror with \
         `pstorage mirror remove`",
        file.name
    );
    Ok(())
}

/// Fails if a mirror's source has the snapshot from which its next transfer starts. `action` completes "cannot …".
pub(super) fn check_no_base(link: &mut Link, file: &VolumeFile, action: &str) -> Result<()> {
    let name = &file.name;
    if files::xattr(link, file.ino, MEMBER_XATTR)?.is_some()
        && let Some(base) = recovery_points(link, file.ino)?.first()
    {
        bail!(HasSnapshots(format!(
            "cannot {action} volume `{name}`: it is mirrored, and keeps a snapshot for the next transfer; run `pstorage mirror \
             pause` and `pstorage volume delete {name}@{}`, repeat this command, and resume the mirror, which then sends the whole \
             volume",
            base.name
        )));
    }
    Ok(())
}

/// Returns the snapshots that mirrors have taken of a volume, oldest first.
pub fn recovery_points(link: &mut Link, ino: InodeId) -> Result<Vec<Snapshot>> {
    let all = native::list(link, ino)?.snapshots.into_iter().map(|listed| describe(listed.snapshot));
    Ok(all.filter(|snapshot| !snapshot.is_deleted && is_mirror_snapshot(&snapshot.name)).collect())
}

/// Whether the volume is a copy whose first stream has not ended.
pub fn is_arriving(link: &mut Link, ino: InodeId) -> Result<bool> {
    Ok(volumes::marks(link, ino)?.mirror.is_some() && recovery_points(link, ino)?.is_empty())
}

/// Deletes a volume's [`recovery_points`]. A mirror's source is then sent whole.
pub fn delete_recovery_points(link: &mut Link, ino: InodeId) -> Result<()> {
    recovery_points(link, ino)?.iter().try_for_each(|point| native::operations::delete(link, ino, point))
}

/// For the copies among the volumes whose present content is not one instant of their primary, returns the newest snapshots
/// that are.
pub fn points_to_read(engines: Engines, link: &mut Link, files: &[VolumeFile]) -> Result<Vec<(VolumeFile, Snapshot)>> {
    let mut groups = BTreeMap::<InodeId, Vec<VolumeFile>>::new();
    for file in files {
        if let Some(mirror) = volumes::marks(link, file.ino)?.mirror {
            groups.entry(mirror).or_default().push(file.clone());
        }
    }
    let mut chosen = Vec::new();
    for copies in groups.into_values() {
        let points = newest_common_point(link, &copies)?;
        let group = Vec::from_iter(copies.into_iter().zip(points));
        if !has_content_of_points(engines, link, &group)? {
            chosen.extend(group);
        }
    }
    Ok(chosen)
}

fn newest_common_point(link: &mut Link, copies: &[VolumeFile]) -> Result<Vec<Snapshot>> {
    let points = copies.iter().map(|copy| recovery_points(link, copy.ino)).collect::<Result<Vec<_>>>()?;
    let find = |own: &[Snapshot], name: &str| own.iter().find(|point| point.name == name).cloned();
    let in_all = |point: &Snapshot| points.iter().map(|own| find(own, &point.name)).collect::<Option<Vec<_>>>();
    points[0].iter().rev().find_map(in_all).or_error(ErrorKind::Busy, || {
        let lacking = copies.iter().zip(&points).min_by_key(|(_, own)| own.len());
        let name = lacking.map_or("", |(copy, _)| &copy.name);
        format!(
            "the mirror has no complete recovery point of `{name}` yet; try again when `pstorage mirror status` shows that \
             its first transfer has ended"
        )
    })
}

fn has_content_of_points(engines: Engines, link: &mut Link, group: &[(VolumeFile, Snapshot)]) -> Result<bool> {
    for (copy, point) in group {
        if Rewrite::of(link, copy.ino)?.is_some()
            || copy.size != point.size
            || !History::of(engines, link, copy)?.changes(link, (point, None), 0)?.is_empty()
        {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Renames a copy, also while it is being read.
pub fn rename(link: &mut Link, file: &VolumeFile, new_name: &str) -> Result<()> {
    volume::check_name(new_name)?;
    volumes::rename_unchecked(link, file, new_name)
}

/// Releases the locks that this session's commands have taken on a volume.
pub fn unlock(link: &mut Link, ino: InodeId) -> Result<()> {
    link.run(volumes::range_operation(ino, volumes::WHOLE_FILE, LockAction::Clear))??;
    Ok(())
}

/// Makes a volume from [`volumes::get_for_change`] a copy of the mirror with this file. Fails if it is attached.
pub fn make_read_only(link: &mut Link, file: &VolumeFile, mirror: InodeId) -> Result<()> {
    rewrite::while_detached(link, file, "demote", |link| {
        volumes::fence_gateways(link, file)?;
        volumes::change_marks(link, file.ino, |marks| marks.mirror = Some(mirror))
    })
}

/// Takes a snapshot of each volume at one instant, even if it is incomplete.
pub fn keep(engines: Engines, link: &mut Link, files: &[VolumeFile], name: &str) -> Result<()> {
    let new = files.iter().map(|file| new_snapshot(file.ino, name)).collect::<Result<_>>()?;
    snapshots::take_locked(engines, link, files, new, Some(Engine::Native)).map(drop)
}

/// Gives a copy the content and the size of its snapshot with this UUID.
pub fn revert(
    engines: Engines,
    mut link: Link,
    mut file: VolumeFile,
    uuid: u128,
    observer: &dyn Observer,
) -> Result<Link> {
    let (at, mut history) = (link.at.clone(), History::of(engines, &mut link, &file)?);
    let snapshot = history.snapshots.iter().find(|snapshot| snapshot.uuid == uuid && !history.is_damaged(snapshot));
    let snapshot = snapshot.context("its snapshot has just been deleted or damaged; try again")?.clone();
    let changes = history.changes(&mut link, (&snapshot, None), 0)?;
    let is_unchanged = changes.is_empty() && file.size == snapshot.size && !history.damage.is_damaged();
    if is_unchanged && Rewrite::of(&mut link, file.ino)?.is_none() {
        return Ok(link);
    }
    Rewrite::Rollback(snapshot.name.clone()).record(&mut link, file.ino)?;
    history.mark_rewrite(&mut link, false)?;
    attachment::allow_maintenance(&mut link, file.ino)?;
    resize(&mut link, &mut file, snapshot.size)?;
    let source = history.open(&at, &snapshot)?;
    let mut link = rollback::write_back(engines, link, |storage| open(storage, &file), &source, &changes, observer)?;
    source.close()?.close()?;
    rewrite::finish(&mut link, file.ino).map(|()| link)
}

/// Gives up the content of a copy, which only a full stream or a rollback can then complete. Its snapshots stay.
pub fn abandon_content(engines: Engines, mut link: Link, file: &VolumeFile) -> Result<Link> {
    Rewrite::Import.record(&mut link, file.ino)?;
    History::of(engines, &mut link, file)?.mark_rewrite(&mut link, false).map(|()| link)
}

/// Opens a copy for this session only, which must have a lock on it.
fn open(mut storage: VolumeStack, file: &VolumeFile) -> Result<Volume> {
    storage.volumes().adopt(&file.name, file.ino, file.size);
    rollback::open_for_rewrite(storage, &file.name)
}

fn resize(link: &mut Link, file: &mut VolumeFile, size: u64) -> Result<()> {
    if file.size == size { Ok(()) } else { volumes::set_size(link, file, size) }
}

/// Marks a copy as incomplete, and then gives it the size of the stream that it is about to receive. A rollback undoes both.
pub fn begin(link: &mut Link, file: &mut VolumeFile, header: &Header) -> Result<()> {
    mark_of(header, header.start).record(link, file.ino)?;
    attachment::allow_maintenance(link, file.ino)?;
    resize(link, file, header.size)
}

fn key_of(header: &Header) -> Result<Option<encryption::Header>> {
    let key = header.encryption.as_ref().map(|text| encryption::Header::decode(text.as_bytes())).transpose()?;
    Ok(key.map(encryption::Header::into_received))
}

/// Adopts the source's new wrapping key only if this site is known to have it. That key may be lost together with the primary.
fn follow_rekey(
    link: &mut Link,
    file: &VolumeFile,
    new: &encryption::Header,
    own: &encryption::Header,
    observer: &dyn Observer,
) -> Result<()> {
    if encryption::can_unlock(new) {
        return encryption::set_header(link, file.ino, new);
    }
    observer.warn(&format!(
        "the copy of volume `{}` still needs encryption key `{}`, because this host lacks its source's new key `{}`; see \
         `pstorage volume rekey --help`",
        file.name, own.key, new.key
    ));
    Ok(())
}

fn mark_of(header: &Header, offset: u64) -> Rewrite {
    Rewrite::Receive(Progress { offset, ..admission::start_of(header) })
}

/// Creates the empty copy for a full stream. It is read-only before it has a name.
pub fn create(
    link: &mut Link,
    name: &str,
    header: &Header,
    mirror: InodeId,
    configure: Configure,
) -> Result<VolumeFile> {
    let file = volumes::prepare(link, name, header.size)?;
    key_of(header)?.iter().try_for_each(|key| encryption::set_header(link, file.ino, key))?;
    configure(link, &file)?;
    volumes::change_marks(link, file.ino, |marks| {
        (marks.mirror, marks.incomplete) = (Some(mirror), Some(mark_of(header, 0).text()));
    })?;
    volumes::publish(link, &file).map(|()| file)
}

/// Applies a stream, and takes its snapshot. The copy must have the stream's base, and everything before the stream's start.
/// A full stream replaces whatever else the copy has.
pub fn apply(
    engines: Engines,
    mut link: Link,
    mut file: VolumeFile,
    (mut decoder, header): (Decoder<impl Read>, Header),
    reserve: &mut Reserve,
    observer: &dyn Observer,
) -> Result<Link> {
    let key = key_of(&header)?;
    let own_key = encryption::check_same_key(&mut link, file.ino, key.as_ref())?;
    if let Some((key, own)) = key.zip(own_key).filter(|(key, own)| own.is_received && key.generation > own.generation) {
        follow_rekey(&mut link, &file, &key, &own, observer)?;
    }
    let mut offset = header.start;
    begin(&mut link, &mut file, &header)?;
    volumes::set_byte_lock(&mut link, file.ino, ATTACHED_BYTE, true)?;
    // The mark keeps other changes away from now on, and the snapshots can be cloned meanwhile.
    link.run(volumes::range_operation(file.ino, volumes::CHANGE_LOCK, LockAction::Clear))??;
    loop {
        let old = header.base.is_none().then(|| OldContent::new(offset..header.size));
        let volume = open(engines.raw_storage(link), &file)?;
        let applied;
        (link, applied) =
            receive::apply(volume, &mut decoder, offset, CHECKPOINT_BYTES, old, Some(&mut *reserve), observer)?;
        offset = applied.offset;
        mark_of(&header, offset).record(&mut link, file.ino)?;
        if applied.end? {
            return receive::finish(engines, &mut link, &file, &header, Some(Engine::Native)).map(|()| link);
        }
    }
}
