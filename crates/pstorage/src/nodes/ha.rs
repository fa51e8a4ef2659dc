//! Runs the `ha` commands and Pacemaker's tools with this program's output rules.

pub mod manager;

use crate::defaults;
use anyhow::Result;
use clap::{CommandFactory, Parser};
use ha_cli::{Console, CrmTool, CrmVerify, Ha, Removal};
use indicatif::{ProgressBar, ProgressStyle};
use operations::destructive;
use session::cluster::ClusterSpec;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use terminal::{escape, exit, output};
use types::plural;

/// The program name under which the binary acts as Pacemaker's tool.
pub const CRM_VERIFY: &str = "crm_verify";
/// Work that ends sooner shows no progress.
const PROGRESS_DELAY: Duration = Duration::from_millis(500);
/// Time between progress lines when standard error is not a terminal.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

struct Terminal {
    at: ClusterSpec,
    bar: Option<ProgressBar>,
    next_progress: Instant,
}

impl Terminal {
    fn new(at: ClusterSpec) -> Terminal {
        Terminal { at, bar: None, next_progress: Instant::now() + PROGRESS_DELAY }
    }
}

impl Console for Terminal {
    fn cluster(&self) -> Result<ClusterSpec> {
        Ok(self.at.clone())
    }

    fn print(&mut self, line: &str) {
        println!("{line}");
    }

    fn warn(&mut self, line: &str) {
        eprintln!("{line}");
    }

    fn progress(&mut self, done: u64, total: u64) {
        if done == total {
            self.bar.take().inspect(|bar| bar.finish_and_clear());
        } else if Instant::now() >= self.next_progress {
            let bar = self.bar.get_or_insert_with(|| {
                let style = ProgressStyle::with_template("trying failures {wide_bar} {pos}/{len} {eta} left");
                ProgressBar::new(total).with_style(style.expect("the progress bar template is valid"))
            });
            bar.set_position(done);
            if bar.is_hidden() {
                eprintln!("tried {done} of {}", plural::count(total, "failure"));
                self.next_progress = Instant::now() + PROGRESS_INTERVAL;
            }
        }
    }

    fn is_closed(&self) -> bool {
        output::is_closed()
    }
}

pub fn ha(at: &ClusterSpec, command: &Ha) -> Result<ExitCode> {
    let run = || command.run(&mut Terminal::new(at.clone())).map(ExitCode::from);
    match command.removal() {
        Some(Removal { resource, is_confirmed }) => {
            destructive::ha::resource_removal(resource).run(&crate::observer::cluster(at), is_confirmed, |_| run())
        }
        None => run(),
    }
}

/// Acts as the Pacemaker tool of this name, if there is one.
pub fn crm_tool(name: &str) -> Option<Result<ExitCode>> {
    if name == "pstorage" {
        return None;
    } else if name == CRM_VERIFY {
        return Some(run_tool(|tool: CrmVerify, console| Ok(tool.run(console))));
    }
    CrmTool::command().find_subcommand(name).map(|_| run_tool(CrmTool::run))
}

fn run_tool<T: Parser>(run: fn(T, &mut dyn Console) -> Result<u8>) -> Result<ExitCode> {
    match T::try_parse() {
        Ok(tool) => {
            let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
            let at = ClusterSpec {
                name: variable("PSTORAGE_NAME"),
                bootstrap: Vec::new(),
                methods: defaults::discovery_methods(),
                node: variable("PSTORAGE_NODE"),
                default_name: defaults::cluster,
            };
            run(tool, &mut Terminal::new(at)).map(ExitCode::from)
        }
        Err(error) => {
            // The message quotes arguments, so parse again with escaped arguments to get a safe one.
            let escaped = T::try_parse_from(std::env::args_os().map(|a| escape::bytes(a.as_encoded_bytes())));
            let error = escaped.err().unwrap_or(error);
            let code = exit::usage(&error, false);
            Ok(if error.use_stderr() { ExitCode::from(ha_cli::EXIT_USAGE) } else { code })
        }
    }
}
