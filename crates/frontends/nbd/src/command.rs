//! Decodes a request of the transmission phase, and translates it into a request to the backend.

use crate::export::Export;
use crate::protocol::{Fields, REQUEST_MAGIC, cmd, cmd_flag, errno};
use block::{Access, Error, Request, TRANSFER_MAX};
use bytes::Bytes;
use std::borrow::Cow;

/// A request's header.
#[derive(Clone, Copy)]
pub struct Command {
    pub kind: u16,
    pub flags: u16,
    pub cookie: u64,
    pub offset: u64,
    pub length: u32,
}

/// The content of an error reply.
pub struct Failure {
    pub errno: u32,
    pub text: Cow<'static, str>,
}

impl Command {
    pub const SIZE: usize = 28;

    /// Returns the header at the start of `bytes` once it is complete. An error ends the session.
    pub fn decode(bytes: &[u8], export: &Export) -> Result<Option<Command>, String> {
        let read = |mut f: Fields<'_>| {
            let magic = f.u32()?;
            Some((
                magic,
                Command { flags: f.u16()?, kind: f.u16()?, cookie: f.u64()?, offset: f.u64()?, length: f.u32()? },
            ))
        };
        let Some((magic, command)) = read(Fields(bytes)) else { return Ok(None) };
        if magic != REQUEST_MAGIC {
            return Err(format!("a request has the wrong magic number {magic:#010x}"));
        }
        // With structured replies, the protocol lets a client try a larger read.
        let is_limited = command.kind == cmd::WRITE || (command.kind == cmd::READ && !export.structured_replies);
        if is_limited && command.length > TRANSFER_MAX {
            return Err(format!("a {} of {} bytes exceeds the limit of 32 MiB", command.name(), command.length));
        }
        Ok(Some(command))
    }

    pub fn name(&self) -> &'static str {
        match self.kind {
            cmd::READ => "read",
            cmd::WRITE => "write",
            cmd::FLUSH => "flush",
            cmd::TRIM => "trim",
            cmd::WRITE_ZEROES => "write zeroes",
            cmd::BLOCK_STATUS => "block status",
            _ => "request",
        }
    }

    pub fn has(&self, flag: u16) -> bool {
        self.flags & flag != 0
    }

    /// Returns the request for the backend, or `None` if the command succeeds without one. The backend checks the range,
    /// because the device may have grown.
    pub fn translate(&self, export: &Export, data: Bytes) -> Result<Option<Request>, Failure> {
        let refuse = |errno, text: &'static str| Err(Failure { errno, text: text.into() });
        let valid_flags = match self.kind {
            cmd::READ if export.structured_replies => cmd_flag::DF,
            cmd::READ | cmd::WRITE | cmd::FLUSH | cmd::TRIM | cmd::CACHE => 0,
            cmd::WRITE_ZEROES => cmd_flag::NO_HOLE | cmd_flag::FAST_ZERO,
            cmd::BLOCK_STATUS => cmd_flag::REQ_ONE,
            _ => return refuse(errno::EINVAL, "unknown command"),
        };
        if self.has(!(valid_flags | cmd_flag::FUA)) {
            return refuse(errno::EINVAL, "a flag is not valid for this command");
        }
        if matches!(self.kind, cmd::WRITE | cmd::TRIM | cmd::WRITE_ZEROES) && export.info.access == Access::ReadOnly {
            return Err(self.failure(&Error::ReadOnly));
        }
        let (offset, length, fua) = (self.offset, u64::from(self.length), self.has(cmd_flag::FUA));
        Ok(Some(match self.kind {
            cmd::FLUSH => Request::Flush,
            cmd::BLOCK_STATUS if export.contexts.is_empty() => {
                return refuse(errno::EINVAL, "no metadata context was selected for this export");
            }
            cmd::BLOCK_STATUS => Request::Extents { offset, length },
            _ if length == 0 => return Ok(None),
            cmd::READ if self.length > TRANSFER_MAX => {
                return refuse(errno::EOVERFLOW, "a read may transfer at most 32 MiB");
            }
            cmd::READ => Request::Read { offset, length: self.length },
            cmd::WRITE => Request::Write { offset, data, fua },
            cmd::WRITE_ZEROES if self.has(cmd_flag::NO_HOLE) => {
                if self.has(cmd_flag::FAST_ZERO) && !export.info.fast_zero {
                    return refuse(errno::ENOTSUP, "zeroing without a hole is no faster than writing");
                }
                Request::WriteZeroes { offset, length, fua }
            }
            cmd::TRIM | cmd::WRITE_ZEROES => Request::Discard { offset, length, fua },
            // What remains is the cache command. It is a hint, and a backend has no way to prefetch.
            _ if offset.saturating_add(length) > export.info.size => return Err(self.failure(&Error::OutOfRange)),
            _ => return Ok(None),
        }))
    }

    /// Translates the backend's error.
    pub fn failure(&self, error: &Error) -> Failure {
        let errno = match error {
            Error::OutOfRange if matches!(self.kind, cmd::WRITE | cmd::WRITE_ZEROES) => errno::ENOSPC,
            Error::OutOfRange | Error::Invalid(_) => errno::EINVAL,
            Error::ReadOnly | Error::Owned(_) => errno::EPERM,
            Error::NoSpace => errno::ENOSPC,
            Error::NotFound | Error::Fenced(_) | Error::Io(_) => errno::EIO,
        };
        Failure { errno, text: error.to_string().into() }
    }
}
