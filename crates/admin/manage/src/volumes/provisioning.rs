//! What a program needs that provisions volumes for an orchestrator, and must recognise its own work after a crash.
//!
//! The queries ask only the leader. They wait neither for chunk servers nor for a writer that has stalled.

use super::{Settings, VolumeFile, Volumes, size};
use crate::{Result, layout};
use anyhow::bail;
use capacity::Capacity;
use csnap_engine::ENGINES;
use session::leader::Leader;
use session::link::Link;
use session::monitor::{Monitor, check_monitor};
use types::{InodeId, Layout};
use volume_admin::snapshots::{names, native};
use volume_admin::volumes::{self, LABEL_XATTR, attachment, rewrite};
use wire::details::Space;
use wire::names::{FileKind, MetaError, MetaOp, MetaOutcome, XattrMode};
use wire::space::SpaceReport;
use wire::volume::DIRECTORY;
use wire::volume::attachment::Attachment;

pub use wire::file_snapshots::Snapshot as NativeSnapshot;

/// Why no data can be stored with a layout.
pub const TOO_FEW_SERVERS: &str =
    "too few chunk servers are running for its replicas and tier; choose others, or see `pstorage status`";

/// What a new volume contains.
#[derive(Clone, Copy, Debug)]
pub enum Content<'a> {
    Empty {
        size: u64,
    },
    /// The content and the size of `VOLUME@NAME`.
    CloneOf(&'a str),
}

#[derive(Clone, Debug, Default)]
pub struct VolumeState {
    pub name: String,
    pub size: u64,
    /// From [`Volumes::provision`]. It is empty for other volumes.
    pub label: String,
    pub attachment: Attachment,
    /// Whether the gateway of a writer is in contact with the leader.
    pub has_responding_writer: bool,
    /// Oldest first, without the deleted ones that remain for clones.
    /// Those that backups keep are left out.
    pub snapshots: Vec<NativeSnapshot>,
    /// Writes that need a copy for a snapshot fail.
    pub is_snapshot_space_full: bool,
    /// Why the volume cannot be attached, and how to go on.
    pub incomplete: Option<String>,
}

impl Volumes<'_> {
    /// Creates a volume that appears at once with its settings and a label, which pstorage does not interpret.
    pub fn provision(&self, name: &str, content: Content, settings: &Settings, label: &str) -> Result<VolumeFile> {
        self.provision_checked(name, content, settings, label, |_, _| Ok(()))
    }

    /// Like [`Self::provision`], but fails with [`ErrorKind::NoSpace`](crate::ErrorKind::NoSpace) unless enough chunk servers run
    /// for the volume's replicas and tier.
    pub fn provision_if_placeable(
        &self,
        name: &str,
        content: Content,
        settings: &Settings,
        label: &str,
    ) -> Result<VolumeFile> {
        self.provision_checked(name, content, settings, label, |link, file| require_placeable(link, file.ino, name))
    }

    fn provision_checked(
        &self,
        name: &str,
        content: Content,
        settings: &Settings,
        label: &str,
        check: impl Fn(&mut Link, &VolumeFile) -> anyhow::Result<()>,
    ) -> Result<VolumeFile> {
        let observer = self.0.observer();
        let configure = |link: &mut Link, file: &VolumeFile| {
            match content {
                Content::Empty { .. } => settings.apply_to_empty(link, file, observer)?,
                Content::CloneOf(snapshot) => settings.apply_to_clone(link, snapshot, file, observer)?,
            }
            check(link, file)?;
            set_label(link, file.ino, label)
        };
        let create = |link: &mut Link| match content {
            Content::CloneOf(snapshot) => {
                volume_admin::snapshots::clones::clone(ENGINES, link, snapshot, name, &configure, observer)
            }
            Content::Empty { size } => {
                let file = volumes::prepare(link, name, size::round_up(size))?;
                configure(link, &file)?;
                volumes::publish(link, &file).map(|()| file)
            }
        };
        self.0.with_link(|link| create(link).inspect(|file| super::warn_if_full(link, file, observer)))
    }

    /// Returns `None` if the volume does not exist.
    pub fn state(&self, name: &str) -> Result<Option<VolumeState>> {
        self.0.with_link(|link| match volumes::peek(link, name)? {
            Some((ino, size)) => read_state(link, name.into(), ino, size),
            None => Ok(None),
        })
    }

    /// Returns the volumes whose names start with `prefix` and are longer than it, sorted by name.
    pub fn states(&self, prefix: &str) -> Result<Vec<VolumeState>> {
        self.0.with_link(|link| {
            let Some(directory) = volumes::directory(link, DIRECTORY)? else { return Ok(Vec::new()) };
            let entries = transfer::path::list_with_prefix(link, directory, prefix.as_bytes())?;
            let files = entries.into_iter().filter(|entry| entry.attr.kind == FileKind::File);
            files
                .filter_map(|entry| {
                    let name = String::from_utf8_lossy(&entry.name).into();
                    read_state(link, name, entry.attr.ino, entry.attr.size).transpose()
                })
                .collect()
        })
    }

    /// Returns the length of the chain of clones that ends with this volume, or 0 if it is not a native clone.
    pub fn clone_depth(&self, name: &str) -> Result<usize> {
        self.0.with_link(|link| volumes::peek(link, name)?.map_or(Ok(0), |(ino, _)| native::depth(link, ino)))
    }

    /// Returns the space of the running servers that suit the volume's replicas and tier, or `None` if it does not exist.
    pub fn space(&self, name: &str) -> Result<Option<Space>> {
        self.0.with_link(|link| volumes::peek(link, name)?.map(|(ino, _)| space_of(link, ino)).transpose())
    }

    /// Returns the space for files with these replicas and their minimum, and otherwise the layout of the root directory. Without a
    /// minimum, that of the root directory applies.
    pub fn capacity(&self, norm: Option<u8>, min: Option<u8>) -> Result<Capacity> {
        self.0.with_link(|link| {
            let root = layout::get(link, volume::ROOT)?.1;
            let norm = norm.unwrap_or(root.norm).max(1);
            let wanted = Layout { norm, min: min.unwrap_or(root.min).min(norm), ..root };
            if wanted != root
                && check_monitor(link.at.name()?).is_ok()
                && let Some(report) = Monitor::of(&link.at, &link.group).poll()?.space
            {
                return Ok(Capacity::of(&report, &wanted));
            }
            let MetaOutcome::Statfs { total, free, .. } = link.meta(MetaOp::Statfs)?? else {
                bail!("unexpected reply from the cluster: expected its free space");
            };
            // Without the report, other replicas can only be estimated.
            let scale = |bytes: u64| bytes.saturating_mul(root.norm.into()) / u64::from(norm);
            Ok(Capacity::from_totals(scale(total), scale(free)))
        })
    }

    /// Returns the space of each chunk server, or `None` if the leader's release does not report it or this key may not monitor.
    pub fn space_report(&self) -> Result<Option<SpaceReport>> {
        Ok(Leader::open(&self.0.at)?.monitor().poll()?.space)
    }
}

pub(crate) fn space_of(link: &mut Link, ino: InodeId) -> anyhow::Result<Space> {
    match link.meta(MetaOp::Space { ino })?? {
        MetaOutcome::Space(space) => Ok(space),
        _ => bail!("unexpected reply from the cluster: expected its free space"),
    }
}

pub(crate) fn require_placeable(link: &mut Link, ino: InodeId, name: &str) -> anyhow::Result<()> {
    session::ensure_as!(NoSpace, space_of(link, ino)?.total > 0, "cannot create volume `{name}`: {TOO_FEW_SERVERS}");
    Ok(())
}

pub(crate) fn set_label(link: &mut Link, ino: InodeId, label: &str) -> anyhow::Result<()> {
    link.meta(MetaOp::Setxattr { ino, name: LABEL_XATTR.into(), value: label.into(), mode: XattrMode::Either })??;
    Ok(())
}

/// Returns `None` if the volume has just been deleted.
fn read_state(link: &mut Link, name: String, ino: InodeId, size: u64) -> anyhow::Result<Option<VolumeState>> {
    let mut read = || {
        let label = match link.meta(MetaOp::Getxattr { ino, name: LABEL_XATTR.into() })? {
            Ok(MetaOutcome::Body(value)) => String::from_utf8_lossy(&value).into(),
            Ok(_) | Err(MetaError::NoAttr) => String::new(),
            Err(e) => return Err(e.into()),
        };
        let (reply, listing) = (attachment::query(link, ino)?, native::list(link, ino)?);
        let has_responding_writer = reply.attachment.writers().any(|writer| volume::is_served(writer, &reply));
        anyhow::Ok(VolumeState {
            name: name.clone(),
            size,
            label,
            attachment: reply.attachment,
            has_responding_writer,
            is_snapshot_space_full: listing.is_full,
            snapshots: listing
                .snapshots
                .into_iter()
                .map(|listed| listed.snapshot)
                .filter(|s| !s.is_deleted && !names::is_internal(&s.name))
                .collect(),
            incomplete: rewrite::explain_marks(&name, &volumes::marks(link, ino)?),
        })
    };
    match read() {
        // For a scoped key, the error says that the file is out of its scope.
        Err(_) if volumes::peek(link, &name)?.is_none_or(|(now, _)| now != ino) => Ok(None),
        result => result.map(Some),
    }
}
