//! An in-memory overlay over a directory. Opening a store writes to it; with the overlay, a tool can inspect a store
//! without changing what its server will find at the next start.

use crate::buffer::AlignedBuf;
use crate::disk::{Directory, DiskError, DiskErrorKind, FileId};
use crate::memory::overlay;
use bytes::Bytes;

/// A directory whose writes are held in memory and never reach the disk. Creating files fails.
pub struct Overlay<F> {
    inner: F,
    written: Vec<(FileId, u64, Vec<u8>)>,
}

impl<F> Overlay<F> {
    pub fn new(inner: F) -> Overlay<F> {
        Overlay { inner, written: Vec::new() }
    }
}

impl<F: Directory> Directory for Overlay<F> {
    fn list(&mut self) -> Result<Vec<(String, u64)>, DiskError> {
        self.inner.list()
    }
    fn create(&mut self, name: &str, _size: u64) -> Result<FileId, DiskError> {
        Err(DiskError {
            kind: DiskErrorKind::Full,
            detail: format!("failed to create `{name}`: the directory is opened read-only"),
        })
    }
    fn open(&mut self, name: &str) -> Result<FileId, DiskError> {
        self.inner.open(name)
    }
    fn size(&mut self, file: FileId) -> Result<u64, DiskError> {
        self.inner.size(file)
    }
    fn read(&mut self, file: FileId, offset: u64, len: usize) -> Result<Bytes, DiskError> {
        let mut out = AlignedBuf::from_slice(&self.inner.read(file, offset, len)?);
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
    fn allocate(&mut self, _file: FileId, _offset: u64, _len: u64) -> Result<(), DiskError> {
        Err(DiskError {
            kind: DiskErrorKind::Full,
            detail: "failed to allocate: the directory is opened read-only".into(),
        })
    }
    fn remove(&mut self, _name: &str) -> Result<(), DiskError> {
        Ok(())
    }
}
