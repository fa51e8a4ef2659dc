//! Lists and extracts the chunks of deleted files that a stopped chunk server still holds.

use crate::repo::{self, CsRepo};
use anyhow::{Context, Result, ensure};
use chunk_store::{ChunkStore, OpenOptions};
use host::directory::RealDirectory;
use host::lock::DirectoryLock;
use host::overlay::Overlay;
use std::fs::File;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use stripe::{MANIFEST_BLOCKS_MAX, Manifest};
use types::{BLOCK, BootVerifier, ChunkId, InodeId};
use wire::stripes::ShardLabel;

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
    /// Its index in the file, if it is a shard or was laid over a stripe.
    pub index: Option<u32>,
    /// The number of a shard.
    pub shard: Option<usize>,
}

/// The trash of a stopped chunk server. The repository is locked, but not modified.
pub struct Trash {
    store: ChunkStore,
    store_dir: Overlay<RealDirectory>,
    _lock: DirectoryLock,
}

impl Trash {
    pub fn open(dir: &Path) -> Result<Trash> {
        let desc: CsRepo = repo::read(dir, "cs.json", "cs create")?;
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
        let labelled = selected.map(|c| (c, ShardLabel::decode(c.last, c.ver)));
        // A parity shard has no content of its own.
        let useful = labelled.filter(|(c, label)| label.is_none_or(|l| c.truncate_gen < l.geometry.scheme.data.into()));
        let mut chunks: Vec<_> = useful
            .map(|(c, label)| DeletedChunk {
                file: c.file,
                chunk: c.chunk,
                bytes: bytes(c.chunk),
                file_end: c.file_end,
                removed: c.mtime,
                index: label.map(|label| label.index).or_else(|| meta_state::overlay_index(c.chunk, c.ver)),
                shard: label.map(|_| c.truncate_gen as usize),
            })
            .collect();
        chunks.sort_by_key(|c| (c.file, c.chunk));
        chunks
    }

    /// Verifies a chunk and copies it to a new file in the directory `to`. A shard adds its part to the file of its stripe.
    pub fn extract(&mut self, c: &DeletedChunk, to: &Path) -> Result<PathBuf> {
        let kind = if c.shard.is_some() { "index" } else { "over-index" };
        let suffix = c.index.map(|index| format!(".{kind}-{index}")).unwrap_or_default();
        let path = to.join(format!("{}-{:012}{suffix}", c.file.0, c.chunk.0));
        self.copy_out(c, &path).with_context(|| format!("failed to extract a chunk to `{}`", path.display()))?;
        Ok(path)
    }

    fn copy_out(&mut self, c: &DeletedChunk, path: &Path) -> Result<()> {
        let extents = match c.shard {
            Some(number) => self.current_content(c.chunk, number)?,
            None => self.store.allocated(c.chunk).into_iter().map(|(at, length)| (at, length, at)).collect(),
        };
        // The original owner is unknown, so only the current user gets access.
        let mut options = File::options();
        let file = options.write(true).create(true).create_new(c.shard.is_none()).mode(0o600).open(path)?;
        for (from, length, to) in extents {
            for done in (0..length).step_by(READ_SIZE as usize) {
                file.write_all_at(&self.read(c.chunk, from + done, READ_SIZE.min(length - done))?, (to + done).into())?;
            }
        }
        Ok(file.sync_all()?)
    }

    /// Returns the extents of a data shard's current content: the offset in the shard, the length, and the offset in the chunk.
    fn current_content(&mut self, stripe: ChunkId, number: usize) -> Result<Vec<(u32, u32, u32)>> {
        let stored = self.store.allocated(stripe).first().map_or(0, |(_, length)| *length);
        let head = self.read(stripe, 0, stored.clamp(BLOCK, MANIFEST_BLOCKS_MAX * BLOCK))?;
        let manifest = Manifest::decode(&head).map_err(|error| anyhow::anyhow!("{error}"))?;
        let own = manifest.contents().current.blocks().filter(|block| manifest.geometry().shard_of(*block) == number);
        let mut extents = Vec::<(u32, u32, u32)>::new();
        for block in own {
            match extents.last_mut() {
                Some((_, length, to)) if *to + *length == block * BLOCK => *length += BLOCK,
                _ => extents.push((manifest.current_position(block) * BLOCK, BLOCK, block * BLOCK)),
            }
        }
        Ok(extents)
    }

    fn read(&mut self, chunk: ChunkId, at: u32, length: u32) -> Result<Vec<u8>> {
        let (data, crcs) = self.store.read_blocking(&mut self.store_dir, chunk, at, length)?;
        let whole = checksum::blocks_match(&data, BLOCK, &crcs);
        ensure!(whole, "chunk {chunk} is corrupt after byte {at}; extract it from another chunk server");
        Ok(data.to_vec())
    }
}
