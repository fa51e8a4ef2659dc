//! Tests that chunk servers keep, copy, repair and remove the old content that snapshots need.

use crate::harness::*;
use crate::scrub::{flip, inspect, scrub};
use types::{BLOCK, CsId, Member, NodeId, ReplicaId, Seq};
use wire::versions::{Query, Version, VersionMsg};
use wire::{DataCtl, Msg, Refusal, ReplicaRequest};

/// The snapshot, block and byte of each record. Snapshots 3 and 5 follow the second and the fourth.
const HISTORY: [(u32, u32, u8); 6] = [(0, 0, 10), (0, 1, 11), (3, 0, 20), (3, 0, 21), (5, 1, 31), (5, 2, 32)];
const AT_3: [u8; 3] = [10, 11, 0];
const AT_5: [u8; 3] = [21, 11, 0];

fn send(w: &mut World, to: u32, request: ReplicaRequest, seq: u64, (snapshot, block, byte): (u32, u32, u8)) {
    let mut message = write(request, seq, block, 1, byte);
    message.header.snapshot = snapshot;
    w.deliver(HOLDER, to, Msg::Write(message));
    w.run(ms(50));
}

/// Starts servers 1 to 3, and writes [`HISTORY`] to the first `replicas` of them.
fn written(replicas: u32) -> World {
    let mut w = World::new(&[1, 2, 3]);
    w.members = (1..=replicas).map(|i| Member::new(CsId(i), ReplicaId(i))).collect();
    for cs in 1..=replicas {
        for (seq, record) in (1..).zip(HISTORY) {
            send(&mut w, cs, req(cs, 1, seq - 1), seq, record);
        }
        w.ctl(cs, DataCtl::Stable(req(cs, 1, HISTORY.len() as u64)));
    }
    w.take();
    w
}

fn ask(w: &mut World, from: NodeId, cs: u32, message: VersionMsg) -> VersionMsg {
    w.take();
    w.deliver(from, cs, message.into());
    w.run(ms(100));
    let reply = |(_, _, message)| if let Msg::Version(reply) = message { Some(*reply) } else { None };
    w.take().into_iter().find_map(reply).expect("the server replies")
}

fn query(w: &mut World, cs: u32, query: Query) -> VersionMsg {
    ask(w, OTHER, cs, VersionMsg::Query { chunk: CHUNK, replica: ReplicaId(cs), id: 1, query })
}

/// Returns the byte that fills each of the first three blocks in a snapshot.
fn read(w: &mut World, cs: u32, snapshot: u32) -> Result<[u8; 3], Refusal> {
    match query(w, cs, Query::Read((0..3).map(|block| Version { block, snapshot }).collect())) {
        VersionMsg::Data(data) => {
            assert!(data.payload.chunks(BLOCK as usize).map(checksum::crc32c).eq(data.crcs));
            Ok([0, 1, 2].map(|block| data.payload[block * BLOCK as usize]))
        }
        VersionMsg::Refused { refusal, .. } => Err(refusal),
        other => panic!("{other:?}"),
    }
}

fn list(w: &mut World, cs: u32, first_snapshot: u32) -> Vec<(u32, u32)> {
    match query(w, cs, Query::List { ranges: vec![(0, 16 * BLOCK)], first_snapshot, after: Version::default() }) {
        VersionMsg::Listed { versions, .. } => versions.iter().map(|v| (v.block, v.snapshot)).collect(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn snapshots_outlast_writes_and_restarts() {
    let mut w = written(1);
    for _ in 0..2 {
        assert_eq!((read(&mut w, 1, 3), read(&mut w, 1, 5)), (Ok(AT_3), Ok(AT_5)));
        assert_eq!(list(&mut w, 1, 4), [(1, 5), (2, 5)]);
        assert_eq!(w.bytes(1, req(1, 1, 6), 0, 3), [21, 31, 32]);
        w.kill(1);
        w.start(1);
        w.run(ms(700));
    }
}

#[test]
fn a_trim_keeps_what_the_remaining_and_later_snapshots_need() {
    let trimmed = |live: &[u32], highest| {
        let mut w = written(1);
        let reply = ask(
            &mut w,
            LEADER,
            1,
            VersionMsg::Trim { chunk: CHUNK, replica: ReplicaId(1), live: live.to_vec(), highest, round: 7 },
        );
        assert_eq!(reply, VersionMsg::Trimmed { chunk: CHUNK, replica: ReplicaId(1), round: 7 });
        w
    };
    // Snapshot 3 shares its last two blocks with snapshot 5.
    assert_eq!(read(&mut trimmed(&[3], 5), 1, 3), Ok(AT_3));
    assert_eq!(list(&mut trimmed(&[5], 5), 1, 0), [(1, 5), (2, 5)]);
    assert_eq!(read(&mut trimmed(&[], 4), 1, 5), Ok(AT_5));
    assert_eq!(list(&mut trimmed(&[], 5), 1, 0), []);
}

#[test]
fn a_snapshot_that_a_trim_has_found_deleted_is_refused_for_good() {
    let mut w = written(1);
    // The last trim is from metadata that was restored from before the deletions.
    for (live, highest, deleted) in
        [(&[3, 5][..], 5, &[][..]), (&[5], 5, &[3]), (&[6], 6, &[3, 5]), (&[3, 5, 6], 7, &[3, 5])]
    {
        ask(
            &mut w,
            LEADER,
            1,
            VersionMsg::Trim { chunk: CHUNK, replica: ReplicaId(1), live: live.to_vec(), highest, round: 1 },
        );
        w.kill(1);
        w.start(1);
        w.run(ms(700));
        for snapshot in [3, 5, 6, 8] {
            let reply = query(&mut w, 1, Query::Blocks { snapshot, blocks: vec![0] });
            assert_eq!(
                matches!(reply, VersionMsg::Deleted { .. }),
                deleted.contains(&snapshot),
                "{snapshot} after {live:?}"
            );
        }
    }
}

#[test]
fn a_joining_replica_gets_all_versions() {
    let mut w = written(1);
    let joiner = ReplicaRequest { member: false, ..req(2, 1, 6) };
    w.ctl(2, DataCtl::JoinStart { req: joiner, base: Seq(6) });
    // The joiner does not have the block that this record overwrites.
    send(&mut w, 1, req(1, 1, 6), 7, (6, 0, 40));
    send(&mut w, 2, joiner, 7, (6, 0, 40));
    assert_eq!(read(&mut w, 2, 3), Err(Refusal::Joining));
    w.ctl(2, DataCtl::Pull { req: joiner, sources: w.members.clone() });
    w.run(ms(500));
    assert!(w.join_state().is_some_and(|(_, is_copied)| is_copied));
    send(&mut w, 2, req(2, 1, 7), 8, (6, 1, 41));
    assert_eq!([3, 5, 6].map(|snapshot| read(&mut w, 2, snapshot)), [Ok(AT_3), Ok(AT_5), Ok([21, 31, 32])]);
}

#[test]
fn a_scrub_repairs_a_corrupt_version() {
    let mut w = written(3);
    (1..=3).for_each(|cs| w.restart_cleanly(cs));
    w.run(ms(1500));
    flip(&mut w, 1, 10);
    scrub(&mut w);
    w.run(ms(6000));
    let report = w.reports[&CsId(1)];
    assert_eq!((report.found, report.mended, report.lost), (1, 1, 0), "{report:?}");
    assert_eq!(read(&mut w, 1, 3), Ok(AT_3));
}

#[test]
fn a_version_that_no_replica_has_is_lost_for_scrubs_and_inspections() {
    let mut w = written(3);
    (1..=3).for_each(|cs| w.restart_cleanly(cs));
    w.run(ms(1500));
    (1..=3).for_each(|cs| flip(&mut w, cs, 10));
    for _ in 0..2 {
        scrub(&mut w);
        assert_eq!((w.reports[&CsId(1)].lost, w.reports[&CsId(1)].pending), (1, 0));
    }
    let progress = inspect(&mut w, 1, 1);
    assert_eq!((progress.found, progress.mended, progress.lost), (1, 0, 1));
}
