//! The remedies that depend on how the cluster was set up, or that the cluster refuses in some states.
//!
//! A command in backticks must work as it is printed. Only what the cluster cannot know, such as the `PATH` of a new disk, is
//! left to the operator.

use crate::racks::RACK;
use crate::servers::{format_ids, has_disk_failed};
use crate::space::rebuilds::list_hosts;
use crate::step::{Remedy, Step};
use manage::disks::{NewDisk, is_removable};
use manage::hosts::Host;
use session::monitor::Snapshot;
use std::collections::BTreeSet;
use terminal::escape;
use types::{CsId, Layout};
use wire::jobs::{Job, JobReport};
use wire::status::{ClusterReport, CsReport, CsState};

/// A new leader takes every chunk server for unresponsive until it registers. Advice that gives a server up allows far more
/// time for that than a command that only waits.
const REGISTRATION_SECONDS: u64 = 4 * ClusterReport::REGISTRATION_SECONDS;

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

    /// Returns the command of a step that has [arguments](Step::arguments).
    pub fn run(&self, step: &Step) -> String {
        self.command(&step.arguments().unwrap_or_default())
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
    pub fn restore_servers(&self) -> Remedy {
        match self.full_hosts() {
            names if names.is_empty() => {
                self.add_host().after("Bring back the chunk servers that are down, full or slow, or")
            }
            names => self.add_disks(names).after("Delete files or volumes, or"),
        }
    }

    /// Says how these hosts get more space.
    pub fn add_disks(&self, hosts: Vec<String>) -> Remedy {
        let there = if hosts.is_empty() {
            String::new()
        } else {
            format!(" on {}", list_hosts(hosts.iter().map(String::as_str), ", "))
        };
        let step = Step::AddDisks(hosts);
        let text = format!("run {}{there}", self.run(&step));
        Remedy::new(step, text)
    }

    /// Returns the names of the hosts on which every chunk server is full.
    pub fn full_hosts(&self) -> Vec<String> {
        let is_full = |cs: &CsReport| cs.alive && (cs.free == 0 || self.snapshot.health.out_of_space.contains(&cs.id));
        let hosts = crate::hosts::hosts_of(self.snapshot).into_iter();
        let full = hosts.filter(|host| !host.cs.is_empty() && host.cs.iter().all(is_full));
        full.map(|host| host.name).collect()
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
    pub fn add_host(&self) -> Remedy {
        let text = match self.has_joined_hosts() {
            true => format!("add a host with the command that {} prints", self.command("token create")),
            false => format!("run {} on another host", self.command("disk add PATH")),
        };
        match self.lacks_racks() {
            true => Remedy::new(Step::AddRack, format!("{text}, in a further rack")),
            false => Remedy::new(Step::AddHost { site: None }, text),
        }
    }

    /// Whether the replicas are to be in different racks, and fewer racks run than there are replicas.
    fn lacks_racks(&self) -> bool {
        let Snapshot { report, default_layout, sites, .. } = self.snapshot;
        let in_use = report.cs.iter().filter(|cs| cs.alive && cs.state != CsState::Releasing);
        let racks = BTreeSet::from_iter(in_use.map(|cs| &cs.site.location)).len();
        !sites.is_enabled && default_layout.is_some_and(|layout| layout.domain == RACK && racks < layout.norm.into())
    }

    /// Whether some of the replicas of a chunk have to share a failure domain.
    pub fn lacks_domains(&self) -> bool {
        let report = &self.snapshot.report;
        self.lacks_racks() || manage::hosts::replicas::usable_hosts(report) < report.norm.into()
    }

    /// Whether a job is copying or moving replicas, or can do so.
    pub fn is_copying(&self) -> bool {
        let report = &self.snapshot.report;
        let is_moving = |job: &JobReport| job.job < Job::Balance && !job.paused && job.copies > job.stuck;
        report.counting || report.joining > 0 || report.jobs.iter().any(is_moving)
    }

    /// Says how the cluster gets more metadata servers.
    pub fn add_metadata_servers(&self) -> String {
        match self.has_joined_hosts() {
            true => self.add_host().text,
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
    fn give_up(&self, servers: &[&CsReport]) -> Option<Remedy> {
        let Snapshot { report, encoding, records, .. } = self.snapshot;
        let unreadable = report.offline + encoding.as_ref().map_or(0, |status| status.counts.unreadable);
        if unreadable == 0 || servers.iter().all(|cs| cs.alive || cs.copies == 0) {
            return None;
        }
        // The loss can only be accepted once the servers without replicas have been given up too.
        let ids = Vec::from_iter(servers.iter().filter(|cs| !cs.alive).map(|cs| cs.id));
        let is_awaited = |id: &CsId| records.as_ref().is_none_or(|records| !records.given_up.contains(id));
        let awaited = Vec::from_iter(ids.into_iter().filter(is_awaited));
        Some(if awaited.is_empty() {
            let list = self.command("metadata lost");
            Remedy::new(
                Step::Wait,
                format!("its disks have been given up already, and {list} lists the files that need them"),
            )
        } else if self.is_leader_new() {
            Remedy::new(
                Step::Wait,
                "check again in a moment, because the new metadata leader may not have heard from it yet",
            )
        } else {
            let step = Step::GiveUp(awaited);
            let text = format!("{} gives up the data that has no other replica", self.run(&step));
            Remedy::new(step, text)
        })
    }

    /// Completes "If it is lost, …". The command is named only once the cluster would accept it.
    pub fn remove_host(&self, host: &Host) -> Remedy {
        let ids = Vec::from_iter(host.cs.iter().map(|cs| cs.id));
        if let Some(way_out) = self.give_up(&Vec::from_iter(&host.cs)) {
            return way_out;
        }
        // The command accepts a removal that has begun, but then waits for it.
        let is_stuck = !ids.is_empty()
            && self.staying(ids.clone()).is_empty()
            && self.snapshot.report.jobs.iter().any(|job| job.stuck > 0);
        if !is_stuck && self.is_removable(&ids, None) {
            let step = Step::RemoveHost(host.name.clone());
            let text = format!("run {}", self.run(&step));
            return Remedy::new(step, text);
        }
        let Remedy { text, step } = self.add_host();
        Remedy { text: format!("first {text}, to take over its replicas"), step }
    }

    /// Says how to get rid of a disk that is lost or failing.
    pub fn replace_disk(&self, server: &CsReport) -> Remedy {
        if let Some(way_out) = self.give_up(&[server]) {
            return way_out;
        }
        let there = format!("{}, with a new disk as PATH", on_host(&server.host));
        let new = NewDisk { host: server.host.clone(), bytes: server.allocated };
        let replace = Step::ReplaceDisk(server.id);
        let is_sibling = |cs: &CsReport| cs.id != server.id && cs.host == server.host && cs.state == CsState::Active;
        if self.snapshot.report.cs.iter().any(is_sibling) && self.is_removable(&[server.id], None) {
            let remove = Step::RemoveDisk(server.id);
            let text =
                format!("run {}. To keep the capacity, instead run {} {there}", self.run(&remove), self.run(&replace));
            Remedy::new(remove, text)
        } else if self.is_removable(&[server.id], Some(&new)) {
            let text = format!("run {} {there}", self.run(&replace));
            Remedy::new(replace, text)
        } else {
            let add = Step::AddDisks(vec![server.host.clone()]);
            let text = format!("first run {} {there}", self.run(&add));
            Remedy::new(add, text)
        }
    }
}
