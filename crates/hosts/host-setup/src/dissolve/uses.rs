//! Finds what still uses a cluster. The leader knows the volumes and the mounts of all hosts; without it, a host knows its own.

use crate::host_config::HostConfig;
use crate::service::host::HostService;
use crate::service::mounts::FS_TYPE;
use anyhow::{Context, Result};
use std::collections::BTreeSet;
use std::fs;
use wire::description::{Purpose, SessionDescription};
use wire::status::ClusterReport;
use wire::volume::VolumeSummary;

/// The commands that serve volumes.
const GATEWAYS: [&[&str]; 4] = [&["nbd"], &["vhost-user"], &["map"], &["iscsi", "serve"]];
/// The global options that take a value, apart from the cluster.
const OPTIONS: [&str; 4] = ["-b", "--bootstrap", "--find-by", "--node"];

pub(super) fn in_cluster(report: &ClusterReport, volumes: &[VolumeSummary]) -> Vec<String> {
    let clients = report.clients.iter().map(|client| SessionDescription::parse(&client.about));
    let mounts = clients.filter(|client| client.purpose == Purpose::Mount);
    let mut uses = BTreeSet::from_iter(mounts.map(|mount| format!("the mount `{}` on {}", mount.detail, mount.host)));
    for volume in volumes {
        let (name, users) = (String::from_utf8_lossy(&volume.name), volume.users.iter());
        uses.extend(
            users.filter(|user| user.is_responding).map(|user| format!("volume `{name}` by {}", user.description)),
        );
    }
    uses.into_iter().collect()
}

pub(super) fn is_source_of(cluster: &str, source: &str) -> bool {
    source.strip_prefix("pstorage://").is_some_and(|rest| rest.split('/').next() == Some(cluster))
}

pub(super) fn on_this_host(config: &HostConfig) -> Result<Vec<String>> {
    let mut mounts = host::mountinfo::table().context("failed to read the mount table")?;
    mounts.retain(|mount| mount.kind == FS_TYPE && is_source_of(&config.cluster, &mount.source.to_string_lossy()));
    let mut uses = Vec::from_iter(mounts.iter().map(|mount| format!("the mount `{}`", mount.point.display())));
    // The accepted connections have the path of the listening socket, and the state 03.
    let (socket, sockets) = (config.nbd_socket(), fs::read("/proc/net/unix").unwrap_or_default());
    let ending = format!(" {}", socket.display());
    let is_client = |line: &str| line.ends_with(&ending) && line.split_whitespace().nth(5) == Some("03");
    if String::from_utf8_lossy(&sockets).lines().any(is_client) {
        uses.push(format!("the NBD socket `{}` (`ss -xp` shows its clients)", socket.display()));
    }
    let own = HostService::Gateway.pid(config);
    for process in crate::service::process::all().filter(|process| Some(process.pid) != own) {
        let arguments = process.command_line();
        let named = process.variable("PSTORAGE_NAME");
        if is_gateway(&config.cluster, named.as_deref(), &arguments) {
            uses.push(format!("process {} (`pstorage {}`)", process.pid, arguments.join(" ")));
        }
    }
    Ok(uses)
}

/// Whether these arguments run a gateway of the host's cluster. `named` is the cluster in the environment.
fn is_gateway(cluster: &str, named: Option<&str>, arguments: &[String]) -> bool {
    let (mut words, mut named, mut command) = (arguments.iter().map(String::as_str), named, Vec::new());
    while let Some(word) = words.next() {
        match word {
            "-c" | "--cluster" => named = words.next(),
            _ if OPTIONS.contains(&word) => _ = words.next(),
            _ if word.starts_with('-') => named = word.strip_prefix("--cluster=").or(word.strip_prefix("-c")).or(named),
            _ => command.push(word),
        }
    }
    named.is_none_or(|name| name == cluster) && GATEWAYS.iter().any(|gateway| command.starts_with(gateway))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_gateways_and_mounts_of_this_cluster_count() {
        let counts = |named, line: &str| is_gateway("a", named, &Vec::from_iter(line.split(' ').map(String::from)));
        assert!(counts(None, "map vm") && counts(Some("b"), "-b map --cluster=a iscsi serve -t t"));
        assert!(!counts(None, "nbd -c b") && !counts(Some("b"), "nbd") && !counts(None, "-cb vhost-user vm"));
        assert!(!counts(None, "iscsi list") && !counts(None, "volume info map"));
        assert!(is_source_of("a", "pstorage://a/dir") && !is_source_of("a", "pstorage://ab"));
    }
}
