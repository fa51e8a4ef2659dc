//! Tests that chunk servers find and repair corruption: by scrubbing, after a client's report, and by comparing
//! replicas.

use crate::harness::*;
use host::disk::{Directory, DiskDone, DiskError, DiskErrorKind, DiskOp};
use host::node::Input;
use types::*;
use wire::integrity::IntegrityMsg;
use wire::*;

/// Creates three servers whose replicas hold blocks `0..n` in the data area, with block i filled with i + 1.
fn filled(n: u32) -> World {
    let mut w = World::new(&[1, 2, 3]);
    w.members = (1..=3).map(|i| Member::new(CsId(i), ReplicaId(i))).collect();
    for i in 0..n {
        for cs in 1..=3 {
            w.deliver(HOLDER, cs, Msg::Write(write(req(cs, 1, u64::from(i)), u64::from(i) + 1, i, 1, i as u8 + 1)));
        }
    }
    // Make all records stable. A clean shutdown then moves them from the journal to the data area.
    for cs in 1..=3 {
        w.ctl(cs, DataCtl::Stable(req(cs, 1, u64::from(n))));
        w.restart_cleanly(cs);
    }
    w.run(ms(1500));
    w.take();
    w
}
/// Flips a bit in each block of the data area that is filled with `byte`. All but one are stale copies.
pub fn flip(w: &mut World, id: u32, byte: u8) {
    let p = w.procs.get_mut(&CsId(id)).unwrap();
    let mut flipped = 0;
    for name in ["seg-00000", "seg-00001"] {
        let Ok(f) = p.disk.open(name) else { continue };
        let size = p.disk.size(f).unwrap();
        let all = p.disk.read(f, 0, size as usize).unwrap();
        for (at, _) in all.chunks(4096).enumerate().filter(|(_, b)| b.iter().all(|x| *x == byte)) {
            p.disk.flip_bits(name, at as u64 * 4096 + 99, 3);
            flipped += 1;
        }
    }
    assert!(flipped > 0, "no such block");
}
pub fn scrub(w: &mut World) {
    w.scrub_run += 1;
    for _ in 0..200 {
        w.run(ms(100));
        if w.reports.values().filter(|r| r.run == w.scrub_run).count() == 3 {
            return;
        }
    }
    panic!("the scrub did not finish: {:?}", w.reports);
}

#[test]
fn a_scrub_finds_corruption_and_repairs_it_from_other_replicas() {
    let mut w = filled(40);
    scrub(&mut w);
    let clean = w.reports[&CsId(1)];
    assert_eq!(
        (clean.found, clean.lost, clean.rewritten, clean.given_up, clean.differing),
        (0, 0, 0, 0, 0),
        "{clean:?}"
    );
    assert!(clean.checked >= 40 && clean.compared == 1, "{clean:?}");
    for byte in [3, 4, 17, 39] {
        flip(&mut w, 1, byte);
    }
    flip(&mut w, 2, 5);
    scrub(&mut w);
    w.run(ms(6000));
    let (a, b) = (w.reports[&CsId(1)], w.reports[&CsId(2)]);
    assert_eq!((a.found, a.mended, a.lost, a.pending), (4, 4, 0, 0), "{a:?}");
    assert_eq!((b.found, b.mended, b.lost), (1, 1, 0), "{b:?}");
    assert!(w.events.iter().any(|n| n.contains("4 corrupt blocks")), "{:?}", w.events);
    assert_eq!(w.bytes(1, req(1, 1, 40), 0, 40), (1..=40).collect::<Vec<u8>>());
    scrub(&mut w);
    assert_eq!(w.reports[&CsId(1)].found, 4, "nothing new");
}

#[test]
fn corruption_reported_by_a_client_is_checked() {
    let mut w = filled(20);
    flip(&mut w, 3, 9);
    let doubt = |offset, length| Msg::Integrity(IntegrityMsg::SuspectedCorruption { chunk: CHUNK, offset, length });
    w.deliver(HOLDER, 3, doubt(8 * BLOCK, BLOCK));
    w.run(ms(2000));
    assert_eq!((w.reports[&CsId(3)].found, w.reports[&CsId(3)].mended), (1, 1));
    assert_eq!(w.bytes(3, req(3, 1, 20), 8, 1), [9]);
    // Report an intact block, an unallocated block and an invalid range.
    w.deliver(HOLDER, 3, doubt(8 * BLOCK, BLOCK));
    w.deliver(HOLDER, 3, doubt(900 * BLOCK, BLOCK));
    w.deliver(HOLDER, 3, doubt(u32::MAX, u32::MAX));
    w.run(ms(2000));
    assert_eq!(w.reports[&CsId(3)].found, 1);
}

#[test]
fn corruption_found_by_a_peer_read_is_repaired() {
    let mut w = filled(40);
    flip(&mut w, 3, 37);
    let to = ReplicaId(9);
    w.ctl(3, DataCtl::ReplicaRead { req: req(3, 1, 40), to, id: 1, offset: 0, length: 40 * BLOCK });
    w.run(ms(2000));
    assert_eq!((w.reports[&CsId(3)].found, w.reports[&CsId(3)].mended), (1, 1));
    assert_eq!(w.bytes(3, req(3, 1, 40), 36, 1), [37]);
}

#[test]
fn a_block_corrupt_on_all_replicas_is_reported_lost_until_rewritten() {
    let mut w = filled(20);
    for cs in 1..=3 {
        flip(&mut w, cs, 9);
    }
    scrub(&mut w);
    for cs in 1..=3 {
        let r = w.reports[&CsId(cs)];
        assert_eq!((r.found, r.mended, r.lost, r.given_up), (1, 0, 1, 0), "{r:?}");
    }
    w.run(ms(1500));
    assert!(w.events.iter().any(|n| n.starts_with("LOST: 1 block of chunk")), "{:?}", w.events);
    // The returned data fails its checksum: the server does not make up content.
    w.ctl(1, DataCtl::Read { req: req(1, 1, 20), id: 9, offset: 8 * BLOCK, length: BLOCK });
    let read = w.take().into_iter().find_map(|x| if let Msg::Read(m) = x.2 { Some(m) } else { None }).unwrap();
    assert_ne!(checksum::crc32c(&read.payload), read.crcs[0]);
    for cs in 1..=3 {
        w.deliver(HOLDER, cs, Msg::Write(write(req(cs, 1, 20), 21, 8, 1, 77)));
    }
    w.run(ms(120_000));
    for cs in 1..=3 {
        assert_eq!((w.reports[&CsId(cs)].lost, w.reports[&CsId(cs)].overtaken), (0, 1));
        assert_eq!(w.bytes(cs, req(cs, 1, 21), 8, 1), [77]);
    }
}

#[test]
fn a_repair_completes_when_a_member_returns() {
    let mut w = filled(20);
    w.partitioned = vec![CsId(2), CsId(3)];
    flip(&mut w, 1, 9);
    w.scrub_run += 1;
    w.run(ms(20_000));
    let r = w.reports[&CsId(1)];
    assert_eq!((r.found, r.mended, r.lost, r.run), (1, 0, 0, 0), "unreachable members do not prove a loss: {r:?}");
    w.partitioned.clear();
    w.run(ms(70_000));
    let r = w.reports[&CsId(1)];
    assert_eq!((r.mended, r.pending, r.run), (1, 0, w.scrub_run), "{r:?}");
}

#[test]
fn a_diverged_replica_is_abandoned() {
    let mut w = filled(20);
    // Simulate a stale block with a matching stale checksum: server 2 has different content at the same record.
    w.deliver(HOLDER, 1, Msg::Write(write(req(1, 1, 20), 21, 8, 1, 50)));
    w.deliver(HOLDER, 2, Msg::Write(write(req(2, 1, 20), 21, 8, 1, 60)));
    w.deliver(HOLDER, 3, Msg::Write(write(req(3, 1, 20), 21, 8, 1, 50)));
    for cs in 1..=3 {
        w.ctl(cs, DataCtl::Stable(req(cs, 1, 21)));
    }
    let mut odd = w;
    // While its checksums match, only the comparison with the other replicas finds it.
    scrub(&mut odd);
    odd.run(ms(3000));
    let given_up: Vec<u64> = (1..=3).map(|i| odd.reports[&CsId(i)].given_up).collect();
    assert_eq!(given_up, [0, 1, 0], "{:?}", odd.reports);
    assert!(odd.replica(2).unclean && !odd.replica(1).unclean && !odd.replica(3).unclean);
    assert!(odd.events.iter().any(|n| n.contains("the replica is marked corrupt")), "{:?}", odd.events);

    // If the block is also corrupt, no member has content with the expected checksum.
    let mut w = filled(20);
    w.members.truncate(2);
    w.deliver(HOLDER, 1, Msg::Write(write(req(1, 1, 20), 21, 8, 1, 50)));
    w.deliver(HOLDER, 2, Msg::Write(write(req(2, 1, 20), 21, 8, 1, 60)));
    for cs in 1..=2 {
        w.ctl(cs, DataCtl::Stable(req(cs, 1, 21)));
        w.restart_cleanly(cs);
    }
    w.run(ms(1500));
    flip(&mut w, 2, 60);
    w.deliver(
        HOLDER,
        2,
        Msg::Integrity(IntegrityMsg::SuspectedCorruption { chunk: CHUNK, offset: 8 * BLOCK, length: BLOCK }),
    );
    w.run(ms(60_000));
    assert!(w.replica(2).unclean && !w.replica(1).unclean, "{:?}", w.reports);
}

#[test]
fn two_differing_replicas_are_reported_and_neither_is_abandoned() {
    let mut w = filled(4);
    w.members.truncate(2);
    w.deliver(HOLDER, 1, Msg::Write(write(req(1, 1, 4), 5, 2, 1, 50)));
    w.deliver(HOLDER, 2, Msg::Write(write(req(2, 1, 4), 5, 2, 1, 60)));
    for cs in 1..=2 {
        w.ctl(cs, DataCtl::Stable(req(cs, 1, 5)));
    }
    scrub(&mut w);
    scrub(&mut w);
    w.run(ms(2000));
    let reported = w.events.iter().filter(|n| n.contains("no majority agrees")).count();
    assert_eq!((reported, w.reports[&CsId(1)].differing), (1, 2), "{:?}", w.events);
    assert!(!w.replica(1).unclean && !w.replica(2).unclean);
    assert_eq!(w.reports[&CsId(1)].pending, 1, "the scrub must not look successful");
}

#[test]
fn a_tail_does_not_count_as_a_difference() {
    let mut w = filled(4);
    w.deliver(HOLDER, 1, Msg::Write(write(req(1, 1, 4), 5, 2, 1, 50)));
    scrub(&mut w);
    let r = w.reports[&CsId(1)];
    assert_eq!((r.compared, r.differing), (0, 0), "{r:?}");
}

#[test]
fn a_scrub_whose_repairs_have_stalled_ends_with_pending_blocks() {
    let mut w = filled(20);
    w.partitioned = vec![CsId(2), CsId(3)];
    flip(&mut w, 1, 9);
    w.scrub_run += 1;
    w.run(ms(45_000));
    let r = w.reports[&CsId(1)];
    assert_eq!((r.pending, r.lost, r.run), (1, 0, w.scrub_run), "{r:?}");
}

#[test]
fn a_restart_does_not_hide_what_a_running_scrub_has_found() {
    let mut w = filled(8);
    // The rest of the scrub takes long enough to be interrupted.
    for (seq, cs) in (9..200).flat_map(|seq| [(seq, 1), (seq, 2), (seq, 3)]) {
        w.deliver(HOLDER, cs, Msg::Write(write(req(cs, 1, seq - 1), seq, seq as u32 * 32, 1, 100)));
    }
    (1..=3).for_each(|cs| w.restart_cleanly(cs));
    (1..=3).for_each(|cs| flip(&mut w, cs, 2));
    w.scrub_run += 1;
    let has_begun = |w: &World| w.procs[&CsId(1)].log.iter().any(|line| line.contains("checksum mismatch"));
    while !has_begun(&w) {
        w.run(ms(1));
    }
    w.restart_cleanly(1);
    while w.reports[&CsId(1)].run < w.scrub_run {
        w.run(ms(100));
    }
    assert_eq!(w.reports[&CsId(1)].lost, 1);
}

#[test]
fn scrub_progress_survives_a_restart() {
    let mut w = filled(40);
    scrub(&mut w);
    let passes = w.reports[&CsId(1)].passes;
    w.restart_cleanly(1);
    w.run(ms(3000));
    let r = w.reports[&CsId(1)];
    assert_eq!((r.run, r.passes), (1, passes), "the completed scrub is still recorded: {r:?}");
}

#[test]
fn a_failed_flush_stops_one_server_with_its_cause_and_the_others_continue() {
    let mut w = filled(4);
    let durable = |cs: u32, seq: u64| {
        let mut m = write(req(cs, 1, 4), seq, 9, 1, 70);
        m.header.flags |= flags::DURABLE;
        Msg::Write(m)
    };
    w.hold_disks = true;
    w.deliver(HOLDER, 1, durable(1, 5));
    // Everything but the flush succeeds.
    for _ in 0..100 {
        let Some((tag, op)) = w.procs.get_mut(&CsId(1)).unwrap().ops.pop_front() else { break };
        let done = match op {
            DiskOp::Flush { .. } | DiskOp::DurableWrite { .. } => {
                let detail = "flush of `journal`: Input/output error".into();
                DiskDone::Failed(DiskError { kind: DiskErrorKind::Io, detail })
            }
            op => w.procs.get_mut(&CsId(1)).unwrap().disk.run(op),
        };
        w.feed_input(CsId(1), Input::Disk(tag, done));
    }
    w.hold_disks = false;
    w.pump();
    let fatal = w.procs[&CsId(1)].fatal.clone().expect("the server exits");
    assert!(fatal.contains("Input/output error"), "{fatal}");
    assert!(
        w.events.iter().any(|n| n.contains("Input/output error") && n.contains("chunk server 1 is shutting down")),
        "{:?}",
        w.events
    );
    assert!(w.acks().iter().all(|a| a.last < Seq(5)), "a write that is not durable is not acknowledged");
    for cs in 2..=3 {
        w.deliver(HOLDER, cs, durable(cs, 5));
        assert_eq!(w.ack().last, Seq(5));
        assert_eq!(w.bytes(cs, req(cs, 1, 4), 9, 1), [70]);
    }
}

/// Polls an inspection of [`CHUNK`] on server `cs` until it ends.
pub fn inspect(w: &mut World, cs: u32, id: u64) -> integrity::ChunkScrub {
    for _ in 0..100 {
        w.deliver(HOLDER, cs, Msg::Integrity(IntegrityMsg::ScrubChunk { chunk: CHUNK, id }));
        let said = |x: (CsId, NodeId, Msg)| match x.2 {
            Msg::Integrity(IntegrityMsg::ScrubProgress { id: i, progress, .. }) if i == id => Some(progress),
            _ => None,
        };
        let progress = w.take().into_iter().find_map(said).expect("every poll gets a reply");
        if progress.ended {
            return progress;
        }
        w.run(ms(200));
    }
    panic!("the inspection did not finish");
}

#[test]
fn an_inspection_counts_only_its_own_findings_and_repairs() {
    use integrity::ReplicaComparison::{Elsewhere, Same};
    let mut w = filled(40);
    flip(&mut w, 2, 30);
    assert_eq!(inspect(&mut w, 2, 1).found, 1, "the next inspection does not count this finding");
    for byte in [3, 4, 39] {
        flip(&mut w, 1, byte);
    }
    flip(&mut w, 2, 5);
    let inspections: Vec<_> = (1..=3).map(|cs| inspect(&mut w, cs, 7)).collect();
    let counts: Vec<_> = inspections.iter().map(|l| (l.found, l.mended, l.lost, l.pending, l.given_up)).collect();
    assert_eq!(counts, [(3, 3, 0, 0, false), (1, 1, 0, 0, false), (0, 0, 0, 0, false)]);
    assert!(inspections.iter().all(|l| l.checked >= 36), "blocks repaired earlier are in the journal: {inspections:?}");
    assert_eq!(inspections.iter().map(|l| l.compared).collect::<Vec<_>>(), [Same, Elsewhere, Elsewhere]);
    assert_eq!(w.bytes(1, req(1, 1, 40), 0, 40), (1..=40).collect::<Vec<u8>>());
    // Without polls the inspection expires, so the same id starts a new one.
    w.run(ms(60_000));
    assert_eq!(inspect(&mut w, 1, 7).found, 0);
}

#[test]
fn an_inspection_reports_lost_blocks_and_waits_for_unreachable_members() {
    let mut w = filled(20);
    flip(&mut w, 1, 9);
    w.partitioned = vec![CsId(2), CsId(3)];
    w.deliver(HOLDER, 1, Msg::Integrity(IntegrityMsg::ScrubChunk { chunk: CHUNK, id: 1 }));
    for _ in 0..32 {
        w.run(ms(500));
        w.deliver(HOLDER, 1, Msg::Integrity(IntegrityMsg::ScrubChunk { chunk: CHUNK, id: 1 }));
    }
    let open = w.take().into_iter().rev().find_map(|x| match x.2 {
        Msg::Integrity(IntegrityMsg::ScrubProgress { progress, .. }) => Some(progress),
        _ => None,
    });
    let open = open.unwrap();
    assert_eq!((open.found, open.pending, open.lost, open.ended), (1, 1, 0, false));
    assert_eq!(open.compared, integrity::ReplicaComparison::NotNow);
    w.partitioned.clear();
    assert_eq!(inspect(&mut w, 1, 1).mended, 1);
    for cs in 1..=3 {
        flip(&mut w, cs, 10);
    }
    let all: Vec<_> = (1..=3).map(|cs| inspect(&mut w, cs, 2)).map(|l| (l.found, l.mended, l.lost)).collect();
    assert_eq!(all, [(1, 0, 1); 3]);
}

#[test]
fn an_inspection_reports_an_absent_replica_that_may_have_been_written() {
    let mut w = World::new(&[1]);
    assert!(!inspect(&mut w, 1, 1).given_up);
    w.cut_power(1);
    w.absent_mark = CHUNK;
    w.start(1);
    w.run(ms(700));
    let lost = inspect(&mut w, 1, 2);
    assert!(lost.given_up && lost.copy == ReplicaId::NONE, "{lost:?}");
}

#[test]
fn inspections_of_absent_chunks_end_and_excess_ones_are_queued() {
    let mut w = filled(4);
    let mut ask = |chunk, id| {
        w.send(HOLDER, 1, Msg::Integrity(IntegrityMsg::ScrubChunk { chunk, id }));
        w.pump();
        w.take().into_iter().find_map(|x| match x.2 {
            Msg::Integrity(IntegrityMsg::ScrubProgress { progress, .. }) => Some(progress),
            _ => None,
        })
    };
    let absent = ask(ChunkId(999), 1).unwrap();
    // Its initial replica has never been written, so nothing is lost.
    assert!(absent.ended && !absent.given_up && absent.copy == ReplicaId::NONE);
    w.hold_disks = true;
    for id in 0..300 {
        w.send(HOLDER, 1, Msg::Integrity(IntegrityMsg::ScrubChunk { chunk: CHUNK, id }));
    }
    w.pump();
    let queued = |m: &Msg| matches!(m, Msg::Integrity(IntegrityMsg::ScrubProgress { progress, .. }) if progress.queued && !progress.ended);
    assert_eq!(w.take().iter().filter(|x| queued(&x.2)).count(), 300 - 64);
    w.hold_disks = false;
    w.run(ms(15_000));
    assert_eq!(inspect(&mut w, 1, 1000).found, 0);
}

#[test]
fn scrub_finds_an_idle_replica_that_lacks_an_acknowledged_write() {
    let mut w = filled(4);
    for cs in 1..=2 {
        w.deliver(HOLDER, cs, Msg::Write(write(req(cs, 1, 4), 5, 2, 1, 50)));
        w.ctl(cs, DataCtl::Stable(req(cs, 1, 5)));
    }
    scrub(&mut w);
    let r = w.reports[&CsId(1)];
    assert_eq!(r.differing, 1, "{r:?}");
}
