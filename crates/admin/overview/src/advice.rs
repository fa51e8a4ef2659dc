//! The remedies that depend on how the cluster was set up, or that the cluster refuses in some states.
//!
//! A command in backticks must work as it is printed. Only what the cluster cannot know, such as the `PATH` of a new disk, is
//! left to the operator.

use crate::servers::{format_ids, has_disk_failed};
use manage::disks::{NewDisk, is_removable};
use manage::hosts::Host;
use session::monitor::Snapshot;
use terminal::escape;
use types::{CsId, Layout};
use wire::status::{CsReport, CsState};

/// A new leader takes every chunk server for unresponsive until it registers. Running ones have done that within this time.
const REGISTRATION_SECONDS: u64 = 20;

#[derive(Clone, Copy)]
pub(crate) struct Advice<'a> {
    pub cluster: &'a str,
    pub snapshot: &'a Snapshot,
}

/// Completes "run `COMMAND` …". The name is empty for a server that has never registered.
pub(crate) fn on_host(name: &str) -> String {
    if name.is_empty() { "on its host".into() } else { format!("on {}", escape::text(name)) }
}

/// Makes a name one word of a shell command.
pub(crate) fn quote(name: &str) -> String {
    let name = escape::text(name);
    shlex::try_quote(&name).map_or_else(|_| name.to_string(), Into::into)
}

pub(crate) fn as_arguments(ids: &[CsId]) -> String {
    format_ids(ids).replace(',', "")
}

impl Advice<'_> {
    pub fn command(&self, arguments: &str) -> String {
        format!("`pstorage -c {} {arguments}`", self.cluster)
    }

    /// Whether `init` and `join` have set up the hosts. Such hosts may lack the services of the packages.
    pub fn has_joined_hosts(&self) -> bool {
        self.snapshot.has_host_records
    }

    /// The chunk servers that cannot take a replica now.
    pub fn unavailable_servers(&self) -> Vec<CsId> {
        let is_unavailable = |cs: &&CsReport| {
            !cs.alive
                || matches!(cs.state, CsState::Failed | CsState::Slow)
                || cs.free == 0
                || self.snapshot.health.out_of_space.contains(&cs.id)
        };
        self.snapshot.report.cs.iter().filter(is_unavailable).map(|cs| cs.id).collect()
    }

    /// Says how the unavailable chunk servers can take replicas again. A disk helps only on a host that has no space.
    pub fn restore_servers(&self) -> String {
        match &self.full_hosts()[..] {
            [] => format!("Bring back the chunk servers that are down, full or slow, or {}", self.add_host()),
            names => {
                format!("Delete files or volumes, or run {} on {}", self.command("disk add PATH"), names.join(", "))
            }
        }
    }

    /// Returns the names of the hosts on which every chunk server is full.
    pub fn full_hosts(&self) -> Vec<String> {
        let is_full = |cs: &CsReport| cs.alive && (cs.free == 0 || self.snapshot.health.out_of_space.contains(&cs.id));
        let hosts = crate::hosts::hosts_of(self.snapshot).into_iter();
        let full = hosts.filter(|host| !host.cs.is_empty() && host.cs.iter().all(is_full));
        full.map(|host| escape::text(&host.name).to_string()).collect()
    }

    /// The chunk servers whose replicas cannot be read.
    pub fn unreadable_servers(&self) -> Vec<CsId> {
        self.snapshot.report.cs.iter().filter(|cs| !cs.alive || has_disk_failed(cs)).map(|cs| cs.id).collect()
    }

    /// Leaves out the servers that are being removed. What waits for another server then needs a remedy of its own.
    pub fn staying(&self, mut servers: Vec<CsId>) -> Vec<CsId> {
        servers.retain(|id| self.snapshot.report.cs.iter().any(|cs| cs.id == *id && cs.state != CsState::Releasing));
        servers
    }

    pub fn start_agent(&self) -> &'static str {
        if self.has_joined_hosts() { "`pstorage service host start`" } else { "`service pstorage-agent start`" }
    }

    /// Completes "run …" for a host on which nothing runs.
    pub fn start_host(&self, host: &Host) -> String {
        let by_hand = [
            (!host.mds.is_empty(), "`pstorage service mdsd start`"),
            (!host.cs.is_empty(), "`pstorage service csd start`"),
            (host.node.is_some(), self.start_agent()),
        ];
        let commands = match self.has_joined_hosts() {
            true => self.start_agent().into(),
            false => Vec::from_iter(by_hand.iter().filter(|entry| entry.0).map(|entry| entry.1)).join(" and "),
        };
        format!("{commands} {}", on_host(&host.name))
    }

    /// Says how another host gets a chunk server.
    pub fn add_host(&self) -> String {
        match self.has_joined_hosts() {
            true => format!("add a host with the command that {} prints", self.command("token create")),
            false => format!("run {} on another host", self.command("disk add PATH")),
        }
    }

    /// Says how the cluster gets more metadata servers.
    pub fn add_metadata_servers(&self) -> String {
        match self.has_joined_hosts() {
            true => self.add_host(),
            false => format!(
                "run {} and `pstorage service mdsd start` on other hosts until three have a metadata server",
                self.command("mds create -a ADDR -r DIR")
            ),
        }
    }

    fn is_removable(&self, ids: &[CsId], new: Option<&NewDisk>) -> bool {
        let Snapshot { report, default_layout, encoding, sites, .. } = self.snapshot;
        let layout = default_layout.unwrap_or(Layout { norm: report.norm, domain: 1, ..Layout::default() });
        is_removable(&crate::disks::of(self.snapshot), ids, new, &layout, report.offline, encoding.as_ref(), sites)
    }

    /// Whether servers that run may have yet to register with the leader.
    pub fn is_leader_new(&self) -> bool {
        self.snapshot.report.led < REGISTRATION_SECONDS
    }

    /// Returns the way out if these servers are down, and may hold the only replicas of some chunks.
    fn give_up(&self, servers: &[&CsReport]) -> Option<String> {
        let Snapshot { report, encoding, .. } = self.snapshot;
        let unreadable = report.offline + encoding.as_ref().map_or(0, |status| status.counts.unreadable);
        let ids = Vec::from_iter(servers.iter().filter(|cs| !cs.alive && cs.copies > 0).map(|cs| cs.id));
        (unreadable > 0 && !ids.is_empty()).then(|| {
            if self.is_leader_new() {
                return "check again in a moment, because the new metadata leader may not have heard from it yet"
                    .into();
            }
            let command = self.command(&format!("cs remove --force {}", as_arguments(&ids)));
            format!("{command} gives up the data that has no other replica")
        })
    }

    /// Completes "If it is lost, …". The command is named only once the cluster would accept it.
    pub fn remove_host(&self, host: &Host) -> String {
        let ids = Vec::from_iter(host.cs.iter().map(|cs| cs.id));
        match self.give_up(&Vec::from_iter(&host.cs)) {
            Some(way_out) => way_out,
            None if self.is_removable(&ids, None) => {
                format!("run {}", self.command(&format!("host remove {}", quote(&host.name))))
            }
            None => format!("first {}, to take over its replicas", self.add_host()),
        }
    }

    /// Says how to get rid of a disk that is lost or failing.
    pub fn replace_disk(&self, server: &CsReport) -> String {
        let new = NewDisk { host: server.host.clone(), bytes: server.allocated };
        match self.give_up(&[server]) {
            Some(way_out) => way_out,
            None if self.is_removable(&[server.id], Some(&new)) => {
                let command = self.command(&format!("disk replace {} PATH", server.id));
                format!("run {command} {}, with a new disk as PATH", on_host(&server.host))
            }
            None => format!(
                "first run {} {}, with a new disk as PATH",
                self.command("disk add PATH"),
                on_host(&server.host)
            ),
        }
    }
}
