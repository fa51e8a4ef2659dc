//! The content of new files. It stays here under the directory lease. A small file that has been closed is then stored
//! by its batch. Any other is handed to the write path under a file lease, once it exists in the cluster.

use super::credit::space_for;
use super::losses::Losses;
use super::routing::{Detour, Local, answer};
use super::tree::{Cover, EntryName};
use super::{Writeback, WritebackHandler};
use crate::event::Event;
use crate::op::ClientAnswer;
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use types::{CHUNK_LOG2_MIN, INLINE_MAX, InodeId, Nanos};
use wire::directories::NewContent;
use wire::names::MetaOutcome;
use wire::settings::INLINE_IS_FULL;

/// A file that grows beyond this is handed to the write path. It fits into the smallest chunk.
const FILE_MAX: u64 = 1 << CHUNK_LOG2_MIN;
/// The most inline data in one batch.
const BATCH_INLINE_MAX: usize = 512 << 10;
/// A file that stays open is handed over after this time.
const OPEN_AGE_MAX: Nanos = Nanos::from_millis(500);

#[derive(Debug, Default)]
struct NewFile {
    data: Vec<u8>,
    /// `None` once it has been removed.
    name: Option<EntryName>,
    created: Nanos,
    /// An application may have it open, and the front end may cache it.
    is_open: bool,
    /// A `close` has succeeded, so no call is left that could report a lack of space.
    was_closed: bool,
    /// Its batch allocates a chunk on servers with reserved space.
    has_chunk: bool,
    /// An operation waits for it.
    is_forced: bool,
    /// The content has changed since it was last logged.
    is_dirty: bool,
    /// The batch after which it is handed over, once that is sealed.
    batch: Option<u64>,
}

#[derive(Debug, Default)]
pub(super) struct NewFiles {
    files: BTreeMap<InodeId, NewFile>,
    bytes: u64,
    /// The files that are to be handed over or are being written out, with their batch, oldest first.
    handovers: VecDeque<(u64, InodeId)>,
    /// The reserved space that the files need.
    space: u64,
}

impl NewFiles {
    pub fn contains(&self, ino: InodeId) -> bool {
        self.files.contains_key(&ino)
    }
    pub fn is_empty(&self) -> bool {
        self.files.is_empty()
    }
    pub fn bytes(&self) -> u64 {
        self.bytes
    }
    pub fn inodes(&self) -> impl Iterator<Item = InodeId> {
        self.files.keys().copied()
    }
    /// The files that wait for their handover.
    pub fn sealed(&self) -> impl Iterator<Item = InodeId> {
        self.files.iter().filter(|(_, file)| file.batch.is_some()).map(|(ino, _)| *ino)
    }
    pub fn has_content(&self, ino: InodeId) -> bool {
        self.files.get(&ino).is_some_and(|file| !file.data.is_empty())
    }
    /// Whether the write-outs of the batches up to this one have ended or stalled.
    pub fn is_written_upto(&self, batch: u64) -> bool {
        self.handovers.front().is_none_or(|(oldest, _)| *oldest > batch)
    }
    pub fn create(&mut self, ino: InodeId, name: EntryName, is_open: bool, now: Nanos) {
        self.files.insert(ino, NewFile { name: Some(name), created: now, is_open, ..NewFile::default() });
    }
    /// Adds a closed file with a chunk, which is handed over after `batch`.
    pub fn restore(&mut self, ino: InodeId, data: Vec<u8>, batch: u64) {
        (self.bytes, self.space) = (self.bytes + data.len() as u64, self.space + space_for(data.len()));
        // Its name is not known, but a file without one would be lost unnoticed.
        let name = Some(EntryName::default());
        self.files.insert(
            ino,
            NewFile { data, name, was_closed: true, has_chunk: true, batch: Some(batch), ..NewFile::default() },
        );
        self.handovers.push_back((batch, ino));
    }
    /// Returns a file's content, and whether a sealed batch allocates its chunk.
    pub fn content(&self, ino: InodeId) -> Option<(&[u8], bool)> {
        self.files.get(&ino).map(|file| (&file.data[..], file.has_chunk))
    }
    /// Follows the rename or removal of a file.
    pub fn set_name(&mut self, ino: InodeId, name: Option<(InodeId, &[u8])>) {
        self.files.entry(ino).and_modify(|file| file.name = name.map(|(parent, name)| (parent, name.to_vec())));
    }
    fn take_name(&mut self, ino: InodeId) -> Option<EntryName> {
        self.files.get_mut(&ino)?.name.take()
    }
    /// Returns false if the file is not here.
    pub fn set_open(&mut self, ino: InodeId, is_open: bool) -> bool {
        self.files.get_mut(&ino).map(|file| file.is_open = is_open).is_some()
    }
    pub fn remove(&mut self, ino: InodeId) -> Option<Vec<u8>> {
        let data = self.files.remove(&ino)?.data;
        (self.bytes, self.space) = (self.bytes - data.len() as u64, self.space - space_for(data.len()));
        Some(data)
    }
    /// Truncates a file or extends it with zeros, and returns its content.
    fn resize(&mut self, ino: InodeId, size: usize) -> Result<&mut [u8], Detour> {
        let NewFile { data, is_dirty, .. } = self.files.get_mut(&ino).ok_or(Detour::Ordinary)?;
        *is_dirty = true;
        self.bytes = self.bytes - data.len() as u64 + size as u64;
        self.space = self.space - space_for(data.len()) + space_for(size);
        data.resize(size, 0);
        Ok(data)
    }
}

impl WritebackHandler<'_> {
    /// Records a `close`. Returns false if it must wait for the servers, because the content cannot use reserved space.
    pub(super) fn accept_content(&mut self, ino: InodeId) -> bool {
        let Some(file) = self.state.files.files.get_mut(&ino).filter(|file| !file.data.is_empty()) else { return true };
        let is_safe = file.batch.is_none() || file.has_chunk;
        file.was_closed |= is_safe;
        if is_safe && std::mem::take(&mut file.is_dirty) {
            self.log_content(ino);
        }
        is_safe
    }
    /// Returns the size of a new file that may be changed here now.
    fn check_new_file(&mut self, ino: InodeId) -> Result<u64, Detour> {
        let size = self.state.files.files.get(&ino).ok_or(Detour::Ordinary)?.data.len() as u64;
        self.check_covered(ino).map(|()| size)
    }
    /// Fails unless the servers have reserved the space for a file to grow from `size` to `new_size`.
    fn check_space(&self, size: u64, new_size: u64) -> Result<(), Detour> {
        let Writeback { files, write_outs, credit, .. } = &*self.state;
        let credit = credit.available(self.client.data.servers.depleted_at());
        if new_size > FILE_MAX || space_for(new_size as usize) > credit || write_outs.has_stalled() {
            return Err(Detour::Ordinary);
        }
        let others = files.space + write_outs.space() - space_for(size as usize);
        if others + space_for(new_size as usize) > credit { Err(Detour::Wait) } else { Ok(()) }
    }
    fn note_content_changed(&mut self, ino: InodeId, size: u64) {
        let time = self.client.env.wall();
        if let Some(node) = self.state.tree.nodes.get_mut(&ino) {
            (node.attr.size, node.attr.mtime, node.attr.ctime) = (size, time, time);
        }
        self.note_change(ino, true);
    }

    /// Writes at an offset, or appends.
    pub(super) fn write(&mut self, ino: InodeId, offset: Option<u64>, data: &[u8]) -> Local {
        let size = self.check_new_file(ino)?;
        let start = offset.unwrap_or(size);
        if !data.is_empty() {
            let end = start.saturating_add(data.len() as u64);
            self.check_space(size, size.max(end))?;
            let content = self.state.files.resize(ino, size.max(end) as usize)?;
            content[start as usize..end as usize].copy_from_slice(data);
            self.note_content_changed(ino, size.max(end));
        }
        Ok(Ok(if offset.is_some() { ClientAnswer::Done } else { ClientAnswer::Placed(start) }))
    }
    /// Shrinks a file. One that grows is left to the ordinary path, which stores no zeros.
    pub(super) fn truncate(&mut self, ino: InodeId, size: u64) -> Local {
        if size > self.check_new_file(ino)? {
            return Err(Detour::Ordinary);
        }
        self.state.files.resize(ino, size as usize)?;
        self.note_content_changed(ino, size);
        if self.state.log.has_content(ino) {
            self.log_content(ino);
        }
        answer(self.state.tree.nodes.get(&ino).map_or(MetaOutcome::Done, |node| node.outcome()))
    }
    pub(super) fn read(&mut self, ino: InodeId, offset: u64, length: u32) -> Local {
        let file = self.state.files.files.get(&ino).filter(|_| self.state.tree.covered(ino).is_some());
        let data = &file.ok_or(Detour::Ordinary)?.data;
        if !self.is_valid() {
            return Err(Detour::Wait);
        }
        let rest = &data[offset.min(data.len() as u64) as usize..];
        Ok(Ok(ClientAnswer::Data(Bytes::copy_from_slice(&rest[..rest.len().min(length as usize)]))))
    }

    /// Has the open batch deal with a new file, even if it is open.
    pub(super) fn force_content(&mut self, ino: InodeId) {
        if let Some(file) = self.state.files.files.get_mut(&ino).filter(|file| file.batch.is_none()) {
            file.is_forced = true;
            self.note_change(ino, false);
        }
    }
    pub(super) fn force_all_content(&mut self) {
        self.state.files.inodes().collect::<Vec<_>>().into_iter().for_each(|ino| self.force_content(ino));
    }
    /// Fails until a later change cannot be committed without the content of this file.
    pub(super) fn ensure_content_precedes(&mut self, ino: InodeId) -> Result<(), Detour> {
        if self.state.files.files.get(&ino).is_some_and(|file| file.batch.is_none() && !file.data.is_empty()) {
            self.force_content(ino);
            self.seal();
        }
        match self.state.write_outs.is_parked(ino) {
            true => Err(Detour::Ordinary),
            false if self.state.files.has_content(ino) || self.state.write_outs.contains(ino) => Err(Detour::Wait),
            false => Ok(()),
        }
    }

    /// Decides on the files that are due, and returns what the open batch says about their content.
    pub(super) fn take_due_content(&mut self) -> BTreeMap<InodeId, NewContent> {
        let (now, number, state) = (self.now(), self.state.journal.open_number(), &*self.state);
        let is_inline_full = self.client.session.settings().iter().any(|(name, _)| name == INLINE_IS_FULL);
        let is_recalled = |ino: &InodeId| state.tree.nodes.get(ino).is_some_and(|n| state.recalled.contains(&n.parent));
        let is_due = |(ino, file): &(&InodeId, &NewFile)| {
            file.batch.is_none()
                && (!file.is_open || file.is_forced || now.since(file.created) >= OPEN_AGE_MAX || is_recalled(ino))
        };
        let due: Vec<(InodeId, usize, bool)> =
            state.files.files.iter().filter(is_due).map(|(ino, file)| (*ino, file.data.len(), file.is_open)).collect();
        let (mut contents, mut room) = (BTreeMap::new(), BATCH_INLINE_MAX);
        for (ino, length, is_open) in due {
            let (files, is_small) = (&mut self.state.files, length <= INLINE_MAX && !is_inline_full);
            // An open file needs its lease even if it is empty, or another session's unlink would destroy it.
            if length == 0 && !is_open {
                files.remove(ino);
                continue;
            }
            if is_small && !is_open && length <= room {
                room -= length;
                contents.extend(files.remove(ino).map(|data| (ino, NewContent::Inline(data))));
                self.state.log.forget_content(ino);
            } else {
                // The leader may refuse inline data outside a batch, which only a `close` that is still to come can report.
                let has_chunk = !is_small || (length > 0 && files.files.get(&ino).is_some_and(|file| file.was_closed));
                files.files.entry(ino).and_modify(|file| (file.batch, file.has_chunk) = (Some(number), has_chunk));
                files.handovers.push_back((number, ino));
                contents.extend(has_chunk.then_some((ino, NewContent::Chunk)));
            }
            self.note_change(ino, true);
        }
        contents
    }

    /// Requests the file leases for the handovers of a batch that has been committed.
    pub(super) fn request_file_leases(&mut self, batch: u64) {
        let files = &self.state.files;
        for (_, ino) in files.handovers.iter().filter(|(number, ino)| *number == batch && files.contains(*ino)) {
            self.client.calls.open_for_handover(*ino);
        }
    }
    /// Repeats the requests that were answered without a lease.
    pub(super) fn retry_handovers(&mut self) {
        let (committed, files) = (self.state.journal.committed(), &self.state.files.files);
        if !self.client.calls.has_handovers() {
            let waiting = files.iter().filter(|(_, file)| file.batch.is_some_and(|batch| batch <= committed));
            waiting.for_each(|(ino, _)| self.client.calls.open_for_handover(*ino));
        }
    }
    /// Gives the content of a new file to the write path, if its batch is committed and its write lease has arrived.
    pub fn try_handover(&mut self, ino: InodeId) {
        let state = &mut *self.state;
        let is_committed = |file: &&NewFile| file.batch.is_some_and(|batch| batch <= state.journal.committed());
        let Some(&NewFile { is_open, has_chunk, is_dirty, .. }) = state.files.files.get(&ino).filter(is_committed)
        else {
            return;
        };
        if !self.client.files.get(ino).is_some_and(|file| file.lease().is_write() && file.lease().held().is_some()) {
            return;
        }
        let name = state.files.take_name(ino);
        let data = state.files.remove(ino).unwrap_or_default();
        let mtime = state.tree.nodes.get(&ino).map(|n| n.attr.mtime).or_else(|| state.replay.as_ref()?.mtime(ino));
        state.has_progress = true;
        self.begin_write_out(ino, name, data, mtime.unwrap_or_default(), has_chunk);
        // A `close` no longer waits for this content.
        if has_chunk && is_dirty {
            self.log_content(ino);
        }
        if is_open {
            self.client.mark_cached(ino);
        }
        self.forget_if_removed(ino);
    }
    /// Drops a new file whose lease cannot be had, because it no longer exists.
    pub fn on_handover_failed(&mut self, ino: InodeId) {
        let name = self.state.files.take_name(ino);
        self.state.log.forget_content(ino);
        if let Some(data) = self.state.files.remove(ino) {
            if !data.is_empty() {
                self.record_lost_content(ino, name, Losses::ERROR);
            }
            self.state.tree.nodes.entry(ino).and_modify(|node| node.cover = Cover::None);
            self.state.has_progress = true;
            self.forget_if_removed(ino);
        }
    }
    /// Drops what is known about a removed inode once the cluster knows it too.
    pub(super) fn forget_if_removed(&mut self, ino: InodeId) {
        let state = &mut *self.state;
        let is_removed =
            state.tree.nodes.get(&ino).is_some_and(|n| n.attr.nlink == 0 && n.batch <= state.journal.committed());
        if is_removed && !state.files.contains(ino) {
            state.tree.nodes.remove(&ino);
        }
    }

    /// Notices the write-outs that have ended or stalled.
    pub(super) fn collect_written(&mut self) {
        while let Some(&(_, ino)) = self.state.files.handovers.front()
            && !self.state.files.contains(ino)
            && self.check_write_out(ino)
        {
            self.state.files.handovers.pop_front();
            self.state.has_progress = true;
        }
        self.advance_write_outs();
    }
    /// Has the front end drop the pages of the new files, which are valid only during the term of the leases.
    pub(super) fn drop_cached_content(&mut self) {
        for (ino, _) in self.state.files.files.iter().filter(|(_, file)| file.is_open) {
            self.client.env.notify(Event::Lost { ino: *ino });
        }
    }
}
