//! File sizes, truncation and inline data.

use super::FILE_MAX;
use super::ops::Applied;
use super::record::{Inode, Namespace, has_details, live};
use crate::command::EndSource;
use crate::kv::Kv;
use crate::table::Blob;
use types::{INLINE_MAX, InodeId, LeaseEpoch};
use wire::meta::FileEnd;
use wire::names::{FileKind, MetaError};

/// Facts from the chunk module about the file that an operation targets.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ChunkInfo {
    /// End offset of the last chunk or of what a clone inherits, or 0 if the file has neither.
    pub end: u64,
    /// True if chunk 0 exists.
    pub has_first: bool,
    /// True if the chunk that contains the truncation offset exists.
    pub has_boundary_chunk: bool,
}

/// The arguments of a truncation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Truncation {
    pub size: u64,
    pub end: u64,
    pub zeroed: bool,
}

/// The result of applying a size report.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EndResult {
    /// The resulting file size.
    pub size: u64,
    /// True if the report was ignored because it extends into a pending zero range without confirming that the range
    /// was zeroed.
    pub unzeroed: bool,
}

/// Returns the inode if it is a regular file that is not being removed.
pub(super) fn file<K: Kv>(kv: &K, ino: InodeId) -> Result<Inode, MetaError> {
    let inode = live(kv, ino).ok_or(MetaError::NotFound)?;
    match inode.kind {
        FileKind::File => Ok(inode),
        FileKind::Dir => Err(MetaError::IsDir),
        _ => Err(MetaError::Invalid),
    }
}

impl Namespace {
    /// Sets the file size and starts a new truncation generation, which invalidates size reports from earlier ones. The
    /// result names the first chunk index to remove.
    pub(super) fn truncate<K: Kv>(
        &mut self,
        kv: &mut K,
        ino: InodeId,
        cut: Truncation,
        stored: ChunkInfo,
        time: i64,
    ) -> Result<Applied, MetaError> {
        let mut inode = file(kv, ino)?;
        if cut.size > FILE_MAX {
            return Err(MetaError::TooLarge);
        }
        let before = inode.size;
        let pending = inode.zero.filter(|_| !cut.zeroed);
        if pending.is_some_and(|(start, _)| cut.size > start) {
            return Err(MetaError::Unzeroed);
        }
        let step = u32::from(self.rules.generations);
        inode.truncate_gen = inode.truncate_gen.checked_add(step).ok_or(MetaError::Unsupported)?;
        // The lease holder may have written beyond the size it has reported so far.
        let end = before.max(cut.end);
        inode.zero = match cut.size < end {
            true if stored.has_boundary_chunk && self.rules.zero_ranges => {
                inode.zero_range_after(cut.size, end, pending)
            }
            true => None,
            false => pending,
        };
        let footprint = inode.footprint();
        inode.resize(cut.size);
        inode.mtime = time;
        inode.ctime = time;
        self.rewrite(kv, ino, footprint, &inode);
        let first = cut.size.div_ceil(1 << inode.layout.chunk_log2);
        let first = (cut.size < end).then_some(u32::try_from(first).unwrap_or(u32::MAX));
        Ok(Applied { truncated: first.map(|f| (ino, f)), ..Applied::of(inode.outcome(ino)) })
    }

    /// Replaces the inline data of a file that has no chunks.
    pub(super) fn set_inline_data<K: Kv>(
        &mut self,
        kv: &mut K,
        ino: InodeId,
        body: &[u8],
        mtime: Option<i64>,
        stored: ChunkInfo,
        time: i64,
    ) -> Result<Applied, MetaError> {
        let mut inode = file(kv, ino)?;
        if body.len() > INLINE_MAX {
            return Err(MetaError::TooLarge);
        }
        if stored.end > 0 {
            return Err(MetaError::Invalid);
        }
        let before = inode.footprint();
        inode.size = body.len() as u64;
        inode.inline_data = Some(Blob(body.to_vec()));
        inode.ctime = match mtime.filter(|_| has_details(kv)) {
            // The lease holder has shown this time to applications since the write.
            Some(written) if written > inode.mtime => inode.ctime.max(written),
            Some(_) if inode.mtime <= time => inode.ctime,
            // An mtime in the future does not move, so only the ctime can show the change.
            _ => time,
        };
        inode.mtime = mtime.map_or(time, |m| m.max(inode.mtime));
        self.rewrite(kv, ino, before, &inode);
        Ok(Applied::of(inode.outcome(ino)))
    }

    /// Drops the inline data of a file whose content has moved to chunks.
    pub(super) fn convert_to_chunks<K: Kv>(
        &mut self,
        kv: &mut K,
        ino: InodeId,
        stored: ChunkInfo,
    ) -> Result<Applied, MetaError> {
        let inode = file(kv, ino)?;
        if inode.inline_data.as_ref().is_some_and(|b| !b.0.is_empty()) && !stored.has_first {
            return Err(MetaError::Invalid);
        }
        self.drop_inline_data(kv, ino)?;
        Ok(Applied::of(Inode { inline_data: None, ..inode }.outcome(ino)))
    }

    /// Applies a size report. Within a truncation generation the size only grows. Reports from other generations are
    /// ignored.
    pub fn set_end<K: Kv>(&mut self, kv: &mut K, end: &FileEnd, source: EndSource) -> Result<EndResult, MetaError> {
        let before = file(kv, end.ino)?;
        if end.size > FILE_MAX {
            return Err(MetaError::TooLarge);
        }
        let mut inode = before.clone();
        let unzeroed = inode.apply_end(end, source);
        if inode != before {
            self.rewrite(kv, end.ino, before.footprint(), &inode);
        }
        Ok(EndResult { size: inode.size, unzeroed })
    }

    /// Invalidates all leases on the file below `epoch`, even if a client declares one later.
    pub fn raise_min_lease_epoch<K: Kv>(
        &mut self,
        kv: &mut K,
        ino: InodeId,
        epoch: LeaseEpoch,
    ) -> Result<(), MetaError> {
        let mut inode = file(kv, ino)?;
        if epoch > inode.min_lease_epoch {
            inode.min_lease_epoch = epoch;
            self.rewrite(kv, ino, inode.footprint(), &inode);
        }
        Ok(())
    }

    /// Raises a file's truncation generation. Returns true if it was lower.
    pub fn raise_truncate_gen<K: Kv>(&mut self, kv: &mut K, ino: InodeId, truncate_gen: u32) -> bool {
        let Some(inode) = super::get(kv, ino).filter(|i| i.truncate_gen < truncate_gen) else { return false };
        self.rewrite(kv, ino, inode.footprint(), &Inode { truncate_gen, ..inode });
        true
    }

    /// Forgets a file's pending zero range, because the chunk that contains it is gone.
    pub fn drop_zero_range<K: Kv>(&mut self, kv: &mut K, ino: InodeId, chunk_index: u32) {
        let in_chunk =
            |i: &Inode| i.zero.is_some_and(|(start, _)| start >> i.layout.chunk_log2 == u64::from(chunk_index));
        if let Some(inode) = super::get(kv, ino).filter(in_chunk) {
            self.rewrite(kv, ino, inode.footprint(), &Inode { zero: None, ..inode });
        }
    }

    /// Removes the inline data of a regular file. Fails if there is no such file.
    pub fn drop_inline_data<K: Kv>(&mut self, kv: &mut K, ino: InodeId) -> Result<(), MetaError> {
        let mut inode = file(kv, ino)?;
        let before = inode.footprint();
        if inode.inline_data.take().is_some() {
            self.rewrite(kv, ino, before, &inode);
        }
        Ok(())
    }
}

impl Inode {
    /// Applies a size report as described for [`Namespace::set_end`]. Returns true if the report was ignored because it
    /// extends into a pending zero range without confirming that the range was zeroed.
    pub(crate) fn apply_end(&mut self, end: &FileEnd, source: EndSource) -> bool {
        // Inline data is the whole content. Unless the current holder reports it, data in chunks is an unacknowledged
        // attempt to replace the inline data.
        let inline_wins = source != EndSource::Holder && self.inline_data.as_ref().is_some_and(|b| !b.0.is_empty());
        if end.truncate_gen != self.truncate_gen || inline_wins {
            return false;
        }
        let beyond = self.zero.is_some_and(|(start, _)| end.size > start);
        // A holder zeroes the range before writing past it, so a surviving record there proves that it was zeroed.
        if end.zeroed || (beyond && source == EndSource::Fence) {
            self.zero = None;
        }
        if beyond && self.zero.is_some() {
            return true;
        }
        // Inline data is left unchanged: the new data is in chunks, and the inline data is dropped later.
        self.size = self.size.max(end.size);
        // The holder's clock may lag, so the mtime never moves backwards. A fence reports when a record was written,
        // which must not override a time set explicitly afterwards, as tools that copy trees do after the last write.
        let since = if source == EndSource::Fence { self.mtime.max(self.ctime) } else { self.mtime };
        if end.mtime > since {
            self.mtime = end.mtime;
            self.ctime = self.ctime.max(end.mtime);
        }
        false
    }

    /// Sets the size. Inline data is truncated, or padded with zeros up to `INLINE_MAX`.
    pub(super) fn resize(&mut self, size: u64) {
        self.size = size;
        if let Some(Blob(body)) = &mut self.inline_data {
            let kept = usize::try_from(size).unwrap_or(usize::MAX).min(INLINE_MAX);
            body.resize(kept, 0);
        }
    }

    /// Returns the stale range after the new end `size` in the chunk that contains it. `end` is the previous size, and
    /// `pending` is the existing pending zero range.
    fn zero_range_after(&self, size: u64, end: u64, pending: Option<(u64, u64)>) -> Option<(u64, u64)> {
        let log2 = self.layout.chunk_log2;
        let border = (size >> log2).saturating_add(1) << log2;
        let older = pending.filter(|(_, e)| *e <= border).map_or(0, |(_, e)| e);
        (size & ((1 << log2) - 1) != 0).then(|| (size, end.min(border).max(older)))
    }
}
