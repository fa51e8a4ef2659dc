//! The `testkit` binary: the fixtures' helper commands, for manual use and for this package's integration tests.
#![forbid(unsafe_code)]

use clap::Parser;
use std::process::ExitCode;
use testkit::cli::{Tool, exit_code};

/// Helper commands of the test fixtures.
#[derive(Parser)]
#[command(name = "testkit", args_override_self = true)]
struct Cli {
    #[command(subcommand)]
    tool: Tool,
}

fn main() -> ExitCode {
    exit_code(Cli::parse().tool.run())
}
