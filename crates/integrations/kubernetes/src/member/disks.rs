//! Adds the disks that the chart names, and removes the chunk servers that an earlier installation of this node has left.

use crate::pod::Context;
use crate::release::Release;
use anyhow::{Context as _, Result, anyhow};
use host_setup::container::{ContainerHost, Content};
use host_setup::disk;
use manage::hosts::Topology;
use session::observer::Unattended;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use types::CsId;
use wire::status::CsState;

/// The directory in the data directory that serves as the disk of a node without any other.
const DEFAULT_DISK: &str = "disk";
const RETRY_INTERVAL: Duration = Duration::from_secs(20);

pub struct Disks {
    /// The disks that are not in use yet, each with the time and the message of its last failure.
    pending: Vec<(PathBuf, Option<(Instant, String)>)>,
}

/// Returns the disks that the chart names for this node, or else the default one.
pub fn paths(cx: &Context) -> Vec<PathBuf> {
    let mut paths = cx.options.disks_of(&cx.node);
    paths.extend(paths.is_empty().then(|| cx.data_dir.join(DEFAULT_DISK)));
    paths
}

impl Disks {
    pub fn new(cx: &Context) -> Disks {
        Disks { pending: paths(cx).into_iter().map(|path| (path, None)).collect() }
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
                *failure = added.err().map(|e| (Instant::now(), format!("{e:#}")));
            }
            errors.extend(failure.iter().map(|(_, message)| anyhow!("{message}")));
            failure.is_some()
        });
        let local = Vec::from_iter(disk::local_servers(&host.config.cluster)?.iter().map(|server| CsId(server.id)));
        let servers = topology.host(&host.config.name).into_iter().flat_map(|own| &own.cs);
        if servers.clone().any(|cs| cs.alive && cs.free == 0 && cs.allocated == 0) {
            errors.push(anyhow!(
                "a disk of this node has no space for data. {} % of the data directory's file system must stay free, so free space there, \
                 lower `storage.keepFree`, or name other disks",
                cx.options.keep_free
            ));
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
