//! `trash`: lists or extracts the chunks of deleted files that a stopped chunk server still holds.

use anyhow::{Context, Result, ensure};
use chunk_store::{ChunkStore, OpenOptions};
use daemon::repo::{self, CsRepo};
use host::directory::RealDirectory;
use host::disk::Directory;
use host::overlay::Overlay;
use serde_json::json;
use std::fs::File;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use terminal::table::{Cell, Table};
use terminal::units;
use types::{BLOCK, BootVerifier, ChunkId};

/// Size of one read, in bytes.
const READ_SIZE: u32 = 1 << 20;

/// List or extract the chunks of deleted files that a stopped chunk server still holds.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage service csd stop /disk1/cs
  pstorage trash -r /disk1/cs
  pstorage trash -r /disk1/cs --inode 4711 --to /srv/rescued

The repository is not modified. Each chunk is extracted to a file named INODE-CHUNK; other chunks of the same inode may be on
other servers. If the file was written sequentially, its chunks sort by name in file order: concatenate them and truncate the
result to the largest FILE_END.")]
pub struct Trash {
    /// Repository directory of the chunk server.
    #[arg(short = 'r', long = "repository", value_name = "DIR")]
    repository: PathBuf,
    /// Select only the chunks of this inode.
    #[arg(long, value_name = "NUMBER")]
    inode: Option<u64>,
    /// Copy the chunks into this directory.
    #[arg(long, value_name = "DIR")]
    to: Option<PathBuf>,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

pub fn trash(a: &Trash) -> Result<()> {
    let dir = &a.repository;
    let desc: CsRepo = repo::read(dir, "cs.json", "make-cs")?;
    let _lock = repo::lock_stopped(dir, &desc)?;
    let mut store_dir = Overlay::new(RealDirectory::open(&repo::store_dir(dir), true, 0)?);
    let opened = chunk_store::open(&mut store_dir, None, OpenOptions::new(BootVerifier(1)));
    let (store, _) = opened.map_err(|e| daemon::journal::explain(dir, &desc, &e))?;
    let mut chunks: Vec<_> = store.trash().filter(|c| a.inode.is_none_or(|ino| c.file.0 == ino)).collect();
    chunks.sort_by_key(|c| (c.file, c.chunk));
    let bytes = |chunk| store.allocated(chunk).iter().map(|r| u64::from(r.1)).sum::<u64>();
    if let Some(to) = &a.to {
        repo::create_dirs(to)?;
        let bar = crate::files::fs::progress_bar(a.json, "copied");
        for c in bar.wrap_iter(chunks.iter()) {
            let path = to.join(format!("{}-{:012}", c.file.0, c.chunk.0));
            copy_out(&store, &mut store_dir, c.chunk, &path)
                .with_context(|| format!("failed to extract a chunk to `{}`", path.display()))?;
        }
        bar.finish_and_clear();
    }
    if a.json {
        let all = chunks.iter().map(|c| {
            json!({"inode": c.file.0, "chunk": c.chunk.0, "bytes": bytes(c.chunk), "file_end": c.file_end, "removed": c.mtime})
        });
        println!("{}", json!(all.collect::<Vec<_>>()));
    } else {
        let rows = chunks.iter().map(|c| {
            let numbers = [c.file.0, c.chunk.0, bytes(c.chunk), c.file_end].map(|n| Cell::number(n, n as f64));
            numbers.into_iter().chain([Cell::text(units::time(c.mtime))]).collect()
        });
        let table = Table { columns: &["INODE", "CHUNK", "BYTES", "FILE_END", "REMOVED"], rows: rows.collect() };
        table.print();
    }
    Ok(())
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
