//! Runs the commands on the example configuration, and checks what they print and return.

mod planning;
mod verifying;

use clap::Parser;
use serde_json::Value;
use std::path::PathBuf;

const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../package/examples/ha-cluster.xml");
const ALL_NODES: &str = "node1,node2,node3,node4,node5";

#[derive(Parser)]
struct Arguments {
    #[command(flatten)]
    ha: ha_cli::Ha,
}

#[derive(Default)]
struct Output {
    code: u8,
    stdout: String,
    stderr: String,
    progress: Vec<(u64, u64)>,
    is_closed: bool,
}

impl ha_cli::Console for Output {
    fn print(&mut self, line: &str) {
        self.stdout.extend([line, "\n"]);
    }

    fn warn(&mut self, line: &str) {
        self.stderr.extend([line, "\n"]);
    }

    fn progress(&mut self, done: u64, total: u64) {
        self.progress.push((done, total));
    }

    fn is_closed(&self) -> bool {
        self.is_closed
    }
}

impl Output {
    /// Runs `pstorage ha COMMAND --cib FILE OPTIONS`, where `line` holds the command and the options.
    fn run(mut self, file: &str, line: &str) -> Output {
        let words = ["ha"].into_iter().chain(line.split_whitespace()).chain(["--cib", file]);
        self.code = Arguments::try_parse_from(words).unwrap().ha.run(&mut self).unwrap_or_else(|error| {
            self.stderr += &format!("{error:#}");
            1
        });
        self
    }

    #[track_caller]
    fn json(&self) -> Value {
        serde_json::from_str(&self.stdout).expect(&self.stderr)
    }
}

fn ha(file: &str, line: &str) -> Output {
    Output::default().run(file, line)
}

/// A path for a file that only the calling test uses.
fn scratch(name: &str) -> String {
    let path = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(format!("ha-cli-{name}.xml"));
    // It is left from an earlier run, if it exists.
    let _ = std::fs::remove_file(&path);
    path.into_os_string().into_string().unwrap()
}

fn edited_example(name: &str, from: &str, to: &str) -> String {
    let (path, text) = (scratch(name), std::fs::read_to_string(EXAMPLE).unwrap());
    assert!(text.contains(from), "`{from}` is not in the example");
    std::fs::write(&path, text.replacen(from, to, 1)).unwrap();
    path
}

/// The example with all services started.
fn running(name: &str) -> String {
    let path = scratch(name);
    assert_eq!(ha(EXAMPLE, &format!("simulate --node-up {ALL_NODES} --save {path}")).code, 0);
    path
}

#[track_caller]
fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "`{part}` is missing from:\n{text}");
}

#[test]
fn the_command_line_definitions_are_valid() {
    <Arguments as clap::CommandFactory>::command().debug_assert();
    <ha_cli::CrmTool as clap::CommandFactory>::command().debug_assert();
    <ha_cli::CrmVerify as clap::CommandFactory>::command().debug_assert();
}
