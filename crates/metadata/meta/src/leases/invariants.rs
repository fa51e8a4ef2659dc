//! The invariants that hold whenever a lease is granted.

use super::Leases;
use super::file::Waiter;
use crate::context::Context;
use crate::sessions::Sessions;
use marks::invariant;
use types::{InodeId, LeaseEpoch, SessionId};
use wire::LeaseKind;
use wire::share::Sharing;

impl Leases {
    /// Runs before `waiter` becomes a holder under `epoch`.
    pub(super) fn check_grant(
        &self,
        cx: &Context,
        sessions: &Sessions,
        ino: InodeId,
        waiter: Waiter,
        epoch: LeaseEpoch,
    ) {
        if !cfg!(debug_assertions) {
            return;
        }
        let Waiter { session, want } = waiter;
        invariant!(
            self.first_waiter(ino).is_some_and(|first| first.session == session),
            "leases are granted in the order of the queue: inode {ino}"
        );
        invariant!(
            session != SessionId::GROUP && matches!(want, LeaseKind::Read | LeaseKind::Write),
            "a grant gives a client a read or write lease: inode {ino}, {waiter:?}"
        );
        invariant!(!self.is_releasing(session), "a blocked session gets no lease: inode {ino}, session {session}");
        invariant!(!self.is_frozen(ino), "no lease is granted on a frozen file: inode {ino}");
        invariant!(!self.has_pending_update(ino), "a grant waits for the file's proposed updates: inode {ino}");
        invariant!(!self.has_suspects(ino), "suspect chunks are taken over before a grant: inode {ino}");

        let min_epoch = cx.state.inode(ino).map(|inode| inode.min_lease_epoch);
        let Some(file) = self.files.get(&ino) else { return };
        let earlier = file.holders.values().map(|held| held.epoch).chain(file.revoked.iter().map(|lease| lease.epoch));
        invariant!(
            earlier.max() < Some(epoch) && min_epoch <= Some(epoch),
            "a grant has a higher epoch than every earlier lease: inode {ino}"
        );
        invariant!(
            !file.has_unfenced_revocations(),
            "a revoked lease is acknowledged or fenced before the next grant: inode {ino}"
        );
        invariant!(
            want == LeaseKind::Read
                || file.cached_until.iter().all(|(other, until)| *other == session || *until <= cx.now),
            "a writer waits until the pages cached under revoked leases have expired (C4): inode {ino}"
        );
        let may_be_declared = |writer: SessionId| writer != session && sessions.sharing(writer) != Sharing::WriteProxy;
        let revoked = file.last_writer.filter(|writer| may_be_declared(writer.session));
        invariant!(
            revoked.zip(min_epoch).is_none_or(|(writer, min_epoch)| writer.epoch < min_epoch),
            "the revocation of a write lease is committed before another session gets the file: inode {ino}"
        );
    }
}
