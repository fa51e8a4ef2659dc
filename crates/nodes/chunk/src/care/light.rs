//! Light scrub: compares each replica's digest with those of the other members. Only the member with the lowest server
//! id starts a comparison, so each chunk is compared once.

use super::compare::{Held, Verdict, digest, judge, judge_idle};
use crate::server::ChunkServer;
use host::node::Effects;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use types::{ChunkId, CsId, Member, Nanos, NodeId, Seq};
use wire::Msg;
use wire::events::Kind;
use wire::integrity::{Care as CareMsg, Compared, Standing};

/// Number of chunks per batch.
const BATCH: usize = 64;
/// Timeout for a reply from the leader or another member.
pub(crate) const SILENT: Nanos = Nanos::from_secs(3);
/// Maximum pause between batches.
const STEP_MAX: Nanos = Nanos::from_secs(3600);
/// Maximum number of chunks tracked as already reported, and as uneven.
const TOLD_MAX: usize = 4096;
/// Uneven replicas are compared again after this long. A member that keeps a writer waiting is dropped sooner.
const RECHECK: Nanos = Nanos::from_secs(8);

/// State of the light scrub.
#[derive(Debug)]
pub(crate) struct Light {
    cursor: ChunkId,
    next: Nanos,
    /// A manual scrub is waiting, so batches run without pauses.
    rush: bool,
    /// Chunks whose members have been requested from the leader, with the deadline for the reply.
    located: BTreeMap<ChunkId, Nanos>,
    asked: BTreeMap<ChunkId, Asked>,
    told: BTreeMap<ChunkId, Standing>,
    uneven: BTreeMap<ChunkId, Uneven>,
}
/// Replicas that ended at different records.
#[derive(Debug)]
struct Uneven {
    held: Vec<Held>,
    since: Nanos,
    /// The second comparison has begun.
    rechecking: bool,
}
#[derive(Debug)]
struct Asked {
    id: u64,
    until: Nanos,
    members: Vec<Member>,
    held: BTreeMap<CsId, (Option<Standing>, u64)>,
}

impl Light {
    pub fn new(now: Nanos) -> Light {
        // Delay the first batch, because other servers may be starting too.
        let next = now + Nanos::from_secs(60);
        Light {
            cursor: ChunkId::NONE,
            next,
            rush: false,
            located: BTreeMap::new(),
            asked: BTreeMap::new(),
            told: BTreeMap::new(),
            uneven: BTreeMap::new(),
        }
    }
    /// Restarts from the first chunk and compares everything without pauses.
    pub fn all_now(&mut self, now: Nanos) {
        (self.cursor, self.next, self.rush) = (ChunkId::NONE, now, true);
    }
    /// Whether no manual pass is running and no comparison is pending.
    pub fn idle(&self) -> bool {
        !self.rush && self.located.is_empty() && self.asked.is_empty() && self.uneven.is_empty()
    }
    pub fn deadline(&self) -> Nanos {
        let open = self.asked.values().map(|a| a.until).chain(self.located.values().copied()).min();
        let recheck = self.uneven.values().map(|u| u.since + RECHECK).min();
        open.unwrap_or(self.next.min(recheck.unwrap_or(Nanos::NEVER)))
    }
    /// Evaluates a comparison. Uneven replicas count as different once they have stayed unchanged for
    /// [`RECHECK_DELAY`]. `tail` runs from the last stable record of the local replica to its last record.
    fn verdict(&mut self, now: Nanos, chunk: ChunkId, all: &[Held], tail: Option<RangeInclusive<Seq>>) -> Verdict {
        let (verdict, before) = (judge(all), self.uneven.remove(&chunk));
        if verdict != Verdict::Uneven {
            return verdict;
        }
        // Records in the tail need not be on the other members yet; a takeover settles a tail that stays.
        if tail.is_some_and(|tail| all.iter().all(|h| h.stands.is_some_and(|s| tail.contains(&s.last)))) {
            return Verdict::Later;
        }
        match before {
            Some(u) if u.held == all && now >= u.since + RECHECK => return judge_idle(all),
            Some(u) if u.held == all => drop(self.uneven.insert(chunk, u)),
            None if self.uneven.len() < TOLD_MAX => {
                self.uneven.insert(chunk, Uneven { held: all.to_vec(), since: now, rechecking: false });
            }
            _ => {} // The chunk is being written.
        }
        verdict
    }
    /// The uneven chunks to compare again. Called while no comparison is in progress.
    fn rechecks(&mut self, now: Nanos) -> Vec<ChunkId> {
        self.uneven.retain(|_, u| !u.rechecking);
        let due = self.uneven.iter_mut().filter(|(_, u)| now >= u.since + RECHECK).take(BATCH);
        due.map(|(chunk, u)| {
            u.rechecking = true;
            *chunk
        })
        .collect()
    }
    /// Abandons the comparisons that wait for `cs`, whose connection has broken.
    pub fn reset(&mut self, cs: CsId) {
        self.asked.retain(|_, a| a.members.iter().all(|m| m.cs != cs) || a.held.contains_key(&cs));
    }
}

impl ChunkServer {
    /// Returns the replica's position and digest if it is complete, clean and not being written. A tail or the flag of
    /// a finished join is allowed, because on an idle chunk no request arrives to clear them.
    pub(crate) fn digest(&self, chunk: ChunkId) -> (Option<Standing>, u64) {
        let quiet = self.live.get(&chunk).is_none_or(|l| l.quiet());
        match self.store.copy(chunk).filter(|c| quiet && !c.unclean && c.joining.is_none_or(|j| j.copied)) {
            Some(c) => {
                let stands = Standing { copy: c.copy, written: c.written, last: c.last };
                (Some(stands), digest(self.store.blocks(chunk).into_iter()))
            }
            None => (None, 0),
        }
    }

    pub(crate) fn step_light(&mut self, now: Nanos, fx: &mut Effects) {
        let l = &mut self.care.light;
        l.located.retain(|_, until| now < *until);
        l.asked.retain(|_, a| now < a.until);
        if !l.located.is_empty() || !l.asked.is_empty() {
            return;
        }
        let again = l.rechecks(now);
        if !again.is_empty() {
            return self.compare_now(now, again, fx);
        }
        if now < l.next {
            return;
        }
        if self.group.leader.is_none() {
            l.next = now + SILENT;
            return;
        }
        let chunks: Vec<ChunkId> = self.store.copies_behind(l.cursor).map(|c| c.chunk).take(BATCH).collect();
        let end = chunks.len() < BATCH;
        l.cursor = if end { ChunkId::NONE } else { chunks.last().copied().unwrap_or(ChunkId::NONE) };
        if end && l.rush {
            l.rush = false;
        }
        let all = self.store.copies().count().max(1) as u64;
        let pause = Nanos((self.care.pace.compare.0 / all).saturating_mul(chunks.len() as u64)).min(STEP_MAX);
        let pause = if end { pause.max(Nanos(self.care.pace.compare.0 / 24)) } else { pause };
        l.next = if l.rush { now } else { now + pause };
        if !chunks.is_empty() {
            self.compare_now(now, chunks, fx);
        }
    }
    /// Compares these chunks now, outside the regular schedule.
    pub(crate) fn compare_now(&mut self, now: Nanos, chunks: Vec<ChunkId>, fx: &mut Effects) {
        let Some(leader) = self.group.leader else { return };
        self.care.light.located.extend(chunks.iter().map(|c| (*c, now + SILENT)));
        let ask = CareMsg::Whereabouts { cs: self.cfg.cs, incarnation: self.cfg.incarnation, chunks };
        fx.send.push((NodeId::Mds(leader), Msg::Care(ask)));
    }
    pub(crate) fn light_located(&mut self, now: Nanos, chunk: ChunkId, members: &[Member], fx: &mut Effects) {
        if self.care.light.located.remove(&chunk).is_none() {
            return;
        }
        let me = self.cfg.cs;
        let copy = self.store.copy(chunk).map(|c| c.copy);
        let own = members.iter().any(|m| m.cs == me && Some(m.copy) == copy);
        let first = members.iter().map(|m| m.cs).min() == Some(me);
        if !own || !first || members.len() < 2 {
            return self.look_compared(now, chunk, Compared::Elsewhere);
        }
        let id = self.care.id();
        for m in members.iter().filter(|m| m.cs != me) {
            fx.send.push((NodeId::Cs(m.cs), Msg::Care(CareMsg::Digest { chunk, id })));
        }
        let asked = Asked { id, until: now + SILENT, members: members.to_vec(), held: BTreeMap::new() };
        self.care.light.asked.insert(chunk, asked);
    }
    #[allow(clippy::too_many_arguments)]
    pub(crate) fn light_answer(
        &mut self,
        now: Nanos,
        cs: CsId,
        chunk: ChunkId,
        id: u64,
        stands: Option<Standing>,
        digest: u64,
        fx: &mut Effects,
    ) {
        let Some(a) = self.care.light.asked.get_mut(&chunk).filter(|a| a.id == id) else { return };
        let Some(m) = a.members.iter().find(|m| m.cs == cs) else { return };
        a.held.insert(cs, (stands.filter(|s| s.copy == m.copy), digest));
        if a.held.len() + 1 < a.members.len() {
            return;
        }
        let Some(a) = self.care.light.asked.remove(&chunk) else { return };
        let own = self.digest(chunk);
        let mine = Held { cs: self.cfg.cs, stands: own.0, digest: own.1 };
        let others = a.held.iter().map(|(cs, (stands, digest))| Held { cs: *cs, stands: *stands, digest: *digest });
        let all: Vec<Held> = others.chain([mine]).collect();
        self.compared(now, chunk, &all, fx);
    }
    fn compared(&mut self, now: Nanos, chunk: ChunkId, all: &[Held], fx: &mut Effects) {
        let tail = self.store.copy(chunk).map(|c| c.stable..=c.last);
        let verdict = self.care.light.verdict(now, chunk, all, tail);
        let result = match verdict {
            Verdict::Same => Compared::Same,
            Verdict::Later | Verdict::Uneven => Compared::NotNow,
            Verdict::Odd(_) | Verdict::Unclear => Compared::Differ,
        };
        self.look_compared(now, chunk, result);
        if result != Compared::NotNow {
            self.care.counts.compared += 1;
        }
        match verdict {
            Verdict::Later | Verdict::Uneven | Verdict::Same => {}
            Verdict::Odd(odd) => {
                self.care.counts.differing += 1;
                for h in odd {
                    let Some(stands) = h.stands else { continue };
                    if h.cs == self.cfg.cs {
                        self.give_up(chunk, "its content differs from the majority of the replicas");
                    } else {
                        let m = CareMsg::Outvoted { chunk, stands, digest: h.digest };
                        fx.send.push((NodeId::Cs(h.cs), Msg::Care(m)));
                    }
                }
            }
            Verdict::Unclear => {
                self.care.counts.differing += 1;
                let Some(stands) = all.iter().find(|h| h.cs == self.cfg.cs).and_then(|h| h.stands) else { return };
                let reported = &mut self.care.light.told;
                if reported.len() < TOLD_MAX && reported.insert(chunk, stands) != Some(stands) {
                    let text = format!(
                        "chunk {chunk}: replicas differ although each matches its own checksums, and no \
                         majority agrees; compare the file with a backup and rewrite the affected range"
                    );
                    self.note(text.clone());
                    self.care.news.tell(Kind::CopiesDiffer, self.cfg.cs, text);
                }
            }
        }
    }
}
