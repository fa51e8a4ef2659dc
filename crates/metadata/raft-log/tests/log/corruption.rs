//! Tests that corruption, foreign directories and failing disks produce the right error and leave the log unchanged.

use bytes::Bytes;
use host::disk::{Directory, DiskDone, DiskError, DiskErrorKind, DiskOp, Tag};
use host::memory::MemoryDisk;
use raft_log::{
    Append, Corruption, Done, HardState, Identity, Log, LogConfig, LogEntry, LogError, OpenOptions, Recovered,
    Snapshot, Ticket, TornBatch, format, open,
};
use types::{ClusterId, MdsId};

const ID: Identity = Identity { cluster: ClusterId(0xc1), owner: MdsId(2) };
const SNAP: &str = "snap-0000000000000001-00000001";

fn fresh() -> MemoryDisk {
    let disk = MemoryDisk::new();
    let snapshot =
        Snapshot { index: 1, term: 1, meta: Bytes::from_static(b"meta"), data: Bytes::from(vec![7u8; 5000]) };
    let hard = HardState { term: 1, vote: 0, commit: 1 };
    format(&mut disk.clone(), &LogConfig { id: ID, segment_bytes: 16 << 10 }, hard, &snapshot).unwrap();
    disk
}
fn try_open(disk: &MemoryDisk) -> Result<(Log, Recovered), LogError> {
    open(&mut disk.clone(), &OpenOptions::default())
}
fn run_until_idle(disk: &MemoryDisk, log: &mut Log) -> Vec<Done> {
    let (mut ops, mut done) = (Vec::new(), Vec::new());
    loop {
        log.poll(&mut ops, &mut done);
        if ops.is_empty() {
            return done;
        }
        let (tag, op) = ops.remove(0);
        log.complete(tag, disk.run(op), &mut ops);
    }
}
fn entry(index: u64) -> LogEntry {
    LogEntry { index, term: 1, kind: 0, data: Bytes::from(vec![index as u8; 3000]) }
}
/// Writes entries 2 to 9, one per batch. They become batches 2 to 9, after the one that `format` wrote.
fn written() -> (MemoryDisk, Log) {
    let disk = fresh();
    let (mut log, _) = try_open(&disk).unwrap();
    for i in 2..10 {
        let hard = Some(HardState { term: 1, vote: 2, commit: i - 1 });
        log.append(Ticket(i), Append { restart: false, entries: vec![entry(i)], hard });
        assert!(run_until_idle(&disk, &mut log).contains(&Done::Persisted(Ticket(i))));
    }
    (disk, log)
}
fn contents(disk: &MemoryDisk) -> Vec<(String, Bytes)> {
    let mut d = disk.clone();
    let files = d.list().unwrap();
    files
        .into_iter()
        .map(|(n, size)| {
            let f = d.open(&n).unwrap();
            (n, d.read(f, 0, size as usize).unwrap())
        })
        .collect()
}
fn expect_corruption(disk: &MemoryDisk) -> Corruption {
    let before = contents(disk);
    match try_open(disk).map(|(_, r)| r) {
        Err(LogError::Corrupt(d)) => {
            assert_eq!(before, contents(disk), "a failed open changes nothing");
            assert!(d.to_string().contains("metadata rebuild") && d.to_string().contains(&d.file));
            d
        }
        other => panic!("expected corruption, got {other:?}"),
    }
}

#[test]
fn an_invalid_batch_before_valid_ones_is_corruption() {
    let (disk, _) = written();
    // Batch 2, which holds entry 2, follows the batch that `format` wrote.
    disk.flip_bits("log-00000001", 8192 + 200, 4);
    let d = expect_corruption(&disk);
    assert_eq!((d.file.as_str(), d.offset, d.from_index), ("log-00000001", 8192, 2));
}

#[test]
fn an_invalid_batch_header_before_valid_ones_is_corruption() {
    let (disk, _) = written();
    disk.flip_bits("log-00000001", 8192, 1);
    assert_eq!(expect_corruption(&disk).offset, 8192);
}

/// Returns the file and byte offset of the log's last non-blank block, which is the only block of batch 9.
fn last_block(disk: &MemoryDisk) -> (String, u64) {
    let last = |(n, b): &(String, Bytes)| {
        let at = (0..b.len()).step_by(4096).rev().find(|at| b[*at..*at + 4096].iter().any(|x| *x != 0))?;
        n.starts_with("log-").then_some((n.clone(), at as u64))
    };
    contents(disk).iter().rev().find_map(last).unwrap()
}

#[test]
fn a_last_batch_with_a_blank_sector_is_discarded_and_reported() {
    let batches = raft_log::survey(&mut written().0).unwrap();
    assert!(batches.windows(2).all(|w| w[0].seq + 1 == w[1].seq), "{batches:?}");
    for sector in 0..8 {
        let (disk, _) = written();
        let (name, offset) = last_block(&disk);
        assert!(batches.last().is_some_and(|b| (&b.file, b.offset, b.length) == (&name, offset, 4096)), "{batches:?}");
        let mut d = disk.clone();
        let file = d.open(&name).unwrap();
        let mut block = d.read(file, offset, 4096).unwrap().to_vec();
        block[sector * 512..][..512].fill(0);
        d.write(file, offset, &block).unwrap();
        let (_, rec) = try_open(&disk).unwrap();
        assert_eq!((rec.entries.len(), rec.hard.commit), (7, 7), "{sector}");
        assert_eq!(rec.torn, Some(TornBatch { file: name, offset }), "{sector}");
    }
}

#[test]
fn a_fully_written_invalid_last_batch_is_corruption() {
    for byte in (0..4096).step_by(13) {
        let (disk, _) = written();
        let (name, at) = last_block(&disk);
        disk.flip_bits(&name, at + byte, 1 << (byte % 8));
        let d = expect_corruption(&disk);
        assert_eq!((d.file, d.offset, d.from_index), (name, at, 9), "{byte}");
        assert!(d.what.contains("not torn"), "{}", d.what);
    }
}

#[test]
fn corruption_at_the_start_of_the_last_segment_is_detected() {
    let (disk, mut log) = written();
    let segments = log.stats().segments;
    let mut i = 10;
    while log.stats().segments == segments {
        log.append(Ticket(i), Append { restart: false, entries: vec![entry(i)], hard: None });
        run_until_idle(&disk, &mut log);
        i += 1;
    }
    let (_, whole) = try_open(&disk.fork()).unwrap();
    let (name, at) = last_block(&disk);
    assert_eq!(at, 4096, "exactly one batch follows the header of `{name}`");
    for byte in [0, 40, 600, 4095, 4096, 4096 + 70, 8191] {
        let image = disk.fork();
        image.flip_bits(&name, byte, 1);
        assert_eq!(expect_corruption(&image).file, name, "{byte}");
    }
    assert_eq!(whole.entries.len() as u64, i - 2);
}

#[test]
fn a_clean_log_with_a_missing_tail_is_corrupt() {
    let (disk, mut log) = written();
    log.stop(Ticket(100));
    assert!(run_until_idle(&disk, &mut log).contains(&Done::Stopped(Ticket(100))));
    let (_, rec) = try_open(&disk.fork()).unwrap();
    assert!(rec.clean && rec.entries.len() == 8);
    let (name, at) = last_block(&disk);
    for corrupt_it in [true, false] {
        let image = disk.fork();
        if corrupt_it {
            image.flip_bits(&name, at + 100, 1);
        } else {
            let mut d = image.clone();
            let file = d.open(&name).unwrap();
            d.write(file, at, &[0; 4096]).unwrap();
        }
        let d = expect_corruption(&image);
        assert!(d.what.contains("durable") || d.what.contains("not torn"), "{}", d.what);
    }
}

#[test]
fn invalid_segment_headers_are_corruption() {
    for name in ["log-00000001", "log-00000002"] {
        let (disk, _) = written();
        disk.flip_bits(name, 30, 1);
        assert!(expect_corruption(&disk).from_index <= 5, "{name}");
    }
}

#[test]
fn a_missing_segment_is_corruption() {
    for number in 1..=4 {
        let (disk, _) = written();
        let name = format!("log-{number:08}");
        if contents(&disk).iter().any(|(n, b)| *n == name && b[0] != 0) {
            disk.clone().remove(&name).unwrap();
            expect_corruption(&disk);
        } else {
            assert!(number > 3, "the log spans several segments");
        }
    }
}

#[test]
fn an_invalid_snapshot_is_corruption() {
    for at in [3, 50, 4096, 4096 + 4999] {
        let (disk, _) = written();
        disk.flip_bits(SNAP, at, 0x80);
        assert_eq!(expect_corruption(&disk).file, SNAP);
    }
    let (disk, _) = written();
    disk.clone().remove(SNAP).unwrap();
    assert!(expect_corruption(&disk).what.contains("missing"));
}

#[test]
fn one_superblock_is_enough_and_none_is_not() {
    let (disk, _) = written();
    disk.flip_bits("super", 9, 1);
    assert!(try_open(&disk.fork()).is_ok());
    disk.flip_bits("super", 4096 + 9, 1);
    assert_eq!(expect_corruption(&disk).file, "super");
}

#[test]
fn no_bit_flip_changes_the_recovered_state() {
    let (disk, _) = written();
    let (_, whole) = try_open(&disk.fork()).unwrap();
    let mut refused = 0;
    for (name, bytes) in contents(&disk) {
        for at in (0..bytes.len() as u64).step_by(61) {
            let image = disk.fork();
            image.flip_bits(&name, at, 1 << (at % 8));
            match try_open(&image) {
                Err(_) => refused += 1,
                Ok((_, rec)) => {
                    assert_eq!((rec.hard, &rec.entries), (whole.hard, &whole.entries), "{name} {at}");
                    assert_eq!(rec.snapshot, whole.snapshot);
                }
            }
        }
    }
    assert!(refused > 100, "{refused}");
}

#[test]
fn foreign_and_newer_logs_are_rejected() {
    let disk = fresh();
    let cluster = OpenOptions { cluster: Some(ClusterId(1)), ..OpenOptions::default() };
    assert!(matches!(open(&mut disk.clone(), &cluster), Err(LogError::WrongCluster { .. })));
    let owner = OpenOptions { owner: Some(MdsId(9)), ..OpenOptions::default() };
    assert!(matches!(open(&mut disk.clone(), &owner), Err(LogError::WrongOwner { .. })));
    assert!(matches!(try_open(&MemoryDisk::new()), Err(LogError::NotFormatted(_))));
    let config = LogConfig { id: ID, segment_bytes: 16 << 10 };
    let snapshot = Snapshot { index: 1, term: 1, meta: Bytes::new(), data: Bytes::new() };
    let again = format(&mut disk.clone(), &config, HardState { term: 1, vote: 0, commit: 1 }, &snapshot);
    assert!(matches!(again, Err(LogError::NotEmpty { .. })));

    // Try an unknown version and an unknown incompatible feature, each with a valid checksum.
    for (at, what) in [(4, "format 2"), (16, "incompat")] {
        let disk = fresh();
        let mut d = disk.clone();
        let f = d.open("super").unwrap();
        let mut block = d.read(f, 4096, 4096).unwrap().to_vec();
        block[at] = 2;
        let crc = checksum::crc32c(&block[..4092]);
        block[4092..].copy_from_slice(&crc.to_le_bytes());
        d.write(f, 4096, &block).unwrap();
        match try_open(&disk).map(|(_, r)| r) {
            Err(e @ LogError::Unsupported { .. }) => assert!(e.to_string().contains(what), "{e}"),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_full_disk_blocks_appends_until_space_is_freed() {
    let disk = fresh();
    let (mut log, _) = try_open(&disk).unwrap();
    disk.set_capacity(Some(1));
    let mut done = Vec::new();
    for i in 2..10 {
        log.append(Ticket(i), Append { restart: false, entries: vec![entry(i)], hard: None });
        done.extend(run_until_idle(&disk, &mut log));
    }
    assert!(log.disk_full_error().is_some() && log.failure().is_none());
    let before = done.len();
    assert!((1..8).contains(&before));
    disk.set_capacity(None);
    log.retry();
    done.extend(run_until_idle(&disk, &mut log));
    assert_eq!(done.len(), 8);
    assert_eq!(try_open(&disk).unwrap().1.entries.len(), 8);
}

#[test]
fn a_failed_write_or_flush_is_final() {
    for broken in ["write", "flush"] {
        let disk = fresh();
        let (mut log, _) = try_open(&disk).unwrap();
        log.append(Ticket(1), Append { restart: false, entries: vec![entry(2)], hard: None });
        let (mut ops, mut done): (Vec<(Tag, DiskOp)>, _) = (Vec::new(), Vec::new());
        for _ in 0..10 {
            log.poll(&mut ops, &mut done);
            for (tag, op) in std::mem::take(&mut ops) {
                let fails = matches!((&op, broken), (DiskOp::Write { .. }, "write") | (DiskOp::Flush { .. }, "flush"));
                let error = DiskError { kind: DiskErrorKind::Io, detail: format!("{broken}: bad sector") };
                let result = if fails { DiskDone::Failed(error) } else { disk.run(op) };
                log.complete(tag, result, &mut ops);
            }
        }
        assert!(log.failure().is_some_and(|e| e.to_string().contains("bad sector")));
        assert!(done.is_empty() && ops.is_empty());
    }
}

#[test]
fn an_entry_larger_than_a_segment_gets_one_of_its_own() {
    let disk = fresh();
    let (mut log, _) = try_open(&disk).unwrap();
    let data = Bytes::from(vec![9u8; 300_000]);
    log.append(
        Ticket(1),
        Append { restart: false, entries: vec![LogEntry { data: data.clone(), ..entry(2) }], hard: None },
    );
    log.append(Ticket(2), Append { restart: false, entries: vec![entry(3)], hard: None });
    assert_eq!(run_until_idle(&disk, &mut log).len(), 2);
    disk.power_cut(|| false);
    let (_, rec) = try_open(&disk).unwrap();
    assert_eq!((rec.entries.len(), &rec.entries[0].data), (2, &data));
}

fn scrub(disk: &MemoryDisk, log: &mut Log) -> Vec<Corruption> {
    log.check(Ticket(77));
    log.check(Ticket(78));
    let done = run_until_idle(disk, log);
    let mut found = done.into_iter().filter_map(|d| match d {
        Done::Checked(t, found) => {
            assert_eq!(t, Ticket(77), "one check at a time");
            Some(found)
        }
        _ => None,
    });
    found.next().expect("the scrub completes")
}

#[test]
fn an_open_log_detects_corruption_and_compacts_it_away() {
    let (disk, mut log) = written();
    assert_eq!(scrub(&disk, &mut log), []);
    let (mut log, _) = try_open(&disk).unwrap();
    assert_eq!(scrub(&disk, &mut log), [], "a reopened log can scrub its files too");
    let mut hit = 0;
    for (name, bytes) in contents(&written().0) {
        for at in (0..bytes.len()).step_by(4096).filter(|at| bytes[*at..*at + 4096].iter().any(|b| *b != 0)) {
            let (disk, mut log) = written();
            disk.flip_bits(&name, at as u64 + 33, 2);
            let found = scrub(&disk, &mut log);
            assert_eq!(found.len(), 1, "{name} {at}");
            assert_eq!(found[0].file, name);
            hit += 1;
            if name == "super" {
                // The slots are written alternately, so the current one is overwritten by the second write from now.
                scrub(&disk, &mut log);
                assert_eq!(scrub(&disk, &mut log), [], "the superblock was rewritten");
                continue;
            }
            assert_eq!(log.has_corrupt_segments(), name.starts_with("log-"));
            // A snapshot of the whole log removes the corrupt files, including the segment that was active.
            let hard = HardState { term: 1, vote: 2, commit: 10 };
            log.append(Ticket(10), Append { restart: false, entries: vec![entry(10)], hard: Some(hard) });
            run_until_idle(&disk, &mut log);
            let data = Bytes::from(vec![9u8; 3000]);
            let s = Snapshot { index: 10, term: 1, meta: Bytes::from_static(b"m"), data };
            log.save_snapshot(Ticket(11), &s, 11, 1).unwrap();
            run_until_idle(&disk, &mut log);
            assert!(!log.has_corrupt_segments(), "{name} {at}");
            assert_eq!(scrub(&disk, &mut log), [], "{name} {at}");
            let (_, rec) = try_open(&disk).unwrap();
            assert_eq!((rec.base.index, rec.entries.len()), (10, 0));
        }
    }
    assert!(hit > 8, "{hit}");
}
