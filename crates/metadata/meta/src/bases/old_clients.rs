//! Keeps stripes away from the clients of releases without erasure coding. Such a client meets a stripe not only in the file that
//! it has opened, but also in that file's snapshots and in all its bases.

use crate::context::Context;
use crate::leases::Leases;
use crate::sessions::Sessions;
use crate::volumes::is_unreadable;
use meta_state::State;
use types::{Incarnation, InodeId, SessionId};
use wire::file_snapshots::SnapshotId;
use wire::hello::Features;
use wire::locks::{LockFamily, LockKind};
use wire::names::{MetaError, MetaOp};
use wire::volume::{ATTACHED_BYTE, BASE_READER_BYTE, READER_BYTE};

/// Returns a connected session that reads from the file, and could not once the file has stripes.
pub(crate) fn find_reader(cx: &Context, sessions: &Sessions, leases: &Leases, ino: InodeId) -> Option<SessionId> {
    let is_old =
        |user: &SessionId| sessions.is_connected(*user) && !sessions.supports(cx, *user, Features::ERASURE_CODING);
    let files = cx.state.file_snapshots();
    // A template can have thousands of clones, and most clusters have no old client.
    let has_old_clients = files.is_base(ino) && sessions.iter().any(|(session, _)| is_old(&session));
    let clones = if has_old_clients { files.live_clones(ino) } else { Default::default() };
    std::iter::once(ino)
        .chain(clones)
        .flat_map(|file| lockers(&cx.state, file).chain(leases.holders(file)))
        .find(is_old)
}

/// Returns the sessions that have a volume open, or one of its snapshots, or a csnap clone of it. All lock a byte beyond its end.
fn lockers(state: &State, ino: InodeId) -> impl Iterator<Item = SessionId> {
    let held = state.locks().file(ino, LockFamily::Bytes).map_or(&[][..], |(held, _)| held);
    held.iter().filter(|lock| lock.end > ATTACHED_BYTE).map(|lock| lock.owner.session)
}

/// Refuses the lock with which an old client opens a snapshot or a csnap clone that has stripes. It then fails at once, and not
/// when its guest first reads from a stripe.
pub(crate) fn check_open(cx: &Context, client: Incarnation, op: &MetaOp) -> Option<MetaError> {
    let MetaOp::Lock { ino, family: LockFamily::Bytes, lock, .. } = op else { return None };
    let content = match lock.start {
        READER_BYTE | BASE_READER_BYTE => SnapshotId::current(*ino),
        start => SnapshotId::of_reader_byte(*ino, start)?,
    };
    (lock.kind == LockKind::Read && is_unreadable(cx, client, content)).then_some(MetaError::NotPermitted)
}
