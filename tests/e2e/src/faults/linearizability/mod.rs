//! Checks that blocks accessed concurrently from three hosts behave as linearizable registers while hosts and servers
//! fail.
//!
//! Each of three client hosts runs three workers, two of them with O_DIRECT. The workers write unique stamps over whole
//! blocks of a few files, read blocks and call fsync. Most accesses go to files that all hosts contend for. Each host
//! also has one file that others rarely touch, so that it has dirty and cached pages when a fault hits. Three more
//! hosts each run a metadata server and a chunk server, with 3:2 replication.
//!
//! Hosts, chunk servers and leaders are killed, frozen and partitioned one at a time, about half of the time for longer
//! than the session timeout. At the end, all hosts read all blocks both buffered and with O_DIRECT. The operations on
//! each block must fit a single order (see `checker`), so no read is stale or torn and every fsynced write persists.
//! Power loss is covered by the `power-loss` test instead.
//!
//! `stamp` defines block contents, `record` the log format and `history` the combined logs and faults. `order`, `syncs`
//! and `checker` verify the history, and `report` formats the result. `worker` generates the load, `fixture` manages
//! the hosts and `faults` injects the failures.

mod checker;
#[cfg(test)]
mod checker_tests;
mod faults;
mod fixture;
mod history;
#[cfg(test)]
mod model_tests;
mod order;
mod record;
mod report;
mod stamp;
mod syncs;
pub mod worker;

use anyhow::{Result, bail};
use faults::FaultSchedule;
use fixture::Fixture;
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::work_dir::WorkDir;

const SECONDS: u64 = 600;
/// Maximum latency of an operation on a client host that is not itself the target of a fault.
const MAX_LATENCY: Duration = Duration::from_secs(30);

/// Runs the test and returns its result line. `--seconds` sets how long new faults are injected, `--only` selects the
/// fault kinds and `--options` sets the mount options.
pub fn run(a: &Arguments) -> Result<String> {
    let mut schedule = FaultSchedule::new(a)?;
    let work_dir = WorkDir::create(a)?;
    let mut fixture = Fixture::set_up(&work_dir, a)?;
    let started = Instant::now();
    let lasts = Duration::from_secs(a.seconds.unwrap_or(SECONDS));
    fixture.run_workers_for(3..=3)?;
    let mut outcome = Ok(());
    while outcome.is_ok() && started.elapsed() < lasts {
        let at = started.elapsed().as_secs();
        outcome = schedule.inject_next(&mut fixture).map(|line| println!("{at:>4} s  {line}"));
    }
    // Check the recorded history even if the run failed.
    let ended = outcome.and_then(|()| fixture.finish());
    let h = fixture.history()?;
    let v = checker::check_history(&h);
    let line = report::summary(&h, &v, syncs::Syncs::new(&h).losses());
    if !v.violations.is_empty() {
        print!("{}", report::violations(&h, &v));
    }
    if let Err(e) = ended {
        bail!("{e:#}; results so far: {line}");
    }
    let longest = report::slowest_op(&h, false).map_or(0, |o| o.end - o.start);
    if !v.violations.is_empty() || Duration::from_nanos(longest) > MAX_LATENCY {
        bail!("{line}; the latency limit is {} s", MAX_LATENCY.as_secs());
    }
    fixture.tear_down()?;
    work_dir.remove()?;
    Ok(line)
}
