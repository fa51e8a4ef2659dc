//! An operator who knows nothing about pstorage, and runs the commands that `status` prints.
//!
//! The operator knows only what can be seen in the server room: which hosts are on, which are new, and which disks are empty.

use super::hosts::{Host, TIMEOUT};
use crate::operations::advice::{codes, commands, has_words, is_applicable, warnings};
use anyhow::{Context, Result, bail};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_secs(3);
/// The operator ignores a command until `status` has printed it for this long in total, and waits as long after running one. The
/// warnings of a server that is on the verge of being full come and go.
const PATIENCE: Duration = Duration::from_secs(20);

/// The output of `pstorage status`.
pub struct Status {
    pub is_healthy: bool,
    /// Each starts with its code in brackets.
    pub warnings: Vec<String>,
    text: String,
}

impl Status {
    fn read(host: &Host) -> Result<Status> {
        let output = host.run("pstorage status")?;
        let text = output.stdout + &output.stderr;
        Ok(Status { is_healthy: output.status.success(), warnings: warnings(&text), text })
    }

    pub fn has_nothing_to_do(&self) -> bool {
        self.is_healthy && self.warnings.is_empty()
    }
}

/// A command, and the index of the host on which it is to run.
type Step = (usize, String);

#[derive(Default)]
pub struct Operator {
    /// The commands that were run, in order.
    pub history: Vec<String>,
    /// The faults that fail the test, but let the year go on.
    pub complaints: Vec<String>,
    last_seen: Vec<String>,
}

impl Operator {
    /// Follows `status` until `is_done`. `conditions` lists the conditional commands that apply.
    pub fn work(
        &mut self,
        hosts: &mut [Host],
        conditions: &[&str],
        mut is_done: impl FnMut(&Status) -> Result<bool>,
    ) -> Result<()> {
        let mut printed_for = BTreeMap::<Step, Duration>::new();
        let (mut done, mut deadline) = (Vec::<Step>::new(), Instant::now() + TIMEOUT);
        loop {
            let console = hosts.iter().position(|host| host.is_on() && is_member(host)).context("no host is on")?;
            let status = Status::read(&hosts[console])?;
            self.note(&status);
            if is_done(&status)? {
                return Ok(());
            } else if Instant::now() > deadline {
                bail!("the operator is stuck after running {done:?}, and `status` prints:\n{}", status.text);
            }
            let mut steps = Vec::from_iter(status.warnings.iter().flat_map(|w| steps(w, hosts, console, conditions)));
            let mut seen = BTreeSet::new();
            steps.retain(|step| seen.insert(step.clone()));
            let mut due = None;
            for step in steps.into_iter().filter(|step| !done.contains(step)) {
                let time = printed_for.entry(step.clone()).or_default();
                *time += POLL_INTERVAL;
                if *time >= PATIENCE {
                    due.get_or_insert(step);
                }
            }
            if let Some(step) = due {
                let output = self.run(&mut hosts[step.0], &step.1)?;
                if let Some(token) = output.split_whitespace().find(|word| word.starts_with("pst1")) {
                    self.join(hosts, &status, &output, token)?;
                }
                printed_for.clear();
                done.push(step);
                deadline = Instant::now() + TIMEOUT;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    pub fn complain(&mut self, fault: String) {
        super::log(&format!("FAULT: {fault}"));
        self.complaints.push(fault);
    }

    /// Logs the warnings when their codes change.
    fn note(&mut self, status: &Status) {
        let codes = codes(&status.warnings);
        if codes != self.last_seen {
            super::log(&format!("status: {}", status.warnings.join("\n    ")));
            self.last_seen = codes;
        }
    }

    /// Uses a new token in the `join` of a warning, or else on a new host in the one that `token create` has printed.
    fn join(&mut self, hosts: &mut [Host], status: &Status, output: &str, token: &str) -> Result<()> {
        let mut printed = status.warnings.iter().flat_map(|warning| commands(warning));
        let (command, host) = match printed.find(|(command, _)| has_words(command, "TOKEN")) {
            Some((command, name)) => {
                (command.replace("TOKEN", token), hosts.iter_mut().find(|host| Some(&*host.name) == name))
            }
            None => {
                let line = output.lines().find(|line| line.contains(token)).unwrap_or_default();
                (line.trim().into(), hosts.iter_mut().find(|host| !is_member(host)))
            }
        };
        self.run(host.context("`status` asks for a token, but no host needs one")?, &command).map(drop)
    }

    fn run(&mut self, host: &mut Host, printed: &str) -> Result<String> {
        let mut command = printed.to_owned();
        if has_words(printed, "PATH") {
            command = command.replace(" PATH", &format!(" {}", host.spare_disks.remove(0)));
        }
        super::log(&format!("{}# {command}", host.name));
        let output = host.run(&command)?;
        // The exit code of `ha status` and its like describes the cluster.
        if !output.status.success() && !has_words(printed, "status") {
            self.complain(format!("`{command}` has failed on {}: {}", host.name, output.stderr.trim()));
        }
        self.history.push(command);
        Ok(output.stdout)
    }
}

fn is_member(host: &Host) -> bool {
    host.file("etc/pstorage/host.json").exists()
}

/// Returns the commands of a warning that the operator is able to run.
fn steps(warning: &str, hosts: &[Host], console: usize, conditions: &[&str]) -> Vec<Step> {
    let mut steps = Vec::new();
    for (command, place) in commands(warning) {
        let has = |words: &str| has_words(command, words);
        if !is_applicable(command, conditions) {
            continue;
        }
        let is_target = |(index, host): &(usize, &Host)| match place {
            Some(name) if hosts.iter().any(|host| host.name == name) => host.name == name,
            // Without a named host, these are tried on one host after the other.
            _ if has("disk add") || has("service") => is_member(host),
            _ => *index == console,
        };
        let is_able = |(_, host): &(usize, &Host)| host.is_on() && !(has("PATH") && host.spare_disks.is_empty());
        steps.extend(hosts.iter().enumerate().filter(is_target).filter(is_able).map(|(n, _)| (n, command.into())));
    }
    steps
}
