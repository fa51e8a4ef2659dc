//! Background work finishes beside several users of a volume, and a chunk without servers holds up only its own I/O.

use crate::{MIB, cluster};
use anyhow::{Result, ensure};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use testkit::block_client::{BlockClient, NbdClient, Request};
use testkit::manual_cluster::{ManualCluster, pattern};

const BLOCK: usize = 4096;
const BLOCKED_WRITE: u16 = 1;
const READ: u16 = 2;
/// The start of the second chunk of a volume with small chunks.
const SECOND_CHUNK: u64 = 4 * MIB as u64;

fn connect(c: &mut ManualCluster, gateway: &str, export: &str) -> Result<NbdClient> {
    c.start_gateway(gateway, &format!("nbd --socket {gateway}.sock"))?;
    NbdClient::connect(&c.path(&format!("{gateway}.sock")), export)
}

fn fill(guest: &mut NbdClient, mebibytes: usize) -> Result<()> {
    let data = pattern(0, MIB);
    for offset in (0..mebibytes).map(|nth| (nth * MIB) as u64) {
        guest.run(Request::Write { offset, data: &data, fua: false })?;
    }
    guest.run(Request::Flush).map(drop)
}

#[test]
fn repair_drain_and_scrub_finish_while_a_guest_and_a_backup_take_turns() -> Result<()> {
    let mut c = cluster("progress-two-users", 1, 3, "3:2")?;
    c.ok("volume create vm --size 64M")?;
    let mut guest = connect(&mut c, "first", "vm")?;
    fill(&mut guest, 64)?;
    let mut backup = connect(&mut c, "second", "vm:ro")?;
    c.add_cs(4)?;
    c.add_cs(5)?;
    c.wait_healthy(1, 5)?;
    let is_done = AtomicBool::new(false);
    let take_turns = || {
        for round in (0..=u8::MAX).cycle().take_while(|_| !is_done.load(Ordering::Relaxed)) {
            let (offset, data) = (u64::from(round) * 61 * BLOCK as u64, pattern(round, BLOCK));
            guest.run(Request::Write { offset, data: &data, fua: false })?;
            let read = backup.run(Request::Read { offset, length: BLOCK as u32 })?;
            ensure!(read == data, "the backup has read old data at offset {offset}");
            std::thread::sleep(Duration::from_millis(10));
        }
        Ok(())
    };
    let mut maintain = || {
        let (dead, drained) = (c.id("cs1")?, c.id("cs2")?);
        c.kill("cs1")?;
        c.ok(&format!("disk remove {dead}"))?;
        c.ok(&format!("disk remove {drained}"))?;
        c.wait_healthy(1, 3)?;
        c.ok("scrub /.volumes/vm").map(drop)
    };
    std::thread::scope(|scope| {
        let users = scope.spawn(take_turns);
        let maintained = maintain();
        is_done.store(true, Ordering::Relaxed);
        users.join().expect("the users do not panic").and(maintained)
    })
}

/// Returns a cluster with one of three servers left, and a guest whose write to the first chunk waits.
fn block_a_write(test: &str) -> Result<(ManualCluster, NbdClient)> {
    let mut c = cluster(test, 1, 3, "3:2")?;
    c.ok("set-attr -p / chunk-size=4M")?;
    c.ok("volume create vm --size 7M --access exclusive")?;
    let mut guest = connect(&mut c, "first", "vm")?;
    fill(&mut guest, 7)?;
    assert_eq!(c.json("fs du --allocated /.volumes/vm")?[0]["allocated"], 3 * 7 * MIB);
    c.kill("cs2 cs3")?;
    guest.submit(BLOCKED_WRITE, Request::Write { offset: 0, data: &pattern(1, BLOCK), fua: false });
    guest.send()?;
    c.wait_status("the chunks to be blocked", |status| status["report"]["blocked"] == 2)?;
    Ok((c, guest))
}

fn read_beside_the_write(guest: &mut NbdClient, offset: u64) -> Result<()> {
    guest.submit(READ, Request::Read { offset, length: MIB as u32 });
    ensure!(guest.receive()? == (READ, pattern(0, MIB)), "the read at offset {offset} was not answered correctly");
    Ok(())
}

fn run_reports(c: &ManualCluster) -> Result<()> {
    for command in [
        "volume list",
        "volume info vm",
        "fs ls -l /.volumes",
        "fs info /.volumes/vm",
        "attr get -p /.volumes/vm",
        "fs du --allocated /.volumes",
        "fs du --allocated /.volumes/vm",
        "space",
    ] {
        c.ok(command)?;
    }
    Ok(())
}

#[test]
fn a_blocked_write_stops_no_read_and_a_lower_minimum_ends_it() -> Result<()> {
    let (mut c, mut guest) = block_a_write("progress-lower-min")?;
    run_reports(&c)?;
    read_beside_the_write(&mut guest, SECOND_CHUNK)?;
    read_beside_the_write(&mut guest, MIB as u64)?;
    // It waits for the write, and holds the volume's lock meanwhile.
    c.spawn_command("resize", c.command("volume resize vm --size 4G"))?;
    std::thread::sleep(std::time::Duration::from_secs(1));
    c.ok("volume set vm --replicas 3:1")?;
    ensure!(guest.receive()?.0 == BLOCKED_WRITE);
    ensure!(guest.run(Request::Read { offset: 0, length: BLOCK as u32 })? == pattern(1, BLOCK));
    Ok(())
}

#[test]
fn a_volume_with_a_blocked_write_can_be_detached_and_deleted() -> Result<()> {
    let (c, guest) = block_a_write("progress-delete")?;
    c.ok("volume detach vm --force")?;
    run_reports(&c)?;
    drop(guest);
    c.ok("volume delete vm")?;
    ensure!(!c.ok("volume list")?.contains("vm"));
    Ok(())
}

#[test]
fn commands_answer_after_the_gateway_and_all_servers_of_a_volume_have_died() -> Result<()> {
    let (mut c, _guest) = block_a_write("progress-offline")?;
    c.kill("cs1 first")?;
    c.wait_status("the chunks to be offline", |status| status["report"]["offline"] == 2)?;
    run_reports(&c)?;
    c.ok("volume set vm --replicas 3:1")?;
    c.start("cs1")?;
    let mut guest = connect(&mut c, "second", "vm")?;
    read_beside_the_write(&mut guest, SECOND_CHUNK)?;
    guest.run(Request::Write { offset: 0, data: &pattern(2, BLOCK), fua: true }).map(drop)
}
