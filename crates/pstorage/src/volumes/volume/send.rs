//! `volume send`: writes a snapshot, or its differences from an older one, as a stream.

use super::pipeline::{Pipeline, nonzero_runs};
use super::rollback::{each_change, open_snapshot};
use super::with_link;
use crate::files::fs::progress;
use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use connect::cluster::ClusterSpec;
use connect::snapshots::manage;
use connect::volumes;
use csnap_stream::{Encoder, Header};
use net::SignalFlag;
use std::fs::File;
use std::io::{self, BufWriter, IsTerminal, Write};
use std::os::fd::AsFd;

/// Write a snapshot to standard output, for `volume receive`.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl volume send vm1@monday | ssh backup pstorage volume receive vm1
  pstorage -c mycl volume send --from vm1@monday vm1@tuesday | ssh backup pstorage volume receive vm1
  pstorage -c mycl volume send vm1@monday > vm1-monday.stream

Streams are compressed and checksummed. If one is interrupted, `volume receive` prints the option that resumes it.")]
pub struct Send {
    #[arg(value_name = "VOLUME@NAME")]
    snapshot: String,
    /// Send only the chunks that were written since this snapshot, which the receiver must have. `@OLD` is enough.
    #[arg(long, value_name = "VOLUME@OLD")]
    from: Option<String>,
    /// Leave out what the receiver already has.
    #[arg(long, value_name = "OFFSET", value_parser = input::size::bytes, default_value_t = 0, hide_default_value = true)]
    resume: u64,
    /// Do not show a progress bar.
    #[arg(short, long)]
    quiet: bool,
}

/// Adds some bytes of the snapshot. With `clears`, the receiver may have other data where they are zeros.
fn encode(encoder: &mut Encoder<impl Write>, offset: u64, data: &Bytes, clears: bool) -> Result<()> {
    let mut position = offset;
    for run in nonzero_runs(data).into_iter().chain(std::iter::once(data.len()..data.len())) {
        if clears {
            encoder.zeros(position..offset + run.start as u64)?;
        }
        position = offset + run.end as u64;
        encoder.data(offset + run.start as u64, &data[run])?;
    }
    Ok(())
}

pub fn send(at: &ClusterSpec, a: &Send) -> Result<()> {
    let (volume, name) = manage::parse_name(&a.snapshot)?;
    let from = a.from.as_ref().map(|old| if old.starts_with('@') { format!("{volume}{old}") } else { old.clone() });
    let from = from.as_deref().map(manage::parse_name).transpose()?;
    ensure!(from.is_none_or(|(other, _)| other == volume), "--from must name a snapshot of the same volume");
    terminal::output::mark_used();
    ensure!(!io::stdout().is_terminal(), "standard output is a terminal; redirect it");
    let (found, mut base) = with_link(at, |link| {
        let file = volumes::get(link, volume)?;
        Ok((manage::find(link, &file, name)?, from.map(|(_, old)| manage::find(link, &file, old)).transpose()?))
    })?;
    let new = &found.snapshot;
    ensure!(base.as_ref().is_none_or(|base| base.snapshot.id < new.id), "--from must name an older snapshot");
    ensure!(a.resume <= new.size, "--resume is beyond the end of the snapshot");
    let (source, stop) = (open_snapshot(at, volume, new, &found.admin)?, SignalFlag::install()?);
    let header = Header {
        uuid: new.uuid,
        name: new.name.clone(),
        size: new.size,
        created: new.created,
        base: base.as_ref().map(|base| (base.snapshot.uuid, base.snapshot.name.clone())),
        start: a.resume,
    };
    let (mut reads, bar) = (Pipeline::new(&source, &stop), progress::bar(a.quiet, new.size, "sending"));
    let mut transfer = || {
        let mut encoder =
            Encoder::new(BufWriter::new(File::from(io::stdout().as_fd().try_clone_to_owned()?)), &header)?;
        let mut add = |offset, data: Bytes, clears| {
            bar.set_position(offset);
            encode(&mut encoder, offset, &data, clears)
        };
        let mut known = 0;
        if let Some(base) = &mut base {
            each_change(base, Some(new.uuid), a.resume, |bytes, _| {
                reads.read(bytes, &mut |at, data| add(at, data, true))
            })?;
            reads.finish_reads(&mut |offset, data| add(offset, data, true))?;
            known = base.snapshot.size;
        }
        reads.read_allocated(known.max(a.resume)..new.size, |offset, data| add(offset, data, false))?;
        anyhow::Ok(encoder.finish()?)
    };
    transfer().with_context(|| format!("cannot send `{}`", a.snapshot))?;
    bar.finish_and_clear();
    source.close()?.close()
}
