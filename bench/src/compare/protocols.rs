//! Runs aligned random reads over NBD, vhost-user or iSCSI, in a separate process inside the server's network namespace.
//!
//! The NBD and iSCSI clients are the test kit's. fio's NBD engine would take much of the CPU time from the servers, and iscsi-perf does
//! not align its reads to 4 KiB.

use super::blocks::{BlockLoad, FILE, RunParams};
use super::measurement::LoadResult;
use super::sandbox::Sandbox;
use anyhow::{Context, Result, ensure};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Instant;
use testkit::block_client::{BlockClient, IscsiClient, NbdClient, Request, VhostClient};
use testkit::rng::Rng;

/// Where every iSCSI target is found in its sandbox.
pub const PORTAL: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 3260);
pub const IQN: &str = "iqn.2026-01.test.pstorage:versus";
pub const LUN: u8 = 1;

/// The disk that the load reads.
pub enum Disk {
    /// The export [`FILE`] at this socket.
    Nbd(String),
    /// The device at this socket.
    VhostUser(String),
    Iscsi,
}

/// Runs the load in `sandbox`.
pub fn run(sandbox: &Sandbox, disk: &Disk, b: &BlockLoad, e: &RunParams) -> Result<LoadResult> {
    ensure!(b.pattern == "randread", "only random reads are implemented for block protocols");
    let tool = std::env::current_exe().context("failed to locate the current executable")?.display().to_string();
    let numbers = [b.bytes, b.depth.into(), e.mib, e.seconds, e.seed].map(|n| n.to_string());
    let mut words: Vec<&str> = [&tool, "protocol-load"].into_iter().chain(numbers.iter().map(String::as_str)).collect();
    match disk {
        Disk::Nbd(socket) => words.extend(["--nbd", socket]),
        Disk::VhostUser(socket) => words.extend(["--vhost-user", socket]),
        Disk::Iscsi => {}
    }
    LoadResult::parse(&sandbox.run_ok(&words)?)
}

/// The command line of [`load`].
#[derive(clap::Args)]
pub struct LoadArguments {
    bytes: u32,
    depth: u16,
    mib: u64,
    seconds: u64,
    seed: u64,
    /// The socket of an NBD server. Without a socket, the load uses iSCSI.
    #[arg(long = "nbd")]
    nbd: Option<PathBuf>,
    /// The socket of a vhost-user server.
    #[arg(long = "vhost-user", conflicts_with = "nbd")]
    vhost_user: Option<PathBuf>,
}

/// A connection for reads of one length.
enum Reader {
    Socket(Box<dyn BlockClient>, u32),
    VhostUser(Box<VhostClient>),
}

impl Reader {
    fn submit(&mut self, tag: u16, offset: u64) -> Result<()> {
        match self {
            Reader::Socket(client, length) => client.submit(tag, Request::Read { offset, length: *length }),
            Reader::VhostUser(client) => client.submit(tag, offset)?,
        }
        Ok(())
    }
    /// Waits for any read to complete, and returns its tag.
    fn receive(&mut self) -> Result<u16> {
        match self {
            Reader::Socket(client, length) => {
                let (tag, data) = client.receive()?;
                ensure!(data.len() == *length as usize, "a read returned {} bytes", data.len());
                Ok(tag)
            }
            Reader::VhostUser(client) => client.receive(),
        }
    }
}

/// Implements `protocol-load`, which [`run`] starts.
pub fn load(arguments: LoadArguments) -> Result<ExitCode> {
    let LoadArguments { bytes, depth, mib, seconds, seed, nbd, vhost_user } = arguments;
    let mut client = match (&nbd, &vhost_user) {
        (Some(socket), _) => Reader::Socket(Box::new(NbdClient::connect(socket, FILE)?), bytes),
        (_, Some(socket)) => Reader::VhostUser(Box::new(VhostClient::connect(socket, bytes, depth)?)),
        _ => Reader::Socket(Box::new(IscsiClient::connect(PORTAL, IQN, LUN)?), bytes),
    };
    // With the offsets of the previous workload, the reads would hit the servers' caches.
    let rng = Rng::from_parts(&[seed, depth.into(), nbd.is_some().into(), vhost_user.is_some().into()]);
    let next = || rng.below((mib << 20) / u64::from(bytes)) * u64::from(bytes);
    // As in the library's load, the first operation is not timed.
    client.submit(0, next())?;
    client.receive()?;
    let started = Instant::now();
    let (mut submitted, mut in_flight, mut times) = (vec![started; depth.into()], depth, Vec::new());
    (0..depth).try_for_each(|tag| client.submit(tag, next()))?;
    while in_flight > 0 {
        let tag = client.receive()?;
        let now = Instant::now();
        times.push((now - std::mem::replace(&mut submitted[usize::from(tag)], now)).as_secs_f64() * 1e6);
        if (now - started).as_secs() < seconds {
            client.submit(tag, next())?;
        } else {
            in_flight -= 1;
        }
    }
    LoadResult::from_latencies(times, started.elapsed()).print();
    Ok(ExitCode::SUCCESS)
}
