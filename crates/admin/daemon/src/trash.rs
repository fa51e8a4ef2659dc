//! Lists and extracts the chunks of deleted files that a stopped chunk server still holds.

use crate::repo::{self, CsRepo};
use anyhow::{Context, Result, ensure};
use chunk_store::{ChunkStore, OpenOptions};
use host::directory::RealDirectory;
use host::disk::Directory;
use host::lock::DirectoryLock;
use host::overlay::Overlay;
use std::fs::File;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use types::{BLOCK, BootVerifier, ChunkId, InodeId};

/// Size of one read, in bytes.
const READ_SIZE: u32 = 1 << 20;

/// A chunk of a deleted file.
#[derive(Clone, Copy, Debug)]
pub struct DeletedChunk {
    pub file: InodeId,
    pub chunk: ChunkId,
    /// The space that it occupies.
    pub bytes: u64,
    /// The file's size as of the chunk's newest write.
    pub file_end: u64,
    /// In nanoseconds since the Unix epoch.
    pub removed: i64,
}

/// The trash of a stopped chunk server. The repository is locked, but not modified.
pub struct Trash {
    store: ChunkStore,
    store_dir: Overlay<RealDirectory>,
    _lock: DirectoryLock,
}

impl Trash {
    pub fn open(dir: &Path) -> Result<Trash> {
        let desc: CsRepo = repo::read(dir, "cs.json", "make-cs")?;
        let _lock = repo::lock_stopped(dir, &desc)?;
        let mut store_dir = Overlay::new(RealDirectory::open(&repo::store_dir(dir), true, 0)?);
        let opened = chunk_store::open(&mut store_dir, None, OpenOptions::new(BootVerifier(1)));
        let (store, _) = opened.map_err(|e| crate::journal::explain(dir, &desc, &e))?;
        Ok(Trash { store, store_dir, _lock })
    }

    /// Returns the chunks of all files or of one, ordered by file and chunk id.
    pub fn chunks(&self, file: Option<InodeId>) -> Vec<DeletedChunk> {
        let bytes = |chunk| self.store.allocated(chunk).iter().map(|r| u64::from(r.1)).sum();
        let selected = self.store.trash().filter(|c| file.is_none_or(|file| c.file == file));
        let mut chunks: Vec<_> = selected
            .map(|c| DeletedChunk {
                file: c.file,
                chunk: c.chunk,
                bytes: bytes(c.chunk),
                file_end: c.file_end,
                removed: c.mtime,
            })
            .collect();
        chunks.sort_by_key(|c| (c.file, c.chunk));
        chunks
    }

    /// Verifies a chunk and copies it to a new file named `INODE-CHUNK` in the directory `to`.
    pub fn extract(&mut self, c: &DeletedChunk, to: &Path) -> Result<PathBuf> {
        let path = to.join(format!("{}-{:012}", c.file.0, c.chunk.0));
        copy_out(&self.store, &mut self.store_dir, c.chunk, &path)
            .with_context(|| format!("failed to extract a chunk to `{}`", path.display()))?;
        Ok(path)
    }
}

fn copy_out(store: &ChunkStore, store_dir: &mut dyn Directory, chunk: ChunkId, path: &Path) -> Result<()> {
    // The original owner is unknown, so only the current user gets access.
    let file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
    for (offset, length) in store.allocated(chunk) {
        for at in (offset..offset + length).step_by(READ_SIZE as usize) {
            let (data, crcs) = store.read_blocking(store_dir, chunk, at, READ_SIZE.min(offset + length - at))?;
            let whole = data.chunks(BLOCK as usize).map(checksum::crc32c).eq(crcs);
            ensure!(whole, "chunk {chunk} is corrupt after byte {at}; extract it from another chunk server");
            file.write_all_at(&data, at.into())?;
        }
    }
    Ok(file.sync_all()?)
}
