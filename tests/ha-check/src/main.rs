//! `cargo xtask ha-check`: compares the HA planner with Pacemaker's scheduler.
#![forbid(unsafe_code)]

mod bench;
mod command;
mod conformance;
mod differential;
mod failover;
#[allow(dead_code, reason = "other tests use the rest")]
#[path = "../../testkit/src/figure.rs"]
mod figure;
mod pacemaker;
#[cfg(test)]
mod properties;
mod random;
#[allow(dead_code, reason = "other tests use the rest")]
#[path = "../../testkit/src/statistics.rs"]
mod statistics;

use clap::Parser;
use std::process::ExitCode;

/// Compares the HA planner with Pacemaker's scheduler.
#[derive(Parser)]
#[command(name = "cargo xtask ha-check", bin_name = "cargo xtask ha-check")]
enum Command {
    /// Plan a directory of CIB files under Pacemaker's rules and compare the results with expected ones
    Cases(conformance::Options),
    Differential(differential::Differential),
    Failover(failover::Failover),
    Bench(bench::Bench),
}

fn main() -> ExitCode {
    let passed = match Command::parse() {
        Command::Cases(options) => conformance::run(&options),
        Command::Differential(command) => command.run(),
        Command::Failover(command) => command.run(),
        Command::Bench(command) => command.run().map(|()| true),
    };
    match passed {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::from(2)
        }
    }
}
