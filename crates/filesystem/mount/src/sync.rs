//! close, fsync and syncfs, and which of them reports a failed buffered write.
//!
//! The client reports a loss once, to whichever operation comes first. That may be a `sync` or a child closing an
//! inherited descriptor, neither of which informs the writer. The loss is therefore recorded here for every open handle
//! of the file.

use crate::errors;
use crate::pending::Continuation;
use crate::system::{FileSystem, Shell};
use client::{ClientAnswer, ClientError, ClientOp};
use fuse::reply::Reply;
use std::collections::BTreeMap;
use types::InodeId;

/// An open file description.
#[derive(Clone, Copy, Debug)]
struct Handle {
    writable: bool,
    /// Reported by every close, and cleared by the fsync that reports it.
    loss: Option<ClientError>,
}

/// Lost writes that have yet to be reported.
#[derive(Debug, Default)]
pub(crate) struct WriteErrors {
    handles: BTreeMap<(InodeId, u64), Handle>,
    /// Losses that no fsync has reported yet. An fsync through a handle opened later reports them too.
    files: BTreeMap<InodeId, ClientError>,
    /// The loss that the next syncfs reports.
    any: Option<ClientError>,
    /// Losses not reported to any application, which are logged at unmount.
    unreported: BTreeMap<InodeId, ClientError>,
}

impl WriteErrors {
    pub fn opened(&mut self, ino: InodeId, fh: u64, writable: bool) {
        self.handles.insert((ino, fh), Handle { writable, loss: None });
    }
    pub fn released(&mut self, ino: InodeId, fh: u64) {
        self.handles.remove(&(ino, fh));
    }
    /// Clears the losses of a file that was deleted or truncated to zero, since they do not affect later opens.
    pub fn discarded(&mut self, ino: InodeId) {
        self.files.remove(&ino);
        self.unreported.remove(&ino);
    }
    fn is_writable(&self, ino: InodeId, fh: u64) -> bool {
        self.handles.get(&(ino, fh)).is_some_and(|h| h.writable)
    }
    fn record(&mut self, ino: InodeId, e: ClientError) {
        self.handles.range_mut((ino, 0)..=(ino, u64::MAX)).for_each(|(_, h)| h.loss = Some(e));
        self.files.insert(ino, e);
        self.unreported.insert(ino, e);
        self.any = Some(e);
    }
    fn for_close(&mut self, ino: InodeId, fh: u64) -> Option<ClientError> {
        let loss = self.handles.get(&(ino, fh))?.loss?;
        self.unreported.remove(&ino);
        Some(loss)
    }
    fn for_fsync(&mut self, ino: InodeId, fh: u64) -> Option<ClientError> {
        self.unreported.remove(&ino);
        let own = self.handles.get_mut(&(ino, fh)).and_then(|h| h.loss.take());
        own.or(self.files.remove(&ino))
    }
}

/// The call that waits for a write-out or a flush.
#[derive(Clone, Debug)]
pub(crate) enum SyncCall {
    Close {
        ino: InodeId,
        fh: u64,
    },
    Fsync {
        ino: InodeId,
        fh: u64,
    },
    /// A write with O_SYNC or O_DSYNC. `then` builds its reply after the flush.
    Write {
        ino: InodeId,
        fh: u64,
        then: Box<Continuation>,
    },
    /// The fsync of a directory with metadata write-back. It continues as `Everything`.
    Directory {
        ino: InodeId,
    },
    /// Stands in for syncfs, which not every kernel forwards. It reports only the losses that it finds itself.
    Everything,
    SyncFs,
    /// A write-out that no application waits for.
    Background {
        ino: InodeId,
    },
}

impl SyncCall {
    fn file(&self) -> Option<InodeId> {
        match *self {
            SyncCall::Close { ino, .. }
            | SyncCall::Fsync { ino, .. }
            | SyncCall::Write { ino, .. }
            | SyncCall::Directory { ino }
            | SyncCall::Background { ino } => Some(ino),
            SyncCall::Everything | SyncCall::SyncFs => None,
        }
    }
}

impl FileSystem {
    /// Returns a loss of buffered writes that has not been reported to any application.
    pub fn unreported_loss(&self) -> Option<ClientError> {
        self.write_errors.unreported.values().next().copied()
    }
    pub(crate) fn sync(&mut self, unique: u64, call: SyncCall, sh: &mut impl Shell) {
        let op = match call {
            SyncCall::Close { ino, fh } if !self.write_errors.is_writable(ino, fh) => {
                return sh.reply(unique, Reply::empty());
            }
            SyncCall::Close { ino, .. } | SyncCall::Background { ino } => ClientOp::WriteOut { ino },
            SyncCall::Fsync { ino, .. } | SyncCall::Write { ino, .. } | SyncCall::Directory { ino } => {
                ClientOp::Flush { ino: Some(ino) }
            }
            SyncCall::Everything | SyncCall::SyncFs => ClientOp::SyncAll,
        };
        self.submit(sh, unique, op, Continuation::Synced(call));
    }
    pub(crate) fn complete_sync(
        &mut self,
        unique: u64,
        call: SyncCall,
        answer: Result<ClientAnswer, ClientError>,
        sh: &mut impl Shell,
    ) {
        let errors = &mut self.write_errors;
        let found = match &answer {
            Ok(ClientAnswer::Synced(losses)) => losses.first().map(|(_, e)| *e),
            answer => answer.as_ref().err().copied(),
        };
        match (answer, call.file()) {
            (Ok(ClientAnswer::Synced(losses)), _) => losses.into_iter().for_each(|(ino, e)| errors.record(ino, e)),
            (Ok(_), _) => {}
            (Err(e), Some(ino)) => errors.record(ino, e),
            (Err(e), None) => errors.any = Some(e),
        }
        // An abandoned request must leave the loss for the next one to report.
        let loss = match call {
            _ if unique == 0 => None,
            SyncCall::Close { ino, fh } => errors.for_close(ino, fh),
            SyncCall::Fsync { ino, fh } | SyncCall::Write { ino, fh, .. } => errors.for_fsync(ino, fh),
            SyncCall::Directory { ino } => errors.for_fsync(ino, 0),
            SyncCall::Everything => found,
            SyncCall::SyncFs => errors.any.take(),
            SyncCall::Background { .. } => None,
        };
        match call {
            SyncCall::Write { ino, then, .. } => {
                // Go through `finished`, which defers the reply to a write while the cluster is unreachable.
                let flush = ClientOp::Flush { ino: Some(ino) };
                let ticket = self.pending.begin(self.now, unique, &flush, *then, sh.cache_generation(), None);
                self.finished(self.now, ticket, loss.map_or(Ok(ClientAnswer::Done), Err), sh);
            }
            _ if unique == 0 => {}
            SyncCall::Directory { .. } if loss.is_none() => self.sync(unique, SyncCall::Everything, sh),
            _ => sh.reply(unique, loss.map_or_else(Reply::empty, |e| Reply::error(errors::of_lost_write(e)))),
        }
    }
}
