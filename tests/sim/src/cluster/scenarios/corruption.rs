//! Scenarios about silent disk corruption.

use super::super::{ChunkActor, ClusterConfig};
use super::fixture::{Fixture, expect_value, setup, setup_with};
use crate::actor::{AppOp, AppResult, ByteOp, SlotId};
use crate::block;
use crate::catalog::Script;
use crate::world::{MS, S, Verdict};
use bytes::Bytes;
use chunk_store::{ChunkStore, Done, Effects, Extent, OpenOptions, Ticket};
use types::{BLOCK, BootVerifier, ChunkId};
use wire::Msg;

/// Returns the name, description and script of every scenario in this file.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        ("corrupt-block-read", "a bit flips in a block on the member that serves a read", corrupt_block_read as Script),
        (
            "repair-after-overwrite",
            "a corrupt block is overwritten while repair data for it is in transit",
            repair_after_overwrite as Script,
        ),
        (
            "partial-write-to-unrecoverable-block",
            "a block is corrupt on all members: a partial write fails, and a full write replaces it",
            partial_write_to_unrecoverable_block as Script,
        ),
        (
            "outvoted-and-rebuilt",
            "a replica with valid checksums differs from all other members, so it is dropped and rebuilt",
            outvoted_and_rebuilt as Script,
        ),
    ]
}

impl Fixture {
    /// Cleanly restarts each of these servers, which moves their data from the journal to the data area.
    fn merge(&mut self, slots: &[SlotId]) -> Result<(), String> {
        for s in slots {
            self.driver.world.stop(*s);
            let s = *s;
            self.driver.run_until("a clean shutdown", 10 * S, |x| !x.world.is_up(s))?;
            self.start(&[s]);
            self.driver.run_for(3 * S);
            self.until_three_members("a complete view after the restart", 60 * S)?;
        }
        Ok(())
    }
    /// Writes block 0 of file 0 through to the data area of all members. Returns the value and the members.
    fn merged_write(&mut self) -> Result<(u64, [SlotId; 3]), String> {
        let value = self.settled_write(self.clients[0], 0)?;
        let members = self.three_members()?;
        self.merge(&members)?;
        Ok((value, self.three_members()?))
    }
    /// Flips a bit of block 0 of file 0 in the data area of this server.
    fn flip(&mut self, slot: SlotId) -> Result<(), String> {
        let chunk = self.first_chunk()?.id;
        let memory = self.driver.world.slot(slot).disk.memory.clone();
        let found = chunk_store::survey(&mut memory.clone()).map_err(|e| e.to_string())?;
        let b = found
            .blocks
            .iter()
            .find(|b| (b.chunk, b.block) == (chunk, 0))
            .ok_or("the block is not in the data area")?;
        memory.flip_bits(&b.file, b.offset + 77, 4);
        Ok(())
    }
}

fn corrupt_block_read(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (value, [asked, ..]) = c.merged_write()?;
    c.flip(asked)?;
    let seen = c.driver.read(c.clients[1], 0, 0)?;
    expect_value("read with one corrupt replica", seen, value)?;
    // The reader's report makes the server verify and repair the block.
    c.driver.run_for(5 * S);
    c.driver.finish()
}

fn repair_after_overwrite(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let client = c.clients[0];
    let (_, [asked, ..]) = c.merged_write()?;
    c.flip(asked)?;
    let rule = c.driver.rule(move |m| match m.msg {
        Msg::Repair(_) if m.to == asked => Verdict::Hold,
        _ => Verdict::Pass,
    });
    c.driver.read(client, 0, 0)?;
    c.until_held("repair data for the corrupt block", 10 * S)?;
    let value = c.settled_write(client, 0)?;
    c.driver.world.remove_rule(rule);
    if c.driver.world.release(true, |_, _, _| true) == 0 {
        return Err("scenario precondition failed: no repair data was held".into());
    }
    c.driver.run_for(S);
    let seen = c.driver.read(client, 0, 0)?;
    expect_value("read after the late repair data", seen, value)?;
    c.driver.finish()
}

fn partial_write_to_unrecoverable_block(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let client = c.clients[0];
    for m in c.merged_write()?.1 {
        c.flip(m)?;
    }
    let begun = c.driver.world.now();
    let part = |buffered| AppOp::Bytes { file: 0, op: ByteOp::Write { at: Some(100), data: vec![7; 50], buffered } };
    let index = c.driver.begin(client, part(false))?;
    match c.driver.wait(index)? {
        AppResult::Failed(_) if c.driver.world.now() - begun < 20 * S => {}
        other => {
            return Err(format!(
                "partial write to an unrecoverable block: {other:?} after {} ms",
                (c.driver.world.now() - begun) / MS
            ));
        }
    }
    // A buffered write succeeds immediately, and the flush reports the failure.
    let index = c.driver.begin(client, part(true))?;
    if c.driver.wait(index)? != AppResult::Done {
        return Err(format!("the buffered write failed: {:?}", c.driver.result(index)));
    }
    let index = c.driver.begin(client, AppOp::Flush { file: 0 })?;
    if !matches!(c.driver.wait(index)?, AppResult::Failed(_)) {
        return Err(format!("the flush must fail, got {:?}", c.driver.result(index)));
    }
    let value = c.settled_write(client, 0)?;
    let seen = c.driver.read(c.clients[1], 0, 0)?;
    expect_value("read of the overwritten block", seen, value)?;
    c.driver.finish()
}

fn outvoted_and_rebuilt(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup_with(ClusterConfig { corruption: true, ..ClusterConfig::default() }, mutant)?;
    let (value, [odd, ..]) = c.merged_write()?;
    let chunk = c.first_chunk()?.id;
    let server = c.driver.world.node::<ChunkActor>(odd);
    let before =
        server.and_then(|s| s.0.replica(chunk)).map(|x| x.replica).ok_or("the replica to corrupt is missing")?;
    c.driver.world.stop(odd);
    c.driver.run_until("a clean shutdown", 10 * S, |s| !s.world.is_up(odd))?;
    forge(&c.driver.world.slot(odd).disk.memory, chunk)?;
    c.start(&[odd]);
    c.driver.run_until("the divergent replica to be dropped", 90 * S, |s| {
        let server = s.world.node::<ChunkActor>(odd);
        server.is_some_and(|s| s.0.is_ready() && s.0.replica(chunk).is_none_or(|x| x.replica != before))
    })?;
    c.until_three_members("the chunk to be re-replicated", 90 * S)?;
    let seen = c.driver.read(c.clients[1], 0, 0)?;
    expect_value("read after the rebuild", seen, value)?;
    c.driver.finish()
}

/// Overwrites block 0 of a stopped store with different data and a valid checksum.
fn forge(memory: &host::memory::MemoryDisk, chunk: ChunkId) -> Result<(), String> {
    let mut disk = memory.clone();
    let options = OpenOptions::new(BootVerifier(1));
    let (mut store, _) = chunk_store::open(&mut disk, None, options).map_err(|e| e.to_string())?;
    let mut data = Vec::new();
    block::fill(4_000_000_000, &mut data);
    let data = Bytes::from(data);
    let extent = Extent { offset: 0, length: BLOCK, crcs: vec![checksum::crc32c(&data)], payload: Some(data) };
    run_to_completion(memory, &mut store, |s, fx| s.patch(Ticket(1), chunk, None, vec![extent], true, fx))?;
    run_to_completion(memory, &mut store, |s, fx| s.stop(Ticket(2), fx))
}
fn run_to_completion(
    memory: &host::memory::MemoryDisk,
    store: &mut ChunkStore,
    f: impl FnOnce(&mut ChunkStore, &mut Effects) -> Result<(), chunk_store::StoreError>,
) -> Result<(), String> {
    let mut fx = Effects::default();
    f(store, &mut fx).map_err(|e| e.to_string())?;
    while let Some((tag, op)) = fx.ops.pop() {
        store.complete(tag, memory.run(op), &mut fx);
    }
    if fx.done.iter().all(|d| d.1 == Done::Ok) && !fx.done.is_empty() { Ok(()) } else { Err(format!("{:?}", fx.done)) }
}
