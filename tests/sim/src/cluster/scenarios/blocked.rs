//! Scenarios about files in which one chunk lacks servers for a long time.

use super::fixture::{Fixture, ensure, expect_value, first_chunk, setup_with};
use crate::actor::{AppOp, AppResult, SlotId};
use crate::catalog::Script;
use crate::cluster::{ClusterConfig, Sizes};
use crate::world::S;
use wire::{MdsToCs, Msg};

/// The first block of the second chunk.
const SECOND: u32 = Sizes::SMALL.chunk_blocks();

/// Returns the name, description and script of every scenario in this file.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        (
            "reads-beside-a-blocked-write",
            "a writer reads on while its write lacks replicas, also after another client has asked for the file",
            reads_beside_a_blocked_write as Script,
        ),
        (
            "lower-min-ends-a-blocked-write",
            "an administrator lowers the minimum of a file whose writer waits for servers",
            lower_min_ends_a_blocked_write as Script,
        ),
        (
            "lower-min-after-the-writer-died",
            "an administrator lowers the minimum of a file whose blocked writer has died",
            lower_min_after_the_writer_died as Script,
        ),
        (
            "file-with-an-offline-chunk",
            "a client uses the other chunks of a file whose writer died while one chunk was offline",
            file_with_an_offline_chunk as Script,
        ),
        (
            "in-doubt-write-on-an-offline-chunk",
            "a writer loses its lease while a write waits for an offline chunk, and goes on with the other chunks",
            in_doubt_write_on_an_offline_chunk as Script,
        ),
        (
            "read-as-the-last-replica-returns",
            "a client asks for a file just as the only clean replica of its chunk returns",
            read_as_the_last_replica_returns as Script,
        ),
    ]
}

/// A write that waits for servers, in a file with two chunks.
struct Blocked {
    c: Fixture,
    write: usize,
    value: u64,
    /// The servers that are down.
    down: Vec<SlotId>,
    /// A block outside the first chunk whose server runs, and its value.
    other: (u32, u64),
}

impl Blocked {
    /// Two of three servers are down.
    fn with_one_replica_left(mutant: Option<&str>) -> Result<Blocked, String> {
        let mut c = setup_with(ClusterConfig { servers: 3, ..ClusterConfig::default() }, mutant)?;
        c.settled_write(c.clients[0], 1)?;
        let other = (SECOND, c.settled_write(c.clients[0], SECOND)?);
        let down = c.three_members()?[1..].to_vec();
        Blocked::begin(c, down, other)
    }

    /// Each chunk has one replica, and that of the first is down. Returns the server of the other block too.
    fn with_an_offline_chunk(mutant: Option<&str>) -> Result<(Blocked, SlotId), String> {
        let config = ClusterConfig { norm: 1, min: 1, ..ClusterConfig::default() };
        let mut c = setup_with(config, mutant)?;
        c.settled_write(c.clients[0], 1)?;
        let down = c.members()?;
        for index in 1..8 {
            let value = c.settled_write(c.clients[0], index * SECOND)?;
            c.driver.flush(c.clients[0], 0)?;
            c.first_chunk()?;
            let survey = &c.driver.system.survey;
            let chunk = survey.chunks().iter().find(|chunk| chunk.file == Some(0) && chunk.index == index);
            if let Some(server) = chunk.and_then(|chunk| survey.slot(chunk.members[0])).filter(|slot| *slot != down[0])
            {
                return Ok((Blocked::begin(c, down, (index * SECOND, value))?, server));
            }
        }
        Err("scenario precondition failed: all chunks are on one server".into())
    }

    fn begin(mut c: Fixture, down: Vec<SlotId>, other: (u32, u64)) -> Result<Blocked, String> {
        c.kill(&down);
        let (write, value) = c.driver.begin_write(c.clients[0], 0, 0)?;
        c.driver.run_for(20 * S);
        ensure(c.driver.result(write).is_none(), "the write has ended without its replicas")?;
        Ok(Blocked { c, write, value, down, other })
    }

    fn read_other(&mut self, client: SlotId) -> Result<(), String> {
        let (block, value) = self.other;
        expect_value("read of another chunk", self.c.driver.read(client, 0, block)?, value)
    }

    fn overwrite_other(&mut self, client: SlotId) -> Result<(), String> {
        self.other.1 = self.c.driver.write(client, 0, self.other.0)?;
        self.read_other(client)
    }

    fn lower_min(&mut self) -> Result<(), String> {
        self.c.set_replicas((3, 1))?;
        // A dead writer may be reading until its session has expired (Y1).
        self.c.driver.run_until("the lower minimum", 40 * S, |s| first_chunk(s).is_some_and(|chunk| chunk.min == 1))
    }

    fn expect_completed_write(&mut self) -> Result<(), String> {
        let result = self.c.driver.wait(self.write)?;
        ensure(result == AppResult::Done, format!("the blocked write has ended with {result:?}"))?;
        expect_value("read of the write that was blocked", self.c.driver.read(self.c.clients[1], 0, 0)?, self.value)
    }
}

fn reads_beside_a_blocked_write(mutant: Option<&str>) -> Result<(), String> {
    let mut b = Blocked::with_one_replica_left(mutant)?;
    let [writer, reader] = [b.c.clients[0], b.c.clients[1]];
    b.read_other(writer)?;
    b.c.driver.read(writer, 0, 1)?;
    b.c.driver.begin(reader, AppOp::Read { file: 0, block: SECOND, count: 1 })?;
    b.c.driver.run_for(60 * S);
    b.read_other(writer)?;
    b.c.start(&b.down);
    b.expect_completed_write()?;
    b.c.driver.finish()
}

fn lower_min_ends_a_blocked_write(mutant: Option<&str>) -> Result<(), String> {
    let mut b = Blocked::with_one_replica_left(mutant)?;
    b.lower_min()?;
    b.expect_completed_write()?;
    b.overwrite_other(b.c.clients[0])?;
    b.c.driver.finish()
}

fn lower_min_after_the_writer_died(mutant: Option<&str>) -> Result<(), String> {
    let mut b = Blocked::with_one_replica_left(mutant)?;
    b.c.kill(&[b.c.clients[0]]);
    b.c.driver.run_for(5 * S);
    b.lower_min()?;
    b.overwrite_other(b.c.clients[1])?;
    b.c.driver.write(b.c.clients[1], 0, 0)?;
    b.c.driver.finish()
}

fn file_with_an_offline_chunk(mutant: Option<&str>) -> Result<(), String> {
    let (mut b, _) = Blocked::with_an_offline_chunk(mutant)?;
    let next = b.c.clients[1];
    b.c.kill(&[b.c.clients[0]]);
    b.read_other(next)?;
    let read = b.c.driver.begin(next, AppOp::Read { file: 0, block: 1, count: 1 })?;
    let (write, _) = b.c.driver.begin_write(next, 0, 2)?;
    b.c.driver.run_for(10 * S);
    b.overwrite_other(next)?;
    ensure(b.c.driver.result(read).is_none(), "the read of the offline chunk has ended")?;
    b.c.start(&b.down);
    b.c.driver.wait(read)?;
    ensure(b.c.driver.wait(write)? == AppResult::Done, "the write to the offline chunk has failed")?;
    b.c.driver.finish()
}

fn in_doubt_write_on_an_offline_chunk(mutant: Option<&str>) -> Result<(), String> {
    let (mut b, server) = Blocked::with_an_offline_chunk(mutant)?;
    let writer = b.c.clients[0];
    // The takeover of the other chunk needs the lease.
    b.c.power_cycle(&[server]);
    b.c.driver.run_for(20 * S);
    b.read_other(writer)?;
    b.overwrite_other(writer)?;
    b.c.start(&b.down);
    b.expect_completed_write()?;
    b.c.driver.finish()
}

fn read_as_the_last_replica_returns(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup_with(ClusterConfig { servers: 3, ..ClusterConfig::default() }, mutant)?;
    let value = c.settled_write(c.clients[0], 1)?;
    c.driver.flush(c.clients[0], 0)?;
    let [clean, dead, unclean] = c.three_members()?;
    c.driver.run_for(S);
    c.kill(&[clean, dead]);
    c.power_cycle(&[unclean]);
    c.driver.run_for(60 * S);
    let registrations =
        c.driver.rule_count(move |m| m.to == clean && matches!(m.msg, Msg::MdsToCs(MdsToCs::Registered { .. })));
    c.start(&[clean]);
    c.driver.run_until("the registration", 20 * S, |_| registrations.get() > 0)?;
    expect_value("read of the chunk", c.driver.read(c.clients[1], 0, 1)?, value)?;
    c.start(&[dead]);
    c.driver.finish()
}
