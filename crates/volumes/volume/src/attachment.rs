//! Marks a volume as open in the cluster, and keeps its size and limits current.
//!
//! The mark is a shared file lock, so it ends with the session. A gateway that has lost its session takes the lock again,
//! and then checks whether another client has started to write in the meantime.

use crate::Limits;
use crate::identity::{self, IDENTITY_XATTR};
use crate::outbox::{Outbox, Purpose};
use block::Error;
use client::{ClientAnswer, ClientError, ClientOp, LockAction, LockCall};
use types::{Incarnation, InodeId, Nanos};
use wire::locks::{LockFamily, LockKind, LockResult, TO_END};
use wire::names::{MetaError, MetaOp, MetaOutcome, XattrMode};
use wire::volume::{ATTACHED_BYTE, LIMITS_XATTR, MARKS_XATTR, Marks, OPENER_XATTR};

const REFRESH_INTERVAL: Nanos = Nanos::from_secs(1);
/// Long enough for a command that holds an exclusive lock briefly, and for the leader to end the session of a dead holder.
const LOCK_TIMEOUT: Nanos = Nanos::from_secs(3);

/// The operations of one refresh, in order. `Lock` is needed only in a new session, `Identity` only once, and `Announce` only
/// for a new writer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Step {
    Lock,
    Attributes,
    Identity,
    Limits,
    Marks,
    Opener,
    Announce,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum State {
    Attaching,
    Attached,
    Failed(Error),
}

#[derive(Debug)]
pub(crate) struct Attachment {
    ino: InodeId,
    /// The owner key of the lock. `None` for a file that the caller has locked itself.
    key: Option<u64>,
    /// The byte that is locked.
    byte: u64,
    state: State,
    size: u64,
    /// The value of the identity attribute, once it has been read.
    identity: Option<Vec<u8>>,
    limits: Limits,
    marks: Marks,
    /// Starts the values of the opener attribute that this client writes.
    signature: String,
    /// The last value seen of the opener attribute.
    opener: Option<Vec<u8>>,
    was_overtaken: bool,
    /// The change time at which the extended attributes were last read.
    ctime: Option<i64>,
    round: u64,
    /// The ticket of the lock request, while it waits.
    lock_wait: Option<u64>,
    /// When the lock wait is cancelled or the next refresh starts. `None` during a refresh.
    due: Option<Nanos>,
    /// Refreshes are numbered from 1.
    started: u64,
    finished: u64,
    wanted: u64,
    /// The refresh that must change the opener attribute.
    announce_in: u64,
}

impl Attachment {
    pub fn new(ino: InodeId, me: Incarnation, byte: u64, out: &mut Outbox) -> Attachment {
        Attachment {
            key: Some(out.unique()),
            byte,
            state: State::Attaching,
            signature: format!("{:016x}-", me.0),
            round: out.unique(),
            due: Some(Nanos::ZERO),
            ..Attachment::locked_by_caller(ino, 0)
        }
    }

    /// Returns an attachment that takes no lock and is never refreshed.
    pub fn locked_by_caller(ino: InodeId, size: u64) -> Attachment {
        Attachment {
            ino,
            key: None,
            byte: ATTACHED_BYTE,
            state: State::Attached,
            size,
            identity: None,
            limits: Limits::default(),
            marks: Marks::default(),
            signature: String::new(),
            opener: None,
            was_overtaken: false,
            ctime: None,
            round: 0,
            lock_wait: None,
            due: None,
            started: 0,
            finished: 0,
            wanted: 0,
            announce_in: 0,
        }
    }

    pub fn state(&self) -> &State {
        &self.state
    }
    pub fn size(&self) -> u64 {
        self.size
    }
    /// The identity that the file has taken over from an earlier one.
    pub fn inherited_identity(&self) -> Option<[u8; 16]> {
        identity::decode_identity(self.identity.as_ref()?)
    }
    /// The limits do not apply to the readers of snapshots.
    pub fn limits(&self) -> Limits {
        if self.byte == ATTACHED_BYTE { self.limits } else { Limits::default() }
    }
    pub fn marks(&self) -> &Marks {
        &self.marks
    }
    pub fn key(&self) -> Option<u64> {
        self.key
    }
    pub fn deadline(&self) -> Nanos {
        self.due.unwrap_or(Nanos::NEVER)
    }

    /// Asks for a refresh that starts after this call, and returns its number for [`Self::has_refreshed`].
    pub fn request_refresh(&mut self, is_new_writer: bool) -> u64 {
        if self.key.is_none() {
            return 0;
        }
        self.wanted = self.started + 1;
        if is_new_writer {
            self.announce_in = self.wanted;
        }
        if self.state == State::Attached {
            self.due = self.due.map(|_| Nanos::ZERO);
        }
        self.wanted
    }

    /// Makes the next refresh read the extended attributes, even if the change time is the same.
    pub fn distrust_attributes(&mut self) {
        self.ctime = self.ctime.map(|_| i64::MIN);
    }

    pub fn has_refreshed(&self, number: u64) -> bool {
        self.finished >= number
    }

    /// Returns true once if another client started to write while this one had no session.
    pub fn take_overtaken(&mut self) -> bool {
        std::mem::take(&mut self.was_overtaken)
    }

    pub fn on_session_lost(&mut self, out: &mut Outbox) {
        match (&self.state, self.key) {
            (State::Failed(_), _) => {}
            (_, None) => self.fail(Error::Io(ClientError::SessionLost.to_string())),
            (_, Some(_)) => {
                (self.state, self.round, self.due) = (State::Attaching, out.unique(), Some(Nanos::ZERO));
                (self.ctime, self.lock_wait) = (None, None);
            }
        }
    }

    pub fn tick(&mut self, now: Nanos, out: &mut Outbox) {
        if self.due.take_if(|due| *due <= now).is_none() {
            return;
        }
        if let Some(ticket) = self.lock_wait {
            out.call(ClientOp::Unwait { ticket }, Purpose::Unneeded);
        } else if self.state == State::Attaching {
            self.send(Step::Lock, out);
            self.due = Some(now + LOCK_TIMEOUT);
        } else {
            self.send(Step::Attributes, out);
        }
    }

    fn send(&mut self, step: Step, out: &mut Outbox) {
        let (ino, purpose) = (self.ino, Purpose::Attachment { ino: self.ino, round: self.round, step });
        let op = match step {
            Step::Lock => {
                let call = lock_byte(ino, self.key.unwrap_or(0), self.byte, true);
                self.lock_wait = Some(out.next_ticket());
                return out.call(call, purpose);
            }
            Step::Attributes => {
                self.started += 1;
                MetaOp::Getattr { ino }
            }
            Step::Identity => MetaOp::Getxattr { ino, name: IDENTITY_XATTR.into() },
            Step::Limits => MetaOp::Getxattr { ino, name: LIMITS_XATTR.into() },
            Step::Marks => MetaOp::Getxattr { ino, name: MARKS_XATTR.into() },
            Step::Opener => MetaOp::Getxattr { ino, name: OPENER_XATTR.into() },
            Step::Announce => {
                let value = format!("{}{}", self.signature, out.unique()).into_bytes();
                MetaOp::Setxattr { ino, name: OPENER_XATTR.into(), value, mode: XattrMode::Either }
            }
        };
        out.call_meta(op, purpose);
    }

    pub fn on_result(
        &mut self,
        now: Nanos,
        (round, step): (u64, Step),
        result: Result<ClientAnswer, ClientError>,
        out: &mut Outbox,
    ) {
        if round != self.round {
            return;
        }
        let outcome = match result {
            Ok(ClientAnswer::Meta(outcome)) => outcome,
            Ok(_) => MetaOutcome::Done,
            Err(e) if is_session_end(e) => return self.on_session_lost(out),
            Err(ClientError::Meta(MetaError::NoAttr)) => MetaOutcome::Body(Vec::new()),
            Err(ClientError::Meta(MetaError::NotFound)) => return self.fail(Error::NotFound),
            Err(e) => return self.fail(Error::Io(e.to_string())),
        };
        match (step, outcome) {
            (Step::Lock, MetaOutcome::Lock(LockResult::Held)) => {
                (self.lock_wait, self.due) = (None, None);
                self.send(Step::Attributes, out);
            }
            (Step::Lock, _) => self.fail(Error::Io(
                "the volume is locked by an import or another program; `pstorage fs locks` shows which".into(),
            )),
            (Step::Attributes, MetaOutcome::Attr { attr, .. }) => {
                self.size = attr.size;
                match self.ctime.replace(attr.ctime) {
                    None if attr.nlink == 0 => self.fail(Error::NotFound),
                    Some(ctime) if ctime == attr.ctime => self.announce_or_finish(now, out),
                    _ if self.identity.is_none() => self.send(Step::Identity, out),
                    _ => self.send(Step::Limits, out),
                }
            }
            (Step::Identity, MetaOutcome::Body(value)) => {
                self.identity = Some(value);
                self.send(Step::Limits, out);
            }
            (Step::Limits, MetaOutcome::Body(value)) => {
                self.limits = Limits::decode(&value);
                self.send(Step::Marks, out);
            }
            (Step::Marks, MetaOutcome::Body(value)) => {
                self.marks = Marks::decode(&value);
                self.send(Step::Opener, out);
            }
            (Step::Opener, MetaOutcome::Body(value)) => {
                let is_foreign = !value.starts_with(self.signature.as_bytes());
                let has_changed = self.opener.as_ref().is_some_and(|last| *last != value);
                self.was_overtaken |= self.state == State::Attaching && is_foreign && has_changed;
                self.opener = Some(value);
                self.announce_or_finish(now, out);
            }
            _ => self.finish_refresh(now),
        }
    }

    fn announce_or_finish(&mut self, now: Nanos, out: &mut Outbox) {
        if (self.finished + 1..=self.started).contains(&self.announce_in) && !self.was_overtaken {
            self.send(Step::Announce, out)
        } else {
            self.finish_refresh(now)
        }
    }

    fn finish_refresh(&mut self, now: Nanos) {
        (self.state, self.finished) = (State::Attached, self.started);
        self.due = Some(if self.wanted > self.finished { now } else { now + REFRESH_INTERVAL });
    }

    pub fn fail(&mut self, error: Error) {
        (self.state, self.due) = (State::Failed(error), None);
    }
}

/// Returns the operation that releases an attachment's lock.
pub(crate) fn unlock(ino: InodeId, key: u64) -> ClientOp {
    lock_call(ino, key, (0, TO_END), LockAction::Clear)
}

/// Returns the operation that takes a shared lock on one byte.
pub(crate) fn lock_byte(ino: InodeId, key: u64, byte: u64, wait: bool) -> ClientOp {
    lock_call(ino, key, (byte, byte + 1), LockAction::Set { kind: LockKind::Read, wait })
}

fn lock_call(ino: InodeId, key: u64, (start, end): (u64, u64), wish: LockAction) -> ClientOp {
    ClientOp::Lock(LockCall { ino, family: LockFamily::Bytes, key, pid: 0, start, end, wish })
}

/// Whether an operation has failed only because its session has ended, and can be repeated in the next one.
pub fn is_session_end(error: ClientError) -> bool {
    matches!(error, ClientError::SessionLost | ClientError::Meta(MetaError::SessionGone))
}
