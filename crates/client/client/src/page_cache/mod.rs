//! The file content that a front end has in its own cache. It is valid under the file's lease, so the front end must
//! drop it before the lease is returned, and when the lease is lost.

mod contact;

pub(crate) use contact::Contact;

use crate::env::Env;
use crate::event::{Event, REVOKE_MAX};
use crate::lease::FileLease;
use marks::coverage_point;
use types::{InodeId, LeaseEpoch, Nanos};
use wire::LeaseKind;

/// A lease that was forcibly revoked while a front end had content cached under it.
#[derive(Clone, Copy, Debug)]
struct RevokedLease {
    /// The epoch in the leader's `Revoke` message.
    epoch: LeaseEpoch,
    since: Nanos,
}

/// The state of the front end's cache of one file.
#[derive(Debug, Default)]
pub(crate) struct CachedPages {
    /// The front end has content cached under the lease.
    cached: bool,
    /// When the front end was asked to drop that content.
    revoking: Option<Nanos>,
    /// The front end is dropping content cached under a revoked lease, and the leader is waiting for that.
    revoked: Option<RevokedLease>,
}

impl CachedPages {
    pub fn is_cached(&self) -> bool {
        self.cached
    }
    /// Whether the front end is still dropping content of a revoked lease.
    pub fn is_dropping_revoked(&self) -> bool {
        self.revoked.is_some()
    }

    /// Records that the front end caches the content under the current lease, or under the one that is being waited
    /// for.
    pub fn mark_cached(&mut self, contact: &mut Contact, env: &mut Env) {
        self.cached = true;
        contact.note_pages_cached(env);
    }
    /// Records that an application's read or write has completed, whose data a front end may now have cached.
    pub fn note_served(&mut self, lease: &FileLease, contact: &mut Contact, env: &mut Env) {
        if env.config().keeps_pages && lease.held().is_some() && !self.cached {
            self.mark_cached(contact, env);
        }
    }
    /// Records that the front end no longer needs the file.
    pub fn discard(&mut self) {
        self.cached = false;
    }

    /// Asks the front end to drop its cache before the lease is returned. Returns true once the return may proceed.
    /// `pending` is the lease that the file's waiting operations need.
    pub fn revoke(&mut self, lease: &mut FileLease, pending: LeaseKind, env: &mut Env) -> bool {
        let Some(epoch) = lease.epoch().filter(|_| self.cached) else { return true };
        let Some(since) = self.revoking else {
            self.revoking = Some(env.now());
            env.notify(Event::Revoke { ino: lease.ino(), epoch });
            return false;
        };
        if lease.held().is_some_and(|held| held.kind == LeaseKind::Read) && pending == LeaseKind::Write {
            // The write may be for a page that the kernel must drop. Both would block until the read lease ends.
            lease.require_write_lease_for_reads();
        }
        env.now().since(since) >= REVOKE_MAX
    }
    /// Asks the front end to drop its cache after a forced revocation up to `epoch`. Returns false while it is doing
    /// so.
    pub fn revoke_after_fence(&mut self, lease: &FileLease, epoch: LeaseEpoch, env: &mut Env) -> bool {
        let now = env.now();
        if lease.epoch().is_some_and(|held| held <= epoch) && self.cached && env.rules().pages_dropped_first {
            coverage_point!("client.pages-revoked");
            self.clear();
            self.revoked = Some(RevokedLease { epoch, since: now });
            env.notify(Event::Revoke { ino: lease.ino(), epoch });
        }
        self.revoked.take_if(|revoked| now.since(revoked.since) >= REVOKE_MAX);
        self.revoked.is_none()
    }
    /// Handles the front end's confirmation that it has dropped what it cached under `epoch`. Returns true if the
    /// leader has revoked that lease and is waiting for the confirmation.
    pub fn on_dropped(&mut self, lease: &FileLease, epoch: LeaseEpoch, env: &mut Env) -> bool {
        if lease.epoch() == Some(epoch) {
            self.clear();
            env.resume(lease.ino());
        }
        self.revoked.take_if(|revoked| revoked.epoch == epoch).is_some()
    }
    /// Records that the front end has dropped its cache or timed out. Any caching declared from now on applies to the
    /// next lease.
    pub fn clear(&mut self) {
        (self.cached, self.revoking) = (false, None);
    }
    /// Cancels a pending request to drop the cache, which like its confirmation refers to the previous lease.
    pub fn on_lease_changed(&mut self) {
        self.revoking = None;
    }
    /// Notifies the front end that the lease has ended without a return.
    pub fn on_lease_lost(&mut self, ino: InodeId, env: &mut Env) {
        if self.cached {
            env.notify(Event::Lost { ino });
        }
        self.clear();
    }
}
