//! Notifications for a front end that has its own cache above this client: lease recalls and losses, attribute
//! invalidations, and unlinked files that are retained for it.

use crate::Client;
use crate::file::{File, RevokedLease};
use host::node::Effects;
use marks::mark;
use types::{InodeId, LeaseEpoch, Nanos};
use wire::LeaseKind;

/// How long a front end may take to drop its cache before the lease is returned without its confirmation. The leader
/// forcibly revokes a lease whose return makes no progress for 10 s.
pub const REVOKE_MAX: Nanos = Nanos::from_millis(1500);

/// A notification that a front end must act on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// The lease on this file is being returned. Write back dirty pages, drop the cached content, then submit
    /// [`crate::ClientOp::Revoked`]. After [`REVOKE_MAX`] the lease is returned regardless.
    Revoke {
        /// The leased file.
        ino: InodeId,
        /// The epoch of the lease.
        epoch: LeaseEpoch,
    },
    /// The lease has ended, so the file's cached content is invalid.
    Lost {
        /// The file whose cache must be dropped.
        ino: InodeId,
    },
    /// The attributes of these inodes are about to change. Invalidate the cached values, then submit
    /// [`crate::ClientOp::Forgotten`]. The change waits for that for at most one second.
    Forget {
        /// Identifies the invalidation request.
        number: u64,
        /// The inodes to invalidate.
        inos: Vec<InodeId>,
    },
    /// No leader has answered for so long that another client may be writing. Drop the cached content of all files, and
    /// cache nothing until [`Client::in_contact`] is true again.
    OutOfContact,
    /// The session has ended, and all application locks are lost.
    SessionLost,
    /// This file has been unlinked and is retained as an orphan because this session may have it open. Once the file is
    /// not open, the front end must release it with a `Forget` metadata operation. The event repeats until then.
    Nameless {
        /// The unlinked file.
        ino: InodeId,
    },
}

impl Client {
    /// Returns the events since the last call. Lease events cover only files whose content is cached (see
    /// [`crate::ClientOp::Cached`]).
    pub fn events(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.events)
    }

    /// Notifies the front end that an unlinked inode is retained for this session.
    pub(crate) fn on_orphan_retained(&mut self, ino: InodeId) {
        let event = Event::Nameless { ino };
        if !self.events.contains(&event) {
            self.events.push(event);
        }
    }
    /// Records that the front end caches this file's content under the current lease, or under the one that pending
    /// operations are waiting for. If there is neither, it must not cache, and gets [`Event::Lost`] at once.
    pub(crate) fn mark_cached(&mut self, ino: InodeId) {
        let may = |f: &&mut File| f.held().is_some() || f.lease_for_pending_ops() != LeaseKind::None;
        match self.files.get_mut(&ino).filter(may) {
            Some(f) => {
                f.cached = true;
                self.note_pages_cached();
            }
            None => self.events.push(Event::Lost { ino }),
        }
        self.dirty.insert(ino);
    }
    /// Records that an application's read or write has completed. A front end with a page cache may now have content
    /// cached under the current lease.
    pub(crate) fn note_served(&mut self, ino: InodeId) {
        let (now, pages) = (self.now, self.cfg.keeps_pages);
        let Some(f) = self.files.get_mut(&ino) else { return };
        f.served = now;
        if pages && f.held().is_some() && !f.cached {
            f.cached = true;
            self.note_pages_cached();
        }
    }
    /// Handles the front end's confirmation that it has dropped its cached content.
    pub(crate) fn on_cache_dropped(&mut self, ino: InodeId, epoch: LeaseEpoch, fx: &mut Effects) {
        if let Some(f) = self.files.get_mut(&ino)
            && f.revoked.take_if(|t| t.epoch == epoch).is_some()
        {
            self.confirm_revocation(ino, epoch, fx);
        }
        if let Some(f) = self.files.get_mut(&ino).filter(|f| f.epoch() == Some(epoch)) {
            f.cached = false;
            f.revoking = None;
            self.dirty.insert(ino);
        }
    }
    /// Asks the front end to drop its cache before the lease is returned. Returns true once the return may proceed.
    pub(crate) fn revoke_front_end_cache(&mut self, ino: InodeId, _fx: &mut Effects) -> bool {
        let now = self.now;
        let Some(f) = self.files.get_mut(&ino) else { return true };
        let Some(epoch) = f.epoch().filter(|_| f.cached) else { return true };
        match f.revoking {
            None => {
                f.revoking = Some(now);
                self.events.push(Event::Revoke { ino, epoch });
                false
            }
            Some(t) => {
                let reads = f.held().is_some_and(|l| l.kind == LeaseKind::Read);
                if reads && f.lease_for_pending_ops() == LeaseKind::Write && !f.reads_need_write_lease {
                    // The write may be for a page that the kernel must drop. Both would block until the read lease
                    // ends.
                    mark!("client.greedy");
                    f.reads_need_write_lease = true;
                }
                now.since(t) >= REVOKE_MAX
            }
        }
    }
    /// Asks the front end to drop its cache after a forced revocation up to `epoch`. Returns false while it is doing
    /// so.
    pub(crate) fn revoke_cache_after_fence(&mut self, ino: InodeId, epoch: LeaseEpoch) -> bool {
        let (now, rule) = (self.now, self.cfg.rules.pages_dropped_first);
        let Some(f) = self.files.get_mut(&ino) else { return true };
        let must_drop = f.epoch().is_some_and(|e| e <= epoch) && f.cached && rule;
        if must_drop {
            mark!("client.pages-revoked");
            (f.cached, f.revoking) = (false, None);
            f.revoked = Some(RevokedLease { epoch, since: now });
            self.events.push(Event::Revoke { ino, epoch });
        }
        f.revoked.take_if(|t| now.since(t.since) >= REVOKE_MAX);
        f.revoked.is_none()
    }
    /// Notifies the front end that the lease has ended.
    pub(crate) fn notify_lease_lost(&mut self, ino: InodeId) {
        if let Some(f) = self.files.get_mut(&ino) {
            f.revoking = None;
            if std::mem::take(&mut f.cached) {
                self.events.push(Event::Lost { ino });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ClientConfig;
    use crate::change::{Change, QueuedChange};
    use crate::file::Lease;
    use types::{Incarnation, Layout, MdsId};
    use wire::meta::Grant;
    use wire::names::{Attr, FileKind};

    const INO: InodeId = InodeId(7);

    fn client() -> Client {
        Client::new(ClientConfig::new(vec![MdsId(1)], Incarnation(1), 0), Nanos::ZERO)
    }
    fn lease(epoch: u64) -> Option<Lease> {
        let epoch = LeaseEpoch(epoch);
        let (takeover_requested_at, since, share) = (Nanos::ZERO, Nanos::ZERO, LeaseEpoch::NONE);
        Some(Lease { kind: LeaseKind::Read, epoch, takeover_requested_at, since, share })
    }

    #[test]
    fn content_may_be_cached_under_a_held_or_requested_lease() {
        let mut c = client();
        c.mark_cached(INO);
        assert_eq!(c.events(), [Event::Lost { ino: INO }], "no lease is held or requested");
        c.file(INO).waiting_reads.push_back(1);
        c.mark_cached(INO);
        c.file(INO).lease = lease(1);
        assert!(
            c.events().is_empty() && !c.revoke_front_end_cache(INO, &mut Effects::default()),
            "the lease has been granted"
        );
        assert_eq!(c.events(), [Event::Revoke { ino: INO, epoch: LeaseEpoch(1) }]);
    }

    #[test]
    fn an_upgraded_lease_is_revoked_from_the_front_end_again() {
        let mut c = client();
        let fx = &mut Effects::default();
        c.file(INO).lease = lease(1);
        c.mark_cached(INO);
        assert!(!c.revoke_front_end_cache(INO, fx));
        let grant = Grant {
            session: c.link.session,
            incarnation: Incarnation(1),
            ino: INO,
            kind: LeaseKind::Write,
            epoch: LeaseEpoch(2),
            attr: Attr::new(INO, FileKind::File, 0),
            layout: Layout::default(),
            chunks: vec![],
            losses: vec![],
            share: LeaseEpoch::NONE,
            exclusive_since: LeaseEpoch(1),
            replaces: LeaseEpoch(1),
            zero: None,
        };
        c.on_grant(grant, Default::default(), fx);
        c.on_cache_dropped(INO, LeaseEpoch(1), fx);
        assert!(!c.revoke_front_end_cache(INO, fx), "the confirmation was for the read lease");
        let asked = [1, 2].map(|e| Event::Revoke { ino: INO, epoch: LeaseEpoch(e) });
        assert_eq!(c.events(), asked);
    }

    #[test]
    fn a_write_during_revocation_makes_later_reads_request_a_write_lease() {
        let mut c = client();
        c.file(INO).lease = lease(1);
        c.mark_cached(INO);
        let fx = &mut Effects::default();
        assert!(!c.revoke_front_end_cache(INO, fx) && !c.revoke_front_end_cache(INO, fx));
        assert_eq!(c.lease_kind_to_request(INO, LeaseKind::Read), LeaseKind::Read, "nothing was written");
        c.file(INO).flush_needs_lease = true;
        assert!(!c.revoke_front_end_cache(INO, fx));
        assert_eq!(c.lease_kind_to_request(INO, LeaseKind::Read), LeaseKind::Read);
        let change = Change::Write { at: Some(0), data: vec![1].into(), buffered: false };
        c.file(INO).changes.push_back(QueuedChange::new(1, Nanos::ZERO, change));
        assert!(!c.revoke_front_end_cache(INO, fx));
        assert_eq!(c.lease_kind_to_request(INO, LeaseKind::Read), LeaseKind::Write);
    }

    #[test]
    fn caching_declared_during_a_return_applies_to_the_next_lease() {
        let mut c = client();
        c.file(INO).lease = lease(1);
        c.mark_cached(INO);
        c.on_cache_dropped(INO, LeaseEpoch(1), &mut Effects::default());
        c.return_lease(INO, &mut Effects::default());
        c.file(INO).waiting_reads.push_back(1);
        c.mark_cached(INO);
        c.on_returned(INO, LeaseEpoch(1));
        assert!(c.events().is_empty(), "nothing was cached under the old lease");
        c.file(INO).lease = lease(2);
        assert!(!c.revoke_front_end_cache(INO, &mut Effects::default()));
        assert_eq!(c.events(), [Event::Revoke { ino: INO, epoch: LeaseEpoch(2) }]);
    }
}
