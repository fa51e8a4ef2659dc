//! Requests that wait for the cluster: what their answers will be made of, and when they are given up.

use crate::changes::{Changes, Name, Touch};
use crate::errors;
use crate::known::Before;
use crate::locks::LockRequest;
use crate::offline::{OFFLINE_AFTER, RootQuery};
use crate::privileges::{Deferred, Step};
use crate::sync::SyncCall;
use crate::system::{Cache, FileSystem, Shell};
use client::{ClientAnswer, ClientError, ClientOp, LockCall};
use fuse::Errno;
use fuse::reply::Reply;
use std::collections::BTreeMap;
use std::ops::Range;
use types::{InodeId, Nanos};
use wire::names::{MetaOp, MetaOutcome, NewInode};

/// A request that was interrupted is answered EINTR when it has waited for so long: signals are common and most programs
/// do not expect a read of a file to be interrupted, but a cluster that is away must not keep processes from being ended.
const INTERRUPTIBLE: Nanos = Nanos::from_secs(5);
/// Interval between scans of the requests that have waited long.
const SCAN: Nanos = Nanos::from_millis(500);

/// What an answer is made of.
#[derive(Clone, Debug)]
pub(crate) enum Then {
    /// An entry, as LOOKUP and its like are answered; the name is remembered.
    Entry { parent: InodeId, name: Vec<u8> },
    /// Attributes.
    Attr,
    /// Attributes with the time of creation.
    Statx,
    /// Attributes, after this has been changed too.
    AttrAfter(InodeId, Box<wire::names::SetAttr>),
    /// An opened file.
    Opened { ino: InodeId, flags: u32 },
    /// An opened file that was cut to nothing.
    Cut { ino: InodeId, flags: u32 },
    /// A created file.
    Created { parent: InodeId, name: Vec<u8>, flags: u32, new: NewInode },
    /// A file that was to be created and exists: it is opened.
    Found { parent: InodeId, name: Vec<u8>, flags: u32, new: NewInode },
    /// It was to be cut to nothing as well.
    FoundCut { name: Name, flags: u32 },
    /// A file without a name.
    Nameless { flags: u32 },
    /// An entry for another name of a file.
    Linked { ino: InodeId, parent: InodeId, name: Vec<u8> },
    /// Nothing to tell.
    Done,
    /// A name is gone. `keep`: what it named is kept for this session if that was its last one.
    Removed { keep: bool },
    /// An entry has moved; as `Removed` for the one it replaced.
    Renamed { from: Name, to: Name, exchange: bool, keep: bool },
    /// Attributes of an open directory that is about to be removed; then it is.
    LastLook { directory: InodeId, op: Box<ClientOp> },
    /// A directory that is open is gone.
    RemovedDir { directory: InodeId },
    /// A step of removing the privileges of a file.
    Clearing(Step, Box<Deferred>),
    /// A write-out or a flush.
    Synced(SyncCall),
    /// The locks of a process that closes this handle are released; the write-out follows.
    Unlocked { ino: InodeId, fh: u64 },
    /// Bytes of a file.
    Data { ino: InodeId, offset: u64, size: u32 },
    /// So many bytes are written. `believed`: they were to go to the end, which the kernel believes to be there.
    /// `sync`: the handle, if it has O_SYNC or O_DSYNC.
    Written { ino: InodeId, size: u32, sync: Option<u64>, believed: Option<u64> },
    /// So many bytes are written past the kernel's pages: `at` this offset, unless the answer names another.
    Appended { ino: InodeId, at: u64, size: u32, sync: Option<u64> },
    /// Target of a symbolic link.
    Target,
    /// Value of an extended attribute, for so many bytes of room.
    Xattr { size: u32 },
    /// Names of extended attributes, for so many bytes of room.
    Xattrs { size: u32 },
    /// Space.
    StatFs,
    /// Names of a directory that will be asked for soon.
    Fetched { directory: InodeId, after: Vec<u8> },
    /// Names of a directory, for a handle.
    Names { handle: u64, after: Vec<u8>, plus: bool, offset: u64, size: u32 },
    /// Where data or a hole begins.
    Seek { offset: u64, data: bool },
    /// The file, which is then made to end at `end` at least.
    Grow { ino: InodeId, end: u64 },
    /// Bytes that are copied.
    CopyRead(Box<crate::copying::Copying>),
    /// Bytes that have been copied.
    CopyWritten(Box<crate::copying::Copying>, u32),
    /// A lock.
    Locked(Box<LockRequest>),
    /// Who has locked it.
    LockTested(Box<LockCall>),
    /// Nobody waits for this lock any more: if it comes it goes.
    LockUnwanted(Box<LockRequest>),
    /// Somebody wanted to open it and waits no more: its lease goes back in time.
    NotOpened,
    /// Somebody wanted a file without a name and waits no more.
    Unwanted,
    /// Nobody waits.
    Nothing,
}

impl Then {
    /// Does the kernel have pages with content by this answer?
    fn fills_pages(&self) -> bool {
        matches!(self, Then::Data { .. } | Then::Written { .. } | Then::Appended { .. })
    }
    /// May the request that waits for `op` fail with EINTR? Programs repeat such a call, so it must have had no effect and
    /// have none later. close is excluded because programs take its EINTR for success.
    fn is_interruptible(&self, op: &ClientOp) -> bool {
        match self {
            Then::Entry { .. } => matches!(op, ClientOp::Meta { op: MetaOp::Lookup { .. }, .. }),
            Then::Attr | Then::Statx => matches!(op, ClientOp::Meta { op: MetaOp::Getattr { .. }, .. }),
            Then::Opened { .. }
            | Then::Found { .. }
            | Then::Nameless { .. }
            | Then::LastLook { .. }
            | Then::Data { .. }
            | Then::Target
            | Then::Xattr { .. }
            | Then::Xattrs { .. }
            | Then::StatFs
            | Then::Names { .. }
            | Then::Seek { .. }
            | Then::LockTested(_)
            | Then::Synced(SyncCall::Fsync { .. }) => true,
            _ => false,
        }
    }
    fn may_open(&self, file: InodeId) -> bool {
        match self {
            Then::Opened { ino, .. } | Then::Cut { ino, .. } | Then::Linked { ino, .. } => *ino == file,
            Then::Created { .. }
            | Then::Found { .. }
            | Then::FoundCut { .. }
            | Then::Nameless { .. }
            | Then::Unwanted => true,
            Then::Clearing(_, change) => change.then.may_open(file),
            _ => false,
        }
    }
}

/// A request whose answer is held back.
#[derive(Debug)]
pub(crate) struct Held {
    ticket: u64,
    /// None = it is asked again.
    answer: Option<Result<ClientAnswer, ClientError>>,
}

#[derive(Debug)]
struct Wait {
    /// 0 = nobody.
    unique: u64,
    since: Nanos,
    interruptible: bool,
    /// A signal has arrived, and the request is interruptible.
    interrupted: bool,
    /// How it is answered while the cluster is unreachable.
    offline: Option<RootQuery>,
    /// What was asked, if it may be asked again.
    again: Option<ClientOp>,
    /// When it was asked: as [`Changes`] count, and in which [spell](Shell::spell).
    asked: (u64, u64),
    /// What it changes.
    change: Option<Change>,
    then: Then,
}

/// A change under way.
#[derive(Debug)]
struct Change {
    touch: Touch,
    begun: u64,
    before: Before,
}

/// All of them, by ticket.
#[derive(Debug, Default)]
pub(crate) struct Waits {
    next: u64,
    waits: BTreeMap<u64, Wait>,
    tickets: BTreeMap<u64, u64>,
    interrupted: usize,
    next_scan: Nanos,
    changes: Changes,
}

impl Waits {
    pub fn len(&self) -> usize {
        self.tickets.len()
    }
    /// May an answer to come open this file?
    pub fn may_open(&self, ino: InodeId) -> bool {
        self.waits.values().any(|w| w.then.may_open(ino))
    }
    /// Source and target of the renames in progress.
    pub fn renames(&self) -> impl Iterator<Item = (&Name, &Name)> {
        self.waits
            .values()
            .filter_map(|w| if let Then::Renamed { from, to, .. } = &w.then { Some((from, to)) } else { None })
    }
    /// May an answer to come fill pages with any of these bytes?
    pub fn reads(&self, file: InodeId, bytes: Range<u64>) -> bool {
        self.waits.values().any(|w| match w.then {
            Then::Data { ino, offset, size } => {
                ino == file && offset < bytes.end && bytes.start < offset + u64::from(size)
            }
            _ => false,
        })
    }
    /// `change`: what it touches, and the directory of that name before.
    pub fn begin(
        &mut self,
        now: Nanos,
        unique: u64,
        op: &ClientOp,
        then: Then,
        spell: u64,
        change: Option<(Touch, Before)>,
    ) -> u64 {
        self.next += 1;
        let again = repeatable(op).then(|| op.clone());
        let asked = (self.changes.now(), spell);
        let change = change.map(|(touch, before)| Change { begun: self.changes.begin(&touch), touch, before });
        let interruptible = then.is_interruptible(op);
        let offline = if let ClientOp::Meta { op, .. } = op { RootQuery::of(op, &then) } else { None };
        let w = Wait { unique, since: now, interruptible, interrupted: false, offline, again, asked, change, then };
        self.insert(self.next, w);
        self.next
    }
    fn insert(&mut self, ticket: u64, w: Wait) {
        if w.unique != 0 {
            self.tickets.insert(w.unique, ticket);
        }
        self.interrupted += usize::from(w.interrupted);
        self.waits.insert(ticket, w);
    }
    fn take(&mut self, ticket: u64) -> Option<Wait> {
        let w = self.waits.remove(&ticket)?;
        if self.tickets.get(&w.unique) == Some(&ticket) {
            self.tickets.remove(&w.unique);
        }
        self.interrupted -= usize::from(w.interrupted);
        Some(w)
    }
    /// When the oldest one may have to be given up.
    pub fn deadline(&self, soft: Option<Nanos>) -> Nanos {
        // Tickets rise with time, so the first one that somebody waits for is the oldest.
        let oldest = || self.waits.values().find(|w| w.unique != 0).map(|w| w.since);
        let soft = soft.and_then(|s| Some(oldest()? + s)).unwrap_or(Nanos::NEVER);
        if self.interrupted == 0 {
            return soft;
        }
        let interrupted = self.waits.values().filter(|w| w.interrupted).map(|w| w.since + INTERRUPTIBLE);
        interrupted.fold(soft, Nanos::min)
    }
}

/// May it happen twice? Not what changes content: somebody else may have read and overwritten it in between.
fn repeatable(op: &ClientOp) -> bool {
    match op {
        ClientOp::Read { .. } | ClientOp::Extents { .. } => true,
        ClientOp::Meta { op, .. } => {
            !op.is_write() || matches!(op, MetaOp::Setattr { .. } | MetaOp::Forget { .. } | MetaOp::SetLayout { .. })
        }
        _ => false,
    }
}

impl FileSystem {
    /// The client's answer to an operation.
    pub fn finished(
        &mut self,
        now: Nanos,
        ticket: u64,
        answer: Result<ClientAnswer, ClientError>,
        sh: &mut impl Shell,
    ) {
        self.now = self.now.max(now);
        let Some(mut w) = self.waits.take(ticket) else { return };
        if w.unique != 0 && w.then.fills_pages() && self.settings.cache != Cache::None && !sh.in_contact() {
            sh.seek_contact();
            w.change.take().map(|c| self.waits.changes.end(&c.touch, c.begun));
            return self.hold_back(w, answer);
        }
        if let (Err(e), Some(op)) = (&answer, w.again.take())
            && errors::passes(*e)
        {
            self.waits.next += 1;
            let ticket = self.waits.next;
            w.again = Some(op.clone());
            self.waits.insert(ticket, w);
            return sh.submit(ticket, op);
        }
        if let Ok(ClientAnswer::Meta(MetaOutcome::Attr { attr, .. })) = &answer {
            self.note_attributes(attr);
        }
        let change = w.change.take();
        let alone = change.as_ref().is_some_and(|c| self.waits.changes.end(&c.touch, c.begun));
        if let Ok(ClientAnswer::Meta(outcome)) = &answer {
            self.learn(w.asked, &w.then, change.filter(|_| alone), outcome, sh);
        }
        self.answered(w.unique, w.then, answer, sh);
    }
    /// The kernel would keep and show it, and could not be told to drop it in time.
    fn hold_back(&mut self, mut w: Wait, answer: Result<ClientAnswer, ClientError>) {
        // What was read may be another by then; what was written is not written twice.
        let again = w.again.take().filter(|_| matches!(w.then, Then::Data { .. }));
        self.waits.next += 1;
        let ticket = self.waits.next;
        self.held.push(Held { ticket, answer: again.is_none().then_some(answer) });
        self.waits.insert(ticket, Wait { again, ..w });
    }
    /// The cluster answers again: what was held back goes on.
    pub(crate) fn let_out(&mut self, sh: &mut impl Shell) {
        if self.held.is_empty() || !sh.in_contact() {
            return;
        }
        for Held { ticket, answer } in std::mem::take(&mut self.held) {
            let op = self.waits.waits.get(&ticket).and_then(|w| w.again.clone());
            match (answer, op) {
                (Some(answer), _) => {
                    if let Some(w) = self.waits.take(ticket) {
                        self.answered(w.unique, w.then, answer, sh);
                    }
                }
                (None, Some(op)) => sh.submit(ticket, op),
                (None, None) => {} // given up meanwhile
            }
        }
    }
    /// Remembers what was told and may be kept, and what has become of a directory by a `change` that nothing else has
    /// interfered with.
    fn learn(
        &mut self,
        (asked, spell): (u64, u64),
        then: &Then,
        change: Option<Change>,
        outcome: &MetaOutcome,
        sh: &impl Shell,
    ) {
        if self.settings.cache != Cache::Auto || spell != sh.spell() {
            return;
        }
        let (known, changes, now) = (self.known.of(spell), &self.waits.changes, self.now);
        let kept = |ino| !sh.kept(ino, now).is_zero();
        let written = |ino| kept(ino).then(|| sh.view(ino).is_some());
        match outcome {
            MetaOutcome::Names { entries, end } => {
                let place = match then {
                    Then::Names { handle, after, .. } => self.directories.get(handle).map(|d| (d.ino(), &after[..])),
                    Then::Fetched { directory, after } => Some((*directory, &after[..])),
                    _ => None,
                };
                if let Some(place) = place.filter(|p| kept(p.0)) {
                    known.learn_page(place, (entries, *end), (changes, asked), written);
                }
            }
            MetaOutcome::Attr { attr, .. } => {
                if let Some(written) = written(attr.ino)
                    && (change.is_some() || changes.is_still(attr.ino, asked))
                {
                    // What has just been made has no extended attributes.
                    let made = change.as_ref().is_some_and(|c| c.touch.makes(attr.ino));
                    known.learn(attr, made, written);
                }
                if let Some(c) = change {
                    known.changed(&c.touch, c.before, Some(attr), None);
                }
            }
            MetaOutcome::Removed { gone: Some(gone) } => {
                if let Some(c) = change {
                    known.changed(&c.touch, c.before, None, Some(gone));
                }
            }
            _ => {}
        }
    }

    /// Whoever waits for `unique` would rather not.
    pub(crate) fn interrupt(&mut self, own: u64, unique: u64, sh: &mut impl Shell) {
        let Some(w) = self.waits.tickets.get(&unique).and_then(|t| self.waits.waits.get_mut(t)) else {
            // Answered in the meantime, or not read yet: the kernel asks again if it still cares.
            return sh.reply(own, Reply::error(Errno::AGAIN));
        };
        if matches!(&w.then, Then::Locked(r) if r.waits()) {
            // The cluster decides: the wait ends with the lock or with EINTR.
            let ticket = self.waits.tickets.get(&unique).copied().unwrap_or_default();
            self.background(sh, ClientOp::Unwait { ticket });
        } else if w.interruptible && !w.interrupted {
            w.interrupted = true;
            self.waits.interrupted += 1;
        }
        self.give_up(sh);
    }

    /// Answers requests that have waited too long. After EIO, what they asked for may still happen.
    pub(crate) fn give_up(&mut self, sh: &mut impl Shell) {
        if self.waits.deadline(self.settings.soft) > self.now {
            return;
        }
        let (now, soft) = (self.now, self.settings.soft);
        let mut over = Vec::new();
        for (ticket, w) in self.waits.waits.iter().filter(|(_, w)| w.unique != 0) {
            let age = now.since(w.since);
            if w.interrupted && age >= INTERRUPTIBLE {
                over.push((*ticket, Errno::INTR));
            } else if soft.is_some_and(|s| age >= s) {
                over.push((*ticket, Errno::IO));
            }
        }
        over.into_iter().for_each(|(ticket, e)| self.abandon(ticket, Reply::error(e), sh));
    }
    /// Answers requests that must not wait for an unreachable cluster: those an unmount needs, and those of dying processes,
    /// which the kernel cannot end before they have a reply.
    pub(crate) fn give_up_slow(&mut self, sh: &mut impl Shell) {
        let now = self.now;
        if now < self.waits.next_scan {
            return;
        }
        self.waits.next_scan = now + SCAN;
        let mut over = Vec::new();
        for (ticket, w) in self.waits.waits.iter().filter(|(_, w)| w.unique != 0) {
            let age = now.since(w.since);
            let offline = w.offline.filter(|_| age >= OFFLINE_AFTER && !sh.is_connected());
            if let Some(reply) = offline.and_then(|query| self.last_known.reply(query)) {
                over.push((*ticket, reply));
            } else if age >= INTERRUPTIBLE && sh.is_caller_dying(w.unique) {
                over.push((*ticket, Reply::error(if w.interruptible { Errno::INTR } else { Errno::IO })));
            }
        }
        over.into_iter().for_each(|(ticket, reply)| self.abandon(ticket, reply, sh));
    }
    /// Answers a request while its operation goes on.
    fn abandon(&mut self, ticket: u64, reply: Reply<'_>, sh: &mut impl Shell) {
        if let Some(w) = self.waits.take(ticket) {
            sh.reply(w.unique, reply);
            // What was opened or made by it in the end must not stay open.
            let then = self.undo(w.then);
            self.waits.insert(ticket, Wait { unique: 0, interrupted: false, then, ..w });
        }
    }
}
