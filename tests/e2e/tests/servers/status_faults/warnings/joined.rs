//! The cases on hosts that `init` and `join` have set up, and which have none of the packages' services.

use crate::fixture::program;
use anyhow::{Context, Result, ensure};
use std::path::Path;
use testkit::hosts::Operator;

type Case = fn(&mut Cluster) -> Result<()>;

pub const CASES: [(&str, Case); 8] = [
    ("too-few-hosts", too_few_hosts),
    ("replicas-lowered", replicas_lowered),
    ("node-down", node_down),
    ("cs-unreachable", cs_unreachable),
    ("no-quorum", no_quorum),
    ("ha-no-manager", ha_no_manager),
    ("auth-failed", auth_failed),
    ("host-down", host_down),
];

pub struct Cluster {
    o: Operator,
    /// The hosts 1 to this have joined.
    hosts: usize,
    code: &'static str,
    /// The host on which the operator runs `status`.
    observer: usize,
}

pub fn run(dir: &Path, codes: &[&str]) -> Result<()> {
    let mut c = Cluster { o: Operator::with_system_directories(program(), dir, 4)?, hosts: 1, code: "", observer: 1 };
    c.o.run_ok(
        1,
        "pstorage init mycl --disk /srv/a; head -c 1M /dev/urandom >data; pstorage volume import vm data --format raw",
    )?;
    for (code, case) in CASES.into_iter().filter(|(code, _)| codes.contains(code)) {
        (c.code, c.observer) = (code, 1);
        case(&mut c).context(code)?;
    }
    c.o.run_ok(1, "pstorage volume export vm - | cmp - data").map(drop)
}

/// Returns the command in `advice` that contains `text`.
fn command<'a>(advice: &'a str, text: &str) -> Result<&'a str> {
    let mut commands = advice.split('`').skip(1).step_by(2).filter(|quoted| quoted.starts_with("pstorage "));
    commands.find(|command| command.contains(text)).with_context(|| format!("no command with `{text}` in: {advice}"))
}

impl Cluster {
    /// Waits until a jq filter yields something from the output of `status`.
    fn await_status(&mut self, filter: &str) -> Result<String> {
        let script =
            format!("pstorage status --json >status || :; jq -c .warnings status >&2; jq -er '{filter}' status");
        self.o.retry(self.observer, &script)
    }

    /// Waits until the case's warning contains `text` and is the only cause, and returns its message.
    fn appears(&mut self, text: &str) -> Result<String> {
        let causes = r#"[.warnings[] | select(.cause == null)]"#;
        let only = format!(r#"select(map(.code) | unique == ["{}"])"#, self.code);
        self.await_status(&format!(r#"{causes} | {only} | .[0].message | select(contains("{text}"))"#))
    }

    fn follow(&mut self, host: usize, advice: &str, text: &str) -> Result<String> {
        self.o.run_ok(host, command(advice, text)?)
    }

    fn clears(&mut self) -> Result<()> {
        self.await_status(r#".level == "healthy""#).map(drop)
    }

    /// Lets the next host join with the command that `token create` has printed.
    fn join(&mut self, output: &str) -> Result<()> {
        let line = output.lines().map(str::trim).find(|line| line.starts_with("pstorage join "));
        let words = Vec::from_iter(line.with_context(|| format!("no command in: {output}"))?.split(' ').take(3));
        self.hosts += 1;
        self.o.run_ok(self.hosts, &format!("{} --disk /srv/a", words.join(" "))).map(drop)
    }

    fn grow(&mut self) -> Result<()> {
        while self.hosts < 3 {
            let output = self.o.run_ok(1, "pstorage token create")?;
            self.join(&output)?;
        }
        self.clears()
    }

    /// Stops everything on a host but its servers.
    fn stop_agent(&mut self, host: usize) -> Result<()> {
        self.o
            .run_ok(host, "pstorage service host stop; pstorage service mdsd start; pstorage service csd start")
            .map(drop)
    }
}

fn too_few_hosts(c: &mut Cluster) -> Result<()> {
    for state in ["one replica", "two replicas"] {
        let advice = c.appears(state)?;
        let output = c.follow(1, &advice, "token create")?;
        c.join(&output)?;
    }
    c.clears()
}

fn replicas_lowered(c: &mut Cluster) -> Result<()> {
    c.grow()?;
    c.o.run_ok(1, "pstorage attr set -p -R / replicas=2:1")?;
    let advice = c.appears("replicas=3:2")?;
    c.follow(1, &advice, "attr set")?;
    c.clears()
}

fn node_down(c: &mut Cluster) -> Result<()> {
    c.grow()?;
    c.stop_agent(3)?;
    let advice = c.appears("` on host3")?;
    c.o.run_ok(1, "pstorage host list | grep 'host3 *degraded'")?;
    c.follow(3, &advice, "start")?;
    c.clears()
}

fn cs_unreachable(c: &mut Cluster) -> Result<()> {
    c.grow()?;
    c.o.run_ok(3, "pstorage service csd stop")?;
    let advice = c.appears("start` on host3")?;
    c.follow(3, &advice, "start")?;
    c.clears()
}

fn no_quorum(c: &mut Cluster) -> Result<()> {
    c.grow()?;
    [2, 3].into_iter().try_for_each(|host| c.o.run_ok(host, "pstorage service mdsd stop").map(drop))?;
    let advice = c.appears("192.168.0.3")?;
    [2, 3].into_iter().try_for_each(|host| c.follow(host, &advice, "start").map(drop))?;
    c.clears()
}

fn ha_no_manager(c: &mut Cluster) -> Result<()> {
    c.grow()?;
    c.o.retry(1, "pstorage ha add clock -- sleep infinity")?;
    for host in 1..=3 {
        c.stop_agent(host)?;
        c.await_status("[.report.mds[] | select(.alive)] | length == 3")?;
    }
    let advice = c.await_status(r#".warnings[] | select(.code == "ha-no-manager") | .message"#)?;
    (1..=3).try_for_each(|host| c.follow(host, &advice, "start").map(drop))?;
    c.clears()?;
    c.o.run_ok(1, "pstorage ha remove clock").map(drop)
}

fn auth_failed(c: &mut Cluster) -> Result<()> {
    c.grow()?;
    c.o.run_ok(3, "pstorage service host stop")?;
    c.o.retry(1, "echo new password | pstorage auth-node --change-password -P")?;
    c.o.run_ok(3, "pstorage service mdsd start")?;
    c.observer = 3;
    let advice = c.appears("")?;
    // Without a terminal, the password cannot be typed at the prompt.
    c.o.run_ok(3, &format!("echo new password | {} -P", command(&advice, "auth login")?))?;
    c.o.run_ok(3, "pstorage service host start")?;
    c.clears()
}

fn host_down(c: &mut Cluster) -> Result<()> {
    c.grow()?;
    c.o.run_ok(3, "pstorage service host stop")?;
    let advice = c.appears("start` on host3")?;
    c.follow(3, &advice, "start")?;
    c.clears()?;

    c.o.hosts.power_cut(3)?;
    let advice = c.appears("redundancy of volume vm")?;
    ensure!(!advice.contains("host remove"), "the removal would be refused: {advice}");
    let output = c.follow(1, &advice, "token create")?;
    c.join(&output)?;
    let advice = c.appears("host remove")?;
    c.follow(1, &advice, "host remove")?;
    c.clears()
}
