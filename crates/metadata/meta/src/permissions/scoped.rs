//! Keeps a client with a scoped key to its volumes and directories. See `docs/internals/protocols/access.md`.

use super::directory_patterns::DirectoryPatterns;
use super::{Reserved, is_disks_directory};
use crate::context::Context;
use crate::requests::OpRequest;
use crate::volumes;
use meta_state::ROOT;
use types::{Incarnation, InodeId, SessionId};
use wire::access::{KeyKind, Rights, Scope};
use wire::details::REPORTED_SIZES_MAX;
use wire::file_snapshots::{Change, Query, SnapshotId};
use wire::health::DISKS_DIRECTORY;
use wire::locks::LockKind;
use wire::meta::FileEnd;
use wire::names::{MetaError, MetaOp, RenameMode, SetAttr};
use wire::share::Sharing;
use wire::volume::backups::{BackupEvent, LAST_BACKUP_XATTR};
use wire::volume::deleted::{DELETED_DIRECTORY, DeletedName};
use wire::volume::{
    DIRECTORY, FORMAT_XATTR, MARKS_XATTR, MIGRATION_XATTR_PREFIX, Marks, OPENER_XATTR, STORES_DIRECTORY, SnapshotEvent,
    TARGETS_DIRECTORY, VolumeEvent,
};
use wire::{LeaseKind, ToMds};

/// The commands on volumes look into these, and go on if they do not exist.
const HIDDEN_DIRECTORIES: [&str; 2] = [STORES_DIRECTORY, TARGETS_DIRECTORY];

pub(crate) struct ScopedClient<'a> {
    pub(super) cx: &'a Context,
    pub(super) reserved: &'a Reserved,
    pub scope: Scope,
    pub(super) directories: DirectoryPatterns,
    pub(super) session: Option<SessionId>,
}

fn uses_csnap(marks: &Marks) -> bool {
    marks.origin.is_some() || marks.clone.is_some()
}

impl<'a> ScopedClient<'a> {
    /// A key that is not listed as scoped may do nothing.
    pub fn new(cx: &'a Context, reserved: &'a mut Reserved, client: Incarnation, key: &str) -> ScopedClient<'a> {
        reserved.refresh(&cx.state);
        let scope = match cx.state.key(key).map(|key| key.kind) {
            Some(KeyKind::Scoped(scope)) => scope,
            Some(KeyKind::Server | KeyKind::Client) | None => Scope::default(),
        };
        let directories = DirectoryPatterns::resolve(&cx.state, &scope);
        ScopedClient { cx, reserved, scope, directories, session: cx.state.session_of(client) }
    }

    pub fn has(&self, rights: Rights) -> bool {
        self.scope.rights.contains(rights)
    }

    /// A volume's replacement has a temporary name, which belongs to the volume.
    fn includes_name(&self, name: &[u8]) -> bool {
        self.scope.includes(name.strip_prefix(b".").and_then(|name| name.strip_suffix(b".new")).unwrap_or(name))
    }

    fn includes_entry(&self, parent: InodeId, name: &[u8]) -> bool {
        self.is_directory(parent) && self.includes_name(name)
    }

    fn is_directory(&self, ino: InodeId) -> bool {
        self.reserved.volume_directory() == Some(ino)
    }

    /// Whether the session has created the volume, or had it open when it was deleted. An unlinked file of another directory
    /// must not become a volume, because its mode and its type are not restricted.
    fn is_unnamed(&self, ino: InodeId) -> bool {
        self.session.is_some_and(|session| self.cx.state.is_orphan_of(session, ino))
            && self
                .cx
                .state
                .covering_directory(ino)
                .is_some_and(|d| self.is_directory(d) || self.is_deleted_directory(d))
    }

    pub fn includes(&self, ino: InodeId) -> bool {
        self.includes_volume(ino) || self.is_in_directories(ino)
    }

    /// Whether the file is a volume in the scope, or is about to become one.
    fn includes_volume(&self, ino: InodeId) -> bool {
        self.reserved.volume_name(ino).map_or_else(|| self.is_unnamed(ino), |name| self.includes_name(name))
    }

    /// Like [`Self::includes`], but also for deleted volumes, whose listing shows their space.
    pub fn may_measure(&self, ino: InodeId) -> bool {
        self.includes(ino) || self.reserved.deleted_name(ino).is_some_and(|name| self.scope.includes(&name.volume))
    }

    fn is_deleted_directory(&self, ino: InodeId) -> bool {
        self.cx.state.deleted_volumes_directory() == Some(ino)
    }

    /// Whether the entry is that of a deleted volume whose name was in the scope.
    fn includes_deleted(&self, parent: InodeId, name: &[u8]) -> bool {
        self.is_deleted_directory(parent)
            && DeletedName::parse(name).is_some_and(|name| self.scope.includes(&name.volume))
    }

    /// Whether the snapshots of the entry's file may be deleted with it.
    fn may_delete_snapshots(&self, parent: InodeId, name: &[u8]) -> bool {
        let has_none = |ino| self.cx.state.snapshots_of(ino).all(|snapshot| snapshot.is_deleted);
        self.has(Rights::SNAPSHOT) || volumes::lookup(&self.cx.state, parent, name.into()).is_none_or(has_none)
    }

    /// A csnap store has no scope, and a write that bypasses it would change its snapshots.
    pub(super) fn may(&self, rights: Rights, ino: InodeId) -> bool {
        self.has(rights) && self.includes(ino) && !volumes::marks(&self.cx.state, ino).is_some_and(|m| uses_csnap(&m))
    }

    /// Whether a volume in the scope reads from the snapshot.
    pub(super) fn is_base(&self, snapshot: SnapshotId) -> bool {
        self.cx.state.file_snapshots().has_descendant(snapshot, |ino| self.includes(ino))
    }

    fn may_lease(&self, kind: LeaseKind, ino: InodeId) -> bool {
        match kind {
            LeaseKind::None => true,
            LeaseKind::Read => self.may(Rights::READ, ino),
            LeaseKind::Write | LeaseKind::Shared => self.may(Rights::WRITE, ino),
        }
    }

    /// The largest size that the client may give a file.
    pub(super) fn size_limit(&self, ino: InodeId) -> u64 {
        if self.has(Rights::MANAGE) || self.is_in_directories(ino) {
            u64::MAX
        } else {
            self.cx.state.inode(ino).map_or(0, |inode| inode.attr.size)
        }
    }

    pub(super) fn may_report(&self, end: &FileEnd) -> bool {
        self.may(Rights::WRITE, end.ino) && end.size <= self.size_limit(end.ino)
    }

    /// Removes from a message what the client may not claim. Returns false if it must be ignored. The handlers check that a
    /// session belongs to its sender, and holds the lease that it names.
    #[deny(clippy::wildcard_enum_match_arm)]
    pub fn restrict(&self, message: &mut ToMds) -> bool {
        match message {
            ToMds::Attach { held, ends, sharing, .. } => {
                *held = held.iter().filter(|lease| self.may_lease(lease.kind, lease.ino)).collect();
                ends.retain(|end| self.may_report(end));
                // A write proxy does not check scopes.
                *sharing = Sharing::No;
            }
            ToMds::Renew { ends, .. } => ends.retain(|end| self.may_report(end)),
            ToMds::Return { ino, end, lasts, .. } => {
                end.take_if(|end| !self.may_report(end));
                lasts.retain(|(chunk, _)| self.cx.state.chunk(*chunk).is_some_and(|record| record.ino == *ino));
            }
            ToMds::RevokeAck { end, .. } => drop(end.take_if(|end| !self.may_report(end))),
            ToMds::Map { ino, first, count, allocate: allocate @ true, .. } => {
                let chunk_bytes = self.cx.state.inode(*ino).map_or(1, |inode| inode.layout.chunk_bytes());
                let left = self.size_limit(*ino).div_ceil(chunk_bytes).saturating_sub((*first).into());
                *allocate = left > 0 && self.has(Rights::WRITE);
                *count = u32::try_from(left).map_or(*count, |left| left.min(*count));
            }
            ToMds::Unsettled { ino, chunk, .. } => return self.cx.state.chunk(*chunk).is_some_and(|c| c.ino == *ino),
            ToMds::Map { .. }
            | ToMds::Detach { .. }
            | ToMds::ViewChange { .. }
            | ToMds::RecallProgress { .. }
            | ToMds::InvalidateAck { .. }
            | ToMds::Death { .. } => {}
            ToMds::Status { .. } | ToMds::Events { .. } => return self.has(Rights::MONITOR),
            ToMds::Meta { .. } | ToMds::Remove { .. } | ToMds::Scrub { .. } | ToMds::FileEndReply { .. } => {
                return false;
            }
        }
        true
    }

    /// Whether the event is about the client's gateway or its volumes.
    pub fn may_log(&self, event: &VolumeEvent) -> bool {
        let includes = |name: &String| self.scope.includes(name.as_bytes());
        match event {
            VolumeEvent::Created { volume, .. }
            | VolumeEvent::Resized { volume, .. }
            | VolumeEvent::Overwritten { volume }
            | VolumeEvent::Rekeyed { volume, .. }
            | VolumeEvent::Deleted { volume }
            | VolumeEvent::WriterRefused { volume, .. } => includes(volume),
            VolumeEvent::Renamed { volume, new_name } => includes(volume) && includes(new_name),
            VolumeEvent::Snapshot { volume, event: SnapshotEvent::Cloned { .. } | SnapshotEvent::Flattened } => {
                includes(volume) && self.has(Rights::MANAGE)
            }
            VolumeEvent::Snapshot { volume, .. } => includes(volume) && self.has(Rights::SNAPSHOT),
            VolumeEvent::Backup(BackupEvent::Created { volume, .. }) => includes(volume) && self.has(Rights::SNAPSHOT),
            VolumeEvent::Backup(BackupEvent::Restored { volume, .. }) => includes(volume) && self.has(Rights::MANAGE),
            VolumeEvent::GatewayStarted | VolumeEvent::GatewayStopped | VolumeEvent::GatewayFailed { .. } => true,
            VolumeEvent::GuestRefused { .. } => true,
            VolumeEvent::TargetCreated { .. }
            | VolumeEvent::TargetChanged { .. }
            | VolumeEvent::TargetDeleted { .. }
            | VolumeEvent::Backup(_)
            | VolumeEvent::Mirror(_)
            | VolumeEvent::Lun { .. } => false,
        }
    }

    /// Decides on an operation. The error does not depend on whether a name outside the scope exists.
    pub fn check(&self, request: &mut OpRequest) -> Result<(), MetaError> {
        if let MetaOp::ReportSizes { ends, .. } = &mut request.op {
            ends.truncate(REPORTED_SIZES_MAX);
            ends.retain(|end| !self.is_removed(end.ino));
        }
        let leased = match &request.op {
            MetaOp::Lookup { parent: ROOT, name }
                if HIDDEN_DIRECTORIES.iter().any(|hidden| hidden.as_bytes() == name) =>
            {
                return Err(MetaError::NotFound);
            }
            MetaOp::Lookup { parent, name }
                if request.want != LeaseKind::None && self.is_entry_in_directories(*parent, name) =>
            {
                Some(*parent)
            }
            // Its file is leased when it is opened.
            MetaOp::Lookup { .. } | MetaOp::Parent { .. } => {
                request.want = LeaseKind::None;
                None
            }
            MetaOp::Tmpfile { .. } => None,
            op => op.named_inodes().first().copied(),
        };
        let is_allowed = leased.is_none_or(|ino| self.may_lease(request.want, ino))
            && (self.allows_in_directories(&request.op) || self.allows(&request.op));
        // The retry of an applied operation is served from the reply cache.
        let is_retry = || request.op.is_write() && self.cx.state.has_cached_reply(request.id());
        if !is_allowed && is_retry() {
            request.want = LeaseKind::None;
        } else if !is_allowed {
            let inodes = match request.op {
                MetaOp::Space { ino } | MetaOp::TestLock { ino, .. } => vec![ino],
                ref op => op.named_inodes(),
            };
            let is_removed = inodes.into_iter().any(|ino| self.is_removed(ino));
            return Err(if is_removed { MetaError::NotFound } else { MetaError::OutOfScope });
        }
        Ok(())
    }

    #[deny(clippy::wildcard_enum_match_arm)]
    fn allows(&self, op: &MetaOp) -> bool {
        let manages = self.has(Rights::MANAGE);
        let may_size = |ino: &InodeId, size: u64| {
            self.may(Rights::WRITE, *ino) && (manages || self.cx.state.inode(*ino).is_some_and(|i| i.attr.size == size))
        };
        let may_remove = |parent: &InodeId, name: &[u8]| {
            let existing = volumes::lookup(&self.cx.state, *parent, name.into());
            manages && self.includes_entry(*parent, name) && existing.is_none_or(|ino| self.may(Rights::MANAGE, ino))
        };
        let is_volume_directory = |parent: &InodeId, name: &[u8]| {
            *parent == ROOT && [DIRECTORY, DELETED_DIRECTORY].map(str::as_bytes).contains(&name)
        };
        match op {
            MetaOp::Statfs | MetaOp::Settings | MetaOp::Forget { .. } => true,
            // The records of the disks are part of the status.
            MetaOp::Lookup { parent: ROOT, name } if name == DISKS_DIRECTORY.as_bytes() => self.has(Rights::MONITOR),
            MetaOp::Readdir { ino, .. } if is_disks_directory(&self.cx.state, *ino) => self.has(Rights::MONITOR),
            MetaOp::Getxattr { ino, .. } if self.reserved.is_in(DISKS_DIRECTORY, *ino) => self.has(Rights::MONITOR),
            MetaOp::Lookup { parent, name } => is_volume_directory(parent, name) || self.includes_entry(*parent, name),
            MetaOp::Readdir { ino, .. } => self.is_directory(*ino),
            MetaOp::Getattr { ino } => *ino == ROOT || self.is_directory(*ino) || self.includes(*ino),
            MetaOp::Attachment { ino } | MetaOp::Space { ino } | MetaOp::Info { ino } => self.includes(*ino),
            MetaOp::Lockers { inos } => inos.iter().all(|ino| self.includes(*ino)),
            // They give up or ask for what the session has.
            MetaOp::Unlock { .. } | MetaOp::Unwait { .. } | MetaOp::Waiting { .. } => true,
            MetaOp::Open { ino }
            | MetaOp::ReadBody { ino }
            | MetaOp::Getxattr { ino, .. }
            | MetaOp::Listxattr { ino }
            | MetaOp::TestLock { ino, .. } => self.may(Rights::READ, *ino),
            MetaOp::Lock { ino, lock, .. } => {
                let may_change = self.has(Rights::WRITE) || self.has(Rights::SNAPSHOT);
                self.may(Rights::READ, *ino) && (lock.kind == LockKind::Read || may_change)
            }
            MetaOp::Snapshots(query) => {
                self.includes(query.file()) || matches!(**query, Query::Map { snapshot, .. } if self.is_base(snapshot))
            }
            MetaOp::ChangeSnapshots(change) => self.allows_change(change),
            MetaOp::ChangeAttachment { ino, volume, change } => {
                self.scope.includes(volume.as_bytes())
                    && self.includes_volume(*ino)
                    && self.may(if change.is_from_gateway() { Rights::WRITE } else { Rights::MANAGE }, *ino)
            }
            MetaOp::Unbody { ino, .. } => self.may(Rights::WRITE, *ino),
            MetaOp::Truncate { ino, size, .. } => may_size(ino, *size),
            MetaOp::SetBody { ino, body, .. } => may_size(ino, body.len() as u64),
            MetaOp::ReportSizes { ino, ends } => self.includes(*ino) && ends.iter().all(|end| self.may_report(end)),
            MetaOp::Setattr { ino, set } => {
                let times = SetAttr { atime: set.atime, mtime: set.mtime, ..SetAttr::default() };
                self.may(Rights::WRITE, *ino)
                    && (*set == times || manages && *set == SetAttr { size: set.size, ..times })
            }
            MetaOp::Setxattr { ino, name, value, .. } => self.may_set(*ino, name, value),
            MetaOp::Removexattr { ino, name } => self.may_set(*ino, name, &[]),
            MetaOp::SetLayout { ino, .. } | MetaOp::SetTier { ino, .. } | MetaOp::SetEncoding { ino, .. } => {
                self.may(Rights::MANAGE, *ino)
            }
            MetaOp::Mkdir { parent, name, new } => {
                manages && is_volume_directory(parent, name) && (new.uid, new.mode) == (0, 0o700)
            }
            // A mount would honour a set-user-ID bit.
            MetaOp::Tmpfile { parent, new, .. } => manages && self.is_directory(*parent) && new.mode & !0o666 == 0,
            MetaOp::Link { ino, parent, name } => {
                manages && self.is_unnamed(*ino) && self.includes_entry(*parent, name)
            }
            MetaOp::Unlink { parent, name, .. } if self.includes_deleted(*parent, name) => {
                manages && self.may_delete_snapshots(*parent, name)
            }
            MetaOp::Unlink { parent, name, .. } => may_remove(parent, name),
            MetaOp::Rename { parent, name, to_parent, to_name, mode: RenameMode::NoReplace, .. }
                if self.includes_deleted(*parent, name) =>
            {
                manages && self.includes_entry(*to_parent, to_name)
            }
            // The leader chooses the new name.
            MetaOp::Rename { parent, name, to_parent, mode: RenameMode::NoReplace, .. }
                if self.is_deleted_directory(*to_parent) =>
            {
                may_remove(parent, name) && self.may_delete_snapshots(*parent, name)
            }
            MetaOp::Rename { parent, name, to_parent, to_name, mode, .. } => {
                matches!(mode, RenameMode::Replace | RenameMode::NoReplace)
                    && may_remove(parent, name)
                    && may_remove(to_parent, to_name)
            }
            MetaOp::Parent { .. }
            | MetaOp::Create { .. }
            | MetaOp::Symlink { .. }
            | MetaOp::Mknod { .. }
            | MetaOp::MakeNode { .. }
            | MetaOp::MakeTmpfile { .. }
            | MetaOp::Rmdir { .. }
            | MetaOp::SetAcl { .. }
            | MetaOp::SetFlags { .. }
            | MetaOp::SetQuota { .. }
            | MetaOp::SetOwnerQuota { .. }
            | MetaOp::OwnerQuotas { .. }
            | MetaOp::NewCs { .. }
            | MetaOp::NewMds { .. }
            | MetaOp::RmMds { .. }
            | MetaOp::ReleaseCs { .. }
            | MetaOp::KeepCs { .. }
            | MetaOp::MaintainCs { .. }
            | MetaOp::Share(_)
            | MetaOp::ChangePassword { .. }
            | MetaOp::Revoke { .. }
            | MetaOp::Configure { .. }
            | MetaOp::EndSession { .. } => false,
        }
    }

    fn allows_change(&self, change: &Change) -> bool {
        let rights = match change {
            Change::Settle { .. } => Rights::READ,
            // A volume's replacement takes over its settings.
            Change::Configure { ino, .. } if self.is_unnamed(*ino) => Rights::MANAGE,
            Change::Take(_)
            | Change::Delete(_)
            | Change::SetSchedule { .. }
            | Change::SetScheduleByAge { .. }
            | Change::SetPriority(..)
            | Change::Configure { .. } => Rights::SNAPSHOT,
            Change::SetBase { base, .. } if !self.may(Rights::READ, base.ino) => return false,
            Change::SetBase { .. } | Change::RemoveBase { .. } => Rights::MANAGE,
            // A rollback or a stream replaces the mark with the content.
            Change::SetDamage { .. } if self.has(Rights::SNAPSHOT) && self.has(Rights::WRITE) => Rights::WRITE,
            Change::SetDamage { .. } => Rights::MANAGE,
            Change::SetFull { .. } | Change::FinishTrim { .. } => return false,
            Change::Mark { .. } | Change::Unmark { .. } | Change::Preserve { .. } => return false,
        };
        change.files().into_iter().all(|ino| self.may(rights, ino))
    }

    fn may_set(&self, ino: InodeId, name: &[u8], value: &[u8]) -> bool {
        match str::from_utf8(name) {
            _ if !self.includes_volume(ino) => false,
            Ok(OPENER_XATTR | FORMAT_XATTR) => self.may(Rights::WRITE, ino),
            Ok(name) if name.starts_with(MIGRATION_XATTR_PREFIX) => self.may(Rights::WRITE, ino),
            Ok(LAST_BACKUP_XATTR) if self.has(Rights::SNAPSHOT) => self.may(Rights::READ, ino),
            // Other gateways would follow these marks into a store outside the scope.
            Ok(MARKS_XATTR) if uses_csnap(&Marks::decode(value)) => false,
            Ok(MARKS_XATTR) if Marks::decode(value).mirror.is_some() => false,
            Ok(MARKS_XATTR) if self.has(Rights::SNAPSHOT) => self.may(Rights::WRITE, ino),
            Ok(name) if name.starts_with("trusted.pstorage.") || name.starts_with("user.") => {
                self.may(Rights::MANAGE, ino)
            }
            _ => false,
        }
    }
}
