//! The `pstorage ha` commands, and Pacemaker's command-line tools.
//!
//! They write through a [`Console`], which the program provides.
#![forbid(unsafe_code)]

mod add;
mod add_vm;
mod columns;
mod crm;
mod domain;
mod explain;
mod files;
mod manage;
mod scenario;
mod simulate;
mod status;
mod validation;
mod verify;
mod what_if;

pub use crm::CrmTool;
pub use ha_control::new_service::parse_address;
pub use ha_control::present;
pub use ha_control::store::parse;
pub use verify::{CrmVerify, EXIT_INVALID, EXIT_USAGE};

use ha_control::store::Store;
use ha_control::{bans, edits};

/// Where the commands' output goes. Lines quote the user's files, so an implementation must escape control characters.
pub trait Console {
    /// The cluster that the commands act on.
    fn cluster(&self) -> anyhow::Result<session::cluster::ClusterSpec> {
        anyhow::bail!("no cluster specified")
    }

    /// Writes a line to standard output.
    fn print(&mut self, line: &str);

    /// Writes a line to standard error.
    fn warn(&mut self, line: &str);

    /// Reports the progress of a long computation. The last call has `done == total`.
    fn progress(&mut self, done: u64, total: u64);

    /// Whether standard output has lost its reader, so that further work is pointless.
    fn is_closed(&self) -> bool;
}

impl dyn Console + '_ {
    fn store(&self) -> anyhow::Result<Store> {
        Store::open(&self.cluster()?)
    }

    fn configured_store(&self) -> anyhow::Result<Store> {
        Store::open_configured(&self.cluster()?)
    }
}

/// Keep services running when nodes fail, and work out what a failure would do.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Ha {
    #[command(subcommand)]
    command: Command,
}

const EXAMPLES: &str = "Examples:
  pstorage ha add web --vip 10.0.0.50/24 -- ./server      keep a command and its address on one node
  pstorage ha add-vm vm1.xml                              keep a libvirt guest running
  pstorage ha status                                      show what runs where
  pstorage ha import cib.xml                              run a configuration of Pacemaker or Heartbeat
  pstorage ha verify --cib cib.xml                        check the file
  pstorage ha simulate --cib cib.xml --node-fail node2    show the recovery from one failure
  pstorage ha explain --cib cib.xml web                   show why a resource runs where it does
  pstorage ha what-if --cib cib.xml                       try all single and double node failures

With --cib, the commands read a file in the XML format of Pacemaker and Heartbeat (CIB), and need no cluster. Changes need a
server key, or in a cluster without a password root on the host of a metadata server.";

#[derive(clap::Subcommand)]
enum Command {
    Add(add::Add),
    AddVm(add_vm::AddVm),
    Status(status::ShowStatus),
    /// Let a resource run.
    #[command(after_help = "Example:\n  pstorage ha start web")]
    Start(manage::Target),
    /// Stop a resource, and keep it stopped.
    #[command(after_help = "Example:\n  pstorage ha stop web")]
    Stop(manage::Target),
    /// Stop a resource, and delete it with its constraints. Its volumes are kept.
    #[command(after_help = "Example:\n  pstorage ha remove web")]
    Remove {
        #[command(flatten)]
        target: manage::Target,
        /// Do not ask for confirmation, and do not warn in a script.
        #[arg(short, long)]
        yes: bool,
    },
    Restart(manage::Restart),
    Move(manage::Move),
    Cleanup(manage::Cleanup),
    Node(manage::SetNode),
    History(status::History),
    Import(manage::Import),
    /// Print the configuration as CIB XML.
    #[command(after_help = "Example:\n  pstorage ha export > cib.xml")]
    Export,
    Simulate(simulate::Simulate),
    Explain(explain::Explain),
    WhatIf(what_if::WhatIf),
    Verify(verify::Verify),
}

/// The arguments of `ha remove`, which the program guards like its other destructive commands.
pub struct Removal<'a> {
    pub resource: &'a str,
    pub is_confirmed: bool,
}

impl Ha {
    pub fn removal(&self) -> Option<Removal<'_>> {
        match &self.command {
            Command::Remove { target, yes } => Some(Removal { resource: &target.name, is_confirmed: *yes }),
            _ => None,
        }
    }

    /// Returns the exit code.
    pub fn run(&self, console: &mut dyn Console) -> anyhow::Result<u8> {
        match &self.command {
            Command::Add(command) => command.run(console),
            Command::AddVm(command) => command.run(console),
            Command::Status(command) => command.run(console),
            Command::Start(target) => target.set_running(console, true),
            Command::Stop(target) => target.set_running(console, false),
            Command::Remove { target, .. } => target.remove(console),
            Command::Restart(command) => command.run(console),
            Command::Move(command) => command.run(console),
            Command::Cleanup(command) => command.run(console),
            Command::Node(command) => command.run(console),
            Command::History(command) => command.run(console),
            Command::Import(command) => command.run(console),
            Command::Export => manage::export(console),
            Command::Simulate(command) => command.run(console),
            Command::Explain(command) => command.run(console),
            Command::WhatIf(command) => command.run(console),
            Command::Verify(command) => return command.run(console),
        }
        .map(|()| 0)
    }
}
