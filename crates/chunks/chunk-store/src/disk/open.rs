//! Creates the files of a store, and opens and validates them.

use super::blocking::{open_required, read_super, write_super};
use super::{Disk, journal_switch};
use crate::config::{Geometry, OpenOptions, SHARED_PREFIX, StoreConfig, map_name};
use crate::error::StoreError;
use crate::formats::superblock::{
    FileKind, PAGED_FORMAT, SLOT, ScrubProgress, Superblock, file_header, is_file_header, superblock_offset,
};
use host::disk::{Directory, FileId};
use journal::{JOURNAL_DATA_START, Start};
use std::collections::{BTreeMap, BTreeSet};
use types::BootVerifier;

/// Creates a store of format 1 in an empty directory. Errors: `NotEmpty`, `Config`, `Disk`.
pub fn format(dir: &mut dyn Directory, config: &StoreConfig) -> Result<(), StoreError> {
    let geometry = Geometry::new(config)?;
    let existing: Vec<String> = dir.list()?.into_iter().map(|f| f.0).collect();
    if !existing.is_empty() {
        return Err(StoreError::NotEmpty(existing));
    }
    let head = |k, n| file_header(k, n, config.cluster, config.cs);
    let files = [
        ("journal".to_string(), JOURNAL_DATA_START + geometry.journal_bytes, head(FileKind::Journal, 0)),
        (map_name(0), geometry.map_bytes(0), head(FileKind::Map, 0)),
        (geometry.data_file_name(0), geometry.segment_bytes(), head(FileKind::Segment, 0)),
    ];
    for (name, size, head) in files {
        let f = dir.create(&name, size)?;
        dir.write(f, 0, &head)?;
        dir.flush(f)?;
    }
    let bitmap = vec![0; geometry.bitmap_used(1)];
    let sb = Superblock {
        cluster: config.cluster,
        cs: config.cs,
        generation: 1,
        covered: 0,
        replay: Start { pos: 0, seq: 1, record: 1, open_count: 0 },
        boot: BootVerifier::NONE,
        ring: 0,
        clean: true,
        open_count: 0,
        segments: 1,
        maps: 1,
        bitmap_slot: 0,
        bitmap_len: bitmap.len() as u32,
        bitmap_crc: checksum::crc32c(&bitmap),
        leaves_crc: 0,
        scrub: ScrubProgress::default(),
        journal_number: 0,
        journal_open_count: 0,
        paged_format: PAGED_FORMAT,
        copied: 0,
        geometry,
    };
    // Write the superblock last, so that a partly formatted directory is not recognized as a store.
    let f = dir.create("super", 2 * SLOT as u64)?;
    dir.write(f, superblock_offset(1), &sb.encode())?;
    dir.flush(f)?;
    Ok(())
}

impl Disk {
    /// Opens the files and increments the open count. Also returns log messages about what was repaired.
    pub fn open(dir: &mut dyn Directory, options: &OpenOptions) -> Result<(Disk, Vec<String>), StoreError> {
        let (super_file, found, mut events) = read_super(dir)?;
        if let Some(expected) = options.cluster.filter(|c| *c != found.cluster) {
            return Err(StoreError::WrongCluster { found: found.cluster, expected });
        }
        if let Some(expected) = options.cs.filter(|c| *c != found.cs) {
            return Err(StoreError::WrongServer { found: found.cs, expected });
        }
        let size = found.journal().file_bytes();
        let journal_file = match found.journal_number {
            0 => open_file(dir, "journal", size, FileKind::Journal, 0, &found, &mut events)?,
            _ => journal_switch::open(dir, &found)?,
        };
        let (map_files, data_files, segments) = open_data_area(dir, &found, &mut events)?;
        // Increment the open count before any other write, so that new journal batches can be distinguished from existing
        // ones.
        let superblock = Superblock { generation: found.generation + 1, open_count: found.open_count + 1, ..found };
        write_super(dir, super_file, &superblock)?;
        let disk = Disk {
            geo: superblock.geometry,
            superblock,
            super_file,
            journal_file,
            map_files,
            data_files,
            segments,
            unflushed_data: BTreeSet::new(),
            unflushed_merges: BTreeSet::new(),
            unflushed_maps: BTreeSet::new(),
            pending: BTreeMap::new(),
            next_tag: 1,
        };
        Ok((disk, events))
    }
}

/// Opens the file `name` and validates its size and header. A corrupt header is rewritten.
fn open_file(
    dir: &mut dyn Directory,
    name: &str,
    size: u64,
    kind: FileKind,
    n: u32,
    sb: &Superblock,
    events: &mut Vec<String>,
) -> Result<FileId, StoreError> {
    let f = open_required(dir, name)?;
    let found = dir.size(f)?;
    if found != size {
        return Err(StoreError::Missing(format!("`{name}` has {found} bytes, but the superblock specifies {size}")));
    }
    let want = file_header(kind, n, sb.cluster, sb.cs);
    let b = dir.read(f, 0, SLOT)?;
    if b[..] != want[..] {
        if is_file_header(&b) {
            return Err(StoreError::CorruptMetadata(format!("`{name}` belongs to another store")));
        }
        events.push(format!("header of `{name}` was corrupt or missing and has been rewritten"));
        dir.write(f, 0, &want)?;
        dir.flush(f)?;
    }
    Ok(f)
}

/// Opens the map files and the data files, and returns them with the number of segments. Files that the superblock does not
/// count yet are adopted if they are complete, and removed otherwise.
fn open_data_area(
    dir: &mut dyn Directory,
    sb: &Superblock,
    events: &mut Vec<String>,
) -> Result<(Vec<FileId>, Vec<FileId>, u32), StoreError> {
    let (geo, mut maps, mut data) = (sb.geometry, Vec::new(), Vec::new());
    let mut listed: BTreeMap<String, u64> = dir.list()?.into_iter().collect();
    for n in 0..geo.max_segments {
        let mut files = vec![(map_name(n), geo.map_bytes(n), FileKind::Map, &mut maps)];
        if geo.own_files.is_none_or(|own| n < own) {
            files.push((geo.data_file_name(n as usize), geo.segment_bytes(), FileKind::Segment, &mut data));
        }
        if n >= sb.maps && files.iter().any(|(name, size, ..)| listed.get(name) != Some(size)) {
            files.iter().filter(|file| listed.contains_key(&file.0)).try_for_each(|file| dir.remove(&file.0))?;
            break;
        }
        for (name, size, kind, list) in files {
            list.push(open_file(dir, &name, size, kind, n, sb, events)?);
        }
    }
    let (mut segments, per_file) = (data.len() as u32, geo.segments_per_file());
    while geo.own_files.is_some() && segments < geo.segment_limit() {
        let (name, needed) = (geo.data_file_name(data.len()), sb.segments.saturating_sub(segments).min(per_file));
        let size = listed.get(&name).copied().unwrap_or(0).max(u64::from(needed) * geo.segment_bytes());
        let count = (size / geo.segment_bytes()).min(per_file.min(geo.segment_limit() - segments).into()) as u32;
        if count > 0 {
            data.push(open_file(dir, &name, size, FileKind::Segment, data.len() as u32, sb, events)?);
            listed.remove(&name);
            segments += count;
        }
        if count < per_file {
            break;
        }
    }
    // In format 1 these exist only if the superblock of the upgrade was lost.
    listed
        .keys()
        .filter(|name| name.starts_with(SHARED_PREFIX) && name[SHARED_PREFIX.len()..].parse::<u32>().is_ok())
        .try_for_each(|name| dir.remove(name))?;
    Ok((maps, data, segments))
}
