//! Lists backups from their snapshot files alone. A tag summarises each image and directory, so neither the index nor a tree is needed.

use super::layout::escape;
use crate::directories::summary::{self, DirectorySummary};
use crate::format::snapshot::Snapshot;
use crate::monitor::Meter;
use crate::parallel::{self, Shared};
use crate::storage::objects::Kind;
use crate::storage::store::Store;
use crate::{Error, Id, Monitor, Phase, Result};
use jiff::Timestamp;
use std::collections::BTreeSet;

const TAG_PREFIX: &str = "pstorage-image/";

pub fn is_summary(tag: &str) -> bool {
    tag.starts_with(TAG_PREFIX) || tag.starts_with(summary::TAG_PREFIX)
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImageSummary {
    pub name: String,
    pub size: u64,
    /// The result of [`crate::Source::version`].
    pub version: String,
    /// The hash of the description file, which changes with the settings and the blob size.
    pub(super) description: Id,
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
    pub hostname: String,
    pub tags: Vec<String>,
    pub images: Vec<ImageSummary>,
    pub directories: Vec<DirectorySummary>,
    pub(super) tree: Id,
    pub(super) avoided: BTreeSet<Id>,
}

impl Backup {
    pub(crate) fn new(id: Id, snapshot: Snapshot) -> Self {
        let Snapshot { time, hostname, mut tags, tree, avoided, .. } = snapshot;
        let images = tags.iter().filter_map(|tag| ImageSummary::from_tag(tag)).collect();
        let directories = tags.iter().filter_map(|tag| DirectorySummary::from_tag(tag)).collect();
        tags.retain(|tag| !is_summary(tag));
        Self { id, time, hostname, tags, images, directories, tree, avoided }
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
    /// The snapshot files that cannot be read.
    pub damaged: Vec<(Id, Error)>,
}

pub fn list(store: &Store, monitor: &dyn Monitor) -> Result<Listing> {
    let listed = store.objects.list(Kind::Snapshot)?;
    let cache = store.open_cache(Kind::Snapshot, &listed);
    let meter = Meter::start(monitor, Phase::ScanSnapshots, listed.len())?;
    let listing = Shared::new(Listing::default());
    parallel::for_each(store.options.threads, listed.into_keys(), |id| {
        match store.load_cached(Kind::Snapshot, id, &cache).map(|snapshot| Backup::new(id, snapshot)) {
            Ok(backup) if backup.images.is_empty() && backup.directories.is_empty() => {}
            Ok(backup) => listing.lock().backups.push(backup),
            // The backup has been forgotten since the listing.
            Err(error) if error.is_missing_object() => {}
            Err(error) if error.is_damage() => listing.lock().damaged.push((id, error)),
            Err(error) => return Err(error),
        }
        meter.advance(1)
    })?;
    let mut listing = listing.into_inner();
    listing.backups.sort_unstable_by_key(|backup| (backup.time, backup.id));
    Ok(listing)
}
