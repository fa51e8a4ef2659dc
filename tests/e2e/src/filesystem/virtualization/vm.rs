//! Boots a virtual machine from an image on the mount and live-migrates it while fio writes and verifies inside the
//! guest.

use super::{FROM, Fixture, TIMEOUT, TO};
use anyhow::{Context, Result, ensure};
use guest::{Image, Machine, Options, QEMU};
use serde_json::Value;
use std::time::{Duration, Instant};
use testkit::figure::Pause;
use testkit::hosts::address;
use testkit::tools;

/// The limit is below the session timeout, which the new host must not have to wait for.
const MIGRATION_PAUSE: Pause = Pause::new(Duration::from_secs(1), Duration::from_secs(20));
/// Interval for polling the guest's I/O counters.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The guest's fio verifies its writes after this many.
const BACKLOG: u64 = 512;
/// Maximum traffic to the destination in addition to guest memory: about a quarter of the data in the image.
const MAX_EXTRA_TRAFFIC: u64 = 24 << 20;

/// Final size of the guest's disk, twice its initial size.
const GROWN_SIZE: u64 = 2 << 30;

/// Returns the number of guest reads and writes that this QEMU process has completed.
fn io_counts(machine: &mut Machine) -> Result<(u64, u64)> {
    let disks: Value = serde_json::from_str(&machine.qmp("query-blockstats", "{}")?)?;
    let stats = &disks[0]["stats"];
    stats["rd_operations"].as_u64().zip(stats["wr_operations"].as_u64()).context("the guest has no disk")
}

fn wait_for_writes(machine: &mut Machine, writes: u64) -> Result<()> {
    let started = Instant::now();
    while io_counts(machine)?.1 <= writes {
        ensure!(started.elapsed() < TIMEOUT, "timed out waiting for the guest to write: {}", machine.log());
        std::thread::sleep(POLL_INTERVAL * 5);
    }
    Ok(())
}

pub(super) fn run(fx: &mut Fixture, format: &str) -> Result<String> {
    tools::require_program(QEMU, "qemu-system-x86")?;
    tools::require_program("qemu-img", "qemu-utils")?;
    let image = Image::build(&fx.dir.join(format!("guest-{format}")), &[])?;
    fx.sh(FROM, &format!("qemu-img convert -f raw -O {format} {:?} guest.{format}", image.disk()))?;
    let drive = format!("file={}/guest.{format},format={format},if=virtio,cache=none", fx.cluster.point().display());
    let options = Options { attach_root: false, qemu_arguments: vec!["-drive".into(), drive], ..Options::default() };

    let started = Instant::now();
    let mut from = Machine::start_with(fx.hosts.host(FROM).command(QEMU)?, &image, &options)?;
    let boot = started.elapsed().as_secs_f64();
    // fio writes each block only once, so a lost write cannot be masked by an older one.
    let fio = format!(
        "fio --name=guest --thread --filename=/data --size=256m --bs=4k --rw=randwrite --direct=1 --fsync=32 \
         --rate_iops=,200 --verify=crc32c --verify_backlog={BACKLOG} --verify_fatal=1 --verify_state_save=0 --eta=never"
    );
    from.run_ok(&format!("({fio} || true; touch /tmp/ended) >/tmp/fio 2>&1 &"), TIMEOUT)?;
    wait_for_writes(&mut from, 2 * BACKLOG)?;
    // Image locks work across hosts, so the same machine cannot be started twice.
    let twice = fx.sh(TO, &format!("! qemu-io -f {format} -c quit guest.{format} 2>&1"))?;
    ensure!(twice.contains("lock"), "a second writer was not rejected by the image lock: {twice}");

    let uri = format!("tcp:{}:4444", address(TO));
    let mut to = from.start_destination(fx.hosts.host(TO).command(QEMU)?, &image, &options, &uri)?;
    let before = fx.received()?;
    let (pause, memory) = migrate(&mut from, &mut to, &uri).with_context(|| to.log())?;
    let beside = (fx.received()? - before).saturating_sub(memory);
    from.quit()?;
    // By this point the guest has verified on the destination what it last wrote on the source.
    wait_for_writes(&mut to, 3 * BACKLOG)?;
    let (verified, _) = io_counts(&mut to)?;

    to.qmp("block_resize", &format!(r#"{{"device": "virtio0", "size": {GROWN_SIZE}}}"#))?;
    let finish = "resize2fs /dev/vda; killall fio; until [ -e /tmp/ended ]; do sleep 0.1; done; cat /tmp/fio";
    let output = to.run_ok(finish, TIMEOUT)?;
    ensure!(output.contains("err= 0") && verified >= BACKLOG, "the guest's fio run failed or was incomplete: {output}");
    to.power_off()?;
    let copy = fx.dir.join("after.raw");
    let check = if format == "raw" { "" } else { "qemu-img check guest.qcow2 >&2;" };
    let fsck =
        fx.sh(FROM, &format!("{check} qemu-img convert -f {format} guest.{format} {copy:?}; e2fsck -fn {copy:?}"))?;
    ensure!(
        fsck.contains(&format!("/{} blocks", GROWN_SIZE / 4096)),
        "the file system has not grown: {fsck}; guest output: {output}"
    );
    let line = format!(
        "booted in {boot:.0} s, migrated with an I/O pause of at most {:.2} s, received {} MiB of memory and \
         {:.1} MiB of other traffic, ext4 grown online, fio and fsck clean",
        pause.as_secs_f64(),
        memory >> 20,
        beside as f64 / f64::from(1 << 20)
    );
    ensure!(beside <= MAX_EXTRA_TRAFFIC, "other traffic over {} MiB: {line}", MAX_EXTRA_TRAFFIC >> 20);
    MIGRATION_PAUSE.check(&format!("I/O pause in the migration of a {format} image"), pause)?;
    Ok(line)
}

/// Live-migrates the guest. Returns an upper bound on its I/O pause and the bytes of memory sent.
///
/// The guest's clock stops during migration, so the pause is measured from outside and rounded up to whole poll
/// intervals.
fn migrate(from: &mut Machine, to: &mut Machine, uri: &str) -> Result<(Duration, u64)> {
    // QEMU's own downtime target, in milliseconds.
    from.qmp("migrate-set-parameters", r#"{"downtime-limit": 100}"#)?;
    let started = Instant::now();
    let mut seen = (io_counts(from)?, io_counts(to)?);
    from.qmp("migrate", &format!(r#"{{"uri": "{uri}"}}"#))?;
    let (mut last_poll, mut progress, mut pause) = (started, started, Duration::ZERO);
    loop {
        std::thread::sleep(POLL_INTERVAL);
        let poll_time = Instant::now();
        let now = (io_counts(from)?, io_counts(to)?);
        if std::mem::replace(&mut seen, now) != now {
            pause = pause.max(progress.elapsed());
            progress = last_poll;
        }
        last_poll = poll_time;
        let state: Value = serde_json::from_str(&from.qmp("query-migrate", "{}")?)?;
        let (_, (_, writes)) = now;
        if state["status"] == "completed" && writes > BACKLOG / 4 {
            return Ok((
                pause,
                state["ram"]["transferred"].as_u64().context("QEMU did not report the transferred memory")?,
            ));
        }
        ensure!(
            state["status"] != "failed" && started.elapsed() < TIMEOUT,
            "the migration failed or timed out: {state}"
        );
    }
}
