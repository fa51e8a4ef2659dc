//! Namespace operations on the leader: the checks and additions made before they enter the log, and the queries that
//! only the leader can answer.

use crate::attr_cache::{Invalidation, Wait};
use crate::leader::{Leader, Waiter};
use crate::limits::{ORPHAN_NOTICES_MAX, REAP_STEPS, SESSION_TIMEOUT};
use crate::propose::{OnApply, PendingRead};
use crate::{MetaServer, details, lease};
use host::node::Effects;
use marks::mark;
use meta_state::{Command, Outcome, ROOT};
use replica::rules::Rules;
use std::collections::BTreeSet;
use types::{Incarnation, InodeId, Layout, LeaseEpoch, NodeId, OpId, SessionId, Term};
use wire::details::{REPORTED_SIZES_MAX, Space};
use wire::locks::LockResult;
use wire::meta::AttrCacheGrant;
use wire::names::{FileKind, MetaError, MetaOp, MetaOutcome};
use wire::{FromMds, LeaseKind};

/// The result of an operation or query.
pub(crate) type OpResult = Result<MetaOutcome, MetaError>;

/// A directory entry: the parent inode and the name.
pub(crate) type Name = (InodeId, Vec<u8>);

/// An operation that is waiting for other sessions to invalidate the attributes that it changes.
#[derive(Debug)]
pub(crate) struct HeldBack {
    op: PendingRead,
    touches: Vec<InodeId>,
    waits: Vec<Wait>,
}

/// An operation that is proposed but not yet applied.
#[derive(Debug)]
pub(crate) struct InFlightOp {
    client: Incarnation,
    id: OpId,
    op: MetaOp,
    want: LeaseKind,
    /// No lease on this file is granted until the operation is applied.
    file: Option<InodeId>,
    /// The attributes of these inodes are uncacheable until then.
    touches: Vec<InodeId>,
    /// Sessions to notify if an inode becomes their orphan.
    notify: Vec<SessionId>,
}

impl InFlightOp {
    /// Returns true if the operation removes a link to this inode.
    pub fn unlinks(&self, ino: InodeId) -> bool {
        self.file == Some(ino) && unlink_target(&self.op).is_some()
    }
}

/// Returns the directory entries that an operation creates, removes or renames.
fn modified_entries(op: &MetaOp) -> Vec<Name> {
    match op {
        MetaOp::Create { parent, name, .. }
        | MetaOp::Mkdir { parent, name, .. }
        | MetaOp::Mknod { parent, name, .. }
        | MetaOp::MakeNode { parent, name, .. }
        | MetaOp::Symlink { parent, name, .. }
        | MetaOp::Link { parent, name, .. }
        | MetaOp::Unlink { parent, name, .. }
        | MetaOp::Rmdir { parent, name } => vec![(*parent, name.clone())],
        MetaOp::Rename { parent, name, to_parent, to_name, .. } => {
            vec![(*parent, name.clone()), (*to_parent, to_name.clone())]
        }
        _ => vec![],
    }
}

/// Returns a lookup of the entry whose inode may lose a link through this operation.
fn unlink_target(op: &MetaOp) -> Option<MetaOp> {
    let (parent, name) = match op {
        MetaOp::Unlink { parent, name, .. } => (parent, name),
        MetaOp::Rename { to_parent, to_name, mode, .. } if mode.replaces() => (to_parent, to_name),
        _ => return None,
    };
    Some(MetaOp::Lookup { parent: *parent, name: name.clone() })
}

/// Returns the entries that determine which inodes an operation affects. They must have no pending changes.
fn resolved_entries(op: &MetaOp) -> Vec<Name> {
    match op {
        MetaOp::Unlink { .. } | MetaOp::Rmdir { .. } | MetaOp::Rename { .. } => modified_entries(op),
        _ => vec![],
    }
}

/// Returns the inodes whose attributes an operation changes, except those found through [`resolved_entries`].
fn direct_inodes(op: &MetaOp) -> Vec<InodeId> {
    match op {
        MetaOp::Create { parent, .. }
        | MetaOp::Mkdir { parent, .. }
        | MetaOp::Mknod { parent, .. }
        | MetaOp::MakeNode { parent, .. }
        | MetaOp::Symlink { parent, .. }
        | MetaOp::Unlink { parent, .. }
        | MetaOp::Rmdir { parent, .. } => vec![*parent],
        MetaOp::Rename { parent, to_parent, .. } => vec![*parent, *to_parent],
        MetaOp::Link { ino, parent, .. } => vec![*ino, *parent],
        MetaOp::Setattr { ino, .. }
        | MetaOp::Truncate { ino, .. }
        | MetaOp::SetBody { ino, .. }
        | MetaOp::Unbody { ino, .. }
        | MetaOp::Setxattr { ino, .. }
        | MetaOp::SetAcl { ino, .. }
        | MetaOp::SetFlags { ino, .. }
        | MetaOp::Removexattr { ino, .. } => vec![*ino],
        // No other session can know an unlinked file, and the remaining operations do not change cached attributes.
        MetaOp::Tmpfile { .. } | MetaOp::Forget { .. } | MetaOp::SetLayout { .. } | MetaOp::NewCs { .. } => vec![],
        MetaOp::NewMds { .. } | MetaOp::RmMds { .. } | MetaOp::ReleaseCs { .. } | MetaOp::KeepCs { .. } => vec![],
        MetaOp::MakeTmpfile { .. } | MetaOp::SetQuota { .. } | MetaOp::ReportSizes { .. } => vec![],
        MetaOp::SetTier { .. } | MetaOp::MaintainCs { .. } => vec![],
        MetaOp::ChangePassword { .. } | MetaOp::Revoke { .. } | MetaOp::Configure { .. } => vec![],
        MetaOp::Lock { .. } | MetaOp::Unlock { .. } | MetaOp::Unwait { .. } => vec![],
        MetaOp::TestLock { .. } | MetaOp::Waiting { .. } => vec![],
        MetaOp::Lockers { .. } | MetaOp::EndSession { .. } => vec![],
        MetaOp::Lookup { .. }
        | MetaOp::Getattr { .. }
        | MetaOp::Parent { .. }
        | MetaOp::Getxattr { .. }
        | MetaOp::Listxattr { .. }
        | MetaOp::Statfs
        | MetaOp::Space { .. }
        | MetaOp::Settings
        | MetaOp::Readdir { .. }
        | MetaOp::ReadBody { .. }
        | MetaOp::Open { .. }
        | MetaOp::Info { .. } => vec![],
    }
}

/// Returns the file and lease epoch that an operation requires.
fn required_lease(op: &MetaOp) -> Option<(InodeId, LeaseEpoch)> {
    match op {
        MetaOp::Truncate { ino, epoch, .. } | MetaOp::SetBody { ino, epoch, .. } | MetaOp::Unbody { ino, epoch } => {
            Some((*ino, *epoch))
        }
        _ => None,
    }
}

impl Leader {
    /// Returns true if an entry that the operation resolves has a pending change.
    fn is_changing(&self, op: &MetaOp) -> bool {
        resolved_entries(op).iter().any(|n| self.pending_entries.contains_key(n))
    }
    /// Returns true if the operation would overtake a held-back one that has already resolved one of its entries.
    fn is_overtaking(&self, op: &MetaOp) -> bool {
        self.held_back.iter().flat_map(|h| resolved_entries(&h.op.op)).any(|n| modified_entries(op).contains(&n))
    }
    /// Sets a request aside until the next operation has been applied. It replaces an earlier try.
    pub(crate) fn defer(&mut self, r: PendingRead) {
        self.deferred.retain(|d| (d.session, d.slot) != (r.session, r.slot));
        self.deferred.push(r);
    }
    fn begin_op(&mut self, op: &MetaOp, touches: &[InodeId]) {
        for n in modified_entries(op) {
            *self.pending_entries.entry(n).or_default() += 1;
        }
        self.attr_caches.begin_change(touches);
    }
    fn end_op(&mut self, op: &MetaOp, touches: &[InodeId]) {
        self.attr_caches.end_change(touches);
        for n in modified_entries(op) {
            let left = self.pending_entries.get(&n).map_or(0, |c| c.saturating_sub(1));
            if left == 0 {
                self.pending_entries.remove(&n);
            } else {
                self.pending_entries.insert(n, left);
            }
        }
    }
    /// Returns the sessions other than `requester` that hold a lease on the inode, are waiting for one, or had one
    /// recalled.
    fn users(&self, ino: InodeId, requester: SessionId, rules: Rules) -> Vec<SessionId> {
        let mut all: BTreeSet<SessionId> = self.openers.of(ino).filter(|_| rules.openers_counted).collect();
        if let Some(f) = self.files.get(&ino) {
            all.extend(f.holders.keys().copied().chain(f.queue.iter().map(|w| w.session)));
        }
        all.remove(&requester);
        all.into_iter().collect()
    }
}

impl MetaServer {
    /// Handles a namespace operation from a session.
    pub(crate) fn handle_meta_op(&mut self, mut r: PendingRead, fx: &mut Effects) {
        if let MetaOp::EndSession { session } = r.op {
            return self.end_session(session, r, fx);
        }
        if !r.op.is_write() {
            return self.read(r);
        }
        let id = r.id();
        if crate::salvage::is_held(self) && !r.op.is_for_operators() {
            return; // The client repeats the request.
        }
        if r.op.needs_details() {
            match details::for_level(&self.state, &r.op) {
                Some(op) => r.op = op,
                None => return self.reply_to_op(r.client, id, &r.op, r.want, Err(MetaError::LevelTooLow), fx),
            }
        }
        if let MetaOp::ReportSizes { ends, .. } = &mut r.op {
            ends.truncate(REPORTED_SIZES_MAX);
            ends.retain(|end| self.is_from_writer(id.session, end));
        }
        let refused = self.check_member_removal(&r.op).or_else(|| self.check_release(&r.op));
        let refused = refused.or_else(|| crate::upgrade::check_new_member(self, NodeId::Client(r.client), &r.op));
        let refused = refused.or_else(|| crate::capacity::check(self, &r.op));
        let refused = refused.or_else(|| crate::stores::check_removal(&self.state, &r.op));
        let is_unaware = !details::is_aware(self, r.client);
        let refused = refused.or_else(|| is_unaware.then(|| details::check_unaware(&self.state, &r.op, r.want))?);
        if let Some(e) = refused.filter(|_| !self.state.has_cached_reply(id)) {
            let (client, op, want) = (r.client, r.op, r.want);
            return self.reply_to_op(client, id, &op, want, Err(e), fx);
        }
        if let Some((ino, epoch)) = required_lease(&r.op) {
            let held = self.holds_write_lease(r.session, ino, epoch);
            // A retry of an applied operation is served from the reply cache, even if the lease has ended since.
            if !held && !self.state.has_cached_reply(id) {
                let (client, op, want) = (r.client, r.op, r.want);
                return self.reply_to_op(client, id, &op, want, Err(MetaError::NotHeld), fx);
            }
        }
        if let MetaOp::Lock { ino, family, lock, .. } = &r.op
            && !self.cfg.rules.locks_committed
            && self.state.locks().test(*ino, *family, lock).is_none()
        {
            let held = Ok(MetaOutcome::Lock(LockResult::Held));
            self.reply_to_op(r.client, id, &r.op, r.want, held, fx);
        }
        if let Some(ino) = self.layout_target(&r) {
            return self.queue_layout_change(ino, r, fx);
        }
        let Some(l) = &mut self.leader else { return };
        // Ignore client retries while the operation is waiting.
        let same = |d: &PendingRead| (d.session, d.slot) == (r.session, r.slot);
        if l.held_back.iter().any(|h| same(&h.op)) {
            return;
        }
        // The inode that loses a link must be known for certain, but an operation in flight may point the entry at
        // another inode.
        if l.is_changing(&r.op) || l.is_overtaking(&r.op) {
            return l.defer(r);
        }
        if self.is_protected_by_sticky_bit(&r) && !self.state.has_cached_reply(id) {
            return self.reply_to_op(r.client, id, &r.op, r.want, Err(MetaError::Changed), fx);
        }
        let touches = self.affected_inodes(&r.op);
        let now = self.now;
        let Some(l) = &mut self.leader else { return };
        l.begin_op(&r.op, &touches);
        let invalidations = match self.cfg.rules.attrs_invalidated_first {
            true => l.attr_caches.invalidate(r.session, &touches, now),
            false => vec![],
        };
        if invalidations.is_empty() {
            return self.submit_op(r, touches);
        }
        let waits = self.send_invalidations(invalidations, fx);
        if let Some(l) = &mut self.leader {
            l.held_back.push(HeldBack { op: r, touches, waits });
        }
    }
    /// Returns true if the operation would remove an entry that its user may not remove.
    fn is_protected_by_sticky_bit(&self, r: &PendingRead) -> bool {
        let Some(remover) = &r.remover else { return false };
        resolved_entries(&r.op).into_iter().any(|(parent, name)| {
            match (self.state.inode(parent), self.state.query(&MetaOp::Lookup { parent, name })) {
                (Some(directory), Ok(MetaOutcome::Attr { attr, .. })) => !remover.may_remove(&directory.attr, &attr),
                _ => false,
            }
        })
    }
    /// Returns all inodes whose attributes an operation changes.
    fn affected_inodes(&self, op: &MetaOp) -> Vec<InodeId> {
        let mut touches = direct_inodes(op);
        for (parent, name) in resolved_entries(op) {
            if let Ok(MetaOutcome::Attr { attr, .. }) = self.state.query(&MetaOp::Lookup { parent, name }) {
                touches.push(attr.ino);
            }
        }
        touches
    }
    /// Proposes an operation once no other session caches the attributes that it changes.
    fn submit_op(&mut self, r: PendingRead, touches: Vec<InodeId>) {
        if let Some((ino, _)) = required_lease(&r.op) {
            return self.propose_op(r, None, vec![], Some(ino), touches);
        }
        let Some(victim) = unlink_target(&r.op) else {
            let place = lease::place_first_chunk(self, &r.op);
            return self.propose_op(r, place, vec![], None, touches);
        };
        let ino = match self.state.query(&victim) {
            Ok(MetaOutcome::Attr { attr, .. }) => Some(attr.ino),
            _ => None,
        };
        let openers = ino.map_or(vec![], |i| self.possible_openers(i, r.session));
        self.propose_op(r, None, openers, ino, touches);
    }

    /// Sends invalidations and returns the acknowledgements to wait for.
    pub(crate) fn send_invalidations(&self, invalidations: Vec<Invalidation>, fx: &mut Effects) -> Vec<Wait> {
        let Some(term) = self.leader.as_ref().map(|l| l.term) else { return vec![] };
        let waits = invalidations.iter().map(|d| (d.session, d.number)).collect();
        for Invalidation { session, number, inos } in invalidations {
            self.send_session(session, FromMds::InvalidateAttrs { term, number, inos }, fx);
        }
        waits
    }
    /// Handles a session's acknowledgement of an invalidation.
    pub(crate) fn handle_invalidate_ack(&mut self, session: SessionId, term: Term, number: u64, fx: &mut Effects) {
        let Some(l) = self.leader.as_mut().filter(|l| l.term == term) else { return };
        l.attr_caches.acknowledge(session, number);
        self.serve_held_back(fx);
    }
    /// Proposes the operations whose invalidations have completed.
    fn serve_held_back(&mut self, fx: &mut Effects) {
        let now = self.now;
        let Some(l) = &mut self.leader else { return };
        let keepers = &l.attr_caches;
        let free = |h: &mut HeldBack| h.waits.iter().all(|w| keepers.is_invalidated(*w, now));
        let free: Vec<HeldBack> = l.held_back.extract_if(.., free).collect();
        let forgetting = |f: &crate::leader::FileLease| f.invalidating.is_some();
        l.dirty.extend(l.files.active().filter(|(_, f)| forgetting(f)).map(|(ino, _)| ino));
        for HeldBack { op: r, touches, .. } in free {
            // The lease may have been revoked in the meantime, and other sessions may have written since.
            let lost = required_lease(&r.op).is_some_and(|(ino, epoch)| !self.holds_write_lease(r.session, ino, epoch));
            if !lost {
                self.submit_op(r, touches);
                continue;
            }
            mark!("names.lease-revoked-meanwhile");
            if let Some(l) = &mut self.leader {
                l.end_op(&r.op, &touches);
            }
            let id = r.id();
            self.reply_to_op(r.client, id, &r.op, r.want, Err(MetaError::NotHeld), fx);
        }
    }
    /// Returns true if the session holds the file's write lease with this epoch.
    fn holds_write_lease(&self, session: SessionId, ino: InodeId, epoch: LeaseEpoch) -> bool {
        let file = self.leader.as_ref().and_then(|l| l.files.get(&ino));
        file.and_then(|f| f.writer()) == Some((session, epoch))
    }
    pub(crate) fn sweep_attr_caches(&mut self, fx: &mut Effects) {
        let now = self.now;
        let Some(l) = &mut self.leader else { return };
        let again = l.attr_caches.due_for_retry(now);
        self.send_invalidations(again, fx);
        self.serve_held_back(fx);
    }
    /// Allows the session to cache the attributes in a reply, if they are current and will be invalidated before they
    /// change.
    pub(crate) fn grant_attr_cache(
        &mut self,
        session: SessionId,
        op: &MetaOp,
        outcome: &OpResult,
    ) -> Option<AttrCacheGrant> {
        if !self.state.may_cache(session) {
            return None;
        }
        let inos = wire::names::cacheable_inodes(op, outcome);
        let mine = |ino: &InodeId| self.has_no_other_writer(*ino, session);
        if !inos.iter().all(mine) {
            return None;
        }
        let now = self.now;
        let l = self.leader.as_mut().filter(|l| l.attached.contains_key(&session))?;
        let invalidations = l.attr_caches.grant(session, &inos, now)?;
        Some(AttrCacheGrant { term: l.term, invalidations })
    }
    /// Returns true if no other session is writing the inode or waiting to write it.
    fn has_no_other_writer(&self, ino: InodeId, session: SessionId) -> bool {
        if self.state.inode(ino).is_none_or(|i| i.attr.kind != FileKind::File) {
            return true;
        }
        let file = self.leader.as_ref().and_then(|l| l.files.get(&ino));
        let others = |w: &Waiter| w.want == LeaseKind::Write && w.session != session;
        let soon = file.is_some_and(|f| f.queue.iter().any(others));
        let writer = file.and_then(|f| f.writer());
        !soon && writer.map_or_else(|| self.has_current_attrs(ino), |(s, _)| s == session)
    }

    /// Returns the sessions for which an inode must remain as an orphan if it loses its last link. A new leader does
    /// not know what unattached sessions have open, so it includes all of them.
    fn possible_openers(&self, ino: InodeId, requester: SessionId) -> Vec<(InodeId, SessionId)> {
        let rules = self.cfg.rules;
        let Some(l) = self.leader.as_ref().filter(|_| rules.orphans) else { return vec![] };
        let mut sessions = l.users(ino, requester, rules);
        if rules.absent_sessions_counted && self.now.since(l.since) < SESSION_TIMEOUT + SESSION_TIMEOUT {
            sessions.extend(self.unattached());
        }
        sessions.into_iter().map(|s| (ino, s)).collect()
    }

    pub(crate) fn propose_op(
        &mut self,
        r: PendingRead,
        place: Option<Vec<types::CsId>>,
        openers: Vec<(InodeId, SessionId)>,
        file: Option<InodeId>,
        touches: Vec<InodeId>,
    ) {
        let id = r.id();
        let notify = openers.iter().map(|(_, s)| *s).collect();
        let cmd = Command::Op { id, time: self.wall_time(), op: r.op.clone(), place, openers };
        let in_flight = InFlightOp { client: r.client, id, op: r.op.clone(), want: r.want, file, touches, notify };
        // A proposal fails only if this server is no longer the leader.
        if self.propose(&cmd, OnApply::Op(in_flight))
            && let (Some(l), Some(ino)) = (&mut self.leader, file)
        {
            *l.pending_updates.entry(ino).or_default() += 1;
        }
    }

    /// Completes a namespace operation after it was applied.
    pub(crate) fn on_op_applied(&mut self, done: InFlightOp, outcome: Outcome, fx: &mut Effects) {
        let InFlightOp { client, id, op, want, file, touches, notify } = done;
        let Some(l) = &mut self.leader else { return };
        l.end_op(&op, &touches);
        let deferred = std::mem::take(&mut l.deferred);
        if matches!(
            &op,
            MetaOp::SetLayout { .. } | MetaOp::SetTier { .. } | MetaOp::Configure { .. } | MetaOp::ReleaseCs { .. }
        ) {
            self.rescan_all_chunks();
        }
        if let (MetaOp::ReleaseCs { cs, force }, Outcome::Op { result: Ok(_), .. }) = (&op, &outcome) {
            crate::salvage::lost::on_removal(self, *cs, *force);
        }
        details::on_applied(self, &op);
        if let Some(ino) = file {
            self.on_update_applied(ino);
        }
        match outcome {
            Outcome::Op { result, .. } => {
                if let Ok(MetaOutcome::Removed { gone: Some(attr) }) = &result
                    && attr.nlink == 0
                {
                    if let Some(l) = &mut self.leader {
                        l.openers.remove_file(attr.ino);
                    }
                    notify.into_iter().for_each(|s| self.send_session(s, FromMds::Orphaned { ino: attr.ino }, fx));
                }
                self.reply_to_op(client, id, &op, want, result, fx);
            }
            Outcome::Stale { .. } => {} // The client received the reply long ago and has reused the slot.
            _ => self.reply_to_op(client, id, &op, want, Err(MetaError::SessionGone), fx),
        }
        for r in deferred {
            self.handle_meta_op(r, fx);
        }
    }

    /// Notifies a session of its orphans. It may have missed a notification, or been listed only as a precaution.
    pub(crate) fn notify_orphans(&self, session: SessionId, fx: &mut Effects) {
        for ino in self.state.orphans(session).into_iter().take(ORPHAN_NOTICES_MAX) {
            self.send_session(session, FromMds::Orphaned { ino }, fx);
        }
    }

    /// Proposes the next step of removing unreachable inodes and chunks.
    pub(crate) fn reap(&mut self) {
        let Some(l) = &self.leader else { return };
        if l.reaping || !self.state.is_reap_due() || !self.cfg.rules.dead_leave {
            return;
        }
        let proposed = self.propose(&Command::Reap { steps: REAP_STEPS }, OnApply::Reaped);
        if let Some(l) = &mut self.leader {
            l.reaping = proposed;
        }
    }
    pub(crate) fn on_reaped(&mut self) {
        if let Some(l) = &mut self.leader {
            l.reaping = false;
        }
        self.reap();
    }

    /// Evaluates a query from the replicated state and the latest server reports.
    pub(crate) fn evaluate_query(&self, requester: SessionId, op: &MetaOp) -> Result<MetaOutcome, MetaError> {
        if *op == MetaOp::Statfs {
            return Ok(self.statfs());
        }
        if let MetaOp::Space { ino } = *op {
            let inode = self.state.inode(ino).ok_or(MetaError::NotFound)?;
            let ((total, free), files) = (self.space(&inode.layout), self.state.counts().inodes);
            let (used, quotas) = (self.state.usage(&inode.attr), self.state.quotas(ino));
            return Ok(MetaOutcome::Space(Space { total, free, files, used, quotas }));
        }
        if let Some(answer) = self.evaluate_revoke_query(op) {
            return answer;
        }
        let mut found = self.state.query(op)?;
        if let MetaOutcome::Names { entries, .. } = &mut found {
            // Readdir does not recall leases; a client that needs exact attributes queries the file. For files that it
            // writes itself, the client has the newer attributes.
            for e in entries.iter_mut().filter(|e| e.attr.kind == FileKind::File) {
                e.certain = self.has_no_other_writer(e.attr.ino, requester);
            }
        }
        Ok(found)
    }

    pub(crate) fn statfs(&self) -> MetaOutcome {
        let (total, free) = self.state.inode(ROOT).map_or((0, 0), |root| self.space(&root.layout));
        MetaOutcome::Statfs { total, free, files: self.state.counts().inodes }
    }
    /// Returns the total and the free space for files with this layout, in bytes.
    fn space(&self, layout: &Layout) -> (u64, u64) {
        let rule = self.rule(layout);
        let there = self
            .servers
            .values()
            .filter(|s| s.registered && !s.is_dead(self.now) && s.admin_state.is_in_service() && rule.allows(s.tier()));
        let (total, free): (Vec<u64>, Vec<u64>) = there
            .map(|s| {
                let usable = s.space.capacity.saturating_sub(s.reserved);
                let free = if s.last_error.is_empty() { s.free() } else { 0 };
                (usable, free)
            })
            .unzip();
        let replicas = |v| placeable(v, layout.norm.into(), layout.min.into());
        (replicas(total), replicas(free))
    }
}

/// Returns the bytes that can be stored with `norm` replicas on distinct servers. If fewer servers have space, the
/// replica count drops to their number, but not below `min`.
fn placeable(mut space: Vec<u64>, norm: usize, min: usize) -> u64 {
    space.retain(|s| *s > 0);
    if space.len() < min {
        return 0;
    }
    space.sort_unstable_by(|a, b| b.cmp(a));
    let replicas = norm.min(space.len());
    // The k largest servers hold at most one replica of everything each, so the others must hold the remaining
    // replicas.
    let most = |k: usize| space[k..].iter().fold(0, |sum: u64, s| sum.saturating_add(*s)) / (replicas - k) as u64;
    (0..replicas).map(most).min().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::placeable;

    /// Reference implementation that places one unit at a time on the emptiest servers.
    fn greedy(mut space: Vec<u64>, replicas: usize) -> u64 {
        let mut n = 0;
        loop {
            space.sort_unstable_by(|a, b| b.cmp(a));
            if space.len() < replicas || space[..replicas].contains(&0) {
                return n;
            }
            space[..replicas].iter_mut().for_each(|s| *s -= 1);
            n += 1;
        }
    }

    #[test]
    fn placeable_space_requires_distinct_servers() {
        assert_eq!(placeable(vec![10, 10, 10], 3, 2), 10);
        assert_eq!(placeable(vec![100, 10, 10], 2, 1), 20, "the large server cannot hold two replicas of a chunk");
        assert_eq!(placeable(vec![30, 30, 30], 2, 2), 45);
        assert_eq!(placeable(vec![10, 20, 0], 3, 2), 10, "two servers are enough to write");
        assert_eq!(placeable(vec![10, 0, 0], 3, 2), 0);
        assert_eq!(placeable(vec![], 3, 2), 0);
        let mut x = 7u64;
        for _ in 0..500 {
            let mut next = || {
                x = x.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
                (x >> 40) % 40 + 1
            };
            let replicas = (next() % 3 + 1) as usize;
            let space: Vec<u64> = (0..3 + next() % 4).map(|_| next()).collect();
            assert_eq!(placeable(space.clone(), replicas, 1), greedy(space, replicas));
        }
    }
}
