//! Checks what `pstorage status` says against what really happens.
//!
//! A seed takes a cluster of the [space system](super::space) through random events, and evaluates the verdict at a random moment.
//! The simulator is deterministic, so each check replays the seed up to that moment, and continues in its own way.

mod facts;
mod failures;
mod operator;
mod truth;

use super::Switches;
use super::space::fixture::Fixture;
use super::space::seeds::Run;
use super::space::topology::NOTICE_TIME;
use crate::run::Outcome;
use crate::trace::Sink;
use crate::world::S;
use facts::Observer;
use failures::Failure;
use session::monitor::Snapshot;
use std::cell::RefCell;
use std::rc::Rc;

const EVENTS_MAX: u64 = 4;
/// The leader has confirmed a broken path after this time.
const PATH_NOTICE_TIME: u64 = 15 * S;
/// How full the cluster is at the start, in percent.
const FILL: std::ops::Range<u64> = 20..96;

/// The behaviour of the metadata servers.
#[derive(Clone, Copy)]
#[allow(clippy::large_enum_variant, reason = "a run has one value, which is copied")]
pub enum Release {
    Current(Switches),
    /// They answer only the queries of release 0.4. The space system covers that release's rules about domains and space.
    Version0_4,
}

impl Release {
    fn switches(self) -> Switches {
        match self {
            Release::Current(switches) => switches,
            Release::Version0_4 => Switches::ALL,
        }
    }
}

/// A run that has reached the moment of its checks.
struct Moment {
    run: Run,
    observer: Observer,
    snapshot: Snapshot,
}

/// Starts the replays of one seed.
struct Replays {
    seed: u64,
    release: Release,
    listen: Option<Rc<RefCell<Sink>>>,
}

impl Replays {
    fn new(seed: u64, release: Release, listen: Option<Sink>) -> Replays {
        marks::take_counts();
        Replays { seed, release, listen: listen.map(|sink| Rc::new(RefCell::new(sink))) }
    }

    /// Replays the seed with each of these failures, and adds the results to `outcome`. Stops at the first that is not survived.
    fn inject_each(&self, survivable: Vec<Failure>, mut outcome: Outcome) -> Outcome {
        for failure in survivable {
            if outcome.failure.is_some() {
                break;
            }
            let replay = self.run(|moment| failures::check(moment, failure));
            *outcome.stats.counts.entry(format!("failures survived: {}", failure.kind())).or_default() += 1;
            outcome.hash ^= replay.hash;
            outcome.failure = replay.failure;
        }
        outcome
    }

    /// Replays the seed up to its moment, and continues with `check`.
    fn run(&self, check: impl FnOnce(&mut Moment) -> Result<(), String>) -> Outcome {
        let listen =
            self.listen.clone().map(|sink| Box::new(move |time, line: &str| sink.borrow_mut()(time, line)) as Sink);
        let mut run = Run::new(self.seed, self.release.switches(), listen);
        let observer = Observer::new(&mut run, self.release);
        let mut moment = Moment { run, observer, snapshot: Snapshot::default() };
        let result = moment.reach().and_then(|()| check(&mut moment));
        moment.run.into_outcome(self.seed, result)
    }
}

impl Moment {
    fn fixture(&mut self) -> &mut Fixture {
        &mut self.run.fixture
    }

    fn reach(&mut self) -> Result<(), String> {
        self.run.start(FILL)?;
        for _ in 0..self.run.rng.below(EVENTS_MAX + 1) {
            self.run.run_event()?;
        }
        if self.run.rng.percent(20) {
            self.cut_followers()?;
        }
        // `status` cannot know of an event that the leader has had no time to notice.
        let delay = NOTICE_TIME + self.run.rng.below(3 * S);
        self.fixture().run_for(delay)?;
        self.observe()
    }

    /// Breaks the path between the two metadata servers that do not lead. Only a change of leader needs it.
    fn cut_followers(&mut self) -> Result<(), String> {
        let fixture = self.fixture();
        fixture.run_for(NOTICE_TIME)?;
        let leader = fixture.leader();
        let followers = Vec::from_iter(fixture.mds.iter().copied().filter(|slot| Some(*slot) != leader));
        let [first, second] = followers[..] else { return Ok(()) };
        if !fixture.has_all_metadata_servers() {
            return Ok(());
        }
        fixture.world.note(|| "EVENT the path between the followers breaks".into());
        fixture.world.count("events: a path breaks");
        fixture.world.network.cut(first, second, u64::MAX);
        fixture.world.network.cut(second, first, u64::MAX);
        fixture.run_for(PATH_NOTICE_TIME)
    }

    /// Replaces the snapshot with the current one.
    fn observe(&mut self) -> Result<(), String> {
        self.snapshot = self.observer.poll(&mut self.run.fixture)?;
        Ok(())
    }

    fn verdict(&self) -> overview::Verdict {
        overview::status::evaluate("sim", &self.snapshot)
    }
}

/// Runs one seed with all its replays, until one fails. `listen` receives the trace lines.
pub fn run(seed: u64, release: Release, listen: Option<Sink>) -> Outcome {
    let replays = Replays::new(seed, release, listen);
    let mut survivable = Vec::new();
    let outcome = replays.run(|moment| {
        survivable = failures::called_survivable(moment);
        operator::follow_advice(moment)
    });
    replays.inject_each(survivable, outcome)
}

/// Only follows the advice.
pub fn run_advice(seed: u64, release: Release) -> Outcome {
    Replays::new(seed, release, None).run(operator::follow_advice)
}
