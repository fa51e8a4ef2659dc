//! Runs the services that the cluster's configuration assigns to this node.
//!
//! One thread follows the configuration and another supervises the processes, because both can block and the agent's
//! heartbeats must not wait. The agent has a storage session only while it reads a configuration that has changed.

use crate::placement::Placement;
use crate::table::{HA_MANAGER, Source};
use agentd::{Services, Supervisor};
use anyhow::{Context, Result};
use clap::ValueEnum;
use lifecycle::notify;
use session::cluster::ClusterSpec;
use session::leader::{Leader, unexpected};
use session::link::Link;
use std::ffi::OsString;
use std::process::Command;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;
use wire::coordination::query::{Answer, Query};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const SUPERVISION_INTERVAL: Duration = Duration::from_millis(100);
const SESSION_TIMEOUT: Duration = Duration::from_secs(15);

/// The services that are wanted now, or `None` once the agent is stopping.
type Update = Option<Services>;

pub struct NodeServices(Sender<Update>);

impl NodeServices {
    pub fn start(at: &ClusterSpec, node: &str, table: Vec<Source>) -> Result<NodeServices> {
        let (sender, updates) = channel();
        let at = ClusterSpec { name: Some(at.name()?.into()), ..at.clone() };
        let mut follower = Follower {
            at: at.clone(),
            node: node.into(),
            leader: None,
            kinds: table.into_iter().map(|source| Kind { source, version: None, services: Services::new() }).collect(),
            placement: Placement::default(),
            wanted: Services::new(),
            updates: sender.clone(),
        };
        let failure = "cannot read the node's services, and will keep trying";
        let follow = move || service_loop::repeat(failure, POLL_INTERVAL, POLL_INTERVAL, || follower.poll());
        let thread = |name: &str| std::thread::Builder::new().name(name.into());
        let started = thread("supervisor").spawn(move || supervise(at, &updates));
        let started = started.and_then(|_| thread("configuration").spawn(follow));
        started.context("failed to start a thread")?;
        Ok(NodeServices(sender))
    }

    pub fn stop(&self) {
        _ = self.0.send(None);
    }
}

/// Returns the start of a command that acts for the same cluster and node as this process.
pub fn base_command(at: &ClusterSpec) -> Command {
    let mut command = notify::this_program();
    let methods = at.methods.iter().filter_map(|method| Some(method.to_possible_value()?.get_name().to_owned()));
    command.args(at.name.iter().map(|name| format!("--cluster={name}")));
    command.args(at.current_bootstrap().iter().map(|address| format!("--bootstrap={address}")));
    command.args(methods.map(|method| format!("--find-by={method}")));
    command.args(at.node.iter().map(|node| format!("--node={node}")));
    command.env_remove("NOTIFY_SOCKET").env_remove("WATCHDOG_USEC");
    command
}

fn supervise(at: ClusterSpec, updates: &Receiver<Update>) {
    let (mut supervisor, mut is_stopping) = (Supervisor::new(move || base_command(&at)), false);
    loop {
        match updates.recv_timeout(if supervisor.is_idle() { Duration::MAX } else { SUPERVISION_INTERVAL }) {
            Ok(update) if !is_stopping => {
                is_stopping = update.is_none();
                // The manager learns of the stop through its session, and may stay for the next agent.
                if is_stopping {
                    supervisor.release(HA_MANAGER);
                }
                let mut wanted = update.unwrap_or_default();
                for (name, arguments) in &mut wanted {
                    let as_manager = || format!("--agent={}", std::process::id());
                    arguments.push(if name == HA_MANAGER { as_manager().into() } else { "--exit-with-parent".into() });
                }
                supervisor.set_wanted(wanted);
            }
            Err(RecvTimeoutError::Disconnected) => return,
            _ => {}
        }
        supervisor.tick();
    }
}

/// A kind of service, and the processes that it wants on this node.
struct Kind {
    source: Source,
    /// The version of the directory that has been read.
    version: Option<u64>,
    services: Services,
}

impl Kind {
    fn update(&mut self, at: &ClusterSpec, node: &str, leader: Option<&mut Leader>) -> Result<()> {
        match &self.source {
            Source::Process { name, arguments, need } => {
                if self.services.is_empty() && need.is_met(at, leader) {
                    self.services.insert((*name).into(), arguments.iter().map(OsString::from).collect());
                }
            }
            Source::Directory { name, read } => {
                let query = Query::DirectoryVersion { name: (*name).into() };
                // The agent itself reports a cluster that is down or too old.
                let Some(Ok(answer)) = leader.map(|leader| leader.query(&query)) else { return Ok(()) };
                let Answer::Version(version) = answer else { return Err(unexpected(&answer)) };
                if version == self.version {
                    return Ok(());
                }
                let services = read(&mut Link::open(at, SESSION_TIMEOUT)?, node)?;
                let mut previous = std::mem::take(&mut self.services);
                for (name, arguments) in services {
                    let entry =
                        if arguments.is_empty() { previous.remove_entry(&name) } else { Some((name, arguments)) };
                    self.services.extend(entry);
                }
                self.version = version;
            }
        }
        Ok(())
    }
}

/// Follows the configuration, and tells the supervisor what is wanted.
struct Follower {
    at: ClusterSpec,
    node: String,
    leader: Option<Leader>,
    kinds: Vec<Kind>,
    placement: Placement,
    wanted: Services,
    updates: Sender<Update>,
}

impl Follower {
    /// Returns the first failure, which does not hold up the other kinds of service.
    fn poll(&mut self) -> Result<()> {
        let mut result = self.connect();
        for kind in &mut self.kinds {
            let updated = kind.update(&self.at, &self.node, self.leader.as_mut());
            result = result.and(updated);
        }
        let mut services: Services = self.kinds.iter().flat_map(|kind| kind.services.clone()).collect();
        let leader = self.leader.as_mut();
        if leader.is_none_or(|leader| self.placement.select(leader, &self.node, &mut services).is_err()) {
            // The snapshot servers stay where they are until the leader answers.
            services.retain(|name, arguments| csnapd::group_of(arguments).is_none() || self.wanted.contains_key(name));
        }
        if services != self.wanted {
            self.wanted = services;
            _ = self.updates.send(Some(self.wanted.clone()));
        }
        result
    }

    fn connect(&mut self) -> Result<()> {
        if self.leader.is_none() {
            self.leader = Some(Leader::open(&self.at)?);
        }
        Ok(())
    }
}
