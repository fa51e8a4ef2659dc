//! The immutable and append-only flags. The kernel does not enforce them on FUSE: the metadata cluster and the client do, and
//! the mount adds the check that open(2) makes.

use crate::pending::Continuation;
use crate::system::{FileSystem, Shell};
use fuse::Errno;
use fuse::chattr::{FlagRequest, Flags, Format};
use fuse::flags::file::{ACCESS, APPEND, READ_ONLY};
use fuse::reply::Reply;
use types::InodeId;
use wire::details::InodeFlags;
use wire::names::MetaOp;

/// Returns true if the file's flags allow an open with these flags of open(2).
pub(crate) fn may_open(ino: InodeId, flags: u32, sh: &impl Shell) -> bool {
    flags & ACCESS == READ_ONLY || sh.details(ino).flags.allows_change(flags & APPEND != 0)
}

pub(crate) fn reply_flags(unique: u64, ino: InodeId, format: Format, sh: &mut impl Shell) {
    let InodeFlags { immutable, append_only } = sh.details(ino).flags;
    sh.reply(unique, Reply::ioctl(0, &format.encode(Flags { immutable, append_only })));
}

impl FileSystem {
    pub(crate) fn ioctl(&mut self, unique: u64, ino: InodeId, cmd: u32, input: &[u8], sh: &mut impl Shell) {
        match FlagRequest::parse(cmd, input) {
            Ok(FlagRequest::Get(format)) if self.cached_attributes(ino, sh).is_some() => {
                reply_flags(unique, ino, format, sh)
            }
            Ok(FlagRequest::Get(format)) => {
                self.submit_meta(sh, unique, MetaOp::Getattr { ino }, Continuation::Flags(format))
            }
            Ok(FlagRequest::Set(_)) if !sh.checks_flag_changes() => sh.reply(unique, Reply::error(Errno::OPNOTSUPP)),
            Ok(FlagRequest::Set(Flags { immutable, append_only })) => {
                let op = MetaOp::SetFlags { ino, flags: InodeFlags { immutable, append_only } };
                self.submit_meta(sh, unique, op, Continuation::FlagsSet);
            }
            Err(e) => sh.reply(unique, Reply::error(e)),
        }
    }
}
