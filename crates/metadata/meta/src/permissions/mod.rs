//! Keeps hosts with a client-only key from changing the configuration that is stored in files, from reading its secrets, and
//! from fencing the clients of other hosts. See `docs/internals/decisions/0088-client-only-keys.md`. [`ScopedClient`] keeps a
//! scoped key to its volumes and directories, and [`protection`] keeps file operations away from volumes and records.

mod directory_patterns;
mod permits;
pub(crate) mod protection;
mod reserved;
mod scoped;
mod scoped_directories;
mod subtrees;
mod targets;

pub(crate) use reserved::Reserved;
pub(crate) use scoped::ScopedClient;

use crate::context::Context;
use crate::details;
use crate::requests::{OpRequest, OpResult, Restriction};
use crate::sessions::Sessions;
use crate::volumes;
use host::node::Effects;
use meta_state::ROOT;
use trust::admission::is_same_host;
use types::{Incarnation, InodeId, NodeId, SessionId};
use wire::LeaseKind;
use wire::attributes::{self, Readers};
use wire::directories::{Batch, DirectoryMsg, REQUESTS_MAX};
use wire::file_snapshots::Change;
use wire::hello::Features;
use wire::names::{FileKind, MetaError, MetaOp, MetaOutcome, SetAttr};
use wire::volume::{
    DIRECTORY, FORMAT_XATTR, MIGRATION_XATTR_PREFIX, OPENER_XATTR, PROCESS_XATTR_PREFIX, SESSIONS_XATTR_PREFIX,
    TARGET_XATTR, TARGETS_DIRECTORY,
};

pub(crate) fn is_disks_directory(state: &meta_state::State, ino: InodeId) -> bool {
    volumes::lookup(state, ROOT, wire::health::DISKS_DIRECTORY.into()) == Some(ino)
}

/// Whether the entry is a directory that has a quota or lies above one. A new directory in its place would have no quota.
fn leads_to_quota(state: &meta_state::State, parent: InodeId, name: &[u8]) -> bool {
    state.subdirectory(parent, name).is_some_and(|directory| state.quota_path_test()(directory))
}

/// Removes from the result of a query what the client's key must not see.
pub(crate) fn restrict_reply(cx: &Context, sessions: &Sessions, query: &OpRequest, result: &mut OpResult) {
    match (&query.restriction, &query.op) {
        (Restriction::Secrets | Restriction::Scope(_), MetaOp::Getxattr { name, .. }) => {
            restrict_attribute(cx, sessions, query, name, result);
        }
        (Restriction::Scope(_), MetaOp::Readdir { ino, .. }) if is_disks_directory(&cx.state, *ino) => {}
        (Restriction::Scope(scope), MetaOp::Readdir { ino, after, limit }) => {
            let (entries, end) = volumes::entries_in_scope(&cx.state, *ino, scope, after, *limit);
            *result = Ok(MetaOutcome::Names { entries, end });
        }
        (Restriction::Subdirectories(patterns), MetaOp::Readdir { ino, after, limit }) => {
            let patterns = patterns.iter().map(String::as_str);
            let (entries, end) = volumes::matching_entries(&cx.state, *ino, FileKind::Dir, patterns, after, *limit);
            *result = Ok(MetaOutcome::Names { entries, end });
        }
        (Restriction::None | Restriction::Secrets | Restriction::Scope(_) | Restriction::Subdirectories(_), _) => {}
    }
}

/// Applies the table in [`wire::attributes`] to the reply for a client-only or scoped key.
fn restrict_attribute(cx: &Context, sessions: &Sessions, query: &OpRequest, name: &[u8], result: &mut OpResult) {
    let is_scoped = matches!(query.restriction, Restriction::Scope(_));
    match attributes::readers(name) {
        Readers::AllKeys => {}
        // A scope never includes the file of a target.
        Readers::AllKeysRedacted if is_scoped => {}
        Readers::AllKeysRedacted => targets::hide_secrets(cx, sessions, query, result),
        Readers::ServerKeysUnseen => *result = Err(MetaError::NoAttr),
        // The client of a newer release may ask for an attribute that this table lacks, and must learn that it is not set.
        Readers::ServerKeys if result.is_err() => {}
        Readers::ServerKeys if is_scoped => *result = Err(MetaError::OutOfScope),
        Readers::ServerKeys if cx.client_supports(query.client, Features::CLIENT_ONLY_ERROR) => {
            *result = Err(MetaError::ClientOnlyKey);
        }
        Readers::ServerKeys => *result = Err(MetaError::NotPermitted),
    }
}

/// Checks the requests of a client that has a client-only key.
pub(crate) struct Permissions<'a> {
    cx: &'a Context,
    reserved: &'a Reserved,
}

impl<'a> Permissions<'a> {
    pub fn new(cx: &'a Context, reserved: &'a mut Reserved) -> Permissions<'a> {
        reserved.refresh(&cx.state);
        Permissions { cx, reserved }
    }

    /// Returns true if the operation may proceed. Otherwise the client gets an error.
    pub fn admit(&self, request: &mut OpRequest, fx: &mut Effects) -> bool {
        let may_lease = self.may_lease(request);
        if !may_lease && matches!(request.op, MetaOp::Lookup { .. }) {
            request.want = LeaseKind::None;
            return true;
        }
        // The retry of an applied operation is served from the reply cache.
        if (may_lease && self.allows(request))
            || (request.op.is_write() && self.cx.state.has_cached_reply(request.id()))
        {
            return true;
        }
        let error = match self.cx.client_supports(request.client, Features::CLIENT_ONLY_ERROR) {
            true => MetaError::ClientOnlyKey,
            // An older gateway takes this as the sign to lock its volume again.
            false if !may_lease => MetaError::Unsupported,
            false => MetaError::NotPermitted,
        };
        details::send_reply(self.cx, request.client, request.id(), Err(error), fx);
        false
    }

    /// Keeps the root, the reserved directories and the paths to quotas from being leased, because a holder accepts changes
    /// without asking.
    pub fn restrict_batch(&self, client: Incarnation, session: SessionId, batch: &mut Batch, fx: &mut Effects) {
        let state = &self.cx.state;
        batch.acquire.truncate(REQUESTS_MAX);
        let leads_to_quota = state.quota_path_test();
        let is_protected = |directory: InodeId| {
            directory == ROOT || self.reserved.is_directory(directory) || leads_to_quota(directory)
        };
        batch.acquire.retain(|ino| state.covering_directory(*ino).is_some_and(|directory| !is_protected(directory)));
        // A leader of an older release may have granted them, and a quota may be newer than the lease.
        let directories = Vec::from_iter(state.directory_leases().held_by(session).filter(|held| is_protected(*held)));
        if !directories.is_empty() {
            fx.send.push((NodeId::Client(client), DirectoryMsg::Recall { directories }.into()));
        }
    }

    /// A host may fence its own clients, and a gateway the other gateways of its iSCSI target.
    pub fn may_fence(&self, client: Incarnation, victim: Incarnation) -> bool {
        let state = &self.cx.state;
        let Some(session) = state.session_of(victim).filter(|session| self.cx.is_session_live(*session)) else {
            return true;
        };
        let is_own = |session| state.session(session).is_some_and(|row| is_same_host(row.incarnation, client));
        let gateways = |target| volumes::attached_sessions(state, target);
        let is_shared = |target| gateways(target).any(|other| other == session) && gateways(target).any(is_own);
        is_own(session) || self.reserved.files_in(TARGETS_DIRECTORY).any(is_shared)
    }

    /// A write beyond the end would resize a volume, so only its gateways get a write lease.
    fn may_lease(&self, OpRequest { op, want, session, .. }: &OpRequest) -> bool {
        let state = &self.cx.state;
        let ino = match (want, op) {
            (LeaseKind::None | LeaseKind::Read, _) => return true,
            (_, MetaOp::Lookup { parent, name } | MetaOp::Create { parent, name, .. }) => {
                match state.query(&MetaOp::Lookup { parent: *parent, name: name.clone() }) {
                    Ok(MetaOutcome::Attr { attr, .. }) => Some(attr.ino),
                    _ => None,
                }
            }
            _ => op.named_inodes().first().copied(),
        };
        ino.is_none_or(|ino| {
            !self.reserved.contains(ino)
                || (self.reserved.is_in(DIRECTORY, ino) && volumes::is_gateway_of(state, ino, *session))
        })
    }

    #[deny(clippy::wildcard_enum_match_arm)]
    fn allows(&self, request: &OpRequest) -> bool {
        let is_ordinary = |ino: &InodeId| !self.reserved.contains(*ino);
        let is_ordinary_entry = |parent: &InodeId, name: &[u8]| !self.reserved.contains_entry(*parent, name);
        let is_movable = |parent: &InodeId, name: &[u8]| {
            is_ordinary_entry(parent, name) && !leads_to_quota(&self.cx.state, *parent, name)
        };
        let has_size = |ino: &InodeId, size: u64| self.cx.state.inode(*ino).is_some_and(|i| i.attr.size == size);
        match &request.op {
            MetaOp::Create { parent, name, .. }
            | MetaOp::Mkdir { parent, name, .. }
            | MetaOp::Symlink { parent, name, .. }
            | MetaOp::Mknod { parent, name, .. }
            | MetaOp::MakeNode { parent, name, .. }
            | MetaOp::Unlink { parent, name, .. } => is_ordinary_entry(parent, name),
            MetaOp::Rmdir { parent, name } => is_movable(parent, name),
            MetaOp::Link { ino, parent, name } => is_ordinary(ino) && is_ordinary_entry(parent, name),
            MetaOp::Rename { parent, name, to_parent, to_name, .. } => {
                is_movable(parent, name) && is_movable(to_parent, to_name)
            }
            MetaOp::Tmpfile { parent: ino, .. } | MetaOp::MakeTmpfile { parent: ino, .. } => is_ordinary(ino),
            // The root directory has the cluster's default layout, and its flags and permissions apply to the reserved names.
            MetaOp::SetAcl { ino, .. }
            | MetaOp::SetLayout { ino, .. }
            | MetaOp::SetTier { ino, .. }
            | MetaOp::SetEncoding { ino, .. }
            | MetaOp::SetFlags { ino, .. } => is_ordinary(ino) && *ino != ROOT,
            MetaOp::Setattr { ino: ROOT, set } => self.keeps_root_permissions(set),
            MetaOp::Setxattr { ino: ROOT, .. } | MetaOp::Removexattr { ino: ROOT, .. } => false,
            MetaOp::Setattr { ino, set } => {
                is_ordinary(ino) || *set == SetAttr { atime: set.atime, mtime: set.mtime, ..SetAttr::default() }
            }
            MetaOp::Truncate { ino, size, .. } => is_ordinary(ino) || has_size(ino, *size),
            MetaOp::SetBody { ino, body, .. } => is_ordinary(ino) || has_size(ino, body.len() as u64),
            MetaOp::Setxattr { ino, name, value, .. } => {
                is_ordinary(ino) || self.may_set(request, *ino, name, Some(value))
            }
            MetaOp::Removexattr { ino, name } => is_ordinary(ino) || self.may_set(request, *ino, name, None),
            MetaOp::ChangeAttachment { change, .. } => change.is_from_gateway(),
            MetaOp::ChangeSnapshots(change) => {
                // A clone keeps its base from being freed.
                let base = if let Change::SetBase { base, .. } = **change { Some(base.ino) } else { None };
                change.files().iter().chain(&base).all(is_ordinary)
            }
            MetaOp::Lookup { .. }
            | MetaOp::Attachment { .. }
            | MetaOp::Snapshots(_)
            | MetaOp::Getattr { .. }
            | MetaOp::Parent { .. }
            | MetaOp::Readdir { .. }
            | MetaOp::ReadBody { .. }
            | MetaOp::Open { .. }
            | MetaOp::Forget { .. }
            | MetaOp::Unbody { .. }
            | MetaOp::Getxattr { .. }
            | MetaOp::Listxattr { .. }
            | MetaOp::Statfs
            | MetaOp::Info { .. }
            | MetaOp::Lock { .. }
            | MetaOp::Unlock { .. }
            | MetaOp::Unwait { .. }
            | MetaOp::TestLock { .. }
            | MetaOp::Waiting { .. }
            | MetaOp::Settings
            | MetaOp::Lockers { .. }
            | MetaOp::ReportSizes { .. }
            | MetaOp::OwnerQuotas { .. }
            | MetaOp::Space { .. } => true,
            MetaOp::NewCs { .. }
            | MetaOp::NewMds { .. }
            | MetaOp::RmMds { .. }
            | MetaOp::ReleaseCs { .. }
            | MetaOp::KeepCs { .. }
            | MetaOp::MaintainCs { .. }
            | MetaOp::Share(_)
            | MetaOp::ChangePassword { .. }
            | MetaOp::Revoke { .. }
            | MetaOp::Configure { .. }
            | MetaOp::EndSession { .. }
            | MetaOp::SetOwnerQuota { .. }
            | MetaOp::SetQuota { .. } => false,
        }
    }

    /// A mount with the option `uid`, `gid` or `mode` sets these whenever it starts, so repeating them is allowed.
    fn keeps_root_permissions(&self, set: &SetAttr) -> bool {
        self.cx.state.inode(ROOT).is_some_and(|root| {
            set.mode.is_none_or(|mode| mode == root.attr.mode)
                && set.uid.is_none_or(|uid| uid == root.attr.uid)
                && set.gid.is_none_or(|gid| gid == root.attr.gid)
        })
    }

    /// Whether an extended attribute of a reserved file is one in which a gateway records its own state.
    fn may_set(&self, request: &OpRequest, ino: InodeId, name: &[u8], value: Option<&[u8]>) -> bool {
        let (state, Ok(name)) = (&self.cx.state, str::from_utf8(name)) else { return false };
        if let Some(id) = name.strip_prefix(PROCESS_XATTR_PREFIX) {
            return u64::from_str_radix(id, 16).is_ok_and(|id| is_same_host(Incarnation(id), request.client));
        }
        // The CSI driver creates the file system on the device of a gateway.
        if name == FORMAT_XATTR && value.is_some() {
            let is_own =
                |session| state.session(session).is_some_and(|row| is_same_host(row.incarnation, request.client));
            return volumes::attached_sessions(state, ino).any(|s| is_own(s) && volumes::is_gateway_of(state, ino, s));
        }
        // An iSCSI gateway without an agent has an exclusive lock.
        volumes::attached_sessions(state, ino).any(|session| session == request.session)
            && match (name, value) {
                (OPENER_XATTR, _) => volumes::is_gateway_of(state, ino, request.session),
                _ if name.starts_with(MIGRATION_XATTR_PREFIX) => volumes::is_gateway_of(state, ino, request.session),
                (TARGET_XATTR, Some(new)) => match state.query(&MetaOp::Getxattr { ino, name: name.into() }) {
                    Ok(MetaOutcome::Body(old)) => targets::only_records_a_port(&old, new, request.client),
                    _ => false,
                },
                _ => name.starts_with(SESSIONS_XATTR_PREFIX),
            }
    }
}
