//! Takes and deletes the snapshots from which directories are backed up.
//!
//! A backup claims its directories before it takes the snapshots, and keeps the claims until it has deleted them. The leader deletes
//! such a snapshot of a directory that is not claimed, so a crash leaves none behind.

use super::paths;
use anyhow::{Context, Result};
use session::error::{ErrorKind, OrError};
use session::link::Link;
use session::{bail_as, ensure_as};
use std::collections::BTreeSet;
use types::InodeId;
use volume_admin::snapshots::native::{self, operations};
use volume_admin::volumes::{self, RELEASE_TIMEOUT, backups};
use wire::directory_snapshots::SnapshotInode;
use wire::file_snapshots::{Change, Refusal, SnapshotId};
use wire::locks::LockKind;
use wire::names::{Attr, MetaOp, MetaOutcome};

/// A directory that is being backed up.
pub(super) struct Member {
    pub path: String,
    /// The live directories from below the root to this one.
    pub ancestors: Vec<(String, Attr)>,
    /// The position in `ancestors` of the directory whose snapshot is read.
    top: usize,
    /// The size of its files.
    pub bytes: u64,
}

impl Member {
    /// Snapshots cannot nest, so a directory below one that has snapshots is read from a snapshot of that one.
    pub fn find(link: &mut Link, path: String) -> Result<Member> {
        let ancestors =
            Vec::from_iter(paths::resolve(link, &path)?.into_iter().map(|(name, attr)| (name.to_owned(), attr)));
        let mut top = ancestors.len() - 1;
        for (position, (_, attr)) in ancestors.iter().enumerate().take(top) {
            match native::list(link, attr.ino) {
                Ok(listing) if listing.snapshots.is_empty() && listing.settings.schedules.is_empty() => {}
                Ok(_) => top = position.min(top),
                // A scoped key may not see the snapshots above its directories.
                Err(error) if ErrorKind::of(&error) == ErrorKind::PermissionDenied => {}
                Err(error) => return Err(error),
            }
        }
        let mut member = Member { path, ancestors, top, bytes: 0 };
        if let Ok(MetaOutcome::Space(space)) = link.meta(MetaOp::Space { ino: member.ino() })? {
            member.bytes = space.used.bytes;
        }
        Ok(member)
    }

    pub fn ino(&self) -> InodeId {
        self.ancestors[self.ancestors.len() - 1].1.ino
    }

    fn top(&self) -> InodeId {
        self.ancestors[self.top].1.ino
    }

    /// Returns the directory as it is in a snapshot.
    pub fn in_snapshot(&self, link: &mut Link, snapshot: &str) -> Result<Attr> {
        let mut look_up = |parent, name: &str| -> Result<Attr> {
            paths::lookup(link, parent, name.as_bytes())?
                .or_error(ErrorKind::NotFound, || format!("directory `{}` has just been moved or removed", self.path))
        };
        // The name `.snapshots` may belong to an entry of the directory.
        let root = look_up(SnapshotInode::Listing { directory: self.top(), is_by_time: false }.ino(), snapshot)?;
        self.ancestors[self.top + 1..].iter().try_fold(root, |parent, (name, _)| look_up(parent.ino, name))
    }
}

pub(super) fn tops(members: &[Member]) -> BTreeSet<InodeId> {
    members.iter().map(Member::top).collect()
}

/// Returns false if another backup of one of the directories to this repository is running. The caller then ends its session.
pub(super) fn claim(link: &mut Link, tops: &BTreeSet<InodeId>, repository: u32) -> Result<bool> {
    tops.iter().try_fold(true, |has_all, ino| Ok(has_all && backups::claim(link, *ino, repository, RELEASE_TIMEOUT)?))
}

/// Takes the snapshots at one instant, and protects them from deletion until the session ends.
pub(super) fn take(link: &mut Link, tops: &BTreeSet<InodeId>, prefix: &str, name: &str) -> Result<()> {
    // The leader leaves the snapshots of a claimed directory alone, so a series of crashes could pile them up.
    tops.iter().for_each(|ino| _ = backups::delete_bases_with_prefix(link, *ino, prefix));
    let new = tops.iter().map(|ino| operations::new_snapshot(*ino, name)).collect::<Result<_>>()?;
    let taken = match operations::change_patiently(link, &Change::Take(new))? {
        Err(Refusal::NoFile) => bail_as!(NotFound, "it has just been removed"),
        Err(Refusal::Nested(other)) => bail_as!(
            InUse,
            "`{other}` has snapshots or is being backed up, and snapshots cannot be nested; back up the subdirectories separately"
        ),
        result => result.map_err(native::error_of)?,
    };
    for (ino, snapshot) in tops.iter().zip(taken) {
        let byte = SnapshotId { ino: *ino, id: snapshot.id }.reader_byte();
        let locked = volumes::lock_as(LockKind::Read, link, *ino, byte..byte + 1, RELEASE_TIMEOUT)?;
        ensure_as!(Busy, locked.is_ok(), "snapshot `{name}` is being deleted; try again");
    }
    Ok(())
}

pub(super) fn delete(link: &mut Link, tops: &BTreeSet<InodeId>, name: &str) -> Result<()> {
    let delete = |ino: &InodeId| backups::delete_bases_with_prefix(link, *ino, name);
    Vec::from_iter(tops.iter().map(delete))
        .into_iter()
        .collect::<Result<()>>()
        .context("the cluster will delete it later")
}
