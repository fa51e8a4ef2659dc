//! Applies the batches of directory lease holders, and finds the leases that stand in the way of other operations.

use crate::directory_leases::{DirectoryLeases, Holder};
use crate::kv::Kv;
use crate::namespace::{self, ChunkInfo, FILE_MAX, OpContext};
use crate::outcome::{BatchOutcome, Outcome};
use crate::router::State;
use crate::sessions;
use types::{CsId, InodeId, SessionId};
use wire::details::AclKind;
use wire::directories::{Batch, GRANTED_ENTRIES_MAX, InodeUpdate, NameChange, NewContent};
use wire::names::{FileKind, MetaError, MetaOp, MetaOutcome, RenameMode};

/// The number of inode numbers that a holder reserves at a time.
const RESERVED_INODES: u64 = 1 << 16;

impl<K: Kv> State<K> {
    /// Returns the directory leases.
    pub fn directory_leases(&self) -> &DirectoryLeases {
        &self.directory_leases
    }
    /// Returns the directory whose lease would cover an inode: the inode itself, or else that of its newest link.
    pub fn covering_directory(&self, ino: InodeId) -> Option<InodeId> {
        namespace::live(&self.kv, ino).map(|inode| if inode.kind == FileKind::Dir { ino } else { inode.parent })
    }
    /// Returns the directory that another session has leased and under which it may have changed the inode.
    pub fn foreign_lease(&self, ino: InodeId, session: SessionId) -> Option<InodeId> {
        let is_foreign =
            |directory: &InodeId| self.directory_leases.holder_of(*directory).is_some_and(|s| s != session);
        if self.directory_leases.is_empty() { None } else { self.covering_directory(ino).filter(is_foreign) }
    }
    /// Returns the leased directories that must be released before a session's change is applied. The session's own
    /// leases count only if a directory itself would change.
    pub fn conflicting_leases(&self, session: SessionId, op: &MetaOp) -> Vec<InodeId> {
        let leases = &self.directory_leases;
        if leases.is_empty() {
            return Vec::new();
        }
        let resolve = |(parent, name)| match self.query(&MetaOp::Lookup { parent, name }) {
            Ok(MetaOutcome::Attr { attr, .. }) => Some(attr.ino),
            _ => None,
        };
        let mut inodes = op.named_inodes();
        inodes.extend(op.changed_entries().into_iter().filter_map(resolve));
        let conflict =
            |ino: &InodeId| leases.holder_of(*ino).map(|_| *ino).or_else(|| self.foreign_lease(*ino, session));
        let mut conflicts: Vec<InodeId> = inodes.iter().filter_map(conflict).collect();
        // Holders do not check quotas, so no leased directory may come to lie under one.
        let trees: Vec<InodeId> = match op {
            MetaOp::SetQuota { ino, .. } | MetaOp::SetOwnerQuota { ino, .. } => vec![*ino],
            MetaOp::Rename { parent, to_parent, .. }
                if parent != to_parent && [parent, to_parent].iter().any(|d| self.is_under_quota(**d)) =>
            {
                op.changed_entries().into_iter().filter_map(resolve).collect()
            }
            _ => return conflicts,
        };
        let is_inside = |directory: &InodeId| trees.iter().any(|top| self.namespace.usage.contains(*top, *directory));
        conflicts.extend(leases.directories().filter(is_inside));
        conflicts
    }
    /// Returns the number of entries of a directory that can be leased. A holder applies no flags, access control lists or
    /// quotas, and does not know about `.snapshots`.
    pub fn leasable_entries(&self, directory: InodeId) -> Option<u64> {
        let inode = namespace::live(&self.kv, directory).filter(|inode| inode.kind == FileKind::Dir)?;
        let is_plain = !self.namespace.flags.get(directory).is_set()
            && [AclKind::Access, AclKind::Default].into_iter().all(|kind| !self.has_acl(directory, kind))
            && !self.is_under_quota(directory)
            && !self.is_marked(directory)
            // A holder could remove a volume that has an owner.
            && (self.attachments.is_empty()
                || namespace::subdirectory(&self.kv, namespace::ROOT, wire::volume::DIRECTORY.as_bytes()) != Some(directory));
        (is_plain && self.directory_leases.holder_of(directory).is_none()).then_some(inode.size)
    }

    pub(crate) fn apply_batch(
        &mut self,
        index: u64,
        session: SessionId,
        batch: &Batch,
        places: &[(InodeId, Vec<CsId>)],
    ) -> Outcome {
        let (mut holder, mut gone) = (self.directory_leases.holder(session), Vec::new());
        let outcome = if !self.is_live(session) || batch.epoch != holder.epoch {
            BatchOutcome::Revoked
        } else if batch.number == holder.committed {
            BatchOutcome::Repeated
        } else if Some(batch.number) != holder.committed.checked_add(1) {
            BatchOutcome::OutOfOrder
        } else {
            match self.apply_changes(index, (session, &mut holder), batch, places, &mut gone) {
                Ok(()) => {
                    self.change_leases(session, Holder { committed: batch.number, ..holder }, batch);
                    BatchOutcome::Applied
                }
                Err(error) => {
                    self.revoke_directories(session);
                    BatchOutcome::Failed(error)
                }
            }
        };
        Outcome::Directories { outcome, gone }
    }
    fn is_live(&self, session: SessionId) -> bool {
        sessions::get(&self.kv, session).is_some_and(|row| row.block.is_none())
    }

    fn apply_changes(
        &mut self,
        index: u64,
        (session, holder): (SessionId, &mut Holder),
        batch: &Batch,
        places: &[(InodeId, Vec<CsId>)],
        gone: &mut Vec<InodeId>,
    ) -> Result<(), MetaError> {
        for (time, change) in &batch.names {
            let (op, keep) = match change.clone() {
                NameChange::Create { parent, ino, kind, .. } => {
                    self.check_held(session, parent)?;
                    if !(holder.inodes.0..holder.inodes.1).contains(&ino) {
                        return Err(MetaError::Invalid);
                    }
                    self.namespace.create_reserved(&mut self.kv, change, *time)?;
                    holder.inodes.0 = InodeId(ino.0 + 1);
                    if kind == FileKind::Dir {
                        self.directory_leases.grant(&mut self.kv, ino, session);
                    }
                    continue;
                }
                NameChange::Unlink { parent, name, keep } => (MetaOp::Unlink { parent, name, keep }, keep),
                NameChange::Rmdir { parent, name } => (MetaOp::Rmdir { parent, name }, false),
                NameChange::Rename { parent, name, to_parent, to_name, keep } => {
                    (MetaOp::Rename { parent, name, to_parent, to_name, mode: RenameMode::Replace, keep }, keep)
                }
            };
            for (parent, name) in op.changed_entries() {
                self.check_held(session, parent)?;
                namespace::subdirectory(&self.kv, parent, &name).map_or(Ok(()), |d| self.check_held(session, d))?;
            }
            let context = OpContext { session, time: *time, chunks: ChunkInfo::default() };
            let done = self.namespace.apply(&mut self.kv, &op, &context)?;
            if let Some(ino) = done.unlinked {
                self.preserve_content(ino);
                self.record_removal(ino, &op, *time);
            }
            match done.unlinked {
                Some(ino) if keep => self.namespace.add_orphan(&mut self.kv, session, ino),
                Some(ino) => self.discard(ino, index, gone),
                None => {}
            }
            if let Some(directory) = done.removed {
                self.locks.remove_file(&mut self.kv, directory);
                self.on_directory_removed(directory);
                self.directory_leases.release(&mut self.kv, directory, session);
                gone.push(directory);
            }
        }
        batch.updates.iter().try_for_each(|update| self.apply_update(session, update))?;
        for (ino, servers) in places {
            // A server may have been dropped since the leader chose it. The holder then asks for the chunk itself.
            if let Some((inode, true)) = namespace::view(&self.kv, *ino) {
                let _ = self.chunks.allocate(&mut self.kv, *ino, &inode.layout, FILE_MAX, &[(0, servers.clone())]);
            }
        }
        Ok(())
    }
    fn apply_update(&mut self, session: SessionId, update: &InodeUpdate) -> Result<(), MetaError> {
        let inode = namespace::live(&self.kv, update.ino).ok_or(MetaError::NotFound)?;
        self.check_held(session, if inode.kind == FileKind::Dir { update.ino } else { inode.parent })?;
        let is_inline = matches!(update.content, Some(NewContent::Inline(_)));
        if is_inline {
            let index = self.position().index + 1;
            self.chunks.continue_truncation(&mut self.kv, update.ino, usize::MAX, index);
            if self.chunks.last_stored(&self.kv, update.ino).is_some() {
                return Err(MetaError::Invalid);
            }
        }
        self.namespace.update(&mut self.kv, inode, update)
    }
    fn check_held(&self, session: SessionId, directory: InodeId) -> Result<(), MetaError> {
        if self.directory_leases.holder_of(directory) == Some(session) { Ok(()) } else { Err(MetaError::NotHeld) }
    }

    fn change_leases(&mut self, session: SessionId, mut holder: Holder, batch: &Batch) {
        for directory in &batch.release {
            self.directory_leases.release(&mut self.kv, *directory, session);
        }
        let mut room = GRANTED_ENTRIES_MAX;
        for directory in &batch.acquire {
            // A holder renames between its directories without asking, so they must all lie on one side of every boundary.
            let top = |directory| self.namespace.usage.marked_from(directory);
            if self.directory_leases.held_by(session).next().is_some_and(|held| top(held) != top(*directory)) {
                continue;
            }
            if let Some(left) = self.leasable_entries(*directory).and_then(|entries| room.checked_sub(entries)) {
                room = left;
                self.directory_leases.grant(&mut self.kv, *directory, session);
            }
        }
        if batch.reserves_inodes {
            holder.inodes = namespace::reserve_inodes(&mut self.kv, RESERVED_INODES);
        }
        self.directory_leases.set_holder(&mut self.kv, session, holder);
    }

    /// Ends all leases of a session, and refuses the batches that it has yet to commit.
    pub(crate) fn revoke_directories(&mut self, session: SessionId) {
        for directory in self.directory_leases.held_by(session).collect::<Vec<_>>() {
            self.directory_leases.release(&mut self.kv, directory, session);
        }
        if !self.is_live(session) {
            return self.directory_leases.remove_holder(&mut self.kv, session);
        }
        let Holder { epoch, committed, .. } = self.directory_leases.holder(session);
        let holder = Holder { epoch: epoch.wrapping_add(1), committed, ..Holder::default() };
        self.directory_leases.set_holder(&mut self.kv, session, holder);
    }

    pub(crate) fn check_directory_leases(&self) -> Result<(), String> {
        let leases = &self.directory_leases;
        if DirectoryLeases::open(&self.kv).map_err(|e| e.to_string())? != *leases {
            return Err("directory lease index differs from the table".into());
        }
        match leases.directories().find(|d| self.covering_directory(*d) != Some(*d) || self.is_under_quota(*d)) {
            Some(ino) => Err(format!("inode {ino} is leased, but is no directory or lies under a quota")),
            None => Ok(()),
        }
    }
}
