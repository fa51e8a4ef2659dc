//! Lists volumes and logs their events, enforces their snapshots and owners, and purges [`deleted`] ones. All else
//! is an ordinary file operation.

pub(crate) mod attachments;
pub(crate) mod backups;
mod damage;
pub(crate) mod deleted;
pub(crate) mod encryption;
mod event_budgets;
pub(crate) mod mirrors;
mod purger;
pub(crate) mod quarantine;
mod scoped;
mod stores;

pub(crate) use attachments::may_write;
pub(crate) use damage::DamagedOpens;
pub(crate) use event_budgets::{EventBudget, EventBudgets, EventClass};
pub(crate) use purger::Purger;
pub(crate) use scoped::{entries_after, entries_in_scope, matching_entries};
pub(crate) use stores::{bypasses_snapshots, check_file_operation, check_removal, lookup, marks, xattr};

use crate::context::Context;
use crate::log::RaftLog;
use crate::sessions::{Attached, Sessions};
use host::node::Effects;
use meta_state::{EventRecord, ROOT, State, messages};
use std::collections::BTreeSet;
use types::{Incarnation, InodeId, Nanos, NodeId, SessionId};
use wire::LeaseKind;
use wire::access::Scope;
use wire::file_snapshots::SnapshotId;
use wire::hello::Features;
use wire::locks::{LockFamily, LockKind};
use wire::names::{DirEntry, FileKind, MetaOp, MetaOutcome};
use wire::volume::{
    ATTACHED_BYTE, DIRECTORY, IncompleteVolume, LIMITS_XATTR, LunEvent, Marks, VolumeEvent, VolumeMsg, VolumeSummary,
    VolumeUser,
};

const VOLUMES_PER_PAGE: u32 = 1024;
const CHUNKS_PER_PAGE: usize = 4096;
/// A client that has sent nothing for this long is reported as not responding.
const SILENCE: Nanos = Nanos::from_secs(10);
/// Longer text from a client is cut to this many characters.
pub(crate) const TEXT_MAX: usize = 255;

/// Handles a request about volumes or stores. `events` limits the events that clients report.
pub(crate) fn handle(
    cx: &Context,
    log: &mut RaftLog,
    sessions: &Sessions,
    events: &mut EventBudgets,
    client: Incarnation,
    message: VolumeMsg,
    fx: &mut Effects,
) {
    let reply = match message {
        VolumeMsg::List { .. }
        | VolumeMsg::ListIncomplete { .. }
        | VolumeMsg::ListChunks { .. }
        | VolumeMsg::ListAttachments { .. }
        | VolumeMsg::ListSnapshotted { .. }
        | VolumeMsg::ListBases { .. }
        | VolumeMsg::ListDeleted { .. }
        | VolumeMsg::ListBackupSchedules
        | VolumeMsg::ListMirrors { .. }
        | VolumeMsg::ListEncrypted { .. }
        | VolumeMsg::Store(_)
        | VolumeMsg::Holders(_)
            if !cx.is_leader() =>
        {
            VolumeMsg::NotLeader
        }
        VolumeMsg::List { after } => list(cx, sessions, None, after),
        VolumeMsg::ListIncomplete { after } => list_incomplete(cx, sessions, None, after),
        VolumeMsg::ListEncrypted { after } => encryption::list(&cx.state, None, after),
        VolumeMsg::ListDeleted { after } => deleted::list(cx, None, after),
        VolumeMsg::ListBackupSchedules => backups::list_schedules(cx, sessions),
        VolumeMsg::ListMirrors { after } => mirrors::list(cx, sessions, after),
        VolumeMsg::ListChunks { ino, first } => list_chunks(&cx.state, ino, first),
        VolumeMsg::ListAttachments { after } => attachments::list(&cx.state, after, |_| true),
        VolumeMsg::Store(query) => match stores::answer(&cx.state, sessions, cx.now, query) {
            Some(reply) => VolumeMsg::Store(reply),
            None => return,
        },
        VolumeMsg::Holders(request) => match crate::holders::answer(&cx.state, &request) {
            Some(reply) => VolumeMsg::Holders(reply),
            None => return,
        },
        VolumeMsg::Report(event) => {
            if let Some(sender) = sessions.of_client(client) {
                let is_within_limit = events.admit(EventClass::of(&event), cx.now);
                log.record_limited_event(cx, is_within_limit, record_of(&event, &sender.description));
            }
            return;
        }
        _ => return,
    };
    fx.send.push((NodeId::Client(client), reply.into()));
}

/// Returns the directory of the volumes, if it exists.
pub(crate) fn directory(state: &State) -> Option<InodeId> {
    stores::lookup(state, ROOT, DIRECTORY.into())
}

/// Returns the sessions that have the file open as a volume.
pub(crate) fn attached_sessions(state: &State, ino: InodeId) -> impl Iterator<Item = SessionId> {
    let held = state.locks().file(ino, LockFamily::Bytes).map_or(&[][..], |(held, _)| held);
    held.iter().filter(|lock| (lock.start..lock.end).contains(&ATTACHED_BYTE)).map(|lock| lock.owner.session)
}

/// Whether the session serves the file as a gateway. A gateway never changes the size.
pub(crate) fn is_gateway_of(state: &State, ino: InodeId, session: SessionId) -> bool {
    gateway_sessions(state, ino).any(|gateway| gateway == session)
}

/// Returns the sessions that serve the file as gateways. A session may appear several times.
pub(crate) fn gateway_sessions(state: &State, ino: InodeId) -> impl Iterator<Item = SessionId> {
    let held = state.locks().file(ino, LockFamily::Bytes).map_or(&[][..], |(held, _)| held);
    held.iter().filter(|lock| (lock.start, lock.kind) == (ATTACHED_BYTE, LockKind::Read)).map(|lock| lock.owner.session)
}

/// Whether a lease would let an older client overwrite what a snapshot needs, or misread a clone.
pub(crate) fn is_hidden_from(cx: &Context, client: Incarnation, ino: InodeId, want: LeaseKind) -> bool {
    let terms = cx.state.file_snapshots().terms(ino);
    let needs_snapshots = terms.base.is_some() || terms.newest > 0 && want != LeaseKind::Read;
    needs_snapshots && !cx.client_supports(client, Features::FILE_SNAPSHOTS)
        || is_unreadable(cx, client, SnapshotId::current(ino))
}

/// Whether reading a snapshot or a current content may involve a stripe that the client could not read.
pub(crate) fn is_unreadable(cx: &Context, client: Incarnation, content: SnapshotId) -> bool {
    !cx.client_supports(client, Features::ERASURE_CODING)
        && std::iter::once(content.ino)
            .chain(cx.state.base_files(content))
            .any(|ino| cx.state.stripes().has_any_in(ino))
}

pub(crate) fn is_responding(client: &Attached, now: Nanos) -> bool {
    client.reset.is_none() && now.since(client.last_seen) < SILENCE
}

fn user_of(sessions: &Sessions, session: SessionId, now: Nanos) -> VolumeUser {
    let client = sessions.get(session);
    VolumeUser {
        description: client.map(|c| c.description.clone()).unwrap_or_default(),
        is_responding: client.is_some_and(|client| is_responding(client, now)),
    }
}

/// Returns the names and inodes of all files in a directory below the root.
pub(crate) fn files_in(state: &State, directory: &str) -> Vec<(Vec<u8>, InodeId)> {
    let (mut files, mut next) = (Vec::new(), Some(Vec::new()));
    while let Some(after) = next {
        let entries;
        (entries, next) = page_of(state, directory, after);
        files.extend(entries.into_iter().map(|entry| (entry.name, entry.attr.ino)));
    }
    files
}

/// Returns a page of the volumes' files, and the name after which the listing continues.
fn page(state: &State, scope: Option<&Scope>, after: Vec<u8>) -> (Vec<DirEntry>, Option<Vec<u8>>) {
    let Some((scope, directory)) = scope.zip(directory(state)) else { return page_of(state, DIRECTORY, after) };
    let (entries, end) = entries_in_scope(state, directory, scope, &after, VOLUMES_PER_PAGE);
    let next = entries.last().filter(|_| !end).map(|entry| entry.name.clone());
    (entries, next)
}

fn page_of(state: &State, directory: &str, after: Vec<u8>) -> (Vec<DirEntry>, Option<Vec<u8>>) {
    let page = match state.query(&MetaOp::Lookup { parent: ROOT, name: directory.into() }) {
        Ok(MetaOutcome::Attr { attr, .. }) => {
            state.query(&MetaOp::Readdir { ino: attr.ino, after, limit: VOLUMES_PER_PAGE }).ok()
        }
        _ => None,
    };
    let Some(MetaOutcome::Names { mut entries, end }) = page else { return (Vec::new(), None) };
    let next = entries.last().filter(|_| !end).map(|entry| entry.name.clone());
    entries.retain(|entry| entry.attr.kind == FileKind::File);
    (entries, next)
}

/// A command holds the change lock while it works. The lock of one that has died stays until its session ends.
fn is_being_changed(cx: &Context, sessions: &Sessions, ino: InodeId) -> bool {
    let held = cx.state.locks().file(ino, LockFamily::Bytes).map_or(&[][..], |(held, _)| held);
    let changers = held.iter().filter(|lock| (lock.start..lock.end).contains(&(ATTACHED_BYTE + 1)));
    changers.filter_map(|lock| sessions.get(lock.owner.session)).any(|client| is_responding(client, cx.now))
}

/// Returns the operation that has left a volume incomplete, unless a command is working on it.
pub(crate) fn interrupted_operation(cx: &Context, sessions: &Sessions, ino: InodeId, marks: Marks) -> Option<String> {
    // A mirror completes its copies by itself, except after a restore, and has its own warnings.
    let needs_operator = marks.mirror.is_none() || marks.restore_fault().is_some();
    let operation = marks.incomplete.filter(|_| needs_operator && !is_being_changed(cx, sessions, ino))?;
    Some(operation.chars().take(TEXT_MAX).collect())
}

pub(crate) fn list_incomplete(cx: &Context, sessions: &Sessions, scope: Option<&Scope>, after: Vec<u8>) -> VolumeMsg {
    let restores = (after.is_empty() && scope.is_none()).then(|| backups::interrupted_restores(cx, sessions));
    let (entries, next) = page(&cx.state, scope, after);
    let volumes = entries.into_iter().filter_map(|DirEntry { name, attr, .. }| {
        let operation = interrupted_operation(cx, sessions, attr.ino, marks(&cx.state, attr.ino)?)?;
        Some(IncompleteVolume { name, operation })
    });
    VolumeMsg::Incomplete { volumes: volumes.chain(restores.into_iter().flatten()).collect(), next }
}

pub(crate) fn list(cx: &Context, sessions: &Sessions, scope: Option<&Scope>, after: Vec<u8>) -> VolumeMsg {
    let (state, now) = (&cx.state, cx.now);
    let (entries, next) = page(state, scope, after);
    let user = |session| user_of(sessions, session, now);
    let volumes = entries.into_iter().filter_map(|entry| {
        let ino = entry.attr.ino;
        let limits = match state.query(&MetaOp::Getxattr { ino, name: LIMITS_XATTR.into() }) {
            Ok(MetaOutcome::Body(value)) if value.len() <= TEXT_MAX => value,
            _ => Vec::new(),
        };
        let users = attached_sessions(state, ino).collect::<BTreeSet<_>>().into_iter().map(user).collect();
        let (size, created, layout) = (entry.attr.size, entry.attr.btime, state.inode(ino)?.layout);
        Some(VolumeSummary {
            name: entry.name,
            ino,
            size,
            layout,
            created,
            limits,
            users,
            attachment: Default::default(),
            encryption_key: None,
        })
    });
    VolumeMsg::Volumes { volumes: volumes.collect(), next }
}

fn list_chunks(state: &State, ino: InodeId, first: u32) -> VolumeMsg {
    let mut all = state.file_chunks(ino, first, CHUNKS_PER_PAGE + 1);
    let page = all.by_ref().take(CHUNKS_PER_PAGE);
    let chunks = page.map(|(_, chunk, record)| (chunk, record.view.members.iter().map(|m| m.cs).collect())).collect();
    VolumeMsg::Chunks { chunks, next: all.next().map(|(index, ..)| index) }
}

fn record_of(event: &VolumeEvent, client: &str) -> EventRecord {
    let text = |text: &str| text.chars().take(TEXT_MAX).collect::<String>();
    let client = text(client);
    match event {
        VolumeEvent::Created { volume, size } => messages::volume_created(text(volume), size, client),
        VolumeEvent::Resized { volume, size } => messages::volume_resized(text(volume), size, client),
        VolumeEvent::Renamed { volume, new_name } => messages::volume_renamed(text(volume), text(new_name), client),
        VolumeEvent::Overwritten { volume } => messages::volume_overwritten(text(volume), client),
        VolumeEvent::Rekeyed { volume, key } => messages::volume_rekeyed(text(volume), text(key), client),
        VolumeEvent::Deleted { volume } => messages::volume_deleted(text(volume), client),
        VolumeEvent::TargetCreated { target } => messages::target_created(text(target), client),
        VolumeEvent::TargetChanged { target, command } => messages::target_changed(text(target), text(command), client),
        VolumeEvent::TargetDeleted { target } => messages::target_deleted(text(target), client),
        VolumeEvent::Snapshot { volume, event } => stores::record_of(text(volume), event, client, text),
        VolumeEvent::WriterRefused { volume, reason } => messages::writer_refused(client, text(volume), text(reason)),
        VolumeEvent::GuestRefused { guest } => messages::guest_refused(client, text(guest)),
        VolumeEvent::Backup(event) => backups::record_of(event, client, text),
        VolumeEvent::Mirror(event) => mirrors::record_of(event, client, text),
        VolumeEvent::GatewayStarted => messages::gateway_started(client),
        VolumeEvent::GatewayStopped => messages::gateway_stopped(client),
        VolumeEvent::GatewayFailed { reason } => messages::gateway_failed(client, text(reason)),
        VolumeEvent::Lun { target, lun, event } => match event {
            LunEvent::Preempted { initiator, key } => {
                messages::lun_preempted(text(target), lun, text(initiator), format_args!("{key:#x}"))
            }
            LunEvent::Cleared { initiator } => messages::lun_cleared(text(target), lun, text(initiator)),
            LunEvent::GatewayFenced { port } => messages::lun_gateway_fenced(text(target), lun, port),
            LunEvent::PathOptimized { port } => messages::lun_path_optimized(text(target), lun, port),
        },
    }
}
