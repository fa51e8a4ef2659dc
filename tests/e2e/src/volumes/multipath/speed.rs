//! Compares the optimised one of two paths, with a reservation held, against a single gateway that has no agent.

use anyhow::Result;
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::block_client::{BlockClient, IscsiClient, Request};
use testkit::figure::{self, Target};
use testkit::multipath::{Action, Commands, Paths};
use testkit::rng::Rng;
use testkit::statistics::median;

const RATIO: Target = Target::AtLeast(0.9);
const PAIRS: usize = 11;
const DEPTH: u16 = 32;
const BLOCK: u32 = 4096;
const MIB: u64 = 64;

/// Returns the rate of random 4 KiB operations per second.
fn measure(client: &mut IscsiClient, writes: bool, time: Duration, rng: &Rng) -> Result<f64> {
    let data = [7; BLOCK as usize];
    let next = || match rng.below((MIB << 20) / u64::from(BLOCK)) * u64::from(BLOCK) {
        offset if writes => Request::Write { offset, data: &data, fua: false },
        offset => Request::Read { offset, length: BLOCK },
    };
    let (started, mut in_flight, mut done) = (Instant::now(), DEPTH, 0u32);
    (0..DEPTH).for_each(|tag| client.submit(tag, next()));
    while in_flight > 0 {
        let (tag, _) = client.receive()?;
        done += 1;
        match started.elapsed() < time {
            true => client.submit(tag, next()),
            false => in_flight -= 1,
        }
    }
    let rate = f64::from(done) / started.elapsed().as_secs_f64();
    // The next measurement must not pay for this one's writes.
    client.run(Request::Flush).map(|_| rate)
}

pub fn run(paths: &mut Paths<'_>, a: &Arguments) -> Result<String> {
    let portal = (paths.cluster.address(3), 3260).into();
    paths.cluster.ok("iscsi create -n single")?;
    paths.cluster.ok("iscsi lun-add -t single -l 0 -s 256M")?;
    paths.cluster.ok("iscsi lun-set -t single -l 0 cluster_mode=0")?;
    paths.cluster.start_gateway("single", &format!("--node none iscsi serve -t single --portal {portal}"))?;
    let mut clients = [IscsiClient::connect(portal, "iqn.2014-06.com.pstorage:single", 0)?, paths.connect("host", 0)?];
    paths.connect("host", 1)?.change(0, Action::Register(1))?;
    clients[1].change(0, Action::Register(1))?;
    clients[1].change(1, Action::Reserve)?;
    for client in &mut clients {
        (0..MIB).try_for_each(|n| {
            client.run(Request::Write { offset: n << 20, data: &[1; 1 << 20], fua: true }).map(drop)
        })?;
    }

    let (rng, time, mut lines) = (Rng::seeded(a.seed), Duration::from_secs(a.seconds.unwrap_or(2)), Vec::new());
    for (name, writes) in [("reads", false), ("writes", true)] {
        let mut pairs = [[0.0; 2]; PAIRS];
        for (n, pair) in pairs.iter_mut().enumerate() {
            for side in [n % 2, 1 - n % 2] {
                pair[side] = measure(&mut clients[side], writes, time, &rng)?;
            }
        }
        let ratio = median(pairs.iter().map(|[single, shared]| shared / single));
        let [single, shared] = [0, 1].map(|side| median(pairs.iter().map(|pair| pair[side])));
        lines.push(format!("{name} {shared:.0}/s against {single:.0}/s, median ratio {ratio:.2}"));
        figure::report(&format!("rate of {name} against a single gateway"), ratio, "×", RATIO);
    }
    Ok(lines.join("; "))
}
