//! The queue of a file's waiters, and the steps by which the first one gets its lease.

use super::file::{Held, Waiter};
use super::reclaim::{ReclaimStep, RevokedWriter};
use super::{Leases, share};
use crate::attr_caches;
use crate::attr_caches::AttrCaches;
use crate::context::Context;
use crate::details;
use crate::limits::GRANT_CHUNKS;
use crate::log::{OnApply, RaftLog};
use crate::sessions::Sessions;
use crate::volumes;
use crate::volumes::is_hidden_from;
use host::node::Effects;
use marks::{coverage_point, invariant};
use meta_state::{ChunkRecord, Command};
use types::{ChunkId, InodeId, LeaseEpoch, SessionId};
use wire::LeaseKind;
use wire::hello::Features;
use wire::meta::{ChunkGrant, ChunkLoss, Grant};
use wire::share::Sharing;

/// Whether other sessions keep a waiter from getting its lease.
pub(crate) enum Conflicts {
    /// No other session holds the file or caches its pages.
    None,
    /// The waiter has to wait for other sessions.
    Pending,
    /// The waiter no longer needs the lease, and was removed from the queue.
    WaiterLeft,
}

impl Leases {
    /// Queues a lease request. Returns the session's lease instead if that satisfies the request.
    pub fn enqueue(&mut self, ino: InodeId, session: SessionId, want: LeaseKind) -> Option<(LeaseKind, LeaseEpoch)> {
        let file = self.file(ino);
        if let Some(held) = file.holders.get(&session).filter(|held| held.kind >= want) {
            return Some((held.kind, held.epoch));
        }
        match file.queue.iter_mut().find(|waiter| waiter.session == session) {
            Some(waiter) => waiter.want = waiter.want.max(want),
            None => file.queue.push_back(Waiter { session, want }),
        }
        None
    }

    pub fn waiters(&self, ino: InodeId) -> impl Iterator<Item = Waiter> {
        self.files.get(&ino).into_iter().flat_map(|file| &file.queue).copied()
    }

    pub fn first_waiter(&self, ino: InodeId) -> Option<Waiter> {
        self.waiters(ino).next()
    }

    /// Returns true if any request waits for any file.
    pub fn has_any_waiters(&self) -> bool {
        !self.frozen.is_empty()
            || !self.paused_trees.is_empty()
            || self.files.active().any(|(_, file)| file.has_waiters())
    }

    /// Makes the older clients that were queued behind a change of flags repeat their requests, which are then checked again.
    pub fn drop_unaware_waiters(&mut self, cx: &Context, sessions: &Sessions, ino: InodeId) {
        if let Some(file) = self.files.get_mut(&ino) {
            file.queue.retain(|w| w.session == SessionId::GROUP || details::is_session_aware(cx, sessions, w.session));
        }
    }

    /// Recalls the leases that conflict with the request of the first `waiter`. `may_upgrade` means that nothing
    /// outside the lease table keeps a reader from becoming the writer, and `has_unsent_grants` that a holder does not
    /// know its lease yet.
    pub fn resolve_conflicts(
        &mut self,
        cx: &Context,
        sessions: &Sessions,
        ino: InodeId,
        waiter: Waiter,
        may_upgrade: bool,
        has_unsent_grants: bool,
        fx: &mut Effects,
    ) -> Conflicts {
        let Some(file) = self.files.get_mut(&ino) else { return Conflicts::Pending };
        // Skip waiters that have disconnected or whose session has ended. They would never return the lease, and
        // the next waiter would have to wait for a timeout. A client that reconnects repeats its request.
        if !sessions.is_connected(waiter.session) {
            coverage_point!("lease.waiter-left");
            file.queue.pop_front();
            return Conflicts::WaiterLeft;
        }
        // The volume has changed its owner since the request. The client repeats it, and is refused.
        let is_proxy = sessions.sharing(waiter.session) == Sharing::WriteProxy;
        if waiter.want == LeaseKind::Write
            && !is_proxy
            && !volumes::may_write(cx, ino, waiter.session)
            && cx.rules.waiters_follow_owners
        {
            coverage_point!("lease.waiter-displaced");
            file.queue.pop_front();
            return Conflicts::WaiterLeft;
        }
        // The same applies to an older client if the file has got its first snapshot.
        if sessions.get(waiter.session).is_some_and(|client| is_hidden_from(cx, client.incarnation, ino, waiter.want)) {
            file.queue.pop_front();
            return Conflicts::WaiterLeft;
        }
        if file.is_unassigned_proxy(sessions, waiter.session) {
            share::send_not_shared(cx, sessions, ino, waiter.session, fx);
            self.file(ino).queue.pop_front();
            return Conflicts::WaiterLeft;
        }
        let upgrades = may_upgrade && file.may_upgrade(waiter.session);
        let conflicting: Vec<SessionId> = file
            .holders
            .iter()
            .filter(|(_, held)| waiter.want == LeaseKind::Write || held.kind == LeaseKind::Write)
            .map(|(session, _)| *session)
            .filter(|session| !upgrades || *session != waiter.session)
            .collect();
        if !conflicting.is_empty() {
            if has_unsent_grants && cx.rules.granted_then_recalled {
                // Send the grant first. A client that receives the recall earlier attributes it to an older lease and
                // loses its turn.
                self.wake(ino);
            } else {
                conflicting.into_iter().for_each(|session| file.recall(cx, sessions, ino, session, fx));
            }
            return Conflicts::Pending;
        }
        // Every revoked holder must have acknowledged, or all its chunks must have been fenced.
        if file.has_unfenced_revocations() {
            return Conflicts::Pending;
        }
        let is_cached_elsewhere = file.cached_until.iter().any(|(s, until)| *s != waiter.session && cx.now < *until);
        if waiter.want == LeaseKind::Write && is_cached_elsewhere && cx.rules.pages_waited_for {
            coverage_point!("lease.waits-for-pages");
            return Conflicts::Pending;
        }
        let is_confirmed_elsewhere =
            waiter.want == LeaseKind::Write && self.confirmations.block(cx, ino, waiter.session);
        if is_confirmed_elsewhere { Conflicts::Pending } else { Conflicts::None }
    }

    /// Decides how to treat the file's revoked writer before `waiter` is granted the file, and carries it out.
    pub fn serve_revoked_writer(
        &mut self,
        cx: &Context,
        log: &mut RaftLog,
        sessions: &Sessions,
        ino: InodeId,
        waiter: SessionId,
    ) -> ReclaimStep {
        let rules = cx.rules;
        let Some(min_epoch) = cx.state.inode(ino).map(|inode| inode.min_lease_epoch) else {
            return ReclaimStep::Proceed;
        };
        let Some(file) = self.files.get_mut(&ino) else { return ReclaimStep::Proceed };
        let Some(writer) = file.last_writer.filter(|w| w.session != waiter) else { return ReclaimStep::Proceed };
        let attached = sessions.get(writer.session);
        // A write proxy needs neither a reclaim nor a minimum epoch: its clients retry with operation ids that the replicas
        // remember.
        if attached.is_some_and(|a| a.sharing == Sharing::WriteProxy) {
            return ReclaimStep::Proceed;
        }
        let confirmed = file.revoked.iter().all(|revoked| revoked.session != writer.session);
        let may_reclaim = confirmed
            && attached.is_some_and(|a| a.reset.is_none())
            && volumes::may_write(cx, ino, writer.session)
            && rules.revoked_writers_reclaim;
        let step = writer.before_other_grant(may_reclaim, min_epoch, cx.now);
        match step {
            ReclaimStep::Reclaim => {
                file.queue.retain(|w| w.session != writer.session);
                file.queue.push_front(Waiter { session: writer.session, want: LeaseKind::Write });
            }
            ReclaimStep::RaiseMinEpoch(_) if !rules.min_epoch_before_other_grants || !rules.min_lease_epochs => {
                return ReclaimStep::Proceed;
            }
            ReclaimStep::RaiseMinEpoch(epoch) => {
                let proposed = log.propose(cx, &Command::MinLeaseEpoch { ino, epoch }, OnApply::Nothing);
                self.file(ino).last_writer = Some(RevokedWriter { min_epoch_proposed: proposed, ..writer });
            }
            ReclaimStep::Wait | ReclaimStep::Proceed => {}
        }
        step
    }

    /// A write-lease holder changes attributes without contacting the leader, so other clients must drop their cached
    /// attributes before the lease is granted. Returns true once they have.
    pub fn invalidate_attr_caches(
        &mut self,
        cx: &Context,
        sessions: &Sessions,
        caches: &mut AttrCaches,
        ino: InodeId,
        writer: SessionId,
        fx: &mut Effects,
    ) -> bool {
        if !cx.rules.attrs_invalidated_first {
            return true;
        }
        let Some(file) = self.files.get_mut(&ino) else { return true };
        if let Some((_, waits)) = file.invalidating.as_ref().filter(|(session, _)| *session == writer) {
            let is_done = waits.iter().all(|wait| caches.is_invalidated(*wait, cx.now));
            file.invalidating.take_if(|_| is_done);
            return is_done;
        }
        let invalidations = caches.invalidate(writer, &[ino], cx.now);
        if invalidations.is_empty() {
            return true;
        }
        file.invalidating = Some((writer, attr_caches::send(cx, sessions, invalidations, fx)));
        false
    }

    /// Wakes the files whose next writer is waiting for invalidations.
    pub fn wake_invalidating(&mut self) {
        self.dirty.extend(self.files.active().filter(|(_, file)| file.invalidating.is_some()).map(|(ino, _)| ino));
    }

    /// Makes the first waiter a holder, and returns the epoch of its lease.
    pub fn grant(
        &mut self,
        cx: &Context,
        sessions: &Sessions,
        ino: InodeId,
        Waiter { session, want }: Waiter,
    ) -> LeaseEpoch {
        let (epoch, is_batched) = (self.mint(), self.is_checked_in_batches(ino));
        self.check_grant(cx, sessions, ino, Waiter { session, want }, epoch);
        let file = self.file(ino);
        let share = file.share_of(sessions, session);
        file.queue.pop_front();
        // If no other session held the file in between, the session's exclusive period continues.
        let before = file.holders.get(&session);
        let replaces = before.map_or(LeaseEpoch::NONE, |held| held.epoch);
        let continued = before.map(|held| held.exclusive_since);
        let revoked = file.last_writer.take().filter(|writer| writer.session == session);
        let exclusive_since = revoked.map(|writer| writer.exclusive_since).or(continued).unwrap_or(epoch);
        // Each unchecked chunk may cost the writer a revocation, which does not show that it cannot reach the servers.
        let counted = revoked.filter(|_| !file.queue.is_empty() && !is_batched && !file.is_blocked(cx.now));
        let reclaims = counted.map(|writer| writer.reclaims.incremented(cx.now));
        let reclaims = reclaims.unwrap_or_default();
        if before.is_some() {
            coverage_point!("lease.upgraded");
        }
        invariant!(
            before.is_none_or(|held| held.kind < want),
            "a grant replaces only a weaker lease of its session: inode {ino}"
        );
        file.track_proxy_lease(session, epoch, share);
        self.files.insert_holder(
            ino,
            session,
            Held { exclusive_since, replaces, share, reclaims, ..Held::new(want, epoch) },
        );
        epoch
    }

    /// Describes a lease for its holder.
    pub fn describe_grant(
        &self,
        cx: &Context,
        sessions: &Sessions,
        ino: InodeId,
        session: SessionId,
        kind: LeaseKind,
        epoch: LeaseEpoch,
    ) -> Option<Grant> {
        let incarnation = sessions.get(session)?.incarnation;
        let meta_state::InodeView { attr, mut layout, zero, .. } = cx.state.inode(ino)?;
        layout.min = cx.state.interim_min(ino).unwrap_or(layout.min);
        // Only the reply to `Map` can say that a chunk lies over a stripe.
        let chunks = cx
            .state
            .all_chunks(ino)
            .take(if cx.state.is_truncating(ino) { 0 } else { GRANT_CHUNKS })
            .filter(|(index, ..)| cx.state.stripes().at(ino, *index).is_none());
        let chunks =
            chunks.filter_map(|(index, chunk, _)| self.chunk_grant(cx, sessions, session, index, chunk)).collect();
        let held = self.files.get(&ino).and_then(|f| f.holders.get(&session));
        let (exclusive_since, replaces) = held.map_or((epoch, LeaseEpoch::NONE), |h| (h.exclusive_since, h.replaces));
        let share = held.map_or(LeaseEpoch::NONE, |h| h.share);
        Some(Grant {
            session,
            incarnation,
            ino,
            kind,
            epoch,
            attr,
            layout,
            chunks,
            losses: cx.state.losses(ino).map(to_chunk_loss).collect(),
            exclusive_since,
            replaces,
            zero,
            share,
        })
    }

    /// Describes a chunk for a holder of its file.
    pub fn chunk_grant(
        &self,
        cx: &Context,
        sessions: &Sessions,
        session: SessionId,
        index: u32,
        chunk: ChunkId,
    ) -> Option<ChunkGrant> {
        let ChunkRecord { ino, mut view, .. } = cx.state.chunk(chunk)?;
        // An empty view marks a lost chunk. An older client gets the real view, and waits for its servers.
        if cx.state.lost_chunks().contains(&chunk) && sessions.supports(cx, session, Features::ADMIN) {
            view.members.clear();
        }
        Some(ChunkGrant { index, chunk, view, last: self.lasts.get(ino, chunk) })
    }
}

fn to_chunk_loss(loss: meta_state::Loss) -> ChunkLoss {
    ChunkLoss { chunk: loss.chunk, epoch: loss.epoch, written: loss.written, last: loss.last }
}
