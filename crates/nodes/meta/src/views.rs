//! View changes on the leader: evaluates requests from lease holders, proposes changes and announces the results. See
//! `docs/internals/protocols/replication.md`.

use crate::MetaServer;
use crate::leader::{Complaint, LeaderJoin, Recalled};
use crate::limits::COMPLAINT_TTL;
use crate::propose::OnApply;
use host::node::Effects;
use marks::mark;
use meta_state::{Command, Outcome, ViewChange, ViewResult};
use replica::sequencer::Sequencer;
use types::{ChunkId, CsId, InodeId, LeaseEpoch, Member, Nanos, SessionId, View, ViewVer};
use wire::meta::{DropReason, ViewRequest};
use wire::{FromMds, Refusal};

impl MetaServer {
    /// Handles a lease holder's request to change a view.
    #[allow(clippy::too_many_arguments)]
    pub(crate) fn handle_view_request(
        &mut self,
        session: SessionId,
        ino: InodeId,
        epoch: LeaseEpoch,
        chunk: ChunkId,
        ver: ViewVer,
        request: ViewRequest,
        fx: &mut Effects,
    ) {
        let Some(l) = &mut self.leader else { return };
        let held = l.files.get(&ino).and_then(|f| f.holders.get(&session)).is_some_and(|h| h.epoch == epoch);
        if !held {
            return self.send_session(session, FromMds::Revoke { ino, epoch }, fx);
        }
        let Some(rec) = self.state.chunk(chunk).filter(|r| r.ino == ino) else { return };
        let view = rec.view.clone();
        if view.ver != ver {
            return self.send_session(session, FromMds::ViewUpdate { ino, epoch, chunk, view }, fx);
        }
        if l.changing.contains(&chunk) {
            return;
        }
        match request {
            ViewRequest::Add(m) if view.joiner == Some(m) && self.may_grow(chunk) => {
                self.propose_view_change(chunk, ver, ViewChange::JoinCommit(m));
            }
            ViewRequest::Cancel(m) if view.joiner == Some(m) => {
                self.propose_view_change(chunk, ver, ViewChange::JoinCancel(m))
            }
            ViewRequest::Drop(m, DropReason::Late) if view.has(m) => self.drop_if_slow(session, chunk, m),
            ViewRequest::Drop(m, reason) if view.has(m) => {
                self.handle_complaint(session, chunk, m, reason, fx);
            }
            _ => {}
        }
    }
    /// Handles a holder's request to drop a member. It requires an explicit refusal by the member, a dead server or
    /// independent confirmation.
    fn handle_complaint(&mut self, by: SessionId, chunk: ChunkId, m: Member, reason: DropReason, fx: &mut Effects) {
        let now = self.now;
        let Some(rec) = self.state.chunk(chunk) else { return };
        let (ino, view) = (rec.ino, rec.view);
        let proof = matches!(reason, DropReason::Refused(_));
        let dead = |o: &Member| self.servers.get(&o.cs).is_none_or(|s| s.is_dead(now));
        let others = || view.members.iter().filter(|o| o.cs != m.cs);
        let (gone, alone) = (dead(&m), others().all(dead));
        let Some(l) = &mut self.leader else { return };
        let a = l.complaints.entry((chunk, m)).or_insert(Complaint { first: now, newest: now });
        a.newest = now;
        let first = a.first;
        if !(proof || gone || self.confirm_complaint(&view, m.cs, by, first, fx)) {
            return;
        }
        let Some(l) = &mut self.leader else { return };
        if !proof && alone && self.cfg.rules.one_member_stays {
            // If all members are unresponsive, this one may hold the last good replica. Wait until the state of the
            // others is known before dropping it or revoking the lease. The holder keeps its in-flight writes
            // meanwhile.
            mark!("views.all-silent");
            return;
        }
        l.complaints.remove(&(chunk, m));
        // A replica that is unclean or has an unexpected id may hold the last of some data, which only a takeover can
        // determine. Likewise, dropping an unresponsive member while another is unclean may drop the last good replica.
        let doubtful = others().any(|o| l.is_unverified(chunk, o));
        let lost = matches!(reason, DropReason::Refused(Refusal::Unclean | Refusal::NoReplica)) || doubtful;
        if view.members.len() > usize::from(rec.min) && !lost {
            self.record_drop(chunk, view.ver, m.cs, describe_drop(reason), by);
            self.propose_view_change(chunk, view.ver, ViewChange::Drop(m));
        } else {
            // The member cannot simply be dropped. Revoke the lease, so that a takeover repairs the chunk by merging or
            // replacing.
            mark!("views.at-its-smallest");
            l.unwanted.insert((chunk, m));
            l.file(ino).suspects.insert(chunk);
            l.lasts.remove(ino, chunk);
            self.revoke_all_leases(ino, fx);
        }
    }
    /// Handles a holder's report that a member is slow. The member is dropped only if its server also measures a slow
    /// disk and enough clean members remain.
    fn drop_if_slow(&mut self, by: SessionId, chunk: ChunkId, m: Member) {
        let now = self.now;
        let (Some(l), Some(rec)) = (&self.leader, self.state.chunk(chunk)) else { return };
        let dead = |o: &Member| self.servers.get(&o.cs).is_none_or(|s| s.is_dead(now));
        let others = || rec.view.members.iter().filter(|o| o.cs != m.cs);
        let slow = self.servers.get(&m.cs).is_some_and(|s| s.is_slow(now));
        let enough = rec.view.members.len() > usize::from(rec.min) && !others().all(dead);
        if slow && enough && !others().any(|o| l.is_unverified(chunk, o)) {
            mark!("views.spared");
            self.record_drop(chunk, rec.view.ver, m.cs, describe_drop(DropReason::Late), by);
            self.propose_view_change(chunk, rec.view.ver, ViewChange::Drop(m));
        }
    }
    /// Records that a chunk drops its replica on `cs`. Each drop goes to this server's log, and the event log gets a
    /// summary.
    pub(crate) fn record_drop(&mut self, chunk: ChunkId, ver: ViewVer, cs: CsId, why: &'static str, by: SessionId) {
        let client = self.leader.as_ref().and_then(|l| l.attached.get(&by));
        let by = client.map_or("a takeover".into(), |a| format!("client {} ({})", by.0, a.description));
        let detail = format!("view {} -> {}, reported by {by}", ver.0, ver.next().0);
        self.log.push(format!("dropping the replica of chunk {chunk} on chunk server {cs}: {why}; {detail}"));
        self.monitor.seen.record_drop(self.now, cs, chunk, why, detail);
    }
    /// Returns true if a replica may be added to the chunk's view, given that fenced sessions may still be reading.
    pub(crate) fn may_grow(&self, chunk: ChunkId) -> bool {
        if !self.cfg.rules.fences_seen_before_growth {
            return true;
        }
        let (Some(l), Some(rec)) = (&self.leader, self.state.chunk(chunk)) else { return false };
        let may = l.may_grow(&rec.view, rec.min, self.now);
        if !may {
            mark!("views.fences-first");
        }
        may
    }
    /// Removes complaints that were not repeated in time.
    pub(crate) fn expire_complaints(&mut self) {
        let now = self.now;
        let Some(l) = &mut self.leader else { return };
        let before = l.complaints.len();
        l.complaints.retain(|_, a| now.since(a.newest) <= COMPLAINT_TTL);
        if l.complaints.len() < before {
            mark!("views.old-complaint");
        }
    }
    pub(crate) fn propose_view_change(&mut self, chunk: ChunkId, ver: ViewVer, change: ViewChange) {
        if self.propose(&Command::ChangeView { chunk, ver, change }, OnApply::View { chunk })
            && let Some(l) = &mut self.leader
        {
            l.changing.insert(self.state.chunk(chunk).map_or(InodeId::NONE, |r| r.ino), chunk);
        }
    }

    /// Sends the chunk's current view to all holders of its file.
    pub(crate) fn announce_view(&mut self, chunk: ChunkId, fx: &mut Effects) {
        let Some(rec) = self.state.chunk(chunk) else { return };
        let (ino, view) = (rec.ino, rec.view.clone());
        let Some(l) = &mut self.leader else { return };
        l.dirty.insert(ino);
        let holders: Vec<(SessionId, LeaseEpoch)> =
            l.files.get(&ino).map(|f| f.holders.iter().map(|(s, h)| (*s, h.epoch)).collect()).unwrap_or_default();
        for (s, epoch) in holders {
            self.send_session(s, FromMds::ViewUpdate { ino, epoch, chunk, view: view.clone() }, fx);
        }
    }

    /// Recalls all leases on a file so that the leader can work on its chunks.
    pub(crate) fn recall_all(&mut self, ino: InodeId) {
        let now = self.now;
        let Some(l) = &mut self.leader else { return };
        if let Some(f) = l.files.get_mut(&ino) {
            for (_, h) in f.holders.iter_mut() {
                // The next lease sweep sends the recall.
                h.recalled.get_or_insert(Recalled { sent: Nanos::ZERO, ..Recalled::new(now) });
            }
        }
    }
}

/// Describes the reason for a drop in logs and events.
fn describe_drop(reason: DropReason) -> &'static str {
    match reason {
        DropReason::Silent => "the server is not responding",
        DropReason::Reset => "connections to the server are being reset",
        DropReason::Late => "the server's disk is slow",
        DropReason::Refused(Refusal::NoSpace) => "the server is out of space",
        DropReason::Refused(Refusal::Failed) => "the server's disk has failed",
        DropReason::Refused(Refusal::Unclean | Refusal::NoReplica) => "the server has lost the data",
        DropReason::Refused(_) => "the server is missing data that other replicas have",
    }
}

/// Handles the outcome of a view change requested by a holder or by the leader.
pub(crate) fn view_changed(m: &mut MetaServer, chunk: ChunkId, outcome: Outcome, fx: &mut Effects) {
    let now = m.now;
    let rules = m.cfg.rules;
    let Some(l) = &mut m.leader else { return };
    l.changing.remove(&chunk);
    let Outcome::View(result) = outcome else { return };
    let view: View = match result {
        ViewResult::Ok(v) => v,
        ViewResult::Gone => {
            l.joins.remove(&chunk);
            return;
        }
        ViewResult::Stale(_) | ViewResult::BelowMin(_) | ViewResult::Refused(..) => {
            mark!("views.change-refused");
            // The join continues if the view has not changed.
            let now = m.state.chunk(chunk).map(|r| (r.view.ver, r.view.joiner));
            match l.joins.get_mut(&chunk) {
                Some(j) if now == Some((j.seq.ver(), Some(j.member))) => j.committing = false,
                _ => _ = l.joins.remove(&chunk),
            }
            return m.announce_view(chunk, fx);
        }
    };
    let Some(rec) = m.state.chunk(chunk) else { return };
    let ino = rec.ino;
    let written = l.files.get(&ino).is_some_and(|f| f.writer().is_some());
    match (l.joins.contains_key(&chunk), view.joiner) {
        (true, None) => {
            l.joins.remove(&chunk); // The join was committed or cancelled.
            l.dirty.insert(ino);
        }
        (false, Some(member)) if !written => {
            // Without a writer, the leader drives the join under its own epoch.
            if let Some(last) = l.lasts.get(ino, chunk) {
                let epoch = l.mint();
                let (norm, min) = (usize::from(rec.norm), usize::from(rec.min));
                let group = SessionId::GROUP;
                let seq = Sequencer::new(rules, chunk, ino, group, epoch, norm, min, view.clone(), last, now);
                l.joins.insert(chunk, LeaderJoin { ino, seq, member, since: now, ready: false, committing: false });
            }
        }
        _ => {}
    }
    m.announce_view(chunk, fx);
    if view.joiner.is_none() && rules.suspicions_end {
        // An inventory that was taken during the join lists the new member as unusable.
        m.recheck_unusable_members(chunk);
    }
}
