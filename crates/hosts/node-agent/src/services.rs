//! Runs the services that the cluster's configuration assigns to this node.
//!
//! One thread follows the configuration and another supervises the processes, because both can block and the agent's
//! heartbeats must not wait. The agent has a storage session only while it reads a configuration that has changed.

use crate::placement::Placement;
use agentd::{Services, Supervisor};
use anyhow::{Context, Result};
use clap::ValueEnum;
use lifecycle::notify;
use session::cluster::ClusterSpec;
use session::leader::{Leader, require_server_key, unexpected};
use session::link::Link;
use std::ffi::OsString;
use std::process::Command;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;
use wire::coordination::query::{Answer, Query};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const SUPERVISION_INTERVAL: Duration = Duration::from_millis(100);
const SESSION_TIMEOUT: Duration = Duration::from_secs(15);
const HA_MANAGER: &str = "HA manager";

/// A kind of service.
struct Source {
    /// The directory below the root whose files configure it.
    directory: &'static str,
    /// Returns the `pstorage` commands that a node should run. Each must accept `--exit-with-parent`. A service without
    /// arguments has an unreadable configuration, and stays as it is.
    read: fn(&mut Link, node: &str) -> Result<Services>,
}

const SOURCES: &[Source] = &[
    Source { directory: iscsi_cluster::store::DIRECTORY, read: iscsi_cluster::portals::services },
    Source { directory: csnap_engine::registry::SERVICES_DIRECTORY, read: csnapd::services },
];

/// The services that are wanted now, or `None` once the agent is stopping.
type Update = Option<Services>;

pub struct NodeServices(Sender<Update>);

impl NodeServices {
    /// `ha_manager` is the command to run once the cluster has an HA configuration. With `monitors_disks`, the disk monitor runs
    /// on a storage host. With `runs_backups`, the backup scheduler runs once schedules or the dashboard need it.
    /// With `runs_mirrors`, the mirror service runs once the cluster has a mirror peer.
    pub fn start(
        at: &ClusterSpec,
        node: &str,
        ha_manager: Option<Vec<OsString>>,
        monitors_disks: bool,
        runs_backups: bool,
        runs_mirrors: bool,
    ) -> Result<NodeServices> {
        let (sender, updates) = channel();
        let at = ClusterSpec { name: Some(at.name()?.into()), ..at.clone() };
        let (own, node, updater) = (at.clone(), node.to_owned(), sender.clone());
        let thread = |name: &str| std::thread::Builder::new().name(name.into());
        let started = thread("supervisor").spawn(move || supervise(own, &updates));
        let started = started.and_then(|_| {
            thread("configuration")
                .spawn(move || follow(&at, &node, ha_manager, monitors_disks, runs_backups, runs_mirrors, &updater))
        });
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

fn follow(
    at: &ClusterSpec,
    node: &str,
    mut ha_manager: Option<Vec<OsString>>,
    mut monitors_disks: bool,
    mut runs_backups: bool,
    mut runs_mirrors: bool,
    updates: &Sender<Update>,
) {
    let mut known: Vec<(Option<u64>, Services)> = SOURCES.iter().map(|_| Default::default()).collect();
    let (mut leader, mut has_failed) = (None, false);
    let (mut placement, mut wanted) = (Placement::default(), Services::new());
    loop {
        let result = SOURCES.iter().zip(&mut known).try_for_each(|(source, known)| {
            let leader = match &mut leader {
                Some(leader) => leader,
                none => none.insert(Leader::open(at)?),
            };
            // The agent itself reports a cluster that is down or too old.
            let Ok(answer) = leader.query(&Query::DirectoryVersion { name: source.directory.into() }) else {
                return Ok(());
            };
            let Answer::Version(version) = answer else { return Err(unexpected(&answer)) };
            if version == known.0 {
                return Ok(());
            }
            let services = (source.read)(&mut Link::open(at, SESSION_TIMEOUT)?, node)?.into_iter();
            let or_previous = |(name, arguments): (String, Vec<_>)| match arguments.is_empty() {
                true => known.1.remove_entry(&name),
                false => Some((name, arguments)),
            };
            *known = (version, services.filter_map(or_previous).collect());
            Ok(())
        });
        let is_wanted = |_: &mut _| leader.as_mut().is_some_and(|leader| needs_ha_manager(at, leader));
        let manager = ha_manager.take_if(is_wanted);
        known.extend(manager.map(|command| (None, Services::from([(HA_MANAGER.into(), command)]))));
        if monitors_disks && (has_added_disks(at) || has_joined_for_storage(at)) {
            monitors_disks = false;
            known.push((None, Services::from([("disk monitor".into(), vec!["disk".into(), "monitor".into()])])));
        }
        if runs_backups && leader.as_mut().is_some_and(|leader| needs_backup_scheduler(at, leader)) {
            runs_backups = false;
            known
                .push((None, Services::from([("backup scheduler".into(), vec!["backup".into(), "scheduler".into()])])));
        }
        if runs_mirrors && leader.as_mut().is_some_and(|leader| needs_mirror_service(at, leader)) {
            runs_mirrors = false;
            known.push((None, Services::from([("mirror service".into(), vec!["mirror".into(), "service".into()])])));
        }
        let mut services: Services = known.iter().flat_map(|(_, services)| services.clone()).collect();
        if leader.as_mut().is_none_or(|leader| placement.select(leader, node, &mut services).is_err()) {
            // The snapshot servers stay where they are until the leader answers.
            services.retain(|name, arguments| csnapd::group_of(arguments).is_none() || wanted.contains_key(name));
        }
        if services != wanted {
            wanted = services;
            _ = updates.send(Some(wanted.clone()));
        }
        if let Some(e) = result.as_ref().err().filter(|_| !has_failed) {
            tracing::warn!("cannot read the node's services, and will keep trying: {e:#}");
        }
        has_failed = result.is_err();
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn has_added_disks(at: &ClusterSpec) -> bool {
    daemon::disk_registry::read().is_ok_and(|all| all.iter().any(|disk| at.name.as_ref() == Some(&disk.cluster)))
}

/// Such a host can get its first disk from the dashboard.
fn has_joined_for_storage(at: &ClusterSpec) -> bool {
    session::cluster::config_dirs().iter().any(|dir| dir.join("host.json").exists())
        && !session::location::is_witness()
        && at.name().and_then(require_server_key).is_ok()
}

fn needs_backup_scheduler(at: &ClusterSpec, leader: &mut Leader) -> bool {
    at.name().and_then(require_server_key).is_ok()
        && (leader.backup_schedules().is_ok_and(|all| !all.schedules.is_empty()) || may_need_backup_proxy(leader))
}

/// A dashboard that runs as the service user reaches a directory target only through the scheduler.
fn may_need_backup_proxy(leader: &mut Leader) -> bool {
    let query = Query::DirectoryVersion { name: wire::volume::backups::BACKUP_TARGETS_DIRECTORY.into() };
    session::service_user::Account::service().is_some() && matches!(leader.query(&query), Ok(Answer::Version(Some(_))))
}

fn needs_mirror_service(at: &ClusterSpec, leader: &mut Leader) -> bool {
    at.name().and_then(require_server_key).is_ok() && leader.mirror_summary().is_ok_and(|summary| summary.has_peers)
}

/// Whether this host is to run a manager. A configuration is never deleted, so the answer stays true.
fn needs_ha_manager(at: &ClusterSpec, leader: &mut Leader) -> bool {
    at.name().and_then(require_server_key).is_ok() && leader.has_ha_configuration().unwrap_or(false)
}
