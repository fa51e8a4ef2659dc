//! Runs the shell blocks of the README and the main guides on hosts in namespaces, and compares the output with the pages.
//! [`page`] describes how a page marks a block that cannot be run. The pages of one test follow each other on one cluster.
//!
//! In all other pages for users, the commands are only parsed.

mod page;

use crate::fixture::{Fixture, TIMEOUT, program};
use anyhow::{Context, Result, ensure};
use page::{Block, Mode, Script};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use testkit::hosts::Operator;
use testkit::prerequisite::can_mount;
use testkit::tools::workspace;

/// What the pages say, and what stands for it on the test's hosts. Directories take the place of disks.
const SUBSTITUTIONS: [(&str, &str); 3] = [("/dev/sd", "/srv/sd"), ("10.0.0.", "192.168.0."), ("/tmp/", "/run/tmp/")];
/// The only devices that a block may name. The hosts share all devices with the machine.
const HARMLESS_DEVICES: [&str; 3] = ["null", "zero", "urandom"];

#[test]
#[ignore = "takes a minute; run `cargo xtask soak guides`"]
fn the_readme_and_the_guides_to_operating_work_as_printed() -> Result<()> {
    follow("operating", 4, &["README.md", "docs/guide/operating.md", "docs/guide/erasure-coding.md"])
}

#[test]
#[ignore = "needs five hosts; run `cargo xtask soak guides`"]
fn the_guide_to_sites_works_as_printed() -> Result<()> {
    follow("sites-guide", 5, &["docs/guide/sites.md"])
}

#[test]
fn getting_started_and_the_guides_to_volumes_work_as_printed() -> Result<()> {
    let guides = [
        "getting-started",
        "volumes",
        "snapshots",
        "encryption",
        "deleted-volumes",
        "exclusive-volumes",
        "backups",
        "directory-snapshots",
        "quotas",
        "kubernetes",
        "proxmox",
    ];
    let pages = guides.map(|name| format!("docs/guide/{name}.md"));
    follow("volumes", 3, &pages.each_ref().map(String::as_str))
}

#[test]
fn the_disaster_drill_works_as_printed() -> Result<()> {
    follow("mirroring", 2, &["docs/guide/mirroring.md"])
}

fn read(page: &str) -> Result<String> {
    std::fs::read_to_string(workspace().join(page)).with_context(|| format!("failed to read {page}"))
}

fn follow(name: &str, hosts: usize, pages: &[&str]) -> Result<()> {
    if !can_mount() {
        return Ok(());
    }
    let files = Fixture::new(name);
    let operator = Operator::with_system_directories(program(), &files.path(""), hosts)?;
    let mut reader = Reader { operator, token: String::new() };
    for host in 1..=hosts {
        reader.operator.run_ok(host, "mount -t tmpfs tmpfs /mnt; mkdir /run/tmp")?;
    }
    let started = Instant::now();
    for name in pages {
        let text = SUBSTITUTIONS.iter().fold(read(name)?, |text, (printed, real)| text.replace(printed, real));
        let blocks = page::parse(&text).context(name.to_string())?;
        ensure!(blocks.iter().any(|block| !block.is_hidden), "{name} has no shell blocks");
        for block in blocks.iter().filter(|block| block.mode != Mode::NotRun) {
            println!("{:.1} s: {name}:{}", started.elapsed().as_secs_f64(), block.line);
            reader.run(block).with_context(|| format!("{name}:{}", block.line))?;
        }
    }
    Ok(())
}

struct Reader {
    operator: Operator,
    /// The last token that a command has printed, which takes the place of `TOKEN`.
    token: String,
}

impl Reader {
    fn run(&mut self, block: &Block) -> Result<()> {
        if block.mode == Mode::Background {
            let start = |script: &Script| Script {
                text: format!("{{\n{}\n}} >>background.log 2>&1 &", script.text),
                hosts: script.hosts.clone(),
                must_fail: false,
            };
            self.check(&Vec::from_iter(block.scripts.iter().map(start)), &[])?;
        }
        let hosts = block.scripts.iter().flat_map(|script| script.hosts.clone()).collect();
        let log = [Script { text: "cat background.log".into(), hosts, must_fail: false }];
        let scripts = if block.mode == Mode::Background { &log[..] } else { &block.scripts };
        let started = Instant::now();
        loop {
            match self.check(scripts, &block.output) {
                Err(_) if block.mode != Mode::Once && started.elapsed() < 4 * TIMEOUT => {}
                result => return result,
            }
            std::thread::sleep(Duration::from_millis(200));
        }
    }

    /// Runs the scripts, and checks their exit codes and their output.
    fn check(&mut self, scripts: &[Script], expected: &[String]) -> Result<()> {
        let mut all = String::new();
        for script in scripts {
            for host in &script.hosts {
                let (has_succeeded, output) = self.execute(*host, &script.text)?;
                let result = if has_succeeded { "succeeded" } else { "failed" };
                ensure!(has_succeeded != script.must_fail, "`{}` has {result} on host{host}:\n{output}", script.text);
                all += &output;
            }
        }
        let missing = page::missing_line(expected, &all);
        ensure!(missing.is_none(), "the output lacks the line `{}`:\n{all}", missing.unwrap_or_default());
        print!("{all}");
        Ok(())
    }

    fn execute(&mut self, host: usize, script: &str) -> Result<(bool, String)> {
        let words = script.split(|c: char| !c.is_alphanumeric() && c != '/');
        let mut devices = words.filter_map(|word| word.strip_prefix("/dev/"));
        ensure!(devices.all(|name| HARMLESS_DEVICES.contains(&name)), "`{script}` names a device of this machine");
        let mut command = self.operator.command(host, r#"umask 022; exec bash -eo pipefail -c "$SCRIPT" 2>&1"#)?;
        let host = self.operator.hosts.host(host);
        command.env("SCRIPT", script.replace("TOKEN", &self.token)).env("HOME", host.disk());
        command.env_remove("XDG_CONFIG_HOME").env_remove("XDG_DATA_HOME").env("WORKSPACE", workspace());
        let output = host.run(command, 4 * TIMEOUT)?;
        if let Some(rest) = output.stdout.lines().find_map(|line| line.trim().strip_prefix("pstorage join ")) {
            self.token = rest.split(' ').next().unwrap_or_default().into();
        }
        if output.stdout.starts_with("psm1") {
            self.token = output.stdout.trim().into();
        }
        Ok((output.status.success(), output.stdout))
    }
}

/// Returns the arguments of the calls of `pstorage` in a script, up to the first one that the shell would interpret.
fn calls(script: &str) -> Vec<Vec<String>> {
    let script = script.replace("\\\n", " ");
    let commands =
        script.lines().flat_map(|line| line.split(" #").next()).flat_map(|line| line.split(['|', ';', '&', '(']));
    let calls = commands.filter_map(|command| command.trim().strip_prefix("pstorage "));
    let is_plain = |word: &&str| *word != "--" && !word.contains(['<', '>', '\'', '"', '$', ')']);
    calls.map(|call| call.split_whitespace().take_while(is_plain).map(String::from).collect()).collect()
}

#[test]
fn all_guides_use_existing_commands_under_their_current_names() -> Result<()> {
    let (fixture, mut pages) = (Fixture::new("guides"), vec!["README.md".to_owned()]);
    for dir in ["docs/guide", "docs/runbooks"] {
        for entry in std::fs::read_dir(workspace().join(dir))? {
            pages.push(format!("{dir}/{}", entry?.file_name().display()));
        }
    }
    let (mut seen, mut problems) = (BTreeSet::new(), Vec::new());
    for name in pages {
        for block in page::parse(&read(&name)?).context(name.clone())?.iter().filter(|block| !block.is_hidden) {
            let calls = block.scripts.iter().flat_map(|script| calls(&script.text));
            for call in calls.filter(|call| seen.insert(call.clone())) {
                // The parser rejects an unknown argument before it reaches `--help`, so no command is executed.
                let args = Vec::from_iter(call.iter().map(String::as_str).chain(["--help"]));
                let output = fixture.command(&args).output()?;
                let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
                let signs = ["unexpected argument", "unrecognized subcommand", "is an older name", "The older forms"];
                let sign = signs.iter().find(|sign| text.contains(**sign));
                problems.extend(sign.map(|sign| format!("{name}:{}: `{}`: {sign}", block.line, call.join(" "))));
            }
        }
    }
    ensure!(seen.len() > 100, "only {} commands were found", seen.len());
    ensure!(problems.is_empty(), "{}", problems.join("\n"));
    Ok(())
}
