//! Mirrors 100 volumes every minute over a distant link that is cut repeatedly, and measures the lag and the traffic.

use crate::mirrors::{content, site};
use anyhow::{Context, Result, ensure};
use std::time::{Duration, Instant};
use testkit::block_client::{BlockClient, NbdClient, Request};
use testkit::figure::{self, Target};
use testkit::hosts::slow_link::{Relay, SlowLink};
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::process::wait_until;
use testkit::rng::Rng;

const LINK: SlowLink = SlowLink { delay: Duration::from_millis(50), bytes_per_s: 12_500_000 };
/// A mirror that never recovered from a cut would reach this lag, in seconds.
const LAG_LIMIT: u64 = 300;
const BLOCKS: u64 = 4096;
/// The seconds for which the link is up, and then cut. The long cuts end the connections. They move through the interval.
/// `PSTORAGE_CUTS=N` selects the first N.
const PHASES: [(u64, u64); 6] = [(50, 25), (45, 5), (35, 25), (40, 10), (40, 25), (60, 0)];

/// Returns `None` while a mirror has no complete copy.
fn largest_lag(c: &ManualCluster) -> Option<u64> {
    let status = c.json("mirror status").ok()?;
    status["mirrors"].as_array()?.iter().try_fold(0, |largest, mirror| Some(mirror["lag"].as_u64()?.max(largest)))
}

#[test]
#[ignore = "takes ten minutes; run `cargo xtask soak mirror-link`"]
fn a_hundred_volumes_keep_up_over_a_link_that_is_cut_repeatedly() -> Result<()> {
    let (east, west) = (site("mirror-link-east")?, site("mirror-link-west")?);
    let link = Relay::start((west.address(1), 2513).into(), LINK)?;
    let token = west.ok(&format!("mirror peer token east --volumes v* --advertise {}", link.address))?;
    east.ok(&format!("mirror peer add west {}", token.trim()))?;
    let (names, mut guests) = (Vec::from_iter((0..100).map(|n| format!("v{n}"))), Vec::new());
    for name in &names {
        east.ok(&format!("volume create {name} --size 16M"))?;
        guests.push(NbdClient::connect(&east.path("nbd.sock"), name)?);
    }
    for group in names[..60].chunks(1).chain(names[60..].chunks(10)) {
        east.ok(&format!("mirror add {} --every 1m", group.join(" ")))?;
    }
    wait_until("the first copies", TIMEOUT, || largest_lag(&west).is_some())?;

    let (rng, before, mut rounds, mut lag) = (Rng::seeded(1), link.carried(), 0, 0);
    let cuts = std::env::var("PSTORAGE_CUTS").map_or(Ok(PHASES.len()), |count| count.parse())?;
    for (is_cut, seconds) in PHASES.into_iter().take(cuts).flat_map(|(up, cut)| [(false, up), (true, cut)]) {
        link.set_cut(is_cut);
        let end = Instant::now() + Duration::from_secs(seconds);
        while Instant::now() < end {
            let started = Instant::now();
            // The blocks are scattered, incompressible, and written only once.
            for guest in &mut guests {
                let data = Vec::from_iter((0..512).flat_map(|_| rng.next().to_le_bytes()));
                guest.run(Request::Write { offset: rounds * 1237 % BLOCKS * 4096, data: &data, fua: false })?;
            }
            rounds += 1;
            lag = lag.max(if is_cut { 0 } else { largest_lag(&west).context("no lag")? });
            std::thread::sleep(Duration::from_secs(1).saturating_sub(started.elapsed()));
        }
    }
    link.set_cut(false);
    let stopped = Instant::now();
    wait_until("the last changes", TIMEOUT, || {
        std::thread::sleep(Duration::from_secs(1));
        let since = stopped.elapsed().as_secs();
        largest_lag(&west).is_some_and(|lag| lag + 1 < since)
    })?;
    let (traffic, changed) = (link.carried() - before, rounds * 4096 * names.len() as u64);
    let ratio = traffic as f64 / changed as f64;
    println!(
        "largest lag while the link was up: {lag} s; {traffic} bytes of traffic for {changed} changed: {ratio:.3}"
    );
    drop(guests);
    west.ok("mirror promote --all --force")?;
    for name in &names {
        ensure!(content(&east, name)? == content(&west, name)?, "the copy of {name} differs");
    }
    figure::report("largest lag while the link is up", lag as f64, "s", Target::Below(120.0));
    ensure!(lag < LAG_LIMIT, "a mirror has not kept up");
    ensure!(ratio <= 1.2, "the traffic is {ratio:.3} times the changed data");
    Ok(())
}
