//! A disk that keeps a store's structures, and no data block that is written from [`zeros`].

use bytes::Bytes;
use host::buffer::AlignedBuf;
use host::disk::{Directory, DiskDone, DiskError, DiskErrorKind, DiskOp, FileId};
use std::collections::BTreeMap;
use std::sync::LazyLock;

const BLOCK: usize = 4096;
pub const ZEROS_SIZE: usize = 4 << 20;

pub fn zeros() -> &'static Bytes {
    static ZEROS: LazyLock<Bytes> = LazyLock::new(|| AlignedBuf::zeroed(ZEROS_SIZE).freeze());
    &ZEROS
}

#[derive(Default)]
pub struct SparseDisk {
    /// The name and size of each file.
    files: Vec<(String, u64)>,
    /// By file and offset, without trailing zeros.
    blocks: BTreeMap<(FileId, u64), Box<[u8]>>,
    pub reads: u64,
    pub bytes_read: u64,
}

impl SparseDisk {
    pub fn run(&mut self, op: DiskOp) -> DiskDone {
        match op {
            DiskOp::Read { file, offset, len } => {
                return DiskDone::Data(self.read(file, offset, len as usize).unwrap());
            }
            DiskOp::Create { name, size } => return DiskDone::Created(self.create(&name, size).unwrap()),
            DiskOp::Write { file, mut offset, data } | DiskOp::DurableWrite { file, mut offset, data } => {
                for piece in data {
                    self.write(file, offset, &piece).unwrap();
                    offset += piece.len() as u64;
                }
            }
            DiskOp::Allocate { file, offset, len } => self.allocate(file, offset, len).unwrap(),
            DiskOp::Remove { name } => self.remove(&name).unwrap(),
            DiskOp::Flush { .. } | DiskOp::Deallocate { .. } => {}
        }
        DiskDone::Ok
    }

    fn check_bounds(&self, file: FileId, offset: u64, len: usize) {
        let (name, size) = &self.files[file.0 as usize];
        assert!(offset + len as u64 <= *size, "access beyond the end of `{name}`");
    }
}

impl Directory for SparseDisk {
    fn list(&mut self) -> Result<Vec<(String, u64)>, DiskError> {
        Ok(self.files.iter().cloned().collect::<BTreeMap<_, _>>().into_iter().collect())
    }
    fn create(&mut self, name: &str, size: u64) -> Result<FileId, DiskError> {
        self.files.push((name.into(), size));
        Ok(FileId(self.files.len() as u32 - 1))
    }
    fn open(&mut self, name: &str) -> Result<FileId, DiskError> {
        let at = self.files.iter().position(|file| file.0 == name);
        at.map(|at| FileId(at as u32)).ok_or(DiskError { kind: DiskErrorKind::Missing, detail: name.into() })
    }
    fn size(&mut self, file: FileId) -> Result<u64, DiskError> {
        Ok(self.files[file.0 as usize].1)
    }
    fn read(&mut self, file: FileId, offset: u64, len: usize) -> Result<Bytes, DiskError> {
        self.check_bounds(file, offset, len);
        (self.reads, self.bytes_read) = (self.reads + 1, self.bytes_read + len as u64);
        let mut out = AlignedBuf::zeroed(len);
        for ((_, at), block) in self.blocks.range((file, offset)..(file, offset + len as u64)) {
            out[(at - offset) as usize..][..block.len()].copy_from_slice(block);
        }
        Ok(out.freeze())
    }
    fn write(&mut self, file: FileId, offset: u64, data: &[u8]) -> Result<(), DiskError> {
        self.check_bounds(file, offset, data.len());
        self.blocks.extract_if((file, offset)..(file, offset + data.len() as u64), |_, _| true).for_each(drop);
        if !zeros().as_ptr_range().contains(&data.as_ptr()) {
            for (at, block) in (offset..).step_by(BLOCK).zip(data.chunks(BLOCK)) {
                let end = block.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
                self.blocks.insert((file, at), block[..end].into());
            }
        }
        Ok(())
    }
    fn flush(&mut self, _: FileId) -> Result<(), DiskError> {
        Ok(())
    }
    fn allocate(&mut self, file: FileId, offset: u64, len: u64) -> Result<(), DiskError> {
        let size = &mut self.files[file.0 as usize].1;
        *size = (*size).max(offset + len);
        Ok(())
    }
    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        panic!("`{name}` is removed, although nothing has crashed")
    }
}
