//! Scenarios for the paths that only a failover would use. Each compares the leader's report with what then happens.

use super::super::super::MetaActor;
use super::super::fixture::{Fixture, ensure, setup};
use super::fixture::{Sites, THIRD, config};
use crate::actor::SlotId;
use crate::catalog::Script;
use crate::world::{MS, S};
use host::node::{Effects, Input, Node};
use types::{Incarnation, NodeId};
use wire::Msg;
use wire::failover::{FailoverReport, Link, Obstacle, Path};
use wire::health::HealthMsg;

/// A broken path is reported within this time.
pub const DETECTION_TIME: u64 = 12 * S;

pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        (
            "witness-cut-from-one-site",
            "the witness loses its path to the site without the leader, and the leader's site is no longer promised to be dispensable",
            witness_cut as Script,
        ),
        ("site-link-is-named", "the leader and the witness tell a failed link from a failed site", link_is_named),
        (
            "path-to-a-follower-breaks",
            "a chunk server and then a follower lose their paths to a follower",
            follower_cut,
        ),
        (
            "stopped-servers-break-no-path",
            "servers stop and return, and no path is reported as broken",
            stopped_servers,
        ),
    ]
}

/// Sends a message to a metadata server as a command would, and returns the reply.
pub fn ask(c: &mut Fixture, server: SlotId, message: Msg) -> Result<Msg, String> {
    let (world, operator) = (&mut c.driver.world, NodeId::Client(Incarnation(u64::MAX)));
    let (now, mut fx) = (world.local_time(world.slot(server).host), Effects::default());
    let node = world.node::<MetaActor>(server).ok_or("the metadata server is not running")?;
    node.input(now, Input::Message(operator, message), &mut fx);
    world.wake(server);
    fx.send.pop().map(|(_, reply)| reply).ok_or_else(|| "the metadata server has not replied".into())
}

pub fn report_of(c: &mut Fixture, server: SlotId) -> Result<FailoverReport, String> {
    match ask(c, server, Msg::Health(HealthMsg::QueryFailover))? {
        Msg::Health(HealthMsg::Failover(report)) => Ok(*report),
        other => Err(format!("unexpected reply {other:?}")),
    }
}

pub fn leaders_report(c: &mut Fixture) -> Result<FailoverReport, String> {
    let leader = c.leader()?;
    report_of(c, leader)
}

/// Returns the places whose loss the leader does not expect the metadata service to survive.
pub fn indispensable_sites(s: &mut Sites) -> Result<Vec<usize>, String> {
    let leader = s.c.leader()?;
    let Msg::Health(HealthMsg::Sites(Some(report))) = ask(&mut s.c, leader, Msg::Health(HealthMsg::QuerySites))? else {
        return Err("the leader has sent no report of the sites".into());
    };
    Ok((0..report.sites.len()).filter(|site| report.sites[*site].metadata.is_some()).collect())
}

pub fn expect_links_down(s: &mut Sites, server: SlotId, places: &[[usize; 2]]) -> Result<(), String> {
    let report = report_of(&mut s.c, server)?;
    let link = |[first, second]: &[usize; 2]| Link::between(&s.location(*first), &s.location(*second));
    let is_right = report.links_down == Vec::from_iter(places.iter().filter_map(link)) && report.broken.is_empty();
    ensure(is_right, format!("expected the links {places:?} to be down, but got {report:?}"))
}

pub fn expect_all_paths_work(c: &mut Fixture) -> Result<(), String> {
    let report = leaders_report(c)?;
    let is_right = report.is_complete && !report.has_broken_paths() && report.risks.is_empty();
    ensure(is_right, format!("all paths work, but the leader reports {report:?}"))
}

fn id_of(c: &Fixture, slot: SlotId) -> Result<NodeId, String> {
    c.driver.world.slot(slot).id.ok_or_else(|| "the server is not running".into())
}

fn witness_cut(mutant: Option<&str>) -> Result<(), String> {
    let mut s = Sites::start(config(2, 4, (4, 2)), mutant)?;
    let leader = s.c.leader()?;
    let (site, other) = (s.place_of(leader), 1 - s.place_of(leader));
    s.c.settled_write(s.c.clients[other], 0)?;
    expect_all_paths_work(&mut s.c)?;
    ensure(indispensable_sites(&mut s)?.is_empty(), "a healthy cluster depends on a site")?;

    s.cut(other, THIRD);
    s.c.driver.run_for(DETECTION_TIME);
    expect_links_down(&mut s, leader, &[[other, THIRD]])?;
    ensure(indispensable_sites(&mut s)? == [site], "the loss of the leader's site is still called survivable")?;
    s.power_off(site);
    s.c.driver.run_for(10 * S);
    ensure(s.c.leader().is_err(), "the loss was survived after all")?;

    s.heal();
    s.c.settled_write(s.c.clients[other], 0)?;
    s.power_on(site);
    s.settle()?;
    expect_all_paths_work(&mut s.c)?;
    s.c.driver.finish()
}

fn link_is_named(mutant: Option<&str>) -> Result<(), String> {
    let mut s = Sites::start(config(2, 4, (4, 2)), mutant)?;
    let (leader, witness) = (s.c.leader()?, s.c.mds[THIRD]);
    let (site, other) = (s.place_of(leader), 1 - s.place_of(leader));
    s.cut(0, 1);
    s.c.driver.run_for(DETECTION_TIME);
    [leader, witness].into_iter().try_for_each(|server| expect_links_down(&mut s, server, &[[0, 1]]))?;
    let named = report_of(&mut s.c, witness)?.leader.map(NodeId::Mds);
    ensure(named == Some(id_of(&s.c, leader)?), "the witness does not name the leader")?;
    let cut_off = s.c.mds[other];
    ensure(report_of(&mut s.c, cut_off)?.leader.is_none(), "a server names a leader that it cannot reach")?;

    // The chunk servers alone show that the site runs, as after the replacement of its metadata server.
    s.c.kill(&[cut_off]);
    s.c.driver.run_for(DETECTION_TIME);
    [leader, witness].into_iter().try_for_each(|server| expect_links_down(&mut s, server, &[[site, other]]))?;
    s.power_off(other);
    s.c.driver.run_for(DETECTION_TIME);
    [leader, witness].into_iter().try_for_each(|server| expect_links_down(&mut s, server, &[]))?;

    s.heal();
    s.power_on(other);
    s.settle()?;
    s.c.driver.finish()
}

fn follower_cut(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let leader = c.leader()?;
    let followers = Vec::from_iter(c.mds.iter().copied().filter(|server| *server != leader));
    let NodeId::Mds(target) = id_of(&c, followers[0])? else { return Err("the follower has another role".into()) };
    let is_beside_leader = |c: &Fixture, server| c.driver.world.slot(server).host == c.driver.world.slot(leader).host;
    let chunk_server = c.cs.iter().copied().rfind(|server| !is_beside_leader(&c, *server)).ok_or("too few hosts")?;
    for (server, obstacle) in [(chunk_server, Obstacle::ChunkServersCutOff), (followers[1], Obstacle::VotersCutOff)] {
        c.driver.cut_one_way(followers[0], server);
        c.driver.run_for(DETECTION_TIME);
        let report = report_of(&mut c, leader)?;
        let is_right = report.broken == [Path::new(id_of(&c, server)?, target)]
            && !report.risks.is_empty()
            && report.risks.iter().all(|risk| risk.obstacle == obstacle && risk.mds == Vec::from_iter(report.leader));
        ensure(is_right, format!("expected {obstacle:?}, but got {report:?}"))?;
        c.driver.heal(followers[0], server);
        c.driver.run_for(3 * S);
        expect_all_paths_work(&mut c)?;
    }
    c.driver.finish()
}

fn stopped_servers(mutant: Option<&str>) -> Result<(), String> {
    let mut s = Sites::start(config(2, 4, (4, 2)), mutant)?;
    let watch = |s: &mut Sites, time: u64| {
        for _ in 0..time / (200 * MS) {
            s.c.driver.run_for(200 * MS);
            for server in s.c.mds.clone() {
                let report = report_of(&mut s.c, server).unwrap_or_default();
                ensure(!report.has_broken_paths(), format!("no path is broken, but a server reports {report:?}"))?;
            }
        }
        Ok::<(), String>(())
    };
    for (place, time) in [(THIRD, 15 * S), (0, 15 * S), (1, 5 * S)] {
        s.power_off(place);
        watch(&mut s, time)?;
        s.power_on(place);
        watch(&mut s, DETECTION_TIME)?;
        s.settle()?;
    }
    expect_all_paths_work(&mut s.c)?;
    s.c.driver.finish()
}
