//! The loop of a service that every host runs: it polls the leader, runs its work in threads, warns once of each failure, and
//! stops cleanly. See `docs/internals/decisions/0169-services.md`.
#![forbid(unsafe_code)]

mod warnings;
mod workers;

pub use warnings::Warnings;
pub use workers::Workers;

use anyhow::Result;
use session::cluster::ClusterSpec;
use session::leader::{Leader, require_server_key};
use std::time::{Duration, Instant};

const TICK: Duration = Duration::from_millis(100);

pub trait Service {
    /// What the service remembers about a thread while it runs.
    type Run;

    /// The subject of the warning about a poll that has failed.
    const FAILURE: &str;
    /// Names the threads, and precedes the name of a run in its warnings.
    const NOUN: &str;
    /// The delay after a poll that has failed.
    const RETRY_DELAY: Duration;
    /// How long the work gets to end after [`Self::cancel`]. Another host continues the rest.
    const STOP_TIMEOUT: Duration;
    /// Whether the end of a run brings the next poll forward.
    const POLLS_AFTER_RUN: bool;

    /// Starts the work that is due, and returns the delay before the next poll.
    fn poll(&mut self, leader: &mut Leader, workers: &mut Workers<Self::Run>) -> Result<Duration>;

    /// Tells all work to end.
    fn cancel(&mut self);

    /// Follows each attempt to poll, also one that has not reached [`Self::poll`].
    fn on_polled(&mut self, _has_succeeded: bool) {}

    /// Whether a stop has to wait for work that is not in [`Workers`].
    fn has_other_work(&self) -> bool {
        false
    }
}

/// Runs a service until `should_stop`. It waits for the cluster, and for a server key, as long as that takes.
pub fn run<S: Service>(at: &ClusterSpec, mut service: S, should_stop: impl Fn() -> bool) {
    let warnings = Warnings::default();
    let mut workers = Workers::new(S::NOUN);
    let mut leader = None;
    let mut next_poll = Instant::now();
    while !should_stop() {
        let has_run_ended = workers.reap();
        if has_run_ended && S::POLLS_AFTER_RUN || Instant::now() >= next_poll {
            let result = with_leader(at, &mut leader, |leader| service.poll(leader, &mut workers));
            service.on_polled(result.is_ok());
            next_poll = Instant::now() + warnings.report(S::FAILURE, result).unwrap_or(S::RETRY_DELAY);
        }
        std::thread::sleep(TICK);
    }
    workers.begin_stop();
    service.cancel();
    let deadline = Instant::now() + S::STOP_TIMEOUT;
    workers.reap();
    while (workers.count() > 0 || service.has_other_work()) && Instant::now() < deadline {
        std::thread::sleep(TICK);
        workers.reap();
    }
}

/// After a failure, the next call searches for the cluster again, because its addresses may have changed.
fn with_leader<T>(
    at: &ClusterSpec,
    kept: &mut Option<Leader>,
    work: impl FnOnce(&mut Leader) -> Result<T>,
) -> Result<T> {
    require_server_key(at.name()?)?;
    let mut leader = kept.take().map_or_else(|| Leader::open(at), Ok)?;
    let result = work(&mut leader)?;
    *kept = Some(leader);
    Ok(result)
}

/// The loop for a task that has no threads, and can be killed at any time. `failure` is the subject of its warnings.
pub fn repeat(failure: &str, interval: Duration, retry_delay: Duration, mut step: impl FnMut() -> Result<()>) -> ! {
    let warnings = Warnings::default();
    loop {
        let has_succeeded = warnings.report(failure, step()).is_some();
        std::thread::sleep(if has_succeeded { interval } else { retry_delay });
    }
}
