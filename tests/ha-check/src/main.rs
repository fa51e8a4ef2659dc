//! `cargo xtask ha-check`: compares the HA planner with Pacemaker's scheduler.
#![forbid(unsafe_code)]

mod conformance;

use clap::Parser;
use std::process::ExitCode;

/// Compares the HA planner with Pacemaker's scheduler.
#[derive(Parser)]
#[command(name = "cargo xtask ha-check", bin_name = "cargo xtask ha-check")]
enum Command {
    /// Plan a directory of CIB files under Pacemaker's rules and compare the results with expected ones
    Cases(conformance::Options),
}

fn main() -> ExitCode {
    let passed = match Command::parse() {
        Command::Cases(options) => conformance::run(&options),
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
