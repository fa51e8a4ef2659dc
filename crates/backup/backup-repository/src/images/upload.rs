//! Decides which slots of one image must be read, and stores them.

use super::geometry::Geometry;
use super::layout::{self, StoredImage};
use crate::format::pack::BlobKind;
use crate::integrity::check::load_image;
use crate::monitor::Meter;
use crate::options::require;
use crate::storage::blobs::Blobs;
use crate::storage::packer::Packer;
use crate::{Backup, Changes, Error, Id, Image, ImageSummary, Monitor, Phase, Result, parallel};
use std::io;

pub struct Upload<'a> {
    image: &'a Image<'a>,
    geometry: Geometry,
    pub summary: ImageSummary,
    base: Option<Base<'a>>,
}

/// The same image in the parent backup.
struct Base<'a> {
    backup: &'a Backup,
    summary: &'a ImageSummary,
    /// For each slot of the new image.
    is_changed: Vec<bool>,
}

impl<'a> Upload<'a> {
    pub fn plan(image: &'a Image, parent: Option<&'a Backup>, min_blob_size: usize) -> Result<Self> {
        let (size, version) = (image.source.size(), image.source.version());
        require(version.len() <= 256, "the version of an image must not exceed 256 bytes")?;
        let geometry = Geometry::choose(size, min_blob_size)
            .ok_or(Error::InvalidArgument("an image larger than 32 TiB cannot be backed up"))?;
        let description = Id::of(&layout::encode_description(geometry, image.settings));
        let summary = ImageSummary { name: image.name.into(), size, version, description };
        let mut upload = Self { image, geometry, summary, base: None };
        if let Some(parent) = parent
            && let Some(summary) = parent.image(image.name)
            // Without a digest, the parent may have inherited wrong slots.
            && parent.layout(image.name).is_some()
        {
            let mut is_changed = vec![false; geometry.slot_count()];
            let mut mark = |range| is_changed[geometry.slots(range)].fill(true);
            if upload.name_error(image.source.changed_since(&summary.version, &mut mark))? == Changes::Known {
                upload.base = Some(Base { backup: parent, summary, is_changed });
            }
        }
        Ok(upload)
    }

    pub fn is_unchanged(&self) -> bool {
        self.base.as_ref().is_some_and(|base| {
            base.summary.size == self.summary.size
                && base.summary.description == self.summary.description
                && !base.is_changed.contains(&true)
        })
    }

    /// Also returns the number of bytes that were read from the source.
    pub fn run(&self, blobs: Blobs, packer: &Packer, monitor: &dyn Monitor) -> Result<(StoredImage, u64)> {
        let (geometry, source) = (self.geometry, self.image.source);
        let mut must_read = vec![false; geometry.slot_count()];
        self.name_error(source.allocated(&mut |range| must_read[geometry.slots(range)].fill(true)))?;
        let mut slots = self.reuse_base(blobs, packer, &mut must_read)?;

        let total = (0..slots.len()).filter(|&slot| must_read[slot]).map(|slot| geometry.length(slot)).sum();
        let meter = Meter::start(monitor, Phase::BackUp, total)?;
        let pending = slots.iter_mut().enumerate().filter(|(slot, _)| must_read[*slot]);
        parallel::for_each(blobs.store.options.threads, pending, |(slot, id)| {
            let mut data = vec![0; geometry.length(slot)];
            self.name_error(source.read_at(geometry.offset(slot), &mut data))?;
            *id = packer.add(BlobKind::Data, &data)?;
            meter.advance(data.len())
        })?;

        // A short last slot of zeros needs a blob of its own.
        let tail = (geometry.size % geometry.blob_size as u64) as usize;
        if let Some(last) = slots.last_mut().filter(|id| tail > 0 && **id == layout::id_of_zeros(geometry.blob_size)) {
            *last = packer.add(BlobKind::Data, &vec![0; tail])?;
        }
        Ok((StoredImage { geometry, settings: self.image.settings.into(), slots }, total as u64))
    }

    /// Returns the base's ids for the slots that it removes from `must_read`, and the id of zeros for all other slots.
    fn reuse_base(&self, blobs: Blobs, packer: &Packer, must_read: &mut [bool]) -> Result<Vec<Id>> {
        let zeros = layout::id_of_zeros(self.geometry.blob_size);
        let mut slots = vec![zeros; must_read.len()];
        let Some(base) = &self.base else { return Ok(slots) };
        let old = load_image(blobs, base.backup, self.image.name);
        packer.avoid(&blobs.damaged_packs.lock());
        let old = match old {
            Ok(old) if old.geometry.blob_size == self.geometry.blob_size => old,
            Err(error) if !error.is_damage() => return Err(error),
            _ => return Ok(slots),
        };
        for (slot, id) in old.slots.into_iter().enumerate().take(slots.len()) {
            let is_same = !base.is_changed[slot] && old.geometry.length(slot) == self.geometry.length(slot);
            if must_read[slot] && is_same && (id == zeros || packer.can_reuse(BlobKind::Data, id)) {
                slots[slot] = id;
                must_read[slot] = false;
            }
        }
        Ok(slots)
    }

    fn name_error<T>(&self, result: io::Result<T>) -> Result<T> {
        result.map_err(|error| Error::Source { image: self.image.name.into(), error })
    }
}
