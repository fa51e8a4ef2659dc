//! The client's side of file leases: requests, grants, recalls, returns and revocations.

use crate::calls::For;
use crate::chunks::{Ready, SETTLE};
use crate::file::{File, Lease, Limbo};
use crate::small::Body;
use crate::{Client, ClientAnswer, ClientError};
use bytes::Bytes;
use host::node::Effects;
use marks::mark;
use replica::sequencer::SeqOut;
use std::collections::BTreeSet;
use types::{InodeId, LeaseEpoch, Nanos, NodeId, Seq};
use wire::meta::{FileEnd, Grant};
use wire::names::{MetaError, MetaOp};
use wire::share::Placed;
use wire::{LeaseKind, ToMds};

const RETURN_AGAIN: Nanos = Nanos::from_millis(500);
/// A lease request that is neither granted nor refused within this time is repeated.
const OPEN_AGAIN: Nanos = Nanos::from_millis(1000);
/// How long a recalled lease may still serve the operations that waited for it. Without this, two hosts could pass a
/// file back and forth with neither making progress.
const TURN: Nanos = Nanos::from_millis(50);
/// Maximum number of file sizes reported per renewal.
const ENDS: usize = 1024;

impl Client {
    pub(crate) fn file(&mut self, ino: InodeId) -> &mut File {
        let ignore_grants_upto = if self.cfg.rules.deaf_to_older_grants { self.deaf } else { LeaseEpoch::NONE };
        let window = self.cfg.record_max;
        self.files.entry(ino).or_insert_with(|| File { deaf: ignore_grants_upto, ..File::new(ino, window) })
    }

    /// Advances the file's operations and updates whether it needs timer processing.
    pub(crate) fn pump_file(&mut self, ino: InodeId, fx: &mut Effects) {
        self.turn(ino, fx);
        if self.files.get(&ino).is_some_and(|f| !f.quiet() || (self.cfg.steward && f.lease.is_some())) {
            self.attention.insert(ino);
        } else {
            self.attention.remove(&ino);
        }
    }
    fn turn(&mut self, ino: InodeId, fx: &mut Effects) {
        let now = self.now;
        let Some(f) = self.files.get_mut(&ino) else { return };
        if f.returning.is_some() {
            return;
        }
        let held = f.lease.as_ref().map_or(LeaseKind::None, |l| l.kind);
        if held == LeaseKind::None {
            return self.without_lease(ino, fx);
        }
        let mut waits = f.waits_for();
        if waits == LeaseKind::None && (f.recalled || f.closing) && self.reads.values().any(|r| r.ino == ino) {
            // A read in flight would restart under the next lease, possibly at an unresponsive member.
            waits = LeaseKind::Read;
        }
        // Allow extra time for a position query or a stage to finish. Otherwise no lease would ever last long enough to
        // make progress.
        let checks = |i: &u32| f.chunks.get(i).is_some_and(|c| c.seq.is_none() && c.asked != Nanos::ZERO);
        let limit = if f.busy.iter().any(checks) || !f.stage.is_none() { SETTLE + SETTLE } else { TURN };
        let fresh = f.lease.as_ref().is_some_and(|l| now.since(l.since) < limit);
        let turn = fresh && waits != LeaseKind::None && held >= waits && f.leaves.is_none();
        let closes = f.closing && waits == LeaseKind::None;
        let stays = f.recalled && now < f.stays_until();
        if stays {
            self.wake = self.wake.min(f.stays_until());
        }
        if (f.recalled && !turn && !stays) || closes {
            return self.leave(ino, fx);
        }
        if held < f.wants() {
            self.ask_lease(ino);
        }
        self.work(ino, fx);
    }
    /// Requests the lease that is needed, or releases the state of a closed file.
    fn without_lease(&mut self, ino: InodeId, fx: &mut Effects) {
        let Some(f) = self.files.get_mut(&ino) else { return };
        f.recalled = false;
        if f.shared.is_some() {
            return self.forward(ino, fx);
        }
        let wants = f.wants();
        if f.closing && wants == LeaseKind::None && f.asking.is_none() {
            f.closing = false;
            return self.closed(ino);
        }
        self.ask_lease(ino);
    }
    /// Requests the lease that is needed. A read lease that is already held stays valid until the new lease arrives.
    fn ask_lease(&mut self, ino: InodeId) {
        let now = self.now;
        let Some(f) = self.files.get_mut(&ino) else { return };
        let wants = f.wants();
        if wants != LeaseKind::None && f.asking.is_none() {
            let kind = self.way(ino, wants);
            let f = self.file(ino);
            f.asking = Some(kind);
            f.asked = now;
            self.call(For::Lease(ino), MetaOp::Open { ino }, kind);
        }
    }
    /// Prepares to return the lease: the front end drops its cache and acknowledged writes are written out first.
    fn leave(&mut self, ino: InodeId, fx: &mut Effects) {
        let (now, rule) = (self.now, self.cfg.rules.latecomers_wait);
        if let Some(f) = self.files.get_mut(&ino).filter(|f| f.recalled && rule) {
            f.leaves.get_or_insert(now);
        }
        if !self.front_end_done(ino, fx) {
            return self.work(ino, fx);
        }
        let has_in_doubt = self.files.get(&ino).is_some_and(|f| !f.limbo.is_empty());
        if has_in_doubt {
            return self.work(ino, fx);
        }
        self.pump_own_reads(ino, fx);
        let writes = self.files.get(&ino).is_some_and(File::writes);
        if writes && !self.written_out(ino) {
            if let Some(f) = self.files.get(&ino)
                && f.body != Body::No
                && f.small.is_none()
                && !f.buffer.is_empty()
            {
                self.body_left(ino);
            }
            if self.without_promises(ino)
                && let Some(f) = self.files.get_mut(&ino)
            {
                // Compare-and-writes go last: they may wait for a read lease until the lease ends, locking blocks that
                // other pieces write.
                f.pieces.make_contiguous().sort_by_key(|p| p.expected.is_some());
            }
            return self.pump_pieces(ino, fx);
        }
        if self.files.get(&ino).is_some_and(File::settled) {
            self.give_back(ino, fx);
        }
    }
    fn work(&mut self, ino: InodeId, fx: &mut Effects) {
        // In-doubt writes are resolved first, and no other operation may overtake them.
        let in_doubt: BTreeSet<u32> =
            self.files.get(&ino).map(|f| f.limbo.iter().map(|l| l.index).collect()).unwrap_or_default();
        let since = self.files.get(&ino).and_then(|f| f.lease.as_ref()).map_or(self.now, |l| l.since);
        for index in &in_doubt {
            if self.chunk_ready_since(ino, *index, false, since, fx) == Ready::Hole {
                // The chunk no longer exists, and neither do the writes.
                self.resolve_limbo(ino, false);
            }
        }
        if in_doubt.is_empty() {
            self.pump_writes(ino, fx);
            self.pump_reads(ino, fx);
        }
    }

    /// Returns the lease. No operation may be in flight.
    pub(crate) fn give_back(&mut self, ino: InodeId, fx: &mut Effects) {
        let now = self.now;
        let mut out = SeqOut::default();
        let Some(f) = self.files.get_mut(&ino) else { return };
        // The front end has dropped its cache or timed out. Any caching declared from now on applies to the next lease.
        f.cached = false;
        f.revoking = None;
        let busy: Vec<u32> = f.busy.iter().copied().collect();
        for index in busy {
            if let Some(s) = f.chunks.get_mut(&index).and_then(|c| c.seq.as_mut())
                && s.unannounced()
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
        self.tell_leader(m, fx);
    }
    pub(crate) fn returned(&mut self, ino: InodeId, epoch: LeaseEpoch) {
        let Some(f) = self.files.get_mut(&ino) else { return };
        if f.owed.is_some_and(|e| e.epoch <= epoch) {
            f.owed = None;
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
        self.front_end_lost(ino);
        let Some(f) = self.files.get_mut(&ino) else { return };
        if f.small.as_ref().is_some_and(|s| !s.dirty) {
            f.small = None;
        }
        self.end_lease(ino);
        if self.cfg.steward {
            self.stewardship_over(ino);
        }
    }
    /// Clears all state that is valid only under the current lease.
    fn end_lease(&mut self, ino: InodeId) {
        self.drop_stage(ino);
        let Some(f) = self.files.get_mut(&ino) else { return };
        if f.owed.is_none() {
            self.ends.remove(&ino);
        }
        let wrote = f.writes();
        f.lease = None;
        f.returning = None;
        f.recalled = false;
        f.leaves = None;
        f.mapping = None;
        f.zero = None;
        f.zeroed = false;
        f.absent.clear();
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
            self.wrote(ino);
        }
        self.dirty.insert(ino);
    }
    fn closed(&mut self, ino: InodeId) {
        let done: Vec<u64> = self
            .ops
            .iter()
            .filter(|(_, o)| matches!(o.kind, crate::op::OpKind::Close { ino: i } if i == ino))
            .map(|(t, _)| *t)
            .collect();
        for t in done {
            self.op_part_done(t, None);
        }
        let bare = |f: &File| f.unflushed.is_empty() && f.owed.is_none() && f.failed.is_none() && f.taken.is_none();
        if self.files.get(&ino).is_some_and(bare) {
            let file = self.files.remove(&ino);
            self.deaf = self.deaf.max(file.map_or(LeaseEpoch::NONE, |f| f.deaf));
            self.attention.remove(&ino);
            self.unsynced.remove(&ino);
            self.ends.remove(&ino);
        }
    }

    /// Handles the leader's revocation of leases up to `epoch`. Nothing is read or written under them any more.
    pub(crate) fn gone(&mut self, ino: InodeId, epoch: LeaseEpoch, fx: &mut Effects) {
        let f = self.file(ino);
        f.deaf = f.deaf.max(epoch);
        let revoked = f.lease.as_ref().is_some_and(|l| l.epoch <= epoch);
        let dropped = self.front_end_robbed(ino, epoch);
        if revoked {
            mark!("client.lease-taken");
            self.stats.gone += 1;
            self.suspend(ino);
        }
        if dropped {
            self.say_gone(ino, epoch, fx);
        }
    }
    /// Confirms to the leader that leases up to `epoch` are no longer used and nothing is cached under them.
    pub(crate) fn say_gone(&mut self, ino: InodeId, epoch: LeaseEpoch, fx: &mut Effects) {
        let (session, incarnation) = (self.link.session, self.cfg.incarnation);
        let end = self.files.get(&ino).and_then(|f| f.owed);
        self.tell_leader(ToMds::GoneOk { session, incarnation, ino, epoch, end }, fx);
    }
    /// Drops a lease and retains its in-flight writes as in doubt until the next lease shows their outcome.
    pub(crate) fn suspend(&mut self, ino: InodeId) {
        let Some(f) = self.files.get_mut(&ino) else { return };
        let Some(epoch) = f.lease.as_ref().map(|l| l.epoch) else { return };
        for index in &f.busy {
            let Some(c) = f.chunks.get(index) else { continue };
            let Some(s) = &c.seq else { continue };
            for (seq, token, msg) in s.unfinished() {
                f.limbo.push(Limbo { index: *index, chunk: c.id, epoch, seq, token, msg, full: c.full });
            }
        }
        f.reclaimable = f.writes() && f.returning.is_none() && !self.cfg.steward && self.link.leader_reclaims();
        f.in_flight = 0;
        f.owe_end();
        self.requeue_rmw(ino, true);
        self.drop_lease(ino);
    }
    /// Resolves in-doubt writes under a new lease. A write up to its chunk's `last` was applied; any other never will
    /// be and is reissued. If another session held the file in between, the outcome is unknown and the writes fail.
    pub(crate) fn resolve_limbo(&mut self, ino: InodeId, continued: bool) {
        let Some(f) = self.files.get_mut(&ino) else { return };
        if f.limbo.is_empty() {
            return;
        }
        if !continued {
            for l in std::mem::take(&mut f.limbo) {
                mark!("client.limbo-lost");
                self.write_failed(l.token, ClientError::LeaseLost);
            }
            return;
        }
        let other = |l: &Limbo| f.chunks.get(&l.index).is_some_and(|c| c.id != l.chunk);
        let (cut, rest): (Vec<Limbo>, Vec<Limbo>) = std::mem::take(&mut f.limbo).into_iter().partition(other);
        let (ready, waiting): (Vec<Limbo>, Vec<Limbo>) =
            rest.into_iter().partition(|l| f.chunks.get(&l.index).is_some_and(|c| c.seq.is_some()));
        f.limbo = waiting;
        for l in cut {
            mark!("client.limbo-cut-off");
            self.write_failed(l.token, ClientError::LeaseLost);
        }
        for l in ready.into_iter().rev() {
            let Some(f) = self.files.get_mut(&ino) else { return };
            let last = f.sequencer(l.index).map_or(Seq(0), |s| s.done());
            if l.seq <= last {
                mark!("client.limbo-happened");
                f.in_flight += 1; // `write_completed` decrements it again.
                f.note_unflushed(Placed { chunk: l.chunk, index: l.index, epoch: l.epoch, record: l.seq });
                self.write_completed(l.token);
            } else if l.full && !self.waits_for_room(ino) {
                mark!("client.limbo-full");
                self.write_failed(l.token, ClientError::Meta(MetaError::NoSpace));
            } else {
                mark!("client.limbo-again");
                self.issue_again(ino, l);
            }
        }
    }
    /// Drops a lease with operations in flight. Writes fail, and reads wait for the next lease.
    pub(crate) fn lose(&mut self, ino: InodeId, why: ClientError) {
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
            f.owe_end();
        }
        self.drop_lease(ino);
    }

    pub(crate) fn recall(&mut self, ino: InodeId, epoch: LeaseEpoch, fx: &mut Effects) {
        let (session, incarnation) = (self.link.session, self.cfg.incarnation);
        let f = self.file(ino);
        match &f.lease {
            Some(l) if l.epoch == epoch => {
                f.recalled = true;
                let left = f.left();
                self.dirty.insert(ino);
                self.tell_leader(ToMds::Leaving { session, incarnation, ino, epoch, left }, fx);
            }
            Some(l) if l.epoch > epoch => {}
            // The recall is for a replacement lease whose grant has not arrived. Both must end, the held one first.
            Some(_) => {
                mark!("client.recall-of-more");
                f.deaf = f.deaf.max(epoch);
                f.asking = None;
                f.recalled = true;
                self.dirty.insert(ino);
            }
            None => {
                // The grant never arrived, or the lease was revoked: ignore that grant from now on.
                f.deaf = f.deaf.max(epoch);
                f.asking = None;
                let has_unfinished_writes = f.has_unfinished_writes();
                self.dirty.insert(ino);
                if has_unfinished_writes {
                    // Returning the lease would pass the file on while writes from before the revocation are unfinished.
                    return self.say_gone(ino, epoch, fx);
                }
                mark!("client.recall-of-nothing");
                let keep = LeaseKind::None;
                let m = ToMds::Return { session, incarnation, ino, epoch, keep, end: None, lasts: vec![] };
                self.tell_leader(m, fx);
            }
        }
    }

    /// Handles a grant. It is accepted only if it is for this session and incarnation and newer than any seen before
    /// (L8).
    pub(crate) fn granted(&mut self, g: Grant, fx: &mut Effects) {
        let now = self.now;
        if g.session != self.link.session || g.incarnation != self.cfg.incarnation || self.outdated(g.epoch.term()) {
            return;
        }
        let ordered = self.cfg.rules.deaf_to_older_grants;
        let f = self.file(g.ino);
        if g.epoch <= f.deaf && ordered {
            if f.lease.as_ref().is_none_or(|l| l.epoch > g.epoch) {
                mark!("client.grant-too-late");
                // This lease has already ended here, which the leader does not know. It was the reply to the pending
                // request.
                f.asking = None;
                self.say_gone(g.ino, g.epoch, fx);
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
            self.lose(g.ino, ClientError::LeaseLost);
        }
        self.give_up_steward(g.ino, false);
        let named = self.cfg.rules.chains_named;
        let detaching = self.link.detaching.is_some();
        let f = self.file(g.ino);
        // A revoked writer gets its lease back without requesting it.
        f.closing |= detaching;
        f.reclaimable = false;
        f.deaf = g.epoch;
        f.asking = None;
        f.alone = false;
        let (kind, epoch, share) = (g.kind, g.epoch, g.share);
        f.lease = Some(Lease { kind, epoch, unsettled: Nanos::ZERO, since: now, share });
        // The leader does not know which grants never arrived, so compare with the last lease actually held.
        let continued = if named { g.unbroken <= f.own } else { g.unbroken < epoch };
        f.continued = continued;
        f.own = epoch;
        // A pending cache revocation, and its confirmation, refer to the old lease.
        f.revoking = None;
        f.layout = g.layout;
        f.mtime = if f.dirty() { f.mtime.max(g.attr.mtime) } else { g.attr.mtime };
        f.truncate_gen = g.attr.truncate_gen;
        f.zero = g.zero;
        if !continued && !upgraded {
            // The size does not show where the content is: a file may have been extended beyond the inline limit while
            // its content, possibly empty, is still inline.
            f.body = Body::Unknown;
        }
        let mut lost = false;
        f.losses.clone_from(&g.losses);
        let before = std::mem::take(&mut f.unflushed_before);
        for l in g.losses {
            lost |= before.iter().any(|p| p.chunk == l.chunk && l.took((p.epoch, p.record)));
            if f.unflushed.get(&l.chunk).is_some_and(|u| l.took(*u)) {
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
            self.replace_appends(g.ino);
        }
        let f = self.file(g.ino);
        let owed = f.owed.filter(|e| e.truncate_gen == f.truncate_gen);
        f.mtime = f.mtime.max(owed.map_or(f.mtime, |e| e.mtime));
        f.set_ends(owed.map_or(g.attr.size, |e| e.size.max(g.attr.size)));
        if self.cfg.steward {
            self.others_shares(g.ino);
        }
        self.install_chunks(g.ino, g.chunks);
        self.resolve_limbo(g.ino, continued);
        self.flush_granted(g.ino);
        self.dirty.insert(g.ino);
    }
    /// Handles the reply to a lease request.
    pub(crate) fn opened(&mut self, ino: InodeId, error: Option<MetaError>) {
        if let Some(e) = error {
            self.unopened(ino, ClientError::Meta(e));
        }
        self.dirty.insert(ino);
    }
    /// Fails all operations that wait for a file that cannot be opened. Flushes have nothing left to do for it.
    fn unopened(&mut self, ino: InodeId, why: ClientError) {
        self.fail_waiting(ino, why);
        let Some(f) = self.files.get_mut(&ino) else { return };
        f.asking = None;
        f.flush_wants = false;
        self.flush_impossible(ino);
    }
    /// Fails all queued operations of the file.
    pub(crate) fn fail_waiting(&mut self, ino: InodeId, why: ClientError) {
        self.lose_dirty(ino, why);
        let Some(f) = self.files.get_mut(&ino) else { return };
        let in_doubt = std::mem::take(&mut f.limbo);
        let mut tickets: BTreeSet<u64> = f.waiting.drain(..).map(|w| w.ticket).collect();
        tickets.extend(f.pieces.drain(..).map(|p| p.ticket));
        tickets.extend(f.waiting_reads.drain(..));
        let stalled = std::mem::take(&mut f.stalled_reads);
        tickets.extend(stalled.into_iter().filter_map(|id| self.reads.remove(&id)).map(|r| r.ticket));
        for t in tickets {
            self.answer(t, Err(why));
        }
        for l in in_doubt {
            self.write_failed(l.token, why);
        }
        if let Some(f) = self.files.get_mut(&ino) {
            f.set_ends(f.size);
        }
    }

    /// Runs the timers of all files that have any.
    pub(crate) fn tick_files(&mut self, fx: &mut Effects) {
        let now = self.now;
        for ino in self.attention.clone() {
            let Some(f) = self.files.get(&ino) else {
                self.attention.remove(&ino);
                continue;
            };
            if f.returning.is_some_and(|t| now.since(t) >= RETURN_AGAIN) {
                self.send_return(ino, fx);
            }
            self.tick_share(ino);
            if self.cfg.steward {
                self.tick_steward(ino);
            }
            self.drive_joins(ino, fx);
            self.ask_lease_again(ino);
            self.dirty.insert(ino);
        }
    }
    fn ask_lease_again(&mut self, ino: InodeId) {
        let now = self.now;
        let Some(f) = self.files.get(&ino) else { return };
        if f.asking.is_none() || now.since(f.asked) < OPEN_AGAIN {
            return;
        }
        let opening = self.link.opening(ino);
        if let Some(f) = self.files.get_mut(&ino) {
            f.asked = now;
            if !opening {
                f.asking = None;
            }
        }
    }

    /// Whether chunk read leases are unusable under this file's lease, because of an unsettled fence.
    pub(crate) fn without_promises(&self, ino: InodeId) -> bool {
        self.link.fences_unsettled() && self.files.get(&ino).is_some_and(|f| self.link.of_an_earlier_term(f))
    }
    /// Returns leases from earlier terms, to be requested again as needed. A leader cannot settle fences of earlier
    /// terms with a session that still holds such leases, so reads under them would wait for read leases forever.
    pub(crate) fn renew_old_leases(&mut self) {
        if !self.link.fences_unsettled() {
            return; // The common case, which must not scan all files.
        }
        let old = self.files.iter().filter(|(_, f)| self.link.of_an_earlier_term(f));
        let old: Vec<InodeId> = old.map(|(ino, _)| *ino).collect();
        for ino in old {
            self.requeue_rmw(ino, false);
            self.file(ino).recalled = true;
            self.dirty.insert(ino);
            self.attention.insert(ino);
        }
    }

    /// Drops all leases after the session has ended.
    pub(crate) fn session_lost(&mut self) {
        let inos: Vec<InodeId> = self.files.keys().copied().collect();
        self.deaf = LeaseEpoch::NONE;
        for ino in inos {
            if let Some(f) = self.files.get_mut(&ino) {
                f.asking = None;
                f.alone = false;
                f.deaf = LeaseEpoch::NONE;
                f.reclaimable = false;
                let held = f.lease.is_some();
                if held {
                    self.lose(ino, ClientError::SessionLost);
                }
                self.parts_lost(ino);
                // The session's fence has recovered the file sizes from the chunk servers.
                if let Some(f) = self.files.get_mut(&ino) {
                    f.owed = None;
                    self.ends.remove(&ino);
                }
            }
            self.dirty.insert(ino);
        }
    }
    /// Returns the unreported file sizes, starting at inode `after` and wrapping around.
    fn ends_behind(&self, after: InodeId) -> impl Iterator<Item = FileEnd> {
        let order = self.ends.range(after..).chain(self.ends.range(..after));
        order.filter_map(|i| self.files.get(i)).flat_map(File::ends)
    }
    /// Returns all unreported file sizes.
    pub(crate) fn all_ends(&self) -> Vec<FileEnd> {
        self.ends_behind(InodeId::NONE).collect()
    }
    /// Returns the next batch of unreported file sizes for a renewal.
    pub(crate) fn some_ends(&mut self) -> Vec<FileEnd> {
        let ends: Vec<FileEnd> = self.ends_behind(self.ends_told).take(ENDS).collect();
        self.ends_told = ends.last().map_or(InodeId::NONE, |e| InodeId(e.ino.0 + 1));
        ends
    }
    /// Completes a read at or beyond the end of the file with no data.
    pub(crate) fn empty_read(&mut self, ticket: u64) {
        self.answer(ticket, Ok(ClientAnswer::Data(Bytes::new())));
    }
}
