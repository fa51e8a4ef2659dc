//! Measures every row on every side. The sides take turns within a row. Each round has new clusters, so no deletion or other
//! background work of one round reaches into the next.

use super::peers::VitastorStore;
use super::pstorage::Pstorage;
use super::rows::{ROWS, Row, Step, size_of_volume};
use super::store::{REPLICAS, Side, Store};
use super::{DEFAULT_MIB, DEPTH, in_new_directory};
use crate::compare::blocks::{self, RunParams};
use crate::compare::interrupt;
use crate::compare::measurement::LoadResult;
use crate::compare::systems::ceph::Ceph;
use anyhow::{Context, Result};
use std::collections::BTreeMap;
use std::path::Path;

/// The number of writes in a pass over a volume of [`DEFAULT_MIB`].
const WRITES: u64 = 60_000;
/// The time after which a pass on Ceph or Vitastor ends early.
pub const PEER_SECONDS: u64 = 10;

/// One row on one side in one round.
#[derive(Clone, Copy)]
pub struct Sample {
    pub writes: f64,
    pub per_s: f64,
    /// The KiB written per write and replica.
    pub kib: f64,
}

pub struct Results {
    /// The usual size of a volume.
    pub mib: u64,
    /// The sample of each round, by side and index in [`ROWS`].
    pub samples: BTreeMap<(Side, usize), Vec<Sample>>,
}

pub fn measure(sides: &[Side], mib: u64, rounds: u64, seed: u64, work_dir: &Path) -> Result<Results> {
    let mut results = Results { mib, samples: BTreeMap::new() };
    for round in 1..=rounds {
        let dir = work_dir.join(format!("round{round}"));
        // Every pass has its own seed, which is the same on all sides.
        let seed = seed.wrapping_mul(1_000_000).wrapping_add(round * 100);
        in_new_directory(&dir, || {
            let start = |side: &Side| {
                Runner::start(*side, mib, seed, &dir).with_context(|| format!("failed to start {}", side.name()))
            };
            let mut runners = sides.iter().map(start).collect::<Result<Vec<_>>>()?;
            if round % 2 == 0 {
                runners.reverse();
            }
            for (index, row) in ROWS.iter().enumerate() {
                for runner in &mut runners {
                    let what = format!("round {round}, {}, {}", runner.side.name(), row.title(mib));
                    let sample = runner.measure(row).with_context(|| what.clone())?;
                    println!("{what}: {:.0} writes/s, {:.1} KiB per write and replica", sample.per_s, sample.kib);
                    results.samples.entry((runner.side, index)).or_default().push(sample);
                }
            }
            Ok(())
        })?;
    }
    Ok(results)
}

/// Runs the rows of one round on one side.
struct Runner<'a> {
    side: Side,
    store: Box<dyn Store>,
    mib: u64,
    /// The seed of the latest pass.
    seed: u64,
    dir: &'a Path,
}

impl<'a> Runner<'a> {
    fn start(side: Side, mib: u64, seed: u64, dir: &'a Path) -> Result<Runner<'a>> {
        let store: Box<dyn Store> = match side {
            Side::Pstorage => Box::new(Pstorage::start(&dir.join(side.name()), "flush")?),
            Side::PstorageSync => Box::new(Pstorage::start(&dir.join(side.name()), "sync")?),
            Side::Ceph => Box::new(Ceph::start_empty(dir)?),
            Side::Vitastor => Box::new(VitastorStore::start(dir, mib)?),
        };
        Ok(Runner { side, store, mib, seed, dir })
    }

    fn measure(&mut self, row: &Row) -> Result<Sample> {
        row.steps.iter().try_for_each(|step| self.prepare(*step))?;
        let before = self.store.settle()?;
        let load = self.write(row.volume)?;
        let written = self.store.drain(row.volume)?.checked_sub(before).context("the count of written bytes fell")?;
        let writes = load.count as f64;
        Ok(Sample { writes, per_s: load.per_s, kib: written as f64 / 1024.0 / writes / REPLICAS as f64 })
    }

    fn prepare(&mut self, step: Step) -> Result<()> {
        interrupt::check()?;
        match step {
            Step::Retire => self.store.retire_volumes(),
            Step::Create(volume) => self.store.create(volume, size_of_volume(volume, self.mib)),
            Step::Fill(volume) => self.fill(volume, self.mib),
            Step::FillHalf(volume) => self.fill(volume, self.mib / 2),
            Step::Write(volume) => {
                self.store.settle()?;
                self.write(volume)?;
                self.store.drain(volume).map(drop)
            }
            Step::Snapshot(volume) => self.store.snapshot(volume),
            Step::Clone { from, to } => self.store.clone_snapshot(from, to, self.mib),
        }
    }

    fn fill(&mut self, volume: &str, mib: u64) -> Result<()> {
        self.store.settle()?;
        blocks::fill(&self.store.access(volume), &RunParams { mib, seconds: 0, seed: self.seed }, self.dir)?;
        self.store.drain(volume).map(drop)
    }

    /// Runs one pass of the load.
    fn write(&mut self, volume: &str) -> Result<LoadResult> {
        self.seed = self.seed.wrapping_add(1);
        let (mib, mut count) = (size_of_volume(volume, self.mib), WRITES * self.mib / DEFAULT_MIB);
        if mib > self.mib {
            count = count.min(self.store.max_writes());
        }
        let seconds = if matches!(self.side, Side::Ceph | Side::Vitastor) { PEER_SECONDS } else { 0 };
        let run = RunParams { mib, seconds, seed: self.seed };
        let load = blocks::write_blocks(&self.store.access(volume), &run, count.try_into()?, DEPTH, self.dir)?;
        interrupt::check().map(|()| load)
    }
}
