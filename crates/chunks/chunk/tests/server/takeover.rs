//! Tests chunk servers as the metadata leader sees them: fences, read leases, merges, replacements, joins and deletion.
use crate::harness::*;
use types::*;
use wire::*;

fn fence(epoch: u64, replica: u32, initial: bool) -> MdsToCs {
    MdsToCs::FenceChunk { chunk: CHUNK, epoch: ep(epoch), replica: ReplicaId(replica), initial, against: S1 }
}
fn member(cs: u32, replica: u32) -> Member {
    Member::new(CsId(cs), ReplicaId(replica))
}
/// Writes records 1..=n to server `to`. Record s fills block s with the byte s, and announces at most `stable`.
fn fill(w: &mut World, to: u32, n: u64, stable: u64) {
    for s in 1..=n {
        let m = write(req(1, 1, stable.min(s - 1)), s, s as u32, 1, s as u8);
        w.deliver(HOLDER, to, Msg::Write(m));
    }
    w.take();
}

#[test]
fn a_fence_waits_for_earlier_read_leases() {
    let mut w = World::new(&[1025]);
    fill(&mut w, 1025, 3, 1);
    w.run(ms(100));
    w.deliver_from_leader(1025, fence(9, 1, true));
    assert!(w.fenced().is_none(), "the last reply granted a read lease of 0.56 s");
    assert_eq!(w.read(1025, req(1, 1, 1), 0, 1), Err(Refusal::Fenced), "older epochs are refused at once");
    // Read leases of other sessions, and those that carry the fence, do not extend the wait.
    let other = ReplicaRequest { session: S2, chunk: ChunkId(50), ..req(1, 1, 0) };
    let same = ReplicaRequest { chunk: ChunkId(51), ..req(1, 1, 0) };
    w.run(ms(300));
    w.ctl(1025, DataCtl::ReadLease(other));
    assert_eq!(w.ack().read_lease, Some(LeaseEpoch::NONE));
    w.ctl(1025, DataCtl::ReadLease(same));
    assert_eq!(w.ack().read_lease, Some(ep(9)), "the read lease carries the fence");
    w.run(ms(155));
    assert!(w.fenced().is_none());
    w.run(ms(10));
    let r = w.fenced().unwrap();
    assert_eq!((r.last, r.stable, r.tail.len(), r.promised, r.unclean), (Seq(3), Seq(1), 2, ep(9), false));
    // A repeated fence gets an immediate reply.
    w.deliver_from_leader(1025, fence(9, 1, true));
    assert!(w.fenced().is_some());
    // A fence with a lower epoch gets no reply.
    w.deliver_from_leader(1025, fence(8, 1, true));
    w.run(ms(1000));
    assert!(w.fenced().is_none());
}

#[test]
fn a_restarted_server_waits_before_replying_to_fences() {
    let mut w = World::new(&[1025]);
    fill(&mut w, 1025, 1, 0);
    w.run(ms(2000));
    w.kill(1025);
    w.start(1025);
    w.run(ms(20));
    w.deliver_from_leader(1025, fence(9, 1, true));
    w.run(ms(500));
    assert!(w.fenced().is_none(), "the previous incarnation may have just granted a read lease");
    w.run(ms(60));
    assert!(w.fenced().is_some());

    let rules = replica::rules::Rules::without("restart_waits").unwrap();
    let mut w = World::with(&[1025], rules, None);
    fill(&mut w, 1025, 1, 0);
    w.run(ms(2000));
    w.kill(1025);
    w.start(1025);
    w.run(ms(20));
    w.deliver_from_leader(1025, fence(9, 1, true));
    assert!(w.fenced().is_some(), "without the rule it replies at once");
}

#[test]
fn a_fence_waits_for_writes_in_flight() {
    let mut w = World::new(&[1025]);
    w.hold_disks = true;
    let mut m = write(req(1, 1, 0), 1, 0, 1, 1);
    m.header.flags |= flags::DURABLE;
    w.deliver(HOLDER, 1025, Msg::Write(m));
    w.deliver_from_leader(1025, fence(9, 1, true));
    w.run(ms(1500));
    assert!(w.fenced().is_none());
    let now = w.now;
    assert!(host::node::Node::deadline(w.node(1025)) > now, "it does not spin while it waits");
    w.hold_disks = false;
    w.run(ms(1));
    assert_eq!(w.fenced().unwrap().last, Seq(1));
}

#[test]
fn absent_replicas_are_empty_or_lost() {
    let mut w = World::new(&[1025]);
    w.deliver_from_leader(1025, fence(3, 2, true));
    let r = w.fenced().unwrap();
    assert_eq!((r.replica, r.unclean, r.last, r.promised), (ReplicaId(2), false, Seq(0), ep(3)));
    // The epoch is stored, so an older holder cannot write to the replica.
    w.deliver(HOLDER, 1025, Msg::Write(write(req(2, 1, 0), 1, 0, 1, 1)));
    assert_eq!(w.ack().refusal, Some(Refusal::Fenced));
    // An absent replica that is not an initial one must have been lost.
    let lost = MdsToCs::FenceChunk {
        chunk: ChunkId(60),
        epoch: ep(3),
        replica: ReplicaId(9),
        initial: false,
        against: SessionId::NONE,
    };
    w.deliver_from_leader(1025, lost);
    let r = w.fenced().unwrap();
    assert_eq!((r.replica, r.unclean, r.chunk), (ReplicaId(9), true, ChunkId(60)));
}

#[test]
fn a_session_fence_blocks_and_reports() {
    let mut w = World::new(&[1025]);
    fill(&mut w, 1025, 2, 2);
    let plain = ReplicaRequest { chunk: ChunkId(11), session: S2, ..req(1, 1, 0) };
    w.deliver(OTHER, 1025, Msg::Write(write(plain, 1, 0, 1, 1)));
    w.deliver(OTHER, 1025, Msg::Data(DataCtl::Stable(ReplicaRequest { stable: Seq(1), ..plain })));
    w.take();
    w.run(ms(100));
    w.deliver_from_leader(1025, MdsToCs::FenceSession { session: S1, epoch: ep(5), dead: false });
    assert_eq!(w.read(1025, req(1, 7, 2), 0, 1), Err(Refusal::Fenced), "a blocked session is refused under any epoch");
    w.run(ms(440));
    assert!(w.take().is_empty());
    w.run(ms(30));
    let reports = w.take().into_iter().find_map(|x| match x.2 {
        Msg::CsToMds(CsToMds::SessionFenced { session: S1, reports, .. }) => Some(reports),
        _ => None,
    });
    let reports = reports.unwrap();
    assert_eq!(reports.len(), 1, "the other session's chunk need not be reported: {reports:?}");
    assert_eq!((reports[0].chunk, reports[0].session, reports[0].file_end), (CHUNK, S1, 3 * 4096));
    w.kill(1025);
    w.start(1025);
    w.run(ms(700));
    assert_eq!(w.read(1025, req(1, 7, 2), 0, 1), Err(Refusal::Fenced), "the block is durable");
}

#[test]
fn a_session_fence_can_report_in_parts() {
    let mut w = World::new(&[1025]);
    for chunk in 11..16 {
        w.deliver(
            HOLDER,
            1025,
            Msg::Write(write(ReplicaRequest { chunk: ChunkId(chunk), ..req(1, 1, 0) }, 1, 0, 1, 1)),
        );
    }
    let parts = [0, 12, 14].map(|after| {
        let (session, epoch, after) = (S1, ep(5), ChunkId(after));
        w.deliver_from_leader(1025, MdsToCs::FenceSessionInParts { session, epoch, dead: true, after, limit: 2 });
        w.run(ms(30));
        let part = w.take().into_iter().find_map(|x| match x.2 {
            Msg::CsToMds(CsToMds::SessionFencedPart { reports, .. }) => Some((reports, false)),
            Msg::CsToMds(CsToMds::SessionFenced { reports, .. }) => Some((reports, true)),
            _ => None,
        });
        part.map(|(reports, is_last)| (Vec::from_iter(reports.iter().map(|report| report.chunk.0)), is_last)).unwrap()
    });
    assert_eq!(parts, [(vec![11, 12], false), (vec![13, 14], false), (vec![15], true)]);
}

#[test]
fn read_leases_of_dead_processes_are_not_waited_for() {
    let mut w = World::new(&[1025]);
    fill(&mut w, 1025, 2, 2);
    w.read(1025, req(1, 2, 2), 0, 1).unwrap();
    w.take();
    for dead in [false, true] {
        w.deliver_from_leader(1025, MdsToCs::FenceSession { session: S1, epoch: ep(5), dead });
        w.run(ms(30));
        let answered = w.take().iter().any(|x| matches!(x.2, Msg::CsToMds(CsToMds::SessionFenced { session: S1, .. })));
        assert_eq!(answered, dead, "this also applies to a fence that is already waiting");
    }
}

#[test]
fn a_merge_takes_the_winners_content_in_one_step() {
    let mut w = World::new(&[1025, 1026]);
    fill(&mut w, 1025, 6, 2);
    fill(&mut w, 1026, 4, 2);
    // The losing replica ends at record 4.
    for cs in [1025, 1026] {
        w.deliver_from_leader(cs, fence(9, 1, true));
    }
    w.run(ms(700));
    w.take();
    let ranges: Vec<RecordRange> =
        (3..=6).map(|s| RecordRange { seq: Seq(s), offset: s as u32 * 4096, length: 4096 }).collect();
    let converge = MdsToCs::Converge {
        chunk: CHUNK,
        epoch: ep(9),
        replica: ReplicaId(1),
        winner: member(1025, 1),
        last: Seq(6),
        ranges: ranges.clone(),
        ops: vec![],
    };
    for cs in [1025, 1026] {
        w.deliver_from_leader(cs, converge.clone());
        w.run(ms(20));
        assert_eq!(w.converged(), Some(true));
        let c = w.replica(cs);
        assert_eq!((c.last, c.written, c.stable), (Seq(6), ep(9), Seq(2)));
        assert!(c.tail.iter().all(|r| r.seq == Seq(6)) && !c.tail.is_empty(), "the merged ranges stay in the tail");
    }
    w.deliver_from_leader(1026, converge.clone());
    assert_eq!(w.converged(), Some(true), "a repeated merge succeeds without changes");
    w.cut_power(1026);
    w.start(1026);
    let c = w.replica(1026);
    assert_eq!((c.last, c.written), (Seq(6), ep(9)), "the merge was durable before the reply");
    let next = ReplicaRequest { session: S2, ..req(1, 20, 6) };
    assert_eq!(w.bytes(1025, next, 1, 6), [1, 2, 3, 4, 5, 6]);
    // A merge addressed to another replica id fails.
    let foreign = MdsToCs::Converge {
        chunk: CHUNK,
        epoch: ep(9),
        replica: ReplicaId(7),
        winner: member(1025, 1),
        last: Seq(6),
        ranges,
        ops: vec![],
    };
    w.take();
    w.deliver_from_leader(1025, foreign);
    assert_eq!(w.converged(), Some(false));
}

#[test]
fn a_merge_without_its_winner_fails_in_time() {
    let mut w = World::new(&[1025, 1026]);
    fill(&mut w, 1025, 3, 1);
    fill(&mut w, 1026, 2, 1);
    w.deliver_from_leader(1026, fence(9, 1, true));
    w.run(ms(700));
    w.take();
    w.partitioned = vec![CsId(1025)];
    let ranges = vec![RecordRange { seq: Seq(3), offset: 2 * 4096, length: 2 * 4096 }];
    let m = MdsToCs::Converge {
        chunk: CHUNK,
        epoch: ep(9),
        replica: ReplicaId(1),
        winner: member(1025, 1),
        last: Seq(3),
        ranges,
        ops: vec![],
    };
    w.deliver_from_leader(1026, m);
    w.run(ms(1900));
    assert_eq!(w.converged(), None);
    w.run(ms(200));
    assert_eq!(w.converged(), Some(false));
    assert_eq!(w.replica(1026).last, Seq(2), "no part of the merge was applied");
}

#[test]
fn a_join_copies_all_and_becomes_a_member() {
    let mut w = World::new(&[1025, 1026]);
    fill(&mut w, 1025, 5, 5);
    // 3 MiB more, so that there are several pieces.
    for i in 0..48u64 {
        let m = write(req(1, 1, 5 + i), 6 + i, 16 + 16 * i as u32, 16, 100 + i as u8);
        w.deliver(HOLDER, 1025, Msg::Write(m));
        w.run(ms(2));
    }
    w.take();
    let base = 53;
    let joiner = |stable| ReplicaRequest { member: false, ..req(4, 1, stable) };
    w.ctl(1026, DataCtl::JoinStart { req: joiner(base), base: Seq(base) });
    let (ans, copied) = w.join_state().unwrap();
    assert_eq!((ans.last, copied, ans.refusal), (Seq(base), false, None));
    // A joining replica serves no reads.
    assert_eq!(w.read(1026, joiner(base), 0, 1), Err(Refusal::Joining));
    // The joining replica accepts records before the resync has reached their blocks.
    w.deliver(HOLDER, 1026, Msg::Write(write(joiner(base), base + 1, 2, 1, 222)));
    assert_eq!(w.ack().last, Seq(base + 1));
    let early = ReplicaRequest { epoch: ep(2), ..joiner(base) };
    w.deliver(HOLDER, 1026, Msg::Write(write(early, base + 2, 2, 1, 9)));
    assert_eq!(w.ack().refusal, Some(Refusal::Joining), "only the join's epoch is accepted");
    let sources = vec![member(1030, 9), member(1025, 1)];
    w.ctl(1026, DataCtl::Pull { req: joiner(base), sources });
    w.run(ms(2100));
    let (ans, copied) = w.join_state().unwrap();
    assert!(copied, "the second source is used after the first times out");
    assert_eq!(ans.last, Seq(base + 1));
    // A request that addresses it as a member completes the join.
    let m = req(4, 1, base);
    let got = w.bytes(1026, m, 0, 6);
    assert_eq!(got, [0, 1, 222, 3, 4, 5], "the record is newer than the copied block");
    let far = w.bytes(1026, m, 16, 48 * 16);
    assert!(far.chunks(16).enumerate().all(|(i, b)| b.iter().all(|x| *x == 100 + i as u8)));
    assert!(w.replica(1026).joining.is_none());
    w.ctl(1026, DataCtl::Flush { reqs: vec![req(4, 1, base)], id: 1 });
    let flushed = w.take().into_iter().find_map(|x| match x.2 {
        Msg::Data(DataCtl::FlushAck { answers, .. }) => Some(answers[0].flushed),
        _ => None,
    });
    assert_eq!(flushed, Some(Seq(base + 1)));
}

#[test]
fn copied_blocks_never_overwrite_records_of_the_join() {
    for (rules, kept) in
        [(replica::rules::Rules::ALL, true), (replica::rules::Rules::without("resync_only_missing").unwrap(), false)]
    {
        let mut w = World::with(&[1025, 1026], rules, None);
        fill(&mut w, 1025, 3, 3);
        let joiner = ReplicaRequest { member: false, ..req(4, 1, 3) };
        w.ctl(1026, DataCtl::JoinStart { req: joiner, base: Seq(3) });
        w.deliver(HOLDER, 1026, Msg::Write(write(joiner, 4, 2, 1, 222)));
        w.ctl(1026, DataCtl::Pull { req: joiner, sources: vec![member(1025, 1)] });
        w.run(ms(50));
        let got = w.bytes(1026, req(4, 1, 3), 1, 3);
        assert_eq!(got[1] == 222, kept);
    }
}

#[test]
fn a_partial_replica_is_invalid_after_a_restart_and_ids_never_decrease() {
    let mut w = World::new(&[1025, 1026]);
    fill(&mut w, 1025, 3, 3);
    let joiner = ReplicaRequest { member: false, ..req(4, 1, 3) };
    w.ctl(1026, DataCtl::JoinStart { req: joiner, base: Seq(3) });
    assert!(w.join_state().unwrap().0.refusal.is_none());
    w.kill(1026);
    w.start(1026);
    w.run(ms(700));
    w.take();
    for c in [
        DataCtl::JoinStart { req: joiner, base: Seq(3) },
        DataCtl::Pull { req: joiner, sources: vec![member(1025, 1)] },
        DataCtl::JoinStart { req: ReplicaRequest { replica: ReplicaId(3), ..joiner }, base: Seq(3) },
    ] {
        w.ctl(1026, c);
        assert_eq!(w.join_state().unwrap().0.refusal, Some(Refusal::NoReplica));
    }
    w.deliver(HOLDER, 1026, Msg::Write(write(joiner, 4, 0, 1, 1)));
    assert_eq!(w.ack().refusal, Some(Refusal::NoReplica));
    let again = ReplicaRequest { replica: ReplicaId(5), ..joiner };
    w.ctl(1026, DataCtl::JoinStart { req: again, base: Seq(3) });
    w.ctl(1026, DataCtl::Pull { req: again, sources: vec![member(1025, 1)] });
    w.run(ms(100));
    assert!(w.join_state().unwrap().1);
    assert_eq!(w.bytes(1026, req(5, 1, 3), 1, 3), [1, 2, 3]);
}

#[test]
fn a_replacement_takes_content_and_state() {
    let mut w = World::new(&[1025, 1026]);
    fill(&mut w, 1025, 5, 3);
    fill(&mut w, 1026, 5, 5);
    let blocks = write(req(1, 1, 5), 6, 40, 2, 99);
    w.deliver(HOLDER, 1026, Msg::Write(blocks));
    w.deliver_from_leader(1025, fence(9, 1, true));
    w.run(ms(700));
    w.take();
    let replace = |supersedes, replica, source| MdsToCs::Replace {
        chunk: CHUNK,
        epoch: ep(9),
        replica: ReplicaId(replica),
        supersedes: ReplicaId(supersedes),
        source,
    };
    w.deliver_from_leader(1026, replace(0, 8, member(1025, 1)));
    assert_eq!(w.replaced().map(|r| r.0), Some(false), "only the superseded replica may be destroyed");
    w.deliver_from_leader(1026, replace(1, 8, member(1025, 1)));
    w.run(ms(100));
    let (ok, r) = w.replaced().unwrap();
    assert!(ok);
    assert_eq!(
        (r.replica, r.last, r.stable, r.written, r.tail.len(), r.joining),
        (ReplicaId(8), Seq(5), Seq(3), ep(1), 2, false)
    );
    w.deliver_from_leader(1026, replace(1, 8, member(1025, 1)));
    assert_eq!(w.replaced().map(|r| r.0), Some(true), "a repeated replacement succeeds");
    let next = ReplicaRequest { session: S2, ..req(8, 12, 5) };
    assert_eq!(w.bytes(1026, next, 1, 5), [1, 2, 3, 4, 5]);
    assert_eq!(w.bytes(1026, next, 40, 2), [0, 0], "no data of the old replica is visible");
    w.cut_power(1026);
    w.start(1026);
    let c = w.replica(1026);
    assert_eq!((c.replica, c.last, c.joining), (ReplicaId(8), Seq(5), None));
}

#[test]
fn an_unclean_replica_can_be_promoted() {
    let mut w = World::new(&[1025]);
    fill(&mut w, 1025, 3, 3);
    w.ctl(1025, DataCtl::Flush { reqs: vec![req(1, 1, 3)], id: 1 });
    w.cut_power(1025);
    w.start(1025);
    w.run(ms(700));
    w.take();
    w.deliver_from_leader(1025, fence(9, 1, true));
    assert!(w.fenced().unwrap().unclean, "an unclean replica replies at once");
    let m = MdsToCs::Replace {
        chunk: CHUNK,
        epoch: ep(9),
        replica: ReplicaId(2),
        supersedes: ReplicaId(1),
        source: member(1025, 1),
    };
    w.deliver_from_leader(1025, m);
    w.run(ms(20));
    let (ok, r) = w.replaced().unwrap();
    assert_eq!((ok, r.unclean, r.replica, r.last), (true, false, ReplicaId(2), Seq(3)));
    let next = ReplicaRequest { session: S2, ..req(2, 12, 3) };
    assert_eq!(w.bytes(1025, next, 1, 3), [1, 2, 3]);
}

#[test]
fn delete_removes_exactly_the_given_replica() {
    let mut w = World::new(&[1025]);
    fill(&mut w, 1025, 1, 0);
    w.deliver_from_leader(
        1025,
        MdsToCs::Delete { chunk: CHUNK, replica: ReplicaId(5), term: types::Term(9), trash: false },
    );
    assert!(w.node(1025).replica(CHUNK).is_some());
    w.take();
    w.deliver_from_leader(
        1025,
        MdsToCs::Delete { chunk: CHUNK, replica: ReplicaId(1), term: types::Term(9), trash: false },
    );
    w.run(ms(10));
    assert!(w.node(1025).replica(CHUNK).is_none());
    let deleted = |x: &(CsId, NodeId, Msg)| matches!(x.2, Msg::CsToMds(CsToMds::Deleted { replica: ReplicaId(1), .. }));
    assert_eq!(w.take().iter().filter(|x| deleted(x)).count(), 1);
    w.kill(1025);
    w.start(1025);
    assert!(w.node(1025).replica(CHUNK).is_none());
}

#[test]
fn a_new_holder_queries_the_replica_position() {
    let mut w = World::new(&[1025]);
    fill(&mut w, 1025, 4, 2);
    let next = ReplicaRequest { session: S2, ..req(1, 6, 0) };
    w.ctl(1025, DataCtl::ChunkState(next));
    let state = w.take().into_iter().find_map(|x| match x.2 {
        Msg::Data(DataCtl::State { ans, report }) => Some((ans, report.unwrap())),
        _ => None,
    });
    let (ans, r) = state.unwrap();
    assert_eq!((r.last, r.written, r.tail.len(), ans.read_lease), (Seq(4), ep(1), 2, None));
    // A `stable` that differs from the replica's last record is refused.
    let wrong = ReplicaRequest { stable: Seq(3), ..next };
    assert_eq!(w.read(1025, wrong, 1, 1), Err(Refusal::Diverged));
    assert_eq!(w.bytes(1025, ReplicaRequest { stable: Seq(4), ..next }, 1, 1), [1]);
    // An initial replica that was never written is created with the epoch stored.
    let empty = ReplicaRequest { chunk: ChunkId(70), ..next };
    w.take();
    w.ctl(1025, DataCtl::ChunkState(empty));
    assert_eq!(w.take().len(), 1);
    w.deliver(HOLDER, 1025, Msg::Write(write(ReplicaRequest { epoch: ep(5), ..empty }, 1, 0, 1, 1)));
    assert_eq!(w.ack().refusal, Some(Refusal::Fenced));
}
