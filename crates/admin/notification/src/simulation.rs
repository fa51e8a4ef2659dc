//! Simulates three dashboards second by second, with crashes, partitions and failing deliveries.

use crate::{
    Cause, Delivery, Entry, Finding, Level, LocalState, Notifier, Now, Record, Rules, State, Status, Subscription,
};
use std::collections::{BTreeMap, BTreeSet};
use types::MdsId;
use types::plural;
use types::rng::Rng;

type Check = Result<(), String>;

const OUTAGE: &str = "no-quorum";
const ALL: &str = "all";
const URGENT: &str = "urgent";

#[derive(Default)]
struct Host {
    /// `None` while the dashboard is down.
    notifier: Option<Notifier>,
    disk: LocalState,
    is_cut_off: bool,
    is_server_down: bool,
    lacks_route: bool,
    last_contact: u64,
    /// With the times of their start and their end.
    sending: Vec<(Delivery, u64, u64)>,
}

struct World {
    rules: Rules,
    rng: Rng,
    time: u64,
    hosts: [Host; 3],
    record: Record,
    heartbeat: u64,
    causes: BTreeMap<String, Level>,
    last_present: BTreeMap<String, u64>,
    broken_channel: Option<&'static str>,
    attempts: usize,
    received: Vec<(String, Vec<Entry>)>,
    /// The channel, code and sequence number of each entry that must not arrive again.
    settled: BTreeSet<(String, String, u64)>,
}

fn channels() -> Vec<Subscription> {
    [(ALL, Level::Warning), (URGENT, Level::Critical)]
        .map(|(name, level)| Subscription { name: name.into(), revision: 1, level })
        .into()
}

fn require(is_true: bool, failure: impl FnOnce() -> String) -> Check {
    if is_true { Ok(()) } else { Err(failure()) }
}

impl World {
    fn new(seed: u64, rules: Rules) -> World {
        let mut world = World {
            rules,
            rng: Rng::new(seed),
            time: 0,
            hosts: Default::default(),
            record: Record::default(),
            heartbeat: 0,
            causes: BTreeMap::new(),
            last_present: BTreeMap::new(),
            broken_channel: None,
            attempts: 0,
            received: Vec::new(),
            settled: BTreeSet::new(),
        };
        world.repair();
        world.advance(10).expect("nothing is sent without a cause");
        world
    }

    fn repair(&mut self) {
        self.broken_channel = None;
        for (index, host) in self.hosts.iter_mut().enumerate() {
            (host.is_cut_off, host.is_server_down, host.lacks_route) = (false, false, false);
            host.notifier
                .get_or_insert_with(|| Notifier::new(index.to_string(), channels(), host.disk.clone()))
                .rules = self.rules;
        }
    }

    fn crash(&mut self, index: usize) -> Check {
        self.hosts[index].notifier = None;
        for (delivery, ..) in std::mem::take(&mut self.hosts[index].sending) {
            if self.rng.one_in(2) {
                self.receive(&delivery, true)?;
            }
        }
        Ok(())
    }

    fn sender(&self) -> usize {
        self.record.sender.as_ref().and_then(|name| name.parse().ok()).expect("a host has become the sender")
    }

    /// The hosts' clocks disagree.
    fn now(&self, index: usize) -> Now {
        Now { monotonic: self.time + 100_000 * index as u64, wall: 1_800_000_000 + self.time + 200 * index as u64 }
    }

    fn status(&self, index: usize) -> Status {
        let is_reached = |other: &usize| {
            let (own, peer) = (&self.hosts[index], &self.hosts[*other]);
            !peer.is_server_down && (*other == index || !own.is_cut_off && !peer.is_cut_off)
        };
        let responding = Vec::from_iter((0..3).filter(is_reached).map(|other| MdsId(other as _)));
        if responding.len() < 2 {
            return Status::Outage {
                cause: Cause::new(OUTAGE, &index.to_string(), Level::Critical, "", None),
                responding,
            };
        }
        let causes = self
            .causes
            .iter()
            .map(|(code, level)| Cause::new(code, "", *level, &plural::count(self.time, "chunk"), None));
        let findings = causes.map(|cause| Finding { cause, is_consequence: false }).collect();
        Status::Known { findings, is_complete: true, own_server: Some(MdsId(index as _)) }
    }

    fn receive(&mut self, delivery: &Delivery, may_repeat: bool) -> Check {
        for entry in &delivery.entries {
            let key =
                (delivery.channel.name.clone(), entry.cause.id.code.clone() + &entry.cause.id.subject, entry.sequence);
            require(!self.settled.contains(&key), || format!("{key:?} was sent twice"))?;
            self.settled.extend((!may_repeat).then_some(key));
        }
        self.received.push((delivery.channel.name.clone(), delivery.entries.clone()));
        Ok(())
    }

    fn step(&mut self, index: usize) -> Check {
        let Some(mut notifier) = self.hosts[index].notifier.take() else { return Ok(()) };
        let (status, now) = (self.status(index), self.now(index));
        let has_leader = matches!(status, Status::Known { .. });
        for (delivery, start, _) in
            Vec::from_iter(self.hosts[index].sending.extract_if(.., |(.., end)| *end <= self.time))
        {
            let is_received = !self.hosts[index].lacks_route && self.broken_channel != Some(&delivery.channel.name);
            if is_received {
                // A sender that has just lost the cluster cannot record its success.
                self.receive(&delivery, !has_leader && start < self.hosts[index].last_contact + 30)?;
            }
            notifier.on_delivered(&delivery, require(is_received, || "refused".into()).map(|()| None), now);
        }
        notifier.observe(&status, now);
        if has_leader {
            self.hosts[index].last_contact = self.time;
            notifier.on_read(channels(), self.record.clone(), Some(self.heartbeat));
            if let Some(record) = notifier.proposal(now) {
                self.check_resolutions(&record)?;
                self.heartbeat += u64::from(notifier.is_sender_in(&record));
                self.record = record.clone();
                notifier.on_stored(record, now);
            }
        }
        self.hosts[index].disk = notifier.state().clone();
        for delivery in notifier.start_deliveries(now) {
            self.attempts += 1;
            self.hosts[index].sending.push((delivery, self.time, self.time + 1 + self.rng.below(20)));
        }
        self.hosts[index].notifier = Some(notifier);
        Ok(())
    }

    fn check_resolutions(&self, new: &Record) -> Check {
        let before = crate::Progress { delivered: self.record.journal.sequence, ..Default::default() };
        let changes = new.journal.pending(&before, Level::Warning);
        changes.iter().filter(|entry| entry.state == State::Resolved).try_for_each(|entry| {
            require(self.time > self.last_present[&entry.cause.id.code] + 20, || {
                format!("{entry:?} was resolved early")
            })
        })
    }

    fn advance(&mut self, seconds: u64) -> Check {
        for _ in 0..seconds {
            self.time += 1;
            self.last_present.extend(self.causes.keys().map(|code| (code.clone(), self.time)));
            for index in 0..3 {
                if self.time % 5 == index as u64 || self.hosts[index].sending.iter().any(|(.., end)| *end <= self.time)
                {
                    self.step(index)?;
                }
            }
        }
        Ok(())
    }

    fn set(&mut self, code: &str, level: Option<Level>) {
        self.causes.remove(code);
        self.causes.extend(level.map(|level| (code.into(), level)));
    }

    /// Lets time pass, and compares the messages that the channel for all levels has received since the last call.
    fn expect(&mut self, seconds: u64, expected: &[&str]) -> Check {
        self.advance(seconds)?;
        let describe = |entry: &Entry| format!("{:?} {}", entry.state, entry.cause.id.code);
        let messages = self.received.drain(..).filter(|(channel, _)| channel == ALL);
        let actual =
            Vec::from_iter(messages.map(|(_, entries)| Vec::from_iter(entries.iter().map(describe)).join(", ")));
        require(actual == expected, || format!("at {} s: received {actual:?} instead of {expected:?}", self.time))
    }
}

fn causes_are_sent_once_and_together(w: &mut World) -> Check {
    w.set("a", Some(Level::Warning));
    w.advance(10)?;
    w.set("b", Some(Level::Warning));
    w.expect(100, &["New a, New b"])?;
    (0..3).try_for_each(|index| w.crash(index))?;
    w.repair();
    w.expect(200, &[])?;
    w.crash(w.sender())?;
    w.set("b", Some(Level::Critical));
    w.expect(100, &["Worse b"])?;
    w.set("b", None);
    w.advance(10)?;
    w.set("a", None);
    w.expect(200, &["Resolved b, Resolved a"])
}

fn blips_and_flapping_cause_no_flood(w: &mut World) -> Check {
    let flap = |w: &mut World, code, present, absent| {
        (0..20).try_for_each(|_| {
            w.set(code, Some(Level::Warning));
            w.advance(present)?;
            w.set(code, None);
            w.advance(absent)
        })
    };
    flap(w, "blip", 20, 60)?;
    w.expect(100, &[])?;
    flap(w, "fast", 10, 5)?;
    w.expect(100, &["New fast", "Resolved fast"])?;
    flap(w, "slow", 60, 120)?;
    w.expect(300, &["New slow", "Resolved slow", "New slow", "Resolved slow"])
}

fn a_lost_quorum_is_reported_by_one_host_first(w: &mut World) -> Check {
    w.set("a", Some(Level::Warning));
    w.expect(100, &["New a"])?;
    let survivor = w.rng.index(3);
    let lose_quorum = |w: &mut World| (0..3).for_each(|index| w.hosts[index].is_server_down = index != survivor);
    lose_quorum(w);
    w.expect(60, &["New no-quorum"])?;
    w.crash(survivor)?;
    w.repair();
    lose_quorum(w);
    w.expect(200, &[])?;
    w.repair();
    // A new leader needs a moment to learn of some causes.
    w.set("a", None);
    w.advance(15)?;
    w.set("a", Some(Level::Warning));
    w.expect(200, &["Resolved no-quorum"])?;
    w.crash(survivor)?;
    lose_quorum(w);
    w.expect(400, &["New no-quorum"])
}

fn a_receiver_that_was_down_learns_what_it_has_missed(w: &mut World) -> Check {
    w.broken_channel = Some(ALL);
    ["a", "b"].into_iter().for_each(|code| w.set(code, Some(Level::Warning)));
    w.advance(100)?;
    w.set("a", None);
    w.expect(3600, &[])?;
    require(w.attempts <= 13 && w.record.progress[ALL].last_error.is_some(), || format!("{} attempts", w.attempts))?;
    w.repair();
    w.expect(700, &["New b, Resolved a"])?;
    let with_route = w.rng.index(3);
    (0..3).for_each(|index| w.hosts[index].lacks_route = index != with_route);
    w.set("c", Some(Level::Warning));
    w.expect(300, &["New c"])
}

fn a_sender_that_is_cut_off_stops_retrying(w: &mut World) -> Check {
    let sender = w.sender();
    w.broken_channel = Some(ALL);
    w.set("a", Some(Level::Warning));
    while w.record.progress[ALL].failures < 5 || w.sender() != sender {
        w.advance(1)?;
    }
    w.repair();
    w.hosts[sender].is_cut_off = true;
    w.expect(900, &["New no-quorum", "New a"])
}

fn many_warnings_leave_room_for_a_critical_cause(w: &mut World) -> Check {
    (0..50).for_each(|n| w.set(&n.to_string(), Some(Level::Warning)));
    w.advance(60)?;
    w.received.clear();
    w.set("disk", Some(Level::Critical));
    w.expect(60, &["New disk"])
}

/// Nothing arrives twice without a reason, and in the end each receiver knows exactly what is open.
fn random_faults(w: &mut World) -> Check {
    for _ in 0..60 {
        let (host, code) = (w.rng.index(3), ["a", "b", "c"][w.rng.index(3)]);
        match w.rng.below(12) {
            0 => w.crash(host)?,
            1 => w.hosts[host].is_cut_off = true,
            2 => w.hosts[host].is_server_down = true,
            3 => w.hosts[host].lacks_route = true,
            4 => w.broken_channel = Some([ALL, URGENT][host % 2]),
            5 | 6 => w.repair(),
            7 | 8 => w.set(code, None),
            9 => w.set(code, Some(Level::Critical)),
            _ => w.set(code, Some(Level::Warning)),
        }
        let seconds = 5 + w.rng.below(120);
        w.advance(seconds)?;
    }
    w.repair();
    w.advance(4400)?;
    for channel in channels() {
        let entries = w.received.iter().filter(|(name, _)| *name == channel.name).flat_map(|(_, entries)| entries);
        let mut open = BTreeMap::from_iter(entries.map(|entry| (&entry.cause.id, entry)));
        open.retain(|_, entry| entry.state != State::Resolved);
        let is_known = |(code, level): (&String, &Level)| {
            *level < channel.level
                || open.values().any(|entry| entry.cause.id.code == *code && entry.cause.level >= *level)
        };
        let is_right = w.causes.iter().all(is_known) && open.keys().all(|id| w.causes.contains_key(&id.code));
        require(is_right, || format!("{} knows of {open:?} instead of {:?}", channel.name, w.causes))?;
    }
    Ok(())
}

/// Each with its number of seeds.
const SCENARIOS: [(fn(&mut World) -> Check, u64); 7] = [
    (causes_are_sent_once_and_together, 10),
    (blips_and_flapping_cause_no_flood, 3),
    (a_lost_quorum_is_reported_by_one_host_first, 10),
    (a_receiver_that_was_down_learns_what_it_has_missed, 10),
    (a_sender_that_is_cut_off_stops_retrying, 3),
    (many_warnings_leave_room_for_a_critical_cause, 1),
    (random_faults, 50),
];

fn run_all(rules: Rules) -> Check {
    SCENARIOS.iter().enumerate().try_for_each(|(index, (scenario, seeds))| {
        (0..*seeds).try_for_each(|seed| {
            scenario(&mut World::new(seed, rules)).map_err(|e| format!("scenario {index}, seed {seed}: {e}"))
        })
    })
}

#[test]
fn all_scenarios_pass() {
    run_all(Rules::ALL).unwrap();
}

#[test]
fn a_scenario_fails_without_each_rule() {
    for mutant in [
        Rules { sender_needs_lease: false, ..Rules::ALL },
        Rules { standby_takes_over: false, ..Rules::ALL },
        Rules { failing_sender_hands_over: false, ..Rules::ALL },
        Rules { retries_back_off: false, ..Rules::ALL },
        Rules { blips_are_ignored: false, ..Rules::ALL },
        Rules { flapping_delays_resolution: false, ..Rules::ALL },
        Rules { unknown_resolves_nothing: false, ..Rules::ALL },
        Rules { outage_reports_are_staggered: false, ..Rules::ALL },
    ] {
        assert!(run_all(mutant).is_err(), "{mutant:?}");
    }
}
