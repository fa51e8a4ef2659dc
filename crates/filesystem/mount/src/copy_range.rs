//! copy_file_range(2). The data passes through this host's client but not through the application.

use crate::errors;
use crate::pending::Continuation;
use crate::privileges::is_unprivileged;
use crate::system::{Cache, FileSystem, Shell};
use bytes::Bytes;
use client::{ClientError, ClientOp};
use fuse::Errno;
use fuse::reply::Reply;
use fuse::request::{CopyRange, Request};
use types::InodeId;

/// Bytes per read.
const READ_SIZE: u64 = 1 << 20;
/// Maximum bytes copied per request. The application repeats the call for the rest.
const MAX_BYTES_PER_REQUEST: u64 = 64 << 20;

/// State of a copy in progress.
#[derive(Clone, Debug)]
pub(crate) struct RangeCopy {
    from: InodeId,
    offset_in: u64,
    to: InodeId,
    offset_out: u64,
    left: u64,
    done: u64,
    wide: bool,
}

impl RangeCopy {
    /// Returns the next read, or `None` if the copy is complete.
    fn next(&self) -> Option<(ClientOp, Continuation)> {
        let op = ClientOp::Read { ino: self.from, offset: self.offset_in, length: self.left.min(READ_SIZE) as u32 };
        (self.left > 0).then(|| (op, Continuation::CopyRead(Box::new(self.clone()))))
    }
}

impl FileSystem {
    pub(crate) fn copy_range(&mut self, r: &Request<'_>, c: CopyRange, sh: &mut impl Shell) {
        if c.flags != 0 {
            return sh.reply(r.unique, Reply::error(Errno::INVAL));
        }
        let copying = RangeCopy {
            from: InodeId(r.nodeid),
            offset_in: c.offset_in,
            to: InodeId(c.node_out),
            offset_out: c.offset_out,
            left: c.len.min(MAX_BYTES_PER_REQUEST),
            done: 0,
            wide: c.wide,
        };
        let to = copying.to;
        match copying.next() {
            Some((op, then)) => self.submit_clearing_privileges(r.unique, to, is_unprivileged(r), op, then, sh),
            None => reply_copied(r.unique, &copying, sh),
        }
    }
    fn copy_read(&mut self, unique: u64, c: RangeCopy, sh: &mut impl Shell) {
        match c.next() {
            Some((op, then)) => self.submit(sh, unique, op, then),
            None => reply_copied(unique, &c, sh),
        }
    }
    pub(crate) fn copy_write(&mut self, unique: u64, c: RangeCopy, data: Bytes, sh: &mut impl Shell) {
        if data.is_empty() {
            return reply_copied(unique, &c, sh);
        }
        let n = data.len() as u32;
        let buffered = self.settings.cache != Cache::None;
        let op = ClientOp::Write { ino: c.to, offset: c.offset_out, data, buffered };
        self.submit(sh, unique, op, Continuation::CopyWritten(Box::new(c), n));
    }
    pub(crate) fn continue_copy(&mut self, unique: u64, mut c: RangeCopy, n: u32, sh: &mut impl Shell) {
        let n = u64::from(n);
        c.offset_in += n;
        c.offset_out += n;
        c.left = c.left.saturating_sub(n);
        c.done += n;
        self.copy_read(unique, c, sh);
    }
    /// Reports a partial copy as a success. The application sees the error when it retries the rest.
    pub(crate) fn copy_failed(&mut self, unique: u64, c: &RangeCopy, e: ClientError, sh: &mut impl Shell) {
        if c.done > 0 { reply_copied(unique, c, sh) } else { sh.reply(unique, Reply::error(errors::of(e))) }
    }
}

fn reply_copied(unique: u64, c: &RangeCopy, sh: &mut impl Shell) {
    let reply = if c.wide { Reply::copied(c.done) } else { Reply::written(c.done as u32) };
    sh.reply(unique, reply);
}
