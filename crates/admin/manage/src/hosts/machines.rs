//! Assigns every server, node and client to one machine, with the versions that it runs.

use super::inventory::ip_of;
use super::{Host, HostState, Hosts, Record, Survey, assemble, records, removal};
use crate::{Result, upgrade};
use session::leader::Leader;
use session::monitor::Snapshot;
use session::quorum::NoQuorum;
use session::{error_as, keys};
use std::collections::{BTreeMap, BTreeSet};
use types::NodeId;
use wire::admin::ProcessVersion;
use wire::description::{Purpose, SessionDescription};
use wire::hello::Release;
use wire::sites::Location;

/// A host with all that runs on it. Unlike [`Hosts::list`], this includes the machines that run only clients.
#[derive(Clone, Debug, Default)]
pub struct Machine {
    pub host: Host,
    /// A node can have another name than its host.
    pub nodes: Vec<String>,
    pub clients: Vec<ProcessVersion>,
    /// Those of the servers and clients that respond.
    pub versions: BTreeSet<Release>,
    /// A process is older than the newest one in the cluster.
    pub is_outdated: bool,
    /// This host may ask for its removal. [`Hosts::check_removal`] says whether that would succeed now.
    pub is_removable: bool,
}

impl Machine {
    fn of(host: Host) -> Machine {
        Machine { nodes: host.node.iter().map(|node| node.name.clone()).collect(), host, ..Machine::default() }
    }

    fn has_only_clients(&self) -> bool {
        !self.host.is_storage_host() && self.nodes.is_empty()
    }

    fn is_named(&self, name: &str) -> bool {
        self.host.name == name || self.nodes.iter().chain(self.host.cs.iter().map(|cs| &cs.host)).any(|own| own == name)
    }

    pub fn state(&self) -> HostState {
        let has_running_client = self.clients.iter().any(|client| client.support.is_some());
        if self.has_only_clients() && has_running_client { HostState::Up } else { self.host.state() }
    }

    /// Whether it stores nothing, or has a mount or a gateway. A command's short session does not count.
    pub fn is_client(&self) -> bool {
        let mut purposes = self.clients.iter().map(|client| SessionDescription::parse(&client.location).purpose);
        !self.host.is_storage_host() || purposes.any(|purpose| purpose != Purpose::FileCommand)
    }

    /// Its room, which is its site in a cluster with sites.
    pub fn site(&self) -> Option<String> {
        Location::of_room(self.host.location().first()?)?.site().map(String::from)
    }

    pub fn rack(&self) -> Option<String> {
        self.host.location().get(2).filter(|rack| !rack.is_empty()).cloned()
    }
}

impl Hosts<'_> {
    /// Lists the machines by name.
    pub fn machines(&self) -> Result<Vec<Machine>> {
        let name = self.0.name()?;
        // A scoped key cannot read the records.
        let records = match keys::is_scoped(name) {
            true => BTreeMap::new(),
            false => records::by_name(self.0.with_link(records::list)?.warn(self.0.observer())),
        };
        let snapshot = Leader::open(&self.0.at)?.monitor().poll()?;
        if !snapshot.report.current {
            return Err(anyhow::Error::from(NoQuorum::from_snapshot(name, &snapshot)).into());
        }
        let processes = snapshot.metadata.as_ref().map_or(&[][..], |status| &status.processes);
        let mut all = group(&snapshot, &records, processes);
        self.restrict_removal(&mut all)?;
        Ok(all)
    }

    /// Returns one machine for each host of [`Self::list`], with the same requests.
    pub fn list_as_machines(&self) -> Result<Vec<Machine>> {
        let Survey { hosts, metadata } = self.survey()?;
        let count = hosts.len();
        let mut all = Vec::from_iter(hosts.into_iter().map(|host| Machine { is_removable: true, ..Machine::of(host) }));
        add_processes(&mut all, metadata.as_ref().map_or(&[], |status| &status.processes));
        // The machines that run only clients have been appended.
        all.truncate(count);
        self.restrict_removal(&mut all)?;
        Ok(all)
    }

    fn restrict_removal(&self, all: &mut [Machine]) -> Result<()> {
        let own = removal::own_host(self.0)?;
        let has_server_key = self.0.require_server_key().is_ok();
        for machine in all {
            machine.is_removable &= has_server_key && own.as_ref() != Some(&machine.host.name);
        }
        Ok(())
    }

    pub fn machine(&self, name: &str) -> Result<Machine> {
        let found = self.machines()?.into_iter().find(|machine| machine.host.name == name);
        Ok(found
            .ok_or_else(|| error_as!(NotFound, "there is no host `{name}`; `pstorage host list` shows the hosts"))?)
    }
}

fn group(snapshot: &Snapshot, records: &BTreeMap<String, Record>, processes: &[ProcessVersion]) -> Vec<Machine> {
    let hosts = assemble(&snapshot.report, snapshot.nodes.as_ref(), records).into_iter();
    let (mut all, others): (Vec<_>, Vec<_>) = hosts
        .map(|host| Machine { is_removable: true, ..Machine::of(host) })
        .partition(|machine| machine.host.record.is_some() || !machine.host.cs.is_empty());
    others.into_iter().for_each(|other| merge_by_address(&mut all, other));
    // A server that has never reached this leader has no host name.
    for cs in snapshot.report.cs.iter().filter(|cs| cs.host.is_empty()) {
        let ip = ip_of(&cs.addr);
        let at_address = all.iter().filter(|machine| ip.is_some_and(|ip| machine.host.addresses.contains(&ip)));
        let name = only(at_address).map(|machine| machine.host.name.clone()).or(ip.map(|ip| ip.to_string()));
        named(&mut all, &name.unwrap_or_default()).host.cs.push(cs.clone());
    }
    add_processes(&mut all, processes);
    all.sort_by(|a, b| a.host.name.cmp(&b.host.name));
    all
}

fn add_processes(all: &mut Vec<Machine>, processes: &[ProcessVersion]) {
    let newest = upgrade::newest(processes);
    for process in processes {
        let machine = match process.node {
            NodeId::Mds(id) => all.iter_mut().find(|machine| machine.host.mds.iter().any(|mds| mds.id == id)),
            NodeId::Cs(id) => all.iter_mut().find(|machine| machine.host.cs.iter().any(|cs| cs.id == id)),
            NodeId::Client(_) => {
                let machine = named(all, SessionDescription::parse(&process.location).host);
                machine.clients.push(process.clone());
                Some(machine)
            }
        };
        if let Some((machine, support)) = machine.zip(process.support) {
            machine.versions.insert(support.release);
            machine.is_outdated |= (support.release, support.level) < (newest.release, newest.level);
        }
    }
}

fn only<T>(mut all: impl Iterator<Item = T>) -> Option<T> {
    all.next().filter(|_| all.next().is_none())
}

/// Adds a node or metadata server to the machine whose chunk servers have its address, or else as a machine of its own.
fn merge_by_address(all: &mut Vec<Machine>, other: Machine) {
    let shares_address = |machine: &&mut Machine| {
        let mut addresses = machine.host.cs.iter().filter_map(|cs| ip_of(&cs.addr));
        addresses.any(|ip| other.host.addresses.contains(&ip))
    };
    let Some(machine) = only(all.iter_mut().filter(shares_address)) else { return all.push(other) };
    machine.nodes.extend(other.nodes);
    machine.host.mds.extend(other.host.mds);
    machine.host.addresses.extend(other.host.addresses);
    if machine.host.node.is_none() {
        (machine.host.node, machine.host.is_agent_silent) = (other.host.node, other.host.is_agent_silent);
    }
}

/// Adds the machine if it is missing.
fn named<'a>(all: &'a mut Vec<Machine>, name: &str) -> &'a mut Machine {
    let name = if name.is_empty() { "(unknown)" } else { name };
    let index = all.iter().position(|machine| machine.is_named(name)).unwrap_or_else(|| {
        all.push(Machine::of(Host { name: name.into(), ..Host::default() }));
        all.len() - 1
    });
    &mut all[index]
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{CsId, Incarnation};
    use wire::admin::Support;
    use wire::status::{ClusterReport, CsReport};

    #[test]
    fn every_process_has_one_machine_and_an_old_one_marks_it() {
        let servers = [(1, "a", "10.0.0.1:2700"), (2, "b", "10.0.0.2:2700"), (3, "", "10.0.0.2:2701"), (4, "", "")];
        let cs = servers.map(|(id, host, addr)| CsReport {
            id: CsId(id),
            host: host.into(),
            addr: addr.into(),
            ..CsReport::default()
        });
        let report = Box::new(ClusterReport { cs: cs.into(), ..ClusterReport::default() });
        let (new, old) = (upgrade::newest(&[]), Support { release: Release::FIRST, level: 1 });
        let processes = [
            (NodeId::Cs(CsId(1)), "", new),
            (NodeId::Cs(CsId(2)), "", new),
            (NodeId::Client(Incarnation(1)), "a /mnt", old),
            (NodeId::Client(Incarnation(2)), "c nbd", new),
        ];
        let processes =
            processes.map(|(node, at, support)| ProcessVersion { node, location: at.into(), support: Some(support) });
        let all = group(&Snapshot { report, ..Snapshot::default() }, &BTreeMap::new(), &processes);
        let found =
            all.iter().map(|m| (&*m.host.name, m.host.cs.len(), m.versions.len(), m.is_outdated, m.is_removable));
        let expected = [
            ("(unknown)", 1, 0, false, false),
            ("a", 1, 2, true, true),
            ("b", 2, 1, false, true),
            ("c", 0, 1, false, false),
        ];
        assert_eq!(Vec::from_iter(found), expected);
        assert_eq!(all[3].state(), HostState::Up);
    }
}
