//! When `stat` asks the chunk servers for the blocks of a file, and what it reports if they do not reply.

use crate::recorder::{Harness, file};
use client::{ClientAnswer, ClientError, ClientOp, Extent, FileView, SnapshotOp};
use fuse::request::{Op, Write};
use mount::Settings;
use types::{InodeId, LeaseEpoch};
use wire::LeaseKind;
use wire::names::Attr;

const MIB: u64 = 1 << 20;
const SIZE: u64 = 4096 * MIB;
const IN_CHUNKS: u64 = 128 * MIB;

fn image() -> Attr {
    Attr { size: SIZE, ..file(9) }
}
fn bench(allocated: Option<u64>) -> Harness {
    let mut b = Harness::new(Settings::default());
    b.record.details.allocated = allocated;
    b
}
/// Sends a GETATTR, and completes its query of the leader.
fn stat(b: &mut Harness, fh: Option<u64>) -> u64 {
    let unique = b.request(9, Op::GetAttr { fh });
    b.complete_with_attr(image());
    unique
}
fn reported_bytes(b: &Harness, unique: u64) -> u64 {
    u64::from_ne_bytes(b.reply(unique).unwrap()[32..40].try_into().unwrap()) * 512
}
/// Completes a query with one MiB of data at `offset`, and a hole up to `end`.
fn answer(b: &mut Harness, offset: u64, end: u64) {
    let data = Extent { offset, length: MIB, data: true };
    let hole = Extent { offset: offset + MIB, length: end - offset - MIB, data: false };
    b.complete(Ok(ClientAnswer::Extents(vec![data, hole])));
}

#[test]
fn a_sparse_file_is_counted_once_and_without_a_lease() {
    let mut b = bench(Some(IN_CHUNKS));
    let unique = stat(&mut b, None);
    for (start, end) in [(0, SIZE / 2), (SIZE / 2, SIZE)] {
        assert!(matches!(b.op(), ClientOp::Snapshot(SnapshotOp::Extents { offset, .. }) if offset == start));
        answer(&mut b, start, end);
    }
    b.complete_with_attr(image());
    assert_eq!(reported_bytes(&b, unique), 2 * MIB);
    let unique = stat(&mut b, None);
    assert_eq!(reported_bytes(&b, unique), 2 * MIB);
    b.request(9, Op::GetAttr { fh: None });
    b.complete_with_attr(Attr { mtime: image().mtime + 1, ..image() });
    assert!(matches!(b.op(), ClientOp::Snapshot(_)), "another host has changed the file");
}

#[test]
fn dense_files_large_files_and_reads_cause_no_count() {
    for (allocated, fh, expected) in
        [(None, None, SIZE), (Some(1 << 40), None, SIZE), (Some(IN_CHUNKS), Some(1), IN_CHUNKS)]
    {
        let mut b = bench(allocated);
        let unique = stat(&mut b, fh);
        assert_eq!(reported_bytes(&b, unique), expected);
    }
}

#[test]
fn stat_reports_whole_chunks_if_the_chunk_servers_fail_or_stay_silent() {
    let mut b = bench(Some(IN_CHUNKS));
    let unique = stat(&mut b, None);
    b.complete(Err(ClientError::DataLost));
    b.complete_with_attr(image());
    assert_eq!(reported_bytes(&b, unique), IN_CHUNKS);

    b.advance(60);
    let unique = stat(&mut b, None);
    let silent = b.record.submitted.remove(0);
    b.advance(1);
    b.complete_with_attr(image());
    assert_eq!(reported_bytes(&b, unique), IN_CHUNKS);
    b.advance(60);
    let unique = stat(&mut b, None);
    assert_eq!(reported_bytes(&b, unique), IN_CHUNKS, "no second query joins the silent one");

    b.record.submitted.push(silent);
    answer(&mut b, 0, SIZE);
    stat(&mut b, None);
    assert!(matches!(b.op(), ClientOp::Snapshot(_)));
}

#[test]
fn a_writer_that_calls_fstat_after_each_write_is_not_counted_each_time() {
    let mut b = bench(Some(IN_CHUNKS));
    let view = FileView { size: SIZE, mtime: 1, kind: LeaseKind::Write, epoch: LeaseEpoch::NONE, dirty: true };
    b.record.views.insert(InodeId(9), view);
    stat(&mut b, None);
    assert!(matches!(b.op(), ClientOp::FirstExtents { .. }), "the count includes buffered writes");
    answer(&mut b, 0, SIZE);
    b.complete_with_attr(image());
    let write =
        Write { fh: 1, offset: MIB, size: 1, flags: 0, lock_owner: None, from_cache: false, kill_suidgid: false };
    b.request_as(0, 9, Op::Write(write, &[]), b"x");
    b.settle();
    let unique = stat(&mut b, None);
    assert_eq!(reported_bytes(&b, unique), MIB + 4096);
    b.advance(1);
    stat(&mut b, None);
    assert!(matches!(b.op(), ClientOp::FirstExtents { .. }));
}
