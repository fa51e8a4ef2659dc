//! The lease state of one file.

use super::file_table::Holders;
use super::reclaim::{Reclaims, RevokedWriter};
use super::share::{Contention, EndQuery, ProxyLease, Share};
use super::suspects::Suspects;
use crate::attr_caches::Wait;
use crate::context::Context;
use crate::limits::{RECALL_STALL_TIMEOUT, RECALL_TOTAL_TIMEOUT};
use crate::requests::OpRequest;
use crate::sessions::Sessions;
use host::node::Effects;
use std::collections::{BTreeMap, VecDeque};
use types::{InodeId, LeaseEpoch, Nanos, SessionId};
use wire::{FromMds, LeaseKind};

/// A lease that was granted in this term or redeclared from an earlier one.
#[derive(Clone, Debug)]
pub(super) struct Held {
    pub kind: LeaseKind,
    pub epoch: LeaseEpoch,
    /// The epoch since which this session has held the file without another holder in between.
    pub exclusive_since: LeaseEpoch,
    /// The earlier lease of the same session that this one replaces.
    pub replaces: LeaseEpoch,
    /// For a write proxy, the share whose operations it executes.
    pub share: LeaseEpoch,
    pub recalled: Option<Recalled>,
    pub reclaims: Reclaims,
}

impl Held {
    pub fn new(kind: LeaseKind, epoch: LeaseEpoch) -> Held {
        let (replaces, share) = (LeaseEpoch::NONE, LeaseEpoch::NONE);
        Held { kind, epoch, exclusive_since: epoch, replaces, share, recalled: None, reclaims: Reclaims::default() }
    }

    /// Returns the record to keep when this lease is revoked from `session`, or `None` for a read lease.
    pub fn revoked(&self, session: SessionId) -> Option<RevokedWriter> {
        let Held { epoch, exclusive_since, reclaims, .. } = *self;
        (self.kind == LeaseKind::Write).then_some(RevokedWriter {
            session,
            epoch,
            exclusive_since,
            reclaims,
            min_epoch_proposed: false,
        })
    }
}

/// The recall of a lease that another session is waiting for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Recalled {
    pub since: Nanos,
    pub sent: Nanos,
    /// When the holder last replied to the recall.
    pub last_reply: Nanos,
    /// When the holder last made progress.
    pub last_progress: Nanos,
    /// The remaining work that it reported then.
    pub remaining: u64,
}

impl Recalled {
    pub fn new(now: Nanos) -> Recalled {
        Recalled { since: now, sent: now, last_reply: now, last_progress: now, remaining: u64::MAX }
    }

    /// Returns true if the holder has reported that it is returning the lease.
    pub fn has_replied(&self) -> bool {
        self.remaining < u64::MAX
    }

    /// Returns true if the holder was silent for `timeout`, stopped making progress, or exceeded the total time limit.
    pub fn is_overdue(&self, now: Nanos, timeout: Nanos) -> bool {
        now.since(self.last_reply) >= timeout
            || now.since(self.last_progress) >= RECALL_STALL_TIMEOUT
            || now.since(self.since) >= RECALL_TOTAL_TIMEOUT
    }

    /// Keeps the time for which the holder cannot make progress from counting against it.
    pub fn excuse(&mut self, now: Nanos) {
        self.last_progress = now;
        self.since = self.since.max(Nanos(now.0.saturating_sub(RECALL_STALL_TIMEOUT.0)));
    }

    /// Records the remaining work that the holder reported.
    pub fn record_progress(&mut self, now: Nanos, left: u64) {
        self.last_reply = now;
        if left < self.remaining {
            self.remaining = left;
            self.last_progress = now;
        }
    }
}

/// A session that is waiting for a lease.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Waiter {
    pub session: SessionId,
    pub want: LeaseKind,
}

/// A revoked lease whose holder has not acknowledged the revocation yet.
#[derive(Clone, Debug)]
pub(super) struct Revoked {
    pub session: SessionId,
    pub epoch: LeaseEpoch,
    /// Epoch of the fence that revoked the lease.
    pub fence: LeaseEpoch,
    pub since: Nanos,
    pub sent: Nanos,
    /// True if the holder is unresponsive and the revocation was proposed to the log, so that later leaders know of it.
    pub min_epoch_proposed: bool,
    /// True once the revocation is committed and all chunks of the file are marked for fencing.
    pub fenced_all: bool,
}

/// The lease state of one file.
#[derive(Clone, Debug, Default)]
pub(super) struct FileLease {
    pub holders: Holders,
    /// Waiting sessions. The leader also queues here, as `SessionId::GROUP`, when it needs the file without holders.
    pub queue: VecDeque<Waiter>,
    /// Pending layout changes. Each has one `SessionId::GROUP` entry in `queue`.
    pub layouts: VecDeque<OpRequest>,
    pub revoked: Vec<Revoked>,
    /// Sessions with an unacknowledged revocation, each with the time until which its kernel may still serve cached
    /// pages.
    pub cached_until: BTreeMap<SessionId, Nanos>,
    /// Chunks that must be taken over before the next grant.
    pub suspects: Suspects,
    pub fence_scan: Option<FenceScan>,
    /// The most recently revoked writer, until the next grant.
    pub last_writer: Option<RevokedWriter>,
    /// Until then, the writer is taken to wait for a chunk that lacks servers.
    pub blocked_until: Nanos,
    /// Attribute queries that are waiting for the writer.
    pub stats: Vec<OpRequest>,
    /// When the first of those was queued.
    pub stats_since: Nanos,
    /// The next writer, and the attribute invalidations that must complete before it gets the lease.
    pub invalidating: Option<(SessionId, Vec<Wait>)>,
    /// Set while several sessions write the file through a write proxy.
    pub share: Option<Share>,
    pub contention: Contention,
    /// A size query sent to the write proxy, which replies without returning its lease.
    pub end_query: Option<EndQuery>,
    /// Write proxy leases that are not known to have ended.
    pub proxy_leases: Vec<ProxyLease>,
}

impl FileLease {
    pub fn writer(&self) -> Option<(SessionId, LeaseEpoch)> {
        self.holders.iter().find(|(_, h)| h.kind == LeaseKind::Write).map(|(s, h)| (*s, h.epoch))
    }

    /// Returns true if the session's read lease can be upgraded to a write lease without being returned first. That is
    /// not possible if chunks need a takeover, which requires that the file has no holders.
    pub fn may_upgrade(&self, session: SessionId) -> bool {
        let reads = |h: &Held| h.kind == LeaseKind::Read && h.recalled.is_none();
        self.holders.get(&session).is_some_and(reads) && self.suspects.is_empty() && self.revoked.is_empty()
    }

    /// Returns true if a writer was revoked and the file size is unknown until its chunks have been taken over. `busy`
    /// means that such a takeover is in progress.
    pub fn is_recovering_end(&self, busy: bool) -> bool {
        self.has_unfenced_revocations()
            || (self.last_writer.is_some() && (busy || (self.holders.is_empty() && !self.suspects.is_empty())))
    }

    /// Removes the session's lease requests and unacknowledged revocations. Returns true if it had any.
    pub fn forget_waits_of(&mut self, session: SessionId) -> bool {
        let before = self.queue.len() + self.revoked.len();
        self.queue.retain(|w| w.session != session);
        self.revoked.retain(|revoked| revoked.session != session);
        self.queue.len() + self.revoked.len() < before
    }

    /// Recalls the session's lease, unless it has been recalled before.
    pub fn recall(&mut self, cx: &Context, sessions: &Sessions, ino: InodeId, session: SessionId, fx: &mut Effects) {
        if let Some(held) = self.holders.get_mut(&session).filter(|held| held.recalled.is_none()) {
            held.recalled = Some(Recalled::new(cx.now));
            sessions.send(session, FromMds::Recall { ino, epoch: held.epoch, keep: LeaseKind::None }, fx);
        }
    }

    pub fn revocation(&mut self, session: SessionId, epoch: LeaseEpoch) -> Option<&mut Revoked> {
        self.revoked.iter_mut().find(|revoked| revoked.session == session && revoked.epoch == epoch)
    }

    /// Returns true if a revoked holder has neither acknowledged nor had all its chunks fenced.
    pub fn has_unfenced_revocations(&self) -> bool {
        self.revoked.iter().any(|revoked| !revoked.fenced_all)
    }

    pub fn has_waiters(&self) -> bool {
        !self.queue.is_empty() || !self.stats.is_empty()
    }

    /// Returns true if the file's entry can be removed.
    pub fn is_idle(&self) -> bool {
        self.holders.is_empty() && self.has_only_holders() && self.fence_scan.is_none_or(|scan| scan.next.is_none())
    }

    /// Returns true if no timer runs for the file, and no session waits for it.
    pub fn is_quiet(&self) -> bool {
        self.has_only_holders() && self.invalidating.is_none() && self.holders.values().all(|h| h.recalled.is_none())
    }

    fn has_only_holders(&self) -> bool {
        self.queue.is_empty()
            && self.revoked.is_empty()
            && self.cached_until.is_empty()
            && self.suspects.is_empty()
            && self.last_writer.is_none()
            && self.stats.is_empty()
            && self.share.is_none()
            && self.proxy_leases.is_empty()
            && self.end_query.is_none()
    }
}

/// The progress of a search for the chunks that fenced sessions can still reach, if it takes more than one turn.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FenceScan {
    /// The scan starts over after a further fence.
    pub fences_started: u64,
    /// It passes over chunks whose only members without a fence are dead. It starts over if this changes too.
    pub skips_dead: bool,
    /// The index of the next chunk, or `None` at the end.
    pub next: Option<u32>,
}
