//! Compares pstorage with other storage systems on one machine. The systems run the same workloads in interleaved
//! rounds, so background noise affects all of them equally.
//!
//! `workloads` defines what is compared. `blocks`, `library`, `protocols`, `metadata_load`, `pgbench` and `everyday`
//! generate the load, the last two from shared `fixtures`.
//! `systems` starts each system in a `sandbox`, and `measurement` measures it. `targets` evaluates the results, `table`,
//! `chart` and `profile` present them, and `publish` writes them unless the machine was busy. `transport` implements the
//! reference system `memory`. `snapshots`, `native_snapshots`, `guest_disks` and `erasure_coding` are benchmarks of their own,
//! which share the Ceph cluster.

pub mod backups;
mod blocks;
mod chart;
mod cpu_meter;
pub mod erasure_coding;
mod everyday;
mod fixtures;
pub mod guest_disks;
mod interrupt;
pub mod library;
mod machine;
mod measurement;
mod metadata_load;
pub mod native_snapshots;
mod options;
mod pgbench;
mod profile;
pub mod protocols;
mod publish;
mod sandbox;
pub mod snapshots;
mod source_tree;
mod systems;
mod table;
mod targets;
mod threads;
pub mod transport;
mod workloads;

pub use systems::packages;

use anyhow::{Context, Result};
use fixtures::Fixtures;
use machine::Machine;
use measurement::Measurement;
pub use options::CompareFlags;
use options::Options;
use std::time::Instant;
use systems::System;
use testkit::work_dir::WorkDir;

/// All measurements of a run, and the machine they were made on.
struct Results {
    machine: Machine,
    /// One line per system with its name, version and configuration.
    systems: Vec<String>,
    /// The systems that could not be measured, each with the reason.
    skipped: Vec<(&'static str, String)>,
    measurements: Vec<Measurement>,
}

/// Runs the comparison, prints the report and writes it if the results are valid.
pub fn run(flags: CompareFlags) -> Result<()> {
    let options = Options::new(flags)?;
    interrupt::install_handlers()?;
    let work_dir = WorkDir::create(&options.common)?;
    let measured = measure(&work_dir, &options);
    // Remove the data even after a failure, because the replicas of all systems use too much space to keep.
    let cleared = work_dir.remove();
    let outcome = measured.map_err(interrupt::prefer_interruption)?;
    cleared?;
    if options.profile.is_some() {
        // Profiling uses CPU time, so these results are not reported.
        return Ok(());
    }
    publish::publish(&outcome, &options)
}

fn measure(work_dir: &WorkDir, options: &Options) -> Result<Results> {
    let (mut rows, started) = (options.workloads(), Instant::now());
    let systems::Started { mut all, skipped } = systems::start(work_dir, options, &rows)?;
    let fixtures = Fixtures::create(work_dir.dir(), options, &rows)?;
    let mut measurements = Vec::new();
    for round in 0..options.rounds_when_close() {
        if round == options.rounds() {
            let verdicts = targets::evaluate(&measurements);
            let close: Vec<_> = verdicts.iter().filter(|v| v.is_close()).map(|v| v.workload).collect();
            rows.retain(|workload| close.iter().any(|c| c.name == workload.name || c.is_compared_with(workload)));
        }
        for workload in &rows {
            let every: Vec<_> = all.iter().flat_map(|s| s.processes()).collect();
            let mut turns: Vec<&mut Box<dyn System>> =
                all.iter_mut().filter(|s| options.is_measured(s.name(), workload) && s.can_run(workload)).collect();
            turns.retain(|s| round < options.rounds() || targets::needs_system(workload, s.name()));
            if round % 2 == 1 {
                turns.reverse();
            }
            for system in turns {
                interrupt::check()?;
                let measurement = measurement::measure(system.as_mut(), &every, workload, round, options, &fixtures)
                    .with_context(|| format!("failed to measure {} on {}", workload.name, system.name()))?;
                println!("{measurement}");
                measurements.push(measurement);
            }
        }
    }
    let mut systems: Vec<_> = all.iter().map(|s| s.describe()).collect::<Result<_>>()?;
    systems.extend(fixtures.describe()?);
    Ok(Results { machine: Machine::describe(options, started.elapsed())?, systems, skipped, measurements })
}
