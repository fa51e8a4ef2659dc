//! The commands that manage hosts, their disks and their keys. Each module parses one command and prints its result.
#![forbid(unsafe_code)]
// Help texts put optional parts in brackets, which rustdoc would mistake for links.
#![allow(rustdoc::broken_intra_doc_links)]

#[macro_use]
extern crate terminal;

mod context;
mod disk;
mod dissolve;
mod host;
mod key;
mod memory;
mod progress;
mod setup;
mod site;
mod token;

use std::process::ExitCode;

pub use context::Context;
pub use progress::show_progress;
pub use token::{Lifetime, parse_lifetime};

/// The program lists these among its own commands.
#[derive(clap::Subcommand)]
#[command(defer = true)]
pub enum Command {
    Init(setup::Init),
    Join(setup::Join),
    Dissolve(dissolve::Dissolve),
    Host(host::Host),
    HostManager(host::HostManager),
    Site(site::Site),
    Disk(disk::Disk),
    Token(token::Token),
    Key(key::Key),
}

impl Command {
    pub fn run(&self, context: &Context<'_>) -> anyhow::Result<ExitCode> {
        let result = match self {
            Command::Init(command) => command.run(context),
            Command::Join(command) => command.run(context),
            Command::Dissolve(command) => command.run(context),
            Command::Host(command) => return command.run(context),
            Command::HostManager(command) => command.run(context),
            Command::Site(command) => command.run(context),
            Command::Disk(command) => command.run(context),
            Command::Token(command) => command.run(context),
            Command::Key(command) => command.run(context),
        };
        result.map(|()| ExitCode::SUCCESS)
    }
}
