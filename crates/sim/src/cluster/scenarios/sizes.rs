//! Scenarios at the limits of merges and queues.

use super::super::{Shape, Sizes};
use super::cast::{Cast, cast, cast_as, must, same};
use crate::actor::{AppAnswer, AppOp, ByteOp, SlotId};
use crate::kept::Script;
use crate::world::{MS, S, Verdict};
use std::cell::Cell;
use std::rc::Rc;
use wire::{DataCtl, Msg, ToMds};

/// Blocks in 16 MiB, the most that a writer has outstanding in one chunk.
const FULL_TAIL: u32 = 4096;
/// A file whose blocks the checkers do not interpret.
const BYTES: u32 = 5;

/// Returns the name, description and script of every scenario in this file.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        (
            "tails-of-killed-writers",
            "two writers die with 16 MiB in flight that one replica lacks: the file stays readable on all replicas",
            tails_of_killed_writers as Script,
        ),
        (
            "tails-beyond-one-merge",
            "two replicas have different unacknowledged tails of 16 MiB: the loser is re-replicated",
            tails_beyond_one_merge as Script,
        ),
        (
            "merge-onto-a-full-disk",
            "a replica has no space for a dead writer's last record: the others roll it back",
            merge_onto_a_full_disk as Script,
        ),
        (
            "many-partial-writes",
            "eight bytes are written into each of 2,000 blocks at once: the writer keeps within the replicas' limits",
            many_partial_writes as Script,
        ),
        (
            "deep-queues",
            "a client submits 48 MiB of writes, then of reads: it sends them in turn",
            deep_queues as Script,
        ),
        (
            "behind-a-backlog",
            "one client's write waits behind another's for a slow but working disk: no replica is reported",
            behind_a_backlog as Script,
        ),
    ]
}

fn large(mutant: Option<&str>) -> Result<Cast, String> {
    cast_as(Shape { sizes: Sizes::LARGE, ..Shape::default() }, mutant)
}
fn begin_blocks(c: &mut Cast, client: SlotId, block: u32, count: u32) -> Result<usize, String> {
    let values = (0..count).map(|_| c.stage.value()).collect();
    c.stage.begin(client, AppOp::Write { file: 0, block, values, buffered: false })
}
/// `writer` sends a full tail from `block` on to all members except `lacks`, and dies.
fn die_writing(c: &mut Cast, writer: SlotId, block: u32, lacks: &[SlotId]) -> Result<(), String> {
    let rule = c.lose_writes(writer, lacks);
    let sent = c.stage.rule_count(move |m| m.from == writer && matches!(m.msg, Msg::Write(_)));
    begin_blocks(c, writer, block, FULL_TAIL)?;
    c.stage.run_until("the records to be sent", 20 * S, |_| sent.get() >= 16)?;
    c.stage.run_for(100 * MS);
    c.kill(&[writer]);
    c.stage.world.remove_rule(rule);
    Ok(())
}
/// Counts the complaints of clients about replicas.
fn complaints(c: &mut Cast) -> Rc<Cell<u32>> {
    c.stage.rule_count(|m| matches!(m.msg, Msg::ToMds(ToMds::ViewChange { .. } | ToMds::Unsettled { .. })))
}

fn tails_of_killed_writers(mutant: Option<&str>) -> Result<(), String> {
    let mut c = large(mutant)?;
    let (a, b) = (c.clients[0], c.clients[1]);
    let value = c.settled_write(a, 0)?;
    let members = c.three()?;
    let behind = members[2];
    // This replica takes part in each merge, but never learns that its tail has become stable.
    let rule = c.stage.rule(move |m| match m.msg {
        Msg::Data(DataCtl::Stable(_)) if m.to == behind => Verdict::Drop,
        _ => Verdict::Pass,
    });
    die_writing(&mut c, a, FULL_TAIL, &[behind])?;
    die_writing(&mut c, b, 2 * FULL_TAIL, &[behind])?;
    c.stage.world.remove_rule(rule);
    c.start(&[a, b]);
    c.stage.run_for(S);
    same("after both takeovers", c.stage.read(a, 0, 0)?, value)?;
    must(c.three()? == members, "a replica was dropped instead of merged")?;
    c.stage.finish()
}

fn tails_beyond_one_merge(mutant: Option<&str>) -> Result<(), String> {
    let mut c = large(mutant)?;
    let (a, b) = (c.clients[0], c.clients[1]);
    let value = c.settled_write(a, 0)?;
    let [first, second, third] = c.three()?;
    die_writing(&mut c, a, FULL_TAIL, &[first, second])?;
    // The only replica with that tail misses the takeover, and stays a member because no other one has a tail.
    c.kill(&[third]);
    let keep = c.stage.rule(|m| match m.msg {
        Msg::ToMds(ToMds::ViewChange { .. }) => Verdict::Drop,
        _ => Verdict::Pass,
    });
    die_writing(&mut c, b, 2 * FULL_TAIL, &[second, third])?;
    c.stage.world.remove_rule(keep);
    must(c.members()?.contains(&third), "the replica with the older tail has left too early")?;
    c.start(&[third, a, b]);
    c.stage.run_for(2 * S);
    same("after the takeover", c.stage.read(a, 0, 0)?, value)?;
    c.stage.finish()
}

fn merge_onto_a_full_disk(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (a, b) = (c.clients[0], c.clients[1]);
    let value = c.settled_write(a, 0)?;
    let [_, second, third] = c.three()?;
    c.lose_writes(a, &[second, third]);
    begin_blocks(&mut c, a, 32, 16)?;
    c.stage.run_for(50 * MS);
    c.kill(&[a]);
    for slot in c.cs.clone() {
        c.stage.world.slot_mut(slot).disk.full_until = u64::MAX;
    }
    same("while the disks are full", c.stage.read(b, 0, 0)?, value)?;
    c.stage.finish()
}

fn many_partial_writes(mutant: Option<&str>) -> Result<(), String> {
    const BLOCKS: u32 = 2000;
    let mut c = large(mutant)?;
    let a = c.clients[0];
    let fill = ByteOp::Write { at: Some(0), data: vec![b'x'; BLOCKS as usize * 4096], buffered: false };
    c.stage.bytes(a, BYTES, fill)?;
    let complaints = complaints(&mut c);
    let excess = c.stage.rule_count(|m| matches!(m.msg, Msg::Write(w) if w.header.seq.0 - w.header.stable.0 > 256));
    for block in 0..u64::from(BLOCKS) {
        c.stage.bytes(
            a,
            BYTES,
            ByteOp::Write { at: Some(block * 4096 + 1024), data: vec![b'y'; 8], buffered: true },
        )?;
    }
    c.stage.flush(a, BYTES)?;
    must(excess.get() == 0, format!("{} records went beyond the tail that a replica accepts", excess.get()))?;
    must(complaints.get() == 0, "a healthy replica was reported")?;
    let AppAnswer::Bytes(data) = c.stage.bytes(a, BYTES, ByteOp::Read { at: 0, length: BLOCKS * 4096 })? else {
        return Err("the read returned no data".into());
    };
    let expected = |i: usize| if (1024..1032).contains(&(i % 4096)) { b'y' } else { b'x' };
    must(
        data.len() == BLOCKS as usize * 4096 && data.iter().enumerate().all(|(i, b)| *b == expected(i)),
        "wrong data",
    )?;
    c.stage.finish()
}

fn deep_queues(mutant: Option<&str>) -> Result<(), String> {
    const CHUNKS: u64 = 4;
    const LENGTH: u32 = 12 << 20;
    let mut c = cast_as(Shape { sizes: Sizes::LARGE, norm: 1, min: 1, ..Shape::default() }, mutant)?;
    let a = c.clients[0];
    let offsets = (0..CHUNKS).map(|chunk| chunk << Sizes::LARGE.chunk_log2);
    for at in offsets.clone() {
        c.stage.bytes(a, BYTES, ByteOp::Write { at: Some(at), data: vec![1; 4096], buffered: false })?;
    }
    let write = |at| ByteOp::Write { at: Some(at), data: vec![2; LENGTH as usize], buffered: false };
    let read = |at| ByteOp::Read { at, length: LENGTH };
    for ops in [offsets.clone().map(write).collect::<Vec<_>>(), offsets.map(read).collect()] {
        let hold = c.hold(move |from, _, m| from == a && matches!(m, Msg::Write(_) | Msg::Data(DataCtl::Read { .. })));
        let begun: Result<Vec<usize>, _> =
            ops.into_iter().map(|op| c.stage.begin(a, AppOp::Bytes { file: BYTES, op })).collect();
        c.stage.run_for(40 * MS);
        c.stage.world.remove_rule(hold);
        let sent = c.stage.world.release(true, |_, _, _| true);
        must((16..=32).contains(&sent), format!("{sent} requests of 1 MiB were outstanding"))?;
        for op in begun? {
            must(!matches!(c.stage.wait(op)?, AppAnswer::Failed(_)), "an operation failed")?;
        }
    }
    c.stage.finish()
}

fn behind_a_backlog(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let (a, b) = (c.clients[0], c.clients[1]);
    c.settled_write(b, 0)?;
    let complaints = complaints(&mut c);
    for slot in c.cs.clone() {
        c.stage.world.slow_disk(slot, 60, 60 * S);
    }
    // Partial units go through the journal, which fills up.
    let write = |unit: u64| ByteOp::Write { at: Some(unit << 16), data: vec![1; 60 << 10], buffered: false };
    let mut ops = Vec::new();
    for unit in 0..200 {
        ops.push(c.stage.begin(a, AppOp::Bytes { file: BYTES, op: write(unit) })?);
    }
    c.stage.run_for(500 * MS);
    let begun = c.stage.world.now();
    c.stage.write(b, 0, 1)?;
    let waited = (c.stage.world.now() - begun) / MS;
    must(waited > 1000, format!("the write waited only {waited} ms, so the servers were not overloaded"))?;
    for op in ops {
        must(c.stage.wait(op)? == AppAnswer::Done, "a write failed")?;
    }
    must(complaints.get() == 0, format!("overloaded replicas were reported {} times", complaints.get()))?;
    c.stage.finish()
}
