//! Floods the test cluster's metadata server with unauthenticated connections that send garbage or stall in the
//! handshake.

use super::fixture::{Fixture, NAME};
use anyhow::{Context, Result, ensure};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::unistd::Pid;
use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};
use testkit::hosts::address;
use testkit::procfs;
use testkit::rng::Rng;

const GARBAGE_CONNECTIONS: u64 = 10_000;
const STALLED_CONNECTIONS: u64 = 1_000;
/// Maximum growth of the server's resident memory.
const MAX_GROWTH_KIB: u64 = 16 << 10;

/// Floods the first metadata server and reports its memory usage.
pub(super) fn run(fx: &mut Fixture, seed: u64) -> Result<String> {
    let wrapper = Pid::from_raw(
        fx.hosts.host(1).process("mds").context("the metadata server is not running")?.pid().cast_signed(),
    );
    let pid = *procfs::children(wrapper).first().context("the metadata server has exited")?;
    let resident = || procfs::memory(pid, "VmRSS").context("the metadata server has exited");
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, hard.min(1 << 16), hard)?;
    let at = SocketAddr::from((address(1), 2511));
    let before = resident()?;
    let rng = Rng::seeded(seed);
    fx.hosts.bridge().run_in_network(|| (0..GARBAGE_CONNECTIONS).try_for_each(|_| send_garbage(at, &rng)))?;
    let noisy = resident()?;
    let connections = fx.hosts.bridge().run_in_network(|| {
        let begin = |n: u64| -> Result<TcpStream> {
            let mut s = TcpStream::connect(at)?;
            let part = [&[][..], &[22, 3, 1, 2, 0, 1], &[0x31, 0x46], &[22]][n as usize % 4];
            s.write_all(part)?;
            Ok(s)
        };
        (0..STALLED_CONNECTIONS).map(begin).collect::<Result<Vec<_>>>()
    })?;
    let started = Instant::now();
    fx.run_ok(1, &["fs", "ls", "/"]).context("a command failed while a thousand connections were stalled")?;
    let (waited, silent) = (started.elapsed(), resident()?);
    drop(connections);
    ensure!(
        waited < Duration::from_secs(20),
        "a command took {:.1} s while connections were stalled",
        waited.as_secs_f64()
    );
    let most = noisy.max(silent);
    ensure!(
        most < before + MAX_GROWTH_KIB,
        "the metadata server of `{NAME}` used {before} KiB before, {noisy} KiB after {GARBAGE_CONNECTIONS} garbage \
         connections and {silent} KiB with {STALLED_CONNECTIONS} half-open ones"
    );
    Ok(format!(
        "{GARBAGE_CONNECTIONS} garbage and {STALLED_CONNECTIONS} half-open connections: memory went from {before} to {most} KiB"
    ))
}

/// Sends random bytes that start like a TLS handshake, like a frame, or like neither.
fn send_garbage(at: SocketAddr, rng: &Rng) -> Result<()> {
    let mut bytes: Vec<u8> = (0..rng.below(40)).flat_map(|_| rng.next().to_le_bytes()).collect();
    match rng.below(3) {
        0 => bytes.splice(..0, [22, 3, 1, 0, 200]).for_each(drop),
        1 => bytes.splice(..0, *b"1FWP").for_each(drop),
        _ => {}
    }
    let mut s = TcpStream::connect(at).context("failed to connect to the metadata server")?;
    // The server may already have closed the connection.
    let _ = s.write_all(&bytes);
    Ok(())
}
