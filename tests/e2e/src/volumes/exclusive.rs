//! A guest on an exclusive volume migrates between two owners. It is then frozen with its gateway, replaced, and thawed.
//! Another one migrates over vhost-user.

use super::guests::{finish_load, import_root, root_options, start_load, wait_for_writes};
use super::run_parts;
use anyhow::{Result, ensure};
use guest::{Image, Machine, Options, QEMU, TIMEOUT};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::process::Command;
use testkit::arguments::Arguments;
use testkit::manual_cluster::ManualCluster;
use testkit::process::wait_until;

const MIGRATIONS: usize = 5;
const ROUND_TRIPS: usize = 10;
/// The root file system ends here. Each guest fills the rest of the disk with its own letter.
const ROOT_MIB: u64 = 1024;
const MARKED_MIB: u64 = 4;

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    run_parts(a, &[("qemu", qemu), ("vhost-user", vhost_user)])
}

fn qemu(cluster: &mut ManualCluster) -> Result<String> {
    cluster.create(1, 2, "2:2")?;
    cluster.ok("set-config volume.access=exclusive")?;
    let image = import_root(cluster)?;
    cluster.ok(&format!("volume resize vm1 --size {}M", ROOT_MIB + MARKED_MIB))?;
    let (mut here, mut there) = ("one", "two");
    [here, there].iter().try_for_each(|owner| start_gateway(cluster, owner))?;
    let mut machine = Machine::start(&image, &options(cluster, here)?)?;
    start_load(&mut machine)?;
    ensure!(Machine::start(&image, &options(cluster, there)?).is_err(), "the guest has started twice");

    for round in 0..MIGRATIONS {
        if round == MIGRATIONS / 2 {
            cluster.ok(&format!("volume migrate vm1 --to {there}"))?;
            cancel_migration(cluster, &mut machine, &image, &options(cluster, there)?)?;
            ensure!(cluster.json("volume migrate vm1 --abort")?["owner"] == here);
            wait_for_writes(&mut machine)?;
        }
        if round == MIGRATIONS - 1 {
            cluster.ok("volume resize vm1 --size 2G")?;
        }
        migrate(cluster, &mut machine, &image, (there, &options(cluster, there)?))?;
        (here, there) = (there, here);
    }
    // QEMU has learned the size by attaching the disk again, and tells the guest only on request.
    machine.qmp("block_resize", &format!(r#"{{"node-name": "disk", "size": {}}}"#, 2u64 << 30))?;
    wait_for_size(&mut machine, 2 << 10)?;
    take_over(cluster, machine, &image, (here, there))?;
    Ok(format!(
        "fio verified across {MIGRATIONS} migrations and a cancelled one; no write of a frozen guest took effect after a forced \
         attach, and fsck is clean"
    ))
}

fn vhost_user(cluster: &mut ManualCluster) -> Result<String> {
    cluster.create(1, 2, "2:2")?;
    cluster.ok("set-config volume.access=exclusive")?;
    let image = import_root(cluster)?;
    let start_gateway = |cluster: &mut ManualCluster, owner: &str| {
        cluster.start_gateway(owner, &format!("vhost-user vm1 --socket {owner}.sock --owner {owner} --standby"))
    };
    let options = |cluster: &ManualCluster, owner: &str| {
        anyhow::Ok(Options {
            shared_memory: true,
            ..root_options("-chardev", &cluster.path(&format!("{owner}.sock")))?
        })
    };
    let (mut here, mut there, mut mib) = ("one", "two", ROOT_MIB);
    start_gateway(cluster, here)?;
    let mut machine = Machine::start(&image, &options(cluster, here)?)?;
    start_gateway(cluster, there)?;
    start_load(&mut machine)?;
    ensure!(Machine::start(&image, &options(cluster, there)?).is_err(), "the guest has started twice");
    for round in 0..2 * ROUND_TRIPS {
        match round % 5 {
            1 => {
                cluster.ok(&format!("volume migrate vm1 --to {there}"))?;
                cancel_migration(cluster, &mut machine, &image, &options(cluster, there)?)?;
                ensure!(cluster.json("volume migrate vm1 --abort")?["owner"] == here);
                wait_for_writes(&mut machine)?;
            }
            2 => {
                mib += 64;
                cluster.ok(&format!("volume resize vm1 --size {mib}M"))?;
                wait_for_size(&mut machine, mib)?;
            }
            3 => {
                cluster.kill(here)?;
                start_gateway(cluster, here)?;
                wait_for_writes(&mut machine)?;
            }
            _ => {}
        }
        migrate(cluster, &mut machine, &image, (there, &options(cluster, there)?))?;
        (here, there) = (there, here);
    }
    finish_load(machine, cluster)?;
    Ok(format!(
        "fio verified across {ROUND_TRIPS} migrations there and back, with cancelled ones, growth and killed gateways"
    ))
}

fn migrate(
    cluster: &ManualCluster,
    machine: &mut Machine,
    image: &Image,
    (to, options): (&str, &Options),
) -> Result<()> {
    cluster.ok(&format!("volume migrate vm1 --to {to}"))?;
    machine.migrate(image, options)?;
    ensure!(cluster.json("volume migrate vm1 --finish")?["owner"] == to);
    wait_for_writes(machine)
}

fn wait_for_size(machine: &mut Machine, mib: u64) -> Result<()> {
    machine
        .run_ok(&format!("until [ $(blockdev --getsize64 /dev/vda) = {} ]; do sleep 0.2; done", mib << 20), TIMEOUT)
        .map(drop)
}

fn start_gateway(cluster: &mut ManualCluster, owner: &str) -> Result<()> {
    cluster.start_gateway(owner, &format!("nbd --socket {owner}.sock --owner {owner}"))
}

fn options(cluster: &ManualCluster, owner: &str) -> Result<Options> {
    root_options("-blockdev", &cluster.path(&format!("{owner}.sock")))
}

fn wait_for_migration(machine: &mut Machine, status: &str) -> Result<()> {
    let wanted = format!(r#""status": "{status}""#);
    wait_until(&wanted, TIMEOUT, || machine.qmp("query-migrate", "{}").is_ok_and(|state| state.contains(&wanted)))?;
    Ok(())
}

fn cancel_migration(cluster: &ManualCluster, machine: &mut Machine, image: &Image, to: &Options) -> Result<()> {
    let uri = format!("unix:{}", cluster.path("cancelled.sock").display());
    let _destination = machine.start_destination(Command::new(QEMU), image, to, &uri)?;
    // At this rate it never completes.
    machine.qmp("migrate-set-parameters", r#"{"max-bandwidth": 65536}"#)?;
    machine.qmp("migrate", &format!(r#"{{"uri": {uri:?}}}"#))?;
    wait_for_migration(machine, "active")?;
    wait_for_writes(machine)?;
    machine.qmp("migrate_cancel", "{}")?;
    wait_for_migration(machine, "cancelled")?;
    machine.qmp("migrate-set-parameters", r#"{"max-bandwidth": 1073741824}"#).map(drop)
}

/// A script that defines `mark`, which fills the end of the disk with `letter`.
fn marker(letter: char) -> String {
    format!(
        "dd if=/dev/zero bs=1M count={MARKED_MIB} | tr '\\0' {letter} >/tmp/mark
         mark() {{ dd if=/tmp/mark of=/dev/vda bs=1M seek={ROOT_MIB} oflag=direct conv=notrunc; }}"
    )
}

fn take_over(cluster: &mut ManualCluster, mut old: Machine, image: &Image, (from, to): (&str, &str)) -> Result<()> {
    let mark_for_ever = "mark; (set +e; while :; do mark; done) >/dev/null 2>&1 &";
    old.run_ok(&format!("{}\n{mark_for_ever}", marker('o')), TIMEOUT)?;
    wait_for_writes(&mut old)?;
    // The guest runs a little longer, so that it has requests in flight.
    let qemu = Pid::from_raw(old.pid().cast_signed());
    cluster.process(from)?.signal(Signal::SIGSTOP)?;
    std::thread::sleep(std::time::Duration::from_secs(1));
    testkit::process::send_signal(qemu, Signal::SIGSTOP)?;

    cluster.ok(&format!("volume attach vm1 --to {to} --force"))?;
    let mut new = Machine::start(image, &options(cluster, to)?)?;
    new.run_ok(&format!("{}\nmark", marker('n')), TIMEOUT)?;
    start_load(&mut new)?;
    cluster.process(from)?.signal(Signal::SIGCONT)?;
    kill(qemu, Signal::SIGCONT)?;
    wait_until("the old guest to get I/O errors", TIMEOUT, || old.log().contains("I/O error"))?;
    finish_load(new, cluster)?;
    let foreign = cluster
        .sh(&format!("dd if=after.raw bs=1M skip={ROOT_MIB} count={MARKED_MIB} status=none | tr -d n | wc -c"))?;
    ensure!(foreign.trim() == "0", "{} bytes are not the new guest's", foreign.trim());

    // The old guest stays out of a volume that has no owner, also through a new gateway.
    cluster.ok("volume detach vm1")?;
    cluster.kill(from)?;
    start_gateway(cluster, from)?;
    cluster.process(from)?.wait_for(&format!("process {qemu} has been fenced"), 0, TIMEOUT)?;
    cluster.sh("pstorage volume export -q vm1 last.raw; cmp after.raw last.raw").map(drop)
}
