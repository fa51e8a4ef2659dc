//! Trims chunks that have more than `norm` members: chooses the member to drop, and drops it when that is safe.
//!
//! A recent heartbeat is not enough evidence. Before a member is dropped, all other members flush and verify their
//! replicas, so that the dropped replica is never the last good one.

use crate::MetaServer;
use crate::leader::Leader;
use crate::limits::VERIFY_RETRY_INTERVAL;
use host::node::Effects;
use marks::mark;
use meta_state::{ChunkRecord, ViewChange};
use std::collections::{BTreeMap, BTreeSet};
use types::{ChunkId, CsId, Incarnation, Member, Nanos, NodeId, ReplicaId, ViewVer};
use wire::{MdsToCs, Msg};

/// A member that will be dropped once the others have verified their replicas.
pub(crate) struct Trim {
    ver: ViewVer,
    victim: Member,
    requested_at: Nanos,
    /// Number of the verification request.
    number: u64,
    /// Servers that have not replied to it yet.
    pending: BTreeSet<CsId>,
}

/// The next step for a chunk with too many members.
pub(crate) enum Surplus {
    /// Drop this member once the others have verified their replicas.
    Drop(ViewVer, Member),
    /// A takeover must first determine which replicas are clean.
    NeedsTakeover,
}

impl MetaServer {
    /// Chooses a member to drop if all others are healthy. Returns `None` if none can be dropped now.
    pub(crate) fn plan_trim(&self, l: &Leader, c: ChunkId) -> Option<Surplus> {
        let rec = self.state.chunk(c)?;
        let busy = l.files.get(&rec.ino).is_some_and(|f| !f.suspects.is_empty() || !f.revoked.is_empty());
        let fits = rec.view.members.len() <= usize::from(rec.norm);
        if fits || busy || l.changing.contains(&c) || l.is_taking_over(c) || rec.view.joiner.is_some() {
            return None;
        }
        let victim = self.worst_member(c, &rec)?;
        // The member may hold the only copy of some data, so it stays until the others are known to have it too.
        let known =
            |m: &Member| self.is_running(m.cs) && l.inventoried.contains(&m.cs) && !l.complaints.contains_key(&(c, *m));
        let others: Vec<Member> = rec.view.members.iter().copied().filter(|m| *m != victim).collect();
        let stay = others.iter().filter(|m| !self.leaving.contains(&m.cs));
        // A member on a leaving server counts towards `min` as long as the server is running.
        if others.iter().filter(|m| known(m)).count() < usize::from(rec.min) || !stay.clone().all(known) {
            return None;
        }
        // Without a writer, all members must be known to end at the same record, because a drop cannot be undone.
        let written = l.files.get(&rec.ino).is_some_and(|f| f.writer().is_some());
        let alike = written || l.lasts.is_known(rec.ino, c);
        if !alike || others.iter().any(|m| l.unusable.contains(&(m.cs, c))) {
            mark!("recovery.who-is-clean");
            return Some(Surplus::NeedsTakeover);
        }
        Some(Surplus::Drop(rec.view.ver, victim))
    }
    /// Returns the member whose removal harms the chunk least.
    fn worst_member(&self, c: ChunkId, rec: &ChunkRecord) -> Option<Member> {
        let servers: Vec<CsId> = rec.view.members.iter().map(|m| m.cs).collect();
        let leave: Vec<CsId> = servers.iter().copied().filter(|cs| self.leaving.contains(cs)).collect();
        // Among leaving servers, drop one that is down first, since the running ones still provide redundancy.
        let gone = leave.iter().copied().find(|cs| !self.is_running(*cs)).or(leave.first().copied());
        let worst = || self.placing().worst(self.rule_of(c), &servers);
        let victim = gone.or_else(worst)?;
        rec.view.members.iter().copied().find(|m| m.cs == victim)
    }
    pub(crate) fn is_running(&self, cs: CsId) -> bool {
        self.servers.get(&cs).is_some_and(|s| s.registered && !s.is_dead(self.now))
    }

    /// Asks the other running members of these chunks to verify their replicas.
    pub(crate) fn begin_trims(&mut self, list: Vec<(ChunkId, ViewVer, Member)>, fx: &mut Effects) {
        let now = self.now;
        let state = &self.state;
        let Some(l) = &mut self.leader else { return };
        l.trims.retain(|c, p| state.chunk(*c).is_some_and(|r| r.view.ver == p.ver));
        let number = l.verifications + 1;
        let mut unasked = vec![];
        let mut ask: BTreeMap<CsId, Vec<(ChunkId, ReplicaId)>> = BTreeMap::new();
        for (c, ver, victim) in list {
            let waits =
                |p: &Trim| p.ver == ver && p.victim == victim && now.since(p.requested_at) < VERIFY_RETRY_INTERVAL;
            if l.trims.get(&c).is_some_and(waits) {
                continue;
            }
            let Some(rec) = state.chunk(c) else { continue };
            if !self.cfg.rules.others_verify_first {
                unasked.push((c, ver, victim));
                continue;
            }
            // Skip servers that are down. They cannot reply, and the chunk does not rely on them.
            let runs = |cs: CsId| self.servers.get(&cs).is_some_and(|s| s.registered && !s.is_dead(now));
            let others: Vec<Member> = rec.view.members.iter().copied().filter(|m| *m != victim && runs(m.cs)).collect();
            for m in &others {
                ask.entry(m.cs).or_default().push((c, m.copy));
            }
            let pending = others.iter().map(|m| m.cs).collect();
            l.trims.insert(c, Trim { ver, victim, requested_at: now, number, pending });
        }
        if !ask.is_empty() {
            l.verifications = number;
        }
        for (cs, replicas) in ask {
            fx.send.push((NodeId::Cs(cs), Msg::MdsToCs(MdsToCs::Verify { number, replicas })));
        }
        for (c, ver, victim) in unasked {
            self.propose_view_change(c, ver, ViewChange::Drop(victim));
        }
    }

    /// Handles a server's verification reply. After the last reply, drops the member if the plan still holds.
    pub(crate) fn handle_verified(
        &mut self,
        cs: CsId,
        incarnation: Incarnation,
        number: u64,
        copies: &[(ChunkId, ReplicaId)],
    ) {
        if !self.is_current(cs, incarnation) {
            return;
        }
        for (c, copy) in copies {
            let on = self.state.chunk(*c).and_then(|r| r.view.on(cs));
            let Some(l) = &mut self.leader else { return };
            let Some(p) = l.trims.get_mut(c).filter(|p| p.number == number) else { continue };
            if on.is_some_and(|m| m.copy == *copy) {
                p.pending.remove(&cs);
            }
            if !p.pending.is_empty() {
                continue;
            }
            let Some(Trim { ver, victim, .. }) = l.trims.remove(c) else { continue };
            let Some(l) = &self.leader else { return };
            let still = |s: Surplus| matches!(s, Surplus::Drop(v, m) if (v, m) == (ver, victim));
            if self.plan_trim(l, *c).is_some_and(still) {
                mark!("recovery.one-too-many");
                self.propose_view_change(*c, ver, ViewChange::Drop(victim));
                self.placement_cache.invalidate();
            }
        }
    }
}
