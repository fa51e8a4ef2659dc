//! The production cluster under simulation: three metadata servers and four chunk servers, usually each of these
//! on a host of its own, as is each client.

mod application;
pub mod attachment;
mod bounds;
pub mod coordination;
mod corruption;
mod gateway;
mod locking;
pub mod mixed;
mod pages;
pub mod progress;
pub mod scenarios;
mod servers;
mod shards;
mod sizes;
pub mod snapshots;
pub mod space;
#[cfg(feature = "status")]
pub mod status;
mod survey;
mod switches;
pub mod writeback;

use crate::actor::{AdminOp, HostId, Role, SlotId};
use crate::rng::Rng;
use crate::system::{Load, System};
use crate::world::World;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use survey::Survey;
use types::{CsId, Durability, Incarnation, Layout, MdsId};
use wire::sites::Location;

pub use application::Application;
use pages::PageCache;
pub use servers::{ChunkActor, MetaActor};
pub use sizes::Sizes;
pub use switches::Switches;

/// Blocks of a chunk in the default sizes.
const CHUNK_BLOCKS: u32 = Sizes::SMALL.chunk_blocks();
const METADATA_SERVERS: u32 = 3;
/// Number of extra metadata servers registered for runs with membership changes. The first runs as a follower from the
/// start; each of the others starts when a server has left.
const SUCCESSORS: u32 = 3;

/// The configuration of a simulated cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClusterConfig {
    /// Target number of replicas.
    pub norm: u8,
    /// Minimum number of replicas needed to acknowledge a write.
    pub min: u8,
    /// The durability guarantee of an acknowledged write.
    pub durability: Durability,
    /// Number of files that the workload uses.
    pub files: u32,
    /// Number of clients.
    pub clients: u32,
    /// Number of chunk servers.
    pub servers: u32,
    /// The last this many chunk servers are second disks of the first hosts.
    pub second_disks: u32,
    /// `mds.alloc.strict_domains` is on, and every view is checked against it.
    pub strict_domains: bool,
    /// The chunk servers know their disks, as real ones do. Only then do they report that they are out of space.
    pub reports_disks: bool,
    /// Number of sites, over which the hosts are dealt in turn, or 0. With two, the third metadata server is a witness.
    pub sites: u32,
    /// Number of racks, over which the hosts are dealt in turn, or 0.
    pub racks: u32,
    /// If files are erasure coded, the fewest parity shards that they have.
    pub parity: Option<u8>,
    /// The gateways may use write proxies.
    pub shares: bool,
    /// The protocol rules that are enabled.
    pub switches: Switches,
    /// Disks may be corrupted, and are scrubbed continuously.
    pub corruption: bool,
    /// Clients cache attributes.
    pub caches_attrs: bool,
    /// Every second client has a simulated kernel page cache.
    pub pages: bool,
    /// The clients are gateways, and the files are volumes. Only scenarios support this.
    pub gateways: bool,
    /// The writes of the gateways' guests have force unit access.
    pub fua: bool,
    /// Wait for an offline server to restart before re-replicating its chunks elsewhere.
    pub waits_for_restarts: bool,
    /// Metadata servers are replaced, the last chunk server is in tier 1, and files move between tiers.
    pub membership_changes: bool,
    /// Records of more than one block are relayed.
    pub relays: bool,
    /// Chunk servers have a read cache.
    pub caches: bool,
    /// If set, clients read the chunk servers' disks themselves, with read maps of this many bytes.
    pub read_map_bytes: Option<usize>,
    /// If set, the cluster starts at feature level 1, and is raised to the newest from this log index on.
    pub upgrade_at: Option<u64>,
    /// If set, metadata servers do this little per turn, and spread their work as those of a large cluster do.
    pub turn_budget: Option<usize>,
    /// Chunk servers accept so little work that requests have to wait, and clients of volumes send bursts.
    pub tight_bounds: bool,
    /// Sizes of chunks, records and journals.
    pub sizes: Sizes,
}

impl ClusterConfig {
    /// Returns the site of the chunk server or the client with this index. It is empty if there are no sites.
    fn site_of(&self, index: u32) -> String {
        index.checked_rem(self.sites).map(|site| format!("site{site}")).unwrap_or_default()
    }

    /// Returns the rack of the host with this index. It is empty if there are no racks.
    fn rack_of(&self, host: u32) -> String {
        host.checked_rem(self.racks).map(|rack| format!("rack{rack}")).unwrap_or_default()
    }

    fn location_of(&self, mds: MdsId) -> Option<Location> {
        if self.sites == 2 && mds.0 == 3 {
            Some(Location::Witness)
        } else {
            Location::of_room(&self.site_of(mds.0 - 1))
        }
    }

    /// Returns [`Self::read_map_bytes`] for a run. About half of the runs have direct reads, some with a map that overflows.
    pub fn read_map_for(seed: u64) -> Option<usize> {
        match seed.wrapping_mul(11) % 29 {
            0..10 => Some(512 << 10),
            10..14 => Some(16 << 10),
            _ => None,
        }
    }
}

impl Default for ClusterConfig {
    fn default() -> Self {
        ClusterConfig {
            norm: 3,
            min: 2,
            durability: Durability::Flush,
            files: 3,
            clients: 2,
            servers: 4,
            second_disks: 0,
            strict_domains: false,
            reports_disks: false,
            sites: 0,
            racks: 0,
            parity: None,
            shares: true,
            switches: Switches::ALL,
            corruption: false,
            caches_attrs: true,
            pages: false,
            gateways: false,
            fua: false,
            waits_for_restarts: false,
            membership_changes: false,
            relays: false,
            caches: false,
            read_map_bytes: None,
            upgrade_at: None,
            turn_budget: None,
            tight_bounds: false,
            sizes: Sizes::SMALL,
        }
    }
}

/// The current server ids by slot, and spare ids for replacement chunk servers.
#[derive(Default)]
pub struct Roster {
    ids: Vec<CsId>,
    spare: Vec<CsId>,
    /// Slots whose chunk server has been replaced since the last survey.
    renewed: Vec<usize>,
    /// The chunk servers that were wiped, and when.
    wiped: Vec<(CsId, u64)>,
    /// Metadata servers, by slot.
    mds: Vec<MdsId>,
}
type SharedRoster = Rc<RefCell<Roster>>;

/// Number of ids reserved for replacement chunk servers.
const SPARE_CHUNK_SERVERS: u32 = 12;

/// A simulated pstorage cluster.
pub struct Cluster {
    config: ClusterConfig,
    survey: Survey,
    monitor: Rc<RefCell<progress::Monitor>>,
    /// Sessions whose end a metadata server has applied since the last call of `take_ended_sessions`.
    ended_sessions: EndedSessions,
    /// An administrative command has removed a server or changed its state.
    admin_used: bool,
    /// A disk has been so slow that it gets no new replicas for the rest of the run.
    has_degraded_disk: bool,
    /// Number of requests to remove a metadata server so far.
    retired: u32,
    /// The files whose checkers allow for no lost write. No power loss takes their unflushed writes.
    spared_files: BTreeSet<u32>,
}
/// The set to which metadata servers add ended sessions.
type EndedSessions = Rc<RefCell<BTreeSet<u64>>>;

impl Cluster {
    /// Creates a cluster with this configuration.
    pub fn new(config: ClusterConfig) -> Cluster {
        Cluster {
            config,
            survey: Survey::default(),
            monitor: Rc::default(),
            ended_sessions: EndedSessions::default(),
            admin_used: false,
            has_degraded_disk: false,
            retired: 0,
            spared_files: BTreeSet::new(),
        }
    }
    /// Returns the number of workload files: the shared data files plus the counter file.
    fn files(&self) -> u32 {
        self.config.files + 1
    }
    fn layout(&self) -> Layout {
        Layout {
            chunk_log2: self.config.sizes.chunk_log2,
            stripe_log2: self.config.sizes.chunk_log2,
            norm: self.config.norm,
            min: self.config.min,
            durability: self.config.durability,
            ..Layout::default()
        }
    }

    /// Adds the metadata server with the index `i` to a host.
    fn add_metadata_server(&self, world: &mut World, i: u32, host: HostId, state: &[u8]) {
        let (roster, state, over) = (self.survey.roster.clone(), state.to_vec(), self.ended_sessions.clone());
        let config = self.config;
        let maker = move |ctx| {
            let all = &roster.borrow().mds;
            servers::start_metadata_server(ctx, all[i as usize], all, &state, &config, over.clone())
        };
        let slot = world.add_slot(&format!("mds {}", i + 1), Role::Mds, host, 4096, Box::new(maker));
        let roster = self.survey.roster.clone();
        let leaves = move |why: &str| {
            let all = &mut roster.borrow_mut().mds;
            all[i as usize] = MdsId(all.iter().map(|m| m.0).max().unwrap_or(0) + 1);
            why.contains("has left the group")
        };
        world.allow_exit(slot, Box::new(leaves));
    }

    /// Whether all data would survive the loss of this chunk server's disk.
    fn can_do_without(&self, world: &World, slot: SlotId) -> bool {
        let here = |m: &types::Member| self.survey.slot(*m) == Some(slot);
        let has_others = |c: &survey::Chunk| {
            c.members.len() > 1 && c.members.iter().all(|m| here(m) || self.survey.is_up_to_date(world, c, *m, &[]))
        };
        self.stripes_tolerate_more(world)
            && self.survey.chunks().iter().filter(|c| c.members.iter().any(here)).all(has_others)
    }

    /// Whether one more disk may be damaged. A stripe that is being built may be on any servers.
    fn stripes_tolerate_more(&self, world: &World) -> bool {
        self.config.parity.is_none_or(|parity| self.survey.count_damaged_servers(world) < parity.into())
    }

    /// Replaces a chunk server with a new one on an empty disk. Returns the id of the old one.
    fn wipe(&mut self, world: &mut World, slot: SlotId) -> Option<CsId> {
        let at = world.slots_of(Role::Cs).into_iter().position(|other| other == slot)?;
        let roster = &mut *self.survey.roster.borrow_mut();
        let old = std::mem::replace(&mut roster.ids[at], roster.spare.pop()?);
        roster.renewed.push(at);
        roster.wiped.push((old, world.now()));
        world.note(|| format!("FAULT: chunk server {old} is wiped"));
        world.replace_server(slot);
        Some(old)
    }
}

impl System for Cluster {
    fn build(&mut self, world: &mut World) {
        self.monitor = progress::Monitor::watch(world);
        world.direct_reads.map_bytes = self.config.read_map_bytes;
        let mds: Vec<MdsId> = (1..=METADATA_SERVERS + u32::from(self.config.membership_changes)).map(MdsId).collect();
        let count = self.config.servers;
        let state = servers::initial_state(self.layout(), count + SPARE_CHUNK_SERVERS, &self.config);
        let id = |i: u32| CsId(servers::FIRST_CS + i);
        let shared_roster = self.survey.roster.clone();
        let spare = (count..count + SPARE_CHUNK_SERVERS).rev().map(id).collect();
        *shared_roster.borrow_mut() =
            Roster { ids: (0..count).map(id).collect(), spare, mds: mds.clone(), ..Roster::default() };
        let rules = self.config.switches.rules;
        let is_witness = |id: &MdsId| self.config.location_of(*id) == Some(Location::Witness);
        let host_count = count - self.config.second_disks;
        let mut hosts = Vec::new();
        for i in 0..count {
            if i < host_count {
                hosts.push(world.add_host());
            }
            let host = hosts[(i % host_count) as usize];
            if i < host_count && mds.get(i as usize).is_some_and(|id| !is_witness(id)) {
                self.add_metadata_server(world, i, host, &state);
            }
            let (cs, site) = (id(i), (i % host_count, u8::from(self.config.membership_changes && i + 1 == count)));
            let shape = self.config;
            let proxy_incarnation = Rc::new(Cell::new(Incarnation::NONE));
            let (proxy_id, peers) = (proxy_incarnation.clone(), shared_roster.clone());
            let roster = shared_roster.clone();
            let maker = move |ctx| {
                let roster = roster.borrow();
                servers::start_chunk_server(
                    ctx,
                    roster.ids[i as usize],
                    site,
                    &roster.mds,
                    rules,
                    &shape,
                    proxy_incarnation.get(),
                )
            };
            let slot = world.add_slot(&format!("cs {}", cs.0), Role::Cs, host, shape.sizes.ring, Box::new(maker));
            let maker = move |ctx| servers::start_write_proxy(ctx, &peers.borrow().mds, rules, shape.sizes, &proxy_id);
            let part = world.add_slot(&format!("write proxy {}", cs.0), Role::WriteProxy, host, 4096, Box::new(maker));
            world.join(slot, part);
            let roster = shared_roster.clone();
            let leaves = move |why: &str| {
                let mut roster = roster.borrow_mut();
                let next = if why.contains("was dropped") { roster.spare.pop() } else { None };
                next.into_iter().for_each(|cs| {
                    roster.ids[i as usize] = cs;
                    roster.renewed.push(i as usize);
                });
                next.is_some()
            };
            world.allow_exit(slot, Box::new(leaves));
        }
        for id in mds.iter().filter(|id| is_witness(id)) {
            let host = world.add_host();
            self.add_metadata_server(world, id.0 - 1, host, &state);
        }
        for i in 0..self.config.clients {
            let (host, roster) = (world.add_host(), shared_roster.clone());
            let (relays, sizes) = (self.config.relays, self.config.sizes);
            let caching = (self.config.caches_attrs, self.config.pages && i % 2 == 1);
            let site = self.config.site_of(i);
            let (is_gateway, fua) = (self.config.gateways, self.config.fua);
            let maker = move |ctx| match is_gateway {
                true => Ok(gateway::open(ctx, roster.borrow().mds.clone(), rules, sizes, fua)),
                false => application::open(ctx, roster.borrow().mds.clone(), rules, caching, relays, sizes, &site),
            };
            world.add_slot(&format!("client {i}"), Role::Client, host, 4096, Box::new(maker));
        }
    }

    fn load(&self) -> Load {
        let ClusterConfig { files, clients, sizes, .. } = self.config;
        // The ranges span two chunks: single blocks, a unit boundary, a whole unit, and the chunk boundary.
        let ranges = vec![(0, 3), (14, 4), (32, 16), (sizes.chunk_blocks() - 2, 4)];
        Load {
            files: 0..files,
            ranges,
            bulk: sizes.bulk_ranges(),
            names: true,
            truncations: true,
            clients,
            counter_file: Some(files),
        }
    }

    fn may_power_off(&mut self, world: &mut World, hosts: &[HostId]) -> bool {
        self.survey.refresh(world, self.files());
        // When all replicas are unclean, the best one is chosen only after all have responded. A permanently failed
        // disk therefore leaves the choice to an operator.
        self.survey.chunks().iter().all(|c| {
            let may_lose_writes = c.is_sync || c.file.is_none_or(|file| !self.spared_files.contains(&file));
            c.members.iter().any(|m| self.survey.is_up_to_date(world, c, *m, hosts))
                || may_lose_writes
                    && c.members.iter().all(|m| {
                        let slot = self.survey.slot(*m);
                        !self.survey.is_gone(world, m.cs)
                            && !slot.is_some_and(|s| self.survey.corrupted.contains_key(&s))
                    })
        })
    }

    fn pick_admin_op(&mut self, world: &mut World, rng: &mut Rng) -> Option<AdminOp> {
        self.survey.refresh(world, self.files());
        // After losing one disk, the remaining servers are only just enough for the replica count.
        if self.has_degraded_disk || world.all_slots().iter().any(|s| world.slot(*s).disk_failed) {
            return None;
        }
        if self.config.membership_changes && self.retired + 1 < SUCCESSORS && rng.percent(60) {
            (self.admin_used, self.retired) = (true, self.retired + 1);
            return rng.pick(&self.survey.roster.borrow().mds).map(|m| AdminOp::Retire(m.0));
        }
        if self.config.membership_changes && rng.percent(40) {
            let tier = rng.below(2) as u8;
            return rng.pick(self.survey.chunks()).map(|c| AdminOp::SetTier(c.ino.0, tier));
        }
        if rng.percent(50) {
            // One server may be draining while another is offline.
            let norm = rng.range(1, 4) as u8;
            let min = rng.range(1, u64::from(norm.min(2)) + 1) as u8;
            // A sole replica cannot be repaired, and only repairable corruption is injected.
            let least = if self.config.corruption || self.config.parity.is_some() { 2 } else { 1 };
            let replicas = (norm.max(least), min.max(least));
            return rng.pick(self.survey.chunks()).map(|c| AdminOp::SetReplicas(c.ino.0, replicas));
        }
        let roster = self.survey.roster.borrow();
        if roster.spare.len() < 2 {
            return None;
        }
        self.admin_used = true;
        if rng.percent(15) {
            return rng.pick(&roster.ids).map(|cs| AdminOp::Maintain(cs.0));
        }
        let leaving = self.survey.leaving.first().filter(|_| rng.percent(60));
        leaving.map(|cs| AdminOp::Keep(cs.0)).or_else(|| rng.pick(&roster.ids).map(|cs| AdminOp::Release(cs.0)))
    }

    fn may_degrade_disk(&mut self, world: &mut World) -> bool {
        // The cluster can do without one of its four disks.
        let may = !self.admin_used
            && !self.has_degraded_disk
            && !world.all_slots().iter().any(|s| world.slot(*s).disk_failed);
        self.has_degraded_disk |= may;
        may
    }

    fn may_lose_disk(&mut self, world: &mut World, slot: SlotId) -> bool {
        if self.admin_used || self.has_degraded_disk {
            return false;
        }
        self.survey.refresh(world, self.files());
        if world.slot(slot).role == Role::Mds {
            return true;
        }
        self.can_do_without(world, slot)
    }

    fn corrupt_disk(&mut self, world: &mut World, rng: &mut Rng) -> bool {
        self.survey.refresh(world, self.files());
        let is_tolerated = !self.survey.corrupted.is_empty() || self.stripes_tolerate_more(world);
        is_tolerated && self.survey.corrupt(world, rng)
    }

    fn observe(&mut self, world: &mut World) {
        self.survey.refresh(world, self.files());
    }

    fn losses(&mut self, world: &mut World, hosts: &[HostId]) -> Vec<(u32, u32, u32)> {
        self.survey.refresh(world, self.files());
        let mut lost = Vec::new();
        for c in self.survey.chunks().iter().filter(|c| !c.is_sync) {
            if let Some(file) = c.file
                && !c.members.iter().any(|m| self.survey.is_up_to_date(world, c, *m, hosts))
            {
                let blocks = self.config.sizes.chunk_blocks();
                lost.push((file, c.index * blocks, blocks));
            }
        }
        self.survey.record_power_loss(world, hosts);
        if !lost.is_empty() {
            // Page caches may keep serving data that was lost, and a reader cannot tell that from a read before the
            // loss. Clear them.
            for slot in world.slots_of(Role::Client) {
                world.node::<Application>(slot).and_then(Application::pages).into_iter().for_each(PageCache::clear);
            }
        }
        lost
    }

    fn is_available(&mut self, world: &mut World) -> bool {
        self.survey.refresh(world, self.files());
        self.survey.chunks().iter().all(|c| {
            let sound =
                |m: &&types::Member| self.survey.is_running(world, **m) && self.survey.is_healthy(world, c, **m, &[]);
            c.members.iter().filter(sound).count() >= usize::from(c.min)
        })
    }

    fn needs_operator(&mut self, world: &mut World) -> bool {
        self.survey.refresh(world, self.files());
        self.survey.chunks().iter().any(|c| {
            let gone = |m: &types::Member| self.survey.is_gone(world, m.cs);
            c.members.iter().any(gone) && !c.members.iter().any(|m| self.survey.is_healthy(world, c, *m, &[]))
        })
    }

    fn take_ended_sessions(&mut self) -> Vec<u64> {
        std::mem::take(&mut *self.ended_sessions.borrow_mut()).into_iter().collect()
    }
    fn are_lock_owners_alive(&mut self, world: &mut World) -> bool {
        let mut alive = BTreeSet::new();
        for slot in world.slots_of(Role::Client) {
            alive.extend(world.node::<Application>(slot).map(|a| a.client.session()));
        }
        let mut newest = (0, true);
        for slot in world.slots_of(Role::Mds) {
            let Some(m) = world.node::<MetaActor>(slot) else { continue };
            let locks = m.0.state().locks();
            let owners = locks.held().map(|h| h.2.owner).chain(locks.waits().map(|w| w.2.lock.owner));
            let all = owners.map(|o| o.session).all(|s| alive.contains(&s));
            newest = newest.max((m.0.state().position().index, all));
        }
        newest.1
    }

    fn settled(&mut self, world: &mut World) -> Result<(), String> {
        if let Some(s) = world.all_slots().into_iter().find(|s| !world.is_up(*s) && !world.slot(*s).has_ended()) {
            return Err(format!("{} is down", world.slot(s).name));
        }
        self.survey.refresh(world, self.files());
        self.survey.settled(world, u64::from(self.config.clients + self.config.servers))
    }

    fn inspect(&mut self, world: &mut World) -> Result<(), String> {
        self.survey.refresh(world, self.files());
        let Load { ranges, bulk, .. } = self.load();
        self.survey.inspect(world, &[ranges, bulk].concat(), self.config.sizes.chunk_blocks())
    }
}
