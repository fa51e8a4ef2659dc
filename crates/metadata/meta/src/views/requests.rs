//! The requests of lease holders to add, cancel or drop a member.

use super::{Complaint, Interruption, Views};
use crate::context::Context;
use crate::fences::Fences;
use crate::leases::Leases;
use crate::limits::RECALL_TIMEOUT;
use crate::log::RaftLog;
use crate::observations::Observations;
use crate::servers::{ChunkServers, Reporter, Verdict, would_stall};
use crate::sessions::Sessions;
use host::node::Effects;
use marks::coverage_point;
use meta_state::{ViewChange, messages};
use replica::takeover::MissingDomain;
use types::{ChunkId, CsId, InodeId, LeaseEpoch, Member, Nanos, NodeId, SessionId, View, ViewVer};
use wire::hello::Features;
use wire::jobs::Job;
use wire::meta::{DropReason, ViewRequest};
use wire::reach::ReachMsg;
use wire::{FromMds, Refusal};

/// Decides on a holder's requests.
pub(crate) struct ViewHandler<'a> {
    pub cx: &'a Context,
    pub log: &'a mut RaftLog,
    pub observations: &'a mut Observations,
    pub servers: &'a mut ChunkServers,
    pub sessions: &'a Sessions,
    pub leases: &'a mut Leases,
    pub fences: &'a Fences,
    pub views: &'a mut Views,
}

impl ViewHandler<'_> {
    /// Handles a lease holder's request to change a view.
    pub fn handle_request(
        &mut self,
        session: SessionId,
        ino: InodeId,
        epoch: LeaseEpoch,
        chunk: ChunkId,
        ver: ViewVer,
        request: ViewRequest,
        fx: &mut Effects,
    ) {
        if self.leases.held(ino, session, epoch).is_none() {
            return self.sessions.send(session, FromMds::Revoke { ino, epoch }, fx);
        }
        let Some(record) = self.cx.state.chunk(chunk).filter(|r| r.ino == ino) else { return };
        let view = record.view.clone();
        if view.ver != ver {
            return self.sessions.send(session, FromMds::ViewUpdate { ino, epoch, chunk, view }, fx);
        }
        if self.views.is_changing(chunk) {
            return;
        }
        match request {
            ViewRequest::Add(member) if view.joiner == Some(member) && self.fences.may_grow(self.cx, chunk) => {
                self.views.propose_change(self.cx, self.log, chunk, ver, ViewChange::JoinCommit(member));
            }
            ViewRequest::Cancel(member) if view.joiner == Some(member) => {
                self.views.interruptions.record(self.cx.now, chunk, Interruption::Cancelled);
                self.views.propose_change(self.cx, self.log, chunk, ver, ViewChange::JoinCancel(member))
            }
            ViewRequest::Drop(member, DropReason::Late) if view.has(member) => {
                self.drop_if_slow(session, chunk, member)
            }
            ViewRequest::Drop(member, reason) if view.has(member) => {
                self.handle_complaint(session, chunk, member, reason, fx);
            }
            ViewRequest::Drop(member, _) if view.joiner == Some(member) => {
                if let Verdict::Detour(via) = self.servers.find_detour(self.cx, &view, member.cs, session, fx) {
                    self.send_detour(session, member.cs, via, fx);
                }
            }
            _ => {}
        }
    }

    /// Handles what chunk servers and clients report about their paths to a chunk server.
    pub fn handle_reach_message(&mut self, from: NodeId, message: ReachMsg) {
        let is_from = |session| self.sessions.get(session).is_some_and(|c| from == NodeId::Client(c.incarnation));
        match (from, message) {
            (NodeId::Cs(peer), ReachMsg::Checking { target }) => self.servers.record_ping(self.cx, peer, target, false),
            (NodeId::Cs(peer), ReachMsg::Reached { target }) => self.servers.record_ping(self.cx, peer, target, true),
            (_, ReachMsg::Unreachable { session, target }) if is_from(session) => self.log_cut_off(session, target),
            (_, ReachMsg::Reachable { session, target }) if is_from(session) => {
                self.servers.record_reachable(self.cx, session, target)
            }
            _ => {}
        }
    }

    /// Tells a holder which servers can relay its requests to `target`.
    fn send_detour(&mut self, to: SessionId, target: CsId, via: Vec<CsId>, fx: &mut Effects) {
        coverage_point!("views.complaint-refuted");
        if let Some(client) = self.sessions.get(to).filter(|_| self.cx.rules.broken_paths_are_avoided) {
            fx.send.push((NodeId::Client(client.incarnation), ReachMsg::Detour { target, via }.into()));
        }
    }

    fn log_cut_off(&mut self, session: SessionId, cs: CsId) {
        if self.servers.record_cut_off(self.cx, session, cs) {
            let (client, address) = (self.sessions.description(session), self.servers.get(cs).map_or("", |s| &s.addr));
            self.log.record_event(self.cx, messages::client_cut_off(session, client, cs, address).about(session));
        }
    }

    /// Handles a holder's request to drop a member. It requires an explicit refusal by the member, a dead server or
    /// independent confirmation.
    fn handle_complaint(
        &mut self,
        by: SessionId,
        chunk: ChunkId,
        member: Member,
        reason: DropReason,
        fx: &mut Effects,
    ) {
        let now = self.cx.now;
        let Some(record) = self.cx.state.chunk(chunk) else { return };
        let (ino, view) = (record.ino, record.view);
        let proof = matches!(reason, DropReason::Refused(_));
        let dead = |other: &Member| self.servers.is_dead(self.cx, other.cs);
        let others = || view.members.iter().filter(|other| other.cs != member.cs);
        let (gone, alone) = (dead(&member), others().all(dead));
        let complaint = self.views.complaints.entry((chunk, member)).or_insert(Complaint { first: now, newest: now });
        complaint.newest = now;
        let since = complaint.first;
        if !proof && !gone {
            let client = self.sessions.get(by);
            let can_detour = client.is_some_and(|c| self.cx.client_supports(c.incarnation, Features::WITNESSES));
            let reporter = Reporter { session: by, can_detour, since };
            match self.servers.judge_complaint(self.cx, &view, member.cs, reporter, fx) {
                Verdict::Confirmed => {}
                Verdict::Wait => return,
                // No detour has helped, so the holder cannot finish its writes while another client waits for the file.
                Verdict::Detour(_)
                    if now.since(reporter.since) >= RECALL_TIMEOUT && self.leases.is_recalled(ino, by) =>
                {
                    self.views.complaints.remove(&(chunk, member));
                    self.leases.mark_unsettled(ino, chunk);
                    return self.leases.revoke_all(self.cx, self.sessions, ino, fx);
                }
                Verdict::Detour(via) => return self.send_detour(by, member.cs, via, fx),
            }
        }
        if !proof && alone && self.cx.rules.one_member_stays {
            // If all members are unresponsive, this one may hold the last good replica. Wait until the state of the
            // others is known before dropping it or revoking the lease. The holder keeps its in-flight writes
            // meanwhile.
            coverage_point!("views.all-silent");
            return self.leases.note_blocked(self.cx, ino, by);
        }
        let missing = self.servers.missing_without(self.cx, chunk, &view, member.cs);
        let is_last_of_site = missing == Some(MissingDomain::Site);
        if is_last_of_site && !proof && !self.has_replacement_in_second_site(chunk, &view, member.cs, since) {
            return;
        }
        // A replica that is unclean or has an unexpected id may hold the last of some data, which only a takeover can
        // determine. Likewise, dropping an unresponsive member while another is unclean may drop the last good replica.
        let doubtful = others().any(|other| self.servers.is_unverified(chunk, other))
            && !self.can_lose_site(chunk, &view, record.min, member.cs);
        let lost = matches!(reason, DropReason::Refused(Refusal::Unclean | Refusal::NoReplica)) || doubtful;
        let is_full = reason == DropReason::Refused(Refusal::NoSpace);
        let may_drop = match is_full {
            true => self.servers.can_spare(self.cx, chunk, member.cs),
            false => view.members.len() > usize::from(record.min) && missing.is_none(),
        };
        let is_unheard = self.servers.get(member.cs).is_none_or(|server| server.last_seen <= since);
        let silent = is_unheard.then_some(member.cs);
        if !proof && !may_drop && !lost && would_stall(self.cx, self.servers, chunk, silent.as_slice()) {
            // The holder can still read the chunk's acknowledged data, and use the other chunks.
            coverage_point!("views.no-replacement");
            return self.leases.note_blocked(self.cx, ino, by);
        }
        self.views.complaints.remove(&(chunk, member));
        if may_drop && !lost {
            self.drop_member(by, chunk, view.ver, member, reason);
        } else {
            // The member cannot simply be dropped. Revoke the lease, so that a takeover repairs the chunk by merging or
            // replacing.
            coverage_point!("views.at-its-smallest");
            let may_move = is_full && !lost && !self.cx.is_paused(Job::Replicate);
            if may_move && self.servers.place_successor(self.cx, chunk, member.cs, chunk.0).is_some() {
                self.views.full_members.insert(now, ino, chunk, member.cs);
            }
            self.views.mark_unwanted(chunk, member);
            self.views.to_replace.extend((is_last_of_site && !proof && !gone).then_some(((chunk, member), now)));
            self.leases.mark_unsettled(ino, chunk);
            self.leases.revoke_all(self.cx, self.sessions, ino, fx);
        }
    }

    /// Whether the member on `cs` is in a lost site, and at least `min` members elsewhere are all running and clean. A new leader
    /// has never heard from the other members in that site, but a takeover would drop them too.
    fn can_lose_site(&self, chunk: ChunkId, view: &View, min: u8, cs: CsId) -> bool {
        let is_lost = |cs: CsId| self.servers.sites().is_in_lost_site(self.cx, cs);
        let is_good =
            |other: &Member| self.servers.is_running(self.cx, other.cs) && !self.servers.is_unverified(chunk, other);
        let remaining = || view.members.iter().filter(|other| !is_lost(other.cs));
        is_lost(cs) && remaining().count() >= usize::from(min) && remaining().all(is_good)
    }

    /// Whether a server that has been heard from `since` the complaint began can replace the member on `cs`. Otherwise the whole
    /// site may have failed, and the holder keeps its lease until that is declared down.
    fn has_replacement_in_second_site(&mut self, chunk: ChunkId, view: &View, cs: CsId, since: Nanos) -> bool {
        let members = Vec::from_iter(view.members.iter().map(|member| member.cs));
        let kept = Vec::from_iter(members.iter().copied().filter(|other| *other != cs));
        let (placing, rule) = (self.servers.placing(self.cx), self.cx.rule_of(chunk));
        let was_tried = view.on(cs).is_some_and(|member| self.views.to_replace.contains_key(&(chunk, member)));
        let [exists, is_confirmed] = [Nanos::ZERO, since].map(|since| {
            let is_suitable = |other| {
                !was_tried && other != cs && self.servers.get(other).is_some_and(|server| server.last_seen > since)
            };
            placing.choose_in_second_site(rule, &kept, true, is_suitable, 0).is_some()
        });
        if !exists && !placing.has_unregistered_servers() {
            self.servers.give_up_sites(self.cx, &members, &kept);
        }
        is_confirmed
    }

    /// Handles a holder's report that a member is slow. The member is dropped only if its server also measures a slow
    /// disk and enough clean members remain.
    fn drop_if_slow(&mut self, by: SessionId, chunk: ChunkId, member: Member) {
        let now = self.cx.now;
        let Some(record) = self.cx.state.chunk(chunk) else { return };
        let dead = |other: &Member| self.servers.is_dead(self.cx, other.cs);
        let others = || record.view.members.iter().filter(|other| other.cs != member.cs);
        let slow = self.servers.get(member.cs).is_some_and(|s| s.is_slow(now));
        let enough = self.servers.can_spare(self.cx, chunk, member.cs) && !others().all(dead);
        if slow && enough && !others().any(|other| self.servers.is_unverified(chunk, other)) {
            coverage_point!("views.spared");
            self.drop_member(by, chunk, record.view.ver, member, DropReason::Late);
        }
    }

    fn drop_member(&mut self, by: SessionId, chunk: ChunkId, ver: ViewVer, member: Member, reason: DropReason) {
        let reporter = format!("client {} ({})", by.0, self.sessions.description(by));
        self.observations.record_drop(self.cx, self.log, (chunk, ver), member.cs, describe_drop(reason), &reporter);
        self.views.propose_change(self.cx, self.log, chunk, ver, ViewChange::Drop(member));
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
