//! Turns the results of client operations into FUSE replies or follow-up operations.

use crate::attributes as attr;
use crate::errors;
use crate::sync::SyncCall;
use crate::system::{After, FileSystem, Shell};
use crate::waiting::Then;
use client::{ClientAnswer, ClientError};
use fuse::Errno;
use fuse::flags::file::EXCL;
use fuse::notify::Notice;
use fuse::reply::{Reply, StatFs};
use types::InodeId;
use wire::locks::LockAnswer;
use wire::names::{Attr, FileKind, MetaError, MetaOp, MetaOutcome};

/// Block size reported by statfs, in bytes.
const BLOCK: u64 = 4096;
/// Free inode count reported by statfs. The cluster has no separate inode limit.
const INODES_FREE: u64 = 1 << 40;

type Answer = Result<ClientAnswer, ClientError>;

impl FileSystem {
    pub(crate) fn answered(&mut self, unique: u64, then: Then, answer: Answer, sh: &mut impl Shell) {
        match (then, answer) {
            (Then::Synced(call), answer) => self.synced(unique, call, answer, sh),
            (Then::Clearing(step, change), answer) => self.step_answered(unique, step, *change, answer, sh),
            // An unlock fails only if the session or the file no longer exists, in which case the locks are already
            // released.
            (Then::Unlocked { ino, fh }, _) => self.sync(unique, SyncCall::Close { ino, fh }, sh),
            (then, Ok(a)) => self.succeeded(unique, then, a, sh),
            (then, Err(e)) => self.failed(unique, then, e, sh),
        }
    }

    fn succeeded(&mut self, unique: u64, then: Then, answer: ClientAnswer, sh: &mut impl Shell) {
        use ClientAnswer::{Data, Meta};
        match (then, answer) {
            (Then::Nothing, _) => {}
            (Then::Fetched { directory, .. }, _) => self.known.fetched(directory),
            (Then::NotOpened, Meta(MetaOutcome::Attr { attr, .. })) => self.start_idling(attr.ino),
            (Then::Unwanted, Meta(MetaOutcome::Attr { attr, .. })) => self.let_go(attr.ino, true, sh),
            (Then::NotOpened | Then::Unwanted, _) => {}
            (Then::LastLook { directory, op }, Meta(MetaOutcome::Attr { attr, .. })) => {
                self.directory_goes(&attr, sh);
                self.ask(sh, unique, *op, Then::RemovedDir { directory });
            }
            (Then::Done | Then::RemovedDir { .. }, _) => sh.reply(unique, Reply::empty()),
            (Then::Grow { ino, end }, Meta(MetaOutcome::Attr { attr, .. })) => {
                self.grow(unique, ino, end, sh.view(ino).map_or(attr.size, |v| v.size), sh);
            }
            (Then::Data { ino, offset, size }, Data(d)) => {
                sh.reply(unique, Reply::data(&d));
                self.pages_read(ino, offset, size, sh);
            }
            (Then::Written { ino, size, sync, believed: Some(offset) }, a) => {
                let shown = self.pages.get(&ino).is_some_and(|p| p.holds(offset, u64::from(size)));
                if a != ClientAnswer::Placed(offset) && shown {
                    // The append landed at another offset than the kernel assumed, so its page cache holds the bytes in
                    // the wrong place. Unpopulated pages are skipped: the application's next append may have them
                    // locked, and they stay unpopulated.
                    let (offset, len) = (i64::try_from(offset).unwrap_or(0), i64::from(size));
                    sh.notify(Notice::InvalInode { node: ino.0, offset, len }, After::Nothing);
                }
                self.succeeded(unique, Then::Written { ino, size, sync, believed: None }, ClientAnswer::Done, sh);
            }
            (Then::Appended { ino, at, size, sync }, a) => {
                let at = if let ClientAnswer::Placed(placed) = a { placed } else { at };
                let Some(fh) = sync else { return self.appended(unique, ino, (at, size), None, sh) };
                let then = Box::new(Then::Appended { ino, at, size, sync: None });
                self.sync(unique, SyncCall::Write { ino, fh, then }, sh);
            }
            (Then::Written { ino, size, sync: Some(fh), believed }, _) => {
                let then = Box::new(Then::Written { ino, size, sync: None, believed });
                self.sync(unique, SyncCall::Write { ino, fh, then }, sh);
            }
            (Then::Written { size, .. }, _) => sh.reply(unique, Reply::written(size)),
            (Then::Seek { offset, data }, ClientAnswer::Extents(runs)) => {
                sh.reply(unique, crate::files::found(&runs, offset, data));
            }
            (Then::Locked(r), Meta(MetaOutcome::Lock(a))) => self.lock_answered(unique, &r, a, sh),
            (Then::Locked(_), Meta(MetaOutcome::Done)) => sh.reply(unique, Reply::empty()),
            (Then::LockTested(c), Meta(MetaOutcome::Lock(a))) => self.lock_tested(unique, &c, a, sh),
            (Then::LockUnwanted(c), Meta(MetaOutcome::Lock(LockAnswer::Held))) => self.give_back(&c, sh),
            (Then::LockUnwanted(_), _) => {}
            (Then::CopyRead(c), Data(d)) => self.copy_write(unique, *c, d, sh),
            (Then::CopyWritten(c, n), _) => self.copy_on(unique, *c, n, sh),
            (then, Meta(outcome)) => self.told(unique, then, outcome, sh),
            _ => sh.reply(unique, Reply::error(Errno::IO)),
        }
    }

    fn told(&mut self, unique: u64, then: Then, outcome: MetaOutcome, sh: &mut impl Shell) {
        match (then, outcome) {
            (Then::Linked { ino, parent, name }, MetaOutcome::Attr { attr, .. }) => {
                if let Some(f) = self.open.get_mut(&ino) {
                    f.nameless = false;
                }
                self.entered(unique, parent, &name, &attr, sh);
            }
            (Then::Entry { parent, name }, MetaOutcome::Attr { attr, .. }) => {
                self.entered(unique, parent, &name, &attr, sh);
            }
            (Then::Attr, MetaOutcome::Attr { attr, .. }) => {
                let a = attr::kernel(&attr, self.shown(attr.ino, sh));
                sh.reply(unique, Reply::attr(&a, self.attr_valid(&attr, sh)));
            }
            (Then::Statx, MetaOutcome::Attr { attr, .. }) => {
                let a = attr::kernel(&attr, self.shown(attr.ino, sh));
                sh.reply(unique, Reply::statx(&a, self.attr_valid(&attr, sh)));
            }
            (Then::AttrAfter(ino, set), MetaOutcome::Attr { .. }) => self.change(unique, ino, *set, sh),
            (Then::Opened { ino, flags }, MetaOutcome::Attr { attr, .. }) => {
                self.open_answered(unique, ino, flags, &attr, sh)
            }
            (Then::Cut { ino, flags }, MetaOutcome::Attr { attr, .. }) => {
                self.write_errors.discarded(ino);
                self.open_answered(unique, ino, flags, &attr, sh);
            }
            (Then::Created { parent, name, flags, .. }, MetaOutcome::Attr { attr, .. }) => {
                let entry = self.created(unique, &attr, flags, sh);
                self.note_entry(parent, &name, &entry);
                if let Some(f) = self.open.get_mut(&attr.ino) {
                    f.unprivileged.capabilities = Some(self.now);
                }
            }
            (Then::Nameless { flags }, MetaOutcome::Attr { attr, .. }) => {
                self.created(unique, &attr, flags, sh);
                if let Some(f) = self.open.get_mut(&attr.ino) {
                    f.nameless = true;
                }
            }
            (Then::Found { parent, name, flags, new }, MetaOutcome::Attr { attr, .. }) => {
                self.found_instead(unique, (parent, name), &attr, flags, new.uid, sh);
            }
            (Then::FoundCut { name, flags }, MetaOutcome::Attr { attr, .. }) => {
                let entry = self.created(unique, &attr, flags, sh);
                self.note_entry(name.0, &name.1, &entry);
            }
            (Then::Renamed { from, to, exchange, keep }, outcome) => {
                self.dentries.renamed(self.now, &from, &to, exchange);
                self.told(unique, Then::Removed { keep }, outcome, sh);
            }
            (Then::Removed { keep }, MetaOutcome::Removed { gone }) => {
                sh.reply(unique, Reply::empty());
                if let Some(gone) = gone {
                    self.lost_name(&gone, keep, sh);
                }
            }
            (Then::Target, MetaOutcome::Body(target)) => sh.reply(unique, Reply::data(&target)),
            (Then::Xattr { size }, MetaOutcome::Body(value)) => sh.reply(unique, Reply::xattr(&value, size)),
            (Then::Xattrs { size }, MetaOutcome::List(names)) => {
                let all: Vec<u8> = names.into_iter().flat_map(|n| n.into_iter().chain([0])).collect();
                sh.reply(unique, Reply::xattr(&all, size));
            }
            (Then::StatFs, MetaOutcome::Statfs { total, free, files }) => {
                let (blocks, free) = (total / BLOCK, free / BLOCK);
                let s = StatFs {
                    block_size: BLOCK as u32,
                    blocks,
                    free,
                    available: free,
                    files: files.saturating_add(INODES_FREE),
                    files_free: INODES_FREE,
                    name_max: 255,
                };
                sh.reply(unique, Reply::statfs(&s));
                self.last_known.space = Some(s);
            }
            (Then::Names { handle, after, plus, offset, size }, MetaOutcome::Names { entries, end }) => {
                self.page_came(handle, after, entries, end, sh.spell());
                self.list(unique, handle, plus, offset, size, sh);
            }
            _ => sh.reply(unique, Reply::error(Errno::IO)),
        }
    }

    fn failed(&mut self, unique: u64, then: Then, e: ClientError, sh: &mut impl Shell) {
        match (then, e) {
            (Then::Nothing | Then::NotOpened | Then::Unwanted | Then::LockUnwanted(_), _) => {}
            (Then::Fetched { directory, .. }, _) => self.known.fetched(directory),
            (Then::LastLook { op, .. }, _) => self.ask(sh, unique, *op, Then::Done),
            (Then::Appended { ino, at, size, .. }, e) => {
                self.appended(unique, ino, (at, size), Some(errors::of(e)), sh)
            }
            (Then::RemovedDir { directory }, e) => {
                self.directory_stays(directory);
                sh.reply(unique, Reply::error(errors::of(e)));
            }
            (Then::Created { parent, name, flags, new }, ClientError::Meta(MetaError::Exists)) if flags & EXCL == 0 => {
                let op = MetaOp::Lookup { parent, name: name.clone() };
                self.ask_meta(sh, unique, op, Then::Found { parent, name, flags, new });
            }
            // The host that won the race to create the file has removed it again.
            (Then::Found { parent, name, flags, new }, ClientError::Meta(MetaError::NotFound)) => {
                self.create(unique, parent, name, flags, new, sh);
            }
            // The kernel found this inode through a name that another host has since removed or replaced. ESTALE makes
            // the kernel repeat the lookup; ENOENT would not.
            (
                Then::Opened { .. }
                | Then::Cut { .. }
                | Then::FoundCut { .. }
                | Then::Attr
                | Then::Statx
                | Then::AttrAfter(..),
                ClientError::Meta(MetaError::NotFound),
            ) => sh.reply(unique, Reply::error(Errno::STALE)),
            // Directories cannot be hard-linked.
            (Then::Linked { .. }, ClientError::Meta(MetaError::IsDir)) => sh.reply(unique, Reply::error(Errno::PERM)),
            (Then::CopyRead(c) | Then::CopyWritten(c, _), e) => self.copy_failed(unique, &c, e, sh),
            (_, e) => sh.reply(unique, Reply::error(errors::of(e))),
        }
    }

    pub(crate) fn entered(&mut self, unique: u64, parent: InodeId, name: &[u8], attr: &Attr, sh: &mut impl Shell) {
        let entry = self.entry(attr, sh);
        self.note_entry(parent, name, &entry);
        sh.reply(unique, Reply::entry(&entry));
    }

    /// Returns the continuation for an operation whose kernel request was abandoned. Pending opens are cancelled;
    /// operations that must be finished keep their continuation.
    pub(crate) fn undo(&mut self, then: Then) -> Then {
        match then {
            Then::Opened { .. }
            | Then::Cut { .. }
            | Then::Created { .. }
            | Then::Found { .. }
            | Then::FoundCut { .. } => Then::NotOpened,
            Then::Nameless { .. } => Then::Unwanted,
            Then::Locked(c) => Then::LockUnwanted(c),
            Then::Clearing(step, mut change) => {
                change.then = self.undo(change.then);
                Then::Clearing(step, change)
            }
            Then::AttrAfter(..)
            | Then::Appended { .. }
            | Then::Grow { .. }
            | Then::Removed { .. }
            | Then::Renamed { .. }
            | Then::Synced(_)
            | Then::Unlocked { .. }
            | Then::RemovedDir { .. }
            | Then::Linked { .. } => then,
            _ => Then::Nothing,
        }
    }

    /// Handles an inode that was unlinked. After its last link, the inode is released unless an application has it
    /// open.
    fn lost_name(&mut self, unlinked: &Attr, kept: bool, sh: &mut impl Shell) {
        if unlinked.kind == FileKind::Dir {
            return self.directory_goes(unlinked, sh);
        }
        if unlinked.nlink > 0 {
            return;
        }
        match self.open.get_mut(&unlinked.ino) {
            Some(f) => f.nameless = true,
            None => self.let_go(unlinked.ino, kept, sh),
        }
    }
}
