//! Operations that modify directory entries and inodes.

use super::acl::Acl;
use super::content::{ChunkInfo, Truncation};
use super::record::{Dirent, Inode, Namespace, entry, has_details, live};
use super::{LINK_MAX, NORM_MAX, ROOT, TARGET_MAX};
use crate::kv::Kv;
use crate::table::{self, Blob, COUNTER_END, system};
use types::{
    CHUNK_LOG2_MAX, CHUNK_LOG2_MIN, Encoding, INLINE_MAX, InodeId, Layout, LayoutChange, LayoutKind, LeaseEpoch,
    SessionId,
};
use wire::details::AclKind;
use wire::modes::SET_GID;
use wire::names::{FileKind, MetaError, MetaOp, MetaOutcome, NewInode, is_valid_name};

/// The result of an operation, including the effects that other modules must act on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Applied {
    /// The reply to the client.
    pub outcome: MetaOutcome,
    /// A regular file that was created without inline data.
    pub created: Option<InodeId>,
    /// A directory that was removed. Its inode is already deleted.
    pub removed: Option<InodeId>,
    /// An inode that lost its last link or its last orphan reference. Its record still exists, and the caller must keep
    /// it as an orphan or remove it.
    pub unlinked: Option<InodeId>,
    /// A file whose chunks must be removed from this chunk index on.
    pub truncated: Option<(InodeId, u32)>,
}

/// The context of an operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OpContext {
    /// The requesting session.
    pub session: SessionId,
    /// Time of the command, in nanoseconds since 1970.
    pub time: i64,
    /// The chunks of the target file.
    pub chunks: ChunkInfo,
}

impl Applied {
    pub(super) fn of(outcome: MetaOutcome) -> Applied {
        Applied { outcome, created: None, removed: None, unlinked: None, truncated: None }
    }
}

/// Returns an error if `layout` is invalid or not supported by this version.
pub fn layout_error(layout: &Layout) -> Option<MetaError> {
    if layout.kind != LayoutKind::Replicated || layout.stripe_width != 1 || layout.ec != [0; 3] || layout.flags != 0 {
        return Some(MetaError::Unsupported);
    }
    let valid = (CHUNK_LOG2_MIN..=CHUNK_LOG2_MAX).contains(&layout.chunk_log2)
        && layout.stripe_log2 == layout.chunk_log2
        && (1..=layout.norm).contains(&layout.min)
        && layout.norm <= NORM_MAX
        && layout.domain <= 4;
    (!valid).then_some(MetaError::Invalid)
}

/// Like [`layout_error`], but allows an encoding from its feature level on.
pub(super) fn layout_error_in<K: Kv>(kv: &K, layout: &Layout) -> Option<MetaError> {
    match layout.encoding().filter(|_| table::feature_level(kv) >= wire::stripes::ENCODING_LEVEL) {
        Some(_) if layout.chunk_log2 > Encoding::CHUNK_LOG2_MAX => Some(MetaError::Invalid),
        Some(_) => layout_error(&layout.with_encoding(None)),
        None => layout_error(layout),
    }
}

/// Checks that `name` is a valid directory entry name.
pub(super) fn check_name(name: &[u8]) -> Result<(), MetaError> {
    if is_valid_name(name) { Ok(()) } else { Err(MetaError::BadName) }
}

pub(super) fn dir<K: Kv>(kv: &K, ino: InodeId) -> Result<Inode, MetaError> {
    let inode = live(kv, ino).ok_or(MetaError::NotFound)?;
    if inode.kind == FileKind::Dir { Ok(inode) } else { Err(MetaError::NotDir) }
}

pub(super) fn find<K: Kv>(kv: &K, parent: InodeId, name: &[u8]) -> Result<(InodeId, Inode), MetaError> {
    check_name(name)?;
    // Entries exist only in directories, so the parent is read only to choose the error for a missing entry.
    let Some(e) = entry(kv, parent, name) else {
        dir(kv, parent)?;
        return Err(MetaError::NotFound);
    };
    Ok((e.ino, live(kv, e.ino).ok_or(MetaError::NotFound)?))
}

pub(super) struct InodeSpec<'a> {
    pub kind: FileKind,
    pub new: &'a NewInode,
    pub body: Option<Vec<u8>>,
    pub layout: Option<Layout>,
    pub rdev: u64,
    pub umask: u16,
    /// The inode number, if it was reserved. The inode then inherits no access control list.
    pub reserved: Option<InodeId>,
}

impl<'a> InodeSpec<'a> {
    pub fn of(kind: FileKind, new: &'a NewInode) -> InodeSpec<'a> {
        InodeSpec { kind, new, body: None, layout: None, rdev: 0, umask: 0, reserved: None }
    }
}

impl Namespace {
    /// Creates the root directory.
    pub fn create_root<K: Kv>(&mut self, kv: &mut K, layout: Layout, time: i64) {
        let root = Inode {
            kind: FileKind::Dir,
            mode: 0o755,
            uid: 0,
            gid: 0,
            nlink: 2,
            size: 0,
            rdev: 0,
            atime: time,
            mtime: time,
            ctime: time,
            btime: time,
            flags: 0,
            generation: 0,
            truncate_gen: 0,
            parent: ROOT,
            layout,
            inline_data: None,
            zero: None,
            min_lease_epoch: LeaseEpoch::NONE,
        };
        self.insert(kv, ROOT, &root);
    }

    /// Applies a modifying operation atomically.
    pub fn apply<K: Kv>(&mut self, kv: &mut K, op: &MetaOp, ctx: &OpContext) -> Result<Applied, MetaError> {
        let OpContext { session, time, chunks } = *ctx;
        let done = |()| Applied::of(MetaOutcome::Done);
        if !self.flags.allow(kv, op) {
            return Err(MetaError::NotPermitted);
        }
        self.check_boundaries(kv, op)?;
        self.check_quotas(kv, op)?;
        self.check_owner_quotas(kv, op)?;
        match op {
            MetaOp::Create { parent, name, new, body, layout, exclusive } => {
                self.create(kv, *parent, name, new, body.as_deref(), *layout, *exclusive, time)
            }
            MetaOp::Mkdir { parent, name, new } => {
                self.make(kv, *parent, name, InodeSpec::of(FileKind::Dir, new), time).map(|(_, o)| Applied::of(o))
            }
            MetaOp::Mknod { kind: FileKind::Dir, .. } => Err(MetaError::Invalid),
            MetaOp::Mknod { parent, name, new, kind, rdev } => {
                self.mknod(kv, (*parent, name), InodeSpec::of(*kind, new), *rdev, time)
            }
            MetaOp::MakeNode { parent, name, new, umask, kind, rdev } => {
                self.mknod(kv, (*parent, name), InodeSpec { umask: *umask, ..InodeSpec::of(*kind, new) }, *rdev, time)
            }
            MetaOp::Symlink { parent, name, new, target } => self.symlink(kv, (*parent, name), new, target, time),
            MetaOp::Tmpfile { parent, new, layout } => {
                self.tmpfile(kv, *parent, InodeSpec { layout: *layout, ..InodeSpec::of(FileKind::File, new) }, ctx)
            }
            MetaOp::MakeTmpfile { parent, new, umask } => {
                self.tmpfile(kv, *parent, InodeSpec { umask: *umask, ..InodeSpec::of(FileKind::File, new) }, ctx)
            }
            MetaOp::Link { ino, parent, name } => self.link(kv, *ino, (*parent, name), ctx),
            MetaOp::Unlink { parent, name, keep: _ } => self.unlink(kv, *parent, name, time),
            MetaOp::Forget { ino } => {
                let unlinked = self.release_orphan(kv, session, *ino).then_some(*ino);
                Ok(Applied { unlinked, ..done(()) })
            }
            MetaOp::Rmdir { parent, name } => self.rmdir(kv, *parent, name, time),
            MetaOp::Rename { parent, name, to_parent, to_name, mode, keep: _ } => {
                self.rename(kv, (*parent, name), (*to_parent, to_name), *mode, time)
            }
            MetaOp::Setattr { ino, set } => self.setattr(kv, *ino, set, time, chunks.end),
            MetaOp::Truncate { ino, size, epoch: _, end, zeroed } => {
                self.truncate(kv, *ino, Truncation { size: *size, end: *end, zeroed: *zeroed }, chunks, time)
            }
            MetaOp::SetBody { ino, body, mtime, epoch: _ } => {
                self.set_inline_data(kv, *ino, body, *mtime, chunks, time)
            }
            MetaOp::Unbody { ino, epoch: _ } => self.convert_to_chunks(kv, *ino, chunks),
            MetaOp::Setxattr { ino, name, value, mode } => match AclKind::of_xattr(name).filter(|_| has_details(kv)) {
                Some(kind) => self.set_acl(kv, *ino, (kind, value), false, time).map(|_| done(())),
                None => self.set_xattr(kv, *ino, name, value, *mode, time).map(done),
            },
            MetaOp::SetAcl { ino, kind, value, clear_set_gid } => {
                self.set_acl(kv, *ino, (*kind, value), *clear_set_gid, time)
            }
            MetaOp::SetFlags { ino, flags } => self.set_flags(kv, *ino, *flags, time),
            MetaOp::Removexattr { ino, name } => self.remove_xattr(kv, *ino, name, time).map(done),
            MetaOp::SetLayout { ino, change } => self.set_layout(kv, *ino, *change, chunks, time).map(done),
            MetaOp::SetTier { ino, tier } => self.set_tier(kv, *ino, *tier).map(done),
            MetaOp::SetEncoding { ino, encoding } => self.set_encoding(kv, *ino, *encoding).map(done),
            MetaOp::Lookup { .. }
            | MetaOp::Getattr { .. }
            | MetaOp::Parent { .. }
            | MetaOp::Readdir { .. }
            | MetaOp::ReadBody { .. }
            | MetaOp::Getxattr { .. }
            | MetaOp::Listxattr { .. }
            | MetaOp::Statfs
            | MetaOp::Space { .. }
            | MetaOp::SetQuota { .. }
            | MetaOp::SetOwnerQuota { .. }
            | MetaOp::OwnerQuotas { .. }
            | MetaOp::Attachment { .. }
            | MetaOp::ChangeAttachment { .. }
            | MetaOp::Snapshots(_)
            | MetaOp::ChangeSnapshots(_)
            | MetaOp::ReportSizes { .. }
            | MetaOp::Open { .. }
            | MetaOp::Info { .. }
            | MetaOp::Lock { .. }
            | MetaOp::Unlock { .. }
            | MetaOp::Unwait { .. }
            | MetaOp::Share(_)
            | MetaOp::TestLock { .. }
            | MetaOp::Waiting { .. }
            | MetaOp::Lockers { .. }
            | MetaOp::EndSession { .. }
            | MetaOp::NewCs { .. }
            | MetaOp::NewMds { .. }
            | MetaOp::RmMds { .. }
            | MetaOp::ReleaseCs { .. }
            | MetaOp::KeepCs { .. }
            | MetaOp::MaintainCs { .. }
            | MetaOp::ChangePassword { .. }
            | MetaOp::Revoke { .. }
            | MetaOp::Settings
            | MetaOp::Configure { .. } => Err(MetaError::Invalid),
        }
    }

    fn set_layout<K: Kv>(
        &mut self,
        kv: &mut K,
        ino: InodeId,
        change: LayoutChange,
        stored: ChunkInfo,
        time: i64,
    ) -> Result<(), MetaError> {
        let mut inode = live(kv, ino).ok_or(MetaError::NotFound)?;
        if !matches!(inode.kind, FileKind::File | FileKind::Dir) {
            return Err(MetaError::Invalid);
        }
        let layout = change.of(inode.layout);
        if let Some(e) = layout_error_in(kv, &layout) {
            return Err(e);
        }
        // The chunk size cannot change once the file has chunks.
        if stored.end > 0 && layout.chunk_log2 != inode.layout.chunk_log2 {
            return Err(MetaError::Invalid);
        }
        let before = inode.footprint();
        inode.layout = layout;
        inode.ctime = time;
        self.rewrite(kv, ino, before, &inode);
        Ok(())
    }

    fn set_tier<K: Kv>(&mut self, kv: &mut K, ino: InodeId, tier: u8) -> Result<(), MetaError> {
        let mut inode = live(kv, ino).ok_or(MetaError::NotFound)?;
        if !matches!(inode.kind, FileKind::File | FileKind::Dir) || tier >= types::TIERS {
            return Err(MetaError::Invalid);
        }
        let before = inode.footprint();
        inode.layout.tier = tier;
        self.rewrite(kv, ino, before, &inode);
        Ok(())
    }

    pub(crate) fn set_encoding<K: Kv>(
        &mut self,
        kv: &mut K,
        ino: InodeId,
        encoding: Option<Encoding>,
    ) -> Result<(), MetaError> {
        let mut inode = live(kv, ino).ok_or(MetaError::NotFound)?;
        let before = inode.footprint();
        inode.layout = inode.layout.with_encoding(encoding);
        if !matches!(inode.kind, FileKind::File | FileKind::Dir) || layout_error_in(kv, &inode.layout).is_some() {
            return Err(MetaError::Invalid);
        }
        self.rewrite(kv, ino, before, &inode);
        Ok(())
    }

    fn mknod<K: Kv>(
        &mut self,
        kv: &mut K,
        (parent, name): (InodeId, &[u8]),
        spec: InodeSpec<'_>,
        rdev: u64,
        time: i64,
    ) -> Result<Applied, MetaError> {
        let rdev = match spec.kind {
            FileKind::CharDev | FileKind::BlockDev => rdev,
            FileKind::File | FileKind::Dir | FileKind::Fifo | FileKind::Socket => 0,
            FileKind::Symlink => return Err(MetaError::Invalid),
        };
        self.make(kv, parent, name, InodeSpec { rdev, ..spec }, time).map(|(_, o)| Applied::of(o))
    }

    fn symlink<K: Kv>(
        &mut self,
        kv: &mut K,
        (parent, name): (InodeId, &[u8]),
        new: &NewInode,
        target: &[u8],
        time: i64,
    ) -> Result<Applied, MetaError> {
        if target.len() > TARGET_MAX {
            return Err(MetaError::TooLarge);
        }
        if target.is_empty() || target.contains(&0) {
            return Err(MetaError::Invalid);
        }
        let spec = InodeSpec { body: Some(target.to_vec()), ..InodeSpec::of(FileKind::Symlink, new) };
        self.make(kv, parent, name, spec, time).map(|(_, o)| Applied::of(o))
    }

    fn tmpfile<K: Kv>(
        &mut self,
        kv: &mut K,
        parent: InodeId,
        spec: InodeSpec<'_>,
        ctx: &OpContext,
    ) -> Result<Applied, MetaError> {
        if let Some(e) = spec.layout.and_then(|layout| layout_error_in(kv, &layout)) {
            return Err(e);
        }
        let (parent_dir, umask, exact) = (dir(kv, parent)?, spec.umask, spec.new.exact);
        let mut inode =
            Inode { nlink: 0, ..build_inode(spec, parent, &self.inheritance_source(&parent_dir), ctx.time) };
        let ino = self.insert_new(kv, &mut inode, umask, exact)?;
        self.add_orphan(kv, ctx.session, ino);
        Ok(Applied::of(inode.outcome(ino)))
    }

    #[expect(clippy::too_many_arguments, reason = "the arguments are the fields of one operation")]
    fn create<K: Kv>(
        &mut self,
        kv: &mut K,
        parent: InodeId,
        name: &[u8],
        new: &NewInode,
        body: Option<&[u8]>,
        layout: Option<Layout>,
        exclusive: bool,
        time: i64,
    ) -> Result<Applied, MetaError> {
        check_name(name)?;
        if !exclusive && let Some(e) = entry(kv, parent, name) {
            let inode = live(kv, e.ino).ok_or(MetaError::NotFound)?;
            return match inode.kind {
                FileKind::File => Ok(Applied::of(inode.outcome(e.ino))),
                FileKind::Dir => Err(MetaError::IsDir),
                _ => Err(MetaError::Exists),
            };
        }
        if let Some(e) = layout.and_then(|layout| layout_error_in(kv, &layout)) {
            return Err(e);
        }
        if body.is_some_and(|b| b.len() > INLINE_MAX) {
            return Err(MetaError::TooLarge);
        }
        let spec = InodeSpec { body: body.map(<[u8]>::to_vec), layout, ..InodeSpec::of(FileKind::File, new) };
        let (ino, outcome) = self.make(kv, parent, name, spec, time)?;
        Ok(Applied { created: body.is_none().then_some(ino), ..Applied::of(outcome) })
    }

    pub(super) fn make<K: Kv>(
        &mut self,
        kv: &mut K,
        parent: InodeId,
        name: &[u8],
        spec: InodeSpec<'_>,
        time: i64,
    ) -> Result<(InodeId, MetaOutcome), MetaError> {
        check_name(name)?;
        let mut parent_dir = dir(kv, parent)?;
        if entry(kv, parent, name).is_some() {
            return Err(MetaError::Exists);
        }
        let is_dir = spec.kind == FileKind::Dir;
        if is_dir && parent_dir.nlink >= LINK_MAX {
            return Err(MetaError::TooManyLinks);
        }
        let (kind, umask, exact, reserved) = (spec.kind, spec.umask, spec.new.exact, spec.reserved);
        let mut inode = build_inode(spec, parent, &self.inheritance_source(&parent_dir), time);
        let ino = match reserved {
            Some(ino) => {
                self.insert(kv, ino, &inode);
                ino
            }
            None => self.insert_new(kv, &mut inode, umask, exact)?,
        };
        self.set_entry(kv, parent, name, Dirent { ino, kind });
        parent_dir.size = parent_dir.size.saturating_add(1);
        parent_dir.nlink += u32::from(is_dir);
        parent_dir.mtime = time;
        parent_dir.ctime = time;
        self.rewrite(kv, parent, parent_dir.footprint(), &parent_dir);
        Ok((ino, inode.outcome(ino)))
    }
    /// Returns the parent directory as new inodes see it when they inherit its group and layout.
    fn inheritance_source(&self, parent_dir: &Inode) -> Inode {
        let mode = if self.rules.groups { parent_dir.mode } else { parent_dir.mode & !SET_GID };
        Inode { mode, ..parent_dir.clone() }
    }

    /// Allocates an inode number and stores the inode under it. The parent's default access control list takes the place of
    /// the umask, and leaves an `exact` mode unchanged.
    fn insert_new<K: Kv>(
        &mut self,
        kv: &mut K,
        inode: &mut Inode,
        umask: u16,
        exact: bool,
    ) -> Result<InodeId, MetaError> {
        let ino = table::counter(kv, system::NEXT_INODE, ROOT.0 + 1);
        if ino >= COUNTER_END {
            return Err(MetaError::NoSpace);
        }
        table::set_counter(kv, system::NEXT_INODE, ino + 1);
        let ino = InodeId(ino);
        let inherited = Acl::default_of(kv, inode.parent).filter(|_| inode.kind != FileKind::Symlink);
        match &inherited {
            Some(acl) => inode.mode &= if exact { 0o7777 } else { 0o7000 | acl.mode() },
            None => inode.mode &= !umask,
        }
        self.insert(kv, ino, inode);
        if let Some(acl) = inherited {
            acl.pass_to(kv, ino, inode.kind);
            self.recount_xattrs(kv, ino);
        }
        Ok(ino)
    }
}

fn inherits_group(new: &NewInode, parent_dir: &Inode) -> bool {
    parent_dir.mode & SET_GID != 0 && !new.exact
}

/// Returns the group of a new inode in the directory `parent_dir`.
pub(super) fn new_group(new: &NewInode, parent_dir: &Inode) -> u32 {
    if inherits_group(new, parent_dir) { parent_dir.gid } else { new.gid }
}

/// Builds a new inode in the directory `parent_dir`.
fn build_inode(spec: InodeSpec<'_>, parent: InodeId, parent_dir: &Inode, time: i64) -> Inode {
    let is_dir = spec.kind == FileKind::Dir;
    let bit = if inherits_group(spec.new, parent_dir) && is_dir { SET_GID } else { 0 };
    Inode {
        kind: spec.kind,
        mode: if spec.kind == FileKind::Symlink { 0o777 } else { spec.new.mode & 0o7777 | bit },
        uid: spec.new.uid,
        gid: new_group(spec.new, parent_dir),
        nlink: if is_dir { 2 } else { 1 },
        size: spec.body.as_ref().map_or(0, |b| b.len() as u64),
        rdev: spec.rdev,
        atime: time,
        mtime: spec.new.mtime.unwrap_or(time),
        ctime: time,
        btime: time,
        flags: 0,
        generation: 0,
        truncate_gen: 0,
        parent,
        layout: spec.layout.unwrap_or(parent_dir.layout),
        inline_data: spec.body.map(Blob),
        zero: None,
        min_lease_epoch: LeaseEpoch::NONE,
    }
}
