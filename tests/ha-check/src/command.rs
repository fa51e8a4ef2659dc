//! Runs a `pstorage ha` command in this process.

use anyhow::Result;
use clap::Parser;

#[derive(Parser)]
struct Arguments {
    #[command(flatten)]
    ha: ha_cli::Ha,
}

pub struct Output {
    pub code: u8,
    pub stdout: String,
}

impl ha_cli::Console for Output {
    fn print(&mut self, line: &str) {
        self.stdout.extend([line, "\n"]);
    }

    fn warn(&mut self, _line: &str) {}

    fn progress(&mut self, _done: u64, _total: u64) {}

    fn is_closed(&self) -> bool {
        false
    }
}

pub fn run(arguments: &[&str]) -> Result<Output> {
    let mut output = Output { code: 0, stdout: String::new() };
    output.code = Arguments::try_parse_from(["ha"].iter().chain(arguments))?.ha.run(&mut output)?;
    Ok(output)
}
