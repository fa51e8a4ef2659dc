//! Reads a journal from front to back, in few large reads.

use bytes::Bytes;
use host::buffer::AlignedBuf;
use host::disk::{Directory, DiskError, FileId};

/// The least that one read covers, except at the end of the file.
const READ_AHEAD: u64 = 1 << 20;

/// A view of a journal that does not see later writes to what it has read ahead.
pub struct Reader {
    file: FileId,
    size: u64,
    /// What was read last, and its position within the ring.
    window: Bytes,
    start: u64,
}

impl Reader {
    pub fn new(file: FileId, size: u64) -> Reader {
        Reader { file, size, window: Bytes::new(), start: 0 }
    }

    /// Reads `len` bytes at journal position `pos`, wrapping around if necessary.
    pub fn read(&mut self, dir: &mut dyn Directory, pos: u64, len: usize) -> Result<Bytes, DiskError> {
        let at = pos % self.size;
        let available = (self.size - at) as usize;
        if len <= available {
            return self.read_unwrapped(dir, at, len);
        }
        let mut b = AlignedBuf::zeroed(len);
        b[..available].copy_from_slice(&self.read_unwrapped(dir, at, available)?);
        b[available..].copy_from_slice(&self.read_unwrapped(dir, 0, len - available)?);
        Ok(b.freeze())
    }

    fn read_unwrapped(&mut self, dir: &mut dyn Directory, at: u64, len: usize) -> Result<Bytes, DiskError> {
        if at < self.start || at + len as u64 > self.start + self.window.len() as u64 {
            let (offset, ahead) = (crate::JOURNAL_DATA_START + at, len.max(READ_AHEAD.min(self.size - at) as usize));
            // An unreadable block matters only if it is needed.
            self.window = dir.read(self.file, offset, ahead).or_else(|_| dir.read(self.file, offset, len))?;
            self.start = at;
        }
        let first = (at - self.start) as usize;
        Ok(self.window.slice(first..first + len))
    }
}
