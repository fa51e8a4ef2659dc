//! The client's side of file leases: requests, grants, recalls, returns and revocations.

use crate::calls::CallPurpose;
use crate::chunks::{POSITION_TIMEOUT, Ready};
use crate::file::{File, InDoubtWrite, Lease};
use crate::inline::Inline;
use crate::{Client, ClientAnswer, ClientError};
use bytes::Bytes;
use host::node::Effects;
use marks::mark;
use replica::sequencer::SeqOut;
use std::collections::BTreeSet;
use types::{InodeId, LeaseEpoch, Nanos, NodeId, Seq};
use wire::details::LeaseTerms;
use wire::meta::{FileEnd, Grant};
use wire::names::{MetaError, MetaOp};
use wire::share::RecordLocation;
use wire::{LeaseKind, ToMds};

const RETURN_RETRY_INTERVAL: Nanos = Nanos::from_millis(500);
/// A lease request that is neither granted nor refused within this time is repeated.
const OPEN_RETRY_INTERVAL: Nanos = Nanos::from_millis(1000);
/// How long a recalled lease may still serve the operations that waited for it. Without this, two hosts could pass a
/// file back and forth with neither making progress.
const LEASE_TIME_SLICE: Nanos = Nanos::from_millis(50);
/// Maximum number of file sizes reported per renewal.
const ENDS_PER_RENEWAL: usize = 1024;

impl Client {
    pub(crate) fn file(&mut self, ino: InodeId) -> &mut File {
        let ignore_grants_upto =
            if self.cfg.rules.older_grants_ignored { self.ignore_grants_upto } else { LeaseEpoch::NONE };
        let window = self.cfg.record_max;
        self.files.entry(ino).or_insert_with(|| File { ignore_grants_upto, ..File::new(ino, window) })
    }

    /// Advances the file's operations and updates whether it needs timer processing.
    pub(crate) fn pump_file(&mut self, ino: InodeId, fx: &mut Effects) {
        self.step_file(ino, fx);
        if self.files.get(&ino).is_some_and(|f| !f.is_idle() || (self.cfg.is_write_proxy() && f.lease.is_some())) {
            self.timed_files.insert(ino);
        } else {
            self.timed_files.remove(&ino);
        }
    }
    fn step_file(&mut self, ino: InodeId, fx: &mut Effects) {
        let now = self.now;
        let Some(f) = self.files.get_mut(&ino) else { return };
        if f.returning.is_some() {
            return;
        }
        let held = f.lease.as_ref().map_or(LeaseKind::None, |l| l.kind);
        if held == LeaseKind::None {
            return self.step_without_lease(ino, fx);
        }
        let mut waits = f.lease_for_pending_ops();
        if waits == LeaseKind::None && (f.recalled || f.closing) && self.reads.values().any(|r| r.ino == ino) {
            // A read in flight would restart under the next lease, possibly at an unresponsive member.
            waits = LeaseKind::Read;
        }
        // Allow extra time for a position query or a stage to finish. Otherwise no lease would ever last long enough to
        // make progress.
        let checks = |i: &u32| f.chunks.get(i).is_some_and(|c| c.seq.is_none() && c.queried_at != Nanos::ZERO);
        let limit = if f.busy.iter().any(checks) || !f.stage.is_none() {
            POSITION_TIMEOUT + POSITION_TIMEOUT
        } else {
            LEASE_TIME_SLICE
        };
        let fresh = f.lease.as_ref().is_some_and(|l| now.since(l.since) < limit);
        let turn = fresh && waits != LeaseKind::None && held >= waits && f.draining_since.is_none();
        let closes = f.closing && waits == LeaseKind::None;
        let stays = f.recalled && now < f.retain_until();
        if stays {
            self.wake = self.wake.min(f.retain_until());
        }
        if (f.recalled && !turn && !stays) || closes {
            return self.drain_lease(ino, fx);
        }
        if held < f.lease_needed() {
            self.request_lease(ino);
        }
        self.run_operations(ino, fx);
    }
    /// Requests the lease that is needed, or releases the state of a closed file.
    fn step_without_lease(&mut self, ino: InodeId, fx: &mut Effects) {
        let Some(f) = self.files.get_mut(&ino) else { return };
        f.recalled = false;
        if f.shared.is_some() {
            return self.forward(ino, fx);
        }
        let wants = f.lease_needed();
        if f.closing && wants == LeaseKind::None && f.requested_lease.is_none() {
            f.closing = false;
            return self.finish_close(ino);
        }
        self.request_lease(ino);
    }
    /// Requests the lease that is needed. A read lease that is already held stays valid until the new lease arrives.
    fn request_lease(&mut self, ino: InodeId) {
        let now = self.now;
        let Some(f) = self.files.get_mut(&ino) else { return };
        let wants = f.lease_needed();
        if wants != LeaseKind::None && f.requested_lease.is_none() {
            let kind = self.lease_kind_to_request(ino, wants);
            let f = self.file(ino);
            f.requested_lease = Some(kind);
            f.requested_at = now;
            self.call(CallPurpose::Lease(ino), MetaOp::Open { ino }, kind);
        }
    }
    /// Prepares to return the lease: the front end drops its cache and acknowledged writes are written out first.
    fn drain_lease(&mut self, ino: InodeId, fx: &mut Effects) {
        let (now, rule) = (self.now, self.cfg.rules.latecomers_wait);
        if let Some(f) = self.files.get_mut(&ino).filter(|f| f.recalled && rule) {
            f.draining_since.get_or_insert(now);
        }
        if !self.revoke_front_end_cache(ino, fx) {
            return self.run_operations(ino, fx);
        }
        let has_in_doubt = self.files.get(&ino).is_some_and(|f| !f.in_doubt.is_empty());
        if has_in_doubt {
            return self.run_operations(ino, fx);
        }
        self.pump_rmw_reads(ino, fx);
        let writes = self.files.get(&ino).is_some_and(File::has_write_lease);
        if writes && !self.ensure_written_out(ino) {
            if let Some(f) = self.files.get(&ino)
                && f.inline != Inline::No
                && f.inline_data.is_none()
                && !f.buffer.is_empty()
            {
                self.ensure_in_chunks(ino);
            }
            if self.lacks_read_leases(ino)
                && let Some(f) = self.files.get_mut(&ino)
            {
                // Compare-and-writes go last: they may wait for a read lease until the lease ends, locking blocks that
                // other pieces write.
                f.pieces.make_contiguous().sort_by_key(|p| p.expected.is_some());
            }
            return self.pump_pieces(ino, fx);
        }
        if self.files.get(&ino).is_some_and(File::is_settled) && self.ensure_flushed_for_return(ino) {
            self.return_lease(ino, fx);
        }
    }
    fn run_operations(&mut self, ino: InodeId, fx: &mut Effects) {
        // In-doubt writes are resolved first, and no other operation may overtake them.
        let in_doubt: BTreeSet<u32> =
            self.files.get(&ino).map(|f| f.in_doubt.iter().map(|l| l.index).collect()).unwrap_or_default();
        let since = self.files.get(&ino).and_then(|f| f.lease.as_ref()).map_or(self.now, |l| l.since);
        for index in &in_doubt {
            if self.chunk_ready_since(ino, *index, false, since, fx) == Ready::Hole {
                // The chunk no longer exists, and neither do the writes.
                self.resolve_in_doubt(ino, false);
            }
        }
        if in_doubt.is_empty() {
            self.pump_writes(ino, fx);
            self.pump_reads(ino, fx);
        }
    }

    /// Returns the lease. No operation may be in flight.
    pub(crate) fn return_lease(&mut self, ino: InodeId, fx: &mut Effects) {
        let now = self.now;
        let mut out = SeqOut::default();
        let Some(f) = self.files.get_mut(&ino) else { return };
        // The front end has dropped its cache or timed out. Any caching declared from now on applies to the next lease.
        f.cached = false;
        f.revoking = None;
        let busy: Vec<u32> = f.busy.iter().copied().collect();
        for index in busy {
            if let Some(s) = f.chunks.get_mut(&index).and_then(|c| c.seq.as_mut())
                && s.has_unannounced_stable()
            {
                s.announce(now, &mut out);
            }
        }
        fx.send.extend(out.send.into_iter().map(|(cs, m)| (NodeId::Cs(cs), m)));
        self.send_return(ino, fx);
    }
    fn send_return(&mut self, ino: InodeId, fx: &mut Effects) {
        let now = self.now;
        let (session, incarnation) = (self.link.session, self.cfg.incarnation);
        let Some(f) = self.files.get_mut(&ino) else { return };
        let Some(l) = &f.lease else { return };
        f.returning = Some(now);
        let wrote = l.kind == LeaseKind::Write;
        let lasts = if wrote {
            f.chunks.values().filter_map(|c| c.seq.as_ref()).map(|s| (s.chunk(), s.done())).collect()
        } else {
            vec![]
        };
        let end = (wrote && f.end_dirty).then(|| f.file_end(l.epoch));
        let m = ToMds::Return { session, incarnation, ino, epoch: l.epoch, keep: LeaseKind::None, end, lasts };
        self.send_to_leader(m, fx);
    }
    pub(crate) fn on_returned(&mut self, ino: InodeId, epoch: LeaseEpoch) {
        let Some(f) = self.files.get_mut(&ino) else { return };
        if f.unreported_end.is_some_and(|e| e.epoch <= epoch) {
            f.unreported_end = None;
            if !f.end_dirty {
                self.ends.remove(&ino);
            }
            self.dirty.insert(ino);
        }
        if f.lease.as_ref().map(|l| l.epoch) == Some(epoch) && f.returning.is_some() {
            f.end_dirty = false;
            let next = std::mem::take(&mut f.cached);
            self.drop_lease(ino);
            self.file(ino).cached = next;
        }
    }
    /// Drops the lease. No operation may be outstanding under it.
    fn drop_lease(&mut self, ino: InodeId) {
        self.notify_lease_lost(ino);
        let Some(f) = self.files.get_mut(&ino) else { return };
        if f.inline_data.as_ref().is_some_and(|s| !s.dirty) {
            f.inline_data = None;
        }
        self.end_lease(ino);
        if self.cfg.is_write_proxy() {
            self.stop_proxying(ino);
        }
    }
    /// Clears all state that is valid only under the current lease.
    fn end_lease(&mut self, ino: InodeId) {
        self.drop_stage(ino);
        let Some(f) = self.files.get_mut(&ino) else { return };
        if f.unreported_end.is_none() {
            self.ends.remove(&ino);
        }
        let wrote = f.has_write_lease();
        f.lease = None;
        f.returning = None;
        f.recalled = false;
        f.draining_since = None;
        f.return_flush = None;
        f.mapping = None;
        f.zero = None;
        f.zeroed = false;
        f.absent.clear();
        f.lost.clear();
        f.busy.clear();
        for c in f.chunks.values() {
            self.chunks.remove(&c.id);
        }
        f.chunks.clear();
        let reads: Vec<u64> = self.reads.iter().filter(|(_, r)| r.ino == ino).map(|(id, _)| *id).collect();
        for id in reads {
            self.stall_read(id);
        }
        if wrote {
            self.note_write_lease_ended(ino);
        }
        self.dirty.insert(ino);
    }
    fn finish_close(&mut self, ino: InodeId) {
        let done: Vec<u64> = self
            .ops
            .iter()
            .filter(|(_, o)| matches!(o.kind, crate::op::OpKind::Close { ino: i } if i == ino))
            .map(|(t, _)| *t)
            .collect();
        for t in done {
            self.op_part_done(t, None);
        }
        let bare = |f: &File| {
            f.unflushed.is_empty() && f.unreported_end.is_none() && f.failed.is_none() && f.revoked.is_none()
        };
        if self.files.get(&ino).is_some_and(bare) {
            let file = self.files.remove(&ino);
            self.ignore_grants_upto =
                self.ignore_grants_upto.max(file.map_or(LeaseEpoch::NONE, |f| f.ignore_grants_upto));
            self.timed_files.remove(&ino);
            self.unsynced.remove(&ino);
            self.ends.remove(&ino);
        } else if let Some(f) = self.files.get_mut(&ino) {
            f.closes_after_flush = self.periodic_flush.is_some() && !f.unflushed.is_empty();
        }
    }

    /// Handles the leader's revocation of leases up to `epoch`. Nothing is read or written under them any more.
    pub(crate) fn on_revoked(&mut self, ino: InodeId, epoch: LeaseEpoch, fx: &mut Effects) {
        let f = self.file(ino);
        f.ignore_grants_upto = f.ignore_grants_upto.max(epoch);
        let revoked = f.lease.as_ref().is_some_and(|l| l.epoch <= epoch);
        let dropped = self.revoke_cache_after_fence(ino, epoch);
        if revoked {
            mark!("client.lease-taken");
            self.stats.gone += 1;
            self.suspend(ino);
        }
        if dropped {
            self.confirm_revocation(ino, epoch, fx);
        }
    }
    /// Confirms to the leader that leases up to `epoch` are no longer used and nothing is cached under them.
    pub(crate) fn confirm_revocation(&mut self, ino: InodeId, epoch: LeaseEpoch, fx: &mut Effects) {
        let (session, incarnation) = (self.link.session, self.cfg.incarnation);
        let end = self.files.get(&ino).and_then(|f| f.unreported_end);
        self.send_to_leader(ToMds::RevokeAck { session, incarnation, ino, epoch, end }, fx);
    }
    /// Drops a lease and retains its in-flight writes as in doubt until the next lease shows their outcome.
    pub(crate) fn suspend(&mut self, ino: InodeId) {
        let Some(f) = self.files.get_mut(&ino) else { return };
        let Some(epoch) = f.lease.as_ref().map(|l| l.epoch) else { return };
        for index in &f.busy {
            let Some(c) = f.chunks.get(index) else { continue };
            let Some(s) = &c.seq else { continue };
            for (seq, token, msg) in s.unfinished() {
                f.in_doubt.push(InDoubtWrite { index: *index, chunk: c.id, epoch, seq, token, msg, full: c.full });
            }
        }
        f.reclaimable =
            f.has_write_lease() && f.returning.is_none() && !self.cfg.is_write_proxy() && self.link.leader_reclaims();
        f.in_flight = 0;
        f.save_unreported_end();
        self.requeue_rmw(ino, true);
        self.drop_lease(ino);
    }
    /// Resolves in-doubt writes under a new lease. A write up to its chunk's `last` was applied; any other never will
    /// be and is reissued. If another session held the file in between, the outcome is unknown and the writes fail.
    pub(crate) fn resolve_in_doubt(&mut self, ino: InodeId, continued: bool) {
        let Some(f) = self.files.get_mut(&ino) else { return };
        if f.in_doubt.is_empty() {
            return;
        }
        if !continued {
            for l in std::mem::take(&mut f.in_doubt) {
                mark!("client.in-doubt-lost");
                self.write_failed(l.token, ClientError::LeaseLost);
            }
            return;
        }
        let other = |l: &InDoubtWrite| f.chunks.get(&l.index).is_some_and(|c| c.id != l.chunk);
        let (cut, rest): (Vec<InDoubtWrite>, Vec<InDoubtWrite>) =
            std::mem::take(&mut f.in_doubt).into_iter().partition(other);
        let (ready, waiting): (Vec<InDoubtWrite>, Vec<InDoubtWrite>) =
            rest.into_iter().partition(|l| f.chunks.get(&l.index).is_some_and(|c| c.seq.is_some()));
        f.in_doubt = waiting;
        for l in cut {
            mark!("client.in-doubt-cut-off");
            self.write_failed(l.token, ClientError::LeaseLost);
        }
        for l in ready.into_iter().rev() {
            let Some(f) = self.files.get_mut(&ino) else { return };
            let last = f.sequencer(l.index).map_or(Seq(0), |s| s.done());
            if l.seq <= last {
                mark!("client.in-doubt-happened");
                f.in_flight += 1; // `write_completed` decrements it again.
                f.note_unflushed(RecordLocation { chunk: l.chunk, index: l.index, epoch: l.epoch, record: l.seq });
                self.write_completed(l.token);
            } else if l.full && !self.wait_for_space(ino) {
                mark!("client.in-doubt-full");
                self.write_failed(l.token, ClientError::Meta(MetaError::NoSpace));
            } else {
                mark!("client.in-doubt-again");
                self.reissue(ino, l);
            }
        }
    }
    /// Drops a lease with operations in flight. Writes fail, and reads wait for the next lease.
    pub(crate) fn lose_lease(&mut self, ino: InodeId, why: ClientError) {
        let mut tokens: Vec<u64> =
            self.tokens.iter().filter(|(_, t)| t.ino == ino && t.issued).map(|(id, _)| *id).collect();
        tokens.sort_unstable();
        for t in tokens {
            self.write_failed(t, why);
        }
        self.requeue_rmw(ino, true);
        self.lose_dirty(ino, why);
        if let Some(f) = self.files.get_mut(&ino) {
            f.in_flight = 0;
            f.save_unreported_end();
        }
        self.drop_lease(ino);
    }

    pub(crate) fn on_recall(&mut self, ino: InodeId, epoch: LeaseEpoch, fx: &mut Effects) {
        let (session, incarnation) = (self.link.session, self.cfg.incarnation);
        let f = self.file(ino);
        match &f.lease {
            Some(l) if l.epoch == epoch => {
                f.recalled = true;
                let remaining = f.remaining_work();
                self.dirty.insert(ino);
                self.send_to_leader(ToMds::RecallProgress { session, incarnation, ino, epoch, remaining }, fx);
            }
            Some(l) if l.epoch > epoch => {}
            // The recall is for a replacement lease whose grant has not arrived. Both must end, the held one first.
            Some(_) => {
                mark!("client.recall-of-more");
                f.ignore_grants_upto = f.ignore_grants_upto.max(epoch);
                f.requested_lease = None;
                f.recalled = true;
                self.dirty.insert(ino);
            }
            None => {
                // The grant never arrived, or the lease was revoked: ignore that grant from now on.
                f.ignore_grants_upto = f.ignore_grants_upto.max(epoch);
                f.requested_lease = None;
                let has_unfinished_writes = f.has_unfinished_writes();
                self.dirty.insert(ino);
                if has_unfinished_writes {
                    // Returning the lease would pass the file on while writes from before the revocation are unfinished.
                    return self.confirm_revocation(ino, epoch, fx);
                }
                mark!("client.recall-of-nothing");
                let keep = LeaseKind::None;
                let m = ToMds::Return { session, incarnation, ino, epoch, keep, end: None, lasts: vec![] };
                self.send_to_leader(m, fx);
            }
        }
    }

    /// Handles a grant. It is accepted only if it is for this session and incarnation and newer than any seen before
    /// (L8).
    pub(crate) fn on_grant(&mut self, g: Grant, terms: LeaseTerms, fx: &mut Effects) {
        let now = self.now;
        if g.session != self.link.session || g.incarnation != self.cfg.incarnation || self.is_stale_term(g.epoch.term())
        {
            return;
        }
        let ordered = self.cfg.rules.older_grants_ignored;
        let f = self.file(g.ino);
        if g.epoch <= f.ignore_grants_upto && ordered {
            if f.lease.as_ref().is_none_or(|l| l.epoch > g.epoch) {
                mark!("client.grant-too-late");
                // This lease has already ended here, which the leader does not know. It was the reply to the pending
                // request.
                f.requested_lease = None;
                self.confirm_revocation(g.ino, g.epoch, fx);
                self.dirty.insert(g.ino);
            }
            return;
        }
        // An upgrade of the held lease preserves the file's state and the front end's cache.
        let upgraded = f.epoch().is_some_and(|e| e == g.replaces);
        if upgraded {
            mark!("client.upgraded");
            self.end_lease(g.ino);
        } else if f.lease.is_some() {
            mark!("client.grant-while-held");
            // A newer lease that does not replace the held one means that the leader has already ended the old one.
            self.lose_lease(g.ino, ClientError::LeaseLost);
        }
        self.abandon_proxy(g.ino, false);
        let named = self.cfg.rules.chains_named;
        let detaching = self.link.detaching.is_some();
        let f = self.file(g.ino);
        // A revoked writer gets its lease back without requesting it.
        f.closing |= detaching;
        f.reclaimable = false;
        f.ignore_grants_upto = g.epoch;
        f.requested_lease = None;
        f.needs_own_lease = false;
        let (kind, epoch, share) = (g.kind, g.epoch, g.share);
        f.lease = Some(Lease { kind, epoch, takeover_requested_at: Nanos::ZERO, since: now, share });
        // The leader does not know which grants never arrived, so compare with the last lease actually held.
        let continued = if named { g.exclusive_since <= f.last_epoch } else { g.exclusive_since < epoch };
        f.continued = continued;
        f.last_epoch = epoch;
        // A pending cache revocation, and its confirmation, refer to the old lease.
        f.revoking = None;
        f.layout = g.layout;
        (f.flags, f.quota) = (terms.flags, terms.quota.map(|quota| quota.directory));
        f.mtime = if f.is_dirty() { f.mtime.max(g.attr.mtime) } else { g.attr.mtime };
        f.truncate_gen = g.attr.truncate_gen;
        f.zero = g.zero;
        if !continued && !upgraded {
            // The size does not show where the content is: a file may have been extended beyond the inline limit while
            // its content, possibly empty, is still inline.
            f.inline = Inline::Unknown;
        }
        let mut lost = false;
        f.losses.clone_from(&g.losses);
        let before = std::mem::take(&mut f.unflushed_before);
        for l in g.losses {
            lost |= before.iter().any(|p| p.chunk == l.chunk && l.is_lost((p.epoch, p.record)));
            if f.unflushed.get(&l.chunk).is_some_and(|u| l.is_lost(*u)) {
                f.unflushed.remove(&l.chunk);
                lost = true;
            }
        }
        if lost {
            mark!("client.loss-by-mark");
            f.failed = f.failed.or(Some(ClientError::WritesLost));
        }
        if !continued && !upgraded {
            // Another client may have written in between, and writing out the dirty data would overwrite that.
            self.lose_dirty(g.ino, ClientError::LeaseLost);
            self.requeue_appends(g.ino);
        }
        let f = self.file(g.ino);
        let owed = f.unreported_end.filter(|e| e.truncate_gen == f.truncate_gen);
        f.mtime = f.mtime.max(owed.map_or(f.mtime, |e| e.mtime));
        f.reset_size(owed.map_or(g.attr.size, |e| e.size.max(g.attr.size)));
        if self.cfg.is_write_proxy() {
            self.reject_stale_requests(g.ino);
        }
        terms.quota.into_iter().for_each(|quota| self.quotas.observe(quota, now));
        self.install_chunks(g.ino, g.chunks);
        self.resolve_in_doubt(g.ino, continued);
        self.flush_granted(g.ino);
        self.dirty.insert(g.ino);
    }
    /// Handles the reply to a lease request.
    pub(crate) fn on_open_reply(&mut self, ino: InodeId, error: Option<MetaError>) {
        if let Some(e) = error {
            self.on_open_failed(ino, ClientError::Meta(e));
        }
        self.dirty.insert(ino);
    }
    /// Fails all operations that wait for a file that cannot be opened. Flushes have nothing left to do for it.
    fn on_open_failed(&mut self, ino: InodeId, why: ClientError) {
        self.fail_waiting(ino, why);
        let Some(f) = self.files.get_mut(&ino) else { return };
        f.requested_lease = None;
        f.flush_needs_lease = false;
        self.abandon_unflushed(ino);
    }
    /// Fails all queued operations of the file.
    pub(crate) fn fail_waiting(&mut self, ino: InodeId, why: ClientError) {
        self.lose_dirty(ino, why);
        let Some(f) = self.files.get_mut(&ino) else { return };
        let in_doubt = std::mem::take(&mut f.in_doubt);
        let mut tickets: BTreeSet<u64> = f.changes.drain(..).map(|w| w.ticket).collect();
        tickets.extend(f.pieces.drain(..).map(|p| p.ticket));
        tickets.extend(f.waiting_reads.drain(..));
        let stalled = std::mem::take(&mut f.stalled_reads);
        tickets.extend(stalled.into_iter().filter_map(|id| self.reads.remove(&id)).map(|r| r.ticket));
        for t in tickets {
            self.complete_op(t, Err(why));
        }
        for l in in_doubt {
            self.write_failed(l.token, why);
        }
        if let Some(f) = self.files.get_mut(&ino) {
            f.reset_size(f.size);
        }
    }

    /// Runs the timers of all files that have any.
    pub(crate) fn tick_files(&mut self, fx: &mut Effects) {
        let now = self.now;
        for ino in self.timed_files.clone() {
            let Some(f) = self.files.get(&ino) else {
                self.timed_files.remove(&ino);
                continue;
            };
            if f.returning.is_some_and(|t| now.since(t) >= RETURN_RETRY_INTERVAL) {
                self.send_return(ino, fx);
            }
            self.tick_share(ino);
            if self.cfg.is_write_proxy() {
                self.tick_proxy(ino);
            }
            self.drive_joins(ino, fx);
            self.retry_lease_request(ino);
            self.dirty.insert(ino);
        }
    }
    fn retry_lease_request(&mut self, ino: InodeId) {
        let now = self.now;
        let Some(f) = self.files.get(&ino) else { return };
        if f.requested_lease.is_none() || now.since(f.requested_at) < OPEN_RETRY_INTERVAL {
            return;
        }
        let opening = self.link.is_opening(ino);
        if let Some(f) = self.files.get_mut(&ino) {
            f.requested_at = now;
            if !opening {
                f.requested_lease = None;
            }
        }
    }

    /// Whether chunk read leases are unusable under this file's lease, because of an unsettled fence.
    pub(crate) fn lacks_read_leases(&self, ino: InodeId) -> bool {
        self.link.has_unsettled_fences() && self.files.get(&ino).is_some_and(|f| self.link.is_from_earlier_term(f))
    }
    /// Returns leases from earlier terms, to be requested again as needed. A leader cannot settle fences of earlier
    /// terms with a session that still holds such leases, so reads under them would wait for read leases forever.
    pub(crate) fn renew_old_leases(&mut self) {
        if !self.link.has_unsettled_fences() {
            return; // The common case, which must not scan all files.
        }
        let old = self.files.iter().filter(|(_, f)| self.link.is_from_earlier_term(f));
        let old: Vec<InodeId> = old.map(|(ino, _)| *ino).collect();
        for ino in old {
            self.requeue_rmw(ino, false);
            self.file(ino).recalled = true;
            self.dirty.insert(ino);
            self.timed_files.insert(ino);
        }
    }

    /// Drops all leases after the session has ended.
    pub(crate) fn session_lost(&mut self) {
        let inos: Vec<InodeId> = self.files.keys().copied().collect();
        self.ignore_grants_upto = LeaseEpoch::NONE;
        for ino in inos {
            if let Some(f) = self.files.get_mut(&ino) {
                f.requested_lease = None;
                f.needs_own_lease = false;
                f.ignore_grants_upto = LeaseEpoch::NONE;
                f.reclaimable = false;
                let held = f.lease.is_some();
                if held {
                    self.lose_lease(ino, ClientError::SessionLost);
                }
                self.fail_proxy_requests(ino);
                // The session's fence has recovered the file sizes from the chunk servers.
                if let Some(f) = self.files.get_mut(&ino) {
                    f.unreported_end = None;
                    self.ends.remove(&ino);
                }
            }
            self.dirty.insert(ino);
        }
    }
    /// Returns the unreported file sizes, starting at inode `after` and wrapping around.
    fn unreported_ends_from(&self, after: InodeId) -> impl Iterator<Item = FileEnd> {
        let order = self.ends.range(after..).chain(self.ends.range(..after));
        order.filter_map(|i| self.files.get(i)).flat_map(File::unreported_ends)
    }
    /// Returns all unreported file sizes.
    pub(crate) fn all_ends(&self) -> Vec<FileEnd> {
        self.unreported_ends_from(InodeId::NONE).collect()
    }
    /// Returns the next batch of unreported file sizes for a renewal.
    pub(crate) fn next_ends_batch(&mut self) -> Vec<FileEnd> {
        let ends: Vec<FileEnd> = self.unreported_ends_from(self.ends_cursor).take(ENDS_PER_RENEWAL).collect();
        self.ends_cursor = ends.last().map_or(InodeId::NONE, |e| InodeId(e.ino.0 + 1));
        ends
    }
    /// Completes a read at or beyond the end of the file with no data.
    pub(crate) fn empty_read(&mut self, ticket: u64) {
        self.complete_op(ticket, Ok(ClientAnswer::Data(Bytes::new())));
    }
}
