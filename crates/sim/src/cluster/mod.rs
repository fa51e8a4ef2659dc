//! The production cluster under simulation: three metadata servers and four chunk servers on four hosts, with each
//! client on its own host.

mod application;
mod locking;
mod pages;
mod rot;
pub mod scenarios;
mod servers;
mod sizes;
mod survey;
mod switches;

use crate::actor::{HostId, Operate, Role, SlotId};
use crate::rng::Rng;
use crate::system::{Load, System};
use crate::world::World;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use survey::Survey;
use types::{CsId, Durability, Incarnation, Layout, MdsId};

pub use application::Application;
use pages::Pages;
pub use servers::{Chunks, Metadata};
pub use sizes::Sizes;
pub use switches::Switches;

/// Blocks of a chunk in the default sizes.
const CHUNK_BLOCKS: u32 = Sizes::SMALL.chunk_blocks();
const METADATA: u32 = 3;
/// Number of extra metadata servers registered for runs with membership changes. The first runs as a follower from the
/// start; each of the others starts when a server has left.
const SUCCESSORS: u32 = 3;
const CHUNK_SERVERS: u32 = 4;

/// The configuration of a simulated cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Shape {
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
    /// The protocol rules that are enabled.
    pub switches: Switches,
    /// Disks may be corrupted, and are scrubbed continuously.
    pub damage: bool,
    /// Clients cache attributes.
    pub keeps: bool,
    /// Every second client has a simulated kernel page cache.
    pub pages: bool,
    /// Wait for an offline server to restart before re-replicating its chunks elsewhere.
    pub patient: bool,
    /// Metadata servers are replaced, the last chunk server is in tier 1, and files move between tiers.
    pub changing: bool,
    /// Records of more than one block are relayed.
    pub relays: bool,
    /// Chunk servers have a read cache.
    pub caches: bool,
    /// Sizes of chunks, records and journals.
    pub sizes: Sizes,
}

impl Default for Shape {
    fn default() -> Self {
        Shape {
            norm: 3,
            min: 2,
            durability: Durability::Flush,
            files: 3,
            clients: 2,
            switches: Switches::ALL,
            damage: false,
            keeps: true,
            pages: false,
            patient: false,
            changing: false,
            relays: false,
            caches: false,
            sizes: Sizes::SMALL,
        }
    }
}

/// The current server ids by slot, and spare ids for replacement chunk servers.
#[derive(Default)]
pub struct Crew {
    ids: Vec<CsId>,
    spare: Vec<CsId>,
    /// Slots whose chunk server has been replaced since the last survey.
    renewed: Vec<usize>,
    /// Metadata servers, by slot.
    mds: Vec<MdsId>,
}
type Staff = Rc<RefCell<Crew>>;

/// Number of ids reserved for replacement chunk servers.
const SPARE: u32 = 12;

/// A simulated pstorage cluster.
pub struct Cluster {
    shape: Shape,
    survey: Survey,
    /// Sessions whose end a metadata server has applied since the last call of `take_ended_sessions`.
    over: Over,
    /// An administrative command has removed a server or changed its state.
    operated: bool,
    /// A disk has been so slow that it gets no new replicas for the rest of the run.
    sick: bool,
    /// Number of requests to remove a metadata server so far.
    retired: u32,
}
/// The set to which metadata servers add ended sessions.
type Over = Rc<RefCell<BTreeSet<u64>>>;

impl Cluster {
    /// Creates a cluster with this configuration.
    pub fn new(config: Shape) -> Cluster {
        Cluster {
            shape: config,
            survey: Survey::default(),
            over: Over::default(),
            operated: false,
            sick: false,
            retired: 0,
        }
    }
    /// Returns the number of workload files: the shared data files plus the counter file.
    fn files(&self) -> u32 {
        self.shape.files + 1
    }
    fn layout(&self) -> Layout {
        Layout {
            chunk_log2: self.shape.sizes.chunk_log2,
            stripe_log2: self.shape.sizes.chunk_log2,
            norm: self.shape.norm,
            min: self.shape.min,
            durability: self.shape.durability,
            ..Layout::default()
        }
    }
}

impl System for Cluster {
    fn build(&mut self, world: &mut World) {
        let mds: Vec<MdsId> = (1..=METADATA + u32::from(self.shape.changing)).map(MdsId).collect();
        let state = servers::founded(self.layout(), CHUNK_SERVERS + SPARE, &self.shape);
        let id = |i: u32| CsId(servers::FIRST_CS + i);
        let shared_roster = self.survey.staff.clone();
        let spare = (CHUNK_SERVERS..CHUNK_SERVERS + SPARE).rev().map(id).collect();
        *shared_roster.borrow_mut() =
            Crew { ids: (0..CHUNK_SERVERS).map(id).collect(), spare, renewed: vec![], mds: mds.clone() };
        let rules = self.shape.switches.rules;
        for i in 0..CHUNK_SERVERS {
            let host = world.add_host();
            if let Some(id) = mds.get(i as usize).copied() {
                let (roster, state, over) = (shared_roster.clone(), state.clone(), self.over.clone());
                let switches = self.shape.switches;
                let maker = move |ctx| {
                    let all = &roster.borrow().mds;
                    servers::metadata(ctx, all[i as usize], all, &state, switches, over.clone())
                };
                let slot = world.add_slot(&format!("mds {}", id.0), Role::Mds, host, 4096, Box::new(maker));
                let roster = shared_roster.clone();
                let leaves = move |why: &str| {
                    let all = &mut roster.borrow_mut().mds;
                    all[i as usize] = MdsId(all.iter().map(|m| m.0).max().unwrap_or(0) + 1);
                    why.contains("has left the group")
                };
                world.may_leave(slot, Box::new(leaves));
            }
            let (cs, site) = (id(i), (i, u8::from(self.shape.changing && i + 1 == CHUNK_SERVERS)));
            let shape = self.shape;
            let proxy_incarnation = Rc::new(Cell::new(Incarnation::NONE));
            let (proxy_id, peers) = (proxy_incarnation.clone(), shared_roster.clone());
            let roster = shared_roster.clone();
            let maker = move |ctx| {
                let roster = roster.borrow();
                servers::chunks(ctx, roster.ids[i as usize], site, &roster.mds, rules, &shape, proxy_incarnation.get())
            };
            let slot = world.add_slot(&format!("cs {}", cs.0), Role::Cs, host, shape.sizes.ring, Box::new(maker));
            let maker = move |ctx| servers::steward(ctx, &peers.borrow().mds, rules, shape.sizes, &proxy_id);
            let part = world.add_slot(&format!("write proxy {}", cs.0), Role::Steward, host, 4096, Box::new(maker));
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
            world.may_leave(slot, Box::new(leaves));
        }
        for i in 0..self.shape.clients {
            let (host, roster) = (world.add_host(), shared_roster.clone());
            let (relays, sizes) = (self.shape.relays, self.shape.sizes);
            let caching = (self.shape.keeps, self.shape.pages && i % 2 == 1);
            let maker = move |ctx| application::open(ctx, roster.borrow().mds.clone(), rules, caching, relays, sizes);
            world.add_slot(&format!("client {i}"), Role::Client, host, 4096, Box::new(maker));
        }
    }

    fn load(&self) -> Load {
        let Shape { files, clients, sizes, .. } = self.shape;
        // The ranges span two chunks: single blocks, a unit boundary, a whole unit, and the chunk boundary.
        let ranges = vec![(0, 3), (14, 4), (32, 16), (sizes.chunk_blocks() - 2, 4)];
        Load { files, ranges, bulk: sizes.bulk_ranges(), names: true, cuts: true, clients, guarded: Some(files) }
    }

    fn may_cut(&mut self, world: &mut World, hosts: &[HostId]) -> bool {
        self.survey.refresh(world, self.files());
        // When all replicas are unclean, the best one is chosen only after all have responded. A permanently failed
        // disk therefore leaves the choice to an operator.
        self.survey.chunks().iter().all(|c| {
            c.members.iter().any(|m| self.survey.level(world, c, *m, hosts))
                || c.members.iter().all(|m| {
                    let slot = self.survey.slot(*m);
                    !slot.is_some_and(|s| world.slot(s).gone || self.survey.hit.contains_key(&s))
                })
        })
    }

    fn operate(&mut self, world: &mut World, rng: &mut Rng) -> Option<Operate> {
        self.survey.refresh(world, self.files());
        // After losing one disk, the remaining servers are only just enough for the replica count.
        if self.sick || world.all_slots().iter().any(|s| world.slot(*s).gone) {
            return None;
        }
        if self.shape.changing && self.retired + 1 < SUCCESSORS && rng.percent(60) {
            (self.operated, self.retired) = (true, self.retired + 1);
            return rng.pick(&self.survey.staff.borrow().mds).map(|m| Operate::Retire(m.0));
        }
        if self.shape.changing && rng.percent(40) {
            let tier = rng.below(2) as u8;
            return rng.pick(self.survey.chunks()).map(|c| Operate::Tier(c.ino.0, tier));
        }
        if rng.percent(50) {
            // One server may be draining while another is offline.
            let norm = rng.range(1, 4) as u8;
            let min = rng.range(1, u64::from(norm.min(2)) + 1) as u8;
            // A sole replica cannot be repaired, and only repairable corruption is injected.
            let least = if self.shape.damage { 2 } else { 1 };
            let replicas = (norm.max(least), min.max(least));
            return rng.pick(self.survey.chunks()).map(|c| Operate::Copies(c.ino.0, replicas));
        }
        let roster = self.survey.staff.borrow();
        if roster.spare.len() < 2 {
            return None;
        }
        self.operated = true;
        if rng.percent(15) {
            return rng.pick(&roster.ids).map(|cs| Operate::Maintain(cs.0));
        }
        let leaving = self.survey.leaving.first().filter(|_| rng.percent(60));
        leaving.map(|cs| Operate::Keep(cs.0)).or_else(|| rng.pick(&roster.ids).map(|cs| Operate::Release(cs.0)))
    }

    fn may_sicken(&mut self, world: &mut World) -> bool {
        // The cluster can do without one of its four disks.
        let may = !self.operated && !self.sick && !world.all_slots().iter().any(|s| world.slot(*s).gone);
        self.sick |= may;
        may
    }

    fn may_lose_disk(&mut self, world: &mut World, slot: SlotId) -> bool {
        if self.operated || self.sick {
            return false;
        }
        self.survey.refresh(world, self.files());
        if world.slot(slot).role == Role::Mds {
            return true;
        }
        let here = |m: &types::Member| self.survey.slot(*m) == Some(slot);
        self.survey
            .chunks()
            .iter()
            .filter(|c| c.members.iter().any(here))
            .all(|c| c.members.len() > 1 && c.members.iter().all(|m| here(m) || self.survey.level(world, c, *m, &[])))
    }

    fn damage(&mut self, world: &mut World, rng: &mut Rng) -> bool {
        self.survey.refresh(world, self.files());
        self.survey.damage(world, rng)
    }

    fn look(&mut self, world: &mut World) {
        self.survey.refresh(world, self.files());
    }

    fn losses(&mut self, world: &mut World, hosts: &[HostId]) -> Vec<(u32, u32, u32)> {
        self.survey.refresh(world, self.files());
        let mut lost = Vec::new();
        if self.shape.durability == Durability::Flush {
            for c in self.survey.chunks() {
                if let Some(file) = c.file
                    && !c.members.iter().any(|m| self.survey.level(world, c, *m, hosts))
                {
                    let blocks = self.shape.sizes.chunk_blocks();
                    lost.push((file, c.index * blocks, blocks));
                }
            }
        }
        self.survey.lost_power(world, hosts);
        if !lost.is_empty() {
            // Page caches may keep serving data that was lost, and a reader cannot tell that from a read before the
            // loss. Clear them.
            for slot in world.slots_of(Role::Client) {
                world.node::<Application>(slot).and_then(Application::pages).into_iter().for_each(Pages::forget);
            }
        }
        lost
    }

    fn whole(&mut self, world: &mut World) -> bool {
        self.survey.refresh(world, self.files());
        self.survey.chunks().iter().all(|c| {
            let sound = |m: &&types::Member| self.survey.running(world, **m) && self.survey.sound(world, c, **m, &[]);
            c.members.iter().filter(sound).count() >= usize::from(c.min)
        })
    }

    fn forsaken(&mut self, world: &mut World) -> bool {
        self.survey.refresh(world, self.files());
        self.survey.chunks().iter().any(|c| {
            let gone = |m: &types::Member| self.survey.slot(*m).is_some_and(|s| world.slot(s).gone);
            c.members.iter().any(gone) && !c.members.iter().any(|m| self.survey.sound(world, c, *m, &[]))
        })
    }

    fn sessions_over(&mut self) -> Vec<u64> {
        std::mem::take(&mut *self.over.borrow_mut()).into_iter().collect()
    }
    fn locks_alive(&mut self, world: &mut World) -> bool {
        let mut alive = BTreeSet::new();
        for slot in world.slots_of(Role::Client) {
            alive.extend(world.node::<Application>(slot).map(|a| a.client.session()));
        }
        let mut newest = (0, true);
        for slot in world.slots_of(Role::Mds) {
            let Some(m) = world.node::<Metadata>(slot) else { continue };
            let locks = m.0.state().locks();
            let owners = locks.held().map(|h| h.2.owner).chain(locks.waits().map(|w| w.2.lock.owner));
            let all = owners.map(|o| o.session).all(|s| alive.contains(&s));
            newest = newest.max((m.0.state().position().index, all));
        }
        newest.1
    }

    fn settled(&mut self, world: &mut World) -> Result<(), String> {
        if let Some(s) = world.all_slots().into_iter().find(|s| !world.is_up(*s) && !world.slot(*s).gone) {
            return Err(format!("{} is down", world.slot(s).name));
        }
        self.survey.refresh(world, self.files());
        self.survey.settled(world, u64::from(self.shape.clients + CHUNK_SERVERS))
    }

    fn inspect(&mut self, world: &mut World) -> Result<(), String> {
        self.survey.refresh(world, self.files());
        let Load { ranges, bulk, .. } = self.load();
        self.survey.inspect(world, &[ranges, bulk].concat(), self.shape.sizes.chunk_blocks())
    }
}
