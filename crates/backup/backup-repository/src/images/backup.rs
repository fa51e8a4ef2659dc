//! Creates a backup: packs first, then index files, and the snapshot last.

use super::catalog::{Backup, is_summary};
use super::layout::escape;
use super::upload::Upload;
use crate::format::pack::BlobKind;
use crate::format::snapshot::{IndexState, Snapshot};
use crate::format::tree::Tree;
use crate::integrity::seal::{self, layout_tag};
use crate::monitor::Meter;
use crate::options::require;
use crate::parallel::Shared;
use crate::storage::blobs::Blobs;
use crate::storage::damage::Records;
use crate::storage::index::{Index, RetainedIndex};
use crate::storage::index_state;
use crate::storage::lock::{Lock, Mode};
use crate::storage::packer::Packer;
use crate::storage::store::Store;
use crate::{Error, Id, Monitor, Phase, Result, Source};
use jiff::Timestamp;
use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

#[derive(Clone, Copy)]
pub struct Image<'a> {
    pub name: &'a str,
    pub source: &'a dyn Source,
    /// Stored with the image, and never interpreted.
    pub settings: &'a [u8],
}

#[derive(Clone, Copy, Default)]
pub struct BackupRequest<'a> {
    pub images: &'a [Image<'a>],
    /// The backup whose images of the same names supply the unchanged blobs. It is ignored if it no longer exists.
    pub parent: Option<Id>,
    pub tags: &'a [&'a str],
    /// The instant that the images represent. The default is the start of the backup.
    pub time: Option<Timestamp>,
    /// Runs once all sources have been read. If it fails, no backup appears.
    pub before_commit: Option<&'a dyn Fn() -> std::io::Result<()>>,
}

#[derive(Clone, Debug)]
pub struct BackupReport {
    pub backup: Backup,
    /// From the sources.
    pub bytes_read: u64,
    /// The size of the new packs.
    pub bytes_uploaded: u64,
}

struct Content {
    tree: Id,
    layout_tags: Vec<String>,
    index: Option<IndexState>,
    avoided: BTreeSet<Id>,
    bytes_read: u64,
    bytes_uploaded: u64,
}

pub fn run(
    store: &Arc<Store>,
    index: &RetainedIndex,
    request: &BackupRequest,
    monitor: &dyn Monitor,
) -> Result<BackupReport> {
    check(request)?;
    let time = request.time.unwrap_or_else(|| store.now());
    let lock = Lock::acquire(store, Mode::Shared, monitor)?;
    // The parent is read under the lock and past the cache, because its existence proves that no prune has taken its blobs.
    let parent = match request.parent.map(|id| store.load_backup(id)) {
        Some(Err(Error::NoSuchBackup(_) | Error::Damaged { .. })) => None,
        parent => parent.transpose()?,
    };
    let plan = |image| Upload::plan(image, parent.as_ref(), store.options.blob_size);
    let uploads = request.images.iter().map(plan).collect::<Result<Vec<_>>>()?;

    let can_repeat = |parent: &Backup| {
        !parent.is_rewritten
            && parent.images.len() == uploads.len()
            && uploads.iter().all(Upload::is_unchanged)
            && lock.damage_records.is_subset(&parent.avoided)
    };
    let content = match &parent {
        Some(parent) if can_repeat(parent) && index_state::still_holds(store, parent.index)? => {
            Meter::start(monitor, Phase::BackUp, 0)?;
            let tag = |image: &Image| Some(layout_tag(image.name, parent.layout(image.name)?));
            Content {
                tree: parent.tree,
                layout_tags: request.images.iter().filter_map(tag).collect(),
                index: parent.index,
                avoided: lock.damage_records.clone(),
                bytes_read: 0,
                bytes_uploaded: 0,
            }
        }
        _ => upload_all(store, &*index.refresh(store, monitor)?, &lock, &uploads, monitor)?,
    };

    request.before_commit.map_or(Ok(()), |check| check()).map_err(Error::Rejected)?;
    let summaries = uploads.iter().map(|upload| upload.summary.to_tag()).chain(content.layout_tags);
    let snapshot = Snapshot {
        parent: parent.as_ref().map(|parent| parent.id),
        index: content.index,
        avoided: content.avoided,
        paths: request.images.iter().map(|image| format!("/{}", escape(image.name))).collect(),
        hostname: store.options.hostname.clone(),
        tags: request.tags.iter().map(|tag| tag.to_string()).chain(summaries).collect(),
        ..Snapshot::new(time, content.tree)
    };
    let backup = seal::commit(store, &lock, snapshot)?;
    Ok(BackupReport { backup, bytes_read: content.bytes_read, bytes_uploaded: content.bytes_uploaded })
}

fn upload_all(store: &Store, index: &Index, lock: &Lock, uploads: &[Upload], monitor: &dyn Monitor) -> Result<Content> {
    let records = Records::load(store, &lock.damage_records)?;
    let blobs = Blobs { store, index, damaged_packs: &Shared::default() };
    let packer = Packer::new(store, lock, index, &records.damage);
    let (mut nodes, mut layout_tags, mut bytes_read) = (Vec::new(), Vec::new(), 0);
    for upload in uploads {
        let (image, bytes) = upload.run(blobs, &packer, monitor).inspect_err(|error| {
            if matches!(error, Error::Cancelled | Error::Source { .. }) {
                // This only spares the next attempt some uploads, so the original error matters more.
                _ = packer.flush_index();
            }
        })?;
        layout_tags.push(layout_tag(&upload.summary.name, image.digest()));
        nodes.push(image.save(&packer, &upload.summary.name)?);
        bytes_read += bytes;
    }
    let tree = packer.add(BlobKind::Tree, &Tree { nodes }.encode())?;
    records.add(store, &blobs.damage([]))?;
    let bytes_uploaded = packer.finish()?;
    let index = Some(index_state::current(store)?);
    // A listing from after a prune would vouch for blobs that are gone, if this process is killed before it withdraws the snapshot.
    lock.confirm()?;
    Ok(Content { tree, layout_tags, index, avoided: records.ids, bytes_read, bytes_uploaded })
}

fn check(request: &BackupRequest) -> Result<()> {
    require((1..=256).contains(&request.images.len()), "a backup must have from 1 to 256 images")?;
    let mut names = HashSet::new();
    for image in request.images {
        require(!matches!(image.name, "" | "." | ".."), "the name of an image must not be empty, `.` or `..`")?;
        require(escape(image.name).len() <= 255, "the name of an image is too long for a file name")?;
        require(names.insert(image.name), "the images of a backup must have different names")?;
        require(image.settings.len() <= 1 << 20, "the settings of an image must not exceed 1 MiB")?;
    }
    check_labels(request.tags, request.time)
}

pub fn check_labels(tags: &[&str], time: Option<Timestamp>) -> Result<()> {
    require(tags.len() <= 512, "a backup must have at most 512 tags")?;
    for tag in tags {
        require(
            (1..=1024).contains(&tag.len()) && !tag.contains(','),
            "a tag must have 1 to 1024 bytes, and no comma",
        )?;
        require(!is_summary(tag), "the tags that describe images, directories and seals are reserved")?;
    }
    require(time.is_none_or(|time| time >= Timestamp::UNIX_EPOCH), "the time of a backup must not be before 1970")
}
