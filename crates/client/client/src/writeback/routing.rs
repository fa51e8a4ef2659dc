//! Decides for each operation whether it is served here, waits, or takes the ordinary path.

use super::losses::Losses;
use super::tree::Cover;
use super::write_outs::NO_SPACE;
use super::{Passed, WritebackHandler};
use crate::op::{ClientAnswer, ClientError, ClientOp};
use crate::operations::OpResult;
use types::InodeId;
use wire::LeaseKind;
use wire::names::{MetaError, MetaOp, MetaOutcome};

/// Why an operation is not served here now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Detour {
    Wait,
    Ordinary,
}

/// The result of an operation that was served here.
pub(super) type Local = Result<OpResult, Detour>;

pub(super) fn answer(outcome: MetaOutcome) -> Local {
    Ok(Ok(ClientAnswer::Meta(outcome)))
}
pub(super) fn refuse(error: MetaError) -> Local {
    Ok(Err(ClientError::Meta(error)))
}
const DONE: Local = Ok(Ok(ClientAnswer::Done));

/// An operation that is waiting.
#[derive(Debug)]
pub(super) struct Waiter {
    ticket: u64,
    op: ClientOp,
    /// The last batch that precedes it, once it has been found to need all earlier changes.
    after: Option<u64>,
    /// It is a flush that has had the stalled files retried.
    has_retried: bool,
}

impl WritebackHandler<'_> {
    /// Takes a submitted operation. Returns it if it is to start on the ordinary path now.
    pub fn submit(&mut self, ticket: u64, op: ClientOp) -> Option<(u64, ClientOp)> {
        self.route(Waiter { ticket, op, after: None, has_retried: false })
    }
    /// Tries the waiting operations again, if anything has changed for them.
    pub fn resume_waiters(&mut self) -> Passed {
        if !self.state.has_progress {
            return Vec::new();
        }
        let waiters = std::mem::take(&mut self.state.waiters);
        let passed = waiters.into_iter().filter_map(|waiter| self.route(waiter)).collect();
        self.state.has_progress = false;
        passed
    }
    /// Fails the waiting operations that rely on changes which were lost. The others start again.
    pub(super) fn fail_dependent_waiters(&mut self, has_lost: bool) {
        let fails =
            |waiter: &mut Waiter| waiter.after.take().is_some() && has_lost && !matches!(waiter.op, ClientOp::Detach);
        for waiter in self.state.waiters.extract_if(.., fails) {
            self.client.ops.report(waiter.ticket, Err(Losses::ERROR));
        }
    }

    fn route(&mut self, mut waiter: Waiter) -> Option<(u64, ClientOp)> {
        let result = match self.serve(&waiter.op) {
            Err(Detour::Ordinary) => self.prepare_ordinary(&mut waiter),
            result => result,
        };
        match result {
            Ok(result) => self.client.ops.report(waiter.ticket, result),
            Err(Detour::Wait) => self.state.waiters.push(waiter),
            Err(Detour::Ordinary) => {
                self.release_if_moved_on(&waiter.op);
                return Some((waiter.ticket, waiter.op));
            }
        }
        if self.state.journal.is_open_batch_full() {
            self.seal();
        }
        None
    }

    fn serve(&mut self, op: &ClientOp) -> Local {
        match op {
            ClientOp::Meta { op, want } if !op.is_write() => self.query(op, *want),
            ClientOp::Meta { op: MetaOp::Setattr { ino, set }, want: LeaseKind::None } => {
                self.set_attributes(*ino, set)
            }
            ClientOp::Meta { op: MetaOp::SetAcl { ino, kind, value, clear_set_gid }, .. } => {
                self.set_acl(*ino, *kind, value, *clear_set_gid)
            }
            ClientOp::Meta { op, want } => self.change_names(op, *want, None),
            ClientOp::Remove { op, remover } => self.change_names(op, LeaseKind::None, Some(remover)),
            ClientOp::Write { ino, offset, data, buffered: true } | ClientOp::WritePage { ino, offset, data } => {
                self.write(*ino, Some(*offset), data)
            }
            ClientOp::Append { ino, data, buffered: true } => self.write(*ino, None, data),
            ClientOp::Truncate { ino, size } => {
                if *size == 0 {
                    self.discard_if_parked(*ino);
                    if self.state.losses.forget_file(*ino) {
                        self.take_loss_error(Some(*ino), Losses::ERROR);
                    }
                }
                self.truncate(*ino, *size)
            }
            ClientOp::Read { ino, offset, length } => self.read(*ino, *offset, *length),
            ClientOp::WriteOut { ino } => match self.state.losses.take_inode(*ino) {
                Some(error) => Ok(Err(self.take_loss_error(Some(*ino), error))),
                None if self.accept_close(*ino) => DONE,
                None => Err(Detour::Ordinary),
            },
            ClientOp::Cached { ino } if self.state.files.set_open(*ino, true) => DONE,
            // Until the removal is committed, a crash would bring the file back.
            ClientOp::Drop { ino } if self.state.tree.nodes.get(ino).is_some_and(|node| node.attr.nlink == 0) => {
                self.state.files.remove(*ino);
                self.client.with_file(*ino, |file| file.writer().note_removed());
                self.forget_if_removed(*ino);
                self.state.journal.discard_after_commit(*ino, self.client.env.now());
                DONE
            }
            _ => Err(Detour::Ordinary),
        }
    }

    /// Returns true if a `close` of the file need not wait for the servers.
    fn accept_close(&mut self, ino: InodeId) -> bool {
        self.state.tree.covered(ino).is_some()
            && !self.state.write_outs.is_awaited_by_close(ino)
            && self.accept_content(ino)
    }

    /// Fails unless changes may be made in the directory now.
    pub(super) fn check_writable(&mut self, directory: InodeId) -> Result<(), Detour> {
        let state = &*self.state;
        if !state.tree.nodes.contains_key(&directory) {
            return Err(if self.request_lease(directory, true) { Detour::Wait } else { Detour::Ordinary });
        }
        match state.tree.directories.get(&directory) {
            None => Err(Detour::Ordinary),
            Some(d) if d.is_released || state.recalled.contains(&directory) => Err(Detour::Wait),
            Some(_) if !self.is_valid() || state.journal.is_backlogged() => Err(Detour::Wait),
            Some(_) => Ok(()),
        }
    }

    /// Returns `Ordinary` once the cluster has everything that the operation depends on.
    fn prepare_ordinary(&mut self, Waiter { ticket, op, after, has_retried }: &mut Waiter) -> Local {
        let rules = *self.client.env.rules();
        let is_ready = match &*op {
            ClientOp::Meta { op, want } => self.prepare_call(*ticket, op, *want, after),
            ClientOp::Remove { op, .. } => self.prepare_call(*ticket, op, LeaseKind::None, after),
            ClientOp::Write { ino, .. }
            | ClientOp::WriteDurably { ino, .. }
            | ClientOp::WritePage { ino, .. }
            | ClientOp::Append { ino, .. }
            | ClientOp::CompareWrite { ino, .. }
            | ClientOp::Zero { ino, .. }
            | ClientOp::Truncate { ino, .. } => self.hand_to_ordinary(*ticket, *ino, Cover::Name),
            ClientOp::Read { ino, .. }
            | ClientOp::Extents { ino, .. }
            | ClientOp::FirstExtents { ino, .. }
            | ClientOp::Close { ino } => self.ensure_stored(*ino),
            ClientOp::WriteOut { ino } if self.state.files.has_content(*ino) => self.ensure_stored(*ino),
            ClientOp::Lock(call) => self.ensure_stored(call.ino),
            ClientOp::Unwait { ticket } => self.state.waiters.iter().all(|waiter| waiter.ticket != *ticket),
            ClientOp::Flush { ino: Some(ino) } | ClientOp::FlushAcknowledged { ino } => {
                !rules.flushes_commit_changes || self.ensure_stored(*ino) & self.ensure_all_committed(after)
            }
            ClientOp::Flush { ino: None } | ClientOp::SyncAll => {
                !rules.flushes_commit_changes || self.ensure_all_written(after)
            }
            ClientOp::Detach => {
                let state = &mut *self.state;
                state.recalled.extend(state.tree.directories.keys());
                self.finish_replay() && self.ensure_all_written(after) && self.state.tree.directories.is_empty()
            }
            _ => true,
        };
        if !is_ready {
            return Err(Detour::Wait);
        }
        match self.check_stalls(op, has_retried) {
            Err(Detour::Ordinary) => {}
            result => return result,
        }
        let flushed = match *op {
            ClientOp::Flush { ino } => ino,
            ClientOp::FlushAcknowledged { ino } => Some(ino),
            ClientOp::SyncAll => None,
            ClientOp::Detach if !self.state.reports.ensure_confirmed() => return Err(Detour::Wait),
            _ => return Err(Detour::Ordinary),
        };
        let error = self.state.losses.take_for_flush(flushed).ok_or(Detour::Ordinary)?;
        Ok(Err(self.take_loss_error(flushed, error)))
    }
    /// Returns the error for a loss. That of the file's write path is taken with it, so that the loss is reported once.
    fn take_loss_error(&mut self, ino: Option<InodeId>, error: ClientError) -> ClientError {
        let own = ino.and_then(|ino| self.client.with_file(ino, |file| file.take_flush_error()));
        own.flatten().unwrap_or(error)
    }

    /// Returns `Ordinary` once no content that waits for space can hold the operation up, or be misplaced by it.
    fn check_stalls(&mut self, op: &ClientOp, has_retried: &mut bool) -> Local {
        let retries = !std::mem::replace(has_retried, true);
        match op {
            ClientOp::Write { ino, .. }
            | ClientOp::WriteDurably { ino, .. }
            | ClientOp::WritePage { ino, .. }
            | ClientOp::Append { ino, .. }
            | ClientOp::CompareWrite { ino, .. }
            | ClientOp::Zero { ino, .. }
            | ClientOp::Truncate { ino, .. } => self.prepare_change(*ino),
            ClientOp::Read { ino, offset, length } => self.read_parked(*ino, *offset, *length),
            ClientOp::Extents { ino, .. } | ClientOp::FirstExtents { ino, .. } | ClientOp::WriteOut { ino } => {
                self.await_write_out(*ino)
            }
            ClientOp::Flush { ino: Some(ino) } | ClientOp::FlushAcknowledged { ino } => {
                if retries {
                    self.retry_write_out(*ino);
                }
                self.await_write_out(*ino)
            }
            ClientOp::SyncAll => {
                if retries {
                    self.retry_all_write_outs();
                }
                let result = self.await_retries();
                if matches!(result, Err(Detour::Ordinary)) {
                    // The flush also waits for the write-outs that have begun after it.
                    self.stop_keeping_all();
                }
                result
            }
            // This precedes the end of the client, so it waits until the servers are back.
            ClientOp::Flush { ino: None } if self.state.write_outs.has_stalled() => Err(Detour::Wait),
            ClientOp::Detach => {
                self.stop_keeping_all();
                self.await_retries()
            }
            ClientOp::Meta { op, .. } | ClientOp::Remove { op, .. } => {
                if self.state.write_outs.is_moved_by(op) {
                    return Ok(Err(NO_SPACE));
                }
                for ino in op.named_inodes().into_iter().filter(|_| op.is_write()) {
                    self.outlast_logged_content(ino)?;
                }
                let removes = match op {
                    MetaOp::Rename { mode, .. } => mode.replaces(),
                    op => matches!(op, MetaOp::Unlink { .. }),
                };
                if let Some((parent, name)) = op.reassigned_entry().filter(|_| removes) {
                    self.state.write_outs.forget_name(parent, name);
                }
                Err(Detour::Ordinary)
            }
            _ => Err(Detour::Ordinary),
        }
    }

    fn prepare_call(&mut self, ticket: u64, op: &MetaOp, want: LeaseKind, after: &mut Option<u64>) -> bool {
        let cover = match op {
            MetaOp::Setattr { .. } => Some(Cover::Name),
            _ if op.is_write() => Some(Cover::None),
            _ => (want >= LeaseKind::Write).then_some(Cover::Name),
        };
        let inodes = match op {
            // The other changes in the directory do not affect the reply.
            MetaOp::Lookup { parent, name } if self.state.tree.readable(*parent).is_some() => {
                self.state.tree.find(*parent, name).map(|(ino, _)| ino).into_iter().collect()
            }
            MetaOp::Parent { ino } if self.state.tree.readable(*ino).is_some() => {
                self.state.tree.nodes.get(ino).map(|node| node.parent).into_iter().collect()
            }
            MetaOp::Space { ino } => vec![*ino],
            _ => op.named_inodes(),
        };
        let mut is_ready = true;
        for ino in inodes {
            is_ready &= match cover {
                Some(cover) => self.hand_to_ordinary(ticket, ino, cover),
                None => self.ensure_stored(ino),
            };
        }
        match op {
            _ if !op.is_write() || !self.client.env.rules().ordinary_changes_wait => is_ready,
            // As when close writes out, a rename must not replace a file with one whose content is only in memory.
            MetaOp::Rename { .. } => is_ready & self.ensure_all_written(after),
            _ => is_ready & self.ensure_all_committed(after),
        }
    }

    /// Leaves all but `cover` of an inode to the ordinary path, and returns true once that has its changes. The leader
    /// recalls a directory itself.
    fn hand_to_ordinary(&mut self, ticket: u64, ino: InodeId, cover: Cover) -> bool {
        if !self.state.tree.directories.contains_key(&ino) {
            self.state.tree.nodes.entry(ino).and_modify(|node| node.cover = node.cover.min(cover));
        }
        let is_ready = self.ensure_stored(ino);
        if is_ready {
            self.note_ordinary_change(ticket, ino);
        }
        is_ready
    }
    /// Returns true once the inode's changes are committed, and its content is stored or under a file lease.
    fn ensure_stored(&mut self, ino: InodeId) -> bool {
        self.force_content(ino);
        let batch = self.state.tree.nodes.get(&ino).map_or(0, |node| node.batch);
        self.state.journal.ensure_committed(batch) && !self.state.files.contains(ino)
    }
    fn ensure_all_committed(&mut self, after: &mut Option<u64>) -> bool {
        let number = *after.get_or_insert_with(|| self.state.journal.newest());
        self.state.journal.ensure_committed(number)
    }
    /// Like [`Self::ensure_all_committed`], and the chunk servers have acknowledged the content of the new files.
    fn ensure_all_written(&mut self, after: &mut Option<u64>) -> bool {
        if after.is_none() {
            self.force_all_content();
        }
        self.ensure_all_committed(after) && after.is_some_and(|number| self.state.files.is_written_upto(number))
    }
}
