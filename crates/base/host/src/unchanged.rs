//! A folder that is only looked at. Opening a store writes to it; here that stays in memory, so a tool can read one without
//! taking from its server what it would find at its next start.

use crate::buffer::AlignedBuf;
use crate::disk::{DiskError, DiskErrorKind, FileId, Folder};
use crate::memory::overlay;
use bytes::Bytes;

/// A folder, and what was written to it without reaching it. No file can be made.
pub struct Unchanged<F> {
    folder: F,
    written: Vec<(FileId, u64, Vec<u8>)>,
}

impl<F> Unchanged<F> {
    /// Nothing is written yet.
    pub fn new(folder: F) -> Unchanged<F> {
        Unchanged { folder, written: Vec::new() }
    }
}

impl<F: Folder> Folder for Unchanged<F> {
    fn list(&mut self) -> Result<Vec<(String, u64)>, DiskError> {
        self.folder.list()
    }
    fn create(&mut self, name: &str, _size: u64) -> Result<FileId, DiskError> {
        Err(DiskError { kind: DiskErrorKind::Full, detail: format!("create `{name}`: the folder is only looked at") })
    }
    fn open(&mut self, name: &str) -> Result<FileId, DiskError> {
        self.folder.open(name)
    }
    fn size(&mut self, file: FileId) -> Result<u64, DiskError> {
        self.folder.size(file)
    }
    fn read(&mut self, file: FileId, offset: u64, len: usize) -> Result<Bytes, DiskError> {
        let mut out = AlignedBuf::from_slice(&self.folder.read(file, offset, len)?);
        self.written.iter().filter(|w| w.0 == file).for_each(|(_, at, data)| overlay(&mut out, offset, *at, data));
        Ok(out.freeze())
    }
    fn write(&mut self, file: FileId, offset: u64, data: &[u8]) -> Result<(), DiskError> {
        self.written.push((file, offset, data.to_vec()));
        Ok(())
    }
    fn flush(&mut self, _file: FileId) -> Result<(), DiskError> {
        Ok(())
    }
    fn remove(&mut self, _name: &str) -> Result<(), DiskError> {
        Ok(())
    }
}
