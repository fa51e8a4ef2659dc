//! Applies a stream to a volume, and takes the snapshot that it describes.

use crate::Engines;
use crate::budget::reserve::Reserve;
use crate::copy::Configure;
use crate::copy::pipeline::{PIECE, Pipeline};
use crate::snapshots::admission::{self, Receiver};
use crate::snapshots::damage::{self, DamageState};
use crate::snapshots::engine::Engine;
use crate::snapshots::history::{Changed, History};
use crate::snapshots::overwrite::OldContent;
use crate::snapshots::rollback::open_for_rewrite;
use crate::snapshots::undo_receive::undo_if_full;
use crate::snapshots::{self, names};
use crate::volumes::rewrite::{self, Progress, Rewrite, Untouched};
use crate::volumes::{self, VolumeFile, encryption};
use anyhow::{Context, Result};
use block::Request;
use session::cluster::ClusterSpec;
use session::ensure_as;
use session::link::{CONNECT_TIMEOUT, Link};
use session::observer::Observer;
use snapshot_stream::{Decoder, Header, Record};
use std::io::{BufRead, Read};
use types::snapshots::Snapshot;
use volume_stack::Volume;
use wire::file_snapshots::NewSnapshot;
use wire::names::{MetaOp, SetAttr};

/// The progress is recorded after this many bytes of data.
const CHECKPOINT_BYTES: u64 = 256 << 20;

#[derive(Clone, Debug)]
pub struct Received {
    pub volume: VolumeFile,
    pub snapshot: String,
    pub is_damaged: bool,
}

/// The volume that gets the streams.
pub struct Destination<'a> {
    pub name: &'a str,
    pub configure: Configure<'a>,
    /// The engine of its snapshots, if the user has chosen one.
    pub engine: Option<Engine>,
}

/// Applies each of the streams in `input`, and passes its result to `on_received`.
pub fn receive(
    engines: Engines,
    at: &ClusterSpec,
    to: &Destination,
    mut input: impl BufRead,
    observer: &dyn Observer,
    mut on_received: impl FnMut(Received),
) -> Result<()> {
    volume::check_name(to.name)?;
    let first = Decoder::new(&mut input)?;
    observer.enable_cancellation()?;
    on_received(receive_one(engines, at, to, first, observer)?);
    while !input.fill_buf().context("cannot read standard input")?.is_empty() {
        let next = Decoder::new(&mut input).context("cannot receive what follows the end of the stream")?;
        on_received(receive_one(engines, at, to, next, observer)?);
    }
    Ok(())
}

fn receive_one(
    engines: Engines,
    at: &ClusterSpec,
    to: &Destination,
    (mut decoder, header): (Decoder<impl Read>, Header),
    observer: &dyn Observer,
) -> Result<Received> {
    names::check_name(&header.name)?;
    let link = Link::open(at, CONNECT_TIMEOUT)?;
    let (mut link, file, mut progress) = prepare(engines, link, to, &header, observer)
        .with_context(|| format!("cannot receive into volume `{}`", to.name))?;
    let resumable = |offset| {
        format!("volume `{}` is incomplete; to continue, send the stream again with --resume {offset}", to.name)
    };
    let start = progress.clone();
    loop {
        let (recorded, result);
        (link, result) = open_for_rewrite(engines.raw_storage(link), &file.name)
            .and_then(|volume| apply(volume, &mut decoder, progress.offset, CHECKPOINT_BYTES, None, None, observer))
            .map_err(|error| undo_if_full(engines, at, &file, &start, error.context(resumable(progress.offset))))?;
        (recorded, progress.offset) =
            (progress.offset, if matches!(result.end, Ok(true)) { header.size } else { result.offset });
        Rewrite::Receive(progress.clone()).record(&mut link, file.ino).with_context(|| resumable(recorded))?;
        if result.end.with_context(|| resumable(progress.offset))? {
            break;
        }
    }
    finish(engines, &mut link, &file, &header, to.engine).with_context(|| resumable(header.size))?;
    let name = format!("{}@{}", to.name, header.name);
    let is_damaged = damage::is_device_damaged(engines, &mut link, &name)?;
    if is_damaged {
        observer.warn(&damage::describe(&name));
    }
    link.close().map(|()| Received { volume: file, snapshot: header.name, is_damaged })
}

/// Returns the volume, marked as incomplete. Nothing is changed unless the stream applies to it.
fn prepare(
    engines: Engines,
    mut link: Link,
    to: &Destination,
    header: &Header,
    observer: &dyn Observer,
) -> Result<(Link, VolumeFile, Progress)> {
    let start = admission::start_of(header);
    let key = header.encryption.as_ref().map(|text| encryption::Header::decode(text.as_bytes())).transpose()?;
    let key = key.map(encryption::Header::into_received);
    if header.is_damaged {
        damage::check_available(&mut link).context("the stream's snapshot is damaged")?;
    }
    let existing = volumes::find(&mut link, to.name)?;
    let engine = Engine::required(&mut link, existing.as_slice(), to.engine)?;
    engine.map_or_else(|| Engine::preferred(&mut link), Ok)?.check_available(&mut link)?;
    if existing.is_none() {
        admission::check_new_volume(header)?;
        let file = volumes::prepare(&mut link, to.name, header.size)?;
        key.iter().try_for_each(|key| encryption::set_header(&mut link, file.ino, key))?;
        (to.configure)(&mut link, &file)?;
        DamageState::default().require(&mut link, file.ino, header.is_damaged, &[])?;
        Rewrite::Receive(start.clone()).record(&mut link, file.ino)?;
        volumes::publish(&mut link, &file)?;
        return volumes::get_for_change(&mut link, to.name).map(|file| (link, file, start));
    }
    let mut file = volumes::get_for_change(&mut link, to.name)?;
    let mut progress = start;
    let own_key = encryption::check_same_key(&mut link, file.ino, key.as_ref())?;
    // A stream that is sent again must succeed, also if its first attempt got as far as the snapshot.
    if !matches!(Rewrite::of(&mut link, file.ino)?, Some(Rewrite::Receive(old)) if old.uuid == header.uuid) {
        finish_interrupted(engines, &mut link, &file)?;
    }
    if let Some(rewrite) = Rewrite::of(&mut link, file.ino)? {
        let Some(old) = admission::resume_point(&rewrite, header)? else {
            return rewrite::check_complete(&mut link, &file).and(Err(anyhow::anyhow!("it has changed; try again")));
        };
        progress = old;
        let history = History::of(engines, &mut link, &file)?;
        Receiver::of(&history).check_resumable(header)?;
        rewrite.begin(&mut link, &file, "change")?;
        history.mark_rewrite(&mut link, header.is_damaged)?;
    } else {
        let wanted = admission::required_base(header)?;
        let mut history = History::of(engines, &mut link, &file)?;
        let base = Receiver::of(&history).find_base(wanted, header)?.clone();
        let is_unchanged;
        let untouched = Untouched::watch(&mut link, &file, "change")?;
        (link, is_unchanged) = equals_snapshot(link, &mut history, &base, observer)?;
        ensure_as!(
            InvalidInput,
            is_unchanged?,
            "it has changed since the stream's base; run `pstorage volume rollback {}@{}` first",
            to.name,
            base.name
        );
        untouched.begin(&Rewrite::Receive(progress.clone()), &mut link, &file, "change")?;
        history.mark_rewrite(&mut link, header.is_damaged)?;
    }
    follow_key(&mut link, &file, key, own_key, observer)?;
    (to.configure)(&mut link, &file)?;
    // A larger volume keeps its size, as after a rollback. The rest of it has only zeros.
    if file.size < header.size {
        link.meta(MetaOp::Setattr { ino: file.ino, set: SetAttr { size: Some(header.size), ..SetAttr::default() } })??;
        file.size = header.size;
    }
    Ok((link, file, progress))
}

/// Gives the volume the stream's encryption header, if that is newer than its own.
fn follow_key(
    link: &mut Link,
    file: &VolumeFile,
    key: Option<encryption::Header>,
    own_key: Option<encryption::Header>,
    observer: &dyn Observer,
) -> Result<()> {
    let is_followed =
        |(key, own): &(encryption::Header, encryption::Header)| admission::adopts_key(key, own, encryption::can_unlock);
    // Release 0.3 did not record that a key came with a stream.
    if let Some(key) = key.as_ref().filter(|key| own_key.as_ref().is_some_and(|own| own.is_unmarked_copy_of(key))) {
        encryption::set_header(link, file.ino, key)?;
    }
    if let Some((key, own)) = key.zip(own_key).filter(is_followed) {
        encryption::set_header(link, file.ino, &key)?;
        observer
            .note(&format!("volume `{}` now needs encryption key `{}` instead of `{}`", file.name, key.key, own.key));
    }
    Ok(())
}

/// Compares the chunks that were written since a snapshot, because a rollback writes them too.
fn equals_snapshot(
    mut link: Link,
    history: &mut History,
    base: &Snapshot,
    observer: &dyn Observer,
) -> Result<(Link, Result<bool>)> {
    if history.file.size < base.size {
        return Ok((link, Ok(false)));
    }
    let at = link.at.clone();
    let changes = history.changes(&mut link, (base, None), 0)?;
    let mut is_equal = true;
    let volume = open_for_rewrite(history.engines.raw_storage(link), &history.file.name)?;
    let compare = || {
        let snapshot = history.open(&at, base)?;
        for Changed { bytes, .. } in changes {
            for offset in bytes.clone().step_by(PIECE as usize) {
                let length = PIECE.min(bytes.end - offset) as u32;
                is_equal = is_equal && volume.read_at(offset, length)? == snapshot.read_at(offset, length)?;
            }
        }
        let added = base.size..history.file.size;
        Pipeline::new(&volume, observer).read_allocated(added, |_, data| {
            is_equal &= data.iter().all(|byte| *byte == 0);
            Ok(())
        })?;
        snapshot.close()?.close().map(|()| is_equal)
    };
    let result = compare();
    Ok((volume.close()?, result))
}

pub(super) struct Applied {
    /// Everything before this offset is durable.
    pub offset: u64,
    /// Whether the stream is complete, or why it cannot be read or applied further.
    pub end: Result<bool>,
}

/// Writes records up to the next checkpoint. With `old`, the stream is a full one that replaces the volume's content.
pub(super) fn apply(
    volume: Volume,
    decoder: &mut Decoder<impl Read>,
    mut offset: u64,
    checkpoint_bytes: u64,
    mut old: Option<OldContent>,
    reserve: Option<&mut Reserve>,
    observer: &dyn Observer,
) -> Result<(Link, Applied)> {
    let mut writes = Pipeline::new(&volume, observer).within(reserve);
    let mut written = 0;
    let end = loop {
        let record = match decoder.next_record() {
            Ok(Some(record)) if record.range().end <= offset => continue,
            Ok(Some(record)) => record,
            other => break other.map(|_| true).map_err(anyhow::Error::from),
        };
        let record_end = record.range().end;
        if let Record::Data { data, .. } = &record {
            written += data.len() as u64;
        }
        match write_record(&mut writes, old.as_mut(), record) {
            // No write has failed, so the next attempt can start with this record.
            Err(error) if writes.has_reached_reserve() => break Err(error),
            result => result?,
        }
        offset = record_end;
        // With a slow stream, a failure would otherwise go unnoticed until the pipeline is full.
        writes.drop_completed()?;
        if written >= checkpoint_bytes {
            break Ok(false);
        }
    };
    if let Some(old) = old.as_mut().filter(|_| matches!(end, Ok(true))) {
        old.discard_rest(&mut writes)?;
    }
    while writes.pop()?.is_some() {}
    Ok((volume.close()?, Applied { offset, end }))
}

fn write_record(writes: &mut Pipeline<'_>, old: Option<&mut OldContent>, record: Record) -> Result<()> {
    match (old, record) {
        (Some(old), Record::Data { offset, data }) => old.write(writes, offset, &data.into()),
        (Some(old), Record::Zeros(bytes)) => old.discard_until(writes, bytes.end),
        (None, Record::Data { offset, data }) => {
            writes.push(Request::Write { offset, data: data.into(), fua: false }).map(drop)
        }
        (None, Record::Zeros(bytes)) => {
            writes.push(Request::Discard { offset: bytes.start, length: bytes.end - bytes.start, fua: false }).map(drop)
        }
    }
}

pub(super) fn finish(
    engines: Engines,
    link: &mut Link,
    file: &VolumeFile,
    header: &Header,
    engine: Option<Engine>,
) -> Result<()> {
    // An earlier attempt may have got this far.
    if !History::of(engines, link, file)?.snapshots.iter().any(|snapshot| snapshot.uuid == header.uuid) {
        let name = header.name.clone();
        let created = Some(header.created);
        let new = NewSnapshot { ino: file.ino, name, uuid: header.uuid, created, schedule: None };
        snapshots::take_locked(engines, link, std::slice::from_ref(file), vec![new], engine)?;
    }
    rewrite::finish(link, file.ino)
}

/// Clears the mark of a stream whose command has died after it had taken the snapshot. A script that finds the snapshot goes on to
/// its next command, which must not be refused. The caller holds the change lock, so no other command is receiving.
pub(super) fn finish_interrupted(engines: Engines, link: &mut Link, file: &VolumeFile) -> Result<()> {
    let marks = volumes::marks(link, file.ino)?;
    // A mirror receives without the change lock, and completes its copies by itself.
    let mark = marks.incomplete.filter(|_| marks.mirror.is_none());
    let Some(Rewrite::Receive(progress)) = mark.as_deref().map(Rewrite::parse) else { return Ok(()) };
    let is_received = |snapshot: &Snapshot| snapshot.uuid == progress.uuid;
    if History::of(engines, link, file)?.snapshots.iter().any(is_received) {
        rewrite::finish(link, file.ino)?;
    }
    Ok(())
}
