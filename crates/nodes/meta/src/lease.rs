//! File leases: queueing, recalls, revocations and grants. See `docs/internals/protocols/sessions-and-leases.md`.

use crate::MetaServer;
use crate::grant_checks::{is_end_known, prepare_grant};
use crate::leader::{FileLease, Held, Recalled, Waiter};
use crate::limits::{
    BACKGROUND_RECALLS_MAX, GRANT_CHUNKS, RECALL_RESET_TIMEOUT, RECALL_TIMEOUT, RECALL_UNCACHED_TIMEOUT,
    RETRY_INTERVAL, REVOKE_TIMEOUT, REVOKE_UNCACHED_TIMEOUT, STALE_PAGES_TIMEOUT,
};
use crate::propose::{OnApply, PendingRead};
use crate::reclaim::{RevokedWriter, Step};
use crate::share::{Ended, Route};
use host::node::Effects;
use marks::mark;
use meta_state::{Command, EndSource};
use types::{ChunkId, CsId, InodeId, LeaseEpoch, Nanos, Seq, SessionId};
use wire::meta::{ChunkGrant, ChunkLoss, FileEnd, Grant};
use wire::names::{FileKind, MetaError, MetaOp, MetaOutcome};
use wire::share::Sharing;
use wire::{FromMds, LeaseKind};

/// Chooses servers for the first chunk of a file that is about to be created.
pub(crate) fn place_first_chunk(m: &MetaServer, op: &MetaOp) -> Option<Vec<CsId>> {
    match op {
        MetaOp::Create { parent, body: None, layout, .. } => {
            let layout = layout.or_else(|| m.state.inode(*parent).map(|i| i.layout))?;
            let v = m.placing().choose(usize::from(layout.norm), m.rule(&layout), &[], m.next_proposal);
            (v.len() >= usize::from(layout.min)).then_some(v)
        }
        _ => None,
    }
}

/// Queues an attribute query for a file that another session is writing, until the writer has returned its lease.
/// Returns true if the query was queued.
pub(crate) fn recall_for_stat(m: &mut MetaServer, r: &PendingRead) -> bool {
    let is_stat = matches!(r.op, MetaOp::Getattr { .. } | MetaOp::Lookup { .. } | MetaOp::Info { .. });
    if !is_stat {
        return false;
    }
    // Only regular files have leases, so directory lookups never wait.
    let ino = match m.state.query(&r.op) {
        Ok(MetaOutcome::Attr { attr, .. } | MetaOutcome::Info { attr, .. }) if attr.kind == FileKind::File => attr.ino,
        _ => return false,
    };
    let known = m.is_end_known(ino);
    let Some(l) = &mut m.leader else { return false };
    // Also wait while the size left by a former writer is still being recovered.
    let writer = l.files.get(&ino).and_then(|f| f.writer());
    // Looking at a volume must not interrupt its guest, although the modification time may then be a few seconds old.
    let waits = writer.map_or(!known, |(s, _)| s != r.session && !crate::volumes::is_gateway_of(&m.state, ino, s));
    if waits {
        let f = l.file(ino);
        // Queue client retries only once.
        if !f.stats.iter().any(|x| x.id() == r.id()) {
            f.stats.push(r.clone());
        }
    }
    waits
}

impl MetaServer {
    /// Handles a lease request. Returns the grant if it is available at once; otherwise the grant is sent later.
    pub(crate) fn request_lease(
        &mut self,
        ino: InodeId,
        session: SessionId,
        want: LeaseKind,
        fx: &mut Effects,
    ) -> Option<Grant> {
        let attr_kind = self.state.inode(ino).map(|i| i.attr).map(|a| a.kind)?;
        if attr_kind != FileKind::File {
            return None;
        }
        let want = match self.route_lease_request(ino, session, want, fx) {
            Route::Lease(want) => want,
            Route::Redirected => return None,
        };
        let l = self.leader.as_mut()?;
        let f = l.file(ino);
        if let Some(h) = f.holders.get(&session).filter(|h| h.kind >= want) {
            // The grant was lost, so resend it: a client cannot return a lease that it does not know of. Clients ignore
            // duplicates.
            mark!("lease.granted-again");
            let (kind, epoch) = (h.kind, h.epoch);
            return self.grant_message(ino, session, kind, epoch);
        }
        match f.queue.iter_mut().find(|w| w.session == session) {
            Some(w) => w.want = w.want.max(want),
            None => f.queue.push_back(Waiter { session, want }),
        }
        self.serve_file(ino, fx)
            .into_iter()
            .fold(None, |mine, g| if g.session == session { Some(g) } else { self.send_grant(g, fx, mine) })
    }
    fn send_grant(&self, g: Grant, fx: &mut Effects, mine: Option<Grant>) -> Option<Grant> {
        self.send_session(g.session, crate::details::grant_message(self, g), fx);
        mine
    }

    /// Serves the waiters of every file whose state has changed.
    pub(crate) fn serve_dirty(&mut self, fx: &mut Effects) {
        let Some(l) = &mut self.leader else { return };
        let from = std::mem::take(&mut l.next_dirty);
        let due = l.dirty.range(from..).chain(l.dirty.range(..from));
        for ino in due.take(self.budgets.files.left() + 1).copied().collect::<Vec<_>>() {
            let Some(l) = &mut self.leader else { return };
            if self.budgets.files.is_spent() {
                l.next_dirty = ino;
                return;
            }
            l.dirty.remove(&ino);
            let grants = self.serve_file(ino, fx);
            self.budgets.files.charge(1 + grants.iter().map(|g| g.chunks.len()).sum::<usize>());
            for g in grants {
                self.send_session(g.session, crate::details::grant_message(self, g), fx);
            }
            if let Some(l) = &mut self.leader
                && l.files.get(&ino).is_some_and(|f| f.is_idle())
            {
                l.files.remove(&ino);
            }
        }
    }

    /// Serves the queries that are waiting for a file's size, by asking the writer or by running them once the size is
    /// known. Returns true in the second case.
    fn serve_stats(&mut self, ino: InodeId, fx: &mut Effects) -> bool {
        let waits = |f: &FileLease| !f.stats.is_empty() || f.end_query.is_some();
        if !self.leader.as_ref().and_then(|l| l.files.get(&ino)).is_some_and(waits) {
            return false;
        }
        self.check_all_declared();
        let known = self.is_end_known(ino);
        if self.query_proxy_end(ino, fx) {
            return false;
        }
        let Some(l) = &mut self.leader else { return false };
        let Some(f) = l.files.get_mut(&ino) else { return false };
        match f.writer() {
            Some((s, _)) => recall(f, &[s], self.now, ino, fx, &l.attached),
            None if known && !f.stats.is_empty() => {
                self.new_reads.append(&mut f.stats);
                l.dirty.insert(ino);
                return true;
            }
            None => _ = l.takeover_queue.prioritize(ino),
        }
        false
    }

    /// Serves a file's queue as far as possible, with recalls, takeovers and grants. Returns the new grants.
    fn serve_file(&mut self, ino: InodeId, fx: &mut Effects) -> Vec<Grant> {
        let now = self.now;
        let mut grants = vec![];
        if self.serve_stats(ino, fx) {
            return grants; // The queries run first. Otherwise writers that take turns would starve them.
        }
        if self
            .leader
            .as_ref()
            .and_then(|l| l.files.get(&ino))
            .is_none_or(|f| f.holders.is_empty() && f.revoked.is_empty())
        {
            self.commit_ready_joins(ino);
        }
        loop {
            let Some(l) = &mut self.leader else { return grants };
            let Some(f) = l.files.get(&ino) else { return grants };
            let Some(w) = f.queue.front().cloned() else { break };
            if w.session == SessionId::GROUP {
                if !self.serve_layout_change(ino, fx) {
                    break;
                }
                continue;
            }
            let upgrades = !l.is_busy(ino) && l.fences.is_empty() && f.may_upgrade(w.session);
            let Some(f) = l.files.get_mut(&ino) else { return grants };
            // Skip waiters that have disconnected or whose session has ended. They would never return the lease, and
            // the next waiter would have to wait for a timeout. A client that reconnects repeats its request.
            if l.attached.get(&w.session).is_none_or(|a| a.reset.is_some()) {
                mark!("lease.waiter-left");
                f.queue.pop_front();
                continue;
            }
            if self.is_unassigned_proxy(ino, w.session) {
                self.send_not_shared(ino, w.session, fx);
                if let Some(l) = &mut self.leader {
                    l.file(ino).queue.pop_front();
                }
                continue;
            }
            let Some(l) = &mut self.leader else { return grants };
            let Some(f) = l.files.get_mut(&ino) else { return grants };
            let conflicting: Vec<SessionId> = f
                .holders
                .iter()
                .filter(|(_, h)| w.want == LeaseKind::Write || h.kind == LeaseKind::Write)
                .map(|(s, _)| *s)
                .filter(|s| !upgrades || *s != w.session)
                .collect();
            if !conflicting.is_empty() && !grants.is_empty() && self.cfg.rules.granted_then_recalled {
                // Send the grant first. A client that receives the recall earlier attributes it to an older lease and
                // loses its turn.
                l.dirty.insert(ino);
                break;
            }
            if !conflicting.is_empty() {
                recall(f, &conflicting, now, ino, fx, &l.attached);
                break;
            }
            // Every revoked holder must have acknowledged, or all its chunks must have been fenced.
            if f.revoked.iter().any(|d| !d.fenced_all) {
                break;
            }
            let cached_elsewhere = f.cached_until.iter().any(|(s, until)| *s != w.session && now < *until);
            if w.want == LeaseKind::Write && cached_elsewhere && self.cfg.rules.pages_waited_for {
                mark!("lease.waits-for-pages");
                break;
            }
            if !self.check_all_declared() && self.cfg.rules.sessions_notified_before_grants {
                mark!("lease.waits-for-sessions");
                break; // L6. The sweep fences the sessions that do not attach in time.
            }
            let Some(l) = &mut self.leader else { return grants };
            if l.fences.values().any(|f| !f.committed) {
                break;
            }
            if crate::salvage::is_held(self) || prepare_grant(self, ino, Some(w.want)) {
                break;
            }
            match serve_revoked_writer(self, ino, w.session) {
                Step::Reclaim => continue,
                Step::RaiseMinEpoch(_) | Step::Wait => break,
                Step::Proceed => {}
            }
            if !self.invalidate_attr_caches(ino, w.session, w.want, fx) {
                break;
            }
            let share = self.share_of(ino, w.session);
            let Some(l) = &mut self.leader else { return grants };
            let epoch = l.mint();
            let f = l.file(ino);
            f.queue.pop_front();
            // If no other session held the file in between, the session's exclusive period continues.
            let before = f.holders.get(&w.session);
            let replaces = before.map_or(LeaseEpoch::NONE, |h| h.epoch);
            let continued = before.map(|h| h.exclusive_since);
            let revoked = f.last_writer.take().filter(|d| d.session == w.session);
            let exclusive_since = revoked.map(|d| d.exclusive_since).or(continued).unwrap_or(epoch);
            let reclaims = revoked.filter(|_| !f.queue.is_empty()).map(|d| d.reclaims.incremented(now));
            let reclaims = reclaims.unwrap_or_default();
            if before.is_some() {
                mark!("lease.upgraded");
            }
            let held = Held { exclusive_since, replaces, share, reclaims, ..Held::new(w.want, epoch) };
            l.files.insert_holder(ino, w.session, held);
            self.track_proxy_lease(ino, w.session, epoch);
            if let Some(g) = self.grant_message(ino, w.session, w.want, epoch) {
                grants.push(g);
            }
        }
        if let Some(l) = &mut self.leader
            && let Some(f) = l.files.get(&ino)
            && f.holders.is_empty()
            && f.revoked.iter().all(|d| d.fenced_all)
            && !f.suspects.is_empty()
        {
            prepare_grant(self, ino, None);
        }
        grants
    }

    /// A write-lease holder changes attributes without contacting the leader, so other clients must drop their cached
    /// attributes before the lease is granted. Returns true once they have.
    pub(crate) fn invalidate_attr_caches(
        &mut self,
        ino: InodeId,
        session: SessionId,
        want: LeaseKind,
        fx: &mut Effects,
    ) -> bool {
        let (now, rule) = (self.now, self.cfg.rules.attrs_invalidated_first);
        let Some(l) = self.leader.as_mut().filter(|_| want == LeaseKind::Write && rule) else { return true };
        let Some(f) = l.files.get_mut(&ino) else { return true };
        if let Some((_, waits)) = f.invalidating.as_ref().filter(|(s, _)| *s == session) {
            let over = waits.iter().all(|w| l.attr_caches.is_invalidated(*w, now));
            if over {
                f.invalidating = None;
            }
            return over;
        }
        let invalidations = l.attr_caches.invalidate(session, &[ino], now);
        if invalidations.is_empty() {
            return true;
        }
        let waits = self.send_invalidations(invalidations, fx);
        if let Some(f) = self.leader.as_mut().and_then(|l| l.files.get_mut(&ino)) {
            f.invalidating = Some((session, waits));
        }
        false
    }

    /// Returns true if the file has no writer and its committed attributes are current.
    pub(crate) fn has_current_attrs(&self, ino: InodeId) -> bool {
        let file = self.leader.as_ref().and_then(|l| l.files.get(&ino));
        file.is_none_or(|f| f.writer().is_none()) && self.is_end_known(ino)
    }
    fn is_end_known(&self, ino: InodeId) -> bool {
        self.leader.as_ref().is_some_and(|l| is_end_known(&self.state, l, ino))
    }

    fn grant_message(&self, ino: InodeId, session: SessionId, kind: LeaseKind, epoch: LeaseEpoch) -> Option<Grant> {
        let l = self.leader.as_ref()?;
        let incarnation = l.attached.get(&session)?.incarnation;
        let meta_state::InodeView { attr, layout, zero, .. } = self.state.inode(ino)?;
        let chunks = self.state.all_chunks(ino).take(GRANT_CHUNKS);
        let chunks = chunks.filter_map(|(index, chunk, _)| self.chunk_grant(session, index, chunk)).collect();
        let held = l.files.get(&ino).and_then(|f| f.holders.get(&session));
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
            losses: self.state.losses(ino).map(to_chunk_loss).collect(),
            exclusive_since,
            replaces,
            zero,
            share,
        })
    }
    pub(crate) fn chunk_grant(&self, session: SessionId, index: u32, chunk: ChunkId) -> Option<ChunkGrant> {
        let l = self.leader.as_ref()?;
        let meta_state::ChunkRecord { ino, mut view, .. } = self.state.chunk(chunk)?;
        // An empty view marks a lost chunk. An older client gets the real view, and waits for its servers.
        let client = || l.attached.get(&session).and_then(|a| self.versions.of(types::NodeId::Client(a.incarnation)));
        if self.state.lost_chunks().contains(&chunk)
            && client().is_some_and(|f| f.contains(wire::hello::Features::ADMIN))
        {
            view.members.clear();
        }
        Some(ChunkGrant { index, chunk, view, last: l.lasts.get(ino, chunk) })
    }

    /// Records the remaining work that the holder of a recalled lease reports. The leader keeps waiting as long as it
    /// decreases.
    pub(crate) fn handle_recall_progress(&mut self, session: SessionId, ino: InodeId, epoch: LeaseEpoch, left: u64) {
        let now = self.now;
        let file = self.leader.as_mut().and_then(|l| l.files.get_mut(&ino));
        let held = file.and_then(|f| f.holders.get_mut(&session)).filter(|h| h.epoch == epoch);
        if let Some(r) = held.and_then(|h| h.recalled.as_mut()) {
            r.record_progress(now, left);
        }
    }
    /// Handles a returned lease. The file size is committed before the lease is released.
    pub(crate) fn handle_return(
        &mut self,
        session: SessionId,
        ino: InodeId,
        epoch: LeaseEpoch,
        end: Option<FileEnd>,
        lasts: Vec<(ChunkId, Seq)>,
        fx: &mut Effects,
    ) {
        let Some(l) = &self.leader else { return };
        let held = l.files.get(&ino).and_then(|f| f.holders.get(&session)).map(|h| (h.epoch, h.kind));
        let writer = held == Some((epoch, LeaseKind::Write));
        match end {
            Some(e) if writer && e.ino == ino => {
                let cmd = Command::SetEnds { ends: vec![e], source: EndSource::Holder, time: self.wall_time() };
                self.propose(&cmd, OnApply::Return { session, ino, epoch, lasts });
            }
            _ => self.complete_return(session, ino, epoch, if writer { lasts } else { vec![] }, fx),
        }
    }
    pub(crate) fn complete_return(
        &mut self,
        session: SessionId,
        ino: InodeId,
        epoch: LeaseEpoch,
        lasts: Vec<(ChunkId, Seq)>,
        fx: &mut Effects,
    ) {
        let Some(l) = &mut self.leader else { return };
        if l.file(ino).holders.get(&session).is_some_and(|h| h.epoch <= epoch) {
            let h = l.files.remove_holder(ino, session);
            match h.as_ref().is_some_and(|h| h.recalled.is_some()) {
                true => l.openers.insert(ino, session),
                false => l.openers.remove(ino, session),
            }
            if h.is_some_and(|h| h.kind == LeaseKind::Write && h.epoch == epoch) {
                // A lease from an earlier term may have ended long ago without the holder noticing. Its last record
                // numbers cannot be trusted and are fetched from the servers instead.
                mark!("lease.writer-returned");
                let trusted = epoch.term() == l.term;
                for (c, s) in lasts {
                    if trusted { l.lasts.insert(ino, c, s) } else { l.lasts.remove(ino, c) }
                }
            }
        }
        self.end_proxy_leases(ino, session, epoch, Ended::Returned);
        self.send_session(session, FromMds::ReturnOk { ino, epoch }, fx);
    }

    /// Proposes file sizes reported by a takeover, a fence or a former holder. Grants for these files wait for the
    /// commit, because a grant contains the size. `notify` is the former holder to acknowledge, or `None` if the sizes
    /// come from replicas. Returns false if the proposal failed.
    pub(crate) fn propose_ends(&mut self, ends: Vec<FileEnd>, notify: Option<SessionId>) -> bool {
        let of: Vec<(InodeId, LeaseEpoch)> = ends.iter().map(|e| (e.ino, e.epoch)).collect();
        let source = if notify.is_some() { EndSource::Former } else { EndSource::Fence };
        let cmd = Command::SetEnds { ends, source, time: self.wall_time() };
        let proposed = self.propose(&cmd, OnApply::Ends { ends: of.clone(), notify });
        if let Some(l) = self.leader.as_mut().filter(|_| proposed) {
            for (ino, _) in of {
                *l.pending_updates.entry(ino).or_default() += 1;
            }
        }
        proposed
    }
    /// Records that one of the updates that block a grant of this file was applied.
    pub(crate) fn on_update_applied(&mut self, ino: InodeId) {
        let Some(l) = &mut self.leader else { return };
        let left = l.pending_updates.get(&ino).map_or(0, |n| n.saturating_sub(1));
        if left == 0 {
            l.pending_updates.remove(&ino);
            l.dirty.insert(ino);
        } else {
            l.pending_updates.insert(ino, left);
        }
    }
    /// Completes `propose_ends` after the commit.
    pub(crate) fn on_ends_applied(
        &mut self,
        ends: &[(InodeId, LeaseEpoch)],
        notify: Option<SessionId>,
        fx: &mut Effects,
    ) {
        for (ino, _) in ends {
            self.on_update_applied(*ino);
        }
        for (ino, epoch) in ends.iter().copied() {
            if let Some(session) = notify {
                self.send_session(session, FromMds::ReturnOk { ino, epoch }, fx);
            }
        }
    }

    /// Revokes all leases on a file. Each counts as held until its holder acknowledges or all chunks are fenced.
    pub(crate) fn revoke_all_leases(&mut self, ino: InodeId, fx: &mut Effects) {
        let Some(l) = &mut self.leader else { return };
        let holders: Vec<SessionId> = l.file(ino).holders.keys().copied().collect();
        for session in holders {
            self.revoke_lease(ino, session, fx);
        }
    }
    /// Revokes one session's lease on a file.
    pub(crate) fn revoke_lease(&mut self, ino: InodeId, session: SessionId, fx: &mut Effects) {
        let now = self.now;
        let Some(l) = &mut self.leader else { return };
        let fence = l.mint();
        let Some(held) = l.files.remove_holder(ino, session) else { return };
        let epoch = held.epoch;
        l.record_revocation(ino, session, epoch, fence, (now, now));
        self.end_proxy_leases(ino, session, epoch, Ended::Revoked);
        self.track_stale_pages(ino, session);
        let Some(l) = &mut self.leader else { return };
        if let Some(writer) = held.revoked(session) {
            l.file(ino).last_writer = Some(writer);
            l.lasts.remove_file(ino);
        }
        self.send_session(session, FromMds::Revoke { ino, epoch }, fx);
    }
    /// Records that the kernel of a session that lost this file may serve cached pages until the session acknowledges
    /// or its contact period expires. That period runs from its last message: later requests are answered only after
    /// the revocation.
    pub(crate) fn track_stale_pages(&mut self, ino: InodeId, session: SessionId) {
        let Some(l) = self.leader.as_mut().filter(|_| self.state.may_cache(session)) else { return };
        let heard = l.attached.get(&session).map_or(self.now, |a| a.last_seen);
        l.file(ino).cached_until.insert(session, heard + STALE_PAGES_TIMEOUT);
    }
    pub(crate) fn handle_revoke_ack(
        &mut self,
        session: SessionId,
        ino: InodeId,
        epoch: LeaseEpoch,
        end: Option<FileEnd>,
    ) {
        if let Some(e) = end.filter(|e| e.ino == ino)
            && !self.propose_ends(vec![e], Some(session))
        {
            mark!("lease.end-not-proposed");
            return; // The client will retry.
        }
        // The holder issues no more writes, but earlier ones may still be on their way to the servers.
        self.end_proxy_leases(ino, session, epoch, Ended::Fenced);
        let Some(l) = &mut self.leader else { return };
        let f = l.file(ino);
        f.revoked.retain(|d| d.session != session || d.epoch > epoch);
        if f.revoked.iter().all(|d| d.session != session) {
            f.cached_until.remove(&session);
        }
        // The session may still count as a holder: it missed a grant, or declared a lease that an earlier leader revoked.
        if f.holders.get(&session).is_some_and(|h| h.epoch <= epoch) {
            let writer = l.files.remove_holder(ino, session).and_then(|h| h.revoked(session));
            let f = l.file(ino);
            f.last_writer = writer.or(f.last_writer);
        }
    }
    /// Commits the revocation of a lease whose holder does not acknowledge it, so that a later leader rejects the
    /// lease.
    fn propose_min_lease_epoch(&mut self, ino: InodeId, session: SessionId, epoch: LeaseEpoch) {
        if !self.cfg.rules.min_lease_epochs {
            return self.on_min_lease_epoch_applied(ino, session, epoch);
        }
        mark!("lease.min-epoch-raised");
        let min_epoch = LeaseEpoch(epoch.0 + 1);
        let proposed = self
            .propose(&Command::MinLeaseEpoch { ino, epoch: min_epoch }, OnApply::MinLeaseEpoch { ino, session, epoch });
        let file = self.leader.as_mut().and_then(|l| l.files.get_mut(&ino));
        let deposed = file.and_then(|f| f.revoked.iter_mut().find(|d| d.session == session && d.epoch == epoch));
        if let Some(d) = deposed {
            d.min_epoch_proposed = proposed;
        }
    }
    /// Marks all chunks of the file for fencing once the revocation is committed.
    pub(crate) fn on_min_lease_epoch_applied(&mut self, ino: InodeId, session: SessionId, epoch: LeaseEpoch) {
        let Some(l) = &mut self.leader else { return };
        let Some(f) = l.files.get_mut(&ino) else { return };
        let Some(d) = f.revoked.iter_mut().find(|d| d.session == session && d.epoch == epoch) else { return };
        d.fenced_all = true;
        f.suspects.insert_all(&self.state, ino);
        l.dirty.insert(ino);
    }
    /// Handles a holder's report that it cannot use a chunk: revokes the file's leases and schedules a takeover.
    pub(crate) fn handle_unsettled_chunk(
        &mut self,
        session: SessionId,
        ino: InodeId,
        epoch: LeaseEpoch,
        chunk: ChunkId,
        fx: &mut Effects,
    ) {
        let belongs = self.state.chunk(chunk).is_some_and(|r| r.ino == ino);
        let Some(l) = &mut self.leader else { return };
        let held = l.files.get(&ino).and_then(|f| f.holders.get(&session)).is_some_and(|h| h.epoch == epoch);
        if !held || !belongs {
            mark!("lease.unsettled-not-held");
            return self.send_session(session, FromMds::Revoke { ino, epoch }, fx);
        }
        mark!("lease.unsettled");
        l.file(ino).suspects.insert(chunk);
        l.lasts.remove(ino, chunk);
        self.mark_following_suspect(ino, chunk);
        self.revoke_all_leases(ino, fx);
    }
    pub(crate) fn on_file_removed(&mut self, ino: InodeId, fx: &mut Effects) {
        let Some(l) = &mut self.leader else { return };
        l.lasts.remove_file(ino);
        if let Some(f) = l.files.remove(&ino) {
            for r in f.stats {
                self.new_reads.push(r);
            }
            for (s, h) in f.holders.iter() {
                self.send_session(*s, FromMds::Revoke { ino, epoch: h.epoch }, fx);
            }
            for r in f.layouts {
                self.reply_to_op(r.client, r.id(), &r.op, r.want, Err(MetaError::NotFound), fx);
            }
            for w in f.queue.into_iter().filter(|w| w.session != SessionId::GROUP) {
                self.log
                    .push(format!("session {} was waiting for a lease on inode {ino}, which was removed", w.session));
            }
        }
    }

    pub(crate) fn sweep_leases(&mut self, fx: &mut Effects) {
        let now = self.now;
        let Some(l) = &mut self.leader else { return };
        let mut revoke = vec![];
        let mut unacknowledged = vec![];
        let mut send = vec![];
        let mut log = vec![];
        l.files.set_quiet_aside();
        let recalls = l.files.active().flat_map(|(_, f)| f.holders.values()).filter_map(|h| h.recalled);
        let mut outstanding = recalls.filter(|r| r.sent != Nanos::ZERO).count();
        l.unmarked.suspect_files = 0;
        for (ino, f) in l.files.active_mut() {
            l.unmarked.suspect_files += usize::from(!f.suspects.is_empty());
            let has_waiters = f.has_waiters();
            let mut is_postponed = false;
            for (s, h) in f.holders.iter_mut() {
                let Some(r) = &mut h.recalled else { continue };
                if r.sent == Nanos::ZERO && !has_waiters && outstanding >= BACKGROUND_RECALLS_MAX {
                    (*r, is_postponed) = (Recalled { sent: Nanos::ZERO, ..Recalled::new(now) }, true);
                    continue;
                }
                outstanding += usize::from(r.sent == Nanos::ZERO);
                let reset = l.attached.get(s).is_none_or(|a| a.reset.is_some());
                let timeout = match r.has_replied() {
                    _ if reset => RECALL_RESET_TIMEOUT,
                    false if !self.state.may_cache(*s) => RECALL_UNCACHED_TIMEOUT,
                    _ => RECALL_TIMEOUT,
                };
                if r.is_overdue(now, timeout) {
                    mark!("lease.recall-ignored");
                    log.push(format!("session {s} did not return its lease on inode {ino} in time; revoking it"));
                    revoke.push(ino);
                } else if now.since(r.sent) >= RETRY_INTERVAL {
                    r.sent = now;
                    let m = FromMds::Recall { ino, epoch: h.epoch, keep: LeaseKind::None };
                    send.push((*s, m));
                }
            }
            for d in &mut f.revoked {
                if now.since(d.sent) >= RETRY_INTERVAL {
                    d.sent = now;
                    send.push((d.session, FromMds::Revoke { ino, epoch: d.epoch }));
                }
                // No acknowledgement can arrive over a broken connection, and the recall has already waited for a
                // reconnect.
                let reset = l.attached.get(&d.session).is_none_or(|a| a.reset.is_some());
                let timeout = match self.state.may_cache(d.session) {
                    _ if reset => Nanos::ZERO,
                    true => REVOKE_TIMEOUT,
                    false => REVOKE_UNCACHED_TIMEOUT,
                };
                if !d.min_epoch_proposed && now.since(d.since) >= timeout {
                    unacknowledged.push((ino, d.session, d.epoch));
                }
            }
            let shown = f.cached_until.len();
            f.cached_until.retain(|_, until| now < *until);
            if f.cached_until.len() < shown {
                l.dirty.insert(ino);
            }
            if has_waiters || (!f.suspects.is_empty() && !is_postponed) || f.end_query.is_some() {
                l.dirty.insert(ino);
            }
        }
        self.log.append(&mut log);
        for (s, m) in send {
            self.send_session(s, m, fx);
        }
        for (ino, session, epoch) in unacknowledged {
            self.propose_min_lease_epoch(ino, session, epoch);
        }
        for ino in revoke {
            if let Some(f) = self.leader.as_mut().and_then(|l| l.files.get_mut(&ino)) {
                f.suspects.insert_all(&self.state, ino);
            }
            self.revoke_all_leases(ino, fx);
        }
    }
}

/// Decides how to treat the file's revoked writer before `waiter` is granted the file, and carries it out.
fn serve_revoked_writer(m: &mut MetaServer, ino: InodeId, waiter: SessionId) -> Step {
    let (rules, min_epoch) = (m.cfg.rules, m.state.inode(ino).map(|i| i.min_lease_epoch));
    let (Some(l), Some(min_epoch)) = (&mut m.leader, min_epoch) else { return Step::Proceed };
    let Some(f) = l.files.get_mut(&ino) else { return Step::Proceed };
    let Some(writer) = f.last_writer.filter(|w| w.session != waiter) else { return Step::Proceed };
    let attached = l.attached.get(&writer.session);
    // A write proxy needs neither a reclaim nor a minimum epoch: its clients retry with operation ids that the replicas
    // remember.
    if attached.is_some_and(|a| a.sharing == Sharing::WriteProxy) {
        return Step::Proceed;
    }
    let confirmed = f.revoked.iter().all(|d| d.session != writer.session);
    let may_reclaim = confirmed && attached.is_some_and(|a| a.reset.is_none()) && rules.revoked_writers_reclaim;
    let step = writer.before_other_grant(may_reclaim, min_epoch, m.now);
    match step {
        Step::Reclaim => {
            f.queue.retain(|w| w.session != writer.session);
            f.queue.push_front(Waiter { session: writer.session, want: LeaseKind::Write });
        }
        Step::RaiseMinEpoch(_) if !rules.min_epoch_before_other_grants || !rules.min_lease_epochs => {
            return Step::Proceed;
        }
        Step::RaiseMinEpoch(epoch) => {
            let proposed = m.propose(&Command::MinLeaseEpoch { ino, epoch }, OnApply::Nothing);
            if let Some(l) = &mut m.leader {
                l.file(ino).last_writer = Some(RevokedWriter { min_epoch_proposed: proposed, ..writer });
            }
        }
        Step::Wait | Step::Proceed => {}
    }
    step
}

fn to_chunk_loss(l: meta_state::Loss) -> ChunkLoss {
    ChunkLoss { chunk: l.chunk, epoch: l.epoch, written: l.written, last: l.last }
}

pub(crate) fn recall(
    f: &mut crate::leader::FileLease,
    sessions: &[SessionId],
    now: Nanos,
    ino: InodeId,
    fx: &mut Effects,
    attached: &std::collections::BTreeMap<SessionId, crate::leader::Attached>,
) {
    for s in sessions {
        if let Some(h) = f.holders.get_mut(s)
            && h.recalled.is_none()
        {
            h.recalled = Some(Recalled::new(now));
            if let Some(a) = attached.get(s) {
                let m = FromMds::Recall { ino, epoch: h.epoch, keep: LeaseKind::None };
                fx.send.push((types::NodeId::Client(a.incarnation), wire::Msg::FromMds(m)));
            }
        }
    }
}
