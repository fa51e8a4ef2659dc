//! Loses each site, the witness and the link between the sites in random order, under a random workload. Half of the seeds have a
//! preferred site, which changes between the faults.

use super::super::fixture::ensure;
use super::fixture::{Sites, THIRD, config};
use super::paths::{expect_all_paths_work, expect_links_down, indispensable_sites};
use crate::actor::{AppOp, AppResult};
use crate::rng::Rng;
use crate::system::{Load, System};
use crate::workload::Workload;
use crate::world::{MS, S};
use std::collections::BTreeSet;

/// The sites, the chunk servers and the replicas.
const CLUSTERS: [(u32, u32, (u8, u8)); 6] =
    [(2, 4, (4, 2)), (2, 2, (2, 1)), (2, 6, (4, 2)), (2, 4, (2, 1)), (2, 3, (3, 1)), (3, 6, (3, 2))];
/// The surviving side has to write again within this time.
const FAILOVER_LIMIT: u64 = 15 * S;

#[derive(Clone, Copy, Debug)]
enum Fault {
    Lose(usize),
    /// Only the link between the first two sites fails.
    CutLink,
    /// That link fails several times, each time before the repairs have finished.
    FlapLink,
    /// The link between the other two places fails, so that the cluster depends on the leader's site.
    CutFollowers,
    /// A place keeps running without any link.
    Isolate(usize),
    /// The chunk servers of a site fail one after the other.
    Spread(usize),
}

struct Run {
    sites: Sites,
    rng: Rng,
    /// A site has been declared down since the cluster was last repaired.
    was_declared: bool,
    preferred: Option<usize>,
}

impl Run {
    /// Runs the workload, and checks that no view relies on one site before a declaration.
    fn work_for(&mut self, time: u64) -> Result<(), String> {
        let end = self.sites.c.driver.world.now() + time;
        while self.sites.c.driver.world.now() < end {
            let c = &mut self.sites.c;
            for client in &c.clients {
                c.driver.work.turn(&mut c.driver.world, *client);
            }
            c.driver.run_for(self.rng.range(MS, 80 * MS));
            self.was_declared |= self.sites.has_down_site();
            let has_two_sites = |split: &[usize; 3]| split.iter().filter(|members| **members > 0).count() > 1;
            let is_safe = self.was_declared || self.sites.splits().iter().all(has_two_sites);
            ensure(is_safe, "a chunk accepts writes in one site, although no site is declared down")?;
        }
        Ok(())
    }

    /// Returns the sites in which writes are acknowledged from now on.
    fn writing_sites(&mut self) -> Result<BTreeSet<usize>, String> {
        let first = self.sites.c.driver.work.history.records.len();
        for _ in 0..FAILOVER_LIMIT / S {
            // The workload may be busy with other operations.
            for client in self.sites.c.clients.clone() {
                _ = self.sites.c.driver.begin_write(client, 0, 0);
            }
            self.work_for(S)?;
        }
        let records = self.sites.c.driver.work.history.records[first..].iter();
        let written = records
            .filter(|r| matches!((&r.op, &r.end), (AppOp::Write { buffered: false, .. }, Some((_, AppResult::Done)))));
        Ok(written.map(|record| self.sites.place_of(record.slot)).collect())
    }

    fn expect_writes_without(&mut self, place: usize) -> Result<(), String> {
        let (found, others) = (self.writing_sites()?, (0..self.sites.c.clients.len()).filter(|site| *site != place));
        ensure(found == others.collect(), format!("the sites {found:?} write"))
    }

    fn work_up_to(&mut self, most: u64) -> Result<(), String> {
        let time = self.rng.range(MS, most);
        self.work_for(time)
    }

    fn inject(&mut self, fault: Fault) -> Result<(), String> {
        match fault {
            Fault::Lose(place) => {
                self.sites.power_off(place);
                self.expect_writes_without(place)?;
                self.sites.power_on(place);
            }
            Fault::CutLink => {
                if let Some(site) = self.preferred {
                    self.sites.await_leader_in(site)?;
                }
                self.sites.cut(0, 1);
                let found = self.writing_sites()?;
                let is_preferred_writing = self.preferred.is_none_or(|site| found.contains(&site));
                // A third site can relay between the other two.
                let is_right = if self.sites.c.clients.len() == 2 { found.len() == 1 } else { found.contains(&THIRD) };
                ensure(is_right && is_preferred_writing, format!("the sites {found:?} write"))?;
                let leader = self.sites.c.leader()?;
                expect_links_down(&mut self.sites, leader, &[[0, 1]])?;
            }
            Fault::CutFollowers => {
                if let Some(site) = self.preferred {
                    self.sites.await_leader_in(site)?;
                }
                let leader = self.sites.c.leader()?;
                let site = self.sites.place_of(leader);
                let others = [(site + 1) % 3, (site + 2) % 3];
                self.sites.cut(others[0], others[1]);
                let found = self.writing_sites()?;
                ensure(found.contains(&site), format!("the sites {found:?} write"))?;
                expect_links_down(&mut self.sites, leader, &[others])?;
                let indispensable = indispensable_sites(&mut self.sites)?;
                ensure(indispensable.contains(&site), "the loss of the leader's site is called survivable")?;
            }
            Fault::FlapLink => {
                for _ in 0..3 {
                    self.sites.cut(0, 1);
                    self.work_up_to(5 * S)?;
                    self.sites.heal();
                    self.work_up_to(2 * S)?;
                }
            }
            Fault::Isolate(place) => {
                (0..3).filter(|other| *other != place).for_each(|other| self.sites.cut(place, other));
                self.expect_writes_without(place)?;
            }
            Fault::Spread(site) => {
                let servers =
                    Vec::from_iter(self.sites.c.cs.iter().copied().filter(|cs| self.sites.place_of(*cs) == site));
                for server in &servers {
                    self.sites.c.kill(&[*server]);
                    self.work_up_to(4 * S)?;
                }
                self.sites.c.start(&servers);
            }
        }
        self.sites.heal();
        self.work_up_to(4 * S)?;
        self.sites.settle()?;
        self.was_declared = false;
        Ok(())
    }

    /// The next fault may strike while the leadership moves.
    fn change_preference(&mut self) -> Result<(), String> {
        let sites = self.sites.c.clients.len();
        let site = self.rng.below(sites as u64) as usize;
        self.preferred = (self.rng.below(8) > 0).then_some(site);
        self.sites.c.driver.world.note(|| format!("PREFERRED: {:?}", self.preferred));
        self.sites.prefer(self.preferred)
    }
}

/// Runs one seed. The checkers of the history allow for no lost write.
pub fn run(seed: u64, mutant: Option<&str>) -> Result<(), String> {
    let (count, servers, replicas) = CLUSTERS[seed as usize % CLUSTERS.len()];
    let (mut sites, mut rng) = (Sites::start(config(count, servers, replicas), mutant)?, Rng::new(seed));
    // The workload pauses while the cluster settles, and would keep its locks meanwhile.
    let load = Load { counter_file: None, ..sites.c.driver.system.load() };
    sites.c.driver.work = Workload::new(load, Rng::new(rng.next()));
    let [isolated, failing] = [3, 2].map(|places| rng.below(places) as usize);
    let mut faults =
        vec![Fault::CutLink, Fault::CutFollowers, Fault::FlapLink, Fault::Isolate(isolated), Fault::Spread(failing)];
    faults.extend([0, 1, THIRD].map(Fault::Lose));
    let mut run = Run { sites, rng, was_declared: false, preferred: None };
    let has_preference = seed as usize / CLUSTERS.len() % 2 == 1;
    while !faults.is_empty() {
        let fault = faults.swap_remove(run.rng.below(faults.len() as u64) as usize);
        run.work_up_to(3 * S)?;
        if has_preference {
            run.change_preference()?;
            run.work_up_to(200 * MS)?;
        }
        run.sites.c.driver.world.note(|| format!("FAULT: {fault:?}"));
        run.inject(fault).map_err(|e| format!("{fault:?}: {e}"))?;
    }
    if let Some(site) = run.preferred {
        run.sites.await_leader_in(site)?;
    }
    run.work_for(5 * S)?;
    expect_all_paths_work(&mut run.sites.c)?;
    run.sites.c.driver.finish()
}
