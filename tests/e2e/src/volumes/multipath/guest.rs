//! Follows the multipath guide in a Debian guest, with open-iscsi, multipath-tools, sg3-utils and fence-agents.

use crate::volumes::guests::FIO;
use crate::volumes::manual;
use anyhow::{Result, ensure};
use guest::{HOST_ADDRESS, Image, Machine, Options, TIMEOUT};
use testkit::block_client::{IscsiClient, Outcome};
use testkit::manual_cluster::ManualCluster;
use testkit::multipath::{Action, Commands, IQN, NODES, Paths};

const PORTS: [u16; 2] = [3260, 3261];
const DEVICE: &str = "/dev/dm-0";
/// A host besides the guest.
const RIVAL: &str = "iqn.2026-01.test.pstorage:rival";

fn start_gateway(cluster: &mut ManualCluster, path: usize) -> Result<()> {
    let portal = format!("{}:{}", cluster.address(1), PORTS[path]);
    cluster.start_gateway(
        &format!("gateway{path}"),
        &format!("--node {} iscsi serve -t store --portal {portal}", NODES[path]),
    )
}

/// Waits until the guest has two usable paths, of which the one through this port is optimised.
fn wait_for_paths(machine: &mut Machine, optimized: usize) -> Result<()> {
    let wanted = [format!("{} active 50", optimized + 1), format!("{} active 10", 2 - optimized)];
    let list = "multipathd show paths raw format '%d %t %p' | while read -r device state; do
                echo $(sg_vpd -p di /dev/$device | sed -n 's/.*Relative target port: 0x//p') $state; done";
    let is_ready = format!("grep -qx '{}' /tmp/paths && grep -qx '{}' /tmp/paths", wanted[0], wanted[1]);
    let retry = "tries=$((tries + 1)); [ $tries -lt 20 ] || { cat /tmp/paths; multipath -v3 2>&1 | tail -40; exit 1; }; sleep 1";
    machine.run_ok(&format!("until ({list}) >/tmp/paths; {is_ready}; do {retry}; done"), TIMEOUT).map(drop)
}

pub fn run(cluster: &mut ManualCluster) -> Result<String> {
    cluster.create(1, 2, "2:2")?;
    Paths::without_gateways(cluster)?;
    (0..PORTS.len()).try_for_each(|path| start_gateway(cluster, path))?;

    let options =
        Options { memory_mib: 512, host_address: cluster.address(1), host_ports: PORTS.into(), ..Options::default() };
    let mut machine = Machine::start(&Image::with_multipath(&cluster.path("guest"))?, &options)?;
    let config = manual::example(manual::MULTIPATH, "reservation_key")?;
    machine.run_ok(&format!("cat >/etc/multipath.conf <<END\n{config}END\nstart-multipath"), TIMEOUT)?;
    // The target has no account, because the rival's initiator has no CHAP.
    let login = manual::example(manual::MULTIPATH, "--login")?.replace("10.0.0.1", HOST_ADDRESS);
    machine.run_ok(&login.lines().filter(|line| !line.contains(".auth.")).collect::<Vec<_>>().join("\n"), TIMEOUT)?;
    wait_for_paths(&mut machine, 0)?;

    let persist = |options: &str| format!("mpathpersist --out {options} {DEVICE}");
    machine.run_ok(&persist("--register --param-sark=0xabc"), TIMEOUT)?;
    machine.run_ok(&persist("--reserve --param-rk=0xabc --prout-type=5"), TIMEOUT)?;
    let status = machine.run_ok("sg_persist --read-full-status /dev/sda", TIMEOUT)?;
    ensure!(status.matches("Key=0xabc").count() == 2 && status.contains("<< Reservation holder >>"), "{status}");
    survive_a_kill(&mut machine, cluster)?;
    machine.run_ok(&persist("--release --param-rk=0xabc --prout-type=5"), TIMEOUT)?;
    machine.run_ok(&persist("--register --param-rk=0xabc --param-sark=0"), TIMEOUT)?;

    machine.run_ok("sg_stpg --optimized --tp=1 /dev/sda", TIMEOUT)?;
    wait_for_paths(&mut machine, 0)?;
    fence(&mut machine, cluster)?;
    let clear = manual::example(manual::MULTIPATH, "--clear")?.replace("/dev/sdX", "/dev/sdb");
    let keys = machine.run_ok(&format!("sg_turs /dev/sdb || true\n{clear}sg_persist --read-keys /dev/sdb"), TIMEOUT)?;
    ensure!(keys.contains("NO registered"), "{keys}");
    machine.power_off()?;
    Ok("fio clean through a killed gateway; sg_persist, sg_stpg, mpathpersist and fence_scsi work".into())
}

/// Kills the optimised gateway under a verifying load, and starts it again.
fn survive_a_kill(machine: &mut Machine, cluster: &mut ManualCluster) -> Result<()> {
    let fio = format!("{FIO} --filename={DEVICE} --randseed=$pass");
    let passes = format!("pass=0; until [ -e /tmp/stop ]; do pass=$((pass + 1)); {fio} || exit; done");
    machine.run_ok(&format!("(set +e; ({passes}) >/tmp/fio 2>&1; echo $? >/tmp/status) &"), TIMEOUT)?;
    let progress = "writes() { read -r _ _ _ _ writes _ </sys/block/dm-0/stat; }; writes; goal=$((writes + 500))
                    until [ $writes -gt $goal ]; do [ ! -e /tmp/status ] || { cat /tmp/fio; exit 1; }; sleep 0.1; writes; done";
    machine.run_ok(progress, TIMEOUT)?;
    cluster.kill("gateway0")?;
    machine.run_ok(progress, TIMEOUT)?;
    start_gateway(cluster, 0)?;
    wait_for_paths(machine, 1)?;
    let finish =
        "touch /tmp/stop; until [ -s /tmp/status ]; do sleep 0.2; done; tail -50 /tmp/fio; grep -x 0 /tmp/status";
    machine.run_ok(&format!("{progress}; {finish}"), TIMEOUT).map(drop)
}

/// Lets the guest fence another host with `fence_scsi`.
fn fence(machine: &mut Machine, cluster: &mut ManualCluster) -> Result<()> {
    let fence_scsi = |action: &str, key: &str| format!("fence_scsi --action={action} --key={key} --devices={DEVICE}");
    machine.run_ok(&fence_scsi("on", "1"), TIMEOUT)?;
    let mut rival = IscsiClient::connect_as(RIVAL, (cluster.address(1), PORTS[1]).into(), IQN, 0)?;
    rival.change(0, Action::Register(2))?;
    ensure!(rival.write(0, &[1; 512])? == Outcome::Good, "a registered host cannot write");
    machine.run_ok(&fence_scsi("off", "2"), TIMEOUT)?;
    ensure!(rival.write(0, &[1; 512])? == Outcome::Conflict, "the fenced host can write");
    ensure!(machine.run(&fence_scsi("status", "2"), TIMEOUT)?.status == 2, "fence_scsi reports the fenced host as on");
    Ok(())
}
