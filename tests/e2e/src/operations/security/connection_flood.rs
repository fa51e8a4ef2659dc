//! Strangers in crowds: connections with noise, and such that never go on.

use super::fixture::{Ground, NAME};
use anyhow::{Context, Result, ensure};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::unistd::Pid;
use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};
use testkit::hosts::address;
use testkit::procfs;
use testkit::rng::Chance;

const NOISY: u64 = 10_000;
const SILENT: u64 = 1_000;
/// Memory that the server may have more after them, KiB.
const MORE_MAX: u64 = 16 << 10;

/// Sends them to the first metadata server; what became of its memory.
pub(super) fn play(g: &mut Ground, seed: u64) -> Result<String> {
    let usher = Pid::from_raw(g.hosts.host(1).process("mds").context("no metadata server")?.pid().cast_signed());
    let pid = *procfs::children(usher).first().context("the metadata server has ended")?;
    let resident = || procfs::memory(pid, "VmRSS").context("the metadata server has ended");
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, hard.min(1 << 16), hard)?;
    let at = SocketAddr::from((address(1), 2511));
    let before = resident()?;
    let chance = Chance::seeded(seed);
    g.hosts.beside().within(|| (0..NOISY).try_for_each(|_| noise(at, &chance)))?;
    let noisy = resident()?;
    let crowd = g.hosts.beside().within(|| {
        let begin = |n: u64| -> Result<TcpStream> {
            let mut s = TcpStream::connect(at)?;
            let part = [&[][..], &[22, 3, 1, 2, 0, 1], &[0x31, 0x46], &[22]][n as usize % 4];
            s.write_all(part)?;
            Ok(s)
        };
        (0..SILENT).map(begin).collect::<Result<Vec<_>>>()
    })?;
    let begun = Instant::now();
    g.says(1, &["fs", "ls", "/"]).context("while a thousand connections do not go on")?;
    let (waited, silent) = (begun.elapsed(), resident()?);
    drop(crowd);
    ensure!(waited < Duration::from_secs(20), "a command took {:.1} s beside them", waited.as_secs_f64());
    let most = noisy.max(silent);
    ensure!(
        most < before + MORE_MAX,
        "the metadata server of `{NAME}` had {before} KiB before, {noisy} after {NOISY} connections, {silent} with {SILENT} half-open"
    );
    Ok(format!("{NOISY} noisy and {SILENT} half-open connections: {before} KiB became {most}"))
}

/// Begins as a handshake, as a frame, or as nothing known.
fn noise(at: SocketAddr, chance: &Chance) -> Result<()> {
    let mut bytes: Vec<u8> = (0..chance.below(40)).flat_map(|_| chance.next().to_le_bytes()).collect();
    match chance.below(3) {
        0 => bytes.splice(..0, [22, 3, 1, 0, 200]).for_each(drop),
        1 => bytes.splice(..0, *b"1FWP").for_each(drop),
        _ => {}
    }
    let mut s = TcpStream::connect(at).context("the metadata server takes no connection")?;
    // It may have hung up already.
    let _ = s.write_all(&bytes);
    Ok(())
}
