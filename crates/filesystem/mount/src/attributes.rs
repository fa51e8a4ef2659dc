//! Requests for attributes, extended attributes and free space.

use crate::case_search;
use crate::pending::Continuation;
use crate::privileges::{CAPABILITY, Deferred, has_set_id, is_unprivileged};
use crate::system::{After, FileSystem, Shell};
use client::{ClientOp, FileView};
use fuse::Errno;
use fuse::notify::Notice;
use fuse::reply::{Attr, Entry, Reply};
use fuse::request::{Op, Request, SetTime, Time};
use std::time::Duration;
use types::{InodeId, Nanos};
use wire::LeaseKind;
use wire::names::{self, FileKind, MetaOp, XattrMode};

/// Preferred I/O size reported to applications (`st_blksize`).
const BLOCK_SIZE: u32 = 64 << 10;

/// The granularity of timestamps on local file systems with the coarsest clock tick.
const CTIME_GRANULARITY: Nanos = Nanos::from_millis(10);

const XATTR_CREATE: u32 = 1;
const XATTR_REPLACE: u32 = 2;

/// Returns the file type bits of `st_mode`.
pub(crate) fn kind_bits(kind: FileKind) -> u32 {
    match kind {
        FileKind::File => 0o100_000,
        FileKind::Dir => 0o040_000,
        FileKind::Symlink => 0o120_000,
        FileKind::Fifo => 0o010_000,
        FileKind::CharDev => 0o020_000,
        FileKind::BlockDev => 0o060_000,
        FileKind::Socket => 0o140_000,
    }
}

/// Converts nanoseconds since the Unix epoch to a FUSE timestamp.
fn time(ns: i64) -> Time {
    const SECOND: i64 = 1_000_000_000;
    Time { secs: ns.div_euclid(SECOND), nanos: ns.rem_euclid(SECOND) as u32 }
}
/// Converts a FUSE timestamp to nanoseconds since the Unix epoch, saturating in the year 2262.
fn nanoseconds(t: Time) -> i64 {
    t.secs.saturating_mul(1_000_000_000).saturating_add(i64::from(t.nanos))
}
fn set_time(t: SetTime) -> names::SetTime {
    match t {
        SetTime::Now => names::SetTime::Now,
        SetTime::To(t) => names::SetTime::At(nanoseconds(t)),
    }
}

/// Converts attributes to their FUSE form. `view`, if present, is more recent and takes precedence.
pub(crate) fn to_fuse(a: &names::Attr, view: Option<FileView>, allocated: Option<u64>) -> Attr {
    let mut a = a.clone();
    view.inspect(|v| v.correct(&mut a));
    Attr {
        ino: a.ino.0,
        size: a.size,
        // Archivers do not read a file without blocks, which may yet have inline or buffered data.
        blocks: allocated.map_or(a.size, |bytes| bytes.max(types::BLOCK.into()).min(a.size)).div_ceil(512),
        atime: time(a.atime),
        mtime: time(a.mtime),
        ctime: time(a.ctime),
        btime: time(a.btime),
        mode: kind_bits(a.kind) | u32::from(a.mode),
        nlink: a.nlink,
        uid: a.uid,
        gid: a.gid,
        rdev: a.rdev as u32,
        blksize: BLOCK_SIZE,
    }
}

impl FileSystem {
    /// Converts attributes to their FUSE form, with what this host knows beyond them.
    pub(crate) fn fuse_attr(&self, attr: &names::Attr, sh: &impl Shell) -> Attr {
        to_fuse(attr, self.visible_view(attr.ino, sh), self.allocated_bytes(attr, sh))
    }
    /// Replies to GETATTR or SETATTR, or to STATX.
    pub(crate) fn reply_attr(&mut self, unique: u64, attr: &names::Attr, is_statx: bool, sh: &mut impl Shell) {
        let is_acl_outdated = self.acls.is_outdated_by(attr, sh.details(attr.ino).has_acl);
        let valid = if is_acl_outdated { Duration::ZERO } else { self.attr_valid(attr, sh) };
        let reply = if is_statx { Reply::statx } else { Reply::attr };
        sh.reply(unique, reply(&self.fuse_attr(attr, sh), valid));
        if is_acl_outdated {
            sh.notify(
                Notice::InvalInode { node: self.settings.swap_root(attr.ino.0), offset: -1, len: 0 },
                After::Nothing,
            );
        }
    }
    /// Builds a FUSE entry from `attr`. If the kernel receives it under a name in `parent`, the caller must pass it to
    /// [`Self::note_entry`].
    pub(crate) fn entry(&self, parent: Option<InodeId>, attr: &names::Attr, sh: &impl Shell) -> Entry {
        // Attributes are withheld too: an invalidation misses an inode that the kernel is still creating from this reply.
        let quiet =
            !parent.is_some_and(|p| self.dentries.is_contended(p, self.now) || self.directory_nodes.has_alias(p));
        let cacheable = quiet && sh.can_expire_entries();
        Entry {
            nodeid: self.settings.swap_root(attr.ino.0),
            generation: u64::from(attr.generation),
            attr: self.fuse_attr(attr, sh),
            entry_valid: if cacheable { self.cache_timeout(attr.ino, sh) } else { Duration::ZERO },
            attr_valid: if quiet { self.attr_valid(attr, sh) } else { Duration::ZERO },
        }
    }
    /// Records that the kernel received `entry` under this name.
    pub(crate) fn note_entry(&mut self, parent: InodeId, name: &[u8], entry: &Entry) {
        let ino = InodeId(entry.attr.ino);
        self.recent.insert(parent, name, ino);
        if !entry.entry_valid.is_zero() {
            self.dentries.insert(self.now, (parent, name.to_vec()), ino);
        }
    }
    /// Returns how long the kernel may cache `attr`. Attributes with set-user-ID or set-group-ID are never cached,
    /// because the reply to the write that clears those bits cannot report the change. Nor are those with an outdated
    /// number of blocks, so that stat(2) asks for them.
    pub(crate) fn attr_valid(&self, attr: &names::Attr, sh: &impl Shell) -> Duration {
        if has_set_id(attr) || self.needs_count(attr, sh) { Duration::ZERO } else { self.cache_timeout(attr.ino, sh) }
    }
    /// Records attributes returned by the cluster, regardless of which request fetched them.
    pub(crate) fn note_attributes(&mut self, attr: &names::Attr) {
        if attr.ino == self.settings.root() {
            self.last_known.root = Some(attr.clone());
        } else if let Some(f) = self.open.get_mut(&attr.ino) {
            f.mtime.known = attr.mtime;
            if has_set_id(attr) {
                f.unprivileged.mode = None;
            }
        }
    }

    pub(crate) fn attribute_request(&mut self, r: &Request<'_>, sh: &mut impl Shell) {
        let ino = InodeId(r.nodeid);
        if let Some(last) = self.removed_directory(ino) {
            match r.op {
                Op::GetAttr { .. } => return sh.reply(r.unique, Reply::attr(last, Duration::ZERO)),
                Op::Statx { .. } => return sh.reply(r.unique, Reply::statx(last, Duration::ZERO)),
                _ => {}
            }
        }
        match r.op {
            // The kernel names a handle if it needs the size for a read or a seek, but not for fstat(2).
            Op::GetAttr { fh: Some(_) } => self.get_attributes(r.unique, ino, false, sh),
            Op::GetAttr { .. } | Op::Statx { .. } => {
                let is_statx = matches!(r.op, Op::Statx { .. });
                match self.cached_attributes(ino, sh) {
                    Some(attr) => self.reply_stat(r.unique, &attr, is_statx, sh),
                    None => self.submit_meta(sh, r.unique, MetaOp::Getattr { ino }, Continuation::Stat { is_statx }),
                }
            }
            Op::StatFs => self.statfs_request(r, sh),
            Op::SetAttr(s) => {
                let set = names::SetAttr {
                    mode: s.mode.map(|m| (m & 0o7777) as u16),
                    uid: s.uid,
                    gid: s.gid,
                    atime: s.atime.map(set_time),
                    mtime: s.mtime.map(set_time),
                    clear_privileges: s.kill_suidgid,
                    size: None,
                };
                // The cluster does not know the caller's groups, and keeps a set-group-ID bit that depends on them.
                let clears_mode = s.kill_suidgid
                    && self.cached_attributes(ino, sh).is_none_or(|attr| has_set_id(&attr))
                    && is_unprivileged(r);
                match s.size {
                    None if clears_mode => {
                        let op = ClientOp::Meta { op: MetaOp::Setattr { ino, set }, want: LeaseKind::None };
                        self.clear_mode(r.unique, Deferred { ino, clears_mode, op, then: Continuation::AttrSet }, sh);
                    }
                    None => self.set_attributes(r.unique, ino, set, sh),
                    Some(size) => {
                        let then = match set == names::SetAttr::default() {
                            true => Continuation::Attr,
                            false => Continuation::AttrAfter(ino, Box::new(set)),
                        };
                        self.stop_idling(ino);
                        let op = ClientOp::Truncate { ino, size };
                        self.clear_mode(r.unique, Deferred { ino, clears_mode, op, then }, sh);
                        self.start_idling(ino);
                    }
                }
            }
            Op::SetXattr { name, value, flags, .. } => {
                let mode = match flags {
                    0 => XattrMode::Either,
                    XATTR_CREATE => XattrMode::Create,
                    XATTR_REPLACE => XattrMode::Replace,
                    _ => return sh.reply(r.unique, Reply::error(Errno::INVAL)),
                };
                if !is_supported_xattr(name) {
                    return sh.reply(r.unique, Reply::error(Errno::OPNOTSUPP));
                }
                if let Some(f) = self.open.get_mut(&ino).filter(|_| name == CAPABILITY) {
                    f.unprivileged.capabilities = None;
                }
                let op = MetaOp::Setxattr { ino, name: name.to_vec(), value: value.to_vec(), mode };
                self.submit_meta(sh, r.unique, op, Continuation::Done);
            }
            Op::GetXattr { name, size }
                if self.settings.is_smb_share
                    && let Some(name) = name.strip_prefix(case_search::ATTRIBUTE_PREFIX) =>
            {
                self.search_any_case(r.unique, ino, name, size, sh)
            }
            Op::GetXattr { name, .. } | Op::RemoveXattr { name } if !is_supported_xattr(name) => {
                sh.reply(r.unique, Reply::error(Errno::OPNOTSUPP));
            }
            Op::GetXattr { .. } if self.has_no_xattrs(ino, sh) => sh.reply(r.unique, Reply::error(Errno::NODATA)),
            Op::ListXattr { size } if self.has_no_xattrs(ino, sh) => sh.reply(r.unique, Reply::xattr(&[], size)),
            Op::GetXattr { name, size } => {
                self.submit_meta(
                    sh,
                    r.unique,
                    MetaOp::Getxattr { ino, name: name.to_vec() },
                    Continuation::Xattr { size },
                );
            }
            Op::ListXattr { size } => {
                self.submit_meta(sh, r.unique, MetaOp::Listxattr { ino }, Continuation::Xattrs { size })
            }
            Op::RemoveXattr { name } => {
                self.submit_meta(sh, r.unique, MetaOp::Removexattr { ino, name: name.to_vec() }, Continuation::Done);
            }
            _ => sh.reply(r.unique, Reply::error(Errno::NOSYS)),
        }
    }

    /// Replies to GETATTR or STATX without counting blocks.
    pub(crate) fn get_attributes(&mut self, unique: u64, ino: InodeId, is_statx: bool, sh: &mut impl Shell) {
        let then = if is_statx { Continuation::Statx } else { Continuation::Attr };
        match self.cached_attributes(ino, sh) {
            Some(attr) => self.reply_attr(unique, &attr, is_statx, sh),
            None => self.submit_meta(sh, unique, MetaOp::Getattr { ino }, then),
        }
    }

    /// Returns true if the inode is known to have no extended attributes.
    pub(crate) fn has_no_xattrs(&mut self, ino: InodeId, sh: &impl Shell) -> bool {
        !self.cache_timeout(ino, sh).is_zero() && self.metadata.for_generation(sh.cache_generation()).has_no_xattrs(ino)
    }

    /// Changes attributes other than the size.
    pub(crate) fn set_attributes(&mut self, unique: u64, ino: InodeId, set: names::SetAttr, sh: &mut impl Shell) {
        match self.unchanged_by(ino, &set, sh) {
            Some(attr) => self.reply_attr(unique, &attr, false, sh),
            None => self.submit_meta(sh, unique, MetaOp::Setattr { ino, set }, Continuation::AttrSet),
        }
    }
    /// Returns the attributes of an inode if a change would leave them as they are. Archivers set the owner and the mode of
    /// each new file, whether they differ or not. The ctime has to be as good as current.
    pub(crate) fn unchanged_by(&mut self, ino: InodeId, set: &names::SetAttr, sh: &impl Shell) -> Option<names::Attr> {
        self.changed_at.get(&ino).filter(|at| self.now.since(**at) < CTIME_GRANULARITY)?;
        self.cached_attributes(ino, sh).filter(|attr| {
            (set.atime, set.mtime, set.size) == (None, None, None)
                && !has_set_id(attr)
                && set.mode.is_none_or(|mode| mode == attr.mode)
                && set.uid.is_none_or(|uid| uid == attr.uid)
                && set.gid.is_none_or(|gid| gid == attr.gid)
        })
    }
}

/// Returns true if the extended attribute is in a supported namespace. Access control lists take [another path](crate::acls).
fn is_supported_xattr(name: &[u8]) -> bool {
    [&b"user."[..], b"trusted.", b"security."].iter().any(|p| name.starts_with(p) && name.len() > p.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_before_1970_have_positive_nanoseconds() {
        assert_eq!(time(-1), Time { secs: -1, nanos: 999_999_999 });
        for ns in [-1_500_000_000, -1, 0, 1, 1_700_000_000_123_456_789] {
            assert_eq!(nanoseconds(time(ns)), ns);
        }
        assert_eq!(nanoseconds(Time { secs: i64::MAX, nanos: 5 }), i64::MAX);
    }

    #[test]
    fn only_some_namespaces_are_plain_xattrs() {
        assert!(
            is_supported_xattr(b"user.x")
                && is_supported_xattr(b"security.capability")
                && is_supported_xattr(b"trusted.overlay.opaque")
        );
        assert!(
            !is_supported_xattr(b"system.posix_acl_access")
                && !is_supported_xattr(b"user.")
                && !is_supported_xattr(b"x")
        );
    }
}
