//! The repair state machine of one chunk: which member to ask next for the corrupt blocks, and what to conclude once
//! all have been asked. Does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use types::{ChunkId, CsId, Member, Nanos};
use wire::integrity::ReplicaPosition;

/// Maximum number of blocks per request.
pub(super) const BLOCKS_PER_REQUEST_MAX: usize = 64;
/// A server that does not reply within this time is skipped.
const REPLY_TIMEOUT: Nanos = Nanos::from_secs(2);
/// Base delay between rounds that were inconclusive. It doubles up to [`RETRY_DELAY_MAX`].
const RETRY_DELAY: Nanos = Nanos::from_millis(500);
const RETRY_DELAY_MAX: Nanos = Nanos::from_secs(60);
/// Number of rounds before concluding that this replica has diverged from the other members.
const DIVERGENCE_ROUNDS: u32 = 3;

/// The outcome of one round of requests to all members.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Verdict {
    /// A member did not reply, or may have the blocks later.
    Retry,
    /// Members at the same position have different content, so this replica has diverged and must be abandoned.
    Diverged,
    /// Every member has replied and none has the blocks.
    Lost,
}

/// What one member reported about the remaining blocks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct MemberReply {
    /// Its replica is clean, complete and at the same position as the local one.
    same_position: bool,
    /// Its replica is clean, complete and not ahead of the local one.
    not_ahead: bool,
    /// At least one of the remaining blocks has a different checksum there.
    differs: bool,
    answered: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    /// Request the member list from the leader at this time.
    Locate(Nanos),
    /// Waiting for this member's reply until this time.
    Requested(CsId, Nanos),
    /// Ready to ask the next member.
    Next,
}

/// The repair of one chunk's corrupt blocks.
#[derive(Debug)]
pub(super) struct Repair {
    /// The corrupt blocks and their expected checksums.
    pub blocks: BTreeMap<u32, u32>,
    /// The subset of `blocks` that was declared unrecoverable.
    pub lost: BTreeSet<u32>,
    members: Vec<Member>,
    replies: BTreeMap<CsId, MemberReply>,
    phase: Phase,
    tries: u32,
    /// Id of the request in flight.
    pub id: u64,
    /// The last block requested from the current member. The next request continues after it.
    cursor: Option<u32>,
    /// The server that last supplied content.
    pub from: Option<CsId>,
}

/// What the caller must do next.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Step {
    /// Do nothing until this time.
    Wait(Nanos),
    /// Ask the leader for the members.
    Locate,
    /// Ask this server for these blocks.
    Request(CsId, Vec<(u32, u32)>),
    /// All members have been asked.
    Decide(Verdict),
}

impl Repair {
    pub fn new(now: Nanos) -> Repair {
        Repair {
            blocks: BTreeMap::new(),
            lost: BTreeSet::new(),
            members: vec![],
            replies: BTreeMap::new(),
            phase: Phase::Locate(now),
            tries: 0,
            id: 0,
            cursor: None,
            from: None,
        }
    }
    /// Adds a corrupt block and returns whether it is new.
    pub fn add(&mut self, now: Nanos, block: u32, crc: u32) -> bool {
        let new = self.blocks.insert(block, crc) != Some(crc);
        if new {
            self.lost.remove(&block);
            if let Phase::Locate(at) = &mut self.phase {
                *at = (*at).min(now);
            }
        }
        new
    }
    /// Returns the number of blocks that are neither repaired nor declared unrecoverable.
    pub fn count_pending(&self) -> u64 {
        (self.blocks.len() - self.lost.len()) as u64
    }

    /// Returns what to do at `now`. If that is a request, it gets the id `id`.
    pub fn step(&mut self, now: Nanos, id: u64) -> Step {
        match self.phase {
            Phase::Locate(at) if now < at => return Step::Wait(at),
            Phase::Locate(_) => {
                // Retry the lookup if no reply arrives.
                self.phase = Phase::Locate(now + REPLY_TIMEOUT);
                return Step::Locate;
            }
            Phase::Requested(_, until) if now < until => return Step::Wait(until),
            Phase::Requested(cs, _) => {
                self.replies.entry(cs).or_insert(MemberReply {
                    same_position: false,
                    not_ahead: false,
                    differs: false,
                    answered: false,
                });
                self.next_member();
            }
            Phase::Next => {}
        }
        while let Some(m) = self.members.first().copied() {
            let behind = self.cursor.map_or(0, |c| c + 1);
            let ask: Vec<(u32, u32)> =
                self.blocks.range(behind..).take(BLOCKS_PER_REQUEST_MAX).map(|(b, c)| (*b, *c)).collect();
            let Some((last, _)) = ask.last().copied() else {
                self.next_member();
                continue;
            };
            self.cursor = Some(last);
            self.id = id;
            self.phase = Phase::Requested(m.cs, now + REPLY_TIMEOUT);
            return Step::Request(m.cs, ask);
        }
        Step::Decide(self.verdict(now))
    }
    fn next_member(&mut self) {
        if !self.members.is_empty() {
            self.members.remove(0);
        }
        self.cursor = None;
        self.phase = Phase::Next;
    }
    /// Ends a round: decides its outcome and schedules the next one.
    fn verdict(&mut self, now: Nanos) -> Verdict {
        self.tries += 1;
        let pause = Nanos((RETRY_DELAY.0 << self.tries.min(10)).min(RETRY_DELAY_MAX.0));
        self.phase = Phase::Locate(now + pause);
        let replies = std::mem::take(&mut self.replies);
        if replies.values().any(|s| s.same_position && s.differs) {
            // In-flight records can explain a difference once, but not in several rounds.
            return if self.tries >= DIVERGENCE_ROUNDS { Verdict::Diverged } else { Verdict::Retry };
        }
        // Every acknowledged record is on all members, and a clean replica loses nothing. A record that no other member
        // has was therefore never acknowledged, and a takeover must not wait for its content.
        let alone = !replies.is_empty()
            && replies.values().all(|s| s.answered && s.not_ahead)
            && replies.values().any(|s| s.differs);
        if alone {
            return if self.tries >= DIVERGENCE_ROUNDS { Verdict::Diverged } else { Verdict::Retry };
        }
        if replies.values().all(|s| s.answered && s.same_position) { Verdict::Lost } else { Verdict::Retry }
    }

    /// Sets the chunk's other members, as reported by the leader.
    pub fn set_members(&mut self, others: Vec<Member>) {
        if matches!(self.phase, Phase::Locate(_)) {
            self.members = others;
            self.replies.clear();
            self.cursor = None;
            self.phase = Phase::Next;
        }
    }
    /// Whether this is the expected reply.
    pub fn is_waiting_for(&self, cs: CsId, id: u64) -> bool {
        self.id == id && matches!(self.phase, Phase::Requested(c, _) if c == cs)
    }
    /// Records the reply from `cs`. The caller has already removed the repaired blocks from `blocks`. `ours` and
    /// `theirs` are the positions of the two replicas, and `corrupt` lists the blocks that are corrupt on `cs` too.
    pub fn on_reply(
        &mut self,
        cs: CsId,
        ours: Option<ReplicaPosition>,
        theirs: Option<ReplicaPosition>,
        corrupt: &[u32],
    ) {
        let mut asked = self.blocks.range(..=self.cursor.unwrap_or(u32::MAX));
        let differs = asked.any(|(b, _)| !corrupt.contains(b));
        let same = |a: ReplicaPosition, b: ReplicaPosition| a.written == b.written && a.last == b.last;
        // Ignore the position of a replica on that server other than the member listed in the view.
        let theirs = theirs.filter(|s| self.members.first().is_some_and(|m| m.cs == cs && m.replica() == s.replica));
        let same_position = matches!((ours, theirs), (Some(a), Some(b)) if same(a, b));
        let not_ahead = matches!((ours, theirs), (Some(a), Some(b)) if (b.written, b.last) <= (a.written, a.last));
        let before = self.replies.get(&cs).copied();
        self.replies.insert(
            cs,
            MemberReply {
                same_position: same_position && before.is_none_or(|s| s.same_position),
                not_ahead: not_ahead && before.is_none_or(|s| s.not_ahead),
                differs: differs || before.is_some_and(|s| s.differs),
                answered: true,
            },
        );
        self.phase = Phase::Next;
    }
    /// The connection to `cs` broke.
    pub fn reset(&mut self, cs: CsId, now: Nanos) {
        if let Phase::Requested(c, until) = &mut self.phase
            && *c == cs
        {
            *until = now;
        }
    }
}

/// The repairs in progress, by chunk.
pub(super) type Repairs = BTreeMap<ChunkId, Repair>;

#[cfg(test)]
mod tests {
    use super::*;
    use types::{LeaseEpoch, ReplicaId, Seq};

    fn member(cs: u32) -> Member {
        Member::new(CsId(cs), ReplicaId(1))
    }
    fn stands(last: u64) -> Option<ReplicaPosition> {
        Some(ReplicaPosition { replica: ReplicaId(1), written: LeaseEpoch(4), last: Seq(last) })
    }
    fn begun(n: u32) -> Repair {
        let mut m = Repair::new(Nanos(0));
        for b in 0..n {
            assert!(m.add(Nanos(0), b, b + 100));
        }
        assert_eq!(m.step(Nanos(0), 1), Step::Locate);
        m.set_members(vec![member(2), member(3)]);
        m
    }

    #[test]
    fn members_are_asked_in_turn_and_in_parts() {
        let mut m = begun(BLOCKS_PER_REQUEST_MAX as u32 + 5);
        let Step::Request(cs, asked) = m.step(Nanos(0), 7) else { panic!() };
        assert_eq!((cs, asked.len(), asked[0]), (CsId(2), BLOCKS_PER_REQUEST_MAX, (0, 100)));
        assert!(m.is_waiting_for(CsId(2), 7) && !m.is_waiting_for(CsId(2), 6) && !m.is_waiting_for(CsId(3), 7));
        (0..BLOCKS_PER_REQUEST_MAX as u32).for_each(|b| assert!(m.blocks.remove(&b).is_some()));
        m.on_reply(CsId(2), stands(1), stands(1), &[]);
        let Step::Request(cs, asked) = m.step(Nanos(0), 8) else { panic!() };
        assert_eq!((cs, asked.len()), (CsId(2), 5));
        // After a timeout, the other member is asked.
        let late = Nanos(0) + REPLY_TIMEOUT;
        let Step::Request(cs, asked) = m.step(late, 9) else { panic!() };
        assert_eq!((cs, asked.len()), (CsId(3), 5));
        m.blocks.clear();
        m.on_reply(CsId(3), stands(1), stands(1), &[]);
        assert_eq!(m.count_pending(), 0);
    }

    #[test]
    fn blocks_are_lost_only_when_every_other_member_reports_them_corrupt() {
        let mut m = begun(1);
        m.step(Nanos(0), 1);
        m.on_reply(CsId(2), stands(1), stands(1), &[0]);
        m.step(Nanos(0), 2);
        assert_eq!(m.step(Nanos(0) + REPLY_TIMEOUT, 3), Step::Decide(Verdict::Retry), "one member did not reply");
        let mut m = begun(1);
        m.step(Nanos(0), 1);
        m.on_reply(CsId(2), stands(1), stands(1), &[0]);
        m.step(Nanos(0), 2);
        m.on_reply(CsId(3), stands(1), None, &[]);
        assert_eq!(m.step(Nanos(0), 3), Step::Decide(Verdict::Retry), "an unusable replica may become usable later");
        let mut m = begun(1);
        for (id, cs) in [(1, 2), (2, 3)] {
            m.step(Nanos(0), id);
            m.on_reply(CsId(cs), stands(1), stands(1), &[0]);
        }
        assert_eq!(m.step(Nanos(0), 3), Step::Decide(Verdict::Lost));
        let mut alone = begun(1);
        alone.members.clear();
        assert_eq!(alone.step(Nanos(0), 1), Step::Decide(Verdict::Lost));
        let Step::Wait(_) = alone.step(Nanos(0), 2) else { panic!("the repair is retried after a delay") };
    }

    #[test]
    fn divergence_is_concluded_only_after_several_rounds() {
        let mut m = begun(1);
        let mut now = Nanos(0);
        for round in 1..=DIVERGENCE_ROUNDS {
            for (id, cs) in [(1, 2), (2, 3)] {
                assert!(matches!(m.step(now, id), Step::Request(..)));
                m.on_reply(CsId(cs), stands(5), stands(5), &[]);
            }
            let want = if round < DIVERGENCE_ROUNDS { Verdict::Retry } else { Verdict::Diverged };
            assert_eq!(m.step(now, 3), Step::Decide(want));
            let Step::Wait(at) = m.step(now, 4) else { panic!() };
            now = at;
            assert_eq!(m.step(now, 5), Step::Locate);
            m.set_members(vec![member(2), member(3)]);
        }
        // A member that is ahead proves nothing about this replica. One that is behind does only if all members reply
        // and none is unusable or ahead: then what they lack was never acknowledged.
        for (last, third, gives_up) in
            [(6, stands(6), false), (4, None, false), (4, stands(6), false), (4, stands(5), true)]
        {
            let mut m = begun(1);
            let mut now = Nanos(0);
            let mut verdict = Verdict::Retry;
            for round in 0..DIVERGENCE_ROUNDS {
                for (id, cs, theirs) in [(1, 2, stands(last)), (2, 3, third)] {
                    assert!(matches!(m.step(now, id), Step::Request(..)));
                    m.on_reply(CsId(cs), stands(5), theirs, if theirs == stands(5) { &[0] } else { &[] });
                }
                let Step::Decide(v) = m.step(now, 3) else { panic!() };
                assert!(round + 1 == DIVERGENCE_ROUNDS || v == Verdict::Retry);
                verdict = v;
                let Step::Wait(at) = m.step(now, 4) else { panic!() };
                now = at;
                assert_eq!(m.step(now, 5), Step::Locate);
                m.set_members(vec![member(2), member(3)]);
            }
            assert_eq!(verdict == Verdict::Diverged, gives_up, "{last} {third:?}");
        }
    }
}
