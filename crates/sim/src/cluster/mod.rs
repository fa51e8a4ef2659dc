//! The shipped cluster in the world: three metadata servers and four chunk servers on four hosts, clients on hosts of
//! their own.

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
/// Metadata servers that are made beyond these where the group changes. The first follows from the beginning; each other one is
/// started when somebody has left.
const SUCCESSORS: u32 = 3;
const CHUNK_SERVERS: u32 = 4;

/// What a cluster is like.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Shape {
    /// Copies wanted.
    pub norm: u8,
    /// Copies without which nothing is acknowledged.
    pub min: u8,
    /// What an answer promises.
    pub durability: Durability,
    /// Files used by the load.
    pub files: u32,
    /// Clients.
    pub clients: u32,
    /// Rules in force.
    pub switches: Switches,
    /// Disks may be damaged, and are looked through all the time.
    pub damage: bool,
    /// Clients keep attributes that they were told.
    pub keeps: bool,
    /// Kernels above every other client keep what they read.
    pub pages: bool,
    /// A server that is away is waited for before others get whole copies for it.
    pub patient: bool,
    /// Metadata servers leave and others take their places; the last chunk server is of tier 1, and files change tiers.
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

/// Chunk servers that stand in the slots for them, by slot, and ids of those that come after them.
#[derive(Default)]
pub struct Crew {
    ids: Vec<CsId>,
    spare: Vec<CsId>,
    /// Slots in which another one stands since this was looked at.
    renewed: Vec<usize>,
    /// Metadata servers, by slot.
    mds: Vec<MdsId>,
}
type Staff = Rc<RefCell<Crew>>;

/// Ids of chunk servers that come when others have left.
const SPARE: u32 = 12;

/// The cluster.
pub struct Cluster {
    shape: Shape,
    survey: Survey,
    /// Sessions whose end some metadata server has applied since it was asked for.
    over: Over,
    /// Somebody has asked a server to leave.
    operated: bool,
    /// A disk was so slow that it takes no copies for the rest of the run.
    sick: bool,
    /// How often a metadata server was asked to leave.
    retired: u32,
}
/// Where metadata servers say so.
type Over = Rc<RefCell<BTreeSet<u64>>>;

impl Cluster {
    /// A cluster of this shape.
    pub fn new(shape: Shape) -> Cluster {
        Cluster { shape, survey: Survey::default(), over: Over::default(), operated: false, sick: false, retired: 0 }
    }
    /// Files that the load uses: those that all write to, and the one of counters.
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
        let staff = self.survey.staff.clone();
        let spare = (CHUNK_SERVERS..CHUNK_SERVERS + SPARE).rev().map(id).collect();
        *staff.borrow_mut() =
            Crew { ids: (0..CHUNK_SERVERS).map(id).collect(), spare, renewed: vec![], mds: mds.clone() };
        let rules = self.shape.switches.rules;
        for i in 0..CHUNK_SERVERS {
            let host = world.add_host();
            if let Some(id) = mds.get(i as usize).copied() {
                let (crew, state, over) = (staff.clone(), state.clone(), self.over.clone());
                let switches = self.shape.switches;
                let maker = move |birth| {
                    let all = &crew.borrow().mds;
                    servers::metadata(birth, all[i as usize], all, &state, switches, over.clone())
                };
                let slot = world.add_slot(&format!("mds {}", id.0), Role::Mds, host, 4096, Box::new(maker));
                let crew = staff.clone();
                let leaves = move |why: &str| {
                    let all = &mut crew.borrow_mut().mds;
                    all[i as usize] = MdsId(all.iter().map(|m| m.0).max().unwrap_or(0) + 1);
                    why.contains("has left the group")
                };
                world.may_leave(slot, Box::new(leaves));
            }
            let (cs, site) = (id(i), (i, u8::from(self.shape.changing && i + 1 == CHUNK_SERVERS)));
            let shape = self.shape;
            let steward = Rc::new(Cell::new(Incarnation::NONE));
            let (told, peers) = (steward.clone(), staff.clone());
            let crew = staff.clone();
            let maker = move |birth| {
                let crew = crew.borrow();
                servers::chunks(birth, crew.ids[i as usize], site, &crew.mds, rules, &shape, steward.get())
            };
            let slot = world.add_slot(&format!("cs {}", cs.0), Role::Cs, host, shape.sizes.ring, Box::new(maker));
            let maker = move |birth| servers::steward(birth, &peers.borrow().mds, rules, shape.sizes, &told);
            let part = world.add_slot(&format!("steward {}", cs.0), Role::Steward, host, 4096, Box::new(maker));
            world.join(slot, part);
            let crew = staff.clone();
            let leaves = move |why: &str| {
                let mut crew = crew.borrow_mut();
                let next = if why.contains("was dropped") { crew.spare.pop() } else { None };
                next.into_iter().for_each(|cs| {
                    crew.ids[i as usize] = cs;
                    crew.renewed.push(i as usize);
                });
                next.is_some()
            };
            world.may_leave(slot, Box::new(leaves));
        }
        for i in 0..self.shape.clients {
            let (host, crew) = (world.add_host(), staff.clone());
            let (relays, sizes) = (self.shape.relays, self.shape.sizes);
            let keeps = (self.shape.keeps, self.shape.pages && i % 2 == 1);
            let maker = move |birth| application::open(birth, crew.borrow().mds.clone(), rules, keeps, relays, sizes);
            world.add_slot(&format!("client {i}"), Role::Client, host, 4096, Box::new(maker));
        }
    }

    fn load(&self) -> Load {
        let Shape { files, clients, sizes, .. } = self.shape;
        // Two chunks of each file; single blocks, a range across a unit's edge, a whole unit, and the chunks' border.
        let ranges = vec![(0, 3), (14, 4), (32, 16), (sizes.chunk_blocks() - 2, 4)];
        Load { files, ranges, bulk: sizes.bulk_ranges(), names: true, cuts: true, clients, guarded: Some(files) }
    }

    fn may_cut(&mut self, world: &mut World, hosts: &[HostId]) -> bool {
        self.survey.refresh(world, self.files());
        // With every copy unclean the best one is chosen, but only among all of them: a disk that will never answer
        // leaves the choice to an operator.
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
        // One disk less, and the others are as many as copies are wanted.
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
            // One server may be leaving while another one is away.
            let norm = rng.range(1, 4) as u8;
            let min = rng.range(1, u64::from(norm.min(2)) + 1) as u8;
            // Nothing can mend the only copy, and damage is bounded to what can be mended.
            let least = if self.shape.damage { 2 } else { 1 };
            let replicas = (norm.max(least), min.max(least));
            return rng.pick(self.survey.chunks()).map(|c| Operate::Copies(c.ino.0, replicas));
        }
        let crew = self.survey.staff.borrow();
        if crew.spare.len() < 2 {
            return None;
        }
        self.operated = true;
        if rng.percent(15) {
            return rng.pick(&crew.ids).map(|cs| Operate::Maintain(cs.0));
        }
        let leaving = self.survey.leaving.first().filter(|_| rng.percent(60));
        leaving.map(|cs| Operate::Keep(cs.0)).or_else(|| rng.pick(&crew.ids).map(|cs| Operate::Release(cs.0)))
    }

    fn may_sicken(&mut self, world: &mut World) -> bool {
        // One disk of four can be done without.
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
            // Kernels may go on showing what was read before and is lost; a reader cannot tell that from the time before.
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
