//! The leader's part in snapshots: it keeps unaware clients away from marked files, and answers queries about stores.

use super::is_responding;
use crate::sessions::Sessions;
use meta_state::{EventRecord, ROOT, State, messages};
use types::{InodeId, Nanos, SessionId};
use wire::LeaseKind;
use wire::coordination::SNAPSHOT_GROUP_PREFIX;
use wire::coordination::query::NodeState;
use wire::locks::LockFamily;
use wire::names::{MetaError, MetaOp, MetaOutcome, RenameMode};
use wire::volume::{
    ATTACHED_BYTE, MARKS_XATTR, Marks, STATUS_XATTR, STORES_DIRECTORY, SnapshotEvent, StoreMsg, StoreSummary,
};

const STORES_PER_PAGE: u32 = 256;
const STATUS_MAX: usize = 4096;

pub(crate) fn xattr(state: &State, ino: InodeId, name: &str) -> Option<Vec<u8>> {
    match state.query(&MetaOp::Getxattr { ino, name: name.into() }) {
        Ok(MetaOutcome::Body(value)) => Some(value),
        _ => None,
    }
}

pub(crate) fn marks(state: &State, ino: InodeId) -> Option<Marks> {
    xattr(state, ino, MARKS_XATTR).map(|value| Marks::decode(&value))
}

pub(crate) fn lookup(state: &State, parent: InodeId, name: Vec<u8>) -> Option<InodeId> {
    match state.query(&MetaOp::Lookup { parent, name }) {
        Ok(MetaOutcome::Attr { attr, .. }) => Some(attr.ino),
        _ => None,
    }
}

/// Whether a lease would let a session overwrite what a snapshot or an unfinished stream needs, or misread a clone.
pub(crate) fn bypasses_snapshots(state: &State, ino: InodeId, session: SessionId, want: LeaseKind) -> bool {
    let Some(marks) = marks(state, ino) else { return false };
    let held = state.locks().file(ino, LockFamily::Bytes).map_or(&[][..], |(held, _)| held);
    // A lock on the whole file proves nothing.
    let has_lock = |byte| held.iter().any(|lock| (lock.owner.session, lock.start) == (session, byte));
    let has_change_lock = || {
        held.iter().any(|lock| lock.owner.session == session && (lock.start..lock.end).contains(&(ATTACHED_BYTE + 1)))
    };
    let is_refused = match marks.restore_fault() {
        // Gateways may have had the volume open since before the restore.
        Some(fault) => (want != LeaseKind::Read || fault.clone_has_gaps) && !has_change_lock(),
        // A resumed stream relies on what it has written so far. Its command has one of these locks.
        None => marks.incomplete.is_some() && want != LeaseKind::Read && !has_lock(ATTACHED_BYTE) && !has_change_lock(),
    };
    if is_refused {
        return true;
    }
    let is_aware = |is_writer| marks.tracking_byte(is_writer).is_none_or(has_lock);
    !(is_aware(true) || want == LeaseKind::Read && (marks.clone.is_none() || is_aware(false)))
}

/// Refuses to remove or replace a volume that has snapshots, which read from it. `volume delete` removes its marks first.
pub(crate) fn check_removal(state: &State, op: &MetaOp) -> Option<MetaError> {
    let (parent, name) = match op {
        MetaOp::Unlink { parent, name, .. } => (*parent, name),
        MetaOp::Rename { to_parent, to_name, mode, .. } if mode.replaces() => (*to_parent, to_name),
        _ => return None,
    };
    super::directory(state).filter(|volumes| *volumes == parent)?;
    // A volume that has become a store has a second link by now.
    let ino = lookup(state, parent, name.clone()).filter(|ino| state.inode(*ino).is_some_and(|i| i.attr.nlink == 1))?;
    let has_native = state.snapshots_of(ino).any(|snapshot| !snapshot.is_deleted);
    (has_native || marks(state, ino)?.origin.is_some()).then_some(MetaError::Unsupported)
}

/// Refuses the operations of a mount or an `fs` command that would separate a volume from its csnap store.
pub(crate) fn check_file_operation(state: &State, op: &MetaOp) -> Option<MetaError> {
    let volumes = || super::directory(state);
    let ino = match op {
        MetaOp::Rename { parent, name, to_parent, to_name, mode, .. } if parent != to_parent => match volumes()? {
            from if from == *parent => lookup(state, from, name.clone())?,
            from if from == *to_parent && *mode == RenameMode::Exchange => lookup(state, from, to_name.clone())?,
            _ => return None,
        },
        MetaOp::Setxattr { ino, name, .. } | MetaOp::Removexattr { ino, name } if name == MARKS_XATTR.as_bytes() => {
            *ino
        }
        _ => return None,
    };
    let own = marks(state, ino).filter(|marks| marks.origin.is_some() || marks.clone.is_some())?;
    // `cp -a` gives a copy the marks of its original, which is the older file.
    let is_alike =
        |other: &InodeId| marks(state, *other).is_some_and(|m| (m.origin, m.clone) == (own.origin, own.clone));
    (entries(state, volumes()?).filter(is_alike).min() == Some(ino)).then_some(MetaError::Unsupported)
}

fn entries(state: &State, directory: InodeId) -> impl Iterator<Item = InodeId> {
    let page = move |after| match state.query(&MetaOp::Readdir { ino: directory, after, limit: STORES_PER_PAGE }) {
        Ok(MetaOutcome::Names { entries, .. }) => Some(entries),
        _ => None,
    };
    let pages = std::iter::successors(page(Vec::new()), move |previous| page(previous.last()?.name.clone()));
    pages.flatten().map(|entry| entry.attr.ino)
}

pub(super) fn answer(state: &State, sessions: &Sessions, now: Nanos, query: StoreMsg) -> Option<StoreMsg> {
    let directory = || lookup(state, ROOT, STORES_DIRECTORY.into());
    Some(match query {
        StoreMsg::List { after } => {
            let page = |ino| state.query(&MetaOp::Readdir { ino, after, limit: STORES_PER_PAGE }).ok();
            let Some(MetaOutcome::Names { entries, .. }) = directory().and_then(page) else {
                return Some(StoreMsg::Stores(Vec::new()));
            };
            StoreMsg::Stores(entries.into_iter().map(|entry| summary(state, entry.name, entry.attr.ino)).collect())
        }
        StoreMsg::Get { name } => {
            let ino = directory().and_then(|parent| lookup(state, parent, name.clone()));
            StoreMsg::Stores(ino.map(|ino| summary(state, name, ino)).into_iter().collect())
        }
        StoreMsg::IsResponding(client) => {
            let attached = sessions.of_client(client);
            StoreMsg::Is(attached.is_some_and(|attached| is_responding(attached, now)))
        }
        StoreMsg::IsPoweredOff { node } => {
            let node = state.coordination().nodes.by_name(&node);
            StoreMsg::Is(node.is_some_and(|(_, node)| node.state == NodeState::Fenced && node.is_powered_off))
        }
        StoreMsg::Stores(_) | StoreMsg::Is(_) => return None,
    })
}

fn summary(state: &State, name: Vec<u8>, ino: InodeId) -> StoreSummary {
    let group = state.coordination().groups.get(&format!("{SNAPSHOT_GROUP_PREFIX}{}", String::from_utf8_lossy(&name)));
    let active = group.and_then(|group| {
        let (owner, epoch) = group.active?;
        group.members.into_iter().find(|(member, _)| member.owner == owner).map(|(member, _)| (member.node, epoch))
    });
    let status = xattr(state, ino, STATUS_XATTR).filter(|value| value.len() <= STATUS_MAX).unwrap_or_default();
    StoreSummary { name, status, active }
}

/// `text` cuts what a client has sent to a safe length.
pub(super) fn record_of(
    volume: String,
    event: &SnapshotEvent,
    client: String,
    text: fn(&str) -> String,
) -> EventRecord {
    match event {
        SnapshotEvent::Taken(name) => messages::snapshot_taken(volume, text(name), client),
        SnapshotEvent::Deleted(name) => messages::snapshot_deleted(volume, text(name), client),
        SnapshotEvent::RolledBack(name) => messages::volume_rolled_back(volume, text(name), client),
        SnapshotEvent::Cloned { name, clone } => messages::snapshot_cloned(volume, text(name), text(clone), client),
        SnapshotEvent::Flattened => messages::volume_flattened(volume, client),
        SnapshotEvent::Converted => messages::volume_converted(volume, client),
        SnapshotEvent::Dropped(name) => messages::snapshot_dropped(volume, text(name)),
        SnapshotEvent::Problem(problem) => messages::snapshot_problem(volume, text(problem)),
    }
}
