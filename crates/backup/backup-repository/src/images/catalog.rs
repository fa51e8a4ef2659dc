//! Lists backups from their snapshot files alone. A tag summarises each image and directory, so neither the index nor a tree is needed.

use super::layout::escape;
use crate::directories::summary::{self, DirectorySummary};
use crate::format::snapshot::{IndexState, Snapshot};
use crate::integrity::seal::{Seal, is_seal};
use crate::monitor::Meter;
use crate::parallel::{self, Shared};
use crate::storage::objects::Kind;
use crate::storage::store::Store;
use crate::{Error, Id, Monitor, Phase, Result};
use jiff::Timestamp;
use std::collections::{BTreeMap, BTreeSet};

const TAG_PREFIX: &str = "pstorage-image/";

pub fn is_summary(tag: &str) -> bool {
    tag.starts_with(TAG_PREFIX) || tag.starts_with(summary::TAG_PREFIX) || is_seal(tag)
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImageSummary {
    pub name: String,
    pub size: u64,
    /// The result of [`crate::Source::version`].
    pub version: String,
    /// The hash of the description file, which changes with the settings and the blob size.
    pub(crate) description: Id,
}

impl ImageSummary {
    pub(super) fn to_tag(&self) -> String {
        format!("{TAG_PREFIX}{}/{}/{}/{}", escape(&self.name), self.size, escape(&self.version), self.description)
    }

    fn from_tag(tag: &str) -> Option<Self> {
        let unescape = |text| percent_encoding::percent_decode_str(text).decode_utf8().ok().map(String::from);
        let mut fields = tag.strip_prefix(TAG_PREFIX)?.split('/');
        Some(Self {
            name: unescape(fields.next()?)?,
            size: fields.next()?.parse().ok()?,
            version: unescape(fields.next()?)?,
            description: fields.next()?.parse().ok()?,
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backup {
    /// The id of restic's snapshot.
    pub id: Id,
    pub time: Timestamp,
    /// When the target has received the backup, by its own clock. Only a listing has this.
    pub stored: Option<Timestamp>,
    /// A verification has found that it cannot be restored. Only [`crate::Repository::mark_unrestorable`] sets this.
    pub is_unrestorable: bool,
    pub hostname: String,
    pub tags: Vec<String>,
    pub images: Vec<ImageSummary>,
    pub directories: Vec<DirectorySummary>,
    /// restic has made it from another backup, and may have removed parts. Restoring and verifying find out.
    pub is_rewritten: bool,
    /// All its data has been read back at this time or later. Only [`crate::ReadLog::annotate`] sets this.
    pub proved: Option<Timestamp>,
    pub(crate) tree: Id,
    pub(crate) seal: Option<Seal>,
    pub(crate) parent: Option<Id>,
    pub(crate) original: Option<Id>,
    pub(super) index: Option<IndexState>,
    pub(super) avoided: BTreeSet<Id>,
}

impl Backup {
    pub(crate) fn new(id: Id, snapshot: Snapshot) -> Self {
        let Snapshot { time, hostname, mut tags, tree, avoided, parent, original, index, .. } = snapshot;
        let seal = Seal::from_tags(&tags);
        let is_rewritten = seal.as_ref().map_or(original.is_some(), |seal| seal.tree != tree);
        let time = seal.as_ref().map_or(time, |seal| seal.time);
        let images = tags.iter().filter_map(|tag| ImageSummary::from_tag(tag)).collect();
        let directories = tags.iter().filter_map(|tag| DirectorySummary::from_tag(tag)).collect();
        tags.retain(|tag| !is_summary(tag));
        Self {
            id,
            time,
            stored: None,
            is_unrestorable: false,
            hostname,
            tags,
            images,
            directories,
            is_rewritten,
            proved: None,
            tree,
            seal,
            parent,
            original,
            index,
            avoided,
        }
    }

    /// Whether the target had records of damage when the backup was made.
    pub fn has_seen_damage(&self) -> bool {
        !self.avoided.is_empty()
    }

    /// The digest that an image had when it was backed up.
    pub(crate) fn layout(&self, image: &str) -> Option<Id> {
        self.seal.as_ref()?.layout(image)
    }

    /// Whether release 0.4 has taken blobs of images from a parent, which it did not check.
    pub(crate) fn may_inherit_damage(&self) -> bool {
        self.seal.is_none() && self.parent.is_some() && !self.images.is_empty()
    }

    /// Returns the directory that is `path` or lies above it.
    pub fn directory(&self, path: &str) -> Option<&DirectorySummary> {
        self.directories.iter().find(|directory| directory.contains(path))
    }

    pub fn image(&self, name: &str) -> Option<&ImageSummary> {
        self.images.iter().find(|image| image.name == name)
    }
}

#[derive(Debug, Default)]
pub struct Listing {
    /// Oldest first. The snapshots of other programs are left out.
    pub backups: Vec<Backup>,
    /// The backups whose tags restic has removed. They name no images or directories, but can be opened by their ids.
    pub untagged: Vec<Backup>,
    /// The snapshot files that cannot be read.
    pub damaged: Vec<(Id, Error)>,
}

impl Listing {
    fn add(&mut self, id: Id, snapshot: Snapshot) {
        let is_adopted = snapshot.is_adopted_by_restic();
        let backup = Backup::new(id, snapshot);
        if !backup.images.is_empty() || !backup.directories.is_empty() {
            self.backups.push(backup);
        } else if is_adopted {
            self.untagged.push(backup);
        }
    }
}

pub fn list(store: &Store, monitor: &dyn Monitor) -> Result<Listing> {
    let objects = store.objects.describe(Kind::Snapshot)?;
    let listed = BTreeMap::from_iter(objects.iter().map(|(id, object)| (*id, object.size)));
    let cache = store.open_cache(Kind::Snapshot, &listed);
    let meter = Meter::start(monitor, Phase::ScanSnapshots, listed.len())?;
    let listing = Shared::new(Listing::default());
    parallel::for_each(store.options.threads, listed.into_keys(), |id| {
        match store.load_cached(Kind::Snapshot, id, &cache) {
            Ok(snapshot) => listing.lock().add(id, snapshot),
            // The backup has been forgotten since the listing.
            Err(error) if error.is_missing_object() => {}
            Err(error) if error.is_damage() => listing.lock().damaged.push((id, error)),
            Err(error) => return Err(error),
        }
        meter.advance(1)
    })?;
    let mut listing = listing.into_inner();
    for backup in &mut listing.backups {
        backup.stored = objects.get(&backup.id).and_then(|object| object.modified);
    }
    // A backup counts as newer than its rewritten copy.
    for backups in [&mut listing.backups, &mut listing.untagged] {
        backups.sort_unstable_by_key(|backup| (backup.time, !backup.is_rewritten, backup.id));
    }
    Ok(listing)
}
