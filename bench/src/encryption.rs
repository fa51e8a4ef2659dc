//! Compares an encrypted volume with a plain one, through one NBD gateway of a cluster with three replicas.

use anyhow::Result;
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::block_client::{BlockClient, NbdClient, Request};
use testkit::figure::{self, Target};
use testkit::manual_cluster::{ManualCluster, pattern};
use testkit::rng::Rng;
use testkit::statistics::median;
use testkit::work_dir::WorkDir;

const ROUNDS: u64 = 7;
const SECONDS: u64 = 1;
const VOLUME_MIB: u64 = 256;
const VOLUMES: [&str; 2] = ["plain", "encrypted"];

struct Load {
    name: &'static str,
    is_write: bool,
    bytes: u32,
    depth: u16,
    /// The encrypted volume's share of the plain one's rate.
    ratio_min: f64,
}

const LOADS: [Load; 4] = [
    Load { name: "read-4k", is_write: false, bytes: 4096, depth: 32, ratio_min: 0.9 },
    Load { name: "read-1m", is_write: false, bytes: 1 << 20, depth: 8, ratio_min: 0.75 },
    Load { name: "write-4k", is_write: true, bytes: 4096, depth: 32, ratio_min: 0.9 },
    Load { name: "write-1m", is_write: true, bytes: 1 << 20, depth: 8, ratio_min: 0.75 },
];

/// Runs the benchmark and returns its result line. `--size` is that of each volume in MiB, and `--seconds` that of one run.
pub fn run(a: &Arguments) -> Result<String> {
    a.validate_parts(&LOADS.map(|load| load.name))?;
    let (work_dir, mib) = (WorkDir::create(a)?, a.size.unwrap_or(VOLUME_MIB));
    let mut c =
        ManualCluster::new(&work_dir.dir().join("cluster"), &std::env::current_exe()?.with_file_name("pstorage"))?;
    c.create(1, 3, "3:2")?;
    c.sh("umask 077; mkdir -p etc/encryption-keys; openssl rand -hex 32 >etc/encryption-keys/default")?;
    c.sh(&format!(
        "pstorage volume create plain --size {mib}M; pstorage volume create encrypted --size {mib}M --encrypt"
    ))?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    let mut guests =
        VOLUMES.iter().map(|name| NbdClient::connect(&c.path("nbd.sock"), name)).collect::<Result<Vec<_>>>()?;
    let data = pattern(1, 1 << 20);
    for offset in (0..mib).map(|index| index << 20) {
        guests
            .iter_mut()
            .try_for_each(|guest| guest.run(Request::Write { offset, data: &data, fua: false }).map(drop))?;
    }
    let selected = LOADS.iter().filter(|load| a.is_selected(load.name));
    let parts = Vec::from_iter(selected.map(|load| (load.name, compare(a, &mut guests, load, mib << 20))));
    drop((guests, c));
    work_dir.finish(&parts)
}

/// Each round runs both volumes, in alternating order. The result is the median of the rounds' ratios.
fn compare(a: &Arguments, guests: &mut [NbdClient], load: &Load, size: u64) -> Result<String> {
    let (duration, mut rates) = (Duration::from_secs(a.seconds.unwrap_or(SECONDS)), [vec![], vec![]]);
    for round in 0..a.rounds.unwrap_or(ROUNDS) {
        for index in [round as usize % 2, 1 - round as usize % 2] {
            rates[index].push(measure(&mut guests[index], load, size, duration, Rng::from_parts(&[a.seed, round]))?);
        }
    }
    let ratio = median(rates[0].iter().zip(&rates[1]).map(|(plain, encrypted)| encrypted / plain));
    let [plain, encrypted] = rates.map(median);
    figure::report(&format!("{} against a plain volume", load.name), ratio, "×", Target::AtLeast(load.ratio_min));
    Ok(format!("{ratio:.2} times plain ({encrypted:.0} and {plain:.0} requests/s)"))
}

/// Returns the requests per second, at random aligned offsets.
fn measure(guest: &mut NbdClient, load: &Load, size: u64, duration: Duration, rng: Rng) -> Result<f64> {
    let (data, length) = (pattern(2, load.bytes as usize), load.bytes);
    let next = || {
        let offset = rng.below(size / u64::from(length)) * u64::from(length);
        if load.is_write {
            Request::Write { offset, data: &data, fua: false }
        } else {
            Request::Read { offset, length }
        }
    };
    guest.run(Request::Flush)?;
    let (started, mut in_flight, mut completed) = (Instant::now(), load.depth, 0);
    (0..load.depth).for_each(|tag| guest.submit(tag, next()));
    while in_flight > 0 {
        let (tag, _) = guest.receive()?;
        completed += 1;
        if started.elapsed() < duration {
            guest.submit(tag, next());
        } else {
            in_flight -= 1;
        }
    }
    let rate = f64::from(completed) / started.elapsed().as_secs_f64();
    guest.run(Request::Flush).map(|_| rate)
}
