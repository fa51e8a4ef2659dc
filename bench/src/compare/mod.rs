//! pstorage beside the systems that people would take instead: on one machine, under the same loads, in turns, so that
//! whatever else the machine does meets all of them alike.
//!
//! A staircase: `interrupt` and `meter` know nothing of the others, `site` is where a system runs, `systems` has a file for each,
//! `rows` says what is compared, `blocks`, `library` and `names` are loads, `cell` measures one system under one load, `bars` judges,
//! `table`, `chart` and `profile` show what came out, and `publish` decides whether it may be shown to others. `transport` is
//! what the system `memory` runs.

mod blocks;
mod chart;
mod cpu_meter;
mod interrupt;
pub mod library;
mod machine;
mod measurement;
mod metadata_load;
mod options;
mod profile;
mod publish;
mod sandbox;
mod systems;
mod table;
mod targets;
pub mod transport;
mod workloads;

use anyhow::{Context, Result};
use machine::Machine;
use measurement::Cell;
pub use options::CompareFlags;
use options::Options;
use std::time::Instant;
use systems::System;
use testkit::work_dir::Stage;

/// Everything that was measured, and on what.
struct Outcome {
    machine: Machine,
    /// A line for each system: name, version, how it keeps files.
    systems: Vec<String>,
    cells: Vec<Cell>,
}

/// Measures, prints the table, and writes it if it may be shown to others.
pub fn run(flags: CompareFlags) -> Result<()> {
    let options = Options::new(flags)?;
    interrupt::watch()?;
    let stage = Stage::set(&options.story)?;
    let measured = measure(&stage, &options);
    // Copies of everything on all systems are too much to leave behind, whatever happened.
    let cleared = stage.clear();
    let outcome = measured.map_err(interrupt::or_this)?;
    cleared?;
    if options.profile.is_some() {
        // Sampling takes its share of the processors.
        return Ok(());
    }
    publish::publish(&outcome, &options)
}

fn measure(stage: &Stage, options: &Options) -> Result<Outcome> {
    let (mut rows, begun) = (options.rows(), Instant::now());
    let mut all = systems::start(stage, options, &rows)?;
    let mut cells = Vec::new();
    for round in 0..options.rounds_when_close() {
        if round == options.rounds() {
            let verdicts = targets::judge(&cells);
            rows.retain(|row| verdicts.iter().any(|v| v.row.name == row.name && v.is_close()));
        }
        for row in &rows {
            let every: Vec<_> = all.iter().flat_map(|s| s.processes()).collect();
            let mut turns: Vec<&mut Box<dyn System>> =
                all.iter_mut().filter(|s| options.takes_part(s.name(), row)).collect();
            turns.retain(|s| round < options.rounds() || targets::depend_on(row, s.name()));
            if round % 2 == 1 {
                turns.reverse();
            }
            for system in turns {
                interrupt::check()?;
                let cell = measurement::measure(system.as_mut(), &every, row, round, options, stage.dir())
                    .with_context(|| format!("{} on {}", row.name, system.name()))?;
                println!("{cell}");
                cells.push(cell);
            }
        }
    }
    let systems = all.iter().map(|s| s.about()).collect::<Result<_>>()?;
    Ok(Outcome { machine: Machine::look(options, begun.elapsed())?, systems, cells })
}
