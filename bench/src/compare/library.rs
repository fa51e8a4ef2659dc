//! Runs random reads or writes through the client library. The load is a separate process, because it must run in the
//! cluster's network namespace. Another build of pstorage is measured with its own load generator, and so with its own
//! client.

use super::blocks::{BlockLoad, RunParams};
use super::measurement::LoadResult;
use super::sandbox::Sandbox;
use anyhow::{Context, Result};
use bytes::Bytes;
use client::ClientOp;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};
use testkit::dev_cluster::read_cluster_address;
use testkit::library_client::LibraryClient;
use testkit::rng::Rng;
use types::InodeId;

const TIMEOUT: Duration = Duration::from_secs(60);

/// The program that holds the load generator.
pub const GENERATOR_PROGRAM: &str = "bench";

/// A program that links a client library and runs [`load`] with it.
pub struct Generator {
    program: PathBuf,
}

impl Generator {
    /// Returns this program.
    pub fn own() -> Result<Generator> {
        let program = std::env::current_exe().context("failed to locate the current executable")?;
        Ok(Generator { program })
    }

    /// Returns the generator in the directory of another `pstorage` binary.
    pub fn beside(binary: &Path) -> Option<Generator> {
        let (program, own) =
            (std::path::absolute(binary).ok()?.with_file_name(GENERATOR_PROGRAM), Generator::own().ok()?);
        (program.is_file() && program != own.program).then_some(Generator { program })
    }

    /// Runs the load on inode `ino` of the cluster that has a metadata server in `repository`. The words of `prefix`
    /// precede the command.
    pub fn run(
        &self,
        sandbox: &Sandbox,
        prefix: &str,
        repository: &str,
        ino: u64,
        b: &BlockLoad,
        e: &RunParams,
    ) -> Result<LoadResult> {
        let (program, reads) = (self.program.display().to_string(), b.pattern.contains("read").into());
        // With the offsets of the previous workload, reads would hit the servers' caches.
        let seed = Rng::from_parts(&[e.seed, reads, b.depth.into(), prefix.len() as u64]).next();
        let numbers = [ino, reads, b.bytes, b.depth.into(), e.mib, e.seconds, seed].map(|n| n.to_string());
        let words: Vec<&str> = prefix
            .split_whitespace()
            .chain([&program, "library-load", repository])
            .chain(numbers.iter().map(String::as_str))
            .collect();
        LoadResult::parse(&sandbox.run_ok(&words)?)
    }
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

/// Implements `library-load REPOSITORY INODE READS BYTES DEPTH MIB SECONDS SEED`, which [`Generator::run`] starts.
pub fn load(arguments: LoadArguments) -> Result<ExitCode> {
    let LoadArguments { repository, ino, reads, bytes, depth, mib, seconds, seed } = arguments;
    let mut client = LibraryClient::open(&read_cluster_address(&repository)?, TIMEOUT)?;
    let rng = Rng::seeded(seed);
    let data: Bytes = (0..bytes).map(|_| rng.below(256) as u8).collect();
    let next = || {
        let offset = rng.below((mib << 20) / bytes) * bytes;
        if reads == 1 {
            return ClientOp::Read { ino: InodeId(ino), offset, length: bytes as u32 };
        }
        ClientOp::Write { ino: InodeId(ino), offset, data: data.clone(), buffered: false }
    };
    // An untimed first operation takes the lease.
    client.run(next(), TIMEOUT)??;
    let (started, mut in_flight, mut times) = (Instant::now(), BTreeMap::new(), Vec::new());
    while started.elapsed().as_secs() < seconds || !in_flight.is_empty() {
        while started.elapsed().as_secs() < seconds && in_flight.len() < depth as usize {
            let since = Instant::now();
            in_flight.insert(client.submit(next()), since);
        }
        client.poll(TIMEOUT)?;
        while let Some((ticket, answer)) = client.next_completion() {
            answer?;
            times.extend(in_flight.remove(&ticket).map(|since| since.elapsed().as_secs_f64() * 1e6));
        }
    }
    let d = LoadResult::from_latencies(times, started.elapsed());
    client.close()?;
    d.print();
    Ok(ExitCode::SUCCESS)
}
