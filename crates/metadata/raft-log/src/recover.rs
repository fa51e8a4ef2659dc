//! Formatting and recovery of a log. Recovery distinguishes valid data, writes torn by a power cut, and corruption.

use crate::LogConfig;
use crate::block::{
    BLOCK, BadBlock, Identity, SUPER, SUPER_BYTES, SegmentHead, SuperBlock, check_segment_bytes, padded, segment_name,
    segment_number,
};
use crate::error::{Corruption, LogError};
use crate::log::{Log, Seg};
use crate::record::{BadBatch, Base, BatchHead, HardState, LogEntry, Record, decode_batch, write_buffer};
use crate::replay::Replay;
use crate::rules::LogRules;
use crate::sector::{SECTOR, has_blank_sector};
use crate::snapshot::{self, Snapshot, SnapshotInfo};
use crate::snapshot_writer::SnapshotFile;
use bytes::Bytes;
use host::buffer::{AlignedBuf, is_all_zeros};
use host::disk::{Directory, FileId};
use types::{ClusterId, MdsId};

/// Parameters for opening a log.
#[derive(Clone, Copy, Default, Debug)]
pub struct OpenOptions {
    /// If set, a log that belongs to another cluster is rejected.
    pub cluster: Option<ClusterId>,
    /// If set, a log that belongs to another metadata server is rejected.
    pub owner: Option<MdsId>,
    /// The write-ordering rules to enforce. Only tests disable any.
    pub rules: LogRules,
}

/// A batch that a power cut left incomplete. No part of it was ever reported as durable.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TornBatch {
    /// The file name of the segment.
    pub file: String,
    /// The byte offset of the batch.
    pub offset: u64,
}

/// The content of a log when it was opened.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Recovered {
    /// The owner of the log.
    pub id: Identity,
    /// The newest durable hard state. Its commit index is at least the snapshot's index.
    pub hard: HardState,
    /// The start of the log.
    pub base: Base,
    /// The snapshot at `base.index`, which has been verified. [`crate::read_snapshot`] reads its data.
    pub snapshot: SnapshotInfo,
    /// Consecutive entries, starting at `base.first`.
    pub entries: Vec<LogEntry>,
    /// Set if the last batch was torn and has been discarded.
    pub torn: Option<TornBatch>,
    /// The log was shut down cleanly.
    pub clean: bool,
}

/// Creates a log that starts with `snapshot` in an empty directory. All initial members of a Raft group must use the
/// same snapshot.
///
/// Fails if the directory is not empty, a parameter is out of range or disk I/O fails. The superblock is written last,
/// so opening a partly formatted directory fails with [`LogError::NotFormatted`].
pub fn format(
    dir: &mut dyn Directory,
    config: &LogConfig,
    hard: HardState,
    snapshot: &Snapshot,
) -> Result<(), LogError> {
    check_segment_bytes(config.segment_bytes)?;
    snapshot.info().check()?;
    if hard.term < snapshot.term || hard.commit > snapshot.index {
        return Err(LogError::Config(format!(
            "hard state {hard:?} is inconsistent with a snapshot at index {}",
            snapshot.index
        )));
    }
    if let Some((found, _)) = dir.list()?.into_iter().next() {
        return Err(LogError::NotEmpty { found });
    }
    let id = config.id;
    snapshot.write(dir, id)?;
    let (index, term) = (snapshot.index, snapshot.term);
    let base = Base { index, term, first: index + 1, prev_term: term };
    let file = dir.create(&segment_name(1), config.segment_bytes)?;
    let head = SegmentHead { id, number: 1, first_seq: 1, next_index: index + 1 };
    let records = [Record::Base { base, restart: true }, Record::Hard(hard)];
    dir.write(file, 0, &write_buffer(Some(head.encode()), id, 1, 1, 0, &records))?;
    dir.flush(file)?;
    let file = dir.create(SUPER, SUPER_BYTES)?;
    let sup = SuperBlock { id, generation: 1, segment_bytes: config.segment_bytes, durable_seq: 1, clean: true };
    dir.write(file, sup.offset(), &sup.encode())?;
    dir.flush(file)?;
    Ok(())
}

fn read_super(dir: &mut dyn Directory, files: &[(String, u64)]) -> Result<(FileId, SuperBlock), LogError> {
    let Some((_, size)) = files.iter().find(|(n, _)| n == SUPER) else {
        return Err(LogError::NotFormatted("`super` is missing".into()));
    };
    let corruption =
        |what: &str| Corruption { file: SUPER.into(), offset: 0, from_index: 0, what: format!("superblock: {what}") };
    if *size < SUPER_BYTES {
        return Err(LogError::Corrupt(corruption("the file is too short")));
    }
    let file = dir.open(SUPER)?;
    let bytes = dir.read(file, 0, SUPER_BYTES as usize)?;
    let both = [SuperBlock::decode(&bytes[..BLOCK]), SuperBlock::decode(&bytes[BLOCK..])];
    // Never fall back to the older slot if the other one was written by a newer version.
    for b in &both {
        if let Err(BadBlock::Newer(what)) = b {
            return Err(LogError::Unsupported { file: SUPER.into(), what: what.clone() });
        }
    }
    let newest = both.iter().filter_map(|b| b.as_ref().ok()).max_by_key(|s| s.generation);
    match newest {
        Some(s) => Ok((file, *s)),
        None if both.iter().all(|b| *b == Err(BadBlock::Blank)) => {
            Err(LogError::NotFormatted("`super` exists but was never written".into()))
        }
        None => Err(LogError::Corrupt(corruption("both slots are invalid"))),
    }
}

struct SegFile {
    number: u64,
    file: FileId,
    bytes: Bytes,
    head: Result<SegmentHead, BadBlock>,
}

fn read_segments(dir: &mut dyn Directory, files: &[(String, u64)], id: Identity) -> Result<Vec<SegFile>, LogError> {
    let mut segs = Vec::new();
    let mut numbers: Vec<(u64, &str, u64)> =
        files.iter().filter_map(|(n, size)| segment_number(n).map(|x| (x, n.as_str(), *size))).collect();
    numbers.sort();
    for (number, name, size) in numbers {
        let file = dir.open(name)?;
        let size = usize::try_from(size).unwrap_or(usize::MAX) / BLOCK * BLOCK;
        let bytes = if size == 0 { Bytes::new() } else { dir.read(file, 0, size)? };
        let head = match SegmentHead::decode(&bytes) {
            Ok(h) if h.id != id || h.number != number => {
                Err(BadBlock::Invalid("the header belongs to another segment"))
            }
            Err(BadBlock::Newer(what)) => return Err(LogError::Unsupported { file: name.into(), what }),
            other => other,
        };
        segs.push(SegFile { number, file, bytes, head });
    }
    Ok(segs)
}

/// Searches from `offset` of segment `seg` onwards for evidence that a batch after `seq` was ever written, and
/// describes the first found.
fn evidence_after(segs: &[SegFile], id: Identity, seg: usize, offset: usize, seq: u64) -> Option<String> {
    for (i, s) in segs.iter().enumerate().skip(seg) {
        if i > seg
            && let Ok(h) = &s.head
            && h.first_seq > seq
        {
            return Some(format!("`{}` starts with batch {}", segment_name(s.number), h.first_seq));
        }
        let from = if i == seg { offset } else { 0 };
        for at in (from..s.bytes.len()).step_by(BLOCK) {
            if let Some(h) = BatchHead::decode(id, s.number, at as u64, &s.bytes[at..])
                && h.seq > seq
            {
                return Some(format!("batch {} exists in `{}` at byte {at}", h.seq, segment_name(s.number)));
            }
        }
    }
    None
}

fn corrupt_batch_message(seq: u64) -> String {
    format!("batch {seq} fails verification although none of its sectors is blank, so it is corrupt and not torn")
}
/// Returns true if the block at `at` was written completely but has no valid batch header.
fn has_corrupt_batch_header(s: &SegFile, id: Identity, at: usize) -> bool {
    let rest = s.bytes.get(at..).unwrap_or(&[]);
    let first = &rest[..rest.len().min(BLOCK)];
    BatchHead::decode(id, s.number, at as u64, rest).is_none() && !has_blank_sector(first)
}
/// Returns true if the segment header is invalid although it was written completely. Its first and last sectors are
/// never blank once written.
fn has_corrupt_segment_header(s: &SegFile) -> bool {
    let blank = |from: usize| has_blank_sector(s.bytes.get(from..from + SECTOR).unwrap_or(&[]));
    matches!(s.head, Err(BadBlock::Invalid(_))) && !blank(0) && !blank(BLOCK - SECTOR)
}

struct Walk {
    replay: Replay,
    /// The next batch sequence number.
    seq: u64,
    /// The index of the segment with the last valid batch, and the end offset of that batch.
    active: usize,
    at: usize,
    /// The highest entry index in each segment.
    max_index: Vec<u64>,
    /// The end offset of the last valid batch in each segment, or 0 if it has none.
    ends: Vec<usize>,
    /// The location of leftover data that is not a valid batch.
    torn: Option<TornBatch>,
}

fn walk(segs: &[SegFile], id: Identity, rules: LogRules) -> Result<Walk, LogError> {
    let corrupt = |seg: usize, at: usize, from_index: u64, what: String| {
        LogError::Corrupt(Corruption { file: segment_name(segs[seg].number), offset: at as u64, from_index, what })
    };
    // The oldest remaining segments may be preallocated ones that were never started.
    let begun = segs.iter().find(|s| !matches!(s.head, Err(BadBlock::Blank))).or(segs.first());
    let Some(first) = begun else {
        return Err(LogError::Corrupt(Corruption {
            file: segment_name(1),
            offset: 0,
            from_index: 0,
            what: "the log has no segments".into(),
        }));
    };
    let start = match &first.head {
        Ok(h) => h.first_seq,
        Err(BadBlock::Invalid(what)) => {
            return Err(corrupt(0, 0, 0, format!("invalid header in the first segment: {what}")));
        }
        Err(_) => return Err(corrupt(0, 0, 0, "the header of the first segment is blank".into())),
    };
    let mut w = Walk {
        replay: Replay::default(),
        seq: start,
        active: 0,
        at: BLOCK,
        max_index: vec![0; segs.len()],
        ends: vec![0; segs.len()],
        torn: None,
    };
    for (i, s) in segs.iter().enumerate() {
        let mut at = BLOCK;
        match &s.head {
            Ok(h) if h.first_seq == w.seq => {}
            // This segment was preallocated but never started. Segment numbers may have gaps; batch numbers may not.
            Err(BadBlock::Blank) => continue,
            // The header is torn or corrupt. The checks below determine which.
            _ => break,
        }
        // The log continues in this segment, so any torn data before it is harmless.
        while let Some(head) = s.bytes.get(at..).and_then(|b| BatchHead::decode(id, s.number, at as u64, b)) {
            if head.seq != w.seq {
                break;
            }
            let records = match decode_batch(&head, &s.bytes.slice(at..), rules.torn_batch_left_out) {
                Ok(r) => r,
                Err(BadBatch::Torn) => break,
                Err(BadBatch::Corrupt) => {
                    return Err(corrupt(i, at, w.replay.next_index(), corrupt_batch_message(w.seq)));
                }
                Err(BadBatch::Malformed(what)) => return Err(corrupt(i, at, w.replay.next_index(), what.into())),
            };
            for r in records {
                if let Record::Entry(e) = &r {
                    w.max_index[i] = w.max_index[i].max(e.index);
                }
                w.replay.apply(r).map_err(|what| corrupt(i, at, w.replay.next_index(), what))?;
            }
            at += head.span();
            w.seq += 1;
            (w.active, w.at) = (i, at);
            w.ends[i] = at;
        }
        if at == BLOCK && has_corrupt_batch_header(s, id, at) {
            return Err(corrupt(i, at, w.replay.next_index(), corrupt_batch_message(w.seq)));
        }
    }
    if w.seq == start {
        return Err(corrupt(0, BLOCK, 0, "the first batch of the log is invalid".into()));
    }
    if let Some(proof) = evidence_after(segs, id, w.active, w.at, w.seq) {
        let what = format!("batch {} is invalid, but {proof}, so it had been durable", w.seq);
        return Err(corrupt(w.active, w.at, w.replay.next_index(), what));
    }
    // No later batch exists. Decide whether the tail is torn or was written completely. Data after a torn segment
    // header belongs to the same write.
    if has_corrupt_batch_header(&segs[w.active], id, w.at) {
        return Err(corrupt(w.active, w.at, w.replay.next_index(), corrupt_batch_message(w.seq)));
    }
    if let Some(i) = (w.active + 1..segs.len()).find(|i| has_corrupt_segment_header(&segs[*i])) {
        let what = format!("the segment header before batch {} was written completely but is invalid", w.seq);
        return Err(corrupt(i, 0, w.replay.next_index(), what));
    }
    let torn = |i: usize, from: usize| segs[i].bytes.get(from..).is_some_and(|b| !is_all_zeros(b));
    if torn(w.active, w.at) {
        w.torn = Some(TornBatch { file: segment_name(segs[w.active].number), offset: w.at as u64 });
    } else if let Some(i) = (w.active + 1..segs.len()).find(|i| torn(*i, 0)) {
        w.torn = Some(TornBatch { file: segment_name(segs[i].number), offset: 0 });
    }
    Ok(w)
}

/// Opens the log in a directory: replays it, discards a torn last batch, removes unreferenced files and marks the log
/// as in use.
///
/// Fails with [`LogError::Corrupt`], leaving the directory unchanged, if it finds invalid data that a power cut cannot
/// explain. Also fails for another cluster or owner, a newer format or a disk error.
pub fn open(dir: &mut dyn Directory, options: &OpenOptions) -> Result<(Log, Recovered), LogError> {
    let files = dir.list()?;
    let (super_file, mut sup) = read_super(dir, &files)?;
    let id = sup.id;
    if let Some(expected) = options.cluster.filter(|c| *c != id.cluster) {
        return Err(LogError::WrongCluster { found: id.cluster, expected });
    }
    if let Some(expected) = options.owner.filter(|o| *o != id.owner) {
        return Err(LogError::WrongOwner { found: id.owner, expected });
    }
    let segs = read_segments(dir, &files, id)?;
    let Walk { replay, seq, active, at, max_index, ends, torn } = walk(&segs, id, options.rules)?;
    let from_index = replay.next_index();
    // A segment is created at its full size, so no crash can shorten one. The missing part may have held durable data.
    if let Some(s) = segs.iter().find(|s| (s.bytes.len() as u64) < sup.segment_bytes) {
        let what = format!("the segment is truncated: segments of this log have at least {} bytes", sup.segment_bytes);
        let (file, offset) = (segment_name(s.number), s.bytes.len() as u64);
        return Err(LogError::Corrupt(Corruption { file, offset, from_index, what }));
    }
    let corrupt_at_tail = |what: String| {
        LogError::Corrupt(Corruption { file: segment_name(segs[active].number), offset: at as u64, from_index, what })
    };
    let last_seq = seq - 1;
    if last_seq < sup.durable_seq {
        return Err(corrupt_at_tail(format!(
            "the log ends with batch {last_seq}, but batch {} was durable",
            sup.durable_seq
        )));
    }
    if sup.clean && last_seq != sup.durable_seq {
        return Err(corrupt_at_tail(format!(
            "the log was shut down cleanly after batch {} but has been modified since",
            sup.durable_seq
        )));
    }
    let oldest = segment_name(segs[0].number);
    let (hard, base, entries) = replay
        .finish()
        .map_err(|what| LogError::Corrupt(Corruption { file: oldest, offset: 0, from_index: 0, what }))?;
    let snapshot = snapshot::verify(dir, id, base.index, base.term)?;

    // The directory is modified from here on. A killed process may have left its last batch unflushed, so flush it
    // before the caller relies on it.
    let tail = &segs[active].bytes[at..];
    let dirty = tail.chunks(SECTOR).rposition(|s| !is_all_zeros(s)).map_or(0, |n| padded((n + 1) * SECTOR));
    if dirty > 0 && options.rules.torn_is_wiped {
        // Zero the torn data, so that stale bytes never follow new batches.
        dir.write(segs[active].file, at as u64, &AlignedBuf::zeroed(dirty))?;
    }
    dir.flush(segs[active].file)?;
    for s in &segs[active + 1..] {
        dir.remove(&segment_name(s.number))?;
    }
    for (name, _) in files.iter().filter(|(n, _)| n.starts_with("snap-") && *n != snapshot.file_name()) {
        dir.remove(name)?;
    }
    let clean = sup.clean;
    sup.generation += 1;
    sup.durable_seq = last_seq;
    sup.clean = false;
    dir.write(super_file, sup.offset(), &sup.encode())?;
    dir.flush(super_file)?;

    let live: Vec<Seg> = segs[..=active]
        .iter()
        .zip(&max_index)
        .zip(&ends)
        .map(|((s, m), end)| Seg {
            number: s.number,
            file: s.file,
            first_seq: s.head.as_ref().map_or(0, |h| h.first_seq),
            end: *end as u64,
            max_index: *m,
        })
        .collect();
    let snapshot_file = SnapshotFile { info: snapshot.clone(), file: dir.open(&snapshot.file_name())? };
    let log = Log::from_recovery(
        sup,
        super_file,
        live,
        (segs[active].file, segs[active].bytes.len() as u64, at as u64),
        seq,
        (hard, base, base.first + entries.len() as u64),
        options.rules,
        snapshot_file,
    );
    Ok((log, Recovered { id, hard, base, snapshot, entries, torn, clean }))
}
