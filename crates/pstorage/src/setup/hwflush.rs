//! `hwflush-check`: tests whether a disk keeps data that it has reported as flushed.

use anyhow::Result;
use diagnostics::flush_check::{Method, Run, Verdict, Witness, run_writer};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::process::ExitCode;
use terminal::exit::DISK_LOST_DATA;

/// Test whether a disk keeps flushed data across a power cut. Needs two hosts but no cluster.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage-hwflush-check -l                            run on a host that stays powered
  pstorage-hwflush-check -s 10.0.0.1 -d /disk1/check   run on the host with the disk, and cut its power meanwhile
  pstorage-hwflush-check -s 10.0.0.1 -d /disk1/check   run again after it has booted, to get the result

A reset is not enough, because the disk keeps its power and its cache. A faulty disk can pass by chance, so repeat the check
several times, with and without --fua. If a disk fails, disable its volatile write cache (`hdparm -W0 /dev/sdX`), check its
controller's battery, or replace it.

The second run exits with 0 if all flushed blocks are intact, 3 if some were lost, and 1 if the result is inconclusive because
the power was not cut during writing. It removes the test files.

The server keeps its records in memory and does not authenticate clients, so run it only for the duration of the check.")]
pub struct HwflushCheck {
    /// Run the server, which records flushed blocks, until interrupted.
    #[arg(short, long, conflicts_with_all = ["server", "dir"])]
    listen: bool,
    /// Address on which the server listens.
    #[arg(short, long, value_name = "ADDR", value_parser = input::address::ip, default_value = "0.0.0.0", conflicts_with = "server")]
    address: IpAddr,
    /// TCP port of the server.
    #[arg(short, long, default_value_t = 2519)]
    port: u16,
    /// Host name or address of the server.
    #[arg(short, long, value_name = "HOST[:PORT]", required_unless_present = "listen")]
    server: Option<String>,
    /// Directory on the disk to test.
    #[arg(short, long, value_name = "DIR", required_unless_present = "listen")]
    dir: Option<PathBuf>,
    /// Block size, a multiple of 4K. Also accepted as -b.
    #[arg(short = 'B', long, value_name = "SIZE", value_parser = input::size::small_bytes, default_value_t = 16_384)]
    block_size: u32,
    /// Number of blocks per file. They are overwritten cyclically.
    #[arg(short = 'n', long, value_name = "COUNT", default_value_t = 1024)]
    blocks: u32,
    /// Number of writer threads, each with its own file.
    #[arg(short, long, value_name = "COUNT", default_value_t = 8)]
    threads: u16,
    /// Test synchronous direct writes instead of flushes. A disk that supports FUA gets them as single commands.
    #[arg(long, conflicts_with = "listen")]
    fua: bool,
}

/// `short_b` holds the values of the global `-b` option, which here means the block size instead of bootstrap
/// addresses.
pub fn check(a: &HwflushCheck, short_b: &[String]) -> Result<ExitCode> {
    let Some((server, dir)) = a.server.as_deref().zip(a.dir.as_deref()) else {
        let witness = Witness::bind(SocketAddr::new(a.address, a.port))?;
        println!("Listening on {}. Leave this server running until the check reports its result.", witness.address()?);
        witness.serve(|disk, news| println!("{}: {}", disk.escape_debug(), news.escape_debug()));
        return Ok(ExitCode::SUCCESS);
    };
    // A value that is not a size becomes 0 and is rejected as an invalid size.
    let block_size = short_b.last().map_or(a.block_size, |b| input::size::small_bytes(b).unwrap_or(0));
    let run = Run { id: host::random::nonzero_u64()?, block_size, blocks: a.blocks, threads: a.threads };
    let run = run.validated()?;
    let server = session::cluster::parse_address(server, a.port)?;
    let on_writing =
        || println!("Writing and flushing blocks. Cut the power to this host now, then run the same command again.");
    let method = if a.fua { Method::DurableWrite } else { Method::Flush };
    let verdict = run_writer(server, dir, (run, method), on_writing, |dir, verdict| match verdict {
        Verdict::Inconclusive(_) => eprintln!("pstorage: `{}`: {verdict}", dir.display()),
        _ => println!("{}: {verdict}.", dir.display()),
    })?;
    Ok(match verdict {
        Verdict::Passed { .. } => ExitCode::SUCCESS,
        Verdict::Failed { .. } => ExitCode::from(DISK_LOST_DATA),
        Verdict::Inconclusive(_) => ExitCode::FAILURE,
    })
}
