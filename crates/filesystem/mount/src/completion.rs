//! Turns the results of client operations into FUSE replies or follow-up operations.

use crate::directory_nodes::Found;
use crate::offline::ROOT;
use crate::pending::Continuation;
use crate::sync::SyncCall;
use crate::system::{After, FileSystem, Shell};
use crate::{errors, flags, space};
use client::{ClientAnswer, ClientError, ClientOp};
use fuse::Errno;
use fuse::flags::file::EXCL;
use fuse::notify::Notice;
use fuse::reply::Reply;
use std::time::Duration;
use types::InodeId;
use wire::LeaseKind;
use wire::directory_snapshots::is_in_snapshot;
use wire::locks::LockResult;
use wire::names::{Attr, FileKind, MetaError, MetaOp, MetaOutcome};

type Answer = Result<ClientAnswer, ClientError>;

impl FileSystem {
    pub(crate) fn complete(&mut self, unique: u64, then: Continuation, answer: Answer, sh: &mut impl Shell) {
        match (then, answer) {
            (Continuation::Synced(call), answer) => self.complete_sync(unique, call, answer, sh),
            (Continuation::Clearing(step, change), answer) => self.complete_step(unique, step, *change, answer, sh),
            (Continuation::Counting(counting), answer) => self.continue_count(unique, *counting, answer, sh),
            (Continuation::CaseSearch(search), answer) => self.continue_case_search(unique, search, answer, sh),
            (Continuation::Inherited(walk), answer) => self.continue_walk(unique, walk, answer, sh),
            (Continuation::UserQuotas(ino), answer) => self.continue_user_statfs(unique, ino, answer.ok(), sh),
            (Continuation::CountAbandoned(ino), _) => self.end_abandoned_count(ino),
            // An unlock fails only if the session or the file no longer exists, in which case the locks are already
            // released.
            (Continuation::Unlocked { ino, fh }, _) => self.sync(unique, SyncCall::Close { ino, fh }, sh),
            (Continuation::LocksReleased(_), _) => {}
            (then, Ok(a)) => self.complete_ok(unique, then, a, sh),
            (then, Err(e)) => self.complete_err(unique, then, e, sh),
        }
    }

    fn complete_ok(&mut self, unique: u64, then: Continuation, answer: ClientAnswer, sh: &mut impl Shell) {
        use ClientAnswer::{Data, Meta};
        match (then, answer) {
            (Continuation::Nothing, _) => {}
            (Continuation::Prefetched { directory, .. }, _) => self.metadata.end_prefetch(directory),
            (Continuation::OpenAbandoned, Meta(MetaOutcome::Attr { attr, .. })) => self.start_idling(attr.ino),
            (Continuation::TmpFileAbandoned, Meta(MetaOutcome::Attr { attr, .. })) => {
                self.release_unlinked(attr.ino, true, sh)
            }
            (Continuation::OpenAbandoned | Continuation::TmpFileAbandoned, _) => {}
            (Continuation::AttrBeforeRmdir { directory, op }, Meta(MetaOutcome::Attr { attr, .. })) => {
                self.mark_directory_removed(&attr, sh);
                self.submit(sh, unique, *op, Continuation::RemovedDir { directory });
            }
            (Continuation::Done | Continuation::RemovedDir { .. }, _) => sh.reply(unique, Reply::empty()),
            (Continuation::Grow(mut allocation), Meta(MetaOutcome::Attr { attr, .. })) => {
                allocation.size = attr.size;
                self.submit_meta(sh, unique, MetaOp::Space { ino: allocation.ino }, Continuation::Grow(allocation));
            }
            (Continuation::Data { ino, offset, size }, Data(d)) => {
                sh.reply(unique, Reply::data(&d));
                self.pages_read(ino, offset, size, sh);
            }
            (Continuation::Written { ino, size, sync, believed: Some(offset) }, a) => {
                let shown = self.pages.get(&ino).is_some_and(|p| p.overlaps(offset, u64::from(size)));
                if a != ClientAnswer::Placed(offset) && shown {
                    // The append landed at another offset than the kernel assumed, so its page cache holds the bytes in
                    // the wrong place. Unpopulated pages are skipped: the application's next append may have them
                    // locked, and they stay unpopulated.
                    let (offset, len) = (i64::try_from(offset).unwrap_or(0), i64::from(size));
                    sh.notify(Notice::InvalInode { node: ino.0, offset, len }, After::Nothing);
                }
                self.complete_ok(
                    unique,
                    Continuation::Written { ino, size, sync, believed: None },
                    ClientAnswer::Done,
                    sh,
                );
            }
            (Continuation::Appended { ino, at, size, sync }, a) => {
                let at = if let ClientAnswer::Placed(placed) = a { placed } else { at };
                let Some(fh) = sync else { return self.on_appended(unique, ino, (at, size), None, sh) };
                let then = Box::new(Continuation::Appended { ino, at, size, sync: None });
                self.sync(unique, SyncCall::Write { ino, fh, then }, sh);
            }
            (Continuation::Written { ino, size, sync: Some(fh), believed }, _) => {
                let then = Box::new(Continuation::Written { ino, size, sync: None, believed });
                self.sync(unique, SyncCall::Write { ino, fh, then }, sh);
            }
            (Continuation::Written { size, .. }, _) => sh.reply(unique, Reply::written(size)),
            (Continuation::Seek { offset, data }, ClientAnswer::Extents(runs)) => {
                sh.reply(unique, crate::files::seek_reply(&runs, offset, data));
            }
            (Continuation::Locked(r), Meta(MetaOutcome::Lock(a))) => self.complete_lock(unique, &r, a, sh),
            (Continuation::Locked(_), Meta(MetaOutcome::Done)) => sh.reply(unique, Reply::empty()),
            (Continuation::LockTested(c), Meta(MetaOutcome::Lock(a))) => self.complete_lock_test(unique, &c, a, sh),
            (Continuation::LockAbandoned(c), Meta(MetaOutcome::Lock(LockResult::Held))) => {
                self.release_abandoned_lock(&c, sh)
            }
            (Continuation::LockAbandoned(_), _) => {}
            (Continuation::CopyRead(c), Data(d)) => self.copy_write(unique, *c, d, sh),
            (Continuation::CopyWritten(c, n), _) => self.continue_copy(unique, *c, n, sh),
            (then, Meta(outcome)) => self.complete_meta(unique, then, outcome, sh),
            _ => sh.reply(unique, Reply::error(Errno::IO)),
        }
    }

    fn complete_meta(&mut self, unique: u64, then: Continuation, outcome: MetaOutcome, sh: &mut impl Shell) {
        match (then, outcome) {
            (Continuation::Linked { ino, parent, name }, MetaOutcome::Attr { attr, .. }) => {
                if let Some(f) = self.open.get_mut(&ino) {
                    f.unlinked = false;
                }
                self.reply_entry(unique, parent, &name, &attr, sh);
            }
            (Continuation::Entry { parent, name }, MetaOutcome::Attr { attr, .. }) => {
                self.reply_entry(unique, parent, &name, &attr, sh);
            }
            (Continuation::Pinned { parent, name }, MetaOutcome::Attr { attr, .. }) => {
                if attr.kind == FileKind::File {
                    self.retries.pin(sh.thread(unique), attr.ino, self.now);
                    self.start_idling(attr.ino);
                }
                self.reply_entry(unique, parent, &name, &attr, sh);
            }
            (Continuation::Vanished(_), MetaOutcome::Attr { attr, .. }) => {
                self.reply_vanished(unique, &attr, false, sh)
            }
            (Continuation::Attr, MetaOutcome::Attr { attr, .. }) => self.reply_attr(unique, &attr, false, sh),
            (Continuation::AttrSet, MetaOutcome::Attr { attr, .. }) => {
                self.changed_at.insert(attr.ino, self.now);
                self.reply_attr(unique, &attr, false, sh)
            }
            (Continuation::Statx, MetaOutcome::Attr { attr, .. }) => self.reply_attr(unique, &attr, true, sh),
            (Continuation::Stat { is_statx }, MetaOutcome::Attr { attr, .. }) => {
                self.reply_stat(unique, &attr, is_statx, sh)
            }
            (Continuation::InShare(ino), MetaOutcome::Done) => {
                self.submit_meta(sh, unique, MetaOp::Getattr { ino }, Continuation::Dot { is_parent: false });
            }
            (Continuation::Dot { is_parent }, MetaOutcome::Attr { attr, .. }) => {
                // A directory that has been moved out of the mounted one does not lead to the mount's root.
                let is_outside = is_parent && attr.ino == ROOT && self.settings.root() != ROOT;
                let entry = self.entry(None, &attr, sh);
                sh.reply(unique, if is_outside { Reply::error(Errno::NOENT) } else { Reply::entry(&entry) });
            }
            (Continuation::Parent { handle, listing }, MetaOutcome::Attr { attr, .. }) => {
                self.store_parent(unique, handle, Some(attr.ino), listing, sh)
            }
            (Continuation::Flags(format), MetaOutcome::Attr { attr, .. }) => {
                flags::reply_flags(unique, attr.ino, format, sh)
            }
            (Continuation::FlagsSet, _) => sh.reply(unique, Reply::ioctl(0, &[])),
            (Continuation::AttrAfter(ino, set), MetaOutcome::Attr { .. }) => self.set_attributes(unique, ino, *set, sh),
            (Continuation::Opened { ino, flags }, MetaOutcome::Attr { attr, .. }) => {
                self.complete_open(unique, ino, flags, &attr, sh)
            }
            (Continuation::OpenedInSnapshot, MetaOutcome::Attr { .. }) => self.reply_opened_in_snapshot(unique, sh),
            (Continuation::Truncated { ino, flags }, MetaOutcome::Attr { attr, .. }) => {
                self.write_errors.discarded(ino);
                self.complete_open(unique, ino, flags, &attr, sh);
            }
            (Continuation::Created { parent, name, flags, .. }, MetaOutcome::Attr { attr, .. }) => {
                self.reply_created(unique, Some((parent, name)), &attr, flags, sh);
                if let Some(f) = self.open.get_mut(&attr.ino) {
                    f.unprivileged.capabilities = Some(self.now);
                }
                self.changed_at.insert(attr.ino, self.now);
            }
            (Continuation::TmpFile { flags }, MetaOutcome::Attr { attr, .. }) => {
                self.reply_created(unique, None, &attr, flags, sh);
                if let Some(f) = self.open.get_mut(&attr.ino) {
                    f.unlinked = true;
                }
            }
            (Continuation::Found { parent, name, flags, new, .. }, MetaOutcome::Attr { attr, .. }) => {
                self.open_existing(unique, (parent, name), &attr, flags, new.uid, sh);
            }
            (Continuation::FoundTruncated { name, flags }, MetaOutcome::Attr { attr, .. }) => {
                self.reply_created(unique, Some(name), &attr, flags, sh);
            }
            (Continuation::Renamed { from, to, places, exchange, keep, target }, outcome) => {
                self.directory_nodes.on_renamed(places, exchange);
                self.dentries.renamed(self.now, &from, &to, exchange);
                self.complete_meta(unique, Continuation::Removed { keep, target }, outcome, sh);
            }
            (Continuation::Removed { keep, .. }, MetaOutcome::Removed { gone }) => {
                sh.reply(unique, Reply::empty());
                if let Some(gone) = gone {
                    self.on_unlinked(&gone, keep, sh);
                }
            }
            (Continuation::Target, MetaOutcome::Body(target)) => sh.reply(unique, Reply::data(&target)),
            (Continuation::Xattr { size } | Continuation::Acl { size }, MetaOutcome::Body(value)) => {
                sh.reply(unique, Reply::xattr(&value, size))
            }
            (Continuation::Xattrs { size }, MetaOutcome::List(names)) => {
                let all: Vec<u8> = names.into_iter().flat_map(|n| n.into_iter().chain([0])).collect();
                sh.reply(unique, Reply::xattr(&all, size));
            }
            (Continuation::Names { handle, after, listing, requested_at }, MetaOutcome::Names { entries, end }) => {
                self.store_page(handle, after, entries, end, (requested_at, sh.cache_generation()));
                self.list(unique, handle, listing, sh);
            }
            (then, outcome) => match (then, space::of(outcome)) {
                (Continuation::Grow(allocation), Some(space)) => self.grow(unique, allocation, &space, sh),
                (Continuation::StatFs(ino), Some(space)) => {
                    let statfs = space::statfs(&space);
                    sh.reply(unique, Reply::statfs(&statfs));
                    if ino == self.settings.root() {
                        self.last_known.space = Some(statfs);
                    }
                }
                (Continuation::UserStatFs(quotas), Some(mut space)) => {
                    space.quotas.splice(..0, quotas);
                    sh.reply(unique, Reply::statfs(&space::statfs(&space)));
                }
                _ => sh.reply(unique, Reply::error(Errno::IO)),
            },
        }
    }

    fn complete_err(&mut self, unique: u64, then: Continuation, e: ClientError, sh: &mut impl Shell) {
        if e == ClientError::Meta(MetaError::LevelTooLow) && !std::mem::replace(&mut self.has_reported_level, true) {
            tracing::warn!("refused a request: {e}");
        }
        if e == ClientError::Meta(MetaError::Protected) && self.now >= self.protection_reported_until {
            self.protection_reported_until = self.now + types::Nanos::from_secs(60);
            tracing::warn!("refused a request: {e}");
        }
        match (then, e) {
            (
                Continuation::Nothing
                | Continuation::OpenAbandoned
                | Continuation::TmpFileAbandoned
                | Continuation::LockAbandoned(_),
                _,
            ) => {}
            (Continuation::Prefetched { directory, .. }, _) => self.metadata.end_prefetch(directory),
            (Continuation::AttrBeforeRmdir { op, .. }, _) => self.submit(sh, unique, *op, Continuation::Done),
            (Continuation::Appended { ino, at, size, .. }, e) => {
                self.on_appended(unique, ino, (at, size), Some(errors::of(e)), sh)
            }
            (Continuation::RemovedDir { directory }, e) => {
                self.unmark_directory_removed(directory);
                self.complete_err(unique, Continuation::Done, e, sh);
            }
            (Continuation::Created { parent, name, flags, new, umask }, ClientError::Meta(MetaError::Exists))
                if flags & EXCL == 0 =>
            {
                // The lease request tells the leader that the file is open here.
                let op = ClientOp::Meta { op: MetaOp::Lookup { parent, name: name.clone() }, want: LeaseKind::Read };
                self.submit(sh, unique, op, Continuation::Found { parent, name, flags, new, umask });
            }
            (
                Continuation::Entry { parent, name } | Continuation::Pinned { parent, name },
                ClientError::Meta(MetaError::NotFound),
            ) => self.reply_not_found(unique, parent, &name, sh),
            (Continuation::Vanished(attr), ClientError::Meta(MetaError::NotFound)) => {
                self.reply_vanished(unique, &attr, true, sh)
            }
            // The host that won the race to create the file has removed it again.
            (Continuation::Found { parent, name, flags, new, umask }, ClientError::Meta(MetaError::NotFound)) => {
                self.create(unique, (parent, name), flags, new, umask, sh);
            }
            // The kernel found this inode through a name that another host has since removed or replaced. ESTALE makes
            // the kernel repeat the lookup; ENOENT would not.
            (
                Continuation::Opened { .. }
                | Continuation::Truncated { .. }
                | Continuation::FoundTruncated { .. }
                | Continuation::OpenedInSnapshot
                | Continuation::Attr
                | Continuation::AttrSet
                | Continuation::Statx
                | Continuation::Stat { .. }
                | Continuation::Acl { .. }
                | Continuation::AttrAfter(..),
                ClientError::Meta(MetaError::NotFound),
            ) => self.retry_path_walk(unique, sh),
            (Continuation::Parent { handle, listing }, _) => self.store_parent(unique, handle, None, listing, sh),
            (Continuation::StatFs(ino), ClientError::Meta(MetaError::NotFound)) if ino != ROOT => {
                let ino = if ino == self.settings.root() { ROOT } else { self.settings.root() };
                self.submit_meta(sh, unique, MetaOp::Space { ino }, Continuation::StatFs(ino))
            }
            // This is how rename(2) says that a flag is not supported.
            (Continuation::Renamed { .. }, ClientError::Meta(MetaError::LevelTooLow)) => {
                sh.reply(unique, Reply::error(Errno::INVAL))
            }
            // Directories cannot be hard-linked.
            (Continuation::Linked { .. }, ClientError::Meta(MetaError::IsDir)) => {
                sh.reply(unique, Reply::error(Errno::PERM))
            }
            // The kernel would go on serving what was stored through a mapping.
            (Continuation::Written { ino, .. }, ClientError::Meta(MetaError::NotPermitted)) => {
                sh.reply(unique, Reply::error(Errno::PERM));
                self.drop_pages(ino, After::Nothing, sh);
            }
            (Continuation::Data { ino, .. }, ClientError::SnapshotDeleted) if is_in_snapshot(ino) => {
                sh.reply(unique, Reply::error(Errno::STALE))
            }
            (Continuation::CopyRead(c) | Continuation::CopyWritten(c, _), e) => self.copy_failed(unique, &c, e, sh),
            (_, e) => sh.reply(unique, Reply::error(errors::of(e))),
        }
    }

    pub(crate) fn reply_entry(&mut self, unique: u64, parent: InodeId, name: &[u8], attr: &Attr, sh: &mut impl Shell) {
        let found = self.tracks_place(attr).then(|| {
            let place = self.directory_nodes.place(unique, parent, name);
            self.directory_nodes.on_lookup(attr.ino, place, sh.thread(unique), self.now)
        });
        let mut entry = self.entry(Some(parent), attr, sh);
        match found {
            Some(Found::Alias(alias)) => entry.nodeid = alias,
            Some(Found::Moved) => entry.attr_valid = Duration::ZERO,
            Some(Found::InPlace) | None => {}
        }
        self.note_entry(parent, name, &entry);
        self.recent.set_thread(parent, name, sh.thread(unique));
        sh.reply(unique, Reply::entry(&entry));
    }

    /// Returns true for a directory that may get an alias. The file handles of a share contain the node id, which must not change.
    pub(crate) fn tracks_place(&self, attr: &Attr) -> bool {
        attr.kind == FileKind::Dir && !self.settings.is_nfs_share
    }

    /// Returns the continuation for an operation whose kernel request was abandoned. Pending opens are cancelled;
    /// operations that must be finished keep their continuation.
    pub(crate) fn abandoned_continuation(&mut self, then: Continuation) -> Continuation {
        match then {
            Continuation::Opened { .. }
            | Continuation::Truncated { .. }
            | Continuation::Created { .. }
            | Continuation::Pinned { .. }
            | Continuation::Found { .. }
            | Continuation::FoundTruncated { .. } => Continuation::OpenAbandoned,
            Continuation::TmpFile { .. } => Continuation::TmpFileAbandoned,
            Continuation::Locked(c) => Continuation::LockAbandoned(c),
            Continuation::Clearing(step, mut change) => {
                change.then = self.abandoned_continuation(change.then);
                Continuation::Clearing(step, change)
            }
            Continuation::AttrAfter(..)
            | Continuation::Appended { .. }
            | Continuation::Grow(_)
            | Continuation::Removed { .. }
            | Continuation::Renamed { .. }
            | Continuation::Synced(_)
            | Continuation::Unlocked { .. }
            | Continuation::RemovedDir { .. }
            | Continuation::Linked { .. } => then,
            _ => Continuation::Nothing,
        }
    }

    /// Handles an inode that was unlinked. After its last link, the inode is released unless an application has it
    /// open.
    fn on_unlinked(&mut self, unlinked: &Attr, kept: bool, sh: &mut impl Shell) {
        if unlinked.kind == FileKind::Dir {
            return self.mark_directory_removed(unlinked, sh);
        }
        if unlinked.nlink > 0 {
            return;
        }
        match self.open.get_mut(&unlinked.ino) {
            Some(f) => f.unlinked = true,
            None if kept && self.retries.is_pinned(unlinked.ino, self.now) => {}
            None => self.release_unlinked(unlinked.ino, kept, sh),
        }
    }
}
