//! Reads the attributes and the entries of directories, for backups and for file commands.

use anyhow::{Result, anyhow, bail};
use session::link::Link;
use types::InodeId;
use wire::names::{Attr, DirEntry, MetaOp, MetaOutcome};

/// Extracts the attributes and the inline data flag from a reply.
pub fn attr(o: MetaOutcome) -> Result<(Attr, bool)> {
    match o {
        MetaOutcome::Attr { attr, inline, .. } => Ok((attr, inline)),
        other => bail!("unexpected reply from the cluster: expected attributes, got {other:?}"),
    }
}

/// Reads a directory one page of entries at a time.
pub struct DirReader {
    dir: InodeId,
    /// The name after which the next page starts, or `None` after the last page.
    after: Option<Vec<u8>>,
}

impl DirReader {
    /// Starts at the first entry.
    pub fn of(dir: InodeId) -> DirReader {
        DirReader::starting_after(dir, b"")
    }

    /// Starts after the name `after`.
    pub fn starting_after(dir: InodeId, after: &[u8]) -> DirReader {
        DirReader { dir, after: Some(after.to_vec()) }
    }

    /// Returns the next page, or `None` after the last one.
    pub fn next(&mut self, link: &mut Link) -> Result<Option<Vec<DirEntry>>> {
        let dir = self.dir;
        self.next_with(|op| link.meta(op)?.map_err(|e| anyhow!("failed to read directory inode {dir}: {e}")))
    }

    /// Like [`Self::next`], for a caller that runs the query itself.
    pub fn next_with(&mut self, run: impl FnOnce(MetaOp) -> Result<MetaOutcome>) -> Result<Option<Vec<DirEntry>>> {
        let Some(after) = self.after.take() else { return Ok(None) };
        match run(MetaOp::Readdir { ino: self.dir, after, limit: 1024 })? {
            MetaOutcome::Names { entries, end } => {
                self.after = entries.last().filter(|_| !end).map(|e| e.name.clone());
                Ok(Some(entries))
            }
            other => bail!("unexpected reply from the cluster: expected directory entries, got {other:?}"),
        }
    }
}
