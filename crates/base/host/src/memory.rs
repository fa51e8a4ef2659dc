//! An in-memory disk on which unflushed writes may be lost or torn at a power cut. It is deterministic, because the
//! caller makes all random choices. Used by the simulator, crash image tests and unit tests.

use crate::buffer::AlignedBuf;
use crate::disk::{Directory, DiskDone, DiskError, DiskErrorKind, DiskOp, FileId, Ring};
use bytes::Bytes;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};

/// The granularity in bytes at which a power cut can tear a write.
pub const SECTOR: usize = 512;
const BLOCK: usize = 4096;

#[derive(Clone, Default)]
struct File {
    name: String,
    /// The content that is guaranteed to survive a power cut.
    durable: Vec<u8>,
    /// Completed writes since the last flush, oldest first.
    pending: Vec<(u64, Bytes)>,
    /// The number of writes that have been removed from `pending`.
    retired: u64,
    removed: bool,
    /// The offsets of the blocks whose space has been returned.
    holes: BTreeSet<u64>,
}
impl File {
    /// Makes the oldest `n` pending writes durable.
    fn persist(&mut self, n: usize) {
        self.retired += n as u64;
        for (at, data) in self.pending.drain(..n) {
            self.durable[at as usize..at as usize + data.len()].copy_from_slice(&data);
        }
    }

    fn current(&self, offset: u64, len: usize) -> AlignedBuf {
        let mut out = AlignedBuf::from_slice(&self.durable[offset as usize..offset as usize + len]);
        for (at, data) in &self.pending {
            overlay(&mut out, offset, *at, data);
        }
        out
    }
}
/// Copies the overlapping part of a write (`data` at `at`) into a read buffer (`out` at `offset`).
pub(crate) fn overlay(out: &mut [u8], offset: u64, at: u64, data: &[u8]) {
    let (a0, a1) = (offset, offset + out.len() as u64);
    let (b0, b1) = (at, at + data.len() as u64);
    let (s, e) = (a0.max(b0), a1.min(b1));
    if s < e {
        out[(s - a0) as usize..(e - a0) as usize].copy_from_slice(&data[(s - b0) as usize..(e - b0) as usize]);
    }
}

/// Operation counters of a [`MemoryDisk`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiskStats {
    pub reads: u64,
    pub writes: u64,
    pub flushes: u64,
    /// Bytes written.
    pub written: u64,
}

#[derive(Clone, Default)]
struct Inner {
    files: Vec<File>,
    stats: DiskStats,
    capacity: Option<u64>,
}

impl Inner {
    fn used(&self) -> u64 {
        self.files.iter().map(|f| (f.durable.len() - f.holes.len() * BLOCK) as u64).sum()
    }
    fn check_space(&self, bytes: u64, what: &str) -> Result<(), DiskError> {
        match self.capacity.is_some_and(|capacity| bytes > 0 && self.used() + bytes > capacity) {
            true => Err(DiskError { kind: DiskErrorKind::Full, detail: format!("failed to {what}: no space left") }),
            false => Ok(()),
        }
    }
}

/// An in-memory directory. Clones share the same contents; [`MemoryDisk::fork`] copies them.
#[derive(Clone, Default)]
pub struct MemoryDisk(Arc<Mutex<Inner>>);

fn missing(name: &str) -> DiskError {
    DiskError { kind: DiskErrorKind::Missing, detail: format!("failed to open `{name}`: no such file") }
}

impl MemoryDisk {
    /// Creates an empty directory.
    pub fn new() -> MemoryDisk {
        MemoryDisk::default()
    }
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().expect("the memory disk lock is poisoned")
    }
    /// An independent copy with the same durable and pending contents.
    pub fn fork(&self) -> MemoryDisk {
        MemoryDisk(Arc::new(Mutex::new(self.lock().clone())))
    }
    pub fn stats(&self) -> DiskStats {
        self.lock().stats.clone()
    }
    /// Limits the total size of all files. A creation that would exceed it fails with [`DiskErrorKind::Full`].
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.lock().capacity = bytes;
    }
    /// The space that all files take.
    pub fn used(&self) -> u64 {
        self.lock().used()
    }
    /// The number of completed but unflushed writes, over all files.
    pub fn pending(&self) -> usize {
        self.lock().files.iter().map(|f| f.pending.len()).sum()
    }

    /// The number of completed writes to `file`. A flush submitted now must make these durable.
    pub fn completed(&self, file: FileId) -> u64 {
        let inner = self.lock();
        let f = &inner.files[file.0 as usize];
        f.retired + f.pending.len() as u64
    }
    /// Makes exactly the first `completed` writes to `file` durable. This is the minimum required of a flush that was
    /// submitted when [`Self::completed`] returned that number.
    pub fn flush_completed(&self, file: FileId, completed: u64) {
        let mut inner = self.lock();
        inner.stats.flushes += 1;
        let f = &mut inner.files[file.0 as usize];
        let n = completed.saturating_sub(f.retired).min(f.pending.len() as u64);
        f.persist(n as usize);
    }
    /// Executes an operation immediately.
    pub fn run(&self, op: DiskOp) -> DiskDone {
        let mut me = self.clone();
        let r = match op {
            DiskOp::Read { file, offset, len } => me.read(file, offset, len as usize).map(DiskDone::Data),
            DiskOp::Write { file, offset, data } => {
                let mut at = offset;
                let mut r = Ok(DiskDone::Ok);
                for piece in data {
                    if let Err(e) = me.write_bytes(file, at, piece.clone()) {
                        r = Err(e);
                        break;
                    }
                    at += piece.len() as u64;
                }
                r
            }
            DiskOp::DurableWrite { file, offset, data } => {
                me.write_durably(file, offset, &data.concat()).map(|()| DiskDone::Ok)
            }
            DiskOp::Flush { file } => me.flush(file).map(|()| DiskDone::Ok),
            DiskOp::Create { name, size } => me.create(&name, size).map(DiskDone::Created),
            DiskOp::Allocate { file, offset, len } => me.allocate(file, offset, len).map(|()| DiskDone::Ok),
            DiskOp::Deallocate { file, offset, len } => {
                let f = &mut self.lock().files[file.0 as usize];
                f.durable[offset as usize..(offset + len) as usize].fill(0);
                f.holes.extend((offset..offset + len).step_by(BLOCK));
                Ok(DiskDone::Ok)
            }
            DiskOp::Remove { name } => me.remove(&name).map(|()| DiskDone::Ok),
        };
        r.unwrap_or_else(DiskDone::Failed)
    }

    /// Simulates a power cut. `keep` is called once for each 512-byte sector of each unflushed write, oldest write
    /// first, and decides whether the sector survives. This also models reordering, because a later write can survive
    /// while an earlier one is lost.
    pub fn power_cut(&self, mut keep: impl FnMut() -> bool) {
        let mut inner = self.lock();
        for f in &mut inner.files {
            f.retired += f.pending.len() as u64;
            for (at, data) in std::mem::take(&mut f.pending) {
                for (i, sector) in data.chunks(SECTOR).enumerate() {
                    if keep() {
                        let s = at as usize + i * SECTOR;
                        f.durable[s..s + sector.len()].copy_from_slice(sector);
                    }
                }
            }
        }
    }
    /// Like [`Self::power_cut`], but decides per write. `keep` receives the write's index (by file in creation order,
    /// then oldest first) and its length, and returns how many leading bytes survive.
    pub fn power_cut_writes(&self, mut keep: impl FnMut(usize, usize) -> usize) {
        let mut inner = self.lock();
        let mut n = 0;
        for f in &mut inner.files {
            f.retired += f.pending.len() as u64;
            for (at, data) in std::mem::take(&mut f.pending) {
                let k = keep(n, data.len()).min(data.len());
                f.durable[at as usize..at as usize + k].copy_from_slice(&data[..k]);
                n += 1;
            }
        }
    }
    /// Corrupts the durable content of `name` by XORing `mask` into the byte at `offset`.
    pub fn flip_bits(&self, name: &str, offset: u64, mask: u8) {
        let mut inner = self.lock();
        let f = inner.files.iter_mut().find(|f| f.name == name && !f.removed).expect("the file to corrupt must exist");
        f.durable[offset as usize] ^= mask;
    }

    fn write_bytes(&mut self, file: FileId, offset: u64, data: Bytes) -> Result<(), DiskError> {
        let mut inner = self.lock();
        inner.stats.writes += 1;
        inner.stats.written += data.len() as u64;
        let f = &mut inner.files[file.0 as usize];
        assert!(!f.removed, "write to removed file `{}`", f.name);
        assert!(offset.is_multiple_of(4096) && data.len().is_multiple_of(4096), "unaligned write to `{}`", f.name);
        if offset + data.len() as u64 > f.durable.len() as u64 {
            return Err(DiskError { kind: DiskErrorKind::Io, detail: format!("write past the end of `{}`", f.name) });
        }
        assert!(f.holes.range(offset..offset + data.len() as u64).next().is_none(), "write to a hole of `{}`", f.name);
        f.pending.push((offset, data));
        Ok(())
    }
}

impl Directory for MemoryDisk {
    fn list(&mut self) -> Result<Vec<(String, u64)>, DiskError> {
        let inner = self.lock();
        let mut v: Vec<_> =
            inner.files.iter().filter(|f| !f.removed).map(|f| (f.name.clone(), f.durable.len() as u64)).collect();
        v.sort();
        Ok(v)
    }
    fn create(&mut self, name: &str, size: u64) -> Result<FileId, DiskError> {
        let mut inner = self.lock();
        if inner.files.iter().any(|f| f.name == name && !f.removed) {
            return Err(DiskError {
                kind: DiskErrorKind::Denied,
                detail: format!("failed to create `{name}`: file exists"),
            });
        }
        inner.check_space(size, &format!("create `{name}`"))?;
        inner.files.push(File { name: name.into(), durable: vec![0; size as usize], ..File::default() });
        Ok(FileId(inner.files.len() as u32 - 1))
    }
    fn open(&mut self, name: &str) -> Result<FileId, DiskError> {
        let inner = self.lock();
        let i = inner.files.iter().position(|f| f.name == name && !f.removed).ok_or_else(|| missing(name))?;
        Ok(FileId(i as u32))
    }
    fn size(&mut self, file: FileId) -> Result<u64, DiskError> {
        Ok(self.lock().files[file.0 as usize].durable.len() as u64)
    }
    fn read(&mut self, file: FileId, offset: u64, len: usize) -> Result<Bytes, DiskError> {
        let mut inner = self.lock();
        inner.stats.reads += 1;
        let f = &inner.files[file.0 as usize];
        if f.removed || offset + len as u64 > f.durable.len() as u64 {
            return Err(DiskError { kind: DiskErrorKind::Io, detail: format!("read past the end of `{}`", f.name) });
        }
        Ok(f.current(offset, len).freeze())
    }
    fn write(&mut self, file: FileId, offset: u64, data: &[u8]) -> Result<(), DiskError> {
        self.write_bytes(file, offset, Bytes::copy_from_slice(data))
    }
    fn write_durably(&mut self, file: FileId, offset: u64, data: &[u8]) -> Result<(), DiskError> {
        self.write(file, offset, data)?;
        let f = &mut self.lock().files[file.0 as usize];
        f.pending.pop();
        f.durable[offset as usize..][..data.len()].copy_from_slice(data);
        // Earlier writes stay unflushed, but can no longer show through.
        let end = offset + data.len() as u64;
        for (at, earlier) in
            f.pending.iter_mut().filter(|(at, earlier)| *at < end && offset < *at + earlier.len() as u64)
        {
            let mut content = earlier.to_vec();
            overlay(&mut content, *at, offset, data);
            *earlier = content.into();
        }
        Ok(())
    }
    fn flush(&mut self, file: FileId) -> Result<(), DiskError> {
        let mut inner = self.lock();
        inner.stats.flushes += 1;
        let f = &mut inner.files[file.0 as usize];
        f.persist(f.pending.len());
        Ok(())
    }
    fn allocate(&mut self, file: FileId, offset: u64, len: u64) -> Result<(), DiskError> {
        let (mut inner, range) = (self.lock(), offset..offset + len);
        let f = &inner.files[file.0 as usize];
        let missing =
            range.end.saturating_sub(f.durable.len() as u64) + (f.holes.range(range.clone()).count() * BLOCK) as u64;
        inner.check_space(missing, &format!("allocate space in `{}`", f.name))?;
        let f = &mut inner.files[file.0 as usize];
        f.holes.retain(|hole| !range.contains(hole));
        f.durable.resize(f.durable.len().max(range.end as usize), 0);
        Ok(())
    }
    fn is_allocated(&mut self, file: FileId, offset: u64) -> Result<bool, DiskError> {
        Ok(!self.lock().files[file.0 as usize].holes.contains(&offset))
    }
    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        let mut inner = self.lock();
        let f = inner.files.iter_mut().find(|f| f.name == name && !f.removed).ok_or_else(|| missing(name))?;
        f.removed = true;
        f.durable = Vec::new();
        f.pending = Vec::new();
        f.holes.clear();
        Ok(())
    }
}

/// An in-memory ring. Clones share the contents, so a clone held outside a simulated process survives its crash.
#[derive(Clone)]
pub struct MemoryRing(Arc<Mutex<Vec<u8>>>);
impl MemoryRing {
    /// Creates a zeroed ring.
    pub fn new(size: usize) -> MemoryRing {
        MemoryRing(Arc::new(Mutex::new(vec![0; size])))
    }
    fn lock(&self) -> MutexGuard<'_, Vec<u8>> {
        self.0.lock().expect("the memory ring lock is poisoned")
    }
    /// An independent copy.
    pub fn fork(&self) -> MemoryRing {
        MemoryRing(Arc::new(Mutex::new(self.lock().clone())))
    }
}
impl Ring for MemoryRing {
    fn size(&self) -> usize {
        self.lock().len()
    }
    fn read(&self, offset: usize, len: usize) -> Vec<u8> {
        self.lock()[offset..offset + len].to_vec()
    }
    fn write(&mut self, offset: usize, data: &[u8]) {
        self.lock()[offset..offset + data.len()].copy_from_slice(data);
    }
}
