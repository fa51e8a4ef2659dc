//! The leader's part in mirroring: it keeps copies read-only, lists the mirrors, hides the keys of peers, and logs events.

use super::backups::{CAUSE_MAX, describe_record, wall_seconds};
use super::{attached_sessions, entries_after, lookup, marks, xattr};
use crate::context::Context;
use crate::sessions::Sessions;
use meta_state::{EventRecord, ROOT, State, messages};
use serde_json::Value;
use types::{InodeId, SessionId};
use wire::file_snapshots::{Change, SnapshotId};
use wire::locks::LockFamily;
use wire::names::{MetaError, MetaOp};
use wire::volume::mirrors::{
    ATTEMPT_XATTR, MEMBER_XATTR, MIRROR_XATTR, MIRRORS_DIRECTORY, MirrorEvent, MirrorListing, PEERS_DIRECTORY,
    is_mirror_snapshot,
};
use wire::volume::{MARKS_XATTR, Marks, VolumeMsg};

const MIRRORS_PER_PAGE: usize = 128;

/// Answers [`VolumeMsg::ListMirrors`].
pub(crate) fn list(cx: &Context, sessions: &Sessions, after: Vec<u8>) -> VolumeMsg {
    let entries = |directory: &str, after| {
        lookup(&cx.state, ROOT, directory.into()).map(|ino| entries_after(&cx.state, ino, after)).into_iter().flatten()
    };
    let page = entries(MIRRORS_DIRECTORY, after).take(MIRRORS_PER_PAGE);
    let mirrors = Vec::from_iter(page.map(|entry| describe_record(cx, sessions, entry, [MIRROR_XATTR, ATTEMPT_XATTR])));
    VolumeMsg::Mirrors(MirrorListing {
        now: wall_seconds(cx),
        restore: cx.state.restore().map_or(0, |restore| restore.first_new_chunk.0),
        has_peers: entries(PEERS_DIRECTORY, Vec::new()).next().is_some(),
        next: mirrors.get(MIRRORS_PER_PAGE - 1).map(|last| last.name.clone()),
        mirrors,
    })
}

/// Whether the file is a copy, and the session does not hold the lock of its mirror. Ending a receiver's session thus fences it.
pub(crate) fn is_read_only(state: &State, ino: InodeId, session: SessionId) -> bool {
    let mirror = marks(state, ino).and_then(|marks| marks.mirror).filter(|mirror| state.inode(*mirror).is_some());
    mirror.is_some_and(|mirror| attached_sessions(state, mirror).all(|holder| holder != session))
}

/// Whether a promotion may need the snapshot.
pub(crate) fn is_recovery_point(state: &State, SnapshotId { ino, id }: SnapshotId) -> bool {
    marks(state, ino).is_some_and(|marks| marks.mirror.is_some())
        && state.snapshots_of(ino).any(|snapshot| snapshot.id == id && is_mirror_snapshot(&snapshot.name))
}

/// Whether the name has the form `unsent-TIME-XXXX`. A failback leaves the only copy of some writes in such a snapshot.
pub(crate) fn has_unsent_writes(name: &str) -> bool {
    name.strip_prefix("unsent-").and_then(|rest| rest.rsplit_once('-')).is_some_and(|(time, id)| {
        time.starts_with(|c: char| c.is_ascii_digit()) && id.len() == 4 && id.bytes().all(|c| c.is_ascii_hexdigit())
    })
}

/// Returns a snapshot that a primary keeps only for its next transfer. Without it, that transfer merely sends more.
pub(crate) fn unused_base(state: &State, ino: InodeId) -> Option<SnapshotId> {
    xattr(state, ino, MEMBER_XATTR)?;
    if marks(state, ino).is_some_and(|marks| marks.mirror.is_some() || marks.incomplete.is_some()) {
        return None;
    }
    let bases = state.snapshots_of(ino).filter(|snapshot| !snapshot.is_deleted && is_mirror_snapshot(&snapshot.name));
    // The copy is most likely to have the oldest one.
    bases.rev().map(|base| SnapshotId { ino, id: base.id }).find(|base| !state.is_snapshot_in_use(*base))
}

pub(crate) enum Activity {
    Sending,
    Idle,
    /// The mirror is paused, or its last transfer has failed.
    Stopped,
}

/// Returns what the mirror of a volume is doing. It reads the records of all mirrors.
pub(crate) fn activity(state: &State, volume: InodeId) -> Activity {
    let json = |ino, name| serde_json::from_slice::<Value>(&xattr(state, ino, name)?).ok();
    let find = || {
        let member = String::from_utf8(xattr(state, volume, MEMBER_XATTR)?).ok()?;
        let id = u64::from_str_radix(member.split_once(' ')?.0, 16).ok()?;
        let files = entries_after(state, lookup(state, ROOT, MIRRORS_DIRECTORY.into())?, Vec::new());
        files
            .filter_map(|file| Some((file.attr.ino, json(file.attr.ino, MIRROR_XATTR)?)))
            .find(|(_, record)| record["id"] == id)
    };
    match find() {
        Some((ino, _)) if json(ino, ATTEMPT_XATTR).is_some_and(|last| last["failure"].is_object()) => Activity::Stopped,
        Some((ino, _)) if attached_sessions(state, ino).next().is_some() => Activity::Sending,
        Some((_, record)) if record["paused"] == false => Activity::Idle,
        _ => Activity::Stopped,
    }
}

/// Refuses those changes of a copy that need no write lease.
pub(crate) fn check_change(state: &State, session: SessionId, op: &MetaOp) -> Option<MetaError> {
    let is_protected = |ino: InodeId| is_read_only(state, ino, session);
    let is_refused = match op {
        MetaOp::Unlink { .. } | MetaOp::Rename { .. } => {
            let volumes = super::directory(state)?;
            let entries = op.changed_entries().into_iter().filter(|(parent, _)| *parent == volumes);
            entries.filter_map(|(parent, name)| lookup(state, parent, name)).any(is_protected)
        }
        MetaOp::Setattr { ino, set } => set.size.is_some() && is_protected(*ino),
        MetaOp::Setxattr { ino, name, value, .. } if name == MARKS_XATTR.as_bytes() => {
            // `volume recover` removes the mark of a restore.
            let recovered = marks(state, *ino).filter(|old| old.restore_fault().is_some());
            is_protected(*ino) && recovered.is_none_or(|old| Marks::decode(value) != Marks { incomplete: None, ..old })
        }
        MetaOp::Setxattr { ino, name, .. } | MetaOp::Removexattr { ino, name } => {
            (name == MARKS_XATTR.as_bytes() || name == MEMBER_XATTR.as_bytes()) && is_protected(*ino)
        }
        MetaOp::ChangeSnapshots(change) => {
            matches!(**change, Change::Delete(snapshot) if is_protected(snapshot.ino) && is_recovery_point(state, snapshot))
        }
        _ => false,
    };
    (is_refused || is_from_fenced_holder(state, session, op)).then_some(MetaError::NotPermitted)
}

/// A client whose session ends continues in a new session, which has no locks. The copy may have been promoted
/// by then, so its mark cannot decide.
fn is_from_fenced_holder(state: &State, session: SessionId, op: &MetaOp) -> bool {
    let lacks_lock = |ino: InodeId| {
        let held = state.locks().file(ino, LockFamily::Bytes).map_or(&[][..], |(held, _)| held);
        held.iter().all(|lock| lock.owner.session != session)
    };
    match op {
        // A new record is written before it has a name.
        MetaOp::Setxattr { ino, name, .. } if name == MIRROR_XATTR.as_bytes() => {
            lacks_lock(*ino) && state.inode(*ino).is_some_and(|inode| inode.attr.nlink > 0)
        }
        MetaOp::Setxattr { ino, name, value, .. } if name == MARKS_XATTR.as_bytes() => {
            Marks::decode(value).mirror.is_some_and(lacks_lock) && lacks_lock(*ino)
        }
        MetaOp::ChangeSnapshots(change) => {
            matches!(&**change, Change::Take(all) if all.iter().any(|new| is_mirror_snapshot(&new.name) && lacks_lock(new.ino)))
        }
        _ => false,
    }
}

/// `text` cuts what a client has sent to a safe length.
pub(super) fn record_of(event: &MirrorEvent, client: String, text: fn(&str) -> String) -> EventRecord {
    match event {
        MirrorEvent::PeerSet { peer } => messages::mirror_peer_set(text(peer), client),
        MirrorEvent::PeerRemoved { peer } => messages::mirror_peer_removed(text(peer), client),
        MirrorEvent::Set { mirror } => messages::mirror_set(text(mirror), client),
        MirrorEvent::Removed { mirror } => messages::mirror_removed(text(mirror), client),
        MirrorEvent::Promoted { mirror } => messages::mirror_promoted(text(mirror), client),
        MirrorEvent::Demoted { mirror } => messages::mirror_demoted(text(mirror), client),
        MirrorEvent::Failed { mirror, cause } => {
            messages::mirror_failed(text(mirror), client, String::from_iter(cause.chars().take(CAUSE_MAX)))
        }
        MirrorEvent::Recovered { mirror } => messages::mirror_recovered(text(mirror)),
    }
}
