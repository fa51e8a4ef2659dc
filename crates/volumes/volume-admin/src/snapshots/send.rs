//! Writes a snapshot, or its differences from an older one, as a stream.

use crate::copy::pipeline::{Pipeline, nonzero_runs};
use crate::snapshots::history::History;
use crate::snapshots::{damage, names};
use crate::{Engines, volumes};
use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use session::cluster::ClusterSpec;
use session::ensure_as;
use session::link::with_link;
use session::observer::{Observer, Progress};
use snapshot_stream::{Encoder, Header};
use std::io::{BufWriter, Write};
use types::snapshots::Snapshot;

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

/// What a stream contains.
#[derive(Clone, Copy, Debug)]
pub struct Selection<'a> {
    pub volume: &'a str,
    pub snapshot: &'a str,
    /// An older snapshot of the volume, which the receiver has. Only the chunks that were written since are sent.
    pub from: Option<&'a str>,
    /// The receiver has everything before this offset.
    pub resume: u64,
}

impl<'a> Selection<'a> {
    /// Parses `VOLUME@NAME`, and `VOLUME@OLD` or `@OLD`.
    pub fn parse(snapshot: &'a str, from: Option<&'a str>, resume: u64) -> Result<Selection<'a>> {
        let (volume, snapshot) = names::parse_name(snapshot)?;
        let parse_old = |text: &'a str| match text.strip_prefix('@') {
            Some(name) => names::check_name(name).map(|()| (volume, name)),
            None => names::parse_name(text),
        };
        let from = from.map(parse_old).transpose()?;
        ensure_as!(
            InvalidInput,
            from.is_none_or(|(other, _)| other == volume),
            "--from must name a snapshot of the same volume"
        );
        Ok(Selection { volume, snapshot, from: from.map(|(_, name)| name), resume })
    }
}

fn check_sendable(new: &Snapshot, base: Option<&Snapshot>, resume: u64) -> Result<()> {
    ensure_as!(InvalidInput, base.is_none_or(|base| base.id < new.id), "--from must name an older snapshot");
    ensure_as!(InvalidInput, resume <= new.size, "--resume is beyond the end of the snapshot");
    ensure_as!(
        InvalidInput,
        base.is_none_or(|base| base.size <= new.size),
        "the volume was truncated between the two snapshots; send a full stream"
    );
    Ok(())
}

pub fn send(
    engines: Engines,
    at: &ClusterSpec,
    selection: &Selection,
    output: impl Write,
    observer: &dyn Observer,
) -> Result<()> {
    send_announced(engines, at, selection, output, observer, |_| Ok(()))
}

/// Like [`send`]. Before an incremental stream starts, `announce` gets an upper bound of the data in it.
pub fn send_announced(
    engines: Engines,
    at: &ClusterSpec,
    selection: &Selection,
    output: impl Write,
    observer: &dyn Observer,
    announce: impl FnOnce(u64) -> Result<()>,
) -> Result<()> {
    let Selection { volume, snapshot: name, from, resume } = *selection;
    let (history, new, base, changes, key) = with_link(at, |link| {
        let mut history = volumes::get(link, volume).and_then(|file| History::of(engines, link, &file))?;
        let new = history.get(name)?;
        let base = from.map(|old| history.get(old)).transpose()?;
        check_sendable(&new, base.as_ref(), resume)?;
        let intact_base = base.clone().filter(|base| !history.is_damaged(base));
        let changes = intact_base.map(|base| history.changes(link, (&base, Some(&new)), resume)).transpose();
        let changes = changes.with_context(|| format!("cannot send `{volume}@{name}`"))?;
        let key = volumes::encryption::header(link, history.file.ino)?;
        Ok((history, new, base, changes.unwrap_or_default(), key))
    })?;
    let marks = |history: &History| (history.is_damaged(&new), base.as_ref().is_some_and(|b| history.is_damaged(b)));
    let (is_damaged, has_damaged_base) = marks(&history);
    if is_damaged {
        let what = damage::describe(&format!("{volume}@{name}"));
        observer.warn(&format!("{what}. The receiver marks its copy too; one of release 0.3 refuses the stream"));
    }
    if let Some(base) = from.filter(|_| has_damaged_base) {
        observer.note(&format!("`{volume}@{base}` is damaged, so the stream has all data instead of the changes"));
    }
    if let Some(base) = base.as_ref().filter(|_| !has_damaged_base) {
        let changed = changes.iter().map(|changed| changed.bytes.end - changed.bytes.start).sum::<u64>();
        announce(changed + (new.size - base.size.max(resume)))?;
    }
    let source = history.open(at, &new)?;
    observer.enable_cancellation()?;
    let header = Header {
        uuid: new.uuid,
        name: new.name.clone(),
        size: new.size,
        created: new.created,
        base: base.as_ref().map(|base| (base.uuid, base.name.clone())),
        start: resume,
        encryption: key.map(|key| key.to_string()),
        is_damaged,
        has_damaged_base,
    };
    let mut reads = Pipeline::new(&source, observer);
    let bar = Progress::start(observer, "sending", new.size);
    let transfer = || {
        let mut encoder = Encoder::new(BufWriter::new(output), &header)?;
        let mut add = |offset, data: Bytes| {
            bar.set_position(offset);
            encode(&mut encoder, offset, &data, true)
        };
        for changed in changes {
            reads.read(changed.bytes, &mut add)?;
        }
        reads.finish_reads(&mut add)?;
        let known = base.as_ref().map_or(0, |base| base.size).max(resume);
        if has_damaged_base {
            let mut position = resume;
            reads.read_allocated(resume..known, |offset, data| {
                bar.set_position(offset);
                encoder.zeros(position..offset)?;
                position = offset + data.len() as u64;
                encode(&mut encoder, offset, &data, true)
            })?;
            encoder.zeros(position..known)?;
        }
        reads.read_allocated(known..new.size, |offset, data| {
            bar.set_position(offset);
            encode(&mut encoder, offset, &data, false)
        })?;
        // Without its end, the receiver takes no snapshot of the stream.
        let latest = with_link(at, |link| History::of(engines, link, &history.file))?;
        ensure!(
            marks(&latest).0 == is_damaged && (has_damaged_base || !marks(&latest).1),
            "it has lost data in the meantime; roll the receiving volume back or delete it, and send the stream again"
        );
        encoder.finish()?;
        anyhow::Ok(())
    };
    transfer().with_context(|| format!("cannot send `{volume}@{name}`"))?;
    drop(bar);
    source.close()?.close()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{assert_refused, snapshot, stream};
    use session::error::ErrorKind::InvalidInput;
    use snapshot_stream::{Decoder, Record};

    #[test]
    fn a_base_is_a_snapshot_of_the_same_volume() {
        for from in ["@old", "v@old"] {
            let selection = Selection::parse("v@new", Some(from), 0).unwrap();
            assert_eq!((selection.volume, selection.snapshot, selection.from), ("v", "new", Some("old")));
        }
        for (from, text) in [("w@old", "the same volume"), ("old", "VOLUME@NAME"), ("@", "invalid snapshot name")] {
            assert_refused(Selection::parse("v@new", Some(from), 0), InvalidInput, text);
        }
    }

    #[test]
    fn a_base_is_older_and_no_larger_and_a_stream_resumes_within_its_snapshot() {
        let old = snapshot(1, "old");
        let new = snapshot(2, "new");
        check_sendable(&new, Some(&old), new.size).unwrap();
        check_sendable(&new, Some(&Snapshot { size: 1, ..old.clone() }), 0).unwrap();
        assert_refused(check_sendable(&old, Some(&new), 0), InvalidInput, "an older snapshot");
        assert_refused(check_sendable(&new, Some(&new), 0), InvalidInput, "an older snapshot");
        assert_refused(check_sendable(&new, None, new.size + 1), InvalidInput, "beyond the end");
        assert_refused(
            check_sendable(&new, Some(&Snapshot { size: new.size + 1, ..old }), 0),
            InvalidInput,
            "truncated",
        );
    }

    #[test]
    fn zeros_are_sent_only_where_the_receiver_may_have_other_data() {
        let data = Bytes::from([[0; 4096], [7; 4096], [0; 4096]].concat());
        let records = |clears| {
            let mut bytes = Vec::new();
            let mut encoder = Encoder::new(&mut bytes, &stream(&snapshot(1, "s"), None)).unwrap();
            encode(&mut encoder, 8192, &data, clears).unwrap();
            encoder.finish().unwrap();
            let (mut decoder, _) = Decoder::new(&bytes[..]).unwrap();
            Vec::from_iter(std::iter::from_fn(|| decoder.next_record().unwrap()))
        };
        let content = Record::Data { offset: 12_288, data: vec![7; 4096] };
        assert_eq!(records(true), [Record::Zeros(8192..12_288), content.clone(), Record::Zeros(16_384..20_480)]);
        assert_eq!(records(false), [content]);
    }
}
