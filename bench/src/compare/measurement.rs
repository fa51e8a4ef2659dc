//! One system under one load, once.

use super::blocks::Extent;
use super::cpu_meter::{self, Meter};
use super::options::Options;
use super::profile::Recording;
use super::systems::{Copies, System};
use super::workloads::{Load, Row};
use anyhow::{Result, bail};
use nix::unistd::Pid;
use serde_json::{Value, json};
use std::fmt;
use std::path::Path;
use std::time::Duration;
use testkit::process::wait_until;

/// How often a load is put on a system that loses copies under it.
const TRIES: u32 = 3;
/// Copies are back within this time; a server whose disk was slow gets none for five minutes.
const RECOVERY_MAX: Duration = Duration::from_secs(420);

/// What a load has got done. Times that its program does not tell are NaN.
#[derive(Clone, Copy, Debug, Default)]
pub struct Done {
    /// Operations.
    pub count: u64,
    /// Operations per second.
    pub per_s: f64,
    /// Microseconds that half of them took at most.
    pub p50_us: f64,
    /// Microseconds that all but one in a hundred took at most.
    pub p99_us: f64,
    /// Microseconds of the longest.
    pub max_us: f64,
}

impl Done {
    /// Of operations that took so many microseconds each, and so long together.
    pub fn of(mut times: Vec<f64>, took: Duration) -> Done {
        times.sort_by(f64::total_cmp);
        let at =
            |part: f64| times.get((times.len().saturating_sub(1) as f64 * part) as usize).copied().unwrap_or(f64::NAN);
        let per_s = times.len() as f64 / took.as_secs_f64();
        Done { count: times.len() as u64, per_s, p50_us: at(0.5), p99_us: at(0.99), max_us: at(1.0) }
    }
}

/// A measurement.
#[derive(Clone, Debug)]
pub struct Cell {
    /// Name of the row.
    pub row: &'static str,
    /// Name of the system.
    pub system: &'static str,
    /// How it was set up.
    pub mode: String,
    /// From 0.
    pub round: u64,
    /// What was done.
    pub done: Done,
    /// Processor time for each operation, microseconds: servers, mount and load.
    pub cpu_us: f64,
    /// Processors that others kept busy meanwhile.
    pub others: f64,
    /// Processors that the machine's host took away.
    pub stolen: f64,
    /// Processors of the systems that waited for their turn.
    pub resting: f64,
}

/// Measures. `every`: processes of all systems; `scratch` is a folder outside of the system.
pub fn measure(
    s: &mut dyn System,
    every: &[Pid],
    row: &Row,
    round: u64,
    options: &Options,
    scratch: &Path,
) -> Result<Cell> {
    s.suit(row)?;
    with_all_copies(s, System::copies, |s| once(s, every, row, round, options, scratch))
}

/// A system that goes on without a server has less to write, so what it does meanwhile does not count.
fn with_all_copies<S: ?Sized, T>(
    s: &mut S,
    copies: impl Fn(&mut S) -> Result<Copies>,
    mut measure: impl FnMut(&mut S) -> Result<T>,
) -> Result<T> {
    for _ in 0..TRIES {
        let mut before = Ok(Copies::default());
        wait_until("all copies", RECOVERY_MAX, || {
            before = copies(s);
            !before.as_ref().is_ok_and(|c| c.lacking > 0)
        })?;
        let (before, measured) = (before?, measure(s)?);
        if copies(s)? == before {
            return Ok(measured);
        }
        println!("a copy was lacking meanwhile, so this does not count");
    }
    bail!("copies were lost in each of {TRIES} tries: does the disk stand still for seconds?")
}

fn once(s: &mut dyn System, every: &[Pid], row: &Row, round: u64, options: &Options, scratch: &Path) -> Result<Cell> {
    let folder = s.folder();
    let extent = Extent { mib: options.mib(), seconds: options.seconds(), seed: round + 1 };
    match &row.load {
        Load::Blocks(_) => s.fill(&extent, scratch)?,
        Load::Names(n) => n.prepare(&folder)?,
    }
    // What one system has left in the page cache is not to be written out in the time of the next one.
    nix::unistd::sync();
    cpu_meter::rest()?;
    let recording = options.profile.as_ref().map(|_| Recording::begin(scratch)).transpose()?;
    let meter = Meter::start(s.processes(), every)?;
    let done = match &row.load {
        Load::Blocks(b) => s.load(b, &extent, scratch)?,
        Load::Names(n) => n.run(&folder)?,
    };
    if let Some((recording, name)) = recording.zip(options.profile.as_ref()) {
        let to = options.out.join(format!("profiles/{}-{name}.svg", row.name));
        recording.draw(&format!("{}, {name}: {:.0}/s", row.title, done.per_s), &to)?;
    }
    // What a system puts off until later costs as much.
    cpu_meter::rest()?;
    let spent = meter.stop()?;
    let cpu_us = spent.both * 1e6 / done.count.max(1) as f64;
    Ok(Cell {
        row: row.name,
        system: s.name(),
        mode: s.mode(),
        round,
        done,
        cpu_us,
        others: spent.others,
        stolen: spent.stolen,
        resting: spent.resting,
    })
}

impl Cell {
    /// A line of the raw figures.
    pub fn json(&self) -> Value {
        let d = &self.done;
        json!({
            "row": self.row, "system": self.system, "mode": self.mode, "round": self.round, "count": d.count, "per_s": d.per_s,
            "p50_us": d.p50_us, "p99_us": d.p99_us, "max_us": d.max_us, "cpu_us": self.cpu_us, "others": self.others,
            "stolen": self.stolen, "resting": self.resting,
        })
    }
}
impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (d, round) = (&self.done, self.round + 1);
        write!(f, "round {round}  {:14} {:9} {:9.0}/s  p50 {:8.0} us  ", self.row, self.system, d.per_s, d.p50_us)?;
        write!(
            f,
            "p99 {:8.0} us  cpu {:6.0} us  stolen {:.2}  others {:.2}",
            d.p99_us, self.cpu_us, self.stolen, self.others
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Which try counts for a system that says this, one after the other: (lacking, fetched).
    fn counted(said: &[(u64, u64)]) -> Result<u32> {
        let (mut said, mut tries) = (said.iter(), 0);
        let next = |said: &mut std::slice::Iter<'_, _>| {
            let &(lacking, fetched) = said.next().expect("it is asked once too often");
            Ok(Copies { lacking, fetched })
        };
        with_all_copies(&mut said, next, |_| {
            tries += 1;
            Ok(tries)
        })
    }

    #[test]
    fn only_what_was_done_with_all_copies_counts() {
        assert_eq!(counted(&[(1, 0), (0, 5), (0, 5)]).unwrap(), 1, "it waits for what was lost before");
        assert_eq!(counted(&[(0, 0), (1, 0), (0, 5), (0, 5)]).unwrap(), 2, "one is lacking afterwards");
        assert_eq!(counted(&[(0, 0), (0, 5), (0, 5), (0, 5)]).unwrap(), 2, "one was lost, and is back already");
        assert!(counted(&[(0, 0), (0, 1), (0, 1), (0, 2), (0, 2), (0, 3)]).is_err());
    }
}
