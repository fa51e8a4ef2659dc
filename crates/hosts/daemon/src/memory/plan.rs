//! Divides a host's memory between its processes. `docs/guide/planning.md` explains the figures.

use super::Budget;
use chunk::{Bounds, Caches};
use serde::Serialize;
use terminal::units;
use types::plural;

const MIB: u64 = 1 << 20;
/// The least that [`Budget::Auto`] leaves to the operating system and to other programs.
const SYSTEM_MIN: u64 = 512 * MIB;

// What the processes need besides the limits that a plan chooses.
/// The agent, the host manager, the HA manager, the dashboard, the disk monitor, the backup scheduler and the mirror service.
const SERVICES: u64 = 64 * MIB;
const METADATA_SERVER: u64 = 64 * MIB;
/// The process, its ring, its resyncs, and the freed memory that its allocator retains.
const CHUNK_SERVER: u64 = 128 * MIB;
const GATEWAY: u64 = 32 * MIB;
/// The requests that one thread of a gateway has at the chunk servers.
const GATEWAY_THREAD: u64 = 96 * MIB;
const MOUNT: u64 = 128 * MIB;
const BACKUP: u64 = 128 * MIB;
/// The part of the budget that the metadata may never take, unless that would leave it less than an eighth.
const BESIDE_METADATA: u64 = 1280 * MIB;

const DEFAULT_READ_CACHE: usize = 128 << 20;
const DEFAULT_NBD_BUFFERS: u64 = 256 * MIB;
const DEFAULT_NBD_THREADS: u64 = 8;
/// What one NBD connection may hold.
const NBD_BUFFERS_MIN: u64 = 32 * MIB;
const CACHE_PERCENT_MIN: u64 = 3;
/// With shorter queues, the burst of a single client would mostly be dropped and resent.
const REQUEST_PERCENT_MIN: u64 = 13;

/// Determines which processes a host runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    Storage,
    /// A storage host without a gateway or mounts.
    Container,
    Witness,
    Client,
}

impl Role {
    pub fn new(has_servers: bool, is_container: bool, is_witness: bool) -> Role {
        match has_servers {
            false => Role::Client,
            true if is_witness => Role::Witness,
            true if is_container => Role::Container,
            true => Role::Storage,
        }
    }

    pub fn has_gateway(self) -> bool {
        matches!(self, Role::Storage | Role::Client)
    }

    pub fn has_metadata_server(self) -> bool {
        self != Role::Client
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Machine {
    /// The physical memory in bytes, or a control group's lower limit.
    pub memory: u64,
    /// Whether `memory` is that of a control group.
    pub is_limited: bool,
    pub disks: u64,
    pub role: Role,
}

impl Machine {
    fn automatic_budget(&self) -> u64 {
        match self.role {
            // A pod's limit includes neither the operating system nor other programs.
            Role::Container if self.is_limited => self.memory / 8 * 7,
            _ => self.memory - (self.memory / 4).max(SYSTEM_MIN).min(self.memory / 2),
        }
    }

    /// Returns what the processes may use together if they all reach these limits, without the metadata.
    fn peak(&self, limits: &Limits) -> u64 {
        let gateway = GATEWAY + limits.nbd_buffers + limits.nbd_threads * GATEWAY_THREAD;
        let others = match self.role {
            Role::Storage => METADATA_SERVER + BACKUP + MOUNT + gateway,
            Role::Container => METADATA_SERVER + BACKUP,
            Role::Witness => METADATA_SERVER,
            Role::Client => MOUNT + gateway,
        };
        SERVICES + others + self.disks * (CHUNK_SERVER + limits.cache_bytes() + limits.request_bytes())
    }

    /// It does not depend on the disks, because a new disk must not stop the cluster from creating files.
    fn metadata_limit(&self, budget: u64) -> Option<u64> {
        let half = self.memory / 2;
        let limit = match self.role {
            Role::Storage | Role::Container => {
                (budget.saturating_sub(BESIDE_METADATA).max(budget / 8) / MIB * MIB).min(half)
            }
            Role::Witness => half,
            Role::Client => return None,
        };
        // Without a budget, a metadata server overlooks the limits of cgroup v1.
        (limit < half || self.is_limited).then_some(limit)
    }
}

/// Sizes are in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// Of each chunk server.
    pub caches: Caches,
    pub bounds: Bounds,
    /// What the connections of an NBD gateway share.
    pub nbd_buffers: u64,
    /// The most threads that an NBD gateway starts by default.
    pub nbd_threads: u64,
    /// Replaces the default of `mds.memory.limit` while this host has the leader.
    pub metadata: Option<u64>,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits::scaled(100)
    }
}

impl Limits {
    /// Queues shrink only half as much as caches, because a full queue drops requests.
    fn scaled(percent: u64) -> Limits {
        let share = |bytes: u64, percent: u64| bytes / MIB * percent / 100 * MIB;
        let cache = |bytes: usize| share(bytes as u64, percent) as usize;
        let queue = |bytes: u64| share(bytes, (2 * percent).clamp(REQUEST_PERCENT_MIN, 100));
        let (caches, bounds) = (Caches::default(), Bounds::default());
        Limits {
            caches: Caches {
                overlay: cache(caches.overlay),
                read: cache(DEFAULT_READ_CACHE),
                map: cache(caches.map),
                versions: cache(caches.versions),
                manifests: cache(caches.manifests),
            },
            bounds: Bounds {
                writes: queue(bounds.writes),
                old_content: queue(bounds.old_content),
                queued_writes: queue(bounds.queued_writes),
                reads: queue(bounds.reads),
            },
            nbd_buffers: share(DEFAULT_NBD_BUFFERS, percent).max(NBD_BUFFERS_MIN),
            nbd_threads: (DEFAULT_NBD_THREADS * percent / 100).max(1),
            metadata: None,
        }
    }

    /// Returns a server's caches. The sizes in its `cs.json` take precedence, unless they are the defaults.
    pub(crate) fn caches_of_server(&self, read: u64, map: Option<u64>) -> Caches {
        Caches {
            read: if read == DEFAULT_READ_CACHE as u64 { self.caches.read } else { read as usize },
            map: map.map_or(self.caches.map, |bytes| bytes.clamp(1 << 20, 1 << 40) as usize),
            ..self.caches
        }
    }

    /// The size of the map for direct reads that goes with these caches.
    pub(crate) fn read_map_bytes(caches: &Caches) -> usize {
        caches.map / 4
    }

    /// All caches of one chunk server.
    pub fn cache_bytes(&self) -> u64 {
        let Caches { overlay, read, map, versions, manifests } = self.caches;
        (overlay + read + map + Limits::read_map_bytes(&self.caches) + versions + manifests) as u64
    }

    /// All requests of one chunk server. [`Bounds`] says why some limits count more than once.
    pub fn request_bytes(&self) -> u64 {
        let Bounds { writes, old_content, queued_writes, reads } = self.bounds;
        writes + 2 * old_content + queued_writes + 3 * reads
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Sizing {
    Defaults,
    Reduced,
    /// Even the smallest limits exceed the budget.
    TooSmall,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Plan {
    pub setting: Budget,
    pub machine: Machine,
    /// The bytes that pstorage may use. With [`Budget::Off`], it is what `auto` would allow.
    pub budget: u64,
    pub sizing: Sizing,
    pub limits: Limits,
    /// The bytes that the processes need with these limits, including the share for metadata.
    pub needed: u64,
}

impl Plan {
    /// Chooses the largest limits that fit, but none above its default.
    pub fn new(setting: Budget, machine: Machine) -> Plan {
        let budget = if let Budget::Bytes(bytes) = setting { bytes } else { machine.automatic_budget() };
        // Metadata at an eighth of the budget is resident in a sixth.
        let for_metadata = if machine.role.has_metadata_server() { budget / 6 } else { 0 };
        let needed = |limits: &Limits| machine.peak(limits) + for_metadata;
        let fits = |limits: &Limits| setting == Budget::Off || needed(limits) <= budget;
        let (sizing, mut limits) = match (CACHE_PERCENT_MIN..=100).rev().map(Limits::scaled).find(fits) {
            Some(limits) if limits == Limits::default() => (Sizing::Defaults, limits),
            Some(limits) => (Sizing::Reduced, limits),
            None => (Sizing::TooSmall, Limits::scaled(CACHE_PERCENT_MIN)),
        };
        limits.metadata = machine.metadata_limit(budget).filter(|_| setting != Budget::Off);
        Plan { setting, machine, budget, sizing, limits, needed: needed(&limits) }
    }

    /// The default of `mds.memory.limit` while this host has the leader.
    pub fn metadata_limit(&self) -> u64 {
        self.limits.metadata.unwrap_or(self.machine.memory / 2)
    }

    /// Describes the problem of a host that is too small.
    pub fn shortage(&self) -> Option<String> {
        let disks = match self.machine.disks {
            0 => String::new(),
            count => format!(" for {}", plural::count(count, "disk")),
        };
        let remedy = if matches!(self.setting, Budget::Bytes(_)) { "Raise the budget" } else { "Add memory" };
        let or_fewer = if self.machine.disks > 1 { ", or use fewer disks" } else { "" };
        let [memory, budget, needed] = [self.machine.memory, self.budget, self.needed].map(units::bytes);
        (self.sizing == Sizing::TooSmall).then(|| {
            format!(
                "this host has too little memory{disks}: pstorage may use {budget} of its {memory}, but needs up to {needed} \
                 with the smallest caches, so the kernel may kill its processes under load. {remedy}{or_fewer}"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROLES: [Role; 4] = [Role::Storage, Role::Container, Role::Witness, Role::Client];
    /// `MemTotal` of a machine with 2 GiB.
    const SMALL: u64 = 1960;

    fn machine(mib: u64, disks: u64) -> Machine {
        Machine { memory: mib * MIB, is_limited: false, disks, role: Role::Storage }
    }

    fn automatic(mib: u64, disks: u64) -> Plan {
        Plan::new(Budget::Auto, machine(mib, disks))
    }

    #[test]
    fn the_defaults_are_those_of_earlier_releases() {
        let limits = Limits::default();
        assert_eq!(
            (limits.caches, limits.bounds),
            (Caches { read: 128 << 20, ..Caches::default() }, Bounds::default())
        );
        assert_eq!((limits.nbd_buffers, limits.nbd_threads, limits.metadata), (256 * MIB, 8, None));
    }

    #[test]
    fn ample_memory_or_no_budget_keeps_the_defaults() {
        let off = Plan::new(Budget::Off, machine(512, 12));
        for plan in [automatic(6 << 10, 1), automatic(8 << 10, 2), automatic(16 << 10, 4), automatic(1 << 20, 60), off]
        {
            assert_eq!((plan.sizing, plan.limits, plan.shortage()), (Sizing::Defaults, Limits::default(), None));
        }
    }

    #[test]
    fn two_gib_suffice_for_three_disks() {
        let plans = [1, 2, 3, 4].map(|disks| automatic(SMALL, disks));
        assert_eq!(
            plans.map(|plan| plan.sizing),
            [Sizing::Reduced, Sizing::Reduced, Sizing::Reduced, Sizing::TooSmall]
        );
        assert!(plans.iter().all(|plan| plan.budget == (SMALL - 512) * MIB && plan.metadata_limit() == 181 * MIB));
        let message = plans[3].shortage().unwrap();
        assert!(message.contains("for 4 disks: pstorage may use 1.4 GiB of its 1.9 GiB"), "{message}");
        assert_eq!(automatic(960, 1).sizing, Sizing::TooSmall);
    }

    #[test]
    fn limits_fit_grow_with_memory_and_shrink_with_disks() {
        let sizes = |plan: Plan| [plan.limits.cache_bytes(), plan.limits.request_bytes(), plan.limits.nbd_buffers];
        let is_at_most = |a: Plan, b: Plan| sizes(a).iter().zip(sizes(b)).all(|(a, b)| *a <= b);
        for (role, mib) in ROLES.into_iter().flat_map(|role| (0..12_000).step_by(149).map(move |mib| (role, mib))) {
            let plan = |mib, disks| Plan::new(Budget::Auto, Machine { role, ..machine(mib, disks) });
            for disks in 0..5 {
                let (this, larger, fuller) = (plan(mib, disks), plan(mib + 149, disks), plan(mib, disks + 1));
                assert_eq!(this.needed > this.budget, this.sizing == Sizing::TooSmall, "{this:?}");
                assert!(is_at_most(this, larger) && is_at_most(fuller, this), "{this:?}");
                assert!(
                    this.metadata_limit() <= larger.metadata_limit()
                        && this.metadata_limit() == fuller.metadata_limit()
                );
                assert!(this.limits.bounds.old_content >= 4 * MIB && this.limits.caches.manifests > 0);
            }
        }
    }

    #[test]
    fn a_pod_may_use_most_of_its_limit_but_not_of_its_node() {
        let pod =
            |is_limited| Plan::new(Budget::Auto, Machine { is_limited, role: Role::Container, ..machine(1024, 1) });
        assert_eq!((pod(true).budget, pod(true).sizing), (896 * MIB, Sizing::Reduced));
        assert_eq!(pod(false).budget, 512 * MIB);
    }

    #[test]
    fn a_small_witness_or_client_is_enough() {
        for role in [Role::Witness, Role::Client] {
            let plan = Plan::new(Budget::Auto, Machine { role, ..machine(960, 0) });
            assert_eq!((plan.shortage(), plan.limits.metadata), (None, None));
        }
    }

    #[test]
    fn explicit_sizes_take_precedence() {
        let plan = Plan::new(Budget::Bytes(automatic(SMALL, 1).budget), machine(64 << 10, 1));
        assert_eq!(plan.limits, automatic(SMALL, 1).limits);
        assert_eq!(plan.limits.caches_of_server(128 * MIB, None), plan.limits.caches);
        let own = plan.limits.caches_of_server(256 * MIB, Some(512 * MIB));
        assert_eq!(own, Caches { read: 256 << 20, map: 512 << 20, ..plan.limits.caches });
        assert_eq!(Plan::new(Budget::Bytes(u64::MAX), machine(512, 1)).limits, Limits::default());
    }
}
