//! Finds the newest content of blocks: in the overlay, in units that are being written, in the journal or in the data area.

use crate::disk::Disk;
use crate::formats::indirect::CopySource;
use crate::formats::leaf::part_of;
use crate::formats::unit::{Unit, ZERO_CRC};
use crate::journal_writer::JournalWriter;
use crate::replicas::{OverlayContent, Replica};
use bytes::Bytes;
use host::buffer::AlignedBuf;
use host::disk::{Directory, DiskError, FileId};
use std::collections::BTreeMap;
use types::{BLOCK, BLOCKS_PER_UNIT};

/// The source of a run of blocks.
#[derive(Clone)]
pub(crate) enum Source {
    Zero(u32),
    /// A raw byte range of a file, always read from disk.
    File {
        file: FileId,
        offset: u64,
        len: u32,
    },
    Mem(Bytes),
    Disk {
        loc: u64,
        count: u32,
    },
    Journal {
        pos: u64,
        count: u32,
    },
    /// One block of a cold unit. It is block `nth` of the request, whose checksum is not known yet.
    Cold {
        unit: u32,
        block: u32,
        nth: usize,
    },
}

impl Source {
    pub(super) fn cold_unit(&self) -> Option<u32> {
        if let Source::Cold { unit, .. } = self { Some(*unit) } else { None }
    }

    pub fn is_on_disk(&self) -> bool {
        !matches!(self, Source::Zero(_) | Source::Mem(_))
    }

    /// Splits a disk or journal source into one source per block.
    pub fn into_blocks(self) -> Vec<Source> {
        match self {
            Source::Disk { loc, count } => {
                (0..count).map(|i| Source::Disk { loc: loc + u64::from(i), count: 1 }).collect()
            }
            Source::Journal { pos, count } => {
                let at = |i: u32| pos + u64::from(i) * u64::from(BLOCK);
                (0..count).map(|i| Source::Journal { pos: at(i), count: 1 }).collect()
            }
            other => vec![other],
        }
    }
}

/// Translates blocks of replicas into sources.
pub(crate) struct Locator<'a> {
    pub(super) disk: &'a Disk,
    pub(super) journal: &'a JournalWriter,
    pub(super) uncopied: &'a BTreeMap<u64, CopySource>,
}

impl Locator<'_> {
    /// Returns where the content that belongs at a location is.
    pub fn source_at(&self, loc: u64) -> Source {
        match self.uncopied.get(&loc) {
            None => Source::Disk { loc, count: 1 },
            Some(&CopySource::Data(loc)) => Source::Disk { loc, count: 1 },
            Some(&CopySource::Journal(pos)) => Source::Journal { pos, count: 1 },
        }
    }

    /// Returns the source and the checksum of a block that `unit` has.
    fn stored_block(&self, unit: &Unit, block: u32) -> (Source, u32) {
        let loc = unit.at(block).filter(|_| !unit.is_lost());
        (loc.map_or(Source::Zero(1), |loc| self.source_at(loc)), unit.crcs[block as usize])
    }

    /// Appends the sources of `blocks` of `unit` to `sources`, and their checksums to `crcs`.
    pub fn collect(
        &self,
        replica: &Replica,
        unit: u32,
        blocks: impl Iterator<Item = u32>,
        sources: &mut Vec<Source>,
        crcs: &mut Vec<u32>,
    ) {
        let stored = replica.unit(unit);
        let has_overlay = replica.unit_overlay(unit).next().is_some();
        let in_flight = replica.data_in_flight(unit);
        let cold_mask = if stored.is_none() { replica.cold_mask(unit) } else { 0 };
        for b in blocks {
            let entry = if has_overlay { replica.overlay_entry(unit * BLOCKS_PER_UNIT + b) } else { None };
            let (source, crc) = match (entry.map(|e| (&e.content, e.record)), stored.filter(|u| u.at(b).is_some())) {
                (Some((OverlayContent::Data { crc, mem: Some(data), .. }, _)), _)
                | (Some((OverlayContent::Changed { crc, mem: data, .. }, _)), _) => (Source::Mem(data.clone()), *crc),
                (Some((OverlayContent::Data { crc, nth, mem: None }, record)), _) => {
                    let pos = self.journal.position_of(record, *nth);
                    let pos = pos.expect("a block is evicted from memory only after its journal write");
                    (Source::Journal { pos, count: 1 }, *crc)
                }
                (None, None) if cold_mask >> b & 1 == 1 => (Source::Cold { unit, block: b, nth: crcs.len() }, 0),
                (Some((OverlayContent::Zero | OverlayContent::Bad, _)), _) | (None, None) => {
                    (Source::Zero(1), ZERO_CRC)
                }
                (None, Some(stored)) => match in_flight {
                    Some(data) => {
                        let at = (b * BLOCK) as usize;
                        (Source::Mem(data.slice(at..at + BLOCK as usize)), stored.crcs[b as usize])
                    }
                    None => self.stored_block(stored, b),
                },
            };
            crcs.push(crc);
            if !self.try_coalesce(sources, &source) {
                sources.push(source);
            }
        }
    }

    /// Extends the last of `sources` by the single block `next` if one read can fetch both. Returns true if it did.
    pub fn try_coalesce(&self, sources: &mut [Source], next: &Source) -> bool {
        let geo = self.disk.geo();
        match (sources.last_mut(), next) {
            (Some(Source::Zero(count)), Source::Zero(_)) => *count += 1,
            (Some(Source::Disk { loc: first, count }), Source::Disk { loc, .. })
                if *first + u64::from(*count) == *loc && geo.locate(*first).0 == geo.locate(*loc).0 =>
            {
                *count += 1
            }
            (Some(Source::Journal { pos: first, count }), Source::Journal { pos, .. })
                if *first + u64::from(*count * BLOCK) == *pos && *pos % self.journal.space().size != 0 =>
            {
                *count += 1
            }
            _ => return false,
        }
        true
    }

    /// Replaces the cold sources in one part by the units that `find` returns, and fills in their checksums.
    pub(super) fn resolve(
        &self,
        sources: Vec<Source>,
        crcs: &mut [u32],
        part: u16,
        find: impl Fn(u32) -> Option<Unit>,
    ) -> Vec<Source> {
        let mut resolved: Vec<Source> = Vec::new();
        for source in sources {
            match source {
                Source::Cold { unit, block, nth } if part_of(unit) == part => {
                    let stored = find(unit).filter(|u| u.at(block).is_some());
                    let (source, crc) = self.stored_block(&stored.unwrap_or(Unit::lost(u16::MAX)), block);
                    crcs[nth] = crc;
                    if !self.try_coalesce(&mut resolved, &source) {
                        resolved.push(source);
                    }
                }
                other => resolved.push(other),
            }
        }
        resolved
    }

    /// Returns the file, offset and length of a source that is on the disk.
    pub(super) fn file_range(&self, source: &Source) -> (FileId, u64, u32) {
        match *source {
            Source::Disk { loc, count } => {
                let (file, offset) = self.disk.block_at(loc);
                (file, offset, count * BLOCK)
            }
            Source::Journal { pos, count } => {
                (self.disk.journal_file(), self.journal.space().offset(pos), count * BLOCK)
            }
            Source::File { file, offset, len } => (file, offset, len / BLOCK * BLOCK),
            Source::Mem(_) | Source::Zero(_) | Source::Cold { .. } => {
                unreachable!("the caller handles sources in memory, and has read the pages")
            }
        }
    }

    /// Reads data and checksums synchronously.
    pub fn read_blocking(
        &self,
        dir: &mut dyn Directory,
        replica: &Replica,
        offset: u32,
        len: u32,
    ) -> Result<(Bytes, Vec<u32>), DiskError> {
        let (mut crcs, mut sources) = (Vec::new(), Vec::new());
        for block in offset / BLOCK..(offset + len) / BLOCK {
            self.collect(
                replica,
                block / BLOCKS_PER_UNIT,
                [block % BLOCKS_PER_UNIT].into_iter(),
                &mut sources,
                &mut crcs,
            );
        }
        while let Some(page) = sources.iter().find_map(Source::cold_unit).and_then(|unit| replica.page(part_of(unit))) {
            let units = self.disk.read_page_blocking(dir, replica.chunk(), page).unwrap_or_default();
            let find = |unit| units.iter().find(|entry| entry.0 == unit).map(|entry| entry.1.clone());
            sources = self.resolve(sources, &mut crcs, page.part, find);
        }
        let mut data = AlignedBuf::zeroed(len as usize);
        let mut at = 0;
        for source in sources {
            let piece = match source {
                Source::Mem(piece) => piece,
                Source::Zero(count) => {
                    at += (count * BLOCK) as usize;
                    continue;
                }
                on_disk => {
                    let (file, offset, len) = self.file_range(&on_disk);
                    dir.read(file, offset, len as usize)?
                }
            };
            data[at..at + piece.len()].copy_from_slice(&piece);
            at += piece.len();
        }
        Ok((data.freeze(), crcs))
    }
}
