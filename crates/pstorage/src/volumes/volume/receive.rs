//! `volume receive`: applies a stream to a volume, and takes the snapshot that it describes.

use super::pipeline::{PIECE, Pipeline};
use super::rollback::{each_change, open_for_rewrite, open_snapshot};
use super::settings::Settings;
use super::{CONNECT_TIMEOUT, Outcome};
use anyhow::{Context, Result, bail, ensure};
use block::Request;
use connect::ClusterStorage;
use connect::cluster::ClusterSpec;
use connect::link::Link;
use connect::snapshots::manage::{self, Found, Member};
use connect::snapshots::rewrite::{self, Progress, Rewrite, Untouched};
use connect::volumes::{self, VolumeFile};
use csnap_store::Snapshot;
use csnap_stream::{Decoder, Header, Record};
use net::SignalFlag;
use std::io::{self, BufRead, IsTerminal, Read};
use terminal::units;
use wire::names::{MetaOp, SetAttr};
use wire::volume::SnapshotEvent;

/// The progress is recorded after this many bytes of data.
const CHECKPOINT_BYTES: u64 = 256 << 20;

/// Read a stream of `volume send` from standard input.
#[derive(clap::Args)]
#[command(after_help = "Example:
  pstorage -c backup volume receive vm1 < vm1-monday.stream

A full stream creates the volume. An incremental one needs a volume that is not attached, and whose content is that of the stream's
base. Either ends with a snapshot of the same name as the one that was sent. Until then the volume cannot be attached.
Several streams may follow each other.")]
pub struct Receive {
    name: String,
    #[command(flatten)]
    settings: Settings,
}

pub fn receive(at: &ClusterSpec, a: &Receive, as_json: bool) -> Result<()> {
    volume::check_name(&a.name)?;
    at.name()?;
    ensure!(!io::stdin().is_terminal(), "standard input is a terminal; pipe `pstorage volume send` into it");
    let mut input = io::stdin().lock();
    let first = Decoder::new(&mut input)?;
    let stop = SignalFlag::install()?;
    receive_one(at, a, first, &stop)?.print(as_json);
    while !input.fill_buf().context("cannot read standard input")?.is_empty() {
        let next = Decoder::new(&mut input).context("cannot receive what follows the end of the stream")?;
        receive_one(at, a, next, &stop)?.print(as_json);
    }
    Ok(())
}

fn receive_one(
    at: &ClusterSpec,
    a: &Receive,
    (mut decoder, header): (Decoder<impl Read>, Header),
    stop: &SignalFlag,
) -> Result<Outcome> {
    manage::check_name(&header.name)?;
    let link = Link::open(at, CONNECT_TIMEOUT)?;
    let (mut link, file, mut progress) =
        prepare(link, a, &header, stop).with_context(|| format!("cannot receive into volume `{}`", a.name))?;
    let resumable = |offset| {
        format!("volume `{}` is incomplete; to continue, send the stream again with --resume {offset}", a.name)
    };
    loop {
        let (recorded, result);
        (link, result) =
            apply(link, &file, &mut decoder, progress.offset, stop).with_context(|| resumable(progress.offset))?;
        (recorded, progress.offset) =
            (progress.offset, if matches!(result.end, Ok(true)) { header.size } else { result.offset });
        Rewrite::Receive(progress.clone()).record(&mut link, file.ino).with_context(|| resumable(recorded))?;
        if result.end.with_context(|| resumable(progress.offset))? {
            break;
        }
    }
    finish(&mut link, &file, &header).with_context(|| resumable(header.size))?;
    let text = format!("Received snapshot `{}@{}` of {}.", a.name, header.name, units::bytes(file.size));
    let mut outcome = Outcome::of(&file, text);
    outcome.json["snapshot"] = header.name.into();
    link.close().map(|()| outcome)
}

/// Returns the volume, marked as incomplete. Nothing is changed unless the stream applies to it.
fn prepare(mut link: Link, a: &Receive, header: &Header, stop: &SignalFlag) -> Result<(Link, VolumeFile, Progress)> {
    let base = header.base.as_ref().map_or(0, |(uuid, _)| *uuid);
    let start = Progress { uuid: header.uuid, name: header.name.clone(), base, offset: 0 };
    let not_started = "the stream is a resumed one, but its start has not been received; send it without --resume";
    manage::check_servers_can_run(&link.at)?;
    if volumes::find(&mut link, &a.name)?.is_none() {
        if let Some((_, base)) = &header.base {
            bail!("it does not exist, and the stream has only the changes since `{base}`; send that snapshot first");
        }
        ensure!(header.start == 0, not_started);
        let file = volumes::prepare(&mut link, &a.name, header.size)?;
        a.settings.apply(&mut link, &file)?;
        Rewrite::Receive(start.clone()).record(&mut link, file.ino)?;
        volumes::publish(&mut link, &file)?;
        return volumes::get_for_change(&mut link, &a.name).map(|file| (link, file, start));
    }
    let mut file = volumes::get_for_change(&mut link, &a.name)?;
    let mut progress = start;
    if let Some(rewrite) = Rewrite::of(&mut link, file.ino)? {
        progress = match &rewrite {
            Rewrite::Receive(old) if (old.uuid, old.base) == (progress.uuid, progress.base) => old.clone(),
            _ => {
                return rewrite::check_complete(&mut link, &file)
                    .and(Err(anyhow::anyhow!("it has changed; try again")));
            }
        };
        ensure!(
            header.start <= progress.offset,
            "the stream starts too late; send it with --resume {}",
            progress.offset
        );
        rewrite.begin(&mut link, &file, "change")?;
    } else {
        let Some((base, base_name)) = &header.base else {
            bail!("it already exists; send only the changes with --from, or choose another name")
        };
        ensure!(header.start == 0, not_started);
        let no_base = || {
            format!(
                "it does not have the stream's base, the sender's snapshot `{base_name}`; send that first, or choose another with --from"
            )
        };
        let mut admin = manage::store_of(&mut link, &file)?.with_context(no_base)?;
        let status = admin.status(Some(&mut link))?;
        if let Some(other) = status.catalog.live().find(|other| other.uuid == header.uuid || other.name == header.name)
        {
            bail!("it already has the snapshot `{}`", other.name);
        }
        let snapshot = status.catalog.live().find(|snapshot| snapshot.uuid == *base).with_context(no_base)?.clone();
        let mut base = Found { admin, status, snapshot };
        let is_unchanged;
        let untouched = Untouched::watch(&mut link, &file, "change")?;
        (link, is_unchanged) = equals_snapshot(link, &file, &mut base, stop)?;
        ensure!(
            is_unchanged?,
            "it has changed since the stream's base; run `pstorage volume rollback {}@{}` first",
            a.name,
            base.snapshot.name
        );
        untouched.begin(&Rewrite::Receive(progress.clone()), &mut link, &file, "change")?;
    }
    a.settings.apply(&mut link, &file)?;
    // A larger volume keeps its size, as after a rollback. The rest of it has only zeros.
    if file.size < header.size {
        link.meta(MetaOp::Setattr { ino: file.ino, set: SetAttr { size: Some(header.size), ..SetAttr::default() } })??;
        file.size = header.size;
    }
    Ok((link, file, progress))
}

/// Compares the chunks that were written since a snapshot, because a rollback writes them too.
fn equals_snapshot(link: Link, file: &VolumeFile, base: &mut Found, stop: &SignalFlag) -> Result<(Link, Result<bool>)> {
    let (at, mut is_equal) = (link.at.clone(), true);
    let volume = open_for_rewrite(ClusterStorage::new(link), &file.name)?;
    let mut compare = || {
        let snapshot = open_snapshot(&at, &file.name, &base.snapshot, &base.admin)?;
        each_change(base, None, 0, |bytes, _| {
            for offset in bytes.clone().step_by(PIECE as usize) {
                let length = PIECE.min(bytes.end - offset) as u32;
                is_equal = is_equal && volume.read_at(offset, length)? == snapshot.read_at(offset, length)?;
            }
            Ok(())
        })?;
        let added = base.snapshot.size..file.size;
        Pipeline::new(&volume, stop).read_allocated(added, |_, data| {
            is_equal &= data.iter().all(|byte| *byte == 0);
            Ok(())
        })?;
        snapshot.close()?.close().map(|()| is_equal)
    };
    let result = compare();
    Ok((volume.close()?, result))
}

struct Applied {
    /// Everything before this offset is durable.
    offset: u64,
    /// Whether the stream is complete, or why it cannot be read further.
    end: Result<bool>,
}

/// Writes records up to the next checkpoint.
fn apply(
    link: Link,
    file: &VolumeFile,
    decoder: &mut Decoder<impl Read>,
    mut offset: u64,
    stop: &SignalFlag,
) -> Result<(Link, Applied)> {
    let volume = open_for_rewrite(ClusterStorage::new(link), &file.name)?;
    let (mut writes, mut written) = (Pipeline::new(&volume, stop), 0);
    let end = loop {
        let record = match decoder.next_record() {
            Ok(Some(record)) if record.range().end <= offset => continue,
            Ok(Some(record)) => record,
            other => break other.map(|_| true).map_err(anyhow::Error::from),
        };
        offset = record.range().end;
        writes.push(match record {
            Record::Data { offset, data } => {
                written += data.len() as u64;
                Request::Write { offset, data: data.into(), fua: false }
            }
            Record::Zeros(bytes) => {
                Request::Discard { offset: bytes.start, length: bytes.end - bytes.start, fua: false }
            }
        })?;
        if written >= CHECKPOINT_BYTES {
            break Ok(false);
        }
    };
    while writes.pop()?.is_some() {}
    Ok((volume.close()?, Applied { offset, end }))
}

fn finish(link: &mut Link, file: &VolumeFile, header: &Header) -> Result<()> {
    let mut admin = manage::ensure_store(link, file)?;
    // An earlier attempt may have got this far.
    if !admin.status(Some(link))?.catalog.live().any(|snapshot| snapshot.uuid == header.uuid) {
        let snapshot =
            Snapshot { uuid: header.uuid, created: header.created, ..manage::new_snapshot(&header.name, file.size)? };
        manage::take(link, &mut [Member::of_volume(&mut admin, file, snapshot)])?;
        manage::report(link, &file.name, SnapshotEvent::Taken(header.name.clone()));
    }
    rewrite::finish(link, file.ino)
}
