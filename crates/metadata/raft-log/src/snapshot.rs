//! Snapshot files: a header block followed by the data. A file is written completely before the log refers to it, and
//! is verified whenever it is read from start to end.

use crate::block::{BLOCK, BadBlock, Identity, SNAPSHOT_META_MAX, SnapshotHead, padded, snapshot_name};
use crate::error::{Corruption, LogError};
use bytes::Bytes;
use host::buffer::AlignedBuf;
use host::disk::Directory;

/// The offset of the data in a snapshot file.
pub const SNAPSHOT_DATA_OFFSET: u64 = BLOCK as u64;
/// Upper bound on a snapshot's length. Only a faulty peer or file states a larger one, which could overflow.
const LEN_LIMIT: u64 = 1 << 56;
/// The size of one blocking read in bytes.
const READ_BYTES: u64 = 4 << 20;

/// Describes a snapshot without holding its data.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotInfo {
    /// The last index that the snapshot includes.
    pub index: u64,
    /// The term of that entry.
    pub term: u64,
    /// Caller-defined metadata, at most [`SNAPSHOT_META_MAX`] bytes.
    pub meta: Bytes,
    /// The length of the data in bytes.
    pub len: u64,
    /// The CRC32C of the data. The log computes it for a snapshot that it writes.
    pub crc: u32,
}

impl SnapshotInfo {
    pub(crate) fn check(&self) -> Result<(), LogError> {
        if self.index == 0 || self.index == u64::MAX {
            return Err(LogError::Config(format!("snapshot index {} is out of range", self.index)));
        }
        if self.meta.len() > SNAPSHOT_META_MAX || self.len > LEN_LIMIT {
            return Err(LogError::Config(format!(
                "snapshot has {} bytes of data and {} bytes of metadata, but the limits are {LEN_LIMIT} and \
                 {SNAPSHOT_META_MAX}",
                self.len,
                self.meta.len()
            )));
        }
        Ok(())
    }
    /// Returns the name of the file in the log's directory.
    pub fn file_name(&self) -> String {
        snapshot_name(self.index, self.term)
    }
    /// Returns the size of the file in bytes.
    pub fn file_bytes(&self) -> u64 {
        SNAPSHOT_DATA_OFFSET + self.len.next_multiple_of(BLOCK as u64)
    }
    /// Encodes the header block of the file.
    pub fn encode_header(&self, id: Identity) -> [u8; BLOCK] {
        let (index, term, meta) = (self.index, self.term, self.meta.to_vec());
        SnapshotHead { id, index, term, data_len: self.len, data_crc: self.crc, meta }.encode()
    }
    /// Decodes the header block of the file `name`.
    pub fn decode_header(name: &str, block: &[u8]) -> Result<(Identity, SnapshotInfo), LogError> {
        let head = match SnapshotHead::decode(block) {
            Ok(h) if h.data_len <= LEN_LIMIT => h,
            Ok(_) => return Err(corrupt(name, 0, "the snapshot length is out of range")),
            Err(BadBlock::Newer(what)) => return Err(LogError::Unsupported { file: name.into(), what }),
            Err(BadBlock::Blank) => return Err(corrupt(name, 0, "the snapshot header is blank")),
            Err(BadBlock::Invalid(what)) => return Err(corrupt(name, 0, what)),
        };
        let SnapshotHead { id, index, term, data_len: len, data_crc: crc, meta } = head;
        Ok((id, SnapshotInfo { index, term, meta: meta.into(), len, crc }))
    }
}

/// A snapshot together with its data, from which a new log starts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Snapshot {
    /// The last index that the snapshot includes.
    pub index: u64,
    /// The term of that entry.
    pub term: u64,
    /// Caller-defined metadata, at most [`SNAPSHOT_META_MAX`] bytes.
    pub meta: Bytes,
    /// The state.
    pub data: Bytes,
}

impl Snapshot {
    /// Returns the description of this snapshot.
    pub fn info(&self) -> SnapshotInfo {
        let (len, crc) = (self.data.len() as u64, checksum::crc32c(&self.data));
        SnapshotInfo { index: self.index, term: self.term, meta: self.meta.clone(), len, crc }
    }
    /// Writes the file synchronously.
    pub(crate) fn write(&self, dir: &mut dyn Directory, id: Identity) -> Result<(), LogError> {
        let info = self.info();
        let file = dir.create(&info.file_name(), info.file_bytes())?;
        dir.write(file, 0, &info.encode_header(id))?;
        for (n, part) in (0..).zip(self.data.chunks(READ_BYTES as usize)) {
            dir.write(file, SNAPSHOT_DATA_OFFSET + n * READ_BYTES, &pad(part))?;
        }
        dir.flush(file)?;
        Ok(())
    }
}

/// Copies `data` into an aligned buffer that is padded with zeros to whole blocks.
pub(crate) fn pad(data: &[u8]) -> Bytes {
    let mut buf = AlignedBuf::zeroed(padded(data.len()));
    buf[..data.len()].copy_from_slice(data);
    buf.freeze()
}

fn corrupt(name: &str, offset: u64, what: &str) -> LogError {
    LogError::Corrupt(Corruption { file: name.into(), offset, from_index: 0, what: what.into() })
}

/// Reads the header of the snapshot that the log refers to, and verifies the whole file.
pub(crate) fn verify(dir: &mut dyn Directory, id: Identity, index: u64, term: u64) -> Result<SnapshotInfo, LogError> {
    let name = snapshot_name(index, term);
    if !dir.list()?.iter().any(|(n, _)| *n == name) {
        return Err(corrupt(&name, 0, "the log refers to this snapshot, but the file is missing"));
    }
    let file = dir.open(&name)?;
    let size = dir.size(file)?;
    if size < BLOCK as u64 {
        return Err(corrupt(&name, 0, "the file is shorter than the snapshot header"));
    }
    let (owner, info) = SnapshotInfo::decode_header(&name, &dir.read(file, 0, BLOCK)?)?;
    if owner != id || info.index != index || info.term != term {
        return Err(corrupt(&name, 0, "the header belongs to another snapshot"));
    }
    if info.file_bytes() > size {
        let what = format!("the header specifies {} bytes of data, but the file has only {size} bytes", info.len);
        return Err(corrupt(&name, 0, &what));
    }
    read_snapshot(dir, &info, |_| {})?;
    Ok(info)
}

/// Passes the data of a snapshot file to `sink` in pieces, with blocking reads. The checksum is verified after the last
/// piece, so the caller must discard what it has received if this fails.
pub fn read_snapshot(
    dir: &mut dyn Directory,
    info: &SnapshotInfo,
    mut sink: impl FnMut(&[u8]),
) -> Result<(), LogError> {
    let name = info.file_name();
    let (file, mut crc) = (dir.open(&name)?, 0);
    for at in (0..info.len).step_by(READ_BYTES as usize) {
        let len = (info.len - at).min(READ_BYTES) as usize;
        let piece = dir.read(file, SNAPSHOT_DATA_OFFSET + at, padded(len))?;
        crc = checksum::crc32c_append(crc, &piece[..len]);
        sink(&piece[..len]);
    }
    if crc != info.crc {
        return Err(corrupt(&name, SNAPSHOT_DATA_OFFSET, "checksum mismatch in the snapshot data"));
    }
    Ok(())
}
