//! The disk interface: a directory of files, accessed with blocking calls while a store opens and through completions
//! afterwards.
//!
//! Every implementation guarantees the following, and every store may rely on it:
//! * Operations may complete in any order. A store never has overlapping writes, or a read that overlaps a write, in
//!   flight.
//! * A completed write is visible to later reads. It is durable only once a [`DiskOp::Flush`] of the file, submitted
//!   after the write completed, has itself completed, unless it is a [`DiskOp::DurableWrite`].
//! * After a power cut, each 4 KiB block of an unflushed write independently holds its old or its new content. A block
//!   may also be torn at 512-byte sector boundaries.
//! * When a creation completes, the file, its size and its zeros are durable. When a removal completes, it is durable.
//! * A write or flush error is fatal for the disk: the store stops and reports it, and never retries a flush.

use bytes::Bytes;

/// An open file in a [`Directory`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct FileId(pub u32);

/// Identifies an operation. The store chooses it, and it must be unique among the operations in flight.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Tag(pub u64);

/// A disk operation. Offsets and lengths are multiples of 4096.
#[derive(Clone, Debug)]
pub enum DiskOp {
    /// Reads `len` bytes at `offset`. Completes with [`DiskDone::Data`].
    Read { file: FileId, offset: u64, len: u32 },
    /// Writes the buffers of `data` consecutively at `offset`. Each buffer is a multiple of 4096 bytes long, and those
    /// at aligned addresses are written without copying. Completes with [`DiskDone::Ok`].
    Write { file: FileId, offset: u64, data: Vec<Bytes> },
    /// Like [`DiskOp::Write`], but the data is durable when it completes. Other writes are not. A disk that supports FUA, or has
    /// no volatile cache, gets one command instead of a write and a flush.
    DurableWrite { file: FileId, offset: u64, data: Vec<Bytes> },
    /// Makes all completed writes to `file` durable. Completes with [`DiskDone::Ok`].
    Flush { file: FileId },
    /// Durably creates a file of `size` zero bytes and allocates its space. Completes with [`DiskDone::Created`].
    Create {
        /// The name within the directory.
        name: String,
        size: u64,
    },
    /// Durably allocates space for a range that is not in use, and extends the file to its end if necessary. Its content is
    /// undefined. Completes with [`DiskDone::Ok`].
    Allocate { file: FileId, offset: u64, len: u64 },
    /// Returns the space of a range to the file system. It must be allocated again before it is written. Completes with
    /// [`DiskDone::Ok`], or fails with [`DiskErrorKind::Denied`] if the file system cannot do this.
    Deallocate { file: FileId, offset: u64, len: u64 },
    /// Durably removes a file, which must not be used afterwards. Completes with [`DiskDone::Ok`].
    Remove {
        /// The name within the directory.
        name: String,
    },
}

/// The result of a [`DiskOp`].
#[derive(Clone, Debug)]
pub enum DiskDone {
    Ok,
    /// The data that was read, at an aligned address.
    Data(Bytes),
    /// The id of the new file.
    Created(FileId),
    Failed(DiskError),
}

/// Why an operation failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{detail}")]
pub struct DiskError {
    /// The category of the failure, for the store to act on.
    pub kind: DiskErrorKind,
    /// The message: the operation, the file and the system error.
    pub detail: String,
}
/// Kinds of failure that a store treats differently.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiskErrorKind {
    /// No space, or no file descriptor, to create or grow a file.
    Full,
    /// No such file.
    Missing,
    /// Not permitted, or read-only.
    Denied,
    /// Any other error. The disk can no longer be trusted.
    Io,
}

/// Blocking access to a store's directory, used only while the store is formatted or opened.
pub trait Directory {
    /// Names and sizes of all files, sorted by name.
    fn list(&mut self) -> Result<Vec<(String, u64)>, DiskError>;
    /// As [`DiskOp::Create`].
    fn create(&mut self, name: &str, size: u64) -> Result<FileId, DiskError>;
    /// Opens an existing file. Opening the same name twice gives the same id.
    fn open(&mut self, name: &str) -> Result<FileId, DiskError>;
    /// The size of an open file in bytes.
    fn size(&mut self, file: FileId) -> Result<u64, DiskError>;
    /// Reads exactly `len` bytes.
    fn read(&mut self, file: FileId, offset: u64, len: usize) -> Result<Bytes, DiskError>;
    /// Writes all of `data`.
    fn write(&mut self, file: FileId, offset: u64, data: &[u8]) -> Result<(), DiskError>;
    /// As [`DiskOp::DurableWrite`].
    fn write_durably(&mut self, file: FileId, offset: u64, data: &[u8]) -> Result<(), DiskError> {
        self.write(file, offset, data)?;
        self.flush(file)
    }
    /// As [`DiskOp::Flush`].
    fn flush(&mut self, file: FileId) -> Result<(), DiskError>;
    /// As [`DiskOp::Allocate`].
    fn allocate(&mut self, file: FileId, offset: u64, len: u64) -> Result<(), DiskError>;
    /// Returns false if the block at `offset` takes no space, as after [`DiskOp::Deallocate`]. This is a hint for accounting.
    fn is_allocated(&mut self, _file: FileId, _offset: u64) -> Result<bool, DiskError> {
        Ok(true)
    }
    /// As [`DiskOp::Remove`].
    fn remove(&mut self, name: &str) -> Result<(), DiskError>;
    /// Executes operations that may be in flight together, and returns their results in the same order.
    fn run_all(&mut self, ops: Vec<DiskOp>) -> Vec<DiskDone> {
        ops.into_iter().map(|op| run_blocking(self, op)).collect()
    }
}

/// Executes one operation synchronously.
pub(crate) fn run_blocking(dir: &mut (impl Directory + ?Sized), op: DiskOp) -> DiskDone {
    let done = match op {
        DiskOp::Read { file, offset, len } => dir.read(file, offset, len as usize).map(DiskDone::Data),
        DiskOp::Write { file, mut offset, data } => data
            .iter()
            .try_for_each(|p| {
                dir.write(file, offset, p)?;
                offset += p.len() as u64;
                Ok(())
            })
            .map(|()| DiskDone::Ok),
        DiskOp::DurableWrite { file, offset, data } => {
            dir.write_durably(file, offset, &data.concat()).map(|()| DiskDone::Ok)
        }
        DiskOp::Flush { file } => dir.flush(file).map(|()| DiskDone::Ok),
        DiskOp::Create { name, size } => dir.create(&name, size).map(DiskDone::Created),
        DiskOp::Allocate { file, offset, len } => dir.allocate(file, offset, len).map(|()| DiskDone::Ok),
        DiskOp::Deallocate { .. } => unreachable!("no space is returned while a store opens"),
        DiskOp::Remove { name } => dir.remove(&name).map(|()| DiskDone::Ok),
    };
    done.unwrap_or_else(DiskDone::Failed)
}

/// Memory that survives a process crash but not a power loss. In production it is a file in /dev/shm.
pub trait Ring: Send {
    /// The size in bytes, a multiple of 4096.
    fn size(&self) -> usize;
    /// Reads `len` bytes at `offset`, without wrapping around.
    fn read(&self, offset: usize, len: usize) -> Vec<u8>;
    /// Copies `data` to `offset`, without wrapping around. Once this returns, the bytes survive a crash of the process.
    fn write(&mut self, offset: usize, data: &[u8]);
}
