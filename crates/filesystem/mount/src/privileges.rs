//! Removing set-user-ID, set-group-ID and file capabilities before the content of a file changes.
//!
//! The kernel leaves the mode bits to us (HANDLE_KILLPRIV_V2), and does not remove capabilities on writes that bypass its page
//! cache. Another host can add either to a file that is open here, so the knowledge that a file has none expires.

use crate::pending::Continuation;
use crate::system::{FileSystem, Shell};
use client::{ClientAnswer, ClientError, ClientOp};
use types::{InodeId, Nanos};
use wire::modes::{SET_GID, SET_UID};
use wire::names::{ATTR_CACHE_TTL, Attr, FileKind, MetaError, MetaOp, MetaOutcome, SetAttr, SetTime};

pub(crate) const CAPABILITY: &[u8] = b"security.capability";

/// Returns true for a regular file with the set-user-ID or set-group-ID bit.
pub(crate) fn has_set_id(attr: &Attr) -> bool {
    attr.kind == FileKind::File && attr.mode & (SET_UID | SET_GID) != 0
}

/// When an open file was last known to have no privileges of each kind. `None` means it may have them.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Unprivileged {
    pub mode: Option<Nanos>,
    pub capabilities: Option<Nanos>,
}

/// The steps of clearing privileges, in order.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Step {
    /// See [`crate::future_times`].
    ResetMtime,
    GetCapabilities,
    RemoveCapabilities,
    GetMode,
    ClearMode,
}

/// A data change that is deferred until the file's privileges are cleared.
#[derive(Clone, Debug)]
pub(crate) struct Deferred {
    pub ino: InodeId,
    /// The caller lacks CAP_FSETID. Capabilities are removed for every caller.
    pub clears_mode: bool,
    pub op: ClientOp,
    pub then: Continuation,
}

impl FileSystem {
    /// Submits a data change after clearing the file's privileges.
    pub(crate) fn submit_clearing_privileges(
        &mut self,
        unique: u64,
        ino: InodeId,
        clears_mode: bool,
        op: ClientOp,
        then: Continuation,
        sh: &mut impl Shell,
    ) {
        let change = Deferred { ino, clears_mode, op, then };
        if self.has_future_mtime(ino, sh) {
            return self.step(unique, Step::ResetMtime, change, sh);
        }
        self.clear_capabilities(unique, change, sh);
    }
    fn clear_capabilities(&mut self, unique: u64, change: Deferred, sh: &mut impl Shell) {
        let ino = change.ino;
        // A file that is not open yet is being truncated by open(2), for which the kernel removes capabilities.
        let unknown = self.open.get(&ino).is_some_and(|f| !self.is_current(f.unprivileged.capabilities, sh));
        if unknown && !self.has_no_xattrs(ino, sh) {
            return self.step(unique, Step::GetCapabilities, change, sh);
        }
        self.clear_mode(unique, change, sh);
    }
    /// Returns true if an observation made at `known` is still valid. Writes need no metadata leader, so the last
    /// observation stays in use during an election.
    fn is_current(&self, known: Option<Nanos>, sh: &impl Shell) -> bool {
        known.is_some_and(|at| self.now.since(at) < ATTR_CACHE_TTL || !sh.is_connected())
    }
    fn clear_mode(&mut self, unique: u64, change: Deferred, sh: &mut impl Shell) {
        let known = self.open.get(&change.ino).and_then(|f| f.unprivileged.mode);
        if !change.clears_mode || self.is_current(known, sh) {
            return self.submit(sh, unique, change.op, change.then);
        }
        self.step(unique, Step::GetMode, change, sh);
    }
    fn step(&mut self, unique: u64, step: Step, change: Deferred, sh: &mut impl Shell) {
        let ino = change.ino;
        let op = match step {
            Step::ResetMtime => {
                MetaOp::Setattr { ino, set: SetAttr { mtime: Some(SetTime::Now), ..SetAttr::default() } }
            }
            Step::GetCapabilities => MetaOp::Getxattr { ino, name: CAPABILITY.to_vec() },
            Step::RemoveCapabilities => MetaOp::Removexattr { ino, name: CAPABILITY.to_vec() },
            Step::GetMode => MetaOp::Getattr { ino },
            Step::ClearMode => MetaOp::Setattr { ino, set: SetAttr { clear_privileges: true, ..SetAttr::default() } },
        };
        self.submit_meta(sh, unique, op, Continuation::Clearing(step, Box::new(change)));
    }
    pub(crate) fn complete_step(
        &mut self,
        unique: u64,
        step: Step,
        change: Deferred,
        answer: Result<ClientAnswer, ClientError>,
        sh: &mut impl Shell,
    ) {
        let now = Some(self.now);
        let known = self.open.get_mut(&change.ino).map(|f| &mut f.unprivileged);
        match (step, answer) {
            // If the file cannot be changed, the change itself reports that.
            (Step::ResetMtime, _) => {
                self.note_mtime_reset(change.ino, sh);
                self.clear_capabilities(unique, change, sh);
            }
            (Step::GetCapabilities, Ok(_)) => self.step(unique, Step::RemoveCapabilities, change, sh),
            (Step::RemoveCapabilities, Ok(_)) | (_, Err(ClientError::Meta(MetaError::NoAttr))) => {
                known.into_iter().for_each(|k| k.capabilities = now);
                self.clear_mode(unique, change, sh);
            }
            (Step::GetMode, Ok(ClientAnswer::Meta(MetaOutcome::Attr { attr, .. }))) if has_set_id(&attr) => {
                self.step(unique, Step::ClearMode, change, sh);
            }
            (Step::GetMode | Step::ClearMode, Ok(_)) => {
                known.into_iter().for_each(|k| k.mode = now);
                self.submit(sh, unique, change.op, change.then);
            }
            (_, Err(e)) => self.complete(unique, change.then, Err(e), sh),
        }
    }
}
