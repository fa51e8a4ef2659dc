//! Validates the journal file, and replaces the journal of a stopped store.
//!
//! The superblock refers to the journal by number, so one superblock write switches atomically from the old file to the
//! new one. A replacement journal may be on another device, which can come back empty, swapped or restored from a
//! backup while the rest of the store is intact. Its header is what detects this, so startup never rewrites a header
//! that does not match.

use super::blocking::{read_super, write_super};
use crate::config::check_journal;
use crate::error::StoreError;
use crate::formats::superblock::{FileKind, SLOT, Superblock, file_header, is_file_header};
use crate::journal_file::JournalFile;
use host::disk::{Directory, DiskErrorKind, FileId};
use std::ops::Range;

/// Byte ranges of the fields in the file header.
const CRC: Range<usize> = 4..8;
const NUMBER: Range<usize> = 12..16;
const SERVER: Range<usize> = 16..20;
const OPEN_COUNT: Range<usize> = 20..24;
const CLUSTER: Range<usize> = 48..64;

impl JournalFile {
    /// Returns the current journal, which stays current even after a power cut. The journal file itself is not read.
    ///
    /// Errors: `Missing`, `CorruptMetadata`, `Incompatible`, `Disk`.
    pub fn read(dir: &mut dyn Directory) -> Result<JournalFile, StoreError> {
        let (file, sb, _) = read_super(dir)?;
        // A killed process may have left the superblock unflushed, and the caller deletes other journals based on it.
        dir.flush(file)?;
        Ok(sb.journal())
    }
}

/// Switches the store to the [successor](JournalFile::successor) journal, which the caller must have created and filled
/// with zeros. The old journal is not read, and the caller removes it afterwards.
///
/// Errors: `NotDrained`, `Config`, `Missing`, `CorruptMetadata`, `Disk`.
pub fn switch_journal(dir: &mut dyn Directory, bytes: u64) -> Result<(), StoreError> {
    check_journal(bytes)?;
    let (super_file, mut sb, _) = read_super(dir)?;
    let old = sb.journal();
    if !old.drained {
        return Err(StoreError::NotDrained);
    }
    let new = old.successor(bytes);
    let file = dir.open(&new.name())?;
    if dir.size(file)? != new.file_bytes() {
        return Err(StoreError::Config("the new journal file does not have the requested size"));
    }
    (sb.journal_number, sb.geometry.journal_bytes) = (new.number(), bytes);
    stamp(dir, file, &mut sb)?;
    // Write both slots. The older slot is the fallback if the newer one is corrupt, so it must not refer to a deleted
    // file.
    for _ in 0..2 {
        sb.generation += 1;
        write_super(dir, super_file, &sb)?;
    }
    Ok(())
}

/// Returns the header block of the journal that `sb` refers to.
pub(super) fn header(sb: &Superblock) -> Vec<u8> {
    let mut b = file_header(FileKind::Journal, sb.journal_number, sb.cluster, sb.cs);
    b[OPEN_COUNT].copy_from_slice(&sb.journal_open_count.to_le_bytes());
    let crc = checksum::crc32c_with_zeroed_field(&b, CRC.start);
    b[CRC].copy_from_slice(&crc.to_le_bytes());
    b
}

/// Writes the current open count to the journal header. Once `sb` is written too, older copies of the file are
/// rejected.
pub(super) fn stamp(dir: &mut dyn Directory, file: FileId, sb: &mut Superblock) -> Result<(), StoreError> {
    sb.journal_open_count = sb.open_count;
    dir.write(file, 0, &header(sb))?;
    Ok(dir.flush(file)?)
}

/// Opens and validates a replacement journal without modifying it. Errors: `Journal`, `Disk`.
pub(super) fn open(dir: &mut dyn Directory, sb: &Superblock) -> Result<FileId, StoreError> {
    let journal = sb.journal();
    let refuse = |why: String| StoreError::Journal { journal, why };
    let file = dir.open(&journal.name()).map_err(|e| match e.kind {
        DiskErrorKind::Full | DiskErrorKind::Denied => e.into(),
        DiskErrorKind::Missing | DiskErrorKind::Io => refuse(format!("cannot be opened ({e})")),
    })?;
    let size = dir.size(file)?;
    if size != journal.file_bytes() {
        return Err(refuse(format!("has {size} bytes instead of {}", journal.file_bytes())));
    }
    let found = dir.read(file, 0, SLOT).map_err(|e| refuse(format!("cannot be read ({e})")))?;
    // Compare individual fields, because a bit flip elsewhere in the block is no reason to reject the whole disk.
    let want = header(sb);
    if found[CLUSTER] != want[CLUSTER] || found[SERVER] != want[SERVER] {
        let intact = is_file_header(&found);
        return Err(refuse(
            if intact { "belongs to another chunk server" } else { "has a corrupt or overwritten header" }.into(),
        ));
    }
    let open_count = u32::from_le_bytes(found[OPEN_COUNT].try_into().expect("the field has four bytes"));
    if found[NUMBER] != want[NUMBER] || open_count < sb.journal_open_count {
        return Err(refuse("is an outdated copy".into()));
    }
    Ok(file)
}
