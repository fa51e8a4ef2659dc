//! The storage attributes and quotas of files and directories, their leases and locks, and their snapshots.

mod browsing;
mod directories;
mod owner_quotas;
mod provisioning;
mod quota;
mod revoke;
mod snapshots;
pub(crate) mod tree;

use crate::encoding::Setter;
use crate::layout::{self, Change, Layout};
use crate::{Cluster, ErrorKind, Result};
use session::error_as;
use session::link::Link;
use std::time::Duration;
use transfer::path;
use tree::Entry;
use types::InodeId;
use wire::directory_snapshots::is_in_snapshot;
use wire::names::{FileKind, MetaError, MetaOp};
use wire::status::LockReport;

pub use browsing::{ChildDirectories, ChildDirectory, Ownership, normalize_path};
pub use directories::Subdirectory;
pub use owner_quotas::OwnerReport;
pub use quota::{QuotaChange, QuotaReport};
pub use revoke::RevokeOptions;
pub use transfer::snapshots::{Cloned, FileSnapshots, History, Snapshot, SnapshotInfo, SnapshotName};
pub use transfer::tree::TreeSummary;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

/// Names a file or directory.
#[derive(Clone, Copy, Debug)]
pub struct Location<'a> {
    /// The path in the cluster. With an `inode`, it appears only in messages.
    pub path: &'a str,
    /// The inode number, which a mount shows too.
    pub inode: Option<InodeId>,
}

impl Location<'_> {
    fn resolve(&self, link: &mut Link) -> anyhow::Result<InodeId> {
        self.inode.map_or_else(|| Ok(path::attributes(link, self.path)?.ino), Ok)
    }

    pub(crate) fn entry(&self, link: &mut Link) -> anyhow::Result<Entry> {
        let attr = match self.inode {
            Some(ino) => path::attr(link.meta(MetaOp::Getattr { ino })??)?.0,
            None => path::attributes(link, self.path)?,
        };
        Ok(Entry::new(&attr, self.path.into()))
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Attributes {
    pub is_directory: bool,
    pub layout: Layout,
    /// `None` for a file, in a snapshot, and if the leader's release has no quotas.
    pub quota: Option<QuotaReport>,
}

impl Attributes {
    fn fetch(link: &mut Link, ino: InodeId) -> anyhow::Result<Attributes> {
        let (kind, layout) = layout::get(link, ino)?;
        let is_directory = kind == FileKind::Dir;
        let quota = if is_directory && !is_in_snapshot(ino) { QuotaReport::fetch(link, ino)? } else { None };
        Ok(Attributes { is_directory, layout, quota })
    }
}

/// The file locks of applications.
#[derive(Clone, Debug)]
pub struct Locks {
    pub held: u64,
    pub waiting: u64,
    /// As many as the leader reports, contended ones first.
    pub listed: Vec<LockReport>,
}

/// See [`Cluster::files`].
pub struct Files<'a>(pub(crate) &'a Cluster);

impl Files<'_> {
    pub fn attributes(&self, file: Location) -> Result<Attributes> {
        self.0.with_link_within(CONNECT_TIMEOUT, |link| {
            let ino = file.resolve(link)?;
            Attributes::fetch(link, ino)
        })
    }

    /// Returns the number of files and directories whose layout has changed, including retained ones. Their replicas follow in the background.
    pub fn set_attributes(
        &self,
        file: Location,
        change: Change,
        quota: QuotaChange,
        is_recursive: bool,
    ) -> Result<u64> {
        let (observer, path) = (self.0.observer(), file.path);
        self.0.with_link_within(CONNECT_TIMEOUT, |link| {
            let ino = file.resolve(link)?;
            let set_quota =
                |link: &mut Link| if quota.is_empty() { Ok(()) } else { quota.apply(link, ino, path, observer) };
            if change.is_empty() {
                return set_quota(link).map(|()| 0);
            }
            let (root, what, mut setter) =
                (file.entry(link)?, format!("`{path}`"), Setter::new(link, change, observer)?);
            let is_tree = is_recursive && root.kind == FileKind::Dir;
            match is_tree {
                true => setter.check_tree(link, root.clone())?,
                false => change.check_quiet_period(layout::get(link, ino)?.1, &what)?,
            }
            let reached = is_tree || root.kind == FileKind::File;
            if reached {
                layout::confirm_redundancy(link, ino, change, &what, observer)?;
                crate::layout_space::confirm(link, root.clone(), change, &what, observer)?;
            }
            set_quota(link)?;
            let changed = match setter.apply(link, ino, &what)? {
                Ok(()) if reached => setter.apply_below(link, root.clone())?,
                Ok(()) => 1,
                Err(MetaError::Invalid)
                    if change.chunk_log2.is_some() && layout::get(link, ino)?.0 == FileKind::File =>
                {
                    return Err(error_as!(
                        InvalidInput,
                        "cannot change the chunk size of `{path}` because it already has data; set chunk-size on a \
                         directory and copy the file into it"
                    ));
                }
                Err(e) => return Err(ErrorKind::from(&e).error(format!("`{path}`: {e}"))),
            };
            let changed =
                changed + if reached { crate::retained::follow_clones(link, root, change, observer)? } else { 0 };
            if let (Ok((_, wanted)), Ok(report)) = (layout::get(link, ino), link.status()) {
                layout::warnings(change, &wanted, &report.cs).iter().for_each(|warning| observer.note(warning));
            }
            Ok(changed)
        })
    }

    /// Revokes the leases on files, so that another host can use them at once, and returns the number of files. It fails
    /// if clients hold locks on them. With [`RevokeOptions::force`], each of those is described to `on_session_ended`.
    pub fn revoke(&self, file: Location, options: RevokeOptions, on_session_ended: impl FnMut(&str)) -> Result<usize> {
        self.0.with_link_within(CONNECT_TIMEOUT, |link| revoke::revoke(link, file, options, on_session_ended))
    }

    pub fn locks(&self) -> Result<Locks> {
        let report = self.0.with_link_within(QUERY_TIMEOUT, Link::status)?;
        Ok(Locks { held: report.locks_held, waiting: report.locks_waited, listed: report.locks })
    }

    /// Runs `work` in a session to which the setting `volume.protect` applies, as it does to a mount.
    fn with_link<T>(&self, work: impl FnOnce(&mut Link) -> anyhow::Result<T>) -> Result<T> {
        let deadline = self.0.deadline();
        let limit = self.0.timeout.map_or(CONNECT_TIMEOUT, |timeout| timeout.min(CONNECT_TIMEOUT));
        let mut link = Link::open_for_files(&self.0.at, limit)?;
        link.set_deadline(deadline);
        let result = work(&mut link);
        let closed = link.close();
        Ok(result.and_then(|value| closed.map(|()| value))?)
    }
}
