//! Trims chunks that have more than `norm` members: chooses the member to drop, and drops it when that is safe.
//!
//! A recent heartbeat is not enough evidence. Before a member is dropped, all other members flush and verify their
//! replicas, so that the dropped replica is never the last good one.

use super::RecoveryHandler;
use super::planner::Planner;
use crate::limits::VERIFY_RETRY_INTERVAL;
use crate::servers::{servers_of, would_stall};
use host::node::Effects;
use marks::coverage_point;
use meta_state::{ChunkRecord, ViewChange};
use std::collections::{BTreeMap, BTreeSet};
use types::{ChunkId, CsId, Incarnation, Member, Nanos, NodeId, ReplicaId, ViewVer};
use wire::{MdsToCs, Msg};

/// A member that will be dropped once the others have verified their replicas.
pub(super) struct Trim {
    ver: ViewVer,
    victim: Member,
    requested_at: Nanos,
    /// Number of the verification request.
    number: u64,
    /// Servers that have not replied to it yet.
    pending: BTreeSet<CsId>,
}

/// The next step for a chunk with too many members.
pub(super) enum Surplus {
    /// Drop this member once the others have verified their replicas.
    Drop(ViewVer, Member),
    /// A takeover must first determine which replicas are clean.
    NeedsTakeover,
    /// A takeover must first replace this offline member.
    Replace(Member),
}

impl Planner<'_> {
    /// Chooses a member to drop if all others are healthy. Returns `None` if none can be dropped now.
    pub fn plan_trim(&self, chunk: ChunkId) -> Option<Surplus> {
        let record = self.cx.state.chunk(chunk)?;
        let busy = self.leases.awaits_takeovers(record.ino) || self.leases.is_deferred(chunk);
        if busy || self.views.is_changing(chunk) || self.takeovers.contains(chunk) || record.view.joiner.is_some() {
            return None;
        }
        self.plan_drop(chunk, &record).or_else(|| self.member_to_replace(chunk, &record).map(Surplus::Replace))
    }

    /// Returns an offline member that stands for a failure domain, if a surplus leaves no room to replace it with a join.
    fn member_to_replace(&self, chunk: ChunkId, record: &ChunkRecord) -> Option<Member> {
        let members = servers_of(&record.view);
        let (running, down): (Vec<CsId>, Vec<CsId>) =
            members.iter().partition(|cs| self.servers.is_running(self.cx, **cs));
        if members.len() <= usize::from(record.norm) || running.is_empty() {
            return None;
        }
        let needed = down.into_iter().find(|cs| self.servers.is_leaving(*cs) && !self.is_spare(chunk, record, *cs))?;
        let placing = self.placing_for(&self.request(chunk, record));
        let to = self.place_replacement(placing, chunk, record)?;
        let can_finish = placing.is_in_missing_domain(self.cx.rule_of(chunk), &members, &running, to)
            && !would_stall(self.cx, self.servers, chunk, &[]);
        record.view.on(needed).filter(|_| can_finish)
    }

    fn plan_drop(&self, chunk: ChunkId, record: &ChunkRecord) -> Option<Surplus> {
        let victim = match record.view.members.len() > usize::from(record.norm) {
            true => self.worst_member(chunk, record)?,
            false => self.replaced_member(chunk, record)?,
        };
        let victim = self.better_victim(chunk, record, victim).unwrap_or(victim);
        // The member may hold the only copy of some data, so it stays until the others are known to have it too.
        let known = |m: &Member| {
            self.servers.is_running(self.cx, m.cs)
                && self.servers.has_inventory(m.cs)
                && !self.views.has_complaint(chunk, *m)
        };
        let others: Vec<Member> = record.view.members.iter().copied().filter(|m| *m != victim).collect();
        let stay = others.iter().filter(|m| !self.servers.is_leaving(m.cs));
        // A member on a leaving server counts towards `min` as long as the server is running.
        if others.iter().filter(|m| known(m)).count() < usize::from(record.min) || !stay.clone().all(known) {
            return None;
        }
        // Without a writer, all members must be known to end at the same record, because a drop cannot be undone.
        let written = self.leases.writer(record.ino).is_some();
        let alike = written || self.leases.is_last_known(record.ino, chunk);
        if !alike || others.iter().any(|m| self.servers.is_unusable(m.cs, chunk)) {
            coverage_point!("recovery.who-is-clean");
            return Some(Surplus::NeedsTakeover);
        }
        Some(Surplus::Drop(record.view.ver, victim))
    }

    /// Returns a leaving member whose site has its share without it. The chunk gets no surplus while another site lacks its share.
    pub fn replaced_member(&self, chunk: ChunkId, record: &ChunkRecord) -> Option<Member> {
        let sites = Some(self.servers.sites()).filter(|sites| sites.count() > 0)?;
        let (leaving, staying): (Vec<CsId>, Vec<CsId>) =
            record.view.members.iter().map(|member| member.cs).partition(|cs| self.servers.is_leaving(*cs));
        let rule = self.cx.rule_of(chunk);
        let has_min = staying.iter().filter(|cs| !sites.is_in_lost_site(self.cx, **cs)).count() >= rule.min;
        let is_replaced = |cs: &CsId| {
            has_min && !sites.has_share_left(self.cx, rule, &staying, *cs) && self.is_spare(chunk, record, *cs)
        };
        record.view.on(leaving.into_iter().find(is_replaced)?)
    }

    fn is_spare(&self, chunk: ChunkId, record: &ChunkRecord, cs: CsId) -> bool {
        self.servers.missing_without(self.cx, chunk, &record.view, cs).is_none()
    }

    /// A member that is leaving or full stays while another needlessly shares a failure domain.
    fn better_victim(&self, chunk: ChunkId, record: &ChunkRecord, victim: Member) -> Option<Member> {
        let placing = self.servers.placing(self.cx);
        let better = placing.better_victim(self.cx.rule_of(chunk), &servers_of(&record.view), victim.cs);
        record.view.on(better.filter(|cs| self.is_spare(chunk, record, *cs))?)
    }

    /// Returns the member whose removal harms the chunk least.
    fn worst_member(&self, chunk: ChunkId, record: &ChunkRecord) -> Option<Member> {
        let servers: Vec<CsId> = record.view.members.iter().map(|m| m.cs).collect();
        let mut leaving: Vec<CsId> = servers.iter().copied().filter(|cs| self.servers.is_leaving(*cs)).collect();
        // Among leaving servers, drop one that is down first, since the running ones still provide redundancy.
        leaving.sort_by_key(|cs| self.servers.is_running(self.cx, *cs));
        let worst =
            || self.servers.placing(self.cx).worst(self.cx.rule_of(chunk), &servers, self.cx.home_of(record.ino));
        let full = servers.iter().copied().find(|cs| self.servers.is_out_of_space(*cs));
        let is_spare = |cs: &CsId| self.is_spare(chunk, record, *cs);
        let any_spare = || servers.iter().copied().rfind(is_spare);
        let victim = leaving
            .into_iter()
            .find(is_spare)
            .or(full.filter(is_spare))
            .or_else(|| worst().filter(is_spare))
            .or_else(|| any_spare().filter(|_| !servers.iter().all(is_spare)))?;
        record.view.members.iter().copied().find(|m| m.cs == victim)
    }
}

impl RecoveryHandler<'_> {
    /// Asks the other running members of these chunks to verify their replicas.
    pub(super) fn begin_trims(&mut self, list: Vec<(ChunkId, ViewVer, Member)>, fx: &mut Effects) {
        let now = self.cx.now;
        let state = &self.cx.state;
        self.recovery.trims.retain(|chunk, trim| state.chunk(*chunk).is_some_and(|r| r.view.ver == trim.ver));
        let number = self.recovery.verifications + 1;
        let mut unverified = vec![];
        let mut requests: BTreeMap<CsId, Vec<(ChunkId, ReplicaId)>> = BTreeMap::new();
        for (chunk, ver, victim) in list {
            let waits = |trim: &Trim| {
                trim.ver == ver && trim.victim == victim && now.since(trim.requested_at) < VERIFY_RETRY_INTERVAL
            };
            if self.recovery.trims.get(&chunk).is_some_and(waits) {
                continue;
            }
            let Some(record) = state.chunk(chunk) else { continue };
            if !self.cx.rules.others_verify_first {
                unverified.push((chunk, ver, victim));
                continue;
            }
            // Skip servers that are down. They cannot reply, and the chunk does not rely on them.
            let runs = |cs: CsId| self.servers.is_running(self.cx, cs);
            let others: Vec<Member> =
                record.view.members.iter().copied().filter(|m| *m != victim && runs(m.cs)).collect();
            for m in &others {
                requests.entry(m.cs).or_default().push((chunk, m.replica()));
            }
            let pending = others.iter().map(|m| m.cs).collect();
            self.recovery.trims.insert(chunk, Trim { ver, victim, requested_at: now, number, pending });
        }
        if !requests.is_empty() {
            self.recovery.verifications = number;
        }
        for (cs, replicas) in requests {
            fx.send.push((NodeId::Cs(cs), Msg::MdsToCs(MdsToCs::Verify { number, replicas })));
        }
        for (chunk, ver, victim) in unverified {
            self.views.propose_change(self.cx, self.log, chunk, ver, ViewChange::Drop(victim));
        }
    }

    /// Handles a server's verification reply. After the last reply, drops the member if the plan still holds.
    pub fn handle_verified(
        &mut self,
        cs: CsId,
        incarnation: Incarnation,
        number: u64,
        replicas: &[(ChunkId, ReplicaId)],
    ) {
        if !self.servers.is_current(cs, incarnation) {
            return;
        }
        for (chunk, replica) in replicas {
            let on = self.cx.state.chunk(*chunk).and_then(|r| r.view.on(cs));
            let Some(trim) = self.recovery.trims.get_mut(chunk).filter(|trim| trim.number == number) else { continue };
            if on.is_some_and(|m| m.replica() == *replica) {
                trim.pending.remove(&cs);
            }
            if !trim.pending.is_empty() {
                continue;
            }
            let Some(Trim { ver, victim, .. }) = self.recovery.trims.remove(chunk) else { continue };
            let still = |s: Surplus| matches!(s, Surplus::Drop(v, m) if (v, m) == (ver, victim));
            if self.planner().plan_trim(*chunk).is_some_and(still) {
                coverage_point!("recovery.one-too-many");
                self.views.propose_change(self.cx, self.log, *chunk, ver, ViewChange::Drop(victim));
                self.servers.invalidate_placement();
            }
        }
    }
}
