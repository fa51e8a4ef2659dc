//! The client's lease on one file: when to request it, which grants to accept, and when to return it.

use crate::calls::{CallPurpose, Calls};
use crate::env::Env;
use crate::quota::FileAccounts;
use crate::session::Session;
use host::node::Effects;
use marks::{coverage_point, invariant};
use replica::rules::Rules;
use types::{ChunkId, InodeId, LeaseEpoch, Nanos, Seq};
use wire::details::{InodeFlags, LeaseTerms};
use wire::file_snapshots::{Base, SnapshotTerms};
use wire::meta::{FileEnd, Grant, HeldLease};
use wire::names::MetaOp;
use wire::{LeaseKind, ToMds};

const RETURN_RETRY_INTERVAL: Nanos = Nanos::from_millis(500);
/// A lease request that is neither granted nor refused within this time is repeated.
const OPEN_RETRY_INTERVAL: Nanos = Nanos::from_millis(1000);
/// How long a recalled lease may still serve the operations that waited for it. Without this, two hosts could pass a
/// file back and forth with neither making progress.
pub(crate) const LEASE_TIME_SLICE: Nanos = Nanos::from_millis(50);
/// An application that submits its next request within this time of the last completion counts as streaming.
const STREAMING_GAP: Nanos = Nanos::from_millis(2);
/// How long after the grant a streaming application may keep a lease that other clients are waiting for.
const STREAMING_HOLD: Nanos = Nanos::from_millis(10);
/// Requests begun within this time after a lease starts being returned are still served, because a front end needs some
/// reads and writes to drop its pages. Without a limit, an application that never pauses would hold the file forever.
const RETURN_GRACE: Nanos = Nanos::from_millis(10);

/// A lease that this client holds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Lease {
    pub kind: LeaseKind,
    pub epoch: LeaseEpoch,
    /// When it was granted.
    pub since: Nanos,
    /// For a write proxy, the share epoch whose operations it may execute.
    pub share: LeaseEpoch,
}

/// How a grant relates to the leases that the client has held (L8).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum GrantKind {
    /// It is a duplicate, or was overtaken by another message.
    Stale,
    /// Its lease has already ended here, which the leader does not know.
    Ended,
    /// No lease is held.
    New,
    /// It replaces the held lease without a gap, which preserves the file's state and the front end's cache.
    Upgrade,
    /// It does not replace the held lease, so the leader has already ended that one.
    AfterLoss,
}

/// What a recall refers to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Recalled {
    Held,
    /// A lease other than the held one. It needs no reply.
    Other,
    /// A lease whose grant never arrived, or that was revoked.
    Nothing,
}

/// The state of the lease on one file.
#[derive(Debug, Default)]
pub(crate) struct FileLease {
    ino: InodeId,
    current: Option<Lease>,
    /// The flags that came with the write lease.
    flags: InodeFlags,
    snapshots: SnapshotTerms,
    /// The quotas that limit the file's size.
    accounts: FileAccounts,
    /// Highest epoch seen in any grant, recall or revocation. Grants up to this epoch are ignored (L8).
    ignore_grants_upto: LeaseEpoch,
    /// When the pending request was last sent. Requests are repeated because a grant can be lost in a leader change.
    requested_at: Option<Nanos>,
    /// The queued operations need a lease of this client's own instead of a write proxy.
    needs_own_lease: bool,
    /// Applications modify the file through memory mappings while other hosts use it, so reads also request a write
    /// lease. Under a read lease the kernel could not drop a dirty page, because it must write the page first.
    reads_need_write_lease: bool,
    /// Epoch of the current or most recent lease.
    last_epoch: LeaseEpoch,
    /// The write lease `last_epoch` was revoked, and no leader has granted the file to another session since.
    reclaimable: bool,
    /// No other session has held the file between the previous lease and the current one.
    continued: bool,
    recalled: bool,
    /// When the return of the lease began. Requests submitted later wait for the next lease.
    draining_since: Option<Nanos>,
    /// When the application's last read or write completed.
    served: Nanos,
    /// The next request followed immediately, so the application is streaming.
    streaming: bool,
    closing: bool,
    /// The file was closed with unflushed writes. The lease that their flush needs is returned afterwards.
    closes_after_flush: bool,
    /// When the lease was last sent back to the leader, which has not confirmed that yet.
    returning: Option<Nanos>,
}

impl FileLease {
    pub fn new(ino: InodeId, ignore_grants_upto: LeaseEpoch) -> FileLease {
        FileLease { ino, ignore_grants_upto, ..FileLease::default() }
    }

    pub fn check_invariants(&self) {
        match self.current {
            Some(lease) => {
                invariant!(
                    lease.epoch == self.last_epoch && lease.epoch <= self.ignore_grants_upto,
                    "the current lease is the latest, and is not accepted again (L8): {self:?}"
                );
                invariant!(!self.reclaimable, "only a lease that has ended is reclaimed: {self:?}");
            }
            None => {
                invariant!(
                    self.returning.is_none() && self.draining_since.is_none(),
                    "only the current lease is being returned: {self:?}"
                );
            }
        }
    }

    pub fn ino(&self) -> InodeId {
        self.ino
    }
    /// The lease, even if it is being returned.
    pub fn current(&self) -> Option<Lease> {
        self.current
    }
    /// The lease, unless it is being returned.
    pub fn held(&self) -> Option<Lease> {
        self.current.filter(|_| self.returning.is_none())
    }
    pub fn epoch(&self) -> Option<LeaseEpoch> {
        self.current.map(|lease| lease.epoch)
    }
    pub fn kind(&self) -> LeaseKind {
        self.current.map_or(LeaseKind::None, |lease| lease.kind)
    }
    pub fn is_write(&self) -> bool {
        self.kind() == LeaseKind::Write
    }
    /// The epoch of the lease if it is a write lease.
    pub fn write_epoch(&self) -> Option<LeaseEpoch> {
        self.epoch().filter(|_| self.is_write())
    }
    pub fn flags(&self) -> InodeFlags {
        self.flags
    }
    /// What came with the latest lease.
    pub fn snapshots(&self) -> SnapshotTerms {
        self.snapshots
    }
    /// Returns the base of a clone, if the block at `offset` can be inherited from it.
    pub fn base_at(&self, offset: u64) -> Option<Base> {
        self.snapshots.base.filter(|base| offset < base.size)
    }
    /// Records a truncation, which also limits what a clone inherits.
    pub fn on_truncated(&mut self, size: u64) {
        self.snapshots.base.iter_mut().for_each(|base| base.size = base.size.min(size));
    }
    pub fn accounts(&self) -> &FileAccounts {
        &self.accounts
    }
    pub fn accounts_mut(&mut self) -> &mut FileAccounts {
        &mut self.accounts
    }
    pub fn ignores_grants_upto(&self) -> LeaseEpoch {
        self.ignore_grants_upto
    }
    pub fn is_requested(&self) -> bool {
        self.requested_at.is_some()
    }
    /// Whether no other session has held the file between the previous lease and the current one.
    pub fn is_continued(&self) -> bool {
        self.continued
    }
    pub fn is_recalled(&self) -> bool {
        self.recalled
    }
    pub fn is_closing(&self) -> bool {
        self.closing
    }
    pub fn is_returning(&self) -> bool {
        self.returning.is_some()
    }
    /// Whether the lease is not about to be requested, granted or returned.
    pub fn is_idle(&self) -> bool {
        !self.is_requested() && !self.is_returning() && !self.recalled && !self.closing
    }
    /// Whether a request submitted at `since` must wait for the next lease.
    pub fn is_for_next_lease(&self, since: Nanos) -> bool {
        self.draining_since.is_some_and(|draining| since > draining + RETURN_GRACE)
    }
    /// Whether chunk read leases are unusable under this lease. A leader cannot settle the fences of earlier terms with
    /// a session that still holds leases from them.
    pub fn lacks_read_leases(&self, session: &Session) -> bool {
        session.has_unsettled_fences() && self.epoch().is_some_and(|epoch| epoch.term() < session.term())
    }

    /// Requests a lease for operations that need one of kind `needed`. `can_forward` means that a write proxy could
    /// execute all of them. A read lease that is already held stays valid until the new lease arrives.
    pub fn request(&mut self, needed: LeaseKind, can_forward: bool, calls: &mut Calls, env: &Env) {
        let (ino, kind) = (self.ino, self.kind_to_request(needed, can_forward, env));
        self.requested_at = Some(env.now());
        calls.call_with_lease(CallPurpose::Lease(ino), MetaOp::Open { ino }, kind);
    }
    /// Chooses the kind of lease to request. `Shared` lets the leader choose between a lease and a write proxy.
    pub fn kind_to_request(&self, needed: LeaseKind, can_forward: bool, env: &Env) -> LeaseKind {
        let shares = env.config().shares;
        match needed {
            LeaseKind::Read if self.reads_need_write_lease => LeaseKind::Write,
            // A read lease is not granted while a proxy holds the file.
            LeaseKind::Read if shares && self.needs_own_lease => LeaseKind::Write,
            LeaseKind::Write if shares && !self.needs_own_lease && can_forward => LeaseKind::Shared,
            _ => needed,
        }
    }
    /// Makes the next request ask for a lease of this client's own instead of a write proxy.
    pub fn require_own_lease(&mut self) {
        self.needs_own_lease = true;
    }
    /// Makes reads request a write lease from now on.
    pub fn require_write_lease_for_reads(&mut self) {
        if !std::mem::replace(&mut self.reads_need_write_lease, true) {
            coverage_point!("client.greedy");
        }
    }
    /// Records that the request was answered with something other than a lease.
    pub fn end_request(&mut self) {
        self.requested_at = None;
    }
    /// Gives up a request that was answered long ago without a grant following, so that it is made again.
    pub fn expire_request(&mut self, calls: &Calls, now: Nanos) {
        if self.requested_at.is_some_and(|sent| now.since(sent) >= OPEN_RETRY_INTERVAL) {
            self.requested_at = calls.is_opening(self.ino).then_some(now);
        }
    }

    /// Classifies a grant. It is accepted only if it is newer than any seen before (L8).
    pub fn classify(&self, grant: &Grant, rules: &Rules) -> GrantKind {
        if grant.epoch <= self.ignore_grants_upto && rules.older_grants_ignored {
            let has_ended = self.epoch().is_none_or(|epoch| epoch > grant.epoch);
            return if has_ended { GrantKind::Ended } else { GrantKind::Stale };
        }
        match self.epoch() {
            None => GrantKind::New,
            Some(epoch) if epoch == grant.replaces => GrantKind::Upgrade,
            Some(_) => GrantKind::AfterLoss,
        }
    }
    /// Makes a grant the current lease.
    pub fn accept(&mut self, grant: &Grant, terms: LeaseTerms, env: &Env) {
        let Grant { kind, epoch, share, exclusive_since, .. } = *grant;
        invariant!(self.current.is_none(), "a lease ends before the next one is accepted: {self:?}");
        invariant!(epoch > self.ignore_grants_upto, "a grant is above every epoch seen for the file (L8): {self:?}");
        invariant!(
            matches!(kind, LeaseKind::Read | LeaseKind::Write),
            "a grant is for a read or write lease: {kind:?}"
        );
        self.current = Some(Lease { kind, epoch, since: env.now(), share });
        (self.flags, self.accounts) = (terms.flags, FileAccounts::of(terms.into()));
        self.snapshots = terms.snapshots;
        self.reclaimable = false;
        self.ignore_grants_upto = epoch;
        self.requested_at = None;
        self.needs_own_lease = false;
        // The leader does not know which grants never arrived, so compare with the last lease actually held.
        self.continued =
            if env.rules().chains_named { exclusive_since <= self.last_epoch } else { exclusive_since < epoch };
        self.last_epoch = epoch;
    }

    /// Handles the leader's recall of the lease `epoch`.
    pub fn on_recall(&mut self, epoch: LeaseEpoch, env: &mut Env) -> Recalled {
        let held = self.epoch();
        if held.is_some_and(|held| held > epoch) {
            return Recalled::Other;
        }
        env.resume(self.ino);
        self.recalled |= held.is_some();
        if held == Some(epoch) {
            return Recalled::Held;
        }
        self.ignore_grants_upto = self.ignore_grants_upto.max(epoch);
        self.requested_at = None;
        if held.is_none() {
            return Recalled::Nothing;
        }
        // The recall is for a replacement lease whose grant has not arrived. Both must end, the held one first.
        coverage_point!("client.recall-of-more");
        Recalled::Other
    }
    /// Starts returning the lease as if the leader had recalled it.
    pub fn give_up(&mut self, env: &mut Env) {
        self.recalled = true;
        env.resume(self.ino);
    }
    /// Drops a recall that has no lease to apply to.
    pub fn clear_recall(&mut self) {
        self.recalled = false;
    }
    /// Returns the lease as soon as no operation needs it.
    pub fn close(&mut self) {
        self.closing = true;
    }
    pub fn end_close(&mut self) {
        self.closing = false;
    }
    /// Sets whether a file that was closed with unflushed writes is closed again after their flush.
    pub fn set_closes_after_flush(&mut self, closes: bool) {
        self.closes_after_flush = closes;
    }
    /// Records that the file has nothing left to flush.
    pub fn on_flushed(&mut self) {
        self.closing |= std::mem::take(&mut self.closes_after_flush);
    }
    /// Records the submission of a read or write, to detect streaming.
    pub fn note_request(&mut self, now: Nanos) {
        self.streaming = self.served != Nanos::ZERO && now.since(self.served) < STREAMING_GAP;
    }
    /// Records the completion of a read or write.
    pub fn note_served(&mut self, now: Nanos) {
        self.served = now;
    }
    /// Decides whether to prepare the return of the lease now. `pending` is the lease that waiting operations need, and
    /// `time_slice` is how long after the grant they may delay a recall.
    pub fn should_drain(&mut self, pending: LeaseKind, time_slice: Nanos, env: &mut Env) -> bool {
        let Some(lease) = self.current else { return false };
        let now = env.now();
        let has_turn = now.since(lease.since) < time_slice
            && pending != LeaseKind::None
            && lease.kind >= pending
            && self.draining_since.is_none();
        let retain_until = self.retain_until(lease);
        let is_retained = self.recalled && now < retain_until;
        if is_retained {
            env.wake_at(retain_until);
        }
        let drains = (self.recalled && !has_turn && !is_retained) || (self.closing && pending == LeaseKind::None);
        if drains && self.recalled && env.rules().latecomers_wait {
            self.draining_since.get_or_insert(now);
        }
        drains
    }
    /// Lets all requests use a recalled lease again, because it cannot be returned for now.
    pub fn postpone_drain(&mut self) {
        self.draining_since = None;
    }
    /// Until when a recalled lease is retained although no operation is pending. This lets a streaming application
    /// complete several requests per lease instead of paying for a handover on each.
    fn retain_until(&self, lease: Lease) -> Nanos {
        if self.streaming && self.draining_since.is_none() {
            (lease.since + STREAMING_HOLD).min(self.served + STREAMING_GAP)
        } else {
            Nanos::ZERO
        }
    }
    /// Returns the lease. A writer adds the size, unless the leader knows it, and the last record of each chunk.
    pub fn send_return(
        &mut self,
        end: Option<FileEnd>,
        lasts: Vec<(ChunkId, Seq)>,
        link: &mut Session,
        now: Nanos,
        fx: &mut Effects,
    ) {
        let Some(epoch) = self.epoch() else { return };
        self.returning = Some(now);
        let (session, incarnation) = link.identity();
        let (ino, keep) = (self.ino, LeaseKind::None);
        link.send(ToMds::Return { session, incarnation, ino, epoch, keep, end, lasts }, now, fx);
    }
    /// Whether the return has been unconfirmed for so long that it must be resent.
    pub fn is_return_overdue(&self, now: Nanos) -> bool {
        self.returning.is_some_and(|sent| now.since(sent) >= RETURN_RETRY_INTERVAL)
    }

    /// Records that the leader has revoked the leases up to `epoch`. Returns true if the current one is among them.
    pub fn on_revoked(&mut self, epoch: LeaseEpoch) -> bool {
        self.ignore_grants_upto = self.ignore_grants_upto.max(epoch);
        self.epoch().is_some_and(|current| current <= epoch)
    }
    /// Records, before a revoked lease is dropped, whether a new leader may be asked to continue it.
    pub fn note_suspension(&mut self, session: &Session, env: &Env) {
        self.reclaimable =
            self.is_write() && !self.is_returning() && !env.config().is_write_proxy() && session.leader_reclaims();
    }
    pub fn forbid_reclaim(&mut self) {
        self.reclaimable = false;
    }
    /// Drops the current lease.
    pub fn end(&mut self) {
        self.current = None;
        self.returning = None;
        self.recalled = false;
        self.draining_since = None;
    }
    /// Drops the request and the history, which mean nothing in the next session.
    pub fn on_session_lost(&mut self) {
        self.requested_at = None;
        self.needs_own_lease = false;
        self.ignore_grants_upto = LeaseEpoch::NONE;
        self.reclaimable = false;
    }
    /// The lease to declare to a new leader: the current one, or a revoked write lease that the leader should continue
    /// for the sake of unfinished writes. After news of a later grant that never arrived, the client cannot know who
    /// has held the file.
    pub fn declaration(&self, has_unfinished_writes: bool, rules: &Rules) -> Option<HeldLease> {
        let ino = self.ino;
        if let Some(Lease { kind, epoch, .. }) = self.current {
            return Some(HeldLease { ino, kind, epoch });
        }
        let reclaims = self.reclaimable && self.ignore_grants_upto == self.last_epoch && has_unfinished_writes;
        let revoked = HeldLease { ino, kind: LeaseKind::Write, epoch: self.last_epoch };
        (reclaims && rules.revoked_leases_are_declared).then_some(revoked)
    }
}
