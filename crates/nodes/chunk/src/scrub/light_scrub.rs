//! Light scrub: compares each replica's digest with those of the other members. Only the member with the lowest server
//! id starts a comparison, so each chunk is compared once.

use super::compare::{ReplicaDigest, Verdict, compare, compare_idle, digest};
use crate::server::ChunkServer;
use host::node::Effects;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use types::{ChunkId, CsId, Member, Nanos, NodeId, Seq};
use wire::Msg;
use wire::events::Kind;
use wire::integrity::{IntegrityMsg, ReplicaComparison, ReplicaPosition};

/// Number of chunks per batch.
const BATCH: usize = 64;
/// A batch ends once its block maps have this many pages, which a hard disk reads well within the timeout.
const BATCH_PAGES: usize = 96;
/// Timeout for a reply from the leader or another member.
pub(crate) const REPLY_TIMEOUT: Nanos = Nanos::from_secs(3);
/// Maximum pause between batches.
const BATCH_INTERVAL_MAX: Nanos = Nanos::from_secs(3600);
/// Maximum number of chunks tracked as already reported, and as uneven.
const TRACKED_MAX: usize = 4096;
/// Uneven replicas are compared again after this long. A member that keeps a writer waiting is dropped sooner.
const RECHECK_DELAY: Nanos = Nanos::from_secs(8);

/// State of the light scrub.
#[derive(Debug)]
pub(crate) struct LightScrub {
    cursor: ChunkId,
    next: Nanos,
    /// A manual scrub is waiting, so batches run without pauses.
    manual: bool,
    /// Chunks whose members have been requested from the leader, with the deadline for the reply.
    locating: BTreeMap<ChunkId, Nanos>,
    comparisons: BTreeMap<ChunkId, Comparison>,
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

impl ChunkServer {
    /// Returns the replica's position and digest if it is complete, clean and not being written. A tail or the flag of
    /// a finished join is allowed, because on an idle chunk no request arrives to clear them.
    pub(crate) fn digest(&self, chunk: ChunkId) -> (Option<ReplicaPosition>, u64) {
        let quiet = self.volatile.get(&chunk).is_none_or(|l| l.is_idle())
            && self.store.has_map(chunk)
            && !self.store.has_lost_units(chunk);
        match self.store.replica(chunk).filter(|c| quiet && !c.unclean && !c.is_incomplete()) {
            Some(c) => {
                let stands = ReplicaPosition { replica: c.copy, written: c.written, last: c.last };
                (Some(stands), digest(self.store.blocks(chunk).into_iter()))
            }
            None => (None, 0),
        }
    }

    pub(crate) fn step_light_scrub(&mut self, now: Nanos, fx: &mut Effects) {
        let l = &mut self.scrubber.light;
        l.locating.retain(|_, until| now < *until);
        l.comparisons.retain(|_, a| now < a.until);
        if !l.locating.is_empty() || !l.comparisons.is_empty() {
            return;
        }
        let again = l.rechecks(now);
        if !again.is_empty() {
            return self.compare_now(now, again, fx);
        }
        if now < l.next {
            return;
        }
        if self.mds_link.leader.is_none() {
            l.next = now + REPLY_TIMEOUT;
            return;
        }
        let mut pages = 0;
        let fits = |chunk: &ChunkId| {
            let before = pages;
            pages += self.store.pages(*chunk);
            before < BATCH_PAGES
        };
        let chunks: Vec<ChunkId> =
            self.store.replicas_after(l.cursor).map(|c| c.chunk).take(BATCH).take_while(fits).collect();
        let end =
            chunks.len() < BATCH && chunks.last().is_none_or(|last| self.store.replicas_after(*last).next().is_none());
        l.cursor = if end { ChunkId::NONE } else { chunks.last().copied().unwrap_or(ChunkId::NONE) };
        if end && l.manual {
            l.manual = false;
        }
        let all = self.store.replicas().count().max(1) as u64;
        let pause = Nanos((self.scrubber.pace.compare_period.0 / all).saturating_mul(chunks.len() as u64))
            .min(BATCH_INTERVAL_MAX);
        let pause = if end { pause.max(Nanos(self.scrubber.pace.compare_period.0 / 24)) } else { pause };
        l.next = if l.manual { now } else { now + pause };
        if !chunks.is_empty() {
            self.compare_now(now, chunks, fx);
        }
    }
    /// Compares these chunks now, outside the regular schedule.
    pub(crate) fn compare_now(&mut self, now: Nanos, chunks: Vec<ChunkId>, fx: &mut Effects) {
        let Some(leader) = self.mds_link.leader else { return };
        self.scrubber.light.locating.extend(chunks.iter().map(|c| (*c, now + REPLY_TIMEOUT)));
        let ask = IntegrityMsg::GetMembers { cs: self.cfg.cs, incarnation: self.cfg.incarnation, chunks };
        fx.send.push((NodeId::Mds(leader), Msg::Integrity(ask)));
    }
    pub(crate) fn on_light_scrub_members(&mut self, now: Nanos, chunk: ChunkId, members: &[Member], fx: &mut Effects) {
        if self.scrubber.light.locating.remove(&chunk).is_none() {
            return;
        }
        let me = self.cfg.cs;
        let copy = self.store.replica(chunk).map(|c| c.copy);
        let own = members.iter().any(|m| m.cs == me && Some(m.copy) == copy);
        let first = members.iter().map(|m| m.cs).min() == Some(me);
        if !own || !first || members.len() < 2 {
            return self.record_inspection_comparison(now, chunk, ReplicaComparison::Elsewhere);
        }
        let id = self.scrubber.allocate_id();
        for m in members.iter().filter(|m| m.cs != me) {
            fx.send.push((NodeId::Cs(m.cs), Msg::Integrity(IntegrityMsg::GetDigest { chunk, id })));
        }
        let asked = Comparison { id, until: now + REPLY_TIMEOUT, members: members.to_vec(), replies: BTreeMap::new() };
        self.scrubber.light.comparisons.insert(chunk, asked);
    }
    #[allow(clippy::too_many_arguments)]
    pub(crate) fn on_digest_reply(
        &mut self,
        now: Nanos,
        cs: CsId,
        chunk: ChunkId,
        id: u64,
        stands: Option<ReplicaPosition>,
        digest: u64,
        fx: &mut Effects,
    ) {
        let Some(a) = self.scrubber.light.comparisons.get_mut(&chunk).filter(|a| a.id == id) else { return };
        let Some(m) = a.members.iter().find(|m| m.cs == cs) else { return };
        a.replies.insert(cs, (stands.filter(|s| s.replica == m.copy), digest));
        if a.replies.len() + 1 < a.members.len() {
            return;
        }
        let Some(a) = self.scrubber.light.comparisons.remove(&chunk) else { return };
        let own = self.digest(chunk);
        let mine = ReplicaDigest { cs: self.cfg.cs, position: own.0, digest: own.1 };
        let others = a.replies.iter().map(|(cs, (stands, digest))| ReplicaDigest {
            cs: *cs,
            position: *stands,
            digest: *digest,
        });
        let all: Vec<ReplicaDigest> = others.chain([mine]).collect();
        self.finish_comparison(now, chunk, &all, fx);
    }
    fn finish_comparison(&mut self, now: Nanos, chunk: ChunkId, all: &[ReplicaDigest], fx: &mut Effects) {
        let tail = self.store.replica(chunk).map(|c| c.stable..=c.last);
        let verdict = self.scrubber.light.verdict(now, chunk, all, tail);
        let result = match verdict {
            Verdict::Same => ReplicaComparison::Same,
            Verdict::Later | Verdict::Uneven => ReplicaComparison::NotNow,
            Verdict::Outvoted(_) | Verdict::NoMajority => ReplicaComparison::Differ,
        };
        self.record_inspection_comparison(now, chunk, result);
        if result != ReplicaComparison::NotNow {
            self.scrubber.counts.compared += 1;
        }
        match verdict {
            Verdict::Later | Verdict::Uneven | Verdict::Same => {}
            Verdict::Outvoted(odd) => {
                self.scrubber.counts.differing += 1;
                for h in odd {
                    let Some(position) = h.position else { continue };
                    if h.cs == self.cfg.cs {
                        self.abandon_replica(chunk, "its content differs from the majority of the replicas");
                    } else {
                        let m = IntegrityMsg::Outvoted { chunk, position, digest: h.digest };
                        fx.send.push((NodeId::Cs(h.cs), Msg::Integrity(m)));
                    }
                }
            }
            Verdict::NoMajority => {
                self.scrubber.counts.differing += 1;
                let Some(position) = all.iter().find(|h| h.cs == self.cfg.cs).and_then(|h| h.position) else { return };
                let reported = &mut self.scrubber.light.reported;
                if reported.len() < TRACKED_MAX && reported.insert(chunk, position) != Some(position) {
                    let text = format!(
                        "chunk {chunk}: replicas differ although each matches its own checksums, and no \
                         majority agrees; compare the file with a backup and rewrite the affected range"
                    );
                    self.log(text.clone());
                    self.scrubber.events.push(Kind::ReplicasDiffer, self.cfg.cs, text);
                }
            }
        }
    }
}
