//! `hwflush-check`: does a disk keep what it has reported as flushed? A [`writer`] flushes numbered [`blocks`] and tells a [`witness`]
//! on another host of each, in the words of [`talk`]. After a power cut the disk must have all that the witness has heard of.

mod blocks;
mod talk;
mod witness;
mod writer;

use anyhow::Result;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::process::ExitCode;

/// Find out whether a disk keeps flushed data when its power is cut. It needs two hosts and no cluster.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage-hwflush-check -l                            on a host that stays on
  pstorage-hwflush-check -s 10.0.0.1 -d /disk1/check   on the host with the disk; pull its plug while this runs
  pstorage-hwflush-check -s 10.0.0.1 -d /disk1/check   when it is up again: the verdict

A reset is not enough, for the disk keeps its power and its cache. A disk may be lucky: repeat the check a few times. If one
fails, switch its volatile cache off (`hdparm -W0 /dev/sdX`), look at the battery of its controller, or take another one.

The second call ends with 0 if all is there, with 3 if flushed blocks are lost, and with 1 if nothing is proved because the power
did not go while blocks were written. It removes the files of the check.

The server keeps what it hears in memory and believes everybody who reaches its port: run it for the check only.")]
pub struct HwflushCheck {
    /// Be the server, which remembers what was flushed; until Ctrl-C.
    #[arg(short, long, conflicts_with_all = ["server", "dir"])]
    listen: bool,
    /// The address at which the server listens.
    #[arg(short, long, value_name = "ADDR", default_value = "0.0.0.0", conflicts_with = "server")]
    address: IpAddr,
    /// The server's port.
    #[arg(short, long, default_value_t = 2519)]
    port: u16,
    /// Name or address of the host with the server.
    #[arg(short, long, value_name = "HOST", required_unless_present = "listen")]
    server: Option<String>,
    /// A folder on the disk.
    #[arg(short, long, value_name = "DIR", required_unless_present = "listen")]
    dir: Option<PathBuf>,
    /// Bytes of a block, a multiple of 4096; also -b.
    #[arg(short = 'B', long, value_name = "BYTES", default_value_t = 16_384)]
    block_size: u32,
    /// Blocks in each file; they are overwritten in a circle.
    #[arg(short = 'n', long, value_name = "COUNT", default_value_t = 1024)]
    blocks: u32,
    /// Writers at once, each with a file of its own.
    #[arg(short, long, value_name = "COUNT", default_value_t = 8)]
    threads: u16,
}

/// `short_b` is what was given with `-b`, which all commands have: for the others it names metadata servers.
pub fn check(a: &HwflushCheck, short_b: &[String]) -> Result<ExitCode> {
    let Some((server, dir)) = a.server.as_deref().zip(a.dir.as_deref()) else {
        return witness::listen(SocketAddr::new(a.address, a.port)).map(|()| ExitCode::SUCCESS);
    };
    // What is no number is refused with the sizes that do not fit.
    let block_size = short_b.last().map_or(a.block_size, |b| b.parse().unwrap_or(0));
    let run = blocks::Run { id: host::random::nonzero_u64()?, block_size, blocks: a.blocks, threads: a.threads };
    writer::run((server, a.port), dir, run.checked()?)
}
