//! Snapshot files. A file is written completely before the log refers to it, and verified completely when it is read.

use crate::block::{self, BLOCK, BadBlock, Identity, SNAPSHOT_META_MAX, SnapshotHead, padded, snapshot_name};
use crate::error::{Corruption, LogError};
use bytes::Bytes;
use host::buffer::AlignedBuf;
use host::disk::Directory;

/// Maximum size of a snapshot's data in bytes.
pub const SNAPSHOT_MAX: usize = 1 << 30;
/// The maximum size of one write in bytes.
const WRITE_BYTES: usize = 1 << 20;

/// The state of the state machine at one log index.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Snapshot {
    /// The last index that the snapshot includes.
    pub index: u64,
    /// The term of that entry.
    pub term: u64,
    /// Caller-defined metadata, at most [`SNAPSHOT_META_MAX`] bytes.
    pub meta: Bytes,
    /// The state, at most [`SNAPSHOT_MAX`] bytes.
    pub data: Bytes,
}
impl Snapshot {
    pub(crate) fn check(&self) -> Result<(), LogError> {
        if self.index == 0 || self.index == u64::MAX {
            return Err(LogError::Config(format!("snapshot index {} is out of range", self.index)));
        }
        if self.meta.len() > SNAPSHOT_META_MAX || self.data.len() > SNAPSHOT_MAX {
            return Err(LogError::Config(format!(
                "snapshot has {} bytes of data and {} bytes of metadata, but the limits are {SNAPSHOT_MAX} \
                 and {SNAPSHOT_META_MAX}",
                self.data.len(),
                self.meta.len()
            )));
        }
        Ok(())
    }
    pub(crate) fn name(&self) -> String {
        snapshot_name(self.index, self.term)
    }
    pub(crate) fn file_bytes(&self) -> u64 {
        (BLOCK + padded(self.data.len())) as u64
    }
    fn head(&self, id: Identity) -> [u8; BLOCK] {
        SnapshotHead {
            id,
            index: self.index,
            term: self.term,
            data_len: self.data.len() as u64,
            data_crc: checksum::crc32c(&self.data),
            meta: self.meta.to_vec(),
        }
        .encode()
    }
    /// Returns the offset and content of piece `n` of the file, or `None` past the end. Piece 0 is the header.
    pub(crate) fn piece(&self, id: Identity, n: usize) -> Option<(u64, Bytes)> {
        if n == 0 {
            return Some((0, AlignedBuf::from_slice(&self.head(id)).freeze()));
        }
        let from = (n - 1) * WRITE_BYTES;
        if from >= self.data.len() {
            return None;
        }
        let part = &self.data[from..self.data.len().min(from + WRITE_BYTES)];
        let mut buf = AlignedBuf::zeroed(padded(part.len()));
        buf[..part.len()].copy_from_slice(part);
        Some(((BLOCK + from) as u64, buf.freeze()))
    }
    /// Writes the file synchronously. Used only when formatting a log.
    pub(crate) fn write(&self, dir: &mut dyn Directory, id: Identity) -> Result<(), LogError> {
        let file = dir.create(&self.name(), self.file_bytes())?;
        let mut n = 0;
        while let Some((at, bytes)) = self.piece(id, n) {
            dir.write(file, at, &bytes)?;
            n += 1;
        }
        dir.flush(file)?;
        Ok(())
    }
}

/// Reads and verifies the snapshot that the log refers to.
pub(crate) fn read(dir: &mut dyn Directory, id: Identity, index: u64, term: u64) -> Result<Snapshot, LogError> {
    let name = snapshot_name(index, term);
    let corrupt =
        |offset: u64, what: String| LogError::Corrupt(Corruption { file: name.clone(), offset, from_index: 0, what });
    if !dir.list()?.iter().any(|(n, _)| *n == name) {
        return Err(corrupt(0, "the log refers to this snapshot, but the file is missing".into()));
    }
    let file = dir.open(&name)?;
    let size = dir.size(file)?;
    if size < BLOCK as u64 {
        return Err(corrupt(0, "the file is shorter than the snapshot header".into()));
    }
    let head = match SnapshotHead::decode(&dir.read(file, 0, BLOCK)?) {
        Ok(h) => h,
        Err(BadBlock::Newer(what)) => return Err(LogError::Unsupported { file: name, what }),
        Err(BadBlock::Blank) => return Err(corrupt(0, "the snapshot header is blank".into())),
        Err(BadBlock::Invalid(what)) => return Err(corrupt(0, what.into())),
    };
    if head.id != id || head.index != index || head.term != term {
        return Err(corrupt(0, "the header belongs to another snapshot".into()));
    }
    let len = usize::try_from(head.data_len).ok().filter(|n| *n <= SNAPSHOT_MAX);
    let Some(len) = len.filter(|n| (BLOCK + padded(*n)) as u64 <= size) else {
        return Err(corrupt(
            0,
            format!("the header specifies {} bytes of data, but the file has only {size} bytes", head.data_len),
        ));
    };
    let data = if len == 0 { Bytes::new() } else { dir.read(file, BLOCK as u64, padded(len))?.slice(..len) };
    if checksum::crc32c(&data) != head.data_crc {
        return Err(corrupt(block::BLOCK as u64, "checksum mismatch in the snapshot data".into()));
    }
    Ok(Snapshot { index, term, meta: head.meta.into(), data })
}
