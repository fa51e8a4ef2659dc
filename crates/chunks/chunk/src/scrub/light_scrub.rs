//! Light scrub: compares each replica's digest with those of the other members. Only the member with the lowest server
//! id starts a comparison, so each chunk is compared once.

use super::Scrubber;
use super::compare::{ReplicaDigest, Verdict, compare, compare_idle, digest};
use crate::replicas::Context;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use types::{ChunkId, CsId, MdsId, Member, Nanos, NodeId, Seq};
use wire::Msg;
use wire::events::Kind;
use wire::integrity::{IntegrityMsg, ReplicaComparison, ReplicaPosition};

/// Number of chunks per batch.
const BATCH: usize = 64;
/// A batch ends once its block maps have this many pages, which a hard disk reads well within the timeout.
const BATCH_PAGES: usize = 96;
/// Timeout for a reply from the leader or another member.
pub(super) const REPLY_TIMEOUT: Nanos = Nanos::from_secs(3);
/// Maximum pause between batches.
const BATCH_INTERVAL_MAX: Nanos = Nanos::from_secs(3600);
/// Maximum number of chunks tracked as already reported, and as uneven.
const TRACKED_MAX: usize = 4096;
/// Uneven replicas are compared again after this long. A member that keeps a writer waiting is dropped sooner.
const RECHECK_DELAY: Nanos = Nanos::from_secs(8);

/// State of the light scrub.
#[derive(Debug)]
pub(super) struct LightScrub {
    cursor: ChunkId,
    next: Nanos,
    /// A manual scrub is waiting, so batches run without pauses.
    manual: bool,
    /// Chunks whose members have been requested from the leader, with the deadline for the reply.
    locating: BTreeMap<ChunkId, Nanos>,
    comparisons: BTreeMap<ChunkId, Comparison>,
    /// The chunks whose replicas differ without a majority, with the position of the local one at that time.
    reported: BTreeMap<ChunkId, ReplicaPosition>,
    uneven: BTreeMap<ChunkId, Uneven>,
}
/// Replicas that ended at different records.
#[derive(Debug)]
struct Uneven {
    digests: Vec<ReplicaDigest>,
    since: Nanos,
    /// The second comparison has begun.
    rechecking: bool,
}
#[derive(Debug)]
struct Comparison {
    id: u64,
    until: Nanos,
    members: Vec<Member>,
    replies: BTreeMap<CsId, (Option<ReplicaPosition>, u64)>,
}

impl LightScrub {
    pub fn new(now: Nanos) -> LightScrub {
        // Delay the first batch, because other servers may be starting too.
        let next = now + Nanos::from_secs(60);
        LightScrub {
            cursor: ChunkId::NONE,
            next,
            manual: false,
            locating: BTreeMap::new(),
            comparisons: BTreeMap::new(),
            reported: BTreeMap::new(),
            uneven: BTreeMap::new(),
        }
    }
    /// Restarts from the first chunk and compares everything without pauses.
    pub fn start_full_pass(&mut self, now: Nanos) {
        (self.cursor, self.next, self.manual) = (ChunkId::NONE, now, true);
    }
    /// Whether no manual pass is running and no comparison is pending.
    pub fn is_idle(&self) -> bool {
        !self.manual && self.locating.is_empty() && self.comparisons.is_empty() && self.uneven.is_empty()
    }
    /// Returns the number of chunks whose replicas differ without a majority, and have not been written since.
    pub fn count_differing(&mut self, cx: &Context) -> u64 {
        self.reported.retain(|chunk, at| {
            let stored = cx.store().replica(*chunk);
            stored.is_some_and(|c| (c.replica, c.written, c.last) == (at.replica, at.written, at.last))
        });
        self.reported.len() as u64
    }
    pub fn deadline(&self) -> Nanos {
        let open = self.comparisons.values().map(|a| a.until).chain(self.locating.values().copied()).min();
        let recheck = self.uneven.values().map(|u| u.since + RECHECK_DELAY).min();
        open.unwrap_or(self.next.min(recheck.unwrap_or(Nanos::NEVER)))
    }
    /// Evaluates a comparison. Uneven replicas count as different once they have stayed unchanged for
    /// [`RECHECK_DELAY`]. `tail` runs from the last stable record of the local replica to its last record.
    fn verdict(
        &mut self,
        now: Nanos,
        chunk: ChunkId,
        all: &[ReplicaDigest],
        tail: Option<RangeInclusive<Seq>>,
    ) -> Verdict {
        let (verdict, before) = (compare(all), self.uneven.remove(&chunk));
        if verdict != Verdict::Uneven {
            return verdict;
        }
        // Records in the tail need not be on the other members yet; a takeover settles a tail that stays.
        if tail.is_some_and(|tail| all.iter().all(|h| h.position.is_some_and(|s| tail.contains(&s.last)))) {
            return Verdict::Later;
        }
        match before {
            Some(u) if u.digests == all && now >= u.since + RECHECK_DELAY => return compare_idle(all),
            Some(u) if u.digests == all => drop(self.uneven.insert(chunk, u)),
            None if self.uneven.len() < TRACKED_MAX => {
                self.uneven.insert(chunk, Uneven { digests: all.to_vec(), since: now, rechecking: false });
            }
            _ => {} // The chunk is being written.
        }
        verdict
    }
    /// The uneven chunks to compare again. Called while no comparison is in progress.
    fn rechecks(&mut self, now: Nanos) -> Vec<ChunkId> {
        self.uneven.retain(|_, u| !u.rechecking);
        let due = self.uneven.iter_mut().filter(|(_, u)| now >= u.since + RECHECK_DELAY).take(BATCH);
        due.map(|(chunk, u)| {
            u.rechecking = true;
            *chunk
        })
        .collect()
    }
    /// Abandons the comparisons that wait for `cs`, whose connection has broken.
    pub fn reset(&mut self, cs: CsId) {
        self.comparisons.retain(|_, a| a.members.iter().all(|m| m.cs != cs) || a.replies.contains_key(&cs));
    }
}

impl Scrubber {
    pub(super) fn step_light_scrub(&mut self, cx: &mut Context, leader: Option<MdsId>) {
        let l = &mut self.light;
        l.locating.retain(|_, until| cx.now < *until);
        l.comparisons.retain(|_, a| cx.now < a.until);
        if !l.locating.is_empty() || !l.comparisons.is_empty() {
            return;
        }
        let again = l.rechecks(cx.now);
        if !again.is_empty() {
            return self.compare_now(cx, leader, again);
        }
        if cx.now < l.next {
            return;
        }
        if leader.is_none() {
            l.next = cx.now + REPLY_TIMEOUT;
            return;
        }
        let mut pages = 0;
        let fits = |chunk: &ChunkId| {
            let before = pages;
            pages += cx.store().pages(*chunk);
            before < BATCH_PAGES
        };
        let chunks: Vec<ChunkId> =
            cx.store().replicas_after(l.cursor).map(|c| c.chunk).take(BATCH).take_while(fits).collect();
        let end =
            chunks.len() < BATCH && chunks.last().is_none_or(|last| cx.store().replicas_after(*last).next().is_none());
        l.cursor = if end { ChunkId::NONE } else { chunks.last().copied().unwrap_or(ChunkId::NONE) };
        if end && l.manual {
            l.manual = false;
        }
        let all = cx.store().replicas().count().max(1) as u64;
        let pause =
            Nanos((self.pace.compare_period.0 / all).saturating_mul(chunks.len() as u64)).min(BATCH_INTERVAL_MAX);
        let pause = if end { pause.max(Nanos(self.pace.compare_period.0 / 24)) } else { pause };
        l.next = if l.manual { cx.now } else { cx.now + pause };
        if !chunks.is_empty() {
            self.compare_now(cx, leader, chunks);
        }
    }
    /// Compares these chunks now, outside the regular schedule.
    pub(super) fn compare_now(&mut self, cx: &mut Context, leader: Option<MdsId>, mut chunks: Vec<ChunkId>) {
        chunks.retain(|chunk| !super::is_shard(cx, *chunk));
        let Some(leader) = leader.filter(|_| !chunks.is_empty()) else { return };
        self.light.locating.extend(chunks.iter().map(|c| (*c, cx.now + REPLY_TIMEOUT)));
        let ask = IntegrityMsg::GetMembers { cs: cx.cfg.cs, incarnation: cx.cfg.incarnation, chunks };
        cx.send(NodeId::Mds(leader), Msg::Integrity(ask));
    }
    pub(super) fn on_light_scrub_members(&mut self, cx: &mut Context, chunk: ChunkId, members: &[Member]) {
        if self.light.locating.remove(&chunk).is_none() {
            return;
        }
        let me = cx.cfg.cs;
        let replica = cx.store().replica(chunk).map(|c| c.replica);
        let own = members.iter().any(|m| m.cs == me && Some(m.replica()) == replica);
        let first = members.iter().map(|m| m.cs).min() == Some(me);
        if !own || !first || members.len() < 2 {
            self.light.reported.remove(&chunk);
            return self.record_inspection_comparison(cx.now, chunk, ReplicaComparison::Elsewhere);
        }
        let id = self.allocate_id();
        for m in members.iter().filter(|m| m.cs != me) {
            cx.send(NodeId::Cs(m.cs), Msg::Integrity(IntegrityMsg::GetDigest { chunk, id }));
        }
        let asked =
            Comparison { id, until: cx.now + REPLY_TIMEOUT, members: members.to_vec(), replies: BTreeMap::new() };
        self.light.comparisons.insert(chunk, asked);
    }
    pub(super) fn on_digest_reply(
        &mut self,
        cx: &mut Context,
        cs: CsId,
        chunk: ChunkId,
        id: u64,
        position: Option<ReplicaPosition>,
        digest: u64,
    ) {
        let Some(a) = self.light.comparisons.get_mut(&chunk).filter(|a| a.id == id) else { return };
        let Some(m) = a.members.iter().find(|m| m.cs == cs) else { return };
        a.replies.insert(cs, (position.filter(|s| s.replica == m.replica()), digest));
        if a.replies.len() + 1 < a.members.len() {
            return;
        }
        let Some(a) = self.light.comparisons.remove(&chunk) else { return };
        let own = replica_digest(cx, chunk);
        let mine = ReplicaDigest { cs: cx.cfg.cs, position: own.0, digest: own.1 };
        let others = a.replies.iter().map(|(cs, (position, digest))| ReplicaDigest {
            cs: *cs,
            position: *position,
            digest: *digest,
        });
        let all: Vec<ReplicaDigest> = others.chain([mine]).collect();
        self.finish_comparison(cx, chunk, &all);
    }
    fn finish_comparison(&mut self, cx: &mut Context, chunk: ChunkId, all: &[ReplicaDigest]) {
        let tail = cx.store().replica(chunk).map(|c| c.stable..=c.last);
        let verdict = self.light.verdict(cx.now, chunk, all, tail);
        let result = match verdict {
            Verdict::Same => ReplicaComparison::Same,
            Verdict::Later | Verdict::Uneven => ReplicaComparison::NotNow,
            Verdict::Outvoted(_) | Verdict::NoMajority => ReplicaComparison::Differ,
        };
        self.record_inspection_comparison(cx.now, chunk, result);
        if result != ReplicaComparison::NotNow {
            self.counts.compared += 1;
        }
        match verdict {
            Verdict::Later | Verdict::Uneven => {}
            Verdict::Same => _ = self.light.reported.remove(&chunk),
            Verdict::Outvoted(odd) => {
                self.counts.differing += 1;
                for h in odd {
                    let Some(position) = h.position else { continue };
                    if h.cs == cx.cfg.cs {
                        self.abandon_replica(cx, chunk, "its content differs from the majority of the replicas");
                    } else {
                        let m = IntegrityMsg::Outvoted { chunk, position, digest: h.digest };
                        cx.send(NodeId::Cs(h.cs), Msg::Integrity(m));
                    }
                }
            }
            Verdict::NoMajority => {
                self.counts.differing += 1;
                let Some(position) = all.iter().find(|h| h.cs == cx.cfg.cs).and_then(|h| h.position) else { return };
                let reported = &mut self.light.reported;
                if reported.len() < TRACKED_MAX && reported.insert(chunk, position) != Some(position) {
                    let text = format!(
                        "chunk {chunk}: replicas differ although each matches its own checksums, and no \
                         majority agrees; compare the file with a backup and rewrite the affected range"
                    );
                    cx.log(text.clone());
                    self.events.push(Kind::ReplicasDiffer, cx.cfg.cs, text);
                }
            }
        }
    }
}

/// Returns the replica's position and digest if it is complete, clean and not being written. A tail or the flag of
/// a finished join is allowed, because on an idle chunk no request arrives to clear them.
pub(super) fn replica_digest(cx: &Context, chunk: ChunkId) -> (Option<ReplicaPosition>, u64) {
    let quiet =
        !cx.replicas.has_changes_in_flight(chunk) && cx.store().has_map(chunk) && !cx.store().has_lost_units(chunk);
    let is_pruning = cx.store().replica(chunk).is_some_and(|c| c.prune_mark() == Some(wire::bases::PruneMark::Pruning));
    match cx.store().replica(chunk).filter(|c| quiet && !is_pruning && !c.unclean && !c.is_incomplete()) {
        Some(c) => {
            let position = ReplicaPosition { replica: c.replica, written: c.written, last: c.last };
            (Some(position), digest(cx.store().blocks(chunk).into_iter()))
        }
        None => (None, 0),
    }
}
