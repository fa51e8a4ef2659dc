//! Random reads or writes through the client library: a program of its own, for it has to run in the network of its cluster.

use super::blocks::{Blocks, Extent};
use super::measurement::Done;
use super::sandbox::Site;
use anyhow::{Context, Result};
use bytes::Bytes;
use client::ClientOp;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use testkit::dev_cluster::read_place;
use testkit::library_client::Link;
use testkit::rng::Chance;
use types::InodeId;

const PATIENCE: Duration = Duration::from_secs(60);

/// Loads the file `ino` of the cluster that has a metadata server in `repository`.
pub fn run(site: &Site, repository: &str, ino: u64, b: &Blocks, e: &Extent) -> Result<Done> {
    let tool = std::env::current_exe().context("this program's own path")?.display().to_string();
    let numbers =
        [ino, b.how.contains("read").into(), b.bytes, b.depth.into(), e.mib, e.seconds, e.seed].map(|n| n.to_string());
    let words: Vec<&str> =
        [&tool, "library-load", repository].into_iter().chain(numbers.iter().map(String::as_str)).collect();
    let (count, per_s, p50_us, p99_us, max_us) =
        serde_json::from_str(&site.must(&words)?).context("what the load said")?;
    Ok(Done { count, per_s, p50_us, p99_us, max_us })
}

/// The command line of [`load`].
#[derive(clap::Args)]
pub struct LoadArguments {
    repository: PathBuf,
    ino: u64,
    /// 1 for reads, 0 for writes.
    reads: u64,
    bytes: u64,
    depth: u64,
    mib: u64,
    seconds: u64,
    seed: u64,
}

/// `library-load REPOSITORY INODE READS BYTES DEPTH MIB SECONDS SEED`: what [`run`] starts.
pub fn load(arguments: LoadArguments) -> Result<ExitCode> {
    let LoadArguments { repository, ino, reads, bytes, depth, mib, seconds, seed } = arguments;
    let mut link = Link::open(&read_place(&repository)?, PATIENCE)?;
    let chance = Chance::seeded(seed);
    let data: Bytes = (0..bytes).map(|_| chance.below(256) as u8).collect();
    let next = || {
        let offset = chance.below((mib << 20) / bytes) * bytes;
        if reads == 1 {
            return ClientOp::Read { ino: InodeId(ino), offset, length: bytes as u32 };
        }
        ClientOp::Write { ino: InodeId(ino), offset, data: data.clone(), buffered: false }
    };
    // Takes the lease from the mount that has filled the file.
    link.run(next(), PATIENCE)??;
    let (begun, mut under_way, mut times) = (Instant::now(), BTreeMap::new(), Vec::new());
    while begun.elapsed().as_secs() < seconds || !under_way.is_empty() {
        while begun.elapsed().as_secs() < seconds && under_way.len() < depth as usize {
            let since = Instant::now();
            under_way.insert(link.submit(next()), since);
        }
        link.turn(PATIENCE)?;
        while let Some((ticket, answer)) = link.take() {
            answer?;
            times.extend(under_way.remove(&ticket).map(|since| since.elapsed().as_secs_f64() * 1e6));
        }
    }
    let d = Done::of(times, begun.elapsed());
    link.close()?;
    println!("{}", serde_json::json!([d.count, d.per_s, d.p50_us, d.p99_us, d.max_us]));
    Ok(ExitCode::SUCCESS)
}
