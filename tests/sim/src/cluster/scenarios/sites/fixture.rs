//! A cluster in two sites with a witness, or in three sites.

use super::super::super::{ClusterConfig, MetaActor};
use super::super::fixture::{Fixture, setup_with};
use crate::actor::{HostId, SlotId};
use crate::disks::Tear;
use crate::system::System;
use crate::world::{MS, S};
use std::collections::BTreeSet;
use types::MdsId;
use wire::sites::Location;

/// The latency in each direction between two sites, and to the witness.
const SITE_DELAY: u64 = 2 * MS;
const WITNESS_DELAY: u64 = 50 * MS;
/// The index of the witness, or of the third site.
pub const THIRD: usize = 2;

pub struct Sites {
    pub c: Fixture,
    /// The processes in each place. Place `n` has the metadata server `n` and, if it is a site, the client `n`.
    pub places: [Vec<SlotId>; 3],
    config: ClusterConfig,
}

pub fn config(sites: u32, servers: u32, (norm, min): (u8, u8)) -> ClusterConfig {
    let defaults = ClusterConfig::default();
    ClusterConfig { sites, servers, norm, min, clients: sites, relays: true, waits_for_restarts: true, ..defaults }
}

impl Sites {
    pub fn start(config: ClusterConfig, mutant: Option<&str>) -> Result<Sites, String> {
        let mut c = setup_with(config, mutant)?;
        let (world, count) = (&mut c.driver.world, config.sites as usize);
        let places = [0, 1, THIRD].map(|place| {
            let dealt = [&c.cs, &c.clients].into_iter().flat_map(|slots| slots.iter().enumerate());
            let own = dealt.filter(|(index, _)| index % count == place).map(|(_, slot)| *slot).chain([c.mds[place]]);
            let hosts = Vec::from_iter(own.map(|slot| world.slot(slot).host));
            Vec::from_iter(world.all_slots().into_iter().filter(|slot| hosts.contains(&world.slot(*slot).host)))
        });
        for (first, second) in [(0, 1), (0, THIRD), (1, THIRD)] {
            let delay = if second == count { WITNESS_DELAY } else { SITE_DELAY };
            for (a, b) in places[first].iter().flat_map(|a| places[second].iter().map(move |b| (*a, *b))) {
                world.network.set_distance(a, b, delay);
                world.network.set_distance(b, a, delay);
            }
        }
        Ok(Sites { c, places, config })
    }

    pub fn location(&self, place: usize) -> Location {
        self.config.location_of(MdsId(place as u32 + 1)).expect("every metadata server has a location")
    }

    pub fn place_of(&self, slot: SlotId) -> usize {
        self.places.iter().position(|slots| slots.contains(&slot)).expect("every process is in a place")
    }

    pub fn hosts(&self, place: usize) -> Vec<HostId> {
        BTreeSet::from_iter(self.places[place].iter().map(|slot| self.c.driver.world.slot(*slot).host))
            .into_iter()
            .collect()
    }

    /// Unlike the driver's power cut, this does not allow the checkers to miss any write.
    pub fn power_off(&mut self, place: usize) {
        let hosts = self.hosts(place);
        self.c.driver.power_off(&hosts, Tear::None);
        self.c.driver.work.history.losses.clear();
    }

    pub fn power_on(&mut self, place: usize) {
        self.hosts(place).into_iter().for_each(|host| self.c.driver.world.power_on(host));
    }

    pub fn cut(&mut self, first: usize, second: usize) {
        self.places[first].iter().for_each(|slot| self.c.partition(*slot, &self.places[second]));
    }

    pub fn heal(&mut self) {
        self.c.driver.world.network.heal_all();
    }

    /// Whether any metadata server knows of a site that was declared down, and has not caught up.
    pub fn has_down_site(&mut self) -> bool {
        let world = &mut self.c.driver.world;
        self.c.mds.iter().any(|slot| {
            world.node::<MetaActor>(*slot).is_some_and(|mds| mds.0.state().sites().behind().next().is_some())
        })
    }

    /// Returns how many members each chunk has in each place.
    pub fn splits(&mut self) -> BTreeSet<[usize; 3]> {
        self.c.driver.system.observe(&mut self.c.driver.world);
        let survey = &self.c.driver.system.survey;
        let split = |members: &[types::Member]| {
            [0, 1, THIRD].map(|place| {
                members
                    .iter()
                    .filter_map(|member| survey.slot(*member))
                    .filter(|slot| self.place_of(*slot) == place)
                    .count()
            })
        };
        survey.chunks().iter().map(|chunk| split(&chunk.members)).collect()
    }

    /// Waits until all sites are up, and all chunks are repaired and split evenly.
    pub fn settle(&mut self) -> Result<(), String> {
        let (sites, mut state) = (self.c.clients.len(), Ok(()));
        for _ in 0..120 {
            self.c.driver.run_for(S);
            let is_even =
                |split: &[usize; 3]| split[..sites].iter().all(|a| split[..sites].iter().all(|b| a.abs_diff(*b) <= 1));
            state = match self.splits() {
                _ if self.has_down_site() => Err("a site stays down".into()),
                splits if !splits.iter().all(is_even) => Err(format!("the chunks are split {splits:?}")),
                _ => self.c.driver.system.settled(&mut self.c.driver.world),
            };
            if state.is_ok() {
                break;
            }
        }
        state
    }
}
