//! Chooses the faults. The sequence depends only on the seed, apart from which half of the run a fault falls into.

use super::layout::{
    HOSTS, ISCSI_HOSTS, METADATA_HOSTS, SPARED_HOST, STORAGE_HOSTS, WITNESS, disk_count, services, site_of,
};
use testkit::rng::Rng;

/// The names for `--only`.
pub const KINDS: [&str; 15] = [
    "kill-process",
    "freeze-process",
    "kill-host",
    "freeze-host",
    "power-cut",
    "isolate",
    "split",
    "cut-link",
    "corrupt",
    "fill",
    "clock",
    "database",
    "quorum",
    "site",
    "site-link",
];
/// In seconds. They lie on both sides of the node lease, the session timeout and the limit for an outage.
const DURATIONS: [u64; 10] = [1, 2, 3, 5, 8, 8, 15, 20, 40, 70];
const DAY: i64 = 86_400;
/// A host that is a year ahead would find all certificates expired.
const CLOCK_OFFSETS: [i64; 6] = [-365 * DAY, -DAY, -90, 90, DAY, 90 * DAY];

#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Fault {
    /// Takes the host, and the subcommand that the process runs.
    KillProcess(usize, &'static str),
    FreezeProcess(usize, &'static str),
    KillHost(usize),
    FreezeHost(usize),
    PowerCut(usize),
    Isolate(usize),
    /// Two hosts reach only each other.
    Split([usize; 2]),
    /// Packets from the first host to the second are dropped.
    CutLink([usize; 2]),
    /// Takes the host, and the number of its disk.
    Corrupt(usize, usize),
    Fill(usize, usize),
    /// The wall clock gets this offset in seconds, and keeps it during later faults.
    Clock(usize, i64),
    /// Two of the three metadata servers freeze.
    LoseQuorum([usize; 2]),
    /// All hosts of the site with this index lose their power.
    LoseSite(usize),
    /// The link between the sites fails. Takes the index of the site that has to wait.
    CutSites(usize),
    /// All hosts lose their power.
    Blackout,
}

/// The hosts that have a role at the moment.
#[derive(Clone, Copy)]
pub struct Roles {
    pub database: usize,
    pub leader: usize,
}

pub struct Schedule {
    rng: Rng,
    kinds: Vec<&'static str>,
    /// The kinds that are left in this round, so that even a short run sees all.
    left: Vec<&'static str>,
}

impl Schedule {
    pub fn new(seed: u64, kinds: Vec<&'static str>) -> Schedule {
        Schedule { rng: Rng::from_parts(&[seed]), kinds, left: Vec::new() }
    }

    fn choose<T>(&self, all: impl IntoIterator<Item = T>) -> T {
        let mut all = Vec::from_iter(all);
        all.swap_remove(self.rng.below(all.len() as u64) as usize)
    }

    /// Returns a fault and its duration in seconds, or `None` if no kind is selected.
    pub fn next(&mut self, Roles { database, leader }: Roles, is_second_half: bool) -> Option<(Fault, u64)> {
        if self.left.is_empty() {
            self.left.clone_from(&self.kinds);
            self.left.extend(self.kinds.iter().filter(|kind| kind.ends_with("process")));
        }
        let index = self.rng.below(self.left.len() as u64) as usize;
        let kind = (index < self.left.len()).then(|| self.left.swap_remove(index))?;
        let host = self.choose(HOSTS);
        let storage_host = self.choose(STORAGE_HOSTS);
        let disk = self.choose(1..=disk_count(storage_host));
        let spare = |host| if is_second_half && host == SPARED_HOST { host + 1 } else { host };
        let process = |host| {
            let gateway = ISCSI_HOSTS.contains(&host).then_some("iscsi");
            let manager = (host != WITNESS).then_some("ha-manager");
            self.choose(services(host).into_iter().chain(manager).chain(gateway))
        };
        let fault = match kind {
            "kill-process" => Fault::KillProcess(spare(host), process(spare(host))),
            "freeze-process" => Fault::FreezeProcess(host, process(host)),
            "kill-host" => Fault::KillHost(spare(host)),
            "freeze-host" => Fault::FreezeHost(host),
            "power-cut" => Fault::PowerCut(spare(host)),
            "isolate" => Fault::Isolate(host),
            // The majority keeps a quorum and an iSCSI gateway.
            "split" => Fault::Split([self.choose([3, 5]), self.choose([1, 2, 4, 6, WITNESS])]),
            "cut-link" => Fault::CutLink([host, self.choose(HOSTS.filter(|other| *other != host))]),
            "corrupt" => Fault::Corrupt(storage_host, disk),
            "fill" => Fault::Fill(storage_host, disk),
            "clock" => Fault::Clock(host, self.choose(CLOCK_OFFSETS)),
            "site" => {
                let can_fail = |site: &usize| !is_second_half || Some(*site) != site_of(SPARED_HOST);
                Fault::LoseSite(self.choose((0..2).filter(can_fail)))
            }
            "site-link" => Fault::CutSites(usize::from(site_of(leader) == Some(0))),
            "database" => self.choose([
                Fault::PowerCut(spare(database)),
                Fault::FreezeHost(database),
                Fault::Isolate(database),
                Fault::KillProcess(spare(database), "agent"),
            ]),
            _ => {
                let first = self.choose(0..METADATA_HOSTS.len());
                Fault::LoseQuorum([first, first + 1].map(|index| METADATA_HOSTS[index % METADATA_HOSTS.len()]))
            }
        };
        let seconds = self.choose(DURATIONS);
        // A clock jump stays in effect, so a longer wait would only delay the next fault.
        Some((fault, if matches!(fault, Fault::Clock(..)) { seconds.min(8) } else { seconds }))
    }
}
