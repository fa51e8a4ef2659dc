//! What backups leave on a volume, and how they give way to other commands. The user has asked neither for a backup's snapshots nor
//! for a scheduled backup at this moment, so neither may prevent a change.

use super::{VolumeFile, lock, lock_as, range_operation};
use crate::snapshots::names::{BACKUP_PREFIX, is_backup_base, is_internal};
use crate::snapshots::native::{self, operations};
use anyhow::{Context, Result};
use client::{ClientAnswer, LockAction};
use session::files;
use session::link::Link;
use std::ops::Range;
use std::time::Duration;
use types::InodeId;
use wire::locks::{LockKind, LockResult};
use wire::names::{MetaOp, MetaOutcome};
use wire::volume::ATTACHED_BYTE;
use wire::volume::backups::{CLAIM_BYTES, LAST_BACKUP_XATTR, SCHEDULED_BYTE, STOP_BYTE, VOLUME_SCHEDULE_XATTR};

/// The time of the last `volume recover` that has left a mix of old and new blocks, in decimal seconds since 1970.
const RECOVERED_XATTR: &str = wire::attributes::RECOVERED.name;
/// A backup stops once its requests in flight have ended. The session of one that has died ends after 35 s.
const STOP_TIMEOUT: Duration = Duration::from_secs(45);

fn byte(offset: u64) -> Range<u64> {
    offset..offset + 1
}

fn is_free(link: &mut Link, ino: InodeId, offset: u64, action: LockAction) -> Result<bool> {
    let answer = link.run(range_operation(ino, byte(offset), action))??;
    Ok(answer == ClientAnswer::Meta(MetaOutcome::Lock(LockResult::Held)))
}

fn is_locked(link: &mut Link, ino: InodeId, offset: u64) -> Result<bool> {
    Ok(!is_free(link, ino, offset, LockAction::Test { kind: LockKind::Write })?)
}

/// Makes this session the only one that backs up the volume to a repository. Returns false if another one does.
pub fn claim(link: &mut Link, ino: InodeId, repository: u32, limit: Duration) -> Result<bool> {
    Ok(lock(link, ino, byte(CLAIM_BYTES.start + 2 * u64::from(repository)), limit)?.is_ok())
}

/// Announces that this session's backup stops once [`is_stop_requested`]. The caller holds the change lock.
pub fn mark_as_scheduled(link: &mut Link, ino: InodeId) -> Result<()> {
    lock_as(LockKind::Read, link, ino, byte(SCHEDULED_BYTE), Duration::from_secs(1)).map(drop)
}

pub fn is_stop_requested(link: &mut Link, ino: InodeId) -> Result<bool> {
    is_locked(link, ino, STOP_BYTE)
}

/// Whether a gateway has the volume open.
pub fn is_attached(link: &mut Link, ino: InodeId) -> Result<bool> {
    is_locked(link, ino, ATTACHED_BYTE)
}

/// Whether the snapshots of backups and mirrors have to give way to writers.
pub fn is_cluster_nearly_full(link: &mut Link) -> Result<bool> {
    Ok(shows_nearly_full(&link.meta(MetaOp::Statfs)??))
}

/// Like [`is_cluster_nearly_full`], for a reply to [`MetaOp::Statfs`].
pub fn shows_nearly_full(space: &MetaOutcome) -> bool {
    matches!(*space, MetaOutcome::Statfs { total, free, .. } if wire::volume::endangers_writes(total, free))
}

/// Whether snapshots of the volumes could make a guest's writes fail. Without a snapshot, a guest can overwrite its blocks even on
/// a full cluster.
pub fn endangers_writes(link: &mut Link, volumes: &[InodeId]) -> Result<bool> {
    if volumes.is_empty() || !is_cluster_nearly_full(link)? {
        return Ok(false);
    }
    volumes.iter().try_fold(false, |is_any, ino| Ok(is_any || is_attached(link, *ino)?))
}

/// Stops the scheduled backups of a volume, and keeps them away until this session ends. If a gateway has the volume open, the
/// caller is going to fail anyway, and they continue.
pub(super) fn stop_scheduled(link: &mut Link, ino: InodeId) -> Result<()> {
    if is_locked(link, ino, SCHEDULED_BYTE)?
        && !is_attached(link, ino)?
        && is_free(link, ino, STOP_BYTE, LockAction::Set { kind: LockKind::Write, wait: false })?
    {
        // After a timeout, the caller finds the volume in use, and names the holder.
        _ = lock(link, ino, byte(SCHEDULED_BYTE), STOP_TIMEOUT)?;
    }
    Ok(())
}

/// Whether the volume has snapshots, and all of them belong to its backups or its mirror.
pub fn has_only_internal_snapshots(link: &mut Link, ino: InodeId) -> Result<bool> {
    let mut live = native::list(link, ino)?.snapshots;
    live.retain(|listed| !listed.snapshot.is_deleted);
    Ok(!live.is_empty() && live.iter().all(|listed| is_internal(&listed.snapshot.name)))
}

/// Deletes the snapshots that backups have left, so that the next backup reads the whole volume. The caller has locked out the
/// volume's users.
pub fn delete_bases(link: &mut Link, file: &VolumeFile) -> Result<()> {
    delete_bases_with_prefix(link, file.ino, BACKUP_PREFIX)
        .with_context(|| format!("cannot change volume `{}`", file.name))
}

/// Like [`delete_bases`], for the snapshots of one repository. It fails at one that is open.
pub fn delete_bases_with_prefix(link: &mut Link, ino: InodeId, prefix: &str) -> Result<()> {
    let all = native::list(link, ino)?.snapshots.into_iter().map(|listed| operations::describe(listed.snapshot));
    let mut bases = all
        .filter(|snapshot| !snapshot.is_deleted && is_backup_base(&snapshot.name) && snapshot.name.starts_with(prefix));
    bases.try_for_each(|base| {
        operations::delete(link, ino, &base).with_context(|| format!("cannot delete snapshot `{}`", base.name))
    })
}

/// Returns the backup schedule that the volume names.
pub fn schedule(link: &mut Link, ino: InodeId) -> Result<Option<String>> {
    Ok(files::xattr(link, ino, VOLUME_SCHEDULE_XATTR)?.map(|name| String::from_utf8_lossy(&name).into()))
}

pub fn set_schedule(link: &mut Link, ino: InodeId, schedule: Option<&str>) -> Result<()> {
    files::set_xattr(link, ino, VOLUME_SCHEDULE_XATTR, schedule.map(Vec::from))
}

/// Records a successful backup, so that listings need not contact its target. `time` is in seconds since 1970.
pub fn record_success(link: &mut Link, ino: InodeId, time: i64) -> Result<()> {
    files::set_xattr(link, ino, LAST_BACKUP_XATTR, Some(time.to_string().into()))
}

/// Records that the volume may now have a content that it never had, so that its last backup from before does not expire.
pub(crate) fn record_recovery(link: &mut Link, ino: InodeId) -> Result<()> {
    files::set_xattr(link, ino, RECOVERED_XATTR, Some(session::keys::unix_time().to_string().into()))
}

/// Returns the time of the last recovery that has changed the volume's content, in seconds since 1970.
pub fn last_recovery(link: &mut Link, ino: InodeId) -> Result<Option<u64>> {
    let value = files::xattr(link, ino, RECOVERED_XATTR)?;
    Ok(value.and_then(|value| String::from_utf8(value).ok()?.parse().ok()))
}
