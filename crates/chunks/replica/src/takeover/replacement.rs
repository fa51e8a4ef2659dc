//! The part of a takeover that makes new replicas, because fewer than `min` members are clean, or those are in too few failure
//! domains.

use super::{Action, MissingDomain, Phase, RETRY_INTERVAL, Servers, Takeover};
use alloc::collections::BTreeSet;
use alloc::vec;
use alloc::vec::Vec;
use marks::{coverage_point, invariant};
use types::{CsId, LeaseEpoch, Member, Nanos, ReplicaId};
use wire::{MdsToCs, ReplicaReport};

/// Stands for any replica on a server outside the view. Such a replica is older than the new one and safe to destroy.
const OUTSIDE: ReplicaId = ReplicaId(u32::MAX);

/// After this many failed replacements, a chunk gives up on its second site.
const SECOND_SITE_TRIES: u32 = 2;
/// After this many, it gives up on the old replicas on full servers.
const FULL_SERVER_TRIES: u32 = 2;

/// The server for a new replica, and the existing replica there that it may destroy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Target {
    pub cs: CsId,
    supersedes: ReplicaId,
    /// That replica has the survivor's content, so it only takes the new id.
    is_equal: bool,
}

impl Target {
    fn new(cs: CsId, supersedes: ReplicaId) -> Target {
        Target { cs, supersedes, is_equal: false }
    }
}

impl Takeover {
    /// Whether replacements have failed so often that no full server is tried any more.
    pub fn avoids_full_servers(&self) -> bool {
        self.retry.failed_replacements >= FULL_SERVER_TRIES
    }
    fn can_rebuild(&self, cs: CsId, servers: &dyn Servers) -> bool {
        let is_avoided = self.avoids_full_servers() && servers.is_full(cs);
        !servers.is_dead(cs) && !is_avoided
    }
    /// Handles the commit of the new replica ids.
    pub fn on_ids_allocated(&mut self, ids: &[ReplicaId], now: Nanos) -> Vec<Action> {
        let Phase::AllocatingIds { targets, all_unclean } = self.phase.clone() else { return vec![] };
        if ids.len() != targets.len() {
            return self.restart("fewer replica ids were allocated than requested");
        }
        invariant!(
            ids.iter().all(|id| self.view.members.iter().all(|member| member.replica() < *id)),
            "a new replica has a higher id than every member: chunk {}, {ids:?}",
            self.chunk
        );
        let targets = targets.iter().zip(ids).map(|(t, id)| (*t, Member::new(t.cs, *id))).collect();
        let survivor = if all_unclean { self.survivor() } else { None };
        self.enter(Phase::Replacing { targets, survivor, committed: false });
        self.since = now;
        self.sent = Nanos::ZERO;
        vec![]
    }
    /// Handles a `Replaced` reply.
    pub fn on_replaced(
        &mut self,
        cs: CsId,
        epoch: LeaseEpoch,
        report: ReplicaReport,
        ok: bool,
        now: Nanos,
    ) -> Vec<Action> {
        if epoch != self.epoch {
            return vec![];
        }
        let Phase::Replacing { targets, survivor, committed } = self.phase.clone() else { return vec![] };
        let is_reported = |(t, m): &&(Target, Member)| t.cs == cs && m.replica() == report.replica;
        let Some((target, m)) = targets.iter().find(is_reported) else { return vec![] };
        // The server may have restarted with less since it replied to the fence.
        let has_changed =
            committed && target.is_equal && self.rules.only_equal_replicas_are_kept && !self.equals_winner(&report);
        if !ok || report.unclean || has_changed {
            coverage_point!("takeover.replacement-failed");
            return self.restart("failed to create a replacement replica");
        }
        let first = !self.clean.contains_key(&m.cs);
        self.clean.insert(m.cs, report);
        self.since = if first { now } else { self.since };
        let made = |m: &Member| self.clean.get(&m.cs).is_some_and(|r| r.replica == m.replica());
        if survivor.is_some() && !committed {
            coverage_point!("takeover.successor-selected");
            // The survivor has its new id. After the commit it is the only clean member, and the others are rebuilt
            // from it.
            let w = self.winner();
            let loss = Some((w.written, w.last));
            self.to_rebuild = targets.iter().filter(|(_, m)| !made(m)).copied().collect();
            let add = targets.iter().map(|(_, m)| *m).collect();
            return self.change_view(self.view.members.clone(), add, loss);
        }
        if !targets.iter().all(|(_, m)| made(m)) {
            return vec![];
        }
        if committed {
            return self.merge(now);
        }
        coverage_point!("takeover.replaced");
        let add: Vec<Member> = targets.iter().map(|(_, m)| *m).collect();
        let keep: BTreeSet<ReplicaId> = self.clean.values().map(|r| r.replica).collect();
        let drop = self.view.members.iter().filter(|m| !keep.contains(&m.replica())).copied().collect();
        self.change_view(drop, add, None)
    }
    /// Starts replacing replicas when the clean ones are not enough.
    pub(super) fn replace_missing(&mut self, silent: &[Member], servers: &dyn Servers) -> Vec<Action> {
        let (targets, all_unclean): (Vec<Target>, bool) = if self.clean.is_empty() {
            // Every member that has replied is unclean, so the best one is promoted.
            self.needs_silent_members = silent.iter().all(|m| servers.is_dead(m.cs));
            let waiting = if self.survivor().is_none() { Some(vec![]) } else { self.wait_for_silent(silent, servers) };
            if let Some(actions) = waiting {
                coverage_point!("takeover.waits-for-silent");
                return actions;
            }
            let stays = |m: &&Member| !silent.contains(m) || !self.rules.all_reply_before_reset;
            let kept = Vec::from_iter(self.view.members.iter().filter(stays).map(|member| member.cs));
            if servers.missing_domain(&self.member_servers(), &kept) == Some(MissingDomain::Site) {
                return vec![Action::DeclareSitesDown { kept }];
            }
            let all = self.view.members.iter().filter(stays).map(|m| Target {
                cs: m.cs,
                supersedes: self.replica_on(m.cs),
                is_equal: self.equals_survivor(m.cs),
            });
            (all.collect(), true)
        } else {
            let members = self.member_servers();
            let are_dead = silent.iter().all(|m| servers.is_dead(m.cs));
            let mut planned = Vec::from_iter(self.clean_servers());
            let mut list = Vec::new();
            while let Some(missing) = servers.missing_domain(&members, &planned) {
                match self.target_in_missing_domain(missing, &members, &planned, servers) {
                    Some(target) => {
                        planned.push(target.cs);
                        list.push(target);
                    }
                    None if missing == MissingDomain::Site => return vec![Action::DeclareSitesDown { kept: planned }],
                    None => {
                        self.is_stalled = are_dead;
                        return vec![];
                    }
                }
            }
            if !servers.have_holders_stopped() && self.rules.holders_leave_first {
                coverage_point!("takeover.waits-for-holders");
                self.waiting_for_holders = true;
                return vec![];
            }
            let missing = self.min.saturating_sub(self.clean.len()).max(list.len());
            let unclean =
                self.unclean.keys().copied().filter(|cs| self.can_rebuild(*cs, servers) && !planned.contains(cs));
            let silent = silent.iter().filter(|_| !self.rules.silent_not_replaced);
            let silent = silent.map(|m| Target::new(m.cs, m.replica()));
            list.extend(silent.chain(unclean.map(|cs| Target::new(cs, self.replica_on(cs)))));
            list.truncate(missing);

            let kept = Vec::from_iter(self.clean_servers().chain(list.iter().map(|target| target.cs)));
            let outside = servers.choose(missing - list.len(), &members, &kept);
            list.extend(outside.into_iter().map(|cs| Target::new(cs, OUTSIDE)));
            if list.len() < missing {
                coverage_point!("takeover.too-few-servers");
                self.is_stalled = are_dead;
                return vec![];
            }
            (list, false)
        };
        let n = u32::try_from(targets.len()).expect("views are small");
        self.enter(Phase::AllocatingIds { targets, all_unclean });
        vec![Action::AllocateIds(n)]
    }
    /// An unclean member is preferred, because it has most of the data.
    fn target_in_missing_domain(
        &self,
        missing: MissingDomain,
        members: &[CsId],
        kept: &[CsId],
        servers: &dyn Servers,
    ) -> Option<Target> {
        if missing == MissingDomain::Site && self.retry.failed_replacements >= SECOND_SITE_TRIES {
            return None;
        }
        let is_suitable =
            |cs: &&CsId| self.can_rebuild(**cs, servers) && servers.is_in_missing_domain(members, kept, **cs);
        let unclean = self.unclean.keys().find(is_suitable).map(|cs| Target::new(*cs, self.replica_on(*cs)));
        unclean.or_else(|| Some(Target::new(servers.choose_in_missing_domain(members, kept)?, OUTSIDE)))
    }
    /// Where the view's replica is lost, the server may hold an older one, which may be destroyed as well.
    fn replica_on(&self, cs: CsId) -> ReplicaId {
        self.unclean.get(&cs).map_or(ReplicaId::NONE, |r| r.replica)
    }
    /// Chooses the replica to promote when every member is unclean: the complete one with the highest position, or
    /// one that lacks only its unacknowledged records. If there is none, a member whose initial replica never reached its
    /// disk proves that nothing was ever flushed, and the chunk restarts empty.
    pub(super) fn survivor(&self) -> Option<CsId> {
        let whole = self.unclean.iter().filter(|(_, r)| !r.absent && !r.joining);
        let best = whole.max_by_key(|(_, r)| (r.written, r.last)).map(|(cs, best)| {
            let shorter = self.unclean.iter().filter(|(other, _)| self.can_undo(**other, best));
            *shorter.min_by_key(|(_, r)| r.last).map_or(cs, |(other, _)| other)
        });
        let initial = |cs: CsId| self.view.on(cs).is_some_and(|m| m.replica() <= self.initial_max);
        let never = self.unclean.iter().find(|(cs, r)| r.absent && initial(**cs)).map(|(cs, _)| *cs);
        best.or(never)
    }
    /// Whether the unclean replica on `cs` is intact and ends where the survivor does, so that both have the same content (I3).
    fn equals_survivor(&self, cs: CsId) -> bool {
        let is_intact = |r: &&ReplicaReport| !r.absent && !r.joining && !r.corrupt;
        let end = |cs| self.unclean.get(&cs).filter(is_intact).map(|r| (r.written, r.last, &r.ops));
        end(cs).is_some() && (end(cs) == self.survivor().and_then(end) || !self.rules.only_equal_replicas_are_kept)
    }
    pub(super) fn send_replaces(
        &mut self,
        targets: &[(Target, Member)],
        survivor: Option<CsId>,
        now: Nanos,
    ) -> Vec<Action> {
        if self.sent != Nanos::ZERO && now.since(self.sent) < RETRY_INTERVAL {
            return vec![];
        }
        self.sent = now;
        let (chunk, mut out) = (self.chunk, vec![]);
        for (t, m) in targets {
            if self.clean.get(&m.cs).is_some_and(|r| r.replica == m.replica()) {
                continue;
            }
            let source = match survivor {
                Some(cs) if cs == t.cs => {
                    let nothing = self.unclean.get(&cs).is_some_and(|r| r.absent);
                    Member::new(cs, if nothing { ReplicaId::NONE } else { t.supersedes })
                }
                Some(_) => continue,
                None if t.is_equal => *m,
                None => {
                    let winner = self.winner().replica;
                    let Some(w) = self.view.members.iter().find(|m| m.replica() == winner) else { continue };
                    *w
                }
            };
            let supersedes = match t.supersedes {
                OUTSIDE => ReplicaId(m.replica().0 - 1),
                _ if survivor == Some(t.cs) => source.replica(),
                known => known,
            };
            let msg = MdsToCs::Replace { chunk, epoch: self.epoch, replica: m.replica(), supersedes, source };
            out.push(Action::Send(t.cs, msg));
        }
        out
    }
}
