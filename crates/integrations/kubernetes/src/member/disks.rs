//! Adds the disks that the chart names, and removes the chunk servers that an earlier installation of this node has left.

use crate::pod::Context;
use crate::release::Release;
use anyhow::{Context as _, Result, anyhow};
use host_setup::container::{ContainerHost, Content, doubt_about};
use host_setup::disk;
use manage::hosts::Topology;
use nix::sys::statvfs::statvfs;
use session::observer::Unattended;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use terminal::units;
use types::CsId;
use wire::status::CsState;

/// The directory in the data directory that serves as the disk of a node without any other.
const DEFAULT_DISK: &str = "disk";
const RETRY_INTERVAL: Duration = Duration::from_secs(20);
/// A disk that may grow by less than this gets a warning, if the reserve is the cause.
const GROWTH_MIN: u64 = 1 << 30;

pub struct Disks {
    /// The disks that are not in use yet, each with the time and the message of its last failure.
    pending: Vec<(PathBuf, Option<(Instant, String)>)>,
    added: Vec<(PathBuf, CsId)>,
    is_unquestioned: bool,
}

/// Returns the disks that the chart names for this node, or else the default one.
pub fn paths(cx: &Context) -> Vec<PathBuf> {
    let mut paths = cx.options.disks_of(&cx.node);
    paths.extend(paths.is_empty().then(|| cx.data_dir.join(DEFAULT_DISK)));
    paths
}

impl Disks {
    pub fn new(cx: &Context) -> Disks {
        let pending = paths(cx).into_iter().map(|path| (path, None)).collect();
        Disks { pending, added: Vec::new(), is_unquestioned: true }
    }

    /// Returns the named disks whose chunk servers are in the cluster, or `None` if no disk has been tried yet.
    pub fn in_use(&self, cx: &Context, topology: &Topology) -> Option<Vec<PathBuf>> {
        let named = cx.options.disks_of(&cx.node);
        let is_member = |id: &CsId| topology.report.cs.iter().any(|server| server.id == *id);
        let in_use = self.added.iter().filter(|(path, id)| named.contains(path) && is_member(id));
        let is_known = self.pending.iter().all(|(_, failure)| failure.is_some());
        is_known.then(|| in_use.map(|(path, _)| path.clone()).collect())
    }

    pub fn is_unquestioned(&self) -> bool {
        self.is_unquestioned
    }

    /// Posts the warnings of `disk add`, once for each pod. They also apply to the data directory, which has the metadata.
    pub fn question(&mut self, cx: &Context, data_dir_on_node: &Path, release: &mut Release) {
        let disks = cx.options.disks_of(&cx.node);
        let named = disks.iter().map(|path| ("The disk", path.as_path(), path.as_path()));
        for (title, path, on_node) in named.chain([("The data directory", &*cx.data_dir, data_dir_on_node)]) {
            if let Some(doubt) = doubt_about(path, on_node) {
                let message = format!("{title} `{}` {doubt}.", on_node.display());
                tracing::warn!("{message}");
                release.warn(&cx.node, "StorageDiskDoubtful", &message);
            }
        }
        self.is_unquestioned = false;
    }

    /// Fails if `storage.keepFree` leaves almost nothing to a disk on the data directory's file system.
    fn check_reserve(&self, cx: &Context) -> Result<()> {
        let device = |path: &Path| path.metadata().ok().filter(|found| found.is_dir()).map(|found| found.dev());
        let default = cx.data_dir.join(DEFAULT_DISK);
        let mut disks = self.added.iter().map(|(path, _)| path).chain([&default]);
        if !disks.any(|path| device(path) == device(&cx.data_dir)) {
            return Ok(());
        }
        let space = statvfs(&cx.data_dir).context("failed to get the free space of the data directory")?;
        let [total, free] = [space.blocks(), space.blocks_available()].map(|blocks| blocks * space.fragment_size());
        describe_reserve(total, free, cx.options.keep_free).map_or(Ok(()), |problem| Err(anyhow!(problem)))
    }

    /// A disk that cannot be used adds to `errors`, and holds up no other.
    pub fn update(
        &mut self,
        cx: &Context,
        host: &ContainerHost,
        topology: &Topology,
        release: &mut Release,
        errors: &mut Vec<anyhow::Error>,
    ) -> Result<()> {
        if topology.is_restoring() {
            return Ok(());
        }
        self.pending.retain_mut(|(path, failure)| {
            if failure.as_ref().is_none_or(|(time, _)| time.elapsed() >= RETRY_INTERVAL) {
                let added =
                    set_removed_aside(cx, path, topology, release).and_then(|()| host.add_disk(&cx.at, path, topology));
                self.added.extend(added.iter().map(|id| (path.clone(), *id)));
                *failure = added.err().map(|e| (Instant::now(), format!("{e:#}")));
            }
            errors.extend(failure.iter().map(|(_, message)| anyhow!("{message}")));
            failure.is_some()
        });
        let local = Vec::from_iter(disk::local_servers(&host.config.cluster)?.iter().map(|server| CsId(server.id)));
        let servers = topology.host(&host.config.name).into_iter().flat_map(|own| &own.cs);
        if let Err(e) = self.check_reserve(cx) {
            errors.push(e);
        } else if servers.clone().any(|cs| cs.alive && cs.free == 0 && cs.allocated == 0) {
            errors.push(anyhow!("a disk of this node has no space for data; free space there, or name other disks"));
        }
        let lost = servers.filter(|cs| !cs.alive && cs.state != CsState::Releasing && !local.contains(&cs.id));
        let lost = Vec::from_iter(lost.map(|cs| cs.id));
        if !lost.is_empty() && self.pending.is_empty() {
            errors
                .extend(cx.cluster.disks().start_removal(&lost).context("this node has lost its earlier disks").err());
        }
        Ok(())
    }
}

/// Gives a node that was replaced while it was down an empty default disk. After a forced removal, the old one may have the only
/// replica of some data, so it is kept.
fn set_removed_aside(cx: &Context, path: &Path, topology: &Topology, release: &mut Release) -> Result<()> {
    if path == cx.data_dir.join(DEFAULT_DISK)
        && let Content::Removed(id) = Content::of(path, topology)?
    {
        let aside = format!("{DEFAULT_DISK}.removed-{id}");
        disk::release(cx.at.name()?, CsId(id), &cx.program, &Unattended)?;
        std::fs::rename(path, cx.data_dir.join(&aside))
            .with_context(|| format!("failed to rename `{}`", path.display()))?;
        let message = format!(
            "Chunk server {id} was removed from the cluster. To free its space, delete `{aside}` in the node's data directory."
        );
        release.announce(&cx.node, "StorageDiskReplaced", &message);
    }
    Ok(())
}

/// The text leaves out the free space, because each new text becomes a new event.
fn describe_reserve(total: u64, free: u64, percent: u8) -> Option<String> {
    let reserve = total / 100 * u64::from(percent);
    (reserve > 0 && free < reserve + GROWTH_MIN).then(|| {
        format!(
            "a disk of this node can grow by less than {}, because `storage.keepFree` keeps {percent} % ({}) of the data directory's \
             file system free; free space there, lower that value, or name other disks",
            units::bytes(GROWTH_MIN),
            units::bytes(reserve)
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reserve_that_takes_the_free_space_is_named() {
        let describe = |free_gib: u64, percent| describe_reserve(250 << 30, free_gib << 30, percent);
        assert!(describe(47, 20).unwrap().contains("`storage.keepFree` keeps 20 %"));
        assert_eq!(describe(47, 20), describe(50, 20));
        assert_eq!([describe(52, 20), describe(0, 0)], [None, None]);
    }
}
