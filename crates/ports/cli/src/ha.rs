//! Runs the `ha` commands and `crm_verify` with this program's output rules.

use crate::{escape, exit, output};
use clap::Parser;
use ha_cli::{Console, CrmVerify, Ha};
use indicatif::{ProgressBar, ProgressStyle};
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// The program name under which the binary acts as Pacemaker's tool.
pub const CRM_VERIFY: &str = "crm_verify";
/// Work that ends sooner shows no progress.
const PROGRESS_DELAY: Duration = Duration::from_millis(500);
/// Time between progress lines when standard error is not a terminal.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

struct Terminal {
    bar: Option<ProgressBar>,
    next_progress: Instant,
}

impl Terminal {
    fn new() -> Terminal {
        Terminal { bar: None, next_progress: Instant::now() + PROGRESS_DELAY }
    }
}

impl Console for Terminal {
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
                eprintln!("tried {done} of {total} failures");
                self.next_progress = Instant::now() + PROGRESS_INTERVAL;
            }
        }
    }

    fn is_closed(&self) -> bool {
        output::is_closed()
    }
}

pub fn ha(command: &Ha) -> anyhow::Result<ExitCode> {
    command.run(&mut Terminal::new()).map(ExitCode::from)
}

pub fn crm_verify() -> ExitCode {
    match CrmVerify::try_parse() {
        Ok(command) => ExitCode::from(command.run(&mut Terminal::new())),
        Err(error) => {
            // The message quotes arguments, so parse again with escaped arguments to get a safe one.
            let escaped = CrmVerify::try_parse_from(std::env::args_os().map(|a| escape::bytes(a.as_encoded_bytes())));
            let error = escaped.err().unwrap_or(error);
            let code = exit::usage(&error, false);
            if error.use_stderr() { ExitCode::from(ha_cli::EXIT_USAGE) } else { code }
        }
    }
}
