//! Scenarios in which a chunk server fails, and a large file must not pause until all its chunks have been taken over.

use super::super::ClusterConfig;
use super::fixture::{Fixture, ensure, setup_with};
use crate::actor::{AdminOp, AppOp, AppResult, ByteOp, SlotId};
use crate::catalog::Script;
use crate::disks::Tear;
use crate::world::{MS, S, Verdict};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use wire::{DataCtl, FromMds, MdsToCs, Msg, ToMds};

/// The large file. The checkers do not interpret its blocks.
const FILE: u32 = 5;
/// Sixteen times as many as are taken over at once. To wait for read leases each time would take at least 8 s.
const CHUNKS: u64 = 1024;
/// A leader's budget that limits a batch to this many chunks.
const BATCH: usize = 64;
/// The number of requests in a guest's burst.
const DEPTH: u64 = 16;

/// Returns the name, description and script of every scenario in this file.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        (
            "large-file-after-a-power-loss",
            "a server returns with unclean replicas of a large file: a busy neighbour does not prolong the writer's pause",
            server_returns as Script,
        ),
        (
            "large-file-after-a-host-loss",
            "the writer of a large file dies with a server and the leader: the next writer waits only for its last writes",
            writer_dies as Script,
        ),
        (
            "large-file-without-its-servers",
            "the writer of a large file dies with all servers: the next append waits for them, and overwrites nothing",
            writer_dies_with_all_servers as Script,
        ),
        (
            "large-file-snapshot-with-a-dead-server",
            "a snapshot needs takeovers of all chunks: the writer waits for a batch of them at a time",
            snapshot_with_dead_server as Script,
        ),
        (
            "large-file-in-batches",
            "a host returns whose client was fenced: bursts on a large file wait for a few batches, not for all its chunks",
            checked_in_batches as Script,
        ),
        (
            "large-file-size-after-a-power-cut",
            "the writer of a large file dies in a power cut: no query between two batches sees the size before its last append",
            size_after_power_cut as Script,
        ),
        (
            "large-file-beside-a-stale-replica",
            "an unclean replica has left its view and waits for a resync: the server's other chunks are checked only once",
            stale_replica_stays as Script,
        ),
        (
            "slow-resyncs-after-a-power-loss",
            "a server's unclean replicas wait for their turn: the checks of that server do not restart its running resyncs",
            slow_resyncs_continue as Script,
        ),
        (
            "large-file-with-a-dead-server",
            "a writer comes to chunks that it has not used before, while a server is down: none waits for that server or a takeover",
            unused_chunks_on_dead_server as Script,
        ),
        (
            "large-file-filled-in-bursts",
            "a burst of writes goes to chunks that do not exist yet: their allocations do not wait for each other",
            filled_in_bursts as Script,
        ),
    ]
}

fn write_to(chunk: u64) -> ByteOp {
    ByteOp::Write { at: Some(chunk << types::CHUNK_LOG2_MIN), data: vec![b'x'; 4096], buffered: false }
}

fn read_from(chunk: u64) -> ByteOp {
    ByteOp::Read { at: chunk << types::CHUNK_LOG2_MIN, length: 4096 }
}

fn expect_content(c: &mut Fixture, reader: SlotId, chunk: u64) -> Result<(), String> {
    let data = c.driver.bytes(reader, FILE, read_from(chunk))?;
    ensure(data == AppResult::Bytes(vec![b'x'; 4096]), "a read has returned wrong data")
}

/// Returns a cluster in which the first client has written the large file.
fn cluster(turn_budget: Option<usize>, mutant: Option<&str>) -> Result<Fixture, String> {
    let mut c = setup_with(ClusterConfig { servers: 3, turn_budget, ..ClusterConfig::default() }, mutant)?;
    for chunk in 0..CHUNKS {
        c.driver.bytes(c.clients[0], FILE, write_to(chunk))?;
    }
    c.driver.flush(c.clients[0], FILE)?;
    c.settled_write(c.clients[1], 0)?;
    Ok(c)
}

/// Writes to the large file, and fails if that takes longer than `limit`. The second client reads its own file meanwhile.
fn write_within(c: &mut Fixture, writer: SlotId, limit: u64) -> Result<(), String> {
    let begun = c.driver.world.now();
    let write = c.driver.begin(writer, AppOp::Bytes { file: FILE, op: write_to(0) })?;
    loop {
        c.driver.read(c.clients[1], 0, 0)?;
        c.driver.run_for(50 * MS);
        ensure(c.driver.world.now() - begun < limit, format!("a write has waited for {} s", limit / S))?;
        if let Some(result) = c.driver.result(write) {
            return ensure(!matches!(result, AppResult::Failed(_)), "a write has failed");
        }
    }
}

/// Lets the second client write the large file under a new leader, and returns it. Neither of them knows where the chunks end.
fn reopen(c: &mut Fixture) -> Result<SlotId, String> {
    let (leader, writer) = (c.leader()?, c.clients[1]);
    c.kill(&[leader]);
    c.driver.run_for(3 * S);
    c.start(&[leader]);
    c.driver.run_for(10 * S);
    c.driver.bytes(writer, FILE, write_to(0)).map(|_| writer)
}

/// Returns a chunk server on another host than the leader.
fn server_beside_leader(c: &mut Fixture) -> Result<SlotId, String> {
    let leader = c.leader()?;
    let host = |slot: SlotId| c.driver.world.slot(slot).host;
    c.cs.iter().copied().find(|cs| host(*cs) != host(leader)).ok_or_else(|| "all servers are on one host".into())
}

/// Counts the takeovers from now on, by their fences to another server. Those to a server that has just started are repeated.
fn count_takeovers_beside(c: &mut Fixture, server: SlotId) -> Result<Rc<Cell<u32>>, String> {
    let other = c.non_member(&[server])?;
    Ok(c.driver.rule_count(move |m| m.to == other && matches!(m.msg, Msg::MdsToCs(MdsToCs::FenceChunk { .. }))))
}

/// Counts each chunk once. A report of a session's fence that overlaps a takeover causes a second one.
fn count_chunks_taken_over_beside(c: &mut Fixture, server: SlotId) -> Result<Rc<Cell<u32>>, String> {
    let other = c.non_member(&[server])?;
    let seen = RefCell::new(BTreeSet::new());
    Ok(c.driver.rule_count(move |m| match &m.msg {
        Msg::MdsToCs(MdsToCs::FenceChunk { chunk, .. }) if m.to == other => seen.borrow_mut().insert(*chunk),
        _ => false,
    }))
}

fn server_returns(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cluster(None, mutant)?;
    let (writer, server) = (c.clients[0], server_beside_leader(&mut c)?);
    c.power_cycle(&[server]);
    (0..200).try_for_each(|_| write_within(&mut c, writer, 4 * S))?;
    c.driver.finish()
}

fn writer_dies(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cluster(None, mutant)?;
    let (victims, next) = ([c.clients[0], c.cs[0], c.leader()?], c.clients[1]);
    c.driver.run_for(S);
    let takeovers = count_takeovers_beside(&mut c, victims[1])?;
    c.kill(&victims);
    write_within(&mut c, next, 8 * S)?;
    for chunk in 0..CHUNKS {
        expect_content(&mut c, next, chunk)?;
    }
    ensure(takeovers.get() as usize <= BATCH, format!("the next writer has needed {} takeovers", takeovers.get()))?;
    c.start(&victims);
    c.driver.finish()
}

fn writer_dies_with_all_servers(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cluster(None, mutant)?;
    let (writer, next, leader) = (c.clients[0], c.clients[1], c.leader()?);
    let append = |byte| ByteOp::Write { at: None, data: vec![byte; 4096], buffered: false };
    let AppResult::Placed(at) = c.driver.bytes(writer, FILE, append(b'y'))? else {
        return Err("an append has returned no offset".into());
    };
    let victims = [&c.cs[..], &[writer, leader]].concat();
    c.kill(&victims);
    let appending = c.driver.begin(next, AppOp::Bytes { file: FILE, op: append(b'z') })?;
    c.driver.run_for(10 * S);
    c.start(&victims);
    let placed = c.driver.wait(appending)?;
    ensure(placed == AppResult::Placed(at + 4096), format!("expected an append at {}, got {placed:?}", at + 4096))?;
    c.driver.finish()
}

fn snapshot_with_dead_server(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cluster(Some(BATCH), mutant)?;
    let (operator, writer, server) = (c.clients[0], reopen(&mut c)?, server_beside_leader(&mut c)?);
    let host = c.driver.world.slot(server).host;
    c.driver.power_off(&[host], Tear::None);
    c.driver.run_for(3 * S);
    let takeovers = count_takeovers_beside(&mut c, server)?;
    let take = |c: &mut Fixture| c.driver.begin(operator, AppOp::Bytes { file: FILE, op: ByteOp::Snapshot });
    let (mut attempt, begun) = (take(&mut c)?, c.driver.world.now());
    while c.driver.result(attempt) != Some(AppResult::Done) {
        ensure(c.driver.world.now() - begun < 60 * S, "the snapshot was not taken within a minute")?;
        if c.driver.result(attempt).is_some() {
            attempt = take(&mut c)?;
        }
        let before = takeovers.get();
        c.driver.bytes(writer, FILE, write_to(0))?;
        let awaited = takeovers.get() - before;
        ensure(awaited as usize <= 3 * BATCH, format!("a write has waited for {awaited} takeovers"))?;
        c.driver.run_for(10 * MS);
    }
    ensure(u64::from(takeovers.get()) >= CHUNKS - 1, "the snapshot was taken without the takeovers")?;
    c.driver.world.power_on(host);
    c.driver.finish()
}

fn checked_in_batches(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cluster(Some(BATCH), mutant)?;
    let (former, writer, server) = (c.clients[0], reopen(&mut c)?, server_beside_leader(&mut c)?);
    let host = c.driver.world.slot(server).host;
    c.driver.power_off(&[host], Tear::None);
    c.kill(&[former]);
    c.driver.run_for(40 * S);
    c.driver.bytes(writer, FILE, write_to(0))?;
    let takeovers = count_chunks_taken_over_beside(&mut c, server)?;
    c.driver.world.power_on(host);
    for round in 0..200 {
        let before = takeovers.get();
        let request = |nth: u64| {
            let chunk = (round * DEPTH + nth) * 389 % CHUNKS;
            c.driver.begin(
                writer,
                AppOp::Bytes { file: FILE, op: if nth == 0 { write_to(chunk) } else { read_from(chunk) } },
            )
        };
        for request in (0..DEPTH).map(request).collect::<Result<Vec<_>, _>>()? {
            match c.driver.wait(request)? {
                AppResult::Failed(why) => return Err(format!("a request has failed: {why}")),
                AppResult::Bytes(data) => ensure(data == [b'x'; 4096], "a read has returned wrong data")?,
                _ => {}
            }
        }
        let awaited = takeovers.get() - before;
        ensure(awaited as usize <= 3 * BATCH, format!("a burst has waited for {awaited} takeovers"))?;
        c.driver.run_for(50 * MS);
    }
    ensure(u64::from(takeovers.get()) >= CHUNKS / 2, "the server's replicas were not checked")?;
    c.start(&[former]);
    c.driver.finish()
}

fn size_after_power_cut(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cluster(Some(BATCH), mutant)?;
    let (writer, other) = (c.clients[0], c.clients[1]);
    let end = ((CHUNKS - 1) << types::CHUNK_LOG2_MIN) + 4096;
    c.driver.bytes(writer, FILE, ByteOp::Write { at: Some(end), data: vec![b'y'; 4096], buffered: false })?;
    c.driver.flush(writer, FILE)?;
    c.kill(&[writer]);
    // The servers register only after the writer's session has ended, so that its fence arrives during their check.
    let rule = c.driver.rule(|m| if matches!(m.msg, Msg::CsToMds(_)) { Verdict::Drop } else { Verdict::Pass });
    c.power_cycle_all();
    let query = c.driver.begin(other, AppOp::Bytes { file: FILE, op: ByteOp::Length })?;
    c.driver.run_for(6 * S);
    c.driver.world.remove_rule(rule);
    let length = c.driver.wait(query)?;
    ensure(length == AppResult::Length(end + 4096), format!("expected {} bytes, got {length:?}", end + 4096))?;
    c.start(&[writer]);
    c.driver.finish()
}

fn stale_replica_stays(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cluster(None, mutant)?;
    let (writer, server) = (c.clients[0], server_beside_leader(&mut c)?);
    let host = c.driver.world.slot(server).host;
    c.admin(AdminOp::PauseReplication(true))?;
    c.driver.power_off(&[host], Tear::None);
    c.driver.bytes(writer, FILE, write_to(0))?;
    let takeovers = count_takeovers_beside(&mut c, server)?;
    c.driver.world.power_on(host);
    c.driver.run_for(30 * S);
    let count = u64::from(takeovers.get());
    ensure((CHUNKS - 1..CHUNKS * 3 / 2).contains(&count), format!("{count} takeovers have checked {CHUNKS} chunks"))?;
    c.admin(AdminOp::PauseReplication(false))?;
    c.driver.finish()
}

fn slow_resyncs_continue(mutant: Option<&str>) -> Result<(), String> {
    /// More than one disk resyncs at once.
    const STALE_CHUNKS: u64 = 40;
    let mut c = setup_with(ClusterConfig { servers: 3, ..ClusterConfig::default() }, mutant)?;
    let (writer, server) = (c.clients[0], server_beside_leader(&mut c)?);
    let host = c.driver.world.slot(server).host;
    let write_all = |c: &mut Fixture| {
        (0..STALE_CHUNKS).try_for_each(|chunk| c.driver.bytes(writer, FILE, write_to(chunk)).map(drop))
    };
    write_all(&mut c)?;
    c.driver.flush(writer, FILE)?;
    // These writes make the replicas unclean, and those after the power loss make them leave their views.
    write_all(&mut c)?;
    c.driver.power_off(&[host], Tear::None);
    write_all(&mut c)?;
    c.driver.flush(writer, FILE)?;
    let (joins, is_slow) = (Rc::new(RefCell::new(BTreeSet::new())), Rc::new(Cell::new(true)));
    let (seen, is_dropping) = (joins.clone(), is_slow.clone());
    c.driver.rule(move |m| match m.msg {
        Msg::Data(DataCtl::JoinStart { req, .. }) => {
            seen.borrow_mut().insert((req.chunk, req.replica));
            Verdict::Pass
        }
        Msg::Data(DataCtl::ChunkState(_)) if m.from == server && is_dropping.get() => Verdict::Drop,
        _ => Verdict::Pass,
    });
    c.driver.world.power_on(host);
    // The first check has then ended, and the second has not begun.
    c.driver.run_for(3 * S);
    joins.borrow_mut().clear();
    c.driver.run_for(20 * S);
    let attempts = joins.borrow().len();
    let chunks = BTreeSet::from_iter(joins.borrow().iter().map(|(chunk, _)| *chunk)).len();
    ensure(chunks > 0 && attempts == chunks, format!("{attempts} joins have started on {chunks} chunks"))?;
    is_slow.set(false);
    c.driver.finish()
}

fn unused_chunks_on_dead_server(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cluster(None, mutant)?;
    let (writer, server) = (reopen(&mut c)?, server_beside_leader(&mut c)?);
    let host = c.driver.world.slot(server).host;
    c.driver.power_off(&[host], Tear::None);
    c.driver.run_for(3 * S);
    let begun = c.driver.world.now();
    for nth in 0..100 {
        expect_content(&mut c, writer, nth * 389 % CHUNKS)?;
        c.driver.bytes(writer, FILE, write_to((nth + 100) * 389 % CHUNKS))?;
    }
    let taken = c.driver.world.now() - begun;
    ensure(taken < 3 * S, format!("200 requests have taken {} ms", taken / MS))?;
    c.driver.world.power_on(host);
    c.driver.finish()
}

fn filled_in_bursts(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup_with(ClusterConfig { servers: 3, ..ClusterConfig::default() }, mutant)?;
    let writer = c.clients[0];
    // The burst goes to the hole between these two.
    for chunk in [0, DEPTH + 1] {
        c.driver.bytes(writer, FILE, write_to(chunk))?;
    }
    let requested = Rc::new(RefCell::new(BTreeSet::new()));
    let (seen, replies) = (requested.clone(), Cell::new(0));
    // The first allocation may be requested before the other writes have arrived.
    c.driver.rule_count(move |m| {
        match m.msg {
            Msg::ToMds(ToMds::Map { first, allocate: true, .. }) if replies.get() < 2 => {
                seen.borrow_mut().insert(*first);
            }
            Msg::FromMds(FromMds::Mapped { .. }) => replies.set(replies.get() + 1),
            _ => {}
        }
        false
    });
    let mut writes = Vec::new();
    for chunk in 1..=DEPTH {
        writes.push(c.driver.begin(writer, AppOp::Bytes { file: FILE, op: write_to(chunk) })?);
    }
    for write in writes {
        c.driver.wait(write)?;
    }
    let count = requested.borrow().len() as u64;
    ensure(count == DEPTH, format!("only {count} allocations were requested before the second reply"))?;
    let reader = c.clients[1];
    (0..=DEPTH + 1).try_for_each(|chunk| expect_content(&mut c, reader, chunk))?;
    c.driver.finish()
}
