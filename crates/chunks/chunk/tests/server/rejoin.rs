//! Tests of servers that return after being offline. A replica fetches only what it missed, and one that lost nothing
//! in a power loss becomes clean again.

use crate::harness::*;
use bytes::Bytes;
use replica::rules::Rules;
use types::{CsId, Member, ReplicaId, Seq, SessionId, ViewVer};
use wire::{CsToMds, DataCtl, MdsToCs, Msg, ReplicaRequest, WriteKind};

/// Blocks per region, so that region n begins at block `n * R`.
const R: u32 = 16;

fn send(w: &mut World, to: u32, r: ReplicaRequest, seq: u64, block: u32, byte: u8) {
    w.deliver(HOLDER, to, Msg::Write(write(r, seq, block, 1, byte)));
}
fn zeros(w: &mut World, to: u32, r: ReplicaRequest, seq: u64, block: u32) {
    let mut m = write(r, seq, block, 1, 0);
    m.header.kind = WriteKind::Zero;
    (m.crcs, m.payload) = (vec![], Bytes::new());
    w.deliver(HOLDER, to, Msg::Write(m));
}
/// Builds a request sent under view version `ver`, which is degraded if `short`.
fn under(ver: u32, degraded: bool, replica: u32, stable: u64) -> ReplicaRequest {
    ReplicaRequest { ver: ViewVer(ver), degraded, ..req(replica, 1, stable) }
}

/// Writes eight records to both servers, one per region. Then 1026 leaves with a ninth record that only it has, and
/// 1025 continues alone.
fn apart(rules: Rules) -> World {
    let mut w = World::with(&[1025, 1026], rules, None);
    for s in 1..=8 {
        for cs in [1025, 1026] {
            send(&mut w, cs, under(1, false, 1, s - 1), s, s as u32 * R, s as u8);
        }
    }
    send(&mut w, 1026, under(1, false, 1, 8), 9, 5 * R, 99);
    send(&mut w, 1025, under(2, true, 1, 8), 9, R + 1, 21);
    send(&mut w, 1025, under(2, true, 1, 9), 10, 2 * R, 22);
    zeros(&mut w, 1025, under(2, true, 1, 10), 11, 3 * R);
    w.take();
    w
}
/// Makes 1026 join from 1025 with requests like `r`. Returns the number of blocks fetched.
fn join(w: &mut World, r: ReplicaRequest) -> u32 {
    let (joiner, base) = (ReplicaRequest { member: false, ..r }, r.stable);
    w.ctl(1026, DataCtl::JoinStart { req: joiner, base });
    w.take();
    w.ctl(1026, DataCtl::Pull { req: joiner, sources: vec![Member::new(CsId(1025), ReplicaId(1))] });
    w.run(ms(100));
    let states = w.take().into_iter().filter_map(|x| match x.2 {
        Msg::Data(DataCtl::JoinState { copied: true, done, .. }) => Some(done),
        _ => None,
    });
    states.last().expect("the join completes")
}
/// Whether both servers return the same content for the request `r`.
fn same(w: &mut World, r: ReplicaRequest) -> bool {
    let mine = w.read(1026, r, 0, 10 * R).unwrap();
    mine == w.read(1025, ReplicaRequest { replica: ReplicaId(1), ..r }, 0, 10 * R).unwrap()
}

#[test]
fn a_returning_replica_fetches_only_what_it_missed() {
    let mut w = apart(Rules::ALL);
    // It fetches the allocated blocks of regions 1 and 2, of region 8 (whose record it did not know to be stable) and
    // of region 5 (where it had an unacknowledged record).
    assert_eq!(join(&mut w, under(3, true, 2, 11)), 5);
    assert!(same(&mut w, under(3, true, 2, 11)));
    let c = w.replica(1026);
    assert_eq!((c.joining, c.resync_base), (None, None));
}

#[test]
fn resync_must_cover_the_old_tail_and_untracked_changes() {
    let mut w = apart(Rules::without("tails_are_missed").unwrap());
    join(&mut w, under(3, true, 2, 11));
    assert!(!same(&mut w, under(3, true, 2, 11)), "the unacknowledged record is visible");
    for rules in [Rules::ALL, Rules::without("missed_since_member").unwrap()] {
        // Another replica took its place for a while, so the tracking of missed writes restarted from that point.
        let mut w = apart(rules);
        w.ctl(1025, DataCtl::Stable(under(3, false, 1, 11)));
        send(&mut w, 1025, under(4, true, 1, 11), 12, 7 * R, 77);
        w.take();
        let fetched = join(&mut w, under(4, true, 2, 12));
        let all = rules == Rules::ALL;
        assert_eq!(fetched >= 8, all, "{fetched} blocks");
        assert_eq!(same(&mut w, under(4, true, 2, 12)), all);
    }
}
#[test]
fn a_merge_does_not_hide_what_a_replica_has_missed() {
    let mut w = World::new(&[1025, 1026]);
    [1025, 1026].into_iter().for_each(|cs| send(&mut w, cs, under(1, false, 1, 0), 1, R, 1));
    // 1026 misses the second record and is dropped. Another member knew that it is stable, so a merge covers only the third.
    send(&mut w, 1025, under(1, false, 1, 1), 2, 2 * R, 2);
    let (chunk, epoch, replica, winner) = (CHUNK, ep(2), ReplicaId(1), Member::new(CsId(1025), ReplicaId(1)));
    send(&mut w, 1025, under(1, false, 1, 1), 3, 3 * R, 3);
    w.deliver_from_leader(
        1025,
        MdsToCs::FenceChunk { chunk, epoch, replica, initial: false, against: SessionId::NONE },
    );
    let ranges = vec![wire::RecordRange { seq: Seq(3), offset: 3 * R * 4096, length: 4096 }];
    w.deliver_from_leader(1025, MdsToCs::Converge { chunk, epoch, replica, winner, last: Seq(3), ranges, ops: vec![] });
    w.run(ms(100));
    assert_eq!(w.replica(1025).written, epoch);
    let request = ReplicaRequest { epoch: ep(3), ..under(3, true, 2, 3) };
    join(&mut w, request);
    assert!(same(&mut w, request));
}

#[test]
fn an_aborted_join_resumes_from_the_same_base() {
    let mut w = apart(Rules::ALL);
    let joiner = ReplicaRequest { member: false, ..under(3, true, 2, 11) };
    w.ctl(1026, DataCtl::JoinStart { req: joiner, base: Seq(11) });
    // Only the joining replica receives this record. Then both servers are killed.
    send(&mut w, 1026, joiner, 12, 6 * R, 66);
    for cs in [1026, 1025] {
        w.kill(cs);
        w.start(cs);
    }
    w.run(ms(700));
    w.take();
    assert_eq!(join(&mut w, under(3, true, 3, 11)), 6, "the region of that record is fetched too");
    assert!(same(&mut w, under(3, true, 3, 11)));
}

fn clear(w: &mut World, epoch: u64, last: u64) -> Option<(bool, bool)> {
    let m = MdsToCs::MarkClean {
        chunk: CHUNK,
        epoch: ep(epoch),
        replica: ReplicaId(1),
        against: SessionId::NONE,
        written: ep(1),
        last: Seq(last),
    };
    w.deliver_from_leader(1026, m);
    w.run(ms(700));
    w.take().into_iter().find_map(|x| match x.2 {
        Msg::CsToMds(CsToMds::MarkedClean { ok, report, epoch: e, .. }) if e == ep(epoch) => Some((ok, report.unclean)),
        _ => None,
    })
}

#[test]
fn a_replica_that_lost_nothing_in_a_power_loss_becomes_clean() {
    let mut w = World::new(&[1026]);
    for s in 1..=3 {
        send(&mut w, 1026, under(1, false, 1, s - 1), s, s as u32, s as u8);
    }
    w.ctl(1026, DataCtl::Flush { reqs: vec![under(1, false, 1, 3)], id: 1 });
    w.cut_power(1026);
    w.start(1026);
    w.run(ms(700));
    w.take();
    assert!(w.replica(1026).unclean && !w.replica(1026).corrupt);
    assert_eq!(clear(&mut w, 8, 4), Some((false, true)), "one record is missing");
    assert_eq!(clear(&mut w, 9, 3), Some((true, false)));
    assert_eq!(clear(&mut w, 9, 3), Some((true, false)), "a retry gets the same reply");
    assert_eq!(clear(&mut w, 7, 3), None, "an older epoch is ignored");
    let c = w.replica(1026);
    assert_eq!((c.unclean, c.promised, c.last), (false, ep(9), Seq(3)));
    w.cut_power(1026);
    w.start(1026);
    w.run(ms(700));
    assert!(w.replica(1026).unclean, "another power loss makes it unclean again");
    assert_eq!(w.replica(1026).promised, ep(9), "the promised epoch is durable");
}
