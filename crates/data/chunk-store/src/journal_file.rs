//! Which file is the journal, and how a stopped store gets another one.
//!
//! The superblock names the journal by a number, so one write of it switches from a complete old file to a complete new one.
//! A journal other than the first may lie on another device, which can come back empty, swapped or restored from a backup
//! while the rest of the store is intact. Its header is therefore evidence, and a start never rewrites one that does not fit.

use crate::config::check_journal;
use crate::error::StoreError;
use crate::open::{read_super, write_super};
use crate::superblock::{FileKind, SLOT, Superblock, file_header};
use host::disk::{FileId, Folder};
use journal::JOURNAL_DATA_START;
use std::ops::Range;

const NAME: &str = "journal";
/// Fields of the file header.
const CRC: Range<usize> = 4..8;
const NUMBER: Range<usize> = 12..16;
const SERVER: Range<usize> = 16..20;
const LIFE: Range<usize> = 20..24;
const CLUSTER: Range<usize> = 48..64;

/// The journal that a superblock names.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct JournalFile {
    number: u32,
    /// Bytes of its ring.
    pub bytes: u64,
    /// The store was stopped in order and needs nothing of it.
    pub drained: bool,
}

impl JournalFile {
    pub(crate) fn of(sb: &Superblock) -> JournalFile {
        let drained = sb.clean && sb.replay.record > sb.covered;
        JournalFile { number: sb.journal_number, bytes: sb.geometry.journal_bytes, drained }
    }
    /// The one in force, also after a power cut; the file itself is not looked at. Errors: Missing, Damaged, Incompatible,
    /// Disk.
    pub fn read(folder: &mut dyn Folder) -> Result<JournalFile, StoreError> {
        let (file, sb, _) = read_super(folder)?;
        // A killed process may have written it without a flush, and the caller removes other journals on its word.
        folder.flush(file)?;
        Ok(JournalFile::of(&sb))
    }
    /// Its name in the store's folder.
    pub fn name(&self) -> String {
        if self.number == 0 { NAME.into() } else { format!("{NAME}-{}", self.number) }
    }
    /// Is this the name of a journal, in force or not?
    pub fn is_name(name: &str) -> bool {
        name == NAME || name.split_once('-').is_some_and(|(stem, n)| stem == NAME && n.parse::<u32>().is_ok())
    }
    /// Size of the file.
    pub fn file_bytes(&self) -> u64 {
        JOURNAL_DATA_START.saturating_add(self.bytes)
    }
    /// The journal of `bytes` that can take its place.
    pub fn successor(&self, bytes: u64) -> JournalFile {
        JournalFile { number: self.number.wrapping_add(1).max(1), bytes, drained: true }
    }
}

/// Puts the [successor](JournalFile::successor) in force, which the caller has created full of zeros. The old journal is not
/// read, and is the caller's to remove afterwards. Errors: NotDrained, Config, Missing, Damaged, Disk.
pub fn switch_journal(folder: &mut dyn Folder, bytes: u64) -> Result<(), StoreError> {
    check_journal(bytes)?;
    let (super_file, mut sb, _) = read_super(folder)?;
    let old = JournalFile::of(&sb);
    if !old.drained {
        return Err(StoreError::NotDrained);
    }
    let new = old.successor(bytes);
    let file = folder.open(&new.name())?;
    if folder.size(file)? != new.file_bytes() {
        return Err(StoreError::Config("the new journal's file has another size than asked for"));
    }
    (sb.journal_number, sb.geometry.journal_bytes) = (new.number, bytes);
    stamp(folder, file, &mut sb)?;
    // Both slots: the older one stands in for a damaged newer one, and must not name a file that is gone by then.
    for _ in 0..2 {
        sb.generation += 1;
        write_super(folder, super_file, &sb)?;
    }
    Ok(())
}

/// First block of the journal that `sb` names.
pub(crate) fn header(sb: &Superblock) -> Vec<u8> {
    let mut b = file_header(FileKind::Journal, sb.journal_number, sb.cluster, sb.cs);
    b[LIFE].copy_from_slice(&sb.journal_life.to_le_bytes());
    let crc = checksum::around(&b, CRC.start);
    b[CRC].copy_from_slice(&crc.to_le_bytes());
    b
}

/// Writes the present life into the header; once `sb` is written too, older copies of the file are refused.
pub(crate) fn stamp(folder: &mut dyn Folder, file: FileId, sb: &mut Superblock) -> Result<(), StoreError> {
    sb.journal_life = sb.life;
    folder.write(file, 0, &header(sb))?;
    Ok(folder.flush(file)?)
}

/// Opens a journal other than the first, and changes nothing. Errors: Journal.
pub(crate) fn open(folder: &mut dyn Folder, sb: &Superblock) -> Result<FileId, StoreError> {
    let journal = JournalFile::of(sb);
    let refuse = |why: String| StoreError::Journal { journal, why };
    let file = folder.open(&journal.name()).map_err(|e| refuse(format!("cannot be opened ({e})")))?;
    let size = folder.size(file)?;
    if size != journal.file_bytes() {
        return Err(refuse(format!("has {size} bytes instead of {}", journal.file_bytes())));
    }
    let found = folder.read(file, 0, SLOT).map_err(|e| refuse(format!("cannot be read ({e})")))?;
    // Field by field: a flipped bit elsewhere in the block is no reason to give up a disk.
    let want = header(sb);
    if found[CLUSTER] != want[CLUSTER] || found[SERVER] != want[SERVER] {
        let whole = checksum::around(&found, CRC.start).to_le_bytes() == found[CRC];
        return Err(refuse(if whole { "belongs to another chunk server" } else { "was overwritten" }.into()));
    }
    let life = u32::from_le_bytes(found[LIFE].try_into().expect("the field has four bytes"));
    if found[NUMBER] != want[NUMBER] || life < sb.journal_life {
        return Err(refuse("is an outdated copy".into()));
    }
    Ok(file)
}
