//! Injects the faults, and ends them as the hardware or the init system would.

use super::layout::{HOSTS, SITES};
use super::operator;
use super::schedule::Fault;
use super::site::Site;
use super::status;
use crate::faults::bit_rot::online::{Store, flip};
use anyhow::{Result, ensure};
use nix::sys::signal::Signal;
use testkit::hosts::Hosts;
use testkit::process::send_signal;
use testkit::rng::Rng;

const CORRUPT_BLOCKS: usize = 32;

impl Fault {
    /// Returns the hosts whose clients may fail. All others may only wait.
    pub fn victims(self) -> Vec<usize> {
        match self {
            Fault::KillProcess(_, "mdsd" | "csd") | Fault::FreezeProcess(_, "mdsd" | "csd") => vec![],
            Fault::Corrupt(..) | Fault::Fill(..) | Fault::Clock(..) => vec![],
            Fault::KillProcess(host, _) | Fault::FreezeProcess(host, _) => vec![host],
            Fault::KillHost(host) | Fault::FreezeHost(host) | Fault::PowerCut(host) | Fault::Isolate(host) => {
                vec![host]
            }
            Fault::Split(hosts) | Fault::CutLink(hosts) => hosts.into(),
            Fault::LoseSite(index) | Fault::CutSites(index) => SITES[index].into(),
            Fault::LoseQuorum(_) | Fault::Blackout => HOSTS.collect(),
        }
    }

    pub fn inject(self, site: &Site, rng: &Rng) -> Result<()> {
        match self {
            Fault::KillProcess(host, kind) => ensure_found(signal(site, host, kind, Signal::SIGKILL)?),
            Fault::FreezeProcess(host, kind) => ensure_found(signal(site, host, kind, Signal::SIGSTOP)?),
            Fault::KillHost(host) => site.with_hosts(|hosts| hosts.kill(host)),
            Fault::FreezeHost(host) => site.with_hosts(|hosts| hosts.freeze(host)),
            Fault::PowerCut(host) => site.with_hosts(|hosts| hosts.power_cut(host)),
            Fault::Isolate(host) => site.with_hosts(|hosts| hosts.isolate(host)),
            Fault::Split(minority) => change_links(site, minority, Hosts::cut),
            Fault::CutLink([from, to]) => site.with_hosts(|hosts| hosts.cut(from, to)),
            Fault::Corrupt(host, disk) => corrupt(site, host, disk, rng),
            Fault::Fill(host, disk) => site.sh(host, &format!("fill_disk {disk}")).map(drop),
            Fault::Clock(host, offset) => site.sh(host, &format!("jump_clock {offset:+}")).map(drop),
            Fault::LoseQuorum(hosts) => {
                hosts.into_iter().try_for_each(|host| ensure_found(signal(site, host, "mdsd", Signal::SIGSTOP)?))
            }
            Fault::CutSites(_) => site.with_hosts(|hosts| hosts.set_partition([&SITES[0], &SITES[1]], true)),
            Fault::LoseSite(_) | Fault::Blackout => site.with_hosts(|hosts| {
                self.victims().into_iter().try_for_each(|host| hosts.freeze(host))?;
                self.victims().into_iter().try_for_each(|host| hosts.power_cut(host))
            }),
        }
    }

    pub fn undo(self, site: &Site) -> Result<()> {
        match self {
            // The agent restarts these.
            Fault::KillProcess(_, "ha-manager" | "iscsi") | Fault::Clock(..) => Ok(()),
            // `status` says how to start these.
            Fault::KillProcess(_, "mdsd" | "csd" | "agent") => Ok(()),
            Fault::KillProcess(host, kind) => operator::start(site, host, kind),
            Fault::FreezeProcess(host, kind) => signal(site, host, kind, Signal::SIGCONT).map(drop),
            Fault::KillHost(host) | Fault::PowerCut(host) => operator::boot(site, &[host]),
            Fault::FreezeHost(host) => site.with_hosts(|hosts| hosts.thaw(host)),
            Fault::Isolate(host) => site.with_hosts(|hosts| hosts.reconnect(host)),
            Fault::Split(minority) => change_links(site, minority, Hosts::heal),
            Fault::CutLink([from, to]) => site.with_hosts(|hosts| hosts.heal(from, to)),
            Fault::Corrupt(..) => operator::scrub(site),
            Fault::Fill(host, disk) => site.sh(host, &format!("free_disk {disk}")).map(drop),
            Fault::LoseQuorum(hosts) => {
                // The leader's lease has expired by now.
                if status::is_healthy(site) {
                    site.monitor.report("`status` is healthy without a quorum".into());
                }
                hosts.into_iter().try_for_each(|host| signal(site, host, "mdsd", Signal::SIGCONT).map(drop))
            }
            Fault::CutSites(_) => site.with_hosts(|hosts| hosts.set_partition([&SITES[0], &SITES[1]], false)),
            Fault::LoseSite(_) | Fault::Blackout => operator::boot(site, &self.victims()),
        }
    }
}

/// Returns whether the host has such processes.
fn signal(site: &Site, host: usize, kind: &str, signal: Signal) -> Result<bool> {
    let processes = site.processes(host)?.into_iter().filter(|process| process.is_product && process.kind == kind);
    Ok(processes.filter(|process| send_signal(process.pid, signal).is_ok()).count() > 0)
}

fn ensure_found(is_found: bool) -> Result<()> {
    ensure!(is_found, "the process is not running");
    Ok(())
}

/// Changes all links between the minority and the other hosts.
fn change_links(site: &Site, minority: [usize; 2], change: fn(&mut Hosts, usize, usize) -> Result<()>) -> Result<()> {
    let mut pairs = HOSTS.filter(|host| !minority.contains(host)).flat_map(|host| minority.map(|own| (host, own)));
    site.with_hosts(|hosts| pairs.try_for_each(|(a, b)| change(hosts, a, b).and_then(|()| change(hosts, b, a))))
}

/// Flips a bit in some of the blocks of a running chunk server.
fn corrupt(site: &Site, host: usize, disk: usize, rng: &Rng) -> Result<()> {
    let store = Store::load(&site.host_dir(host).join(format!("data{disk}/disk/cs/store")))?;
    for _ in 0..CORRUPT_BLOCKS.min(store.blocks().len()) {
        let block = &store.blocks()[rng.below(store.blocks().len() as u64) as usize];
        flip(&store.path(&block.file), block.offset + rng.below(4096), rng)?;
    }
    Ok(())
}
