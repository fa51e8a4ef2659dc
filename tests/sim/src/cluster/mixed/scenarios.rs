//! Scripted cases in which features meet.

use super::workloads::Workloads;
use super::{Feature, Mix, Simulation};
use crate::actor::Role;
use crate::catalog::Script;
use crate::cluster::Switches;
use crate::cluster::attachment::HOSTS;
use crate::cluster::snapshots::{Run, newest_state};
use crate::faults::Factors;
use crate::rng::Rng;
use crate::world::S;

/// Returns the name, description and script of every scenario in this file.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        ("replicas-follow-writer", "the replicas of an exclusive volume move to its writer's host", follow_writer),
        (
            "attach-needs-storage",
            "a displaced gateway reaches the chunk servers, and the leader does not",
            needs_storage,
        ),
    ]
}

/// Sets up these features. The operators are idle, and there are no faults.
fn start(seed: u64, features: &[Feature], mutant: Option<&str>) -> Result<Simulation, String> {
    let switches = Switches::without(mutant).ok_or("unknown mutant")?;
    let mix = Mix::new(features.iter().copied().collect(), Factors::new(), switches, &mut Rng::new(seed));
    let mut simulation = Simulation::start(seed, mix, crate::scenario::trace_printer());
    simulation.set_up().map(|()| simulation)
}

/// Returns, for the chunks that guests write in the contested volume, whether they have three replicas with one on `host`.
fn local_chunks(run: &mut Run<Workloads>, host: &str) -> Vec<bool> {
    let ino = run.ino(0);
    let Some(state) = newest_state(&mut run.world) else { return Vec::new() };
    let is_local = |member: &types::Member| state.server(member.cs).is_some_and(|server| server.host == host);
    let views = (0..2).filter_map(|index| Some(state.chunk(state.chunk_at(ino, index)?)?.view));
    views.map(|view| view.members.len() == 3 && view.members.iter().any(is_local)).collect()
}

fn follow_writer(mutant: Option<&str>) -> Result<(), String> {
    let (mut allocated, mut moved) = (0, 0);
    for seed in 1..=30 {
        let mut simulation = start(seed, &[Feature::Attachments], mutant)?;
        let has_second_chunk = local_chunks(&mut simulation.run, HOSTS[0]).len() == 2;
        for gateway in [0, 2] {
            let host = HOSTS[gateway];
            moved +=
                local_chunks(&mut simulation.run, host).iter().filter(|is_local| gateway > 0 && !**is_local).count();
            simulation.run.world.contest.iter_mut().for_each(|contest| contest.hand_over(gateway));
            simulation.wait("both chunks to be written", |run| local_chunks(run, host).len() == 2)?;
            if gateway == 0 && !has_second_chunk {
                allocated += 1;
                if !local_chunks(&mut simulation.run, host)[1] {
                    return Err("a new chunk has no replica beside its writer".into());
                }
            }
            simulation.wait("the replicas to follow", |run| local_chunks(run, host) == [true; 2])?;
        }
        simulation.check().map_err(|failure| failure.reason)?;
        if allocated > 0 && moved > 0 {
            return Ok(());
        }
    }
    Err(format!("scenario precondition failed: {allocated} chunks were allocated, and {moved} moved"))
}

fn needs_storage(mutant: Option<&str>) -> Result<(), String> {
    let mut simulation = start(1, &[Feature::Attachments], mutant)?;
    for (gateway, is_cut_off) in [(0, false), (2, true)] {
        let Workloads { hosts, contest: Some(contest), .. } = &mut simulation.run.world else { unreachable!() };
        let (world, mut others) = (&mut hosts.world, vec![contest.gateways[0]]);
        others.extend(world.slots_of(Role::Cs));
        let until = world.now() + 8 * S;
        for mds in world.slots_of(Role::Mds).into_iter().filter(|_| is_cut_off) {
            for other in &others {
                world.network.cut(mds, *other, until);
                world.network.cut(*other, mds, until);
            }
        }
        contest.hand_over(gateway);
        simulation
            .wait("the guests to write", |run| run.world.contest.iter().all(|contest| contest.are_all_served()))?;
        // Both chunks get their leases.
        simulation.run.run_for(S)?;
    }
    simulation.check().map_err(|failure| failure.reason)
}
