//! Synchronous I/O, for startup and for tools.

use super::{Disk, journal_switch};
use crate::error::StoreError;
use crate::formats::page::{self, Page};
use crate::formats::superblock::{BadSuper, SLOT, Superblock, superblock_offset};
use crate::formats::unit::Unit;
use host::disk::{Directory, DiskError, DiskErrorKind, FileId};
use types::{BLOCK, ChunkId};

impl Disk {
    /// Durably writes `superblock` with the next generation, and makes it current.
    pub fn write_next_superblock(&mut self, dir: &mut dyn Directory, superblock: Superblock) -> Result<(), StoreError> {
        let next = Superblock { generation: self.superblock.generation + 1, ..superblock };
        write_super(dir, self.super_file, &next)?;
        self.superblock = next;
        Ok(())
    }

    /// Writes the open count to the header of a replacement journal. The next superblock then requires it.
    pub fn stamp_journal(&mut self, dir: &mut dyn Directory) -> Result<(), StoreError> {
        if self.superblock.journal_number == 0 {
            return Ok(());
        }
        journal_switch::stamp(dir, self.journal_file, &mut self.superblock)
    }

    /// Makes durable whatever the previous process has written.
    pub fn flush_all(&self, dir: &mut dyn Directory) -> Result<(), DiskError> {
        self.map_files.iter().chain(&self.data_files).chain([&self.journal_file]).try_for_each(|file| dir.flush(*file))
    }

    /// Reads the units of a page. Returns `None` if it is unreadable or corrupt.
    pub fn read_page_blocking(&self, dir: &mut dyn Directory, chunk: ChunkId, page: &Page) -> Option<Vec<(u32, Unit)>> {
        let (file, offset) = self.block_at(page.blocks[0]);
        let bytes = (0..3).find_map(|_| dir.read(file, offset, BLOCK as usize).ok())?;
        page::decode((chunk, page.part), page.crc, &bytes, &self.geo, self.segments)
    }
}

/// Opens a file without which the store cannot be used.
pub(super) fn open_required(dir: &mut dyn Directory, name: &str) -> Result<FileId, StoreError> {
    dir.open(name).map_err(|e| if e.kind == DiskErrorKind::Missing { StoreError::Missing(e.detail) } else { e.into() })
}

/// Returns the file `super`, its current superblock, and log messages about a corrupt slot.
pub(crate) fn read_super(dir: &mut dyn Directory) -> Result<(FileId, Superblock, Vec<String>), StoreError> {
    let f = open_required(dir, "super")?;
    if dir.size(f)? < 2 * SLOT as u64 {
        return Err(StoreError::CorruptMetadata("`super` is too short to hold two superblock slots".into()));
    }
    let mut events = Vec::new();
    let mut best: Option<Superblock> = None;
    let mut foreign = None;
    for slot in 0..2u64 {
        let b = dir.read(f, slot * SLOT as u64, SLOT)?;
        match Superblock::decode(&b) {
            Ok(mut s) => {
                // The write was misdirected, and may have replaced the only other recent superblock. With the generation of its
                // twin, the next write spares it.
                if s.generation % 2 != slot {
                    events.push(format!("superblock slot {slot} holds the superblock of the other slot"));
                    s = s.twin();
                }
                if best.is_none_or(|x| x.generation < s.generation) {
                    best = Some(s);
                }
            }
            Err(BadSuper::Incompatible(bits)) => foreign = Some(bits),
            _ if b.iter().all(|x| *x == 0) => {}
            _ => events.push(format!("superblock slot {slot} is corrupt; using the other slot")),
        }
    }
    if let Some(bits) = foreign {
        return Err(StoreError::Incompatible { bits });
    }
    let best = best.ok_or_else(|| StoreError::CorruptMetadata("both superblocks are corrupt".into()))?;
    Ok((f, best, events))
}

/// Writes and flushes a superblock. Rejects one that would not decode, so that a store that opens now also opens next
/// time.
pub(super) fn write_super(dir: &mut dyn Directory, file: FileId, sb: &Superblock) -> Result<(), StoreError> {
    let data = sb.encode();
    if Superblock::decode(&data) != Ok(*sb) {
        return Err(StoreError::CorruptMetadata("the superblock contains out-of-range values".into()));
    }
    dir.write(file, superblock_offset(sb.generation), &data)?;
    Ok(dir.flush(file)?)
}
