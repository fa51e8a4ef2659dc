//! Scenarios in which the members of a chunk lose power, and one of them does not answer afterwards.

use super::super::{ClusterConfig, Sizes};
use super::fixture::{Fixture, ensure, expect_value, setup, setup_with};
use super::restored::{restore, stop};
use crate::actor::{AdminOp, AppOp, AppResult, ByteOp, SlotId};
use crate::block;
use crate::catalog::Script;
use crate::disks::Tear;
use crate::world::{MS, S};
use wire::events::Kind;

/// Returns the name, description and script of every scenario in this file.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        (
            "idle-chunk-needs-no-third-member",
            "all hosts lose power and one stays off; a chunk that was not being written continues, and reports no loss",
            idle_chunk as Script,
        ),
        (
            "power-loss-after-first-write",
            "two members lose power just after the first write to an idle file, and the third is unreachable",
            after_first_write as Script,
        ),
        (
            "power-loss-spares-member-and-writer",
            "two members lose unflushed writes of a running writer, so the chunk waits for the unreachable third",
            spares_member_and_writer as Script,
        ),
        (
            "power-loss-includes-writer",
            "the writer's host has restarted too, so the chunk continues after a while, and the late member does not win",
            includes_writer as Script,
        ),
        (
            "stalled-chunks-spare-intact-ones",
            "two of four servers stay off; the many chunks with a single member left do not keep the others from continuing",
            stalled_chunks as Script,
        ),
        (
            "power-loss-and-removed-member",
            "the member that stays off is removed, and the chunk continues with its flushed writes instead of being lost",
            removed_member as Script,
        ),
        (
            "restored-members-wait-for-the-third",
            "two members return from backups that lack a flushed write, while the third is down",
            restored_members as Script,
        ),
    ]
}

/// Returns the cluster, with a wait of 5 s, and the value of block 0. Its write is long past, but was never flushed.
fn with_idle_file(mutant: Option<&str>) -> Result<(Fixture, u64), String> {
    let mut c = setup_with(ClusterConfig { waits_for_restarts: true, ..ClusterConfig::default() }, mutant)?;
    c.admin(AdminOp::SetPowerLossWait(5))?;
    c.settled_write(c.clients[0], 0)?;
    let value = c.settled_write(c.clients[0], 0)?;
    c.driver.run_for(20 * S);
    Ok((c, value))
}

/// Writes block 0 twice, of which the members hold the second in memory only. Returns both values.
fn write_and_overwrite(c: &mut Fixture) -> Result<[u64; 2], String> {
    let flushed = c.settled_write(c.clients[0], 0)?;
    c.driver.flush(c.clients[0], 0)?;
    Ok([flushed, c.settled_write(c.clients[0], 0)?])
}

/// Powers the servers' hosts and those of `clients` off, and all but that of `member` on again. That one keeps what it has received.
fn cut_power(c: &mut Fixture, clients: &[SlotId], member: SlotId) {
    let missing = c.driver.world.slot(member).host;
    let mut others = c.driver.world.server_hosts();
    others.retain(|host| *host != missing);
    others.extend(clients.iter().map(|client| c.driver.world.slot(*client).host));
    c.driver.power_off(&[missing], Tear::All);
    c.driver.power_off(&others, Tear::None);
    c.driver.run_for(S);
    others.into_iter().for_each(|host| c.driver.world.power_on(host));
}

fn power_on(c: &mut Fixture, member: SlotId) {
    let host = c.driver.world.slot(member).host;
    c.driver.world.power_on(host);
}

/// Checks that a read of block 0 does not complete for 20 s.
fn ensure_read_waits(c: &mut Fixture) -> Result<(), String> {
    let read = c.driver.begin(c.clients[1], AppOp::Read { file: 0, block: 0, count: 1 })?;
    c.driver.run_for(20 * S);
    ensure(c.driver.result(read).is_none(), "the chunk has continued without the third member")
}

fn idle_chunk(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    c.settled_write(c.clients[0], 0)?;
    let value = c.settled_write(c.clients[0], 0)?;
    c.driver.run_for(20 * S);
    let [.., missing] = c.three_members()?;
    cut_power(&mut c, &[], missing);
    expect_value("read of an old write", c.driver.read(c.clients[1], 0, 0)?, value)?;
    c.settled_write(c.clients[1], 1)?;
    c.driver.flush(c.clients[0], 0)?;
    ensure(c.events(Kind::Lost)?.is_empty(), "a loss was reported")?;
    power_on(&mut c, missing);
    c.driver.finish()
}

fn after_first_write(mutant: Option<&str>) -> Result<(), String> {
    let (mut c, _) = with_idle_file(mutant)?;
    let ([first, second, spared], all) = (c.three_members()?, c.driver.world.all_slots());
    // The intent is not durable yet when a write from memory would be acknowledged.
    [first, second].into_iter().for_each(|member| c.driver.world.slow_disk(member, 100, 200 * MS));
    let value = c.driver.write(c.clients[0], 0, 0)?;
    c.partition(spared, &all);
    c.power_cycle(&[first, second]);
    let read = c.driver.begin(c.clients[1], AppOp::Read { file: 0, block: 0, count: 1 })?;
    c.driver.run_for(20 * S);
    c.heal_partition(spared, &all);
    c.driver.wait(read)?;
    expect_value("read of a write that one host still holds", c.driver.read(c.clients[1], 0, 0)?, value)?;
    c.driver.finish()
}

fn spares_member_and_writer(mutant: Option<&str>) -> Result<(), String> {
    let (mut c, _) = with_idle_file(mutant)?;
    let [_, value] = write_and_overwrite(&mut c)?;
    let ([first, second, spared], all) = (c.three_members()?, c.driver.world.all_slots());
    c.partition(spared, &all);
    c.power_cycle(&[first, second]);
    ensure_read_waits(&mut c)?;
    c.heal_partition(spared, &all);
    expect_value("read of a write that one host still holds", c.driver.read(c.clients[1], 0, 0)?, value)?;
    c.driver.finish()
}

fn includes_writer(mutant: Option<&str>) -> Result<(), String> {
    let (mut c, _) = with_idle_file(mutant)?;
    let [flushed, _] = write_and_overwrite(&mut c)?;
    let ([.., missing], writer, reader) = (c.three_members()?, c.clients[0], c.clients[1]);
    cut_power(&mut c, &[writer], missing);
    expect_value("read of flushed data", c.driver.read(reader, 0, 0)?, flushed)?;
    ensure(c.events(Kind::Lost)?.len() == 1, "the loss was not reported once")?;
    power_on(&mut c, missing);
    c.until_three_members("the repair", 60 * S)?;
    expect_value("read after the late member has returned", c.driver.read(reader, 0, 0)?, flushed)?;
    c.driver.finish()
}

fn stalled_chunks(mutant: Option<&str>) -> Result<(), String> {
    // About half of them have both missing servers as members, which is more than the 64 takeovers that can run.
    const CHUNKS: u32 = 300;
    // A larger file would be checked in batches, after the small one.
    const CHUNKS_PER_FILE: u32 = 15;
    const FIRST_FILE: u32 = 5;
    let place =
        |nth: u32| (FIRST_FILE + nth / CHUNKS_PER_FILE, u64::from(nth % CHUNKS_PER_FILE) << types::CHUNK_LOG2_MIN);
    let sizes = Sizes { segments: 64, ..Sizes::SMALL };
    let mut c = setup_with(ClusterConfig { waits_for_restarts: true, sizes, ..ClusterConfig::default() }, mutant)?;
    let (writer, reader) = (c.clients[0], c.clients[1]);
    let data = [false, true].map(|is_second| block::half(1, is_second)).concat();
    for (file, at) in (0..CHUNKS).map(place) {
        c.driver.bytes(writer, file, ByteOp::Write { at: Some(at), data: data.clone(), buffered: false })?;
    }
    // The takeovers begin in the order of the files.
    let value = c.driver.write(writer, 1, 0)?;
    c.driver.run_for(20 * S);
    let members = c.members_in(1)?;
    let missing = [members[0], c.non_member(&members)?];
    c.kill(&missing);
    let others = Vec::from_iter(c.cs.iter().copied().filter(|server| !missing.contains(server)));
    c.power_cycle(&others);
    c.driver.run_for(20 * S);
    expect_value("read of a chunk with two members", c.driver.read(reader, 1, 0)?, value)?;
    c.start(&missing);
    for (file, at) in (0..CHUNKS).map(place) {
        let read = c.driver.bytes(reader, file, ByteOp::Read { at, length: 1 })?;
        ensure(read == AppResult::Bytes(vec![1]), format!("read of byte {at} of file {file}: {read:?}"))?;
    }
    c.driver.finish()
}

fn removed_member(mutant: Option<&str>) -> Result<(), String> {
    let (mut c, _) = with_idle_file(mutant)?;
    let [flushed, _] = write_and_overwrite(&mut c)?;
    let [.., missing] = c.three_members()?;
    cut_power(&mut c, &[], missing);
    ensure_read_waits(&mut c)?;
    c.release(missing)?;
    expect_value("read of flushed data", c.driver.read(c.clients[1], 0, 0)?, flushed)?;
    ensure(c.driver.flush(c.clients[0], 0).is_err(), "the writer's flush did not report the loss")?;
    power_on(&mut c, missing);
    c.driver.finish()
}

fn restored_members(mutant: Option<&str>) -> Result<(), String> {
    let (mut c, _) = with_idle_file(mutant)?;
    let [first, second, third] = c.three_members()?;
    let mut backups = Vec::new();
    for member in [first, second] {
        stop(&mut c, member)?;
        backups.push((member, c.driver.world.slot(member).disk.memory.fork()));
        c.start(&[member]);
        c.driver.run_for(3 * S);
    }
    let [_, value] = write_and_overwrite(&mut c)?;
    c.driver.flush(c.clients[0], 0)?;
    ensure(c.three_members()? == [first, second, third], "a member was dropped before it was restored")?;
    c.kill(&[first, second, third]);
    backups.into_iter().for_each(|(member, backup)| restore(&mut c, member, backup));
    c.start(&[first, second]);
    ensure_read_waits(&mut c)?;
    c.start(&[third]);
    expect_value("read of flushed data", c.driver.read(c.clients[1], 0, 0)?, value)?;
    c.driver.finish()
}
