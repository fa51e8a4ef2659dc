//! Scenarios at the limits of merges and queues.

use super::super::{ClusterConfig, Sizes};
use super::fixture::{Fixture, ensure, expect_value, setup, setup_with};
use crate::actor::{AppOp, AppResult, ByteOp, SlotId};
use crate::catalog::Script;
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
            "misaligned-stream",
            "writes that share blocks with their neighbours are in flight together, and take effect in order",
            misaligned_stream as Script,
        ),
        (
            "interrupted-misaligned-stream",
            "such writes meet a lost lease, full disks or a dead replica: each that succeeds is stored, and nothing else changes",
            interrupted_misaligned_stream as Script,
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

fn large(mutant: Option<&str>) -> Result<Fixture, String> {
    setup_with(ClusterConfig { sizes: Sizes::LARGE, ..ClusterConfig::default() }, mutant)
}
fn begin_blocks(c: &mut Fixture, client: SlotId, block: u32, count: u32) -> Result<usize, String> {
    let values = (0..count).map(|_| c.driver.value()).collect();
    c.driver.begin(client, AppOp::Write { file: 0, block, values, buffered: false })
}
/// `writer` sends a full tail from `block` on to all members except `lacks`, and dies.
fn die_writing(c: &mut Fixture, writer: SlotId, block: u32, lacks: &[SlotId]) -> Result<(), String> {
    let rule = c.lose_writes(writer, lacks);
    let sent = c.driver.rule_count(move |m| m.from == writer && matches!(m.msg, Msg::Write(_)));
    begin_blocks(c, writer, block, FULL_TAIL)?;
    c.driver.run_until("the records to be sent", 20 * S, |_| sent.get() >= 16)?;
    c.driver.run_for(100 * MS);
    c.kill(&[writer]);
    c.driver.world.remove_rule(rule);
    Ok(())
}
/// Counts the complaints of clients about replicas.
fn complaints(c: &mut Fixture) -> Rc<Cell<u32>> {
    c.driver.rule_count(|m| matches!(m.msg, Msg::ToMds(ToMds::ViewChange { .. } | ToMds::Unsettled { .. })))
}

fn tails_of_killed_writers(mutant: Option<&str>) -> Result<(), String> {
    let mut c = large(mutant)?;
    let (a, b) = (c.clients[0], c.clients[1]);
    let value = c.settled_write(a, 0)?;
    let members = c.three_members()?;
    let behind = members[2];
    // This replica takes part in each merge, but never learns that its tail has become stable.
    let rule = c.driver.rule(move |m| match m.msg {
        Msg::Data(DataCtl::Stable(_)) if m.to == behind => Verdict::Drop,
        _ => Verdict::Pass,
    });
    die_writing(&mut c, a, FULL_TAIL, &[behind])?;
    die_writing(&mut c, b, 2 * FULL_TAIL, &[behind])?;
    c.driver.world.remove_rule(rule);
    c.start(&[a, b]);
    c.driver.run_for(S);
    expect_value("after both takeovers", c.driver.read(a, 0, 0)?, value)?;
    ensure(c.three_members()? == members, "a replica was dropped instead of merged")?;
    c.driver.finish()
}

fn tails_beyond_one_merge(mutant: Option<&str>) -> Result<(), String> {
    let mut c = large(mutant)?;
    let (a, b) = (c.clients[0], c.clients[1]);
    let value = c.settled_write(a, 0)?;
    let [first, second, third] = c.three_members()?;
    die_writing(&mut c, a, FULL_TAIL, &[first, second])?;
    // The only replica with that tail misses the takeover, and stays a member because no other one has a tail.
    c.kill(&[third]);
    let keep = c.driver.rule(|m| match m.msg {
        Msg::ToMds(ToMds::ViewChange { .. }) => Verdict::Drop,
        _ => Verdict::Pass,
    });
    die_writing(&mut c, b, 2 * FULL_TAIL, &[second, third])?;
    c.driver.world.remove_rule(keep);
    ensure(c.members()?.contains(&third), "the replica with the older tail has left too early")?;
    c.start(&[third, a, b]);
    c.driver.run_for(2 * S);
    expect_value("after the takeover", c.driver.read(a, 0, 0)?, value)?;
    c.driver.finish()
}

fn merge_onto_a_full_disk(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (a, b) = (c.clients[0], c.clients[1]);
    let value = c.settled_write(a, 0)?;
    let [_, second, third] = c.three_members()?;
    c.lose_writes(a, &[second, third]);
    begin_blocks(&mut c, a, 32, 16)?;
    c.driver.run_for(50 * MS);
    c.kill(&[a]);
    for slot in c.cs.clone() {
        c.driver.world.slot_mut(slot).disk.full_until = u64::MAX;
    }
    let begun = c.driver.world.now();
    expect_value("while the disks are full", c.driver.read(b, 0, 0)?, value)?;
    ensure(c.driver.world.now() - begun < 10 * S, "the read waited for the writer's session to expire")?;
    c.driver.finish()
}

fn many_partial_writes(mutant: Option<&str>) -> Result<(), String> {
    const BLOCKS: u32 = 2000;
    let mut c = large(mutant)?;
    let a = c.clients[0];
    let fill = ByteOp::Write { at: Some(0), data: vec![b'x'; BLOCKS as usize * 4096], buffered: false };
    c.driver.bytes(a, BYTES, fill)?;
    let complaints = complaints(&mut c);
    let excess = c.driver.rule_count(|m| matches!(m.msg, Msg::Write(w) if w.header.seq.0 - w.header.stable.0 > 256));
    for block in 0..u64::from(BLOCKS) {
        c.driver.bytes(
            a,
            BYTES,
            ByteOp::Write { at: Some(block * 4096 + 1024), data: vec![b'y'; 8], buffered: true },
        )?;
    }
    c.driver.flush(a, BYTES)?;
    ensure(excess.get() == 0, format!("{} records went beyond the tail that a replica accepts", excess.get()))?;
    ensure(complaints.get() == 0, "a healthy replica was reported")?;
    let AppResult::Bytes(data) = c.driver.bytes(a, BYTES, ByteOp::Read { at: 0, length: BLOCKS * 4096 })? else {
        return Err("the read returned no data".into());
    };
    let expected = |i: usize| if (1024..1032).contains(&(i % 4096)) { b'y' } else { b'x' };
    ensure(
        data.len() == BLOCKS as usize * 4096 && data.iter().enumerate().all(|(i, b)| *b == expected(i)),
        "wrong data",
    )?;
    c.driver.finish()
}

fn misaligned_stream(mutant: Option<&str>) -> Result<(), String> {
    const WRITES: usize = 40;
    let mut c = large(mutant)?;
    let (a, mut expected) = (c.clients[0], vec![0xff; 1 << 20]);
    c.driver.bytes(a, BYTES, ByteOp::Write { at: Some(0), data: expected.clone(), buffered: false })?;
    // Long writes, several to a block, and ones that overwrite the end of the previous one.
    for (step, length) in [(8192, 8192), (512, 512), (3000, 3100)] {
        let reads = c.hold(move |from, _, m| from == a && matches!(m, Msg::Data(DataCtl::Read { .. })));
        let writes = c.hold(move |from, _, m| from == a && matches!(m, Msg::Write(_)));
        let mut begun = Vec::new();
        for number in 0..WRITES {
            let (at, data) = (63 * 512 + number * step, vec![number as u8; length]);
            expected[at..at + length].copy_from_slice(&data);
            let op = ByteOp::Write { at: Some(at as u64), data, buffered: false };
            begun.push(c.driver.begin(a, AppOp::Bytes { file: BYTES, op })?);
        }
        let [reads, writes] = [reads, writes].map(|rule| {
            c.driver.run_for(40 * MS);
            c.driver.world.remove_rule(rule);
            c.driver.world.release(true, |_, _, _| true)
        });
        let blocks = WRITES * step.min(4096) / 4096;
        ensure(reads >= blocks, format!("{reads} blocks were read at once for writes of {length} bytes"))?;
        ensure(writes >= 3 * WRITES, format!("{writes} messages were in flight for writes of {length} bytes"))?;
        for op in begun {
            ensure(!matches!(c.driver.wait(op)?, AppResult::Failed(_)), "a write failed")?;
        }
        let found = c.driver.bytes(a, BYTES, ByteOp::Read { at: 0, length: expected.len() as u32 })?;
        ensure(matches!(found, AppResult::Bytes(data) if data == expected), "wrong data")?;
    }
    c.driver.finish()
}

#[derive(Clone, Copy, Debug)]
enum Interruption {
    LostLease,
    FullDisks,
    DeadReplica,
}

fn interrupted_misaligned_stream(mutant: Option<&str>) -> Result<(), String> {
    [Interruption::LostLease, Interruption::FullDisks, Interruption::DeadReplica]
        .into_iter()
        .try_for_each(|fault| interrupt_stream(large(mutant)?, fault).map_err(|why| format!("{fault:?}: {why}")))
}

fn interrupt_stream(mut c: Fixture, fault: Interruption) -> Result<(), String> {
    const FIRST: usize = 63 * 512;
    const LENGTH: usize = 6144;
    const WRITES: usize = 30;
    const FILE_BYTES: u32 = 256 << 10;
    const OLD: u8 = 0xff;
    let (a, b, read_all) = (c.clients[0], c.clients[1], || ByteOp::Read { at: 0, length: FILE_BYTES });
    c.driver.bytes(a, BYTES, ByteOp::Write { at: Some(0), data: vec![OLD; FILE_BYTES as usize], buffered: false })?;
    c.driver.flush(a, BYTES)?;
    let (behind, mut rules, mut begun) = (c.members_in(BYTES)?[0], Vec::new(), Vec::new());
    // A third of the writes is acknowledged, a third lacks one replica, and a third is still reading.
    for number in 0..WRITES {
        if number == WRITES / 3 {
            c.driver.run_for(40 * MS);
            rules.push(c.lose_writes(a, &[behind]));
        } else if number == 2 * WRITES / 3 {
            c.driver.run_for(40 * MS);
            rules.push(c.hold(move |from, _, m| from == a && matches!(m, Msg::Data(DataCtl::Read { .. }))));
        }
        let (at, data) = (Some((FIRST + number * LENGTH) as u64), vec![number as u8; LENGTH]);
        begun.push(c.driver.begin(a, AppOp::Bytes { file: BYTES, op: ByteOp::Write { at, data, buffered: false } })?);
    }
    c.driver.run_for(40 * MS);
    ensure(c.driver.world.held() > 0, "no write is reading")?;
    match fault {
        Interruption::LostLease => {
            let others = [&c.mds[..], &c.cs[..], &[b]].concat();
            c.partition(a, &others);
            c.driver.bytes(b, BYTES, read_all())?;
            c.heal_partition(a, &others);
        }
        Interruption::FullDisks => {
            let until = c.driver.world.now() + 3 * S;
            c.cs.iter().for_each(|slot| c.driver.world.slot_mut(*slot).disk.full_until = until);
        }
        Interruption::DeadReplica => c.kill(&[behind]),
    }
    rules.into_iter().for_each(|rule| c.driver.world.remove_rule(rule));
    c.driver.world.release(true, |_, _, _| true);
    let results = begun.into_iter().map(|op| c.driver.wait(op)).collect::<Result<Vec<_>, _>>()?;
    let AppResult::Bytes(found) = c.driver.bytes(b, BYTES, read_all())? else { return Err("no data was read".into()) };
    ensure(found.len() == FILE_BYTES as usize, "the size has changed")?;
    for (at, byte) in found.into_iter().enumerate() {
        let is_right = match at.checked_sub(FIRST).map(|at| at / LENGTH).filter(|number| *number < WRITES) {
            None => byte == OLD,
            // As on a disk, any part of a failed write may take effect.
            Some(number) => byte == number as u8 || (byte == OLD && matches!(results[number], AppResult::Failed(_))),
        };
        if !is_right {
            return Err(format!("byte {at} is {byte}"));
        }
    }
    c.driver.finish()
}

fn deep_queues(mutant: Option<&str>) -> Result<(), String> {
    const CHUNKS: u64 = 4;
    const LENGTH: u32 = 12 << 20;
    let mut c = setup_with(ClusterConfig { sizes: Sizes::LARGE, norm: 1, min: 1, ..ClusterConfig::default() }, mutant)?;
    let a = c.clients[0];
    let offsets = (0..CHUNKS).map(|chunk| chunk << Sizes::LARGE.chunk_log2);
    for at in offsets.clone() {
        c.driver.bytes(a, BYTES, ByteOp::Write { at: Some(at), data: vec![1; 4096], buffered: false })?;
    }
    let write = |at| ByteOp::Write { at: Some(at), data: vec![2; LENGTH as usize], buffered: false };
    let read = |at| ByteOp::Read { at, length: LENGTH };
    for ops in [offsets.clone().map(write).collect::<Vec<_>>(), offsets.map(read).collect()] {
        let hold = c.hold(move |from, _, m| from == a && matches!(m, Msg::Write(_) | Msg::Data(DataCtl::Read { .. })));
        let begun: Result<Vec<usize>, _> =
            ops.into_iter().map(|op| c.driver.begin(a, AppOp::Bytes { file: BYTES, op })).collect();
        c.driver.run_for(40 * MS);
        c.driver.world.remove_rule(hold);
        let sent = c.driver.world.release(true, |_, _, _| true);
        ensure((16..=32).contains(&sent), format!("{sent} requests of 1 MiB were outstanding"))?;
        for op in begun? {
            ensure(!matches!(c.driver.wait(op)?, AppResult::Failed(_)), "an operation failed")?;
        }
    }
    c.driver.finish()
}

fn behind_a_backlog(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (a, b) = (c.clients[0], c.clients[1]);
    c.settled_write(b, 0)?;
    let complaints = complaints(&mut c);
    // Queued writes take turns by file, so the other client waits only for a checkpoint. That must take over a second.
    // From about 290 on, a single disk operation takes so long that the server rightly appears unresponsive.
    for slot in c.cs.clone() {
        c.driver.world.slow_disk(slot, 270, 60 * S);
    }
    // Partial units go through the journal, which fills up.
    let write = |unit: u64| ByteOp::Write { at: Some(unit << 16), data: vec![1; 60 << 10], buffered: false };
    let mut ops = Vec::new();
    for unit in 0..200 {
        ops.push(c.driver.begin(a, AppOp::Bytes { file: BYTES, op: write(unit) })?);
    }
    c.driver.run_for(500 * MS);
    // How long a write waits depends on where in a checkpoint it arrives.
    let mut waited = 0;
    for block in 1..=8 {
        let begun = c.driver.world.now();
        c.driver.write(b, 0, block)?;
        waited = waited.max((c.driver.world.now() - begun) / MS);
    }
    ensure(waited > 1000, format!("the writes waited at most {waited} ms, so the servers were not overloaded"))?;
    for op in ops {
        ensure(c.driver.wait(op)? == AppResult::Done, "a write failed")?;
    }
    ensure(complaints.get() == 0, format!("overloaded replicas were reported {} times", complaints.get()))?;
    c.driver.finish()
}
