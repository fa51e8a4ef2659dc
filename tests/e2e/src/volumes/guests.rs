//! Runs Debian guests on volumes: as their root disks, through their iSCSI initiator, and mapped inside the guest.

use super::{ISCSI_PORT, manual, run_parts};
use anyhow::{Context, Result, ensure};
use guest::{HOST_ADDRESS, Image, Machine, Options, TIMEOUT};
use std::net::SocketAddr;
use std::path::Path;
use testkit::arguments::Arguments;
use testkit::manual_cluster::{ManualCluster, NAME};
use testkit::process::wait_until;

/// Writes and verifies a file in the current directory.
pub(super) const FIO: &str = "fio --name=load --thread --size=8m --bsrange=4k-128k --rw=randwrite --direct=1 --ioengine=libaio \
                   --iodepth=16 --fsync=32 --verify=crc32c --verify_fatal=1 --verify_state_save=0 --eta=never";
/// The ports of a metadata server.
const MDS_PORTS: [u16; 2] = [2510, 2511];
const SECRET: &str = "secret-of-host1";

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    let multipath = super::multipath::guest::run;
    run_parts(
        a,
        &[
            ("nbd", nbd),
            ("vhost-user", vhost_user),
            ("snapshots", snapshots),
            ("iscsi", iscsi),
            ("multipath", multipath),
            ("map", map),
            ("full", full),
        ],
    )
}

fn nbd(cluster: &mut ManualCluster) -> Result<String> {
    cluster.create(1, 2, "2:2")?;
    let image = import_root(cluster)?;
    cluster.start_gateway("source", "nbd --socket source.sock")?;
    cluster.start_gateway("destination", "nbd --socket destination.sock")?;
    let mut machine = Machine::start(&image, &root_options("-blockdev", &cluster.path("source.sock"))?)?;
    start_load(&mut machine)?;
    cluster.kill("source")?;
    cluster.start_gateway("source", "nbd --socket source.sock")?;
    wait_for_writes(&mut machine)?;
    machine.migrate(&image, &root_options("-blockdev", &cluster.path("destination.sock"))?)?;
    wait_for_writes(&mut machine)?;
    cluster.stop("source")?;
    finish_load(machine, cluster)?;
    Ok("booted; fio and fsck clean after a killed gateway and a live migration to another".into())
}

fn vhost_user(cluster: &mut ManualCluster) -> Result<String> {
    const GATEWAY: &str = "vhost-user vm1 --socket disk.sock";
    cluster.create(1, 2, "2:2")?;
    let image = import_root(cluster)?;
    cluster.start_gateway("gateway", GATEWAY)?;
    let options = Options { shared_memory: true, ..root_options("-chardev", &cluster.path("disk.sock"))? };
    let mut machine = Machine::start(&image, &options)?;
    start_load(&mut machine)?;
    cluster.kill("gateway")?;
    cluster.start_gateway("gateway", GATEWAY)?;
    wait_for_writes(&mut machine)?;
    cluster.ok("volume resize vm1 --size 2G")?;
    machine.run_ok("until [ $(blockdev --getsize64 /dev/vda) = $((2 << 30)) ]; do sleep 0.2; done", TIMEOUT)?;
    finish_load(machine, cluster)?;
    Ok("booted; fio and fsck clean after a killed gateway and online growth".into())
}

/// Boots from a clone, takes its first snapshot under load, and reads that in a second guest, all over vhost-user.
fn snapshots(cluster: &mut ManualCluster) -> Result<String> {
    cluster.create(1, 2, "2:2")?;
    testkit::snapshots::start_agents(cluster, 60_000)?;
    let image = import_root(cluster)?;
    cluster.sh("pstorage volume rename vm1 template; pstorage volume snapshot template@new; pstorage volume clone template@new vm1")?;
    cluster.start_gateway("gateway", "vhost-user vm1 --socket disk.sock")?;
    let options = Options { shared_memory: true, ..root_options("-chardev", &cluster.path("disk.sock"))? };
    let mut machine = Machine::start(&image, &options)?;
    start_load(&mut machine)?;
    machine.run_ok("echo before >/witness; sync /witness", TIMEOUT)?;
    cluster.ok("volume snapshot vm1@busy")?;
    machine.run_ok("echo after >/witness; sync /witness", TIMEOUT)?;
    finish_load(machine, cluster)?;

    cluster.start_gateway("snapshot", "vhost-user vm1@busy --socket snapshot.sock")?;
    let mut options = options;
    let second = format!(
        "-chardev socket,id=old,path={} -device vhost-user-blk-pci,chardev=old",
        cluster.path("snapshot.sock").display()
    );
    options.qemu_arguments.extend(second.split(' ').map(String::from));
    let mut machine = Machine::start(&image, &options)?;
    let script = "test $(blockdev --getro /dev/vdb) = 1; grep -x after /witness; head -c 67108864 /dev/vdb | sha1sum";
    let read = machine.run_ok(script, TIMEOUT)?;
    let exported =
        cluster.sh("pstorage volume export -q vm1@busy busy.raw >&2; head -c 67108864 busy.raw | sha1sum")?;
    ensure!(read.contains(exported.trim()), "the guest has read other data than the export: {read}");
    // Exit code 1 means that the journal was replayed.
    cluster.sh("PATH=$PATH:/sbin; e2fsck -p -E journal_only busy.raw || test $? = 1; debugfs -R 'cat /witness' busy.raw | grep -x before")?;
    power_off(machine)?;
    Ok("booted from a clone; fio and fsck clean across its first snapshot, which a guest then read".into())
}

/// Follows the iSCSI guide on both sides.
fn iscsi(cluster: &mut ManualCluster) -> Result<String> {
    const PORTAL: &str = "10.0.0.1";
    cluster.create(1, 2, "2:2")?;
    let commands = manual::example(manual::ISCSI, "iscsi create")?.replace(PORTAL, &cluster.address(1).to_string());
    let (setup, serve) = commands.trim().rsplit_once("\npstorage ").context("the guide starts no gateway")?;
    cluster.sh(&format!("echo {SECRET} | {{\n{setup}\n}}"))?;
    cluster.start_gateway("gateway", serve)?;

    let options = Options { host_address: cluster.address(1), host_ports: vec![ISCSI_PORT], ..Options::default() };
    let mut machine = Machine::start(&Image::build(&cluster.path("guest"), &[])?, &options)?;
    machine.run_ok("modprobe -a iscsi_tcp sd_mod; iscsid", TIMEOUT)?;
    let login = manual::example(manual::ISCSI, "--login")?.replace(PORTAL, HOST_ADDRESS);
    let refused = machine.run(&login.replace("SECRET", "not-the-secret"), TIMEOUT)?;
    ensure!(refused.status != 0 && refused.text.contains("authorization"), "a wrong secret gave {refused:?}");
    machine.run_ok(&login.replace("SECRET", SECRET), TIMEOUT)?;
    machine.run_ok("until [ -b /dev/sda ]; do sleep 0.2; done", TIMEOUT)?;
    check_device(&mut machine, "/dev/sda")?;
    cluster.ok("iscsi lun-grow -t store -l 0 -s 101G")?;
    let grow =
        "until [ $(blockdev --getsize64 /dev/sda) = $((101 << 30)) ]; do iscsiadm -m session --rescan; sleep 0.5; done";
    machine.run_ok(&format!("{grow}; iscsiadm -m node --logout"), TIMEOUT)?;
    power_off(machine)?;
    Ok("logged in with CHAP; ext4, fio and fsck clean; growth seen".into())
}

fn map(cluster: &mut ManualCluster) -> Result<String> {
    cluster.create(1, 1, "1:1")?;
    let address =
        cluster.json("status")?["report"]["cs"][0]["addr"].as_str().and_then(|a| a.parse::<SocketAddr>().ok());
    let host_ports = [&MDS_PORTS[..], &[address.context("`status` lists no chunk server")?.port()]].concat();
    let options = Options { memory_mib: 768, host_address: cluster.address(1), host_ports, ..Options::default() };
    let image = Image::build(&cluster.path("guest"), &[cluster.program()])?;
    let mut machine = Machine::start(&image, &options)?;
    let config = format!("/etc/pstorage/clusters/{NAME}");
    machine.run_ok(
        &format!("mkdir -p {config}; echo {}:{} >{config}/bs.list", cluster.address(1), MDS_PORTS[0]),
        TIMEOUT,
    )?;
    for (driver, prefix) in [("ublk", "/dev/ublkb"), ("nbd", "/dev/nbd")] {
        cluster.ok(&format!("volume create {driver} --size 128M"))?;
        let device =
            machine.run_ok(&format!("pstorage map {driver} --driver {driver} 2>/tmp/map || cat /tmp/map"), TIMEOUT)?;
        ensure!(device.starts_with(prefix), "`map --driver {driver}` printed: {device}");
        check_device(&mut machine, &device)?;
        cluster.refused(&format!("volume delete {driver}"), "it is attached")?;
        machine.run_ok(&format!("pstorage showmapped | grep {device}; pstorage unmap {driver}"), TIMEOUT)?;
        check_volume(cluster, driver)?;
        cluster.ok(&format!("volume delete {driver}"))?;
    }
    power_off(machine)?;
    Ok("ext4, fio and fsck clean with the ublk and NBD drivers".into())
}

fn full(cluster: &mut ManualCluster) -> Result<String> {
    cluster.limit_disk("cs1", 512)?;
    cluster.create(1, 1, "1:1")?;
    let image = import_root(cluster)?;
    cluster.start_gateway("gateway", "nbd --socket nbd.sock")?;
    let mut machine = Machine::start(&image, &root_options("-blockdev", &cluster.path("nbd.sock"))?)?;
    cluster.ok("volume create filler --size 1G")?;
    let filled = cluster.sh("! qemu-io -f raw 'nbd+unix:///filler?socket=nbd.sock' -c 'write 0 512M' 2>&1")?;
    ensure!(filled.contains("No space left on device"), "the cluster did not fill up: {filled}");

    // The pause lets this command's reply leave the guest.
    let write = "dd if=/dev/zero bs=1M count=96 | tr '\\0' x";
    machine.run_ok(
        &format!("(sleep 1; {write} >/large && sync /large; echo $? >/tmp/status) >/tmp/log 2>&1 &"),
        TIMEOUT,
    )?;
    wait_until("QEMU to pause the guest", TIMEOUT, || {
        machine.qmp("query-status", "{}").is_ok_and(|status| status.contains(r#""status": "io-error""#))
    })?;
    let disks = machine.qmp("query-block", "{}")?;
    ensure!(disks.contains(r#""io-status": "nospace""#), "the guest was paused for another reason: {disks}");
    cluster.ok("volume delete filler")?;
    // QEMU pauses the guest again until the space has been freed.
    wait_until("the guest to stay running", TIMEOUT, || {
        let _ = machine.qmp("cont", "{}");
        std::thread::sleep(std::time::Duration::from_secs(3));
        machine.qmp("query-status", "{}").is_ok_and(|status| status.contains(r#""status": "running""#))
    })?;
    let check = "until [ -s /tmp/status ]; do sleep 0.2; done; grep -x 0 /tmp/status; echo 3 >/proc/sys/vm/drop_caches";
    machine.run_ok(&format!("{check}; {write} | cmp - /large"), TIMEOUT)?;
    power_off(machine)?;
    check_volume(cluster, "vm1")?;
    Ok("QEMU paused the guest, which continued without an error once there was space".into())
}

/// Builds the guest's root file system, and imports it as the volume `vm1`.
pub(super) fn import_root(cluster: &ManualCluster) -> Result<Image> {
    let image = Image::build(&cluster.path("guest"), &[])?;
    cluster.ok(&format!("volume import vm1 {}", image.disk().display()))?;
    // Nothing can boot from the local file by mistake.
    std::fs::remove_file(image.disk())?;
    Ok(image)
}

/// Returns a machine whose only disk is attached as in the guide, from the QEMU option `first` on.
pub(super) fn root_options(first: &str, socket: &Path) -> Result<Options> {
    let qemu_arguments = manual::qemu_disk_options(first, socket)?.split_whitespace().map(String::from).collect();
    Ok(Options { attach_root: false, qemu_arguments, ..Options::default() })
}

/// Runs fio on the root file system until [`finish_load`]. Each pass has its own data, so that an older write cannot
/// stand in for a lost one.
pub(super) fn start_load(machine: &mut Machine) -> Result<()> {
    let passes = format!("pass=0; until [ -e /tmp/stop ]; do pass=$((pass + 1)); {FIO} --randseed=$pass || exit; done");
    machine.run_ok(&format!("cd /; (set +e; ({passes}) >/tmp/fio 2>&1; echo $? >/tmp/status) &"), TIMEOUT)?;
    wait_for_writes(machine)
}

pub(super) fn wait_for_writes(machine: &mut Machine) -> Result<()> {
    let script = "writes() { read -r _ _ _ _ writes _ </sys/block/vda/stat; }; writes; goal=$((writes + 100))
                  until [ $writes -gt $goal ]; do [ ! -e /tmp/status ] || { cat /tmp/fio; exit 1; }; sleep 0.1; writes; done";
    machine.run_ok(script, TIMEOUT).map(drop)
}

pub(super) fn finish_load(mut machine: Machine, cluster: &ManualCluster) -> Result<()> {
    wait_for_writes(&mut machine)?;
    let script =
        "touch /tmp/stop; until [ -s /tmp/status ]; do sleep 0.2; done; tail -50 /tmp/fio; grep -x 0 /tmp/status";
    machine.run_ok(script, TIMEOUT)?;
    power_off(machine)?;
    check_volume(cluster, "vm1")
}

/// Creates ext4 on a device, writes with fio, and verifies the data again after a new mount.
fn check_device(machine: &mut Machine, device: &str) -> Result<()> {
    let script = format!(
        "mkfs.ext4 -q -b 4096 {device} 128M
         mount {device} /mnt; cd /mnt; {FIO}; cd /; umount /mnt
         e2fsck -fn {device}
         mount {device} /mnt; cd /mnt; {FIO} --verify_only; cd /; fstrim /mnt; umount /mnt"
    );
    machine.run_ok(&script, TIMEOUT).map(drop)
}

fn power_off(mut machine: Machine) -> Result<()> {
    let complaints = machine.run("dmesg | grep -E 'I/O error|EXT4-fs error|WARNING:|BUG:'", TIMEOUT)?.text;
    ensure!(complaints.is_empty(), "the guest's kernel logged: {complaints}");
    machine.power_off()
}

/// Checks from outside the guest that a volume holds a clean ext4.
fn check_volume(cluster: &ManualCluster, volume: &str) -> Result<()> {
    cluster.sh(&format!("pstorage volume export {volume} after.raw; PATH=$PATH:/sbin e2fsck -fn after.raw")).map(drop)
}
