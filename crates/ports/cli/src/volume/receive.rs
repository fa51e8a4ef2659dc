//! `volume receive`: applies a stream to a volume, and takes the snapshot that it describes.

use super::pipeline::{PIECE, Pipeline};
use super::rollback::{each_change, open_for_rewrite, open_snapshot};
use super::settings::Settings;
use super::{CONNECT_TIMEOUT, Outcome};
use crate::cluster::ClusterSpec;
use crate::link::Link;
use crate::units;
use anyhow::{Context, Result, bail, ensure};
use block::Request;
use connect::ClusterStorage;
use connect::snapshots::manage::{self, Found, Member, Untouched};
use connect::snapshots::registry;
use connect::volumes::{self, VolumeFile};
use csnap_store::Snapshot;
use csnap_stream::{Decoder, Header, Record};
use net::SignalFlag;
use std::io::{self, IsTerminal, Read};
use wire::names::{MetaOp, SetAttr};
use wire::volume::SnapshotEvent;

/// The progress is recorded after this many bytes of data.
const CHECKPOINT_BYTES: u64 = 256 << 20;

/// Read a stream of `volume send` from standard input.
#[derive(clap::Args)]
#[command(after_help = "Example:
  pstorage -c backup volume receive vm1 < vm1-monday.stream

A full stream creates the volume. An incremental one needs a volume that is not attached, and whose content is that of the stream's
base. Either ends with a snapshot of the same name as the one that was sent. Until then the volume cannot be attached.")]
pub struct Receive {
    name: String,
    #[command(flatten)]
    settings: Settings,
}

/// How much of a stream a volume has. It is kept in the volume's marks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Progress {
    uuid: u128,
    /// 0 for a full stream.
    base: u128,
    pub offset: u64,
}

impl Progress {
    pub fn parse(text: &str) -> Option<Progress> {
        let ["receive", uuid, base, offset] = text.split(':').collect::<Vec<_>>()[..] else { return None };
        let id = |text| u128::from_str_radix(text, 16).ok();
        Some(Progress { uuid: id(uuid)?, base: id(base)?, offset: offset.parse().ok()? })
    }

    fn text(self) -> String {
        format!("receive:{:x}:{:x}:{}", self.uuid, self.base, self.offset)
    }
}

pub fn receive(at: &ClusterSpec, a: &Receive) -> Result<Outcome> {
    volume::check_name(&a.name)?;
    at.name()?;
    ensure!(!io::stdin().is_terminal(), "standard input is a terminal; pipe `pstorage volume send` into it");
    let (mut decoder, header) = Decoder::new(io::stdin().lock())?;
    manage::check_name(&header.name)?;
    let (link, stop) = (Link::open(at, CONNECT_TIMEOUT)?, SignalFlag::install()?);
    let (mut link, file, mut progress) =
        prepare(link, a, &header, &stop).with_context(|| format!("cannot receive into volume `{}`", a.name))?;
    let resumable = |offset| {
        format!("volume `{}` is incomplete; to continue, send the stream again with --resume {offset}", a.name)
    };
    loop {
        let (recorded, result);
        (link, result) =
            apply(link, &file, &mut decoder, progress.offset, &stop).with_context(|| resumable(progress.offset))?;
        (recorded, progress.offset) =
            (progress.offset, if matches!(result.end, Ok(true)) { header.size } else { result.offset });
        registry::change_marks(&mut link, file.ino, |marks| marks.incomplete = Some(progress.text()))
            .with_context(|| resumable(recorded))?;
        if result.end.with_context(|| resumable(progress.offset))? {
            break;
        }
    }
    finish(&mut link, &file, &header).with_context(|| resumable(header.size))?;
    let text = format!("Received snapshot `{}@{}` of {}.", a.name, header.name, units::bytes(header.size));
    let mut outcome = Outcome::of(&file, text);
    outcome.json["snapshot"] = header.name.into();
    link.close().map(|()| outcome)
}

/// Returns the volume, marked as incomplete. Nothing is changed unless the stream applies to it.
fn prepare(mut link: Link, a: &Receive, header: &Header, stop: &SignalFlag) -> Result<(Link, VolumeFile, Progress)> {
    let start = Progress { uuid: header.uuid, base: header.base.as_ref().map_or(0, |(uuid, _)| *uuid), offset: 0 };
    let not_started = "the stream is a resumed one, but its start has not been received; send it without --resume";
    manage::check_servers_can_run(&link.at)?;
    if header.base.is_none() && volumes::find(&mut link, &a.name)?.is_none() {
        ensure!(header.start == 0, not_started);
        let file = volumes::prepare(&mut link, &a.name, header.size)?;
        a.settings.apply(&mut link, &file)?;
        registry::change_marks(&mut link, file.ino, |marks| marks.incomplete = Some(start.text()))?;
        volumes::publish(&mut link, &file)?;
        return volumes::get_for_change(&mut link, &a.name).map(|file| (link, file, start));
    }
    let mut file = volumes::get_for_change(&mut link, &a.name)?;
    let mut progress = start;
    if let Some(operation) = registry::marks(&mut link, file.ino)?.incomplete {
        let is_same = |old: &Progress| Progress { offset: 0, ..*old } == start;
        progress = Progress::parse(&operation).filter(is_same).context(
            "another stream, a rollback or an import has left it incomplete; finish that, roll the volume back, or delete it",
        )?;
        ensure!(
            header.start <= progress.offset,
            "the stream starts too late; send it with --resume {}",
            progress.offset
        );
        manage::begin_rewrite(&mut link, &file, "change", progress.text())?;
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
        ensure!(file.size <= header.size, "it is larger than the stream's snapshot");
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
        untouched.begin_rewrite(&mut link, &file, "change", progress.text())?;
    }
    a.settings.apply(&mut link, &file)?;
    if file.size < header.size {
        link.meta(MetaOp::Setattr { ino: file.ino, set: SetAttr { size: Some(header.size), ..SetAttr::default() } })??;
        file.size = header.size;
    }
    ensure!(file.size == header.size, "it has been resized");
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
            Snapshot { uuid: header.uuid, created: header.created, ..manage::new_snapshot(&header.name, header.size)? };
        manage::take(link, &mut [Member::of_volume(&mut admin, file, snapshot)])?;
        manage::report(link, &file.name, SnapshotEvent::Taken(header.name.clone()));
    }
    registry::change_marks(link, file.ino, |marks| marks.incomplete = None)
}
