//! Mixes backups, schedules, pruning and restores with the commands of stock restic, killed processes, jumps of the clock and a
//! faulty store. `checker` states what must hold after each step.
//!
//! A seed fixes the data and the steps. The names of objects, and the instant at which restic is killed, still vary.

#[allow(dead_code, reason = "other tests use the rest")]
#[path = "../../../backup-repository/tests/backups/disk.rs"]
mod disk;
#[allow(dead_code, reason = "other tests use the rest")]
#[path = "../../../../../tests/testkit/src/prerequisite.rs"]
mod prerequisite;
#[allow(dead_code, reason = "other tests use the rest")]
#[path = "../../../backup-repository/tests/backups/restic/program.rs"]
mod program;
#[path = "../../../backup-repository/tests/backups/restic/scripts.rs"]
mod scripts;
#[path = "../../../../../tests/testkit/src/seeds.rs"]
mod selected_seeds;

mod checker;
mod commands;
mod process;
mod world;

use program::Restic;
use std::ops::Range;
use std::path::Path;
use std::sync::Mutex;
use world::{Tally, World};

const STEPS: usize = 60;
/// restic sleeps for most of its time.
const THREADS: usize = 6;

#[test]
fn every_successful_backup_restores_equal_or_is_reported_as_damaged() {
    if let Some(program) = Restic::installed() {
        run_seeds(program, 0..6);
    }
}

#[test]
#[ignore = "soak test"]
fn many_seeds() {
    for program in Restic::installed().into_iter().chain([Restic::recent()]) {
        run_seeds(program, selected_seeds::selected_or(6..300));
    }
}

fn run_seeds(program: &Path, seeds: Range<u64>) {
    let (seeds, tally) = (Mutex::new(seeds), Mutex::new(Tally::new()));
    let next_seed = || seeds.lock().unwrap().next();
    let run_seed = |seed| {
        let world = World::new(program, seed);
        for _ in 0..STEPS {
            world.step();
            checker::check(&world);
        }
        checker::recover(&world);
        for (outcome, count) in &world.state().tally {
            *tally.lock().unwrap().entry(*outcome).or_default() += count;
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| std::iter::from_fn(next_seed).for_each(run_seed));
        }
    });
    let tally = tally.into_inner().unwrap();
    println!("{}: {tally:?}", program.display());
    for outcome in [("backup", "succeeded"), ("backup", "expired"), ("check", "equal")] {
        assert!(tally.contains_key(&outcome), "no step had the outcome {outcome:?}");
    }
}
