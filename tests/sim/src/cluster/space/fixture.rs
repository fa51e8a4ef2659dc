//! A running cluster of a [`Shape`], with what an operator and the hardware can do to it.
//!
//! The metadata servers, the guest and the operator have hosts of their own, so any host with disks can leave.

mod checking;

use super::check::priority::PriorityChecker;
use super::check::reserve::ReserveChecker;
use super::guest::{Action, Guest};
use super::shape::{Replicas, Shape};
use super::topology::{
    Disk, EMERGENCY_RESERVE_MIB, Kind, MARGIN_PERCENT, NOTICE_TIME, OFFLINE_TIMEOUT, RESERVE_PERCENT, Service, Topology,
};
use super::views::Views;
use crate::actor::{AdminOp, AppOp, HostId, Role, SlotId};
use crate::cluster::{ClusterConfig, METADATA_SERVERS, MetaActor, Sizes, Switches, application, servers};
use crate::disks::Tear;
use crate::network::NetConfig;
use crate::rng::Rng;
use crate::trace::Sink;
use crate::world::{MS, S, World};
use meta_state::ROOT;
use std::rc::Rc;
use types::{BLOCK, CsId, Incarnation, InodeId, Layout, MdsId};
use wire::names::{MetaOp, MetaOutcome};
use wire::settings;

/// Number of ids for chunk servers, including those that are added during a run.
const DISKS_MAX: u32 = 48;
const SIZES: Sizes = Sizes { segment: 1 << 20, ..Sizes::SMALL };
const MDS: [MdsId; METADATA_SERVERS as usize] = [MdsId(1), MdsId(2), MdsId(3)];
/// The leader learns from heartbeats how full the servers are, so the guest must not fill them between two of those.
const FILL_TIME: u64 = 6 * S;
/// How long a request may take while all hosts run.
const REQUEST_LIMIT: u64 = 60 * S;
/// How long the leader avoids a disk that was slow.
const SLOW_DISK_AVOIDED: u64 = 300 * S;

/// How a host leaves.
#[derive(Clone, Copy, Debug)]
pub enum Departure {
    PowerLoss,
    Kill,
}

pub struct Fixture {
    pub world: World,
    pub shape: Shape,
    pub topology: Topology,
    pub views: Views,
    pub guest: Guest,
    /// The number of files, counted from the first, that the guest uses by itself while time passes.
    pub busy_files: u32,
    /// Those files also get a little new data.
    pub adds_data: bool,
    /// The hosts that are in racks of their own.
    pub in_own_rack: Vec<u32>,
    config: ClusterConfig,
    rng: Rng,
    hosts: Vec<HostId>,
    pub mds: Vec<SlotId>,
    pub operator: SlotId,
    pub inodes: Vec<InodeId>,
    next_tick: u64,
    /// It is `None` until the cluster has been filled.
    reserve: Option<ReserveChecker>,
    priority: PriorityChecker,
}

impl Fixture {
    /// Builds the cluster. [`Self::fill`] starts it.
    pub fn new(shape: Shape, switches: Switches, mut rng: Rng, listen: Option<Sink>) -> Fixture {
        let mut world = World::new(rng.next(), NetConfig::RELIABLE);
        if let Some(sink) = listen {
            world.trace.listen(sink);
        }
        crate::cluster::progress::Monitor::watch(&mut world);
        world.note(|| format!("EVENT {shape:?}"));
        let config = ClusterConfig {
            sites: shape.sites,
            racks: shape.racks,
            switches,
            sizes: SIZES,
            ..ClusterConfig::default()
        };
        let mds = add_metadata_servers(&mut world, &shape, config);
        let [guest, operator] = ["guest", "operator"].map(|name| {
            let host = world.add_host();
            let start =
                move |ctx| application::open(ctx, MDS.to_vec(), switches.rules, (true, false), false, SIZES, "");
            world.add_slot(name, Role::Client, host, 4096, Box::new(start))
        });
        for slot in world.all_slots() {
            world.start_later(slot, MS);
        }
        let topology = Topology {
            now: 0,
            disks: Vec::new(),
            kind: if shape.racks > 0 { Kind::Rack } else { Kind::Host },
            sites: shape.sites,
            is_strict: shape.is_strict,
            declared_down: Default::default(),
        };
        let mut fixture = Fixture {
            world,
            topology,
            views: Views::default(),
            guest: Guest::new(guest, shape.files.len(), rng.fork(1)),
            busy_files: 0,
            adds_data: false,
            in_own_rack: Vec::new(),
            config,
            rng,
            hosts: Vec::new(),
            mds,
            operator,
            inodes: Vec::new(),
            next_tick: 0,
            reserve: None,
            priority: PriorityChecker::default(),
            shape,
        };
        for disks in fixture.shape.hosts.clone() {
            fixture.add_host(&disks);
        }
        fixture
    }

    pub fn host_count(&self) -> u32 {
        self.hosts.len() as u32
    }

    /// Adds a host with disks of these sizes, in MiB.
    pub fn add_host(&mut self, disks: &[u32]) {
        self.hosts.push(self.world.add_host());
        for mib in disks {
            self.add_disk(self.host_count() - 1, *mib);
        }
    }

    pub fn add_disk(&mut self, host: u32, mib: u32) {
        let cs = CsId(servers::FIRST_CS + self.topology.disks.len() as u32);
        // A resync stores a whole replica in one record, which may take a quarter of the journal.
        let journal = (4 * self.replica_max()).next_multiple_of(1 << 20) + (1 << 20);
        let racks = if self.in_own_rack.contains(&host) { host + 1 } else { self.config.racks };
        let config = ClusterConfig {
            sizes: Sizes { segments: mib, journal, ..SIZES },
            racks,
            reports_disks: true,
            ..self.config
        };
        let rules = config.switches.rules;
        let start = move |ctx| servers::start_chunk_server(ctx, cs, (host, 0), &MDS, rules, &config, Incarnation::NONE);
        let name = format!("cs {}", cs.0);
        let slot = self.world.add_slot(&name, Role::Cs, self.hosts[host as usize], SIZES.ring, Box::new(start));
        self.world.start_later(slot, MS);
        self.topology.disks.push(Disk {
            cs,
            slot,
            host,
            rack: host.checked_rem(config.racks).unwrap_or(0),
            site: host.checked_rem(config.sites).unwrap_or(0),
            is_running: true,
            switched_at: self.world.now(),
            service: Service::Unregistered,
            service_since: 0,
            impaired_until: 0,
            was_slow: false,
            capacity: 0,
            allocated: 0,
        });
    }

    /// Creates the files, and writes this percentage of what they can hold with all their replicas in separate domains.
    pub fn fill(&mut self, percent: u64) -> Result<(), String> {
        self.run_for(2 * S)?;
        self.create_files()?;
        self.run_for(NOTICE_TIME)?;
        let files = self.shape.files.len() as u64;
        let total = self.capacity_for_files() * percent / 100;
        let blocks = self.shape.density.blocks();
        let mut written = 0;
        while written < total {
            let count = self.rng.range(blocks.start, blocks.end);
            let file = self.rng.below(files) as u32;
            let bytes = count * u64::from(BLOCK);
            self.guest.begin(&mut self.world, file, Action::Create(count as u32));
            self.wait_for_guest()?;
            self.run_for(FILL_TIME * bytes / total)?;
            written += bytes;
        }
        self.run_for(2 * S)?;
        self.reserve = Some(ReserveChecker::new(&self.topology, self.replica_max()));
        self.world.note(|| "EVENT the cluster is filled".into());
        Ok(())
    }

    fn create_files(&mut self) -> Result<(), String> {
        for (file, replicas) in (0..).zip(self.shape.files.clone()) {
            self.guest.begin(&mut self.world, file, Action::Close);
            self.wait_for_guest()?;
            let lookup = MetaOp::Lookup { parent: ROOT, name: application::file_name(file) };
            let leader = self.leader().and_then(|slot| self.world.node::<MetaActor>(slot));
            let Some(Ok(MetaOutcome::Attr { attr, .. })) = leader.map(|leader| leader.0.state().query(&lookup)) else {
                return Err(format!("file {file} was not created"));
            };
            self.inodes.push(attr.ino);
            self.set_replicas(file, replicas);
        }
        Ok(())
    }

    /// Returns the most bytes for which the domains can hold an even share of the replicas.
    fn capacity_for_files(&self) -> u64 {
        let files = &self.shape.files;
        let norm = files.iter().map(|file| u64::from(file.0)).sum::<u64>().div_ceil(files.len() as u64);
        let norm = norm.min(self.topology.disks.len() as u64);
        let kind = if self.shape.sites > 0 { Kind::Site } else { self.topology.kind };
        let mut domains = std::collections::BTreeMap::<u32, u64>::new();
        for disk in &self.topology.disks {
            *domains.entry(disk.domain(kind)).or_default() += disk.usable();
        }
        let share = norm.div_ceil(domains.len() as u64);
        let fits =
            |bytes: &u64| domains.values().map(|usable| (bytes * share).min(*usable)).sum::<u64>() >= bytes * norm;
        (1..).map(|step| step << 16).take_while(fits).last().unwrap_or(0)
    }

    fn replica_max(&self) -> u64 {
        (self.shape.density.blocks().end - 1) * u64::from(BLOCK)
    }

    /// Waits until the guest's requests have ended.
    pub fn wait_for_guest(&mut self) -> Result<(), String> {
        let limit = self.world.now() + REQUEST_LIMIT;
        while !self.guest.is_idle() {
            if self.world.now() > limit {
                return Err(format!("stall: the guest waits for {}", self.guest.describe_requests()));
            }
            self.run_for(5 * MS)?;
        }
        Ok(())
    }

    /// Returns all hosts, and lets the repairs finish. Then the guest writes and verifies each chunk.
    pub fn finish(&mut self) -> Result<(), String> {
        self.world.note(|| "EVENT all hosts return".into());
        for host in 0..self.host_count() {
            self.bring_back(host);
        }
        self.settle()?;
        self.busy_files = 0;
        self.wait_for_guest()?;
        for action in [Action::Verify, Action::Overwrite] {
            for file in 0..self.shape.files.len() as u32 {
                for index in 0..self.guest.chunks_in(file) {
                    self.guest.begin_at(&mut self.world, file, index, action);
                    self.wait_for_guest()?;
                }
            }
        }
        Ok(())
    }

    pub fn leave(&mut self, host: u32, departure: Departure) {
        for disk in self.topology.disks.iter_mut().filter(|disk| disk.host == host && disk.is_running) {
            disk.is_running = false;
            disk.switched_at = self.world.now();
            if matches!(departure, Departure::Kill) {
                self.world.kill(disk.slot);
            }
        }
        if matches!(departure, Departure::PowerLoss) {
            self.world.power_off(self.hosts[host as usize], Tear::None);
        }
    }

    /// Starts a host, and its site's metadata server, unless they run.
    pub fn bring_back(&mut self, host: u32) {
        self.world.power_on(self.hosts[host as usize]);
        let is_away = |disk: &&mut Disk| disk.host == host && !disk.is_running && disk.service != Service::Removed;
        for disk in self.topology.disks.iter_mut().filter(is_away) {
            disk.is_running = true;
            disk.switched_at = self.world.now();
            self.world.start_later(disk.slot, self.rng.range(20 * MS, 500 * MS));
            if let Some(reserve) = &mut self.reserve {
                reserve.record_return(disk);
            }
        }
        if let Some(site) = host.checked_rem(self.shape.sites) {
            self.world.power_on(self.world.slot(self.mds[site as usize]).host);
        }
    }

    pub fn power_off_metadata_server(&mut self, site: u32) {
        self.world.power_off(self.world.slot(self.mds[site as usize]).host, Tear::None);
    }

    pub fn has_all_metadata_servers(&self) -> bool {
        self.mds.iter().all(|slot| self.world.is_up(*slot))
    }

    pub fn leader(&mut self) -> Option<SlotId> {
        let world = &mut self.world;
        self.mds.iter().copied().find(|slot| world.node::<MetaActor>(*slot).is_some_and(|mds| mds.0.is_leader()))
    }

    pub fn restart_leader(&mut self) {
        if let Some(leader) = self.leader() {
            self.world.kill(leader);
            self.world.start_later(leader, S);
        }
    }

    /// The leader may refuse.
    pub fn drain(&mut self, cs: CsId) {
        self.world.submit(self.operator, self.world.now(), AppOp::Admin(AdminOp::Release(cs.0)));
    }

    pub fn set_replicas(&mut self, file: u32, replicas: Replicas) {
        self.shape.files[file as usize] = replicas;
        let op = AdminOp::SetReplicas(self.inodes[file as usize].0, replicas);
        self.world.submit(self.operator, self.world.now() + u64::from(file), AppOp::Admin(op));
    }

    /// Another user of the disk's file system takes all free space for this time.
    pub fn fill_disk(&mut self, cs: CsId, time: u64) {
        let until = self.world.now() + time;
        let slot = self.impair(cs, until).slot;
        self.world.slot_mut(slot).disk.full_until = until;
    }

    pub fn slow_disk(&mut self, cs: CsId, time: u64) {
        let disk = self.impair(cs, self.world.now() + time + SLOW_DISK_AVOIDED);
        disk.was_slow = true;
        let slot = disk.slot;
        self.world.slow_disk(slot, 800, time);
    }

    fn impair(&mut self, cs: CsId, until: u64) -> &mut Disk {
        let disk = &mut self.topology.disks[(cs.0 - servers::FIRST_CS) as usize];
        disk.impaired_until = disk.impaired_until.max(until);
        disk
    }
}

fn add_metadata_servers(world: &mut World, shape: &Shape, config: ClusterConfig) -> Vec<SlotId> {
    let (norm, min) = shape.files[0];
    let layout = Layout {
        chunk_log2: SIZES.chunk_log2,
        stripe_log2: SIZES.chunk_log2,
        norm,
        min,
        domain: if shape.racks > 0 { 2 } else { 1 },
        ..Layout::default()
    };
    let settings = [
        (settings::OFFLINE_TIMEOUT, OFFLINE_TIMEOUT / MS),
        (settings::MAX_OFFLINE_HOSTS, 0),
        (settings::FILL_MARGIN, MARGIN_PERCENT),
        (settings::GUEST_RESERVE, RESERVE_PERCENT),
        (settings::RESERVE_LIMIT, EMERGENCY_RESERVE_MIB),
        (settings::STRICT_DOMAINS, shape.is_strict.into()),
    ];
    let state = servers::initial_state_with(layout, DISKS_MAX, &config, &settings);
    let add = |id: MdsId| {
        let host = world.add_host();
        let state = state.clone();
        let start = move |ctx| servers::start_metadata_server(ctx, id, &MDS, &state, &config, Rc::default());
        world.add_slot(&format!("mds {}", id.0), Role::Mds, host, 4096, Box::new(start))
    };
    MDS.map(add).to_vec()
}
