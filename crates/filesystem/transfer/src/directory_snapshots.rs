//! Clones directories and rolls them back, by their paths. [`crate::snapshots`] takes, lists and deletes their snapshots.

use crate::entries::remove_contents;
use crate::path;
use crate::snapshots::{self, SnapshotName};
use crate::target::resolve_destination;
use crate::tree::{self, TreeSummary};
use anyhow::{Context, Result};
use session::ensure_as;
use session::error::{ErrorKind, OrError};
use session::link::Link;
use session::observer::Observer;
use types::InodeId;
use volume_admin::snapshots::native;
use wire::directory_snapshots::{SnapshotInode, is_in_snapshot};
use wire::file_snapshots::{Change, SnapshotId};
use wire::names::{Attr, FileKind, MetaError, MetaOp, NewInode, RenameMode};

/// A clone has this name, with a random suffix, until it is complete.
const UNFINISHED_PREFIX: &str = ".pstorage-clone-";

/// Whether a path is that of a directory.
pub fn is_directory(link: &mut Link, path: &str) -> Result<bool> {
    Ok(path::find(link, path)?.is_some_and(|(attr, _)| attr.kind == FileKind::Dir))
}

/// Returns the root of a directory's snapshot.
pub fn root_of(link: &mut Link, directory: InodeId, name: SnapshotName) -> Result<Attr> {
    let snapshot = snapshots::existing(link, directory, name)?;
    let parent = SnapshotInode::Listing { directory, is_by_time: false }.ino();
    let found = link.meta(MetaOp::Lookup { parent, name: snapshot.name.as_bytes().to_vec() })?;
    let found = found.ok().or_error(ErrorKind::NotFound, || {
        format!("snapshot `{name}` was deleted after the backup from which the metadata was restored; delete it again")
    })?;
    Ok(path::attr(found)?.0)
}

/// A rollback that has passed its checks.
pub struct Rollback<'a> {
    path: &'a str,
    directory: InodeId,
    /// The root of the snapshot.
    source: InodeId,
}

impl Rollback<'_> {
    /// Makes the directory equal to the snapshot. All its snapshots stay.
    pub fn run(self, link: &mut Link, observer: &dyn Observer) -> Result<TreeSummary> {
        let mut has_begun = false;
        tree::restore(link, self.source, self.directory, observer, &mut has_begun).with_context(|| match has_begun {
            true => {
                format!("the rollback of `{}` is incomplete; remove the cause, and run the command again. If space is short, you can \
                     first delete the files that the snapshot lacks", self.path)
            }
            false => format!("`{}` was not rolled back, and is unchanged", self.path),
        })
    }
}

/// Fails if a rollback to this snapshot could not begin. `expected` is the UUID that it must have.
pub fn check_rollback<'a>(link: &mut Link, name: SnapshotName<'a>, expected: Option<u128>) -> Result<Rollback<'a>> {
    let directory = snapshots::subject(link, name.path)?;
    ensure_as!(
        InvalidInput,
        directory.kind == FileKind::Dir,
        "`{}` is not a directory; to get a file back, use `pstorage fs clone {name} NEW`",
        name.path
    );
    let source = root_of(link, directory.ino, name)?.ino;
    // A snapshot that has had the name both before and after the lookup is the one that the lookup has found.
    snapshots::unchanged(link, directory.ino, name, expected)?;
    Ok(Rollback { path: name.path, directory: directory.ino, source })
}

/// Creates a directory from a `snapshot` of `path`, or else from its current content. If `target` is a directory, the clone is
/// placed inside it. Returns the clone's path.
pub fn clone(
    link: &mut Link,
    path: &str,
    snapshot: Option<&str>,
    target: &str,
    observer: &dyn Observer,
) -> Result<(String, TreeSummary)> {
    let directory = snapshots::subject(link, path)?.ino;
    let to = resolve_destination(link, target, path::components(path)?.pop().unwrap_or_default(), false, false)?;
    snapshots::refuse_reserved(&to.display_path)?;
    ensure_as!(
        Exists,
        to.old.is_none(),
        "`{}` already exists; choose another name, or remove it first",
        to.display_path
    );
    ensure_as!(
        PermissionDenied,
        !is_in_snapshot(to.parent),
        "cannot create `{}`: {}",
        to.display_path,
        MetaError::ReadOnly
    );
    let suffix = format!("{:016x}", host::random::nonzero_u64()?);
    let temporary = format!("clone-{suffix}");
    let name = SnapshotName { path, name: snapshot.unwrap_or(&temporary) };
    let taken = if snapshot.is_none() { snapshots::take(link, &[name])?.pop() } else { None };
    let cloned = root_of(link, directory, name)
        .and_then(|source| create(link, source.ino, (to.parent, to.name), &suffix, observer))
        .with_context(|| format!("cannot create `{}`", to.display_path));
    let deleted = taken.map(|own| native::try_change(link, Change::Delete(SnapshotId { ino: directory, id: own.id })));
    let summary = cloned?;
    deleted.transpose().with_context(|| format!("failed to delete the temporary snapshot `{name}`"))?;
    Ok((to.display_path, summary))
}

/// The clone gets its name last, and a failure removes what it has so far.
fn create(
    link: &mut Link,
    source: InodeId,
    (parent, to_name): (InodeId, Vec<u8>),
    suffix: &str,
    observer: &dyn Observer,
) -> Result<TreeSummary> {
    let name = format!("{UNFINISHED_PREFIX}{suffix}").into_bytes();
    let new = NewInode { mode: 0o700, uid: 0, gid: 0, mtime: None, exact: true };
    let (target, _) = path::attr(link.meta(MetaOp::Mkdir { parent, name: name.clone(), new })??)?;
    let mode = RenameMode::NoReplace;
    let rename = MetaOp::Rename { parent, name: name.clone(), to_parent: parent, to_name, mode, keep: false };
    let done =
        tree::clone(link, source, target.ino, observer).and_then(|summary| Ok(link.meta(rename)?.map(|_| summary)?));
    if done.is_err() {
        // The results of the operations that were in flight no longer matter.
        _ = link.drain(0);
        let removed = remove_contents(link, target).and_then(|()| Ok(link.meta(MetaOp::Rmdir { parent, name })??));
        if let Err(error) = removed {
            observer.warn(&format!("failed to remove the unfinished clone `{UNFINISHED_PREFIX}{suffix}`: {error:#}"));
        }
    }
    done
}
