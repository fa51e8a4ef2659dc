//! The HA commands that work on a configuration file: `pstorage ha simulate`, `explain`, `what-if` and `verify`, and
//! `crm_verify`.
//!
//! They write through a [`Console`], which the program provides.
#![forbid(unsafe_code)]

mod columns;
mod explain;
mod files;
mod scenario;
mod simulate;
mod verify;
mod what_if;

pub use verify::{CrmVerify, EXIT_INVALID, EXIT_USAGE};

/// Where the commands' output goes. Lines quote the user's files, so an implementation must escape control characters.
pub trait Console {
    /// Writes a line to standard output.
    fn print(&mut self, line: &str);

    /// Writes a line to standard error.
    fn warn(&mut self, line: &str);

    /// Reports the progress of a long computation. The last call has `done == total`.
    fn progress(&mut self, done: u64, total: u64);

    /// Whether standard output has lost its reader, so that further work is pointless.
    fn is_closed(&self) -> bool;
}

/// Check a high-availability configuration, and work out what it does when something fails.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Ha {
    #[command(subcommand)]
    command: Command,
}

const EXAMPLES: &str = "Examples:
  pstorage ha verify --cib cib.xml                        check the file
  pstorage ha simulate --cib cib.xml --node-fail node2    show the recovery from one failure
  pstorage ha explain --cib cib.xml web                   show why a resource runs where it does
  pstorage ha what-if --cib cib.xml                       try all single and double node failures

These commands read a configuration in the XML format of Pacemaker and Heartbeat (CIB). They need no cluster, and start or stop
nothing.";

#[derive(clap::Subcommand)]
enum Command {
    Simulate(simulate::Simulate),
    Explain(explain::Explain),
    WhatIf(what_if::WhatIf),
    Verify(verify::Verify),
}

impl Ha {
    /// Returns the exit code.
    pub fn run(&self, console: &mut dyn Console) -> anyhow::Result<u8> {
        match &self.command {
            Command::Simulate(command) => command.run(console).map(|()| 0),
            Command::Explain(command) => command.run(console).map(|()| 0),
            Command::WhatIf(command) => command.run(console).map(|()| 0),
            Command::Verify(command) => command.run(console),
        }
    }
}
