//! The name and size of a store's journal file.

use journal::JOURNAL_DATA_START;

const NAME: &str = "journal";

/// The journal file that a superblock refers to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct JournalFile {
    number: u32,
    /// Size of its ring buffer in bytes.
    pub bytes: u64,
    /// The store was shut down cleanly and needs no records from this journal.
    pub drained: bool,
}

impl JournalFile {
    pub(crate) fn new(number: u32, bytes: u64, drained: bool) -> JournalFile {
        JournalFile { number, bytes, drained }
    }
    pub(crate) fn number(&self) -> u32 {
        self.number
    }
    /// Returns the file name within the store's directory.
    pub fn name(&self) -> String {
        if self.number == 0 { NAME.into() } else { format!("{NAME}-{}", self.number) }
    }
    /// Returns true if `name` is the file name of any journal, current or not.
    pub fn is_name(name: &str) -> bool {
        name == NAME || name.split_once('-').is_some_and(|(stem, n)| stem == NAME && n.parse::<u32>().is_ok())
    }
    /// Returns the size of the file, including its header.
    pub fn file_bytes(&self) -> u64 {
        JOURNAL_DATA_START.saturating_add(self.bytes)
    }
    /// Returns the journal of size `bytes` that would replace this one.
    pub fn successor(&self, bytes: u64) -> JournalFile {
        JournalFile { number: self.number.wrapping_add(1).max(1), bytes, drained: true }
    }
}
