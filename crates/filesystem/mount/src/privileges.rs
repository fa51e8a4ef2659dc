//! Removing set-user-ID, set-group-ID and file capabilities before the content of a file changes.
//!
//! The kernel leaves the mode bits to us (HANDLE_KILLPRIV_V2), and does not remove capabilities on writes that bypass its page
//! cache. Another host can add either to a file that is open here, so the knowledge that a file has none expires.

use crate::pending::Continuation;
use crate::system::{FileSystem, Shell};
use client::{ClientAnswer, ClientError, ClientOp};
use fuse::request::{Request, UNKNOWN_ID};
use types::{InodeId, Nanos};
use wire::modes::{SET_GID, SET_UID, without_privileges};
use wire::names::{ATTR_CACHE_TTL, Attr, FileKind, MetaError, MetaOp, MetaOutcome, SetAttr, SetTime};

pub(crate) const CAPABILITY: &[u8] = b"security.capability";

/// Returns true for a regular file with the set-user-ID or set-group-ID bit.
pub(crate) fn has_set_id(attr: &Attr) -> bool {
    attr.kind == FileKind::File && attr.mode & (SET_UID | SET_GID) != 0
}

/// Returns true if the caller lacks CAP_FSETID. The kernel reports that with writes, but not with other data changes.
pub(crate) fn is_unprivileged(r: &Request<'_>) -> bool {
    match r.uid {
        0 => crate::caller::has_fsetid(r.pid) == Some(false),
        UNKNOWN_ID => crate::caller::has_fsetid(r.pid) != Some(true),
        _ => true,
    }
}

/// Returns the step that removes what a change by an unprivileged caller must not leave, if there is anything.
fn mode_removal(unique: u64, attr: &Attr, sh: &impl Shell) -> Option<Step> {
    if !has_set_id(attr) {
        return None;
    }
    let left = without_privileges(attr.mode);
    // Without group execute permission, only members of the group keep the bit. The mode of an append-only file cannot be set.
    if left & SET_GID != 0 && !sh.details(attr.ino).flags.is_set() && !sh.is_caller_in_group(unique, attr.gid) {
        return Some(Step::ClearMode { mode: Some(left & !SET_GID) });
    }
    (left != attr.mode).then_some(Step::ClearMode { mode: None })
}

/// When an open file was last known to have no privileges of each kind. `None` means it may have them.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Unprivileged {
    pub mode: Option<Nanos>,
    /// If the file has kept its set-group-ID bit, `mode` holds only for the members of this group.
    set_gid_group: Option<u32>,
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
    /// The cluster clears the bits that no caller may keep. `mode` replaces the whole mode.
    ClearMode {
        mode: Option<u16>,
    },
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
    /// Submits a change after clearing the file's set-ID bits.
    pub(crate) fn clear_mode(&mut self, unique: u64, change: Deferred, sh: &mut impl Shell) {
        let known = self.open.get(&change.ino).map(|f| f.unprivileged).unwrap_or_default();
        let may_keep = |gid| !sh.is_connected() || sh.is_caller_in_group(unique, gid);
        if !change.clears_mode || (self.is_current(known.mode, sh) && known.set_gid_group.is_none_or(may_keep)) {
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
            Step::ClearMode { mode } => {
                MetaOp::Setattr { ino, set: SetAttr { mode, clear_privileges: true, ..SetAttr::default() } }
            }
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
            (Step::GetMode | Step::ClearMode { .. }, Ok(answer)) => {
                let attr =
                    if let ClientAnswer::Meta(MetaOutcome::Attr { attr, .. }) = &answer { Some(attr) } else { None };
                if let (Step::GetMode, Some(attr)) = (step, attr)
                    && let Some(removal) = mode_removal(unique, attr, sh)
                {
                    return self.step(unique, removal, change, sh);
                }
                if let Some(known) = known {
                    known.mode = now;
                    known.set_gid_group = attr.filter(|attr| has_set_id(attr)).map(|attr| attr.gid);
                }
                self.submit(sh, unique, change.op, change.then);
            }
            (_, Err(e)) => self.complete(unique, change.then, Err(e), sh),
        }
    }
}
