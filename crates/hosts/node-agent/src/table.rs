//! The table of the services that an agent runs, and the conditions for each.

use crate::Options;
use agentd::Services;
use anyhow::Result;
use session::cluster::ClusterSpec;
use session::leader::{Leader, require_server_key};
use session::link::Link;
use wire::coordination::query::{Answer, Query};

pub const HA_MANAGER: &str = "HA manager";

/// A kind of service. Its processes are `pstorage` commands, which must accept `--exit-with-parent`.
pub enum Source {
    /// The files of a directory below the root say which processes a node runs.
    Directory {
        name: &'static str,
        /// A service without arguments has an unreadable configuration, and stays as it is.
        read: fn(&mut Link, node: &str) -> Result<Services>,
    },
    /// One process, which runs from when it is first needed until the agent stops.
    Process { name: &'static str, arguments: &'static [&'static str], need: Need },
}

/// Decides whether a process is needed.
pub enum Need {
    /// This host's files decide, so the process starts even while the cluster is down.
    Host(fn(&ClusterSpec) -> bool),
    /// The leader decides. The process also needs a server key.
    Cluster(fn(&mut Leader) -> bool),
}

impl Need {
    pub fn is_met(&self, at: &ClusterSpec, leader: Option<&mut Leader>) -> bool {
        match self {
            Need::Host(is_needed) => is_needed(at),
            Need::Cluster(is_needed) => leader.is_some_and(|leader| has_server_key(at) && is_needed(leader)),
        }
    }
}

struct Row {
    source: Source,
    is_disabled: bool,
    runs_on_witness: bool,
}

/// Returns the kinds of service that this node may run.
pub fn for_node(options: &Options, is_witness: bool) -> Vec<Source> {
    let table = [
        Row {
            source: Source::Directory { name: iscsi_cluster::store::DIRECTORY, read: iscsi_cluster::portals::services },
            is_disabled: false,
            runs_on_witness: true,
        },
        Row {
            source: Source::Directory { name: csnap_engine::registry::SERVICES_DIRECTORY, read: csnapd::services },
            is_disabled: false,
            runs_on_witness: true,
        },
        Row {
            source: Source::Process {
                name: HA_MANAGER,
                arguments: if options.simulated { &["ha-manager", "--simulated"] } else { &["ha-manager"] },
                need: Need::Cluster(needs_ha_manager),
            },
            is_disabled: options.no_ha,
            runs_on_witness: false,
        },
        Row {
            source: Source::Process {
                name: "disk monitor",
                arguments: &["disk", "monitor"],
                need: Need::Host(needs_disk_monitor),
            },
            is_disabled: options.no_disk_monitor || options.simulated,
            runs_on_witness: true,
        },
        Row {
            source: Source::Process {
                name: "backup scheduler",
                arguments: &["backup", "scheduler"],
                need: Need::Cluster(needs_backup_scheduler),
            },
            is_disabled: options.no_backups,
            runs_on_witness: false,
        },
        Row {
            source: Source::Process {
                name: "mirror service",
                arguments: &["mirror", "service"],
                need: Need::Cluster(needs_mirror_service),
            },
            is_disabled: options.no_mirroring,
            runs_on_witness: false,
        },
    ];
    let allowed = table.into_iter().filter(|row| !row.is_disabled && (row.runs_on_witness || !is_witness));
    allowed.map(|row| row.source).collect()
}

fn has_server_key(at: &ClusterSpec) -> bool {
    at.name().and_then(require_server_key).is_ok()
}

/// A configuration is never deleted, so the answer stays true.
fn needs_ha_manager(leader: &mut Leader) -> bool {
    leader.has_ha_configuration().unwrap_or(false)
}

fn needs_disk_monitor(at: &ClusterSpec) -> bool {
    has_added_disks(at) || has_joined_for_storage(at)
}

fn has_added_disks(at: &ClusterSpec) -> bool {
    daemon::disk_registry::read().is_ok_and(|all| all.iter().any(|disk| at.name.as_ref() == Some(&disk.cluster)))
}

/// Such a host can get its first disk from the dashboard.
fn has_joined_for_storage(at: &ClusterSpec) -> bool {
    session::cluster::config_dirs().iter().any(|dir| dir.join("host.json").exists())
        && !session::location::is_witness()
        && has_server_key(at)
}

fn needs_backup_scheduler(leader: &mut Leader) -> bool {
    leader.backup_schedules().is_ok_and(|all| !all.schedules.is_empty()) || may_need_backup_proxy(leader)
}

/// A dashboard that runs as the service user reaches a directory target only through the scheduler.
fn may_need_backup_proxy(leader: &mut Leader) -> bool {
    let query = Query::DirectoryVersion { name: wire::volume::backups::BACKUP_TARGETS_DIRECTORY.into() };
    session::service_user::Account::service().is_some() && matches!(leader.query(&query), Ok(Answer::Version(Some(_))))
}

fn needs_mirror_service(leader: &mut Leader) -> bool {
    leader.mirror_summary().is_ok_and(|summary| summary.has_peers)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn processes(options: &Options, is_witness: bool) -> Vec<String> {
        let command = |source| match source {
            Source::Process { arguments, .. } => Some(arguments.join(" ")),
            Source::Directory { .. } => None,
        };
        for_node(options, is_witness).into_iter().filter_map(command).collect()
    }

    #[test]
    fn the_options_and_the_role_of_a_node_select_its_processes() {
        let usual = Options::default;
        assert_eq!(processes(&usual(), false), ["ha-manager", "disk monitor", "backup scheduler", "mirror service"]);
        assert_eq!(processes(&usual(), true), ["disk monitor"]);
        let simulated = Options { simulated: true, no_backups: true, ..usual() };
        assert_eq!(processes(&simulated, false), ["ha-manager --simulated", "mirror service"]);
        let only_backups = Options { no_ha: true, no_disk_monitor: true, no_mirroring: true, ..usual() };
        assert_eq!(processes(&only_backups, false), ["backup scheduler"]);
    }
}
