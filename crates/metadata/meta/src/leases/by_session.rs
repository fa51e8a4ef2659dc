//! What happens to all leases of one session when it attaches or detaches.

use super::Leases;
use super::file::{FileLease, Held};
use crate::context::Context;
use crate::sessions::Sessions;
use marks::coverage_point;
use std::collections::{BTreeMap, BTreeSet};
use types::{InodeId, LeaseEpoch, Nanos, SessionId};
use wire::LeaseKind;
use wire::meta::HeldLease;

impl Leases {
    /// Records the leases that an attaching session declares, and returns those that it has lost. Only its first attach
    /// in a term can add leases.
    pub fn redeclare(
        &mut self,
        cx: &Context,
        sessions: &Sessions,
        session: SessionId,
        declared: &[HeldLease],
        is_first: bool,
    ) -> Vec<HeldLease> {
        let (now, mut revoked, mut lost) = (cx.now, vec![], vec![]);
        for lease in declared {
            let HeldLease { ino, epoch, kind, .. } = *lease;
            let known = self.files.get(&ino).and_then(|file| file.holders.get(&session)).map(|held| held.epoch);
            if known == Some(epoch) {
                continue;
            }
            let has_ended = cx.state.inode(ino).is_none_or(|inode| epoch < inode.min_lease_epoch);
            if !is_first || epoch.term() >= self.term || known.is_some() || has_ended {
                revoked.push(*lease);
                continue;
            }
            // The lease is redeclared from an older term. If two leases conflict, the higher epoch wins.
            let conflicts =
                |(_, other): &(&SessionId, &Held)| kind == LeaseKind::Write || other.kind == LeaseKind::Write;
            let rivals = self.files.get(&ino).into_iter().flat_map(|file| file.holders.iter()).filter(conflicts);
            let rivals: Vec<(SessionId, LeaseEpoch)> = rivals.map(|(rival, held)| (*rival, held.epoch)).collect();
            if let Some(higher) = rivals.iter().map(|(_, epoch)| *epoch).max()
                && higher > epoch
            {
                coverage_point!("session.redeclared-too-late");
                // Track the revocation until the client acknowledges it, because a later leader might accept the lease.
                self.record_revocation(ino, session, epoch, higher, (now, now));
                revoked.push(*lease);
                continue;
            }
            coverage_point!("session.redeclared-over-others");
            for (rival, lower) in rivals {
                self.files.remove_holder(ino, rival);
                self.record_revocation(ino, rival, lower, epoch, (now, Nanos::ZERO));
                lost.push((ino, rival));
            }
            self.files.insert_holder(ino, session, Held::new(kind, epoch));
            self.dirty.extend(self.files.is_active(ino).then_some(ino));
        }
        lost.extend(revoked.iter().map(|lease| (lease.ino, session)));
        for (ino, session) in lost {
            self.track_stale_pages(cx, sessions, ino, session);
        }
        revoked
    }

    /// Returns a session's leases from `first` on, oldest first.
    pub fn leases_from(
        &self,
        session: SessionId,
        first: (LeaseEpoch, InodeId),
    ) -> impl Iterator<Item = (LeaseEpoch, InodeId)> {
        self.files.leases_from(session, first)
    }

    /// Returns the oldest fence that revoked a lease of each session without its acknowledgement.
    pub fn unacknowledged_fences(&self) -> BTreeMap<SessionId, LeaseEpoch> {
        let mut oldest = BTreeMap::new();
        for revocation in self.files.active().flat_map(|(_, f)| &f.revoked) {
            oldest
                .entry(revocation.session)
                .and_modify(|fence: &mut LeaseEpoch| *fence = revocation.fence.min(*fence))
                .or_insert(revocation.fence);
        }
        oldest
    }

    /// Returns the epoch up to which the session knows of all its revocations.
    pub fn settled(&self, session: SessionId) -> LeaseEpoch {
        let revoked =
            self.files.active().flat_map(|(_, f)| &f.revoked).filter(|revocation| revocation.session == session);
        self.settled_before(session, revoked.map(|revocation| revocation.fence).min())
    }

    /// Like [`Self::settled`], given the session's entry in [`Self::unacknowledged_fences`].
    pub fn settled_before(&self, session: SessionId, fence: Option<LeaseEpoch>) -> LeaseEpoch {
        // This leader does not know the fences of the term from which a lease was redeclared.
        let redeclared = self.files.leases_of(session).next().map(|(epoch, _)| epoch).filter(|e| e.term() < self.term);
        redeclared.into_iter().chain(fence.map(|fence| LeaseEpoch(fence.0 - 1))).fold(self.newest(), LeaseEpoch::min)
    }

    /// Removes the lease requests and unacknowledged revocations of a session that has detached.
    pub fn forget_waits_of(&mut self, session: SessionId) {
        self.dirty
            .extend(self.files.active_mut().filter_map(|(ino, file)| file.forget_waits_of(session).then_some(ino)));
    }

    /// Returns the files on which one of these sessions has a write lease, or has not acknowledged a revocation.
    pub fn writable_files(&self, writers: &[SessionId]) -> Vec<InodeId> {
        let held = writers.iter().flat_map(|session| self.files.leases_of(*session)).map(|(_, ino)| ino);
        let is_written =
            |ino: &InodeId| self.files.get(ino).and_then(FileLease::writer).is_some_and(|(s, _)| writers.contains(&s));
        let revoked = self.files.active().filter(|(_, f)| f.revoked.iter().any(|d| writers.contains(&d.session)));
        held.filter(is_written).chain(revoked.map(|(ino, _)| ino)).collect::<BTreeSet<_>>().into_iter().collect()
    }
}
