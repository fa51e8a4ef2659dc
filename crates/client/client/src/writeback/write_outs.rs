//! Follows the content of new files through the write path, which may outlast the leases on their directories.
//!
//! Content for a chunk uses reserved space. It is *kept* if it finds none, because its servers are offline: the write
//! path parks it, and it is retried until there is space. Operations that need such a *stalled* file fail meanwhile.

use super::WritebackHandler;
use super::credit::space_for;
use super::losses::Losses;
use super::routing::{Detour, Local};
use super::tree::{Cover, EntryName};
use crate::files::File;
use crate::op::{ClientAnswer, ClientError};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use types::{InodeId, Nanos};
use wire::names::{MetaError, MetaOp, RenameMode};

/// The pause after a retry that has found the cluster full.
const RETRY_INTERVAL: Nanos = Nanos::from_secs(1);
/// The number of stalled files that are retried together.
const RETRIES_MAX: usize = 32;
/// The number of watched files that are checked per input.
const CHECKS_MAX: usize = 64;

pub(super) const NO_SPACE: ClientError = ClientError::Meta(MetaError::NoSpace);

#[derive(Debug)]
struct WriteOut {
    data: Bytes,
    /// `None` once it has been removed.
    name: Option<EntryName>,
    /// It uses reserved space. Otherwise its `close` waits for the write path, and reports a failure.
    is_reserved: bool,
    is_kept: bool,
    since: Nanos,
}

#[derive(Debug, Default)]
pub(super) struct WriteOuts {
    files: BTreeMap<InodeId, WriteOut>,
    /// The reserved space that the files need.
    space: u64,
    /// The files that have found the cluster full. They are parked unless they are being watched.
    stalled: BTreeSet<InodeId>,
    /// The files whose end is noticed out of turn, because they are being retried or an operation waits for them.
    watched: BTreeSet<InodeId>,
    /// When the next retry starts, and with which file.
    next_retry: (Nanos, InodeId),
    /// Something has happened that operations may be waiting for.
    has_progress: bool,
}

impl WriteOuts {
    pub fn contains(&self, ino: InodeId) -> bool {
        self.files.contains_key(&ino)
    }
    pub fn content(&self, ino: InodeId) -> Option<&[u8]> {
        self.files.get(&ino).map(|file| &file.data[..])
    }
    /// When the write-out began, unless it has stalled.
    pub fn running_since(&self, ino: InodeId) -> Option<Nanos> {
        self.files.get(&ino).filter(|_| !self.stalled.contains(&ino)).map(|file| file.since)
    }
    pub fn space(&self) -> u64 {
        self.space
    }
    pub fn is_awaited_by_close(&self, ino: InodeId) -> bool {
        self.files.get(&ino).is_some_and(|file| !file.is_reserved)
    }
    pub fn stalled_count(&self) -> usize {
        self.stalled.len()
    }
    pub fn has_stalled(&self) -> bool {
        !self.stalled.is_empty()
    }
    pub fn is_parked(&self, ino: InodeId) -> bool {
        self.stalled.contains(&ino) && !self.watched.contains(&ino)
    }
    fn is_kept(&self, ino: InodeId) -> bool {
        self.files.get(&ino).is_some_and(|file| file.is_kept)
    }
    fn is_retrying(&self) -> bool {
        !self.watched.is_disjoint(&self.stalled)
    }
    pub fn retry_due(&self) -> Nanos {
        if self.has_stalled() && !self.is_retrying() { self.next_retry.0 } else { Nanos::NEVER }
    }
    /// The files that have a name, each with that name.
    pub fn names(&self) -> impl Iterator<Item = (EntryName, InodeId)> {
        self.files.iter().filter_map(|(ino, file)| Some((file.name.clone()?, *ino)))
    }
    /// Follows the rename or removal of a file.
    pub fn set_name(&mut self, ino: InodeId, name: Option<(InodeId, &[u8])>) {
        self.files.entry(ino).and_modify(|file| file.name = name.map(|(parent, name)| (parent, name.to_vec())));
    }
    /// Follows a removal on the ordinary path.
    pub fn forget_name(&mut self, parent: InodeId, name: &[u8]) {
        for file in self.files.values_mut() {
            file.name.take_if(|stored| stored.0 == parent && stored.1 == name);
        }
    }
    /// Whether the operation would give a stalled file another name, possibly that of an intact file.
    pub fn is_moved_by(&self, op: &MetaOp) -> bool {
        let is_stalled = |parent: &InodeId, name: &Vec<u8>| {
            let mut names = self.stalled.iter().filter_map(|ino| self.files.get(ino)?.name.as_ref());
            names.any(|stored| (&stored.0, &stored.1) == (parent, name))
        };
        let MetaOp::Rename { parent, name, to_parent, to_name, mode, .. } = op else { return false };
        is_stalled(parent, name) || (*mode == RenameMode::Exchange && is_stalled(to_parent, to_name))
    }
    fn remove(&mut self, ino: InodeId) -> Option<WriteOut> {
        self.stalled.remove(&ino);
        self.watched.remove(&ino);
        self.files.remove(&ino).inspect(|file| self.space -= space_for(file.data.len()))
    }
}

impl WritebackHandler<'_> {
    /// Gives content to the write path, which has the file's write lease.
    pub(super) fn begin_write_out(
        &mut self,
        ino: InodeId,
        name: Option<EntryName>,
        data: Vec<u8>,
        mtime: i64,
        is_reserved: bool,
    ) {
        let is_reserved = is_reserved && !data.is_empty();
        // Otherwise the write path itself waits for space, and so does everything that needs the file.
        let is_kept = is_reserved && !self.client.env.config().waits_for_room;
        self.client.with_file(ino, |file| {
            file.writer().set_uses_reservation(is_reserved);
            file.writer().adopt_content(&data, mtime);
            file.writer().unpark(is_kept);
        });
        if !data.is_empty() {
            self.state.write_outs.space += space_for(data.len());
            self.state
                .write_outs
                .files
                .insert(ino, WriteOut { data: data.into(), name, is_reserved, is_kept, since: self.client.env.now() });
        }
    }

    /// Notices if the write-out of a file has ended or has been parked, and returns true in these cases.
    pub(super) fn check_write_out(&mut self, ino: InodeId) -> bool {
        let (now, write_outs, file) = (self.now(), &mut self.state.write_outs, self.client.files.get(ino));
        if !write_outs.contains(ino) {
            return true;
        }
        let error = file.and_then(|file| file.unflushed().error());
        if error.is_none() && file.is_some_and(File::has_unwritten) {
            let is_parked = file.is_some_and(File::is_parked);
            if is_parked && !write_outs.is_parked(ino) {
                write_outs.stalled.insert(ino);
                write_outs.watched.remove(&ino);
                (write_outs.next_retry.0, write_outs.has_progress) = (now + RETRY_INTERVAL, true);
            }
            return is_parked;
        }
        if error.is_none() && write_outs.stalled.contains(&ino) {
            write_outs.next_retry.0 = now;
        }
        let is_awaited_by_close = write_outs.is_awaited_by_close(ino);
        let name = self.end_write_out(ino);
        if let Some(error) = error {
            self.state.tree.nodes.entry(ino).and_modify(|node| node.cover = node.cover.min(Cover::Name));
            self.attr_cache.next_generation();
            if is_awaited_by_close && error == NO_SPACE {
                // Its `close` reports that, as for any other file.
                self.state.losses.record_names(name.map(|name| (name, ino)));
            } else if name.is_some() {
                // A removed file matters only to those who have it open, and the write path tells them.
                self.record_lost_content(ino, name, if error == NO_SPACE { error } else { Losses::ERROR });
            }
        }
        true
    }
    /// Stops following a file, and returns its name.
    fn end_write_out(&mut self, ino: InodeId) -> Option<EntryName> {
        self.state.log.forget_content(ino);
        self.leave_to_write_path(ino);
        self.state.write_outs.has_progress = true;
        self.state.write_outs.remove(ino)?.name
    }
    fn leave_to_write_path(&mut self, ino: InodeId) {
        self.client.with_file(ino, |file| {
            file.writer().set_uses_reservation(false);
            file.writer().unpark(false);
        });
    }
    pub(super) fn record_lost_content(&mut self, ino: InodeId, name: Option<EntryName>, error: ClientError) {
        self.state.stats.lost_files += 1;
        self.state.reports.add(ino, error == NO_SPACE, self.client.env.now());
        self.state.losses.record(vec![ino], error);
        self.state.losses.record_names(name.map(|name| (name, ino)));
    }
    /// Stops following all files, and leaves them to the write path.
    pub(super) fn abandon_write_outs(&mut self) {
        for ino in std::mem::take(&mut self.state.write_outs).files.into_keys() {
            self.leave_to_write_path(ino);
        }
    }

    /// Checks the watched files, and starts the retry that is due.
    pub(super) fn advance_write_outs(&mut self) {
        for ino in self.state.write_outs.watched.iter().copied().take(CHECKS_MAX).collect::<Vec<_>>() {
            self.check_write_out(ino);
        }
        if self.now() >= self.state.write_outs.retry_due() {
            self.check_stalled();
            let WriteOuts { stalled, next_retry: (_, first), .. } = &mut self.state.write_outs;
            let due: Vec<InodeId> =
                stalled.range(*first..).chain(stalled.range(..*first)).copied().take(RETRIES_MAX).collect();
            *first = due.last().map_or(InodeId::NONE, |last| InodeId(last.0 + 1));
            due.into_iter().for_each(|ino| self.retry_write_out(ino));
        }
        self.state.has_progress |= std::mem::take(&mut self.state.write_outs.has_progress);
        self.client.data.writes.set_has_parked(self.state.write_outs.has_stalled(), self.client.env);
    }
    /// Notices the stalled files that have been removed, recalled or lost with the session.
    fn check_stalled(&mut self) {
        for ino in self.state.write_outs.stalled.clone() {
            self.check_write_out(ino);
        }
    }
    /// Retries a file if it is parked.
    pub(super) fn retry_write_out(&mut self, ino: InodeId) {
        if self.state.write_outs.is_parked(ino) {
            let is_kept = self.state.write_outs.is_kept(ino);
            self.state.write_outs.watched.insert(ino);
            self.client.with_file(ino, |file| file.writer().unpark(is_kept));
            self.check_write_out(ino);
        }
    }
    pub(super) fn retry_all_write_outs(&mut self) {
        self.state.write_outs.stalled.clone().into_iter().for_each(|ino| self.retry_write_out(ino));
    }
    /// Has the write-out of a file fail if it finds the cluster full again.
    fn stop_keeping(&mut self, ino: InodeId) {
        if let Some(file) = self.state.write_outs.files.get_mut(&ino).filter(|file| file.is_kept) {
            file.is_kept = false;
            self.state.write_outs.has_progress = true;
            self.client.with_file(ino, |file| file.writer().unpark(false));
            self.retry_write_out(ino);
        }
    }
    pub(super) fn stop_keeping_all(&mut self) {
        self.state
            .write_outs
            .files
            .keys()
            .copied()
            .collect::<Vec<_>>()
            .into_iter()
            .for_each(|ino| self.stop_keeping(ino));
    }

    /// Decides on an operation that the write path would hold up for as long as the file is parked. It waits for the
    /// attempt in progress, and fails if that finds the cluster full.
    pub(super) fn await_write_out(&mut self, ino: InodeId) -> Local {
        if self.state.write_outs.is_kept(ino) && !self.check_write_out(ino) {
            self.state.write_outs.watched.insert(ino);
            return Err(Detour::Wait);
        }
        if self.state.write_outs.is_parked(ino) { Ok(Err(NO_SPACE)) } else { Err(Detour::Ordinary) }
    }
    /// The same for all stalled files.
    pub(super) fn await_retries(&mut self) -> Local {
        if self.state.write_outs.is_retrying() {
            return Err(Detour::Wait);
        }
        if self.state.write_outs.has_stalled() { Ok(Err(NO_SPACE)) } else { Err(Detour::Ordinary) }
    }
    /// The same for a change of content, which must neither use the reserved space nor fail together with the accepted content.
    pub(super) fn prepare_change(&mut self, ino: InodeId) -> Local {
        if self.state.write_outs.files.get(&ino).is_some_and(|file| file.is_reserved) && !self.check_write_out(ino) {
            self.state.write_outs.watched.insert(ino);
            return Err(Detour::Wait);
        }
        self.await_write_out(ino)
    }
    /// Fails until an ordinary change of the inode cannot be undone by a replay of its content.
    pub(super) fn outlast_logged_content(&mut self, ino: InodeId) -> Result<(), Detour> {
        if self.state.log.has_content(ino) && !self.check_write_out(ino) {
            self.state.write_outs.watched.insert(ino);
            return Err(Detour::Wait);
        }
        self.state.log.forget_content(ino);
        Ok(())
    }
    /// Drops the content of a parked file that is about to be truncated to zero.
    pub(super) fn discard_if_parked(&mut self, ino: InodeId) {
        if self.state.write_outs.is_parked(ino) {
            self.client.with_file(ino, |file| {
                file.writer().lose_dirty(NO_SPACE);
                file.take_flush_error()
            });
            self.end_write_out(ino);
        }
    }
    /// Serves a read of a parked file, for as long as its lease is known to be valid.
    pub(super) fn read_parked(&mut self, ino: InodeId, offset: u64, length: u32) -> Local {
        let refusal = self.await_write_out(ino)?;
        let is_leased = self.client.files.get(ino).is_some_and(|file| file.lease().held().is_some())
            && self.client.data.contact.is_valid(self.now(), self.client.env);
        let Some(WriteOut { data, .. }) = self.state.write_outs.files.get(&ino).filter(|_| is_leased) else {
            return Ok(refusal);
        };
        let start = offset.min(data.len() as u64) as usize;
        Ok(Ok(ClientAnswer::Data(data.slice(start..data.len().min(start + length as usize)))))
    }
}
