//! Times what is expected to happen, and reports a violation when that takes too long.

use super::chunks::Facts;
use super::situation::{Situation, has_slow_disk, is_leader};
use super::{repairs, requests};
use crate::actor::{Role, SlotId};
use crate::cluster::Application;
use crate::cluster::application::Request;
use crate::world::{MS, S, World};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use types::{ChunkId, InodeId, Member, SessionId};

const INTERVAL: u64 = 500 * MS;
/// Nothing is timed until the faults have stayed the same for this long. That keeps runs with frequent faults cheap.
pub const STEADY_AFTER: u64 = 10 * S;
/// With that time, it allows for a session to expire, and for a fence.
const ANSWER_LIMIT: u64 = 35 * S;
const REPAIR_LIMIT: u64 = 60 * S;
/// The most joins that may begin in a chunk before its members change.
const ATTEMPTS_MAX: u32 = 30;
/// How long the leader avoids a disk that was slow.
const SLOW_DISK_AVOIDED: u64 = 300 * S;

/// What is being timed.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Subject {
    /// A client's request, by its number.
    Request(SlotId, u64),
    Displaced(InodeId, SessionId),
    /// A chunk for as long as it has these members.
    Chunk(ChunkId, Vec<Member>),
}

struct Expectation {
    subject: Subject,
    check: &'static str,
    limit: u64,
    description: String,
}

/// Observes a run without changing it.
#[derive(Default)]
pub struct Monitor {
    /// The present faults, and since when they have been the same.
    situation: Option<(Situation, u64)>,
    /// Since when each expectation has held.
    since: BTreeMap<Subject, u64>,
    /// The members of each chunk, and its next replica id when they were first seen.
    first_ids: BTreeMap<ChunkId, (Vec<Member>, u32)>,
    slow_at: BTreeMap<SlotId, u64>,
    /// The processes that have been the leader, with their generations.
    leaders: BTreeSet<(SlotId, u32)>,
    has_lost_client: bool,
    has_failed: bool,
}

impl Monitor {
    /// Starts to observe the world.
    pub fn watch(world: &mut World) -> Rc<RefCell<Monitor>> {
        let monitor = Rc::<RefCell<Monitor>>::default();
        let shared = monitor.clone();
        world.observe_every(INTERVAL, Box::new(move |world| shared.borrow_mut().observe(world)));
        monitor
    }

    /// Whether the faults have lasted for `time`, and nothing that is expected has been waiting for more than a moment.
    pub fn is_satisfied_after(&self, time: u64, now: u64) -> bool {
        self.situation.as_ref().is_some_and(|(_, since)| now - since >= time.max(STEADY_AFTER + 3 * S))
            && self.since.values().all(|since| now - since < 2 * S)
    }

    fn observe(&mut self, world: &mut World) {
        let (now, situation) = (world.now(), Situation::of(world));
        self.record_history(world, situation.as_ref());
        if situation.as_ref() != self.situation.as_ref().map(|(known, _)| known) {
            self.situation = situation.map(|new| (new, now));
            self.since.clear();
            self.first_ids.clear();
        }
        let steady = self.situation.clone().filter(|(_, since)| now - since >= STEADY_AFTER && !self.has_failed);
        let Some((situation, _)) = steady else { return };
        let Some(facts) = Facts::gather(world, &situation) else { return };
        world.count("progress: checks");
        let mut expected = self.expected_answers(world, &situation, &facts);
        expected.extend(self.expected_repairs(now, &facts));
        if let Err(why) = self.time(world, expected).and_then(|()| self.count_attempts(&situation, &facts)) {
            self.has_failed = true;
            world.violation(why);
        }
    }

    fn record_history(&mut self, world: &mut World, situation: Option<&Situation>) {
        for slot in world.all_slots() {
            if has_slow_disk(world, slot) {
                self.slow_at.insert(slot, world.now());
            }
            if is_leader(world, slot) {
                self.leaders.insert((slot, world.slot(slot).generation));
            }
            let is_working = situation.is_some_and(|situation| situation.working.contains(&slot));
            let is_client = !matches!(world.slot(slot).role, Role::Mds | Role::Cs | Role::WriteProxy);
            let is_lost = world.slot(slot).generation > 1 || !is_working && !self.leaders.is_empty();
            self.has_lost_client |= is_client && is_lost;
        }
    }

    fn expected_answers(&self, world: &mut World, situation: &Situation, facts: &Facts) -> Vec<Expectation> {
        let (mut slots, mut requests) = (Vec::new(), Vec::<Request>::new());
        for slot in world.all_slots() {
            let Some(application) = world.node::<Application>(slot) else { continue };
            // The clients of a fenced node get no session.
            let is_admitted = application.client.admission.denial().is_none();
            requests.extend(application.requests());
            slots.resize(requests.len(), (is_admitted && situation.working.contains(&slot)).then_some(slot));
        }
        let are_ends_known = self.leaders.len() == 1 && !self.has_lost_client && !world.coverage.has_replacement();
        let rules = requests::Expectations { facts, requests: &requests, are_ends_known };
        let mut expected = Vec::new();
        for (slot, request) in slots.into_iter().zip(&requests) {
            let Some((slot, (check, reason))) = slot.and_then(|slot| Some((slot, rules.check_of(request)?))) else {
                continue;
            };
            let description = format!("{:?} of {} has no answer, although {reason}", request.op, world.slot(slot).name);
            let subject = Subject::Request(slot, request.number);
            expected.push(Expectation { subject, check, limit: ANSWER_LIMIT, description });
        }
        for (ino, session) in facts.displaced.iter().copied().filter(|(ino, _)| rules.can_fence(*ino)) {
            let description = format!("the forced detach of inode {ino} waits for session {session}");
            let subject = Subject::Displaced(ino, session);
            expected.push(Expectation { subject, check: "request", limit: ANSWER_LIMIT, description });
        }
        expected
    }

    fn expected_repairs(&self, now: u64, facts: &Facts) -> Vec<Expectation> {
        let avoided = self.slow_at.iter().filter(|(_, at)| now < *at + SLOW_DISK_AVOIDED).map(|(slot, _)| *slot);
        let rules = repairs::Expectations { facts, avoided: avoided.collect() };
        if rules.is_suspended() {
            return Vec::new();
        }
        let expect = |chunk| {
            let (check, description) = rules.check_of(chunk)?;
            let subject = Subject::Chunk(chunk.id, chunk.record.view.members.clone());
            Some(Expectation { subject, check, limit: REPAIR_LIMIT, description })
        };
        facts.chunks.iter().filter_map(expect).collect()
    }

    fn time(&mut self, world: &mut World, expected: Vec<Expectation>) -> Result<(), String> {
        let (now, earlier) = (world.now(), std::mem::take(&mut self.since));
        for Expectation { subject, check, limit, description } in expected {
            let since = earlier.get(&subject).copied().unwrap_or_else(|| {
                world.count(&format!("progress: waits timed by `{check}`"));
                now
            });
            if now - since > limit {
                return Err(format!("{check}: after {} s, {description}", limit / S));
            }
            self.since.insert(subject, since);
        }
        Ok(())
    }

    /// Each join takes a replica id, so this also finds a move that nothing else demands, but that never ends.
    fn count_attempts(&mut self, situation: &Situation, facts: &Facts) -> Result<(), String> {
        let earlier = std::mem::take(&mut self.first_ids);
        for chunk in facts.chunks.iter().filter(|_| situation.full.is_empty()) {
            let (members, next) = (&chunk.record.view.members, chunk.record.next_replica_id);
            let first = earlier.get(&chunk.id).filter(|(known, _)| known == members).map_or(next, |(_, first)| *first);
            if next - first > ATTEMPTS_MAX {
                return Err(format!("copy: {ATTEMPTS_MAX} copies of {chunk} were begun, and none was finished"));
            }
            self.first_ids.insert(chunk.id, (members.clone(), first));
        }
        Ok(())
    }
}
