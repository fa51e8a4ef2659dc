//! Agents, service groups and node fences on hosts in namespaces, with the default failover budget.

pub mod failures;
pub mod fencing;
pub mod ha;
pub mod outages;
pub mod witness;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::time::Duration;
use testkit::hosts::{Cluster, Hosts};
use testkit::process::wait_until;

const TIMEOUT: Duration = Duration::from_secs(90);
/// The pause between polls that start a command.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const GROUP: &str = "service";

/// A cluster whose hosts may run an agent, and a member of [`GROUP`] that logs its events.
struct Fixture {
    hosts: Hosts,
    cluster: Cluster,
}

/// The hosts share `/run`, where the agents' sockets are, so each test run needs its own cluster name.
fn cluster_name() -> String {
    format!("nodes-{}", std::process::id())
}

impl Drop for Fixture {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(format!("/run/pstorage/agent/{}", cluster_name()));
    }
}

/// The wall clock in nanoseconds, as in events. All hosts share it.
fn now() -> i64 {
    host::clock::wall_base().saturating_add_unsigned(host::clock::now().0)
}
fn time_of(event: &Value) -> i64 {
    event["time"].as_i64().unwrap_or_default()
}
fn seconds(nanos: i64) -> f64 {
    nanos as f64 / 1e9
}
/// The sorted node names in one of the lists of a `start` event.
fn nodes_in(list: &Value) -> Vec<String> {
    let members = list.as_array().into_iter().flatten();
    let mut names: Vec<String> = members.filter_map(|member| Some(member["node"].as_str()?.into())).collect();
    names.sort();
    names
}
fn json_lines(text: &str) -> Vec<Value> {
    text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
}

/// A membership change that one member has seen to its end.
struct Change {
    start: Value,
    finished: i64,
}

impl Fixture {
    /// Runs a command whose arguments are separated by spaces, and returns its output.
    fn run(&mut self, host: usize, args: &str) -> Result<String> {
        Ok(self.cluster.run_ok(&mut self.hosts, host, &args.split(' ').collect::<Vec<_>>(), TIMEOUT)?.stdout)
    }
    fn sh(&mut self, host: usize, script: &str) -> Result<String> {
        Ok(self.hosts.host(host).run_ok(&["sh", "-c", script], TIMEOUT)?.stdout)
    }
    /// Starts a command in the background, and waits until it has added `text` to its log.
    fn spawn(&mut self, host: usize, name: &str, args: &str, text: &str) -> Result<()> {
        let before = self.log(host, name).matches(text).count();
        let host = self.hosts.host(host);
        let command = self.cluster.command(host, &args.split(' ').collect::<Vec<_>>())?;
        Ok(host.spawn(name, command)?.wait_for(text, before, TIMEOUT)?)
    }
    fn log(&mut self, host: usize, name: &str) -> String {
        std::fs::read_to_string(self.hosts.host(host).logs().join(format!("{name}.log"))).unwrap_or_default()
    }
    /// Waits until a background process has exited, and returns whether it succeeded.
    fn wait_for_exit(&mut self, host: usize, name: &str) -> Result<bool> {
        let process = self.hosts.host(host).process(name).with_context(|| format!("host{host} has no `{name}`"))?;
        Ok(process.wait(TIMEOUT)?.success())
    }
    fn start_agent(&mut self, host: usize) -> Result<()> {
        self.spawn(host, "agent", "agent", "has joined")
    }
    fn start_member(&mut self, host: usize) -> Result<()> {
        self.spawn(host, "member", &format!("group join {GROUP} --one-per-node --elect --json"), "\"finish\"")
    }
    /// The events that the members on a host have logged, including those that have exited.
    fn member_events(&mut self, host: usize) -> Vec<Value> {
        json_lines(&self.log(host, "member"))
    }
    /// Waits until the member on `host` has finished a change that began after `since` and leads to these members.
    fn wait_for_view(&mut self, host: usize, members: &[usize], since: i64) -> Result<Change> {
        let (wanted, mut found): (Vec<String>, _) = (members.iter().map(|n| format!("host{n}")).collect(), None);
        wait_until(&format!("host{host} to see the members {wanted:?}"), TIMEOUT, || {
            std::thread::sleep(Duration::from_millis(50));
            let events = self.member_events(host);
            found = events.iter().rev().find(|event| event["event"] == "start").and_then(|start| {
                let finish = events.iter().find(|e| e["event"] == "finish" && e["change"] == start["change"])?;
                let is_wanted = time_of(start) >= since && nodes_in(&start["members"]) == wanted;
                is_wanted.then(|| Change { start: start.clone(), finished: time_of(finish) })
            });
            found.is_some()
        })?;
        found.context("the view was found")
    }
    /// Waits until `host` sees the node on `of` online and responding.
    fn wait_online(&mut self, host: usize, of: usize) -> Result<()> {
        let is_online = |node: &Value| {
            node["name"] == format!("host{of}")
                && node["state"] == "online"
                && node["silent_ms"].as_u64().is_some_and(|ms| ms < 1000)
        };
        wait_until(&format!("host{of} to be online"), TIMEOUT, || {
            std::thread::sleep(POLL_INTERVAL);
            self.nodes(host).is_ok_and(|nodes| nodes.iter().any(is_online))
        })?;
        Ok(())
    }
    fn nodes(&mut self, host: usize) -> Result<Vec<Value>> {
        let list: Value = serde_json::from_str(&self.run(host, "node list --json")?)?;
        list["nodes"].as_array().cloned().context("`node list` lists no nodes")
    }
    /// Starts a host that was killed, with its servers and its agent.
    fn restart_host(&mut self, host: usize) -> Result<()> {
        self.hosts.start(host)?;
        self.cluster.start_all(&mut self.hosts, host)?;
        self.start_agent(host)
    }
    /// Removes what is left of the mount on a host that was fenced.
    fn clear_mount(&mut self, host: usize) -> Result<()> {
        let point = self.cluster.point().display().to_string();
        let mounts = self.sh(host, &format!("umount -l {point}; cat /proc/mounts"))?;
        ensure!(!mounts.contains(&point), "host{host} cannot unmount {point}");
        Ok(())
    }
}
