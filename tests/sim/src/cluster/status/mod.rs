//! Checks what `pstorage status` says against what really happens.
//!
//! A seed takes a cluster of the [space system](super::space) through random events, and evaluates the verdict at a random moment.
//! Each check continues from that moment in its own way, in a child process. One that fails there is replayed for its reason.

mod facts;
mod failures;
mod operator;
mod truth;

use super::Switches;
use super::space::fixture::Fixture;
use super::space::seeds::Run;
use super::space::topology::NOTICE_TIME;
use crate::fork::passes_in_child;
use crate::run::Outcome;
use crate::trace::Sink;
use crate::world::S;
use facts::Observer;
use session::monitor::Snapshot;
use std::cell::RefCell;
use std::rc::Rc;

const EVENTS_MAX: u64 = 4;
/// The leader has confirmed a broken path after this time.
const PATH_NOTICE_TIME: u64 = 15 * S;
/// How full the cluster is at the start, in percent.
const FILL: std::ops::Range<u64> = 20..96;
const LOW_FILL: std::ops::Range<u64> = 20..30;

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

/// Takes a new run to its moment.
type Approach = fn(&mut Moment) -> Result<(), String>;

/// Starts the replays of one seed.
struct Replays {
    seed: u64,
    release: Release,
    approach: Approach,
    listen: Option<Rc<RefCell<Sink>>>,
}

impl Replays {
    fn new(seed: u64, release: Release, approach: Approach, listen: Option<Sink>) -> Replays {
        marks::take_counts();
        Replays { seed, release, approach, listen: listen.map(|sink| Rc::new(RefCell::new(sink))) }
    }

    /// Injects each failure that `status` calls survivable, until one is not survived. Independently, it continues with `check`.
    fn inject_each(&self, check: impl FnOnce(&mut Moment) -> Result<(), String>) -> Outcome {
        let mut unconfirmed = Vec::new();
        let mut outcome = self.run(|moment| {
            for failure in failures::called_survivable(moment) {
                moment.fixture().world.count(&format!("failures survived: {}", failure.kind()));
                // The traces of children would be lost.
                if self.listen.is_some() || !passes_in_child(|| failures::check(moment, failure).is_ok()) {
                    unconfirmed.push(failure);
                }
            }
            check(moment)
        });
        let replay = |failure| self.run(|moment| failures::check(moment, failure)).failure;
        outcome.failure = outcome.failure.or_else(|| unconfirmed.into_iter().find_map(replay));
        outcome
    }

    /// Replays the seed up to its moment, and continues with `check`.
    fn run(&self, check: impl FnOnce(&mut Moment) -> Result<(), String>) -> Outcome {
        let listen =
            self.listen.clone().map(|sink| Box::new(move |time, line: &str| sink.borrow_mut()(time, line)) as Sink);
        let mut run = Run::new(self.seed, self.release.switches(), listen);
        let observer = Observer::new(&mut run, self.release);
        let mut moment = Moment { run, observer, snapshot: Snapshot::default() };
        let result = (self.approach)(&mut moment).and_then(|()| moment.observe()).and_then(|()| check(&mut moment));
        moment.run.into_outcome(self.seed, result)
    }
}

impl Moment {
    fn fixture(&mut self) -> &mut Fixture {
        &mut self.run.fixture
    }

    fn run_random_events(&mut self) -> Result<(), String> {
        self.run.start(FILL)?;
        for _ in 0..self.run.rng.below(EVENTS_MAX + 1) {
            self.run.run_event()?;
        }
        if self.run.rng.percent(20) {
            self.cut_followers()?;
        }
        // `status` cannot know of an event that the leader has had no time to notice.
        let delay = NOTICE_TIME + self.run.rng.below(3 * S);
        self.fixture().run_for(delay)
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

/// Runs one seed with all its checks, until one fails. `listen` receives the trace lines.
pub fn run(seed: u64, release: Release, listen: Option<Sink>) -> Outcome {
    Replays::new(seed, release, Moment::run_random_events, listen).inject_each(operator::follow_advice)
}

/// Only follows the advice.
pub fn run_advice(seed: u64, release: Release) -> Outcome {
    Replays::new(seed, release, Moment::run_random_events, None).run(operator::follow_advice)
}

/// Only injects failures, into a cluster whose one fault is a broken path between the followers.
pub fn run_with_broken_path(seed: u64, release: Release) -> Outcome {
    let approach = |moment: &mut Moment| moment.run.start(LOW_FILL).and_then(|()| moment.cut_followers());
    Replays::new(seed, release, approach, None).inject_each(|_| Ok(()))
}

/// Only follows the advice, after all hosts of a chunk have been destroyed.
pub fn run_with_lost_chunk(seed: u64, release: Release) -> Outcome {
    let approach = |moment: &mut Moment| moment.run.start(LOW_FILL);
    Replays::new(seed, release, approach, None).run(operator::follow_advice_after_loss)
}
