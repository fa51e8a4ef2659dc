//! `ha add-vm` with libvirt and QEMU on three hosts. The guest's root file system is on an exclusive volume, which the
//! libvirt hook hands over until the guest is added.

use super::libvirt::MIGRATION_URI;
use super::{compare_journal, instance_of};
use crate::nodes::{Fixture, POLL_INTERVAL};
use anyhow::{Context, Result, ensure};
use guest::{Image, KERNEL_ARGUMENTS};
use std::os::unix::fs::PermissionsExt;
use std::time::Instant;
use testkit::arguments::Arguments;
use testkit::process::wait_until;
use testkit::work_dir::WorkDir;

const HOSTS: usize = 3;
const SOCKET: &str = "/run/pstorage/nbd/mycl.sock";
/// Appends lines to a journal, and acknowledges them on the console. It also keeps changing directories.
const INIT: &str = r#"#!/bin/sh
export PATH=/usr/local/bin:/bin
mount -t devtmpfs dev /dev; mount -t proc proc /proc; mount -t sysfs sys /sys
exec >/dev/console 2>&1
modprobe -a button evdev
trap 'stop=1' USR1
for input in /dev/input/event*; do (dd if=$input of=/dev/null bs=24 count=1 2>/dev/null && kill -USR1 1) & done
boot=$(cat /proc/sys/kernel/random/boot_id) n=1
while [ -z "$stop" ]; do
	rm -rf /mnt/$((n % 5)); cp -a /etc /mnt/$((n % 5))
	echo "$boot $n" >>/journal && sync /journal && echo "acknowledged $boot $n end"
	n=$((n + 1))
	sleep 0.3
done
mount -o remount,ro / && echo "shut down"
poweroff -f
"#;

fn domain(fx: &Fixture, image: &Image) -> Result<String> {
    // QEMU runs as another user.
    let [kernel, initrd, console] = ["kernel", "initrd", "console"].map(|name| fx.file(name));
    std::fs::copy(image.kernel(), &kernel)?;
    std::fs::copy(image.initrd(), &initrd)?;
    std::fs::File::create(&console)?.set_permissions(std::fs::Permissions::from_mode(0o666))?;
    let [kernel, initrd, console] = [kernel.display(), initrd.display(), console.display()];
    Ok(format!(
        "<domain type='qemu'>
          <name>vm1</name>
          <uuid>12345678-1234-4234-8234-123456789012</uuid>
          <description>Two lines
            &amp; an entity</description>
          <memory unit='MiB'>160</memory>
          <os>
            <type arch='x86_64'>hvm</type>
            <kernel>{kernel}</kernel><initrd>{initrd}</initrd><cmdline>{KERNEL_ARGUMENTS}</cmdline>
          </os>
          <features><acpi/></features>
          <devices>
            <disk type='network' device='disk'>
              <driver name='qemu' type='raw' discard='unmap' error_policy='stop' rerror_policy='stop'/>
              <source protocol='nbd' name='vm1'><host transport='unix' socket='{SOCKET}'/></source>
              <target dev='vda' bus='virtio'/>
            </disk>
            <serial type='file'><source path='{console}' append='on'/></serial>
            <controller type='usb' model='none'/><memballoon model='none'/>
          </devices>
        </domain>"
    ))
}

fn console(fx: &Fixture) -> String {
    String::from_utf8_lossy(&std::fs::read(fx.file("console")).unwrap_or_default()).into_owned()
}

fn acknowledged(fx: &Fixture) -> Vec<String> {
    let line = |line: &str| Some(line.rsplit_once("acknowledged ")?.1.trim_end().strip_suffix(" end")?.to_owned());
    console(fx).lines().filter_map(line).collect()
}

/// Waits for further writes from another boot than `ended`, and returns that boot.
fn wait_for_writes(fx: &Fixture, ended: &str) -> Result<String> {
    let (known, mut boot) = (acknowledged(fx).len(), None);
    let waited = wait_until("the guest to write", guest::TIMEOUT, || {
        std::thread::sleep(POLL_INTERVAL);
        boot = acknowledged(fx)
            .iter()
            .skip(known + 2)
            .map(|line| instance_of(line).to_owned())
            .rfind(|boot| boot != ended);
        boot.is_some()
    });
    waited.with_context(|| console(fx))?;
    boot.context("the boot was found")
}

fn host_of_guest(fx: &mut Fixture) -> Result<usize> {
    let hosts = fx.hosts_with_guest(HOSTS, "vm1");
    ensure!(hosts.len() == 1, "the guest is on the hosts {hosts:?}");
    Ok(hosts[0])
}

fn expect_owner(fx: &mut Fixture, expected: &str) -> Result<()> {
    let owner = fx.owner(1, "vm1")?.unwrap_or_default();
    ensure!(owner == expected, "the volume's owner is `{owner}` instead of `{expected}`");
    Ok(())
}

/// Runs the guest with `virsh` alone, and returns its boot.
fn run_without_manager(fx: &mut Fixture) -> Result<String> {
    for host in 1..=HOSTS {
        fx.sh(host, "mkdir -p /run/pstorage/nbd")?;
        fx.spawn(host, "nbd", &format!("nbd --socket {SOCKET}"), "Serving")?;
        fx.sh(host, &format!("chmod 666 {SOCKET}"))?;
    }
    let [xml, saved] = ["vm1.xml", "vm1.saved"].map(|name| fx.file(name).display().to_string());
    let migrate = |to: &str, options: &str| format!("virsh migrate {options} vm1 {}", MIGRATION_URI.replace("%n", to));
    fx.sh(1, &format!("virsh create {xml}"))?;
    let boot = wait_for_writes(fx, "")?;
    fx.sh(2, &format!("virsh create {xml} 2>&1 | grep -i read-only"))?;
    fx.sh(1, &migrate("host2", "--live"))?;
    expect_owner(fx, "host2")?;

    let cancel = "until virsh domjobinfo vm1 | grep -q 'Memory processed'; do sleep 0.2; done; virsh domjobabort vm1";
    fx.sh(2, &format!("{} & {cancel}; ! wait $!", migrate("host3", "--live --bandwidth 1")))?;
    expect_owner(fx, "host2")?;
    // This announces the guest as a live migration does.
    fx.sh(2, &migrate("host3", "--offline --persistent"))?;
    fx.sh(3, "virsh start vm1 2>&1 | grep 'not migrating' && virsh undefine vm1")?;
    expect_owner(fx, "host2")?;

    fx.sh(2, &format!("virsh save vm1 {saved}"))?;
    expect_owner(fx, "")?;
    fx.sh(1, &format!("virsh restore {saved}"))?;
    expect_owner(fx, "host1")?;
    ensure!(wait_for_writes(fx, "")? == boot, "the guest has restarted");
    Ok(boot)
}

/// The guest keeps its socket, so both the manager and the hook act when it moves.
fn add_running_guest(fx: &mut Fixture, boot: &str) -> Result<()> {
    fx.run(1, "config set ha.vm.on_move_failure=stay")?;
    fx.run(1, &format!("ha add-vm {} --migration-uri {MIGRATION_URI}", fx.file("vm1.xml").display()))?;
    fx.wait_all_running(1, HOSTS)?;
    fx.run(1, "ha move vm1 host2")?;
    expect_owner(fx, "host2")?;
    ensure!(wait_for_writes(fx, "")? == boot, "the guest has restarted: {}", fx.run(1, "ha history")?);
    Ok(())
}

/// Cancels the guest's next live migration half way.
fn cancel_next_migration(fx: &mut Fixture, host: usize) -> Result<()> {
    let cancel = "until virsh domjobinfo vm1 | grep -q 'Memory processed'; do sleep 0.2; done; virsh domjobabort vm1";
    fx.sh(host, &format!("virsh migrate-setspeed vm1 1 && setsid -f sh -c \"{cancel}\" >/dev/null 2>&1")).map(drop)
}

/// The guest keeps running through a failed move. Without `on-move-failure`, the manager restarts it. Returns its next boot.
fn fail_migration(fx: &mut Fixture, boot: &str) -> Result<String> {
    let host = host_of_guest(fx)?;
    for _ in 0..2 {
        cancel_next_migration(fx, host)?;
        let moved = fx.run(1, "ha move vm1").map_err(|error| format!("{error:#}"));
        let stays = format!("vm1 runs on host{host} instead of");
        ensure!(moved.as_ref().is_err_and(|error| error.contains(&stays)), "`ha move` ended with {moved:?}");
        fx.wait_all_running(1, HOSTS)?;
        let history = fx.run(1, "ha history")?;
        ensure!(wait_for_writes(fx, "")? == boot, "a failed move has restarted the guest: {history}");
        ensure!(host_of_guest(fx)? == host && history.contains("migrate_to"), "the history is {history}");
        expect_owner(fx, &format!("ha:vm1@host{host}"))?;
    }
    let exported = fx.run(1, "ha export")?;
    let kept = exported.split_inclusive('\n').filter(|line| !line.contains("on-move-failure"));
    std::fs::write(fx.file("cib.xml"), String::from_iter(kept))?;
    fx.run(1, &format!("ha import --replace {}", fx.file("cib.xml").display()))?;
    cancel_next_migration(fx, host)?;
    fx.run(1, "ha move vm1 --no-wait")?;
    let boot = wait_for_writes(fx, boot)?;
    fx.run(1, "ha cleanup")?;
    fx.wait_all_running(1, HOSTS)?;
    let host = host_of_guest(fx)?;
    expect_owner(fx, &format!("ha:vm1@host{host}")).map(|()| boot)
}

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    let work_dir = WorkDir::create(a)?;
    let image = Image::with_power_control(&work_dir.dir().join("guest"), Some(INIT), &[])?;
    let mut fx = Fixture::with_three_nodes(work_dir.dir())?;
    (1..=HOSTS).try_for_each(|host| fx.start_libvirt(host))?;
    fx.run(1, &format!("volume import vm1 {} --access exclusive", image.disk().display()))?;
    std::fs::write(fx.file("vm1.xml"), domain(&fx, &image)?)?;
    let adopted = run_without_manager(&mut fx)?;
    add_running_guest(&mut fx, &adopted)?;
    let host = host_of_guest(&mut fx)?;
    fx.sh(host, "kill -9 $(cat /run/libvirt/qemu/vm1.pid)")?;
    let mut boot = wait_for_writes(&fx, &adopted)?;

    fx.wait_all_running(1, HOSTS)?;
    let (first, started) = (host_of_guest(&mut fx)?, Instant::now());
    fx.run(1, "ha move vm1")?;
    let (second, migration) = (host_of_guest(&mut fx)?, started.elapsed().as_secs_f64());
    fx.run(1, &format!("ha node standby host{second}"))?;
    ensure!(second != first && host_of_guest(&mut fx)? != second, "the guest has not moved");
    fx.run(1, &format!("ha node online host{second}"))?;
    ensure!(wait_for_writes(&fx, "")? == boot, "a planned move has restarted the guest: {}", fx.run(1, "ha history")?);

    let host = host_of_guest(&mut fx)?;
    expect_owner(&mut fx, &format!("ha:vm1@host{host}"))?;
    boot = fail_migration(&mut fx, &boot)?;

    let (lost, started) = (host_of_guest(&mut fx)?, Instant::now());
    fx.hosts.power_cut(lost)?;
    let is_recovered = |status: &serde_json::Value| {
        status["resources"][0]["state"] == "running" && status["resources"][0]["node"] != format!("host{lost}")
    };
    fx.wait_ha(lost % HOSTS + 1, "the guest to restart", is_recovered)?;
    let restart = started.elapsed().as_secs_f64();
    boot = wait_for_writes(&fx, &boot)?;
    fx.restart_ha_host(lost)?;
    fx.start_libvirt(lost)?;
    fx.wait_all_running(lost, HOSTS)?;
    fx.cluster.wait_healthy(&mut fx.hosts, lost)?;

    // The guest of a host that is cut off must have ended before the next one starts.
    let lost = host_of_guest(&mut fx)?;
    fx.hosts.isolate(lost)?;
    let is_moving = |status: &serde_json::Value| {
        status["resources"][0]["node"].as_str().is_some_and(|n| n != format!("host{lost}"))
    };
    fx.wait_ha(lost % HOSTS + 1, "the guest to restart", is_moving)?;
    ensure!(host_of_guest(&mut fx)? != lost, "host{lost} has kept the guest");
    boot = wait_for_writes(&fx, &boot)?;
    fx.hosts.reconnect(lost)?;
    fx.wait_all_running(lost, HOSTS)?;

    let host = host_of_guest(&mut fx)?;
    fx.sh(host, "kill -9 $(cat /run/libvirt/qemu/vm1.pid)")?;
    wait_for_writes(&fx, &boot)?;

    fx.run(1, "ha remove vm1")?;
    ensure!(fx.hosts_with_guest(HOSTS, "vm1").is_empty(), "the guest has outlived its resource");
    ensure!(
        console(&fx).trim_end().lines().rev().take(3).any(|line| line.contains("shut down")),
        "it was switched off"
    );
    let disk = fx.file("after.raw").display().to_string();
    fx.run(1, &format!("volume export vm1 {disk}"))?;
    fx.run(1, "volume delete vm1")?;
    fx.sh(1, &format!("e2fsck -fn {disk}"))?;
    let journal = fx.sh(1, &format!("debugfs -R 'cat /journal' {disk}"))?;
    let lines = compare_journal("the guest", &journal, &acknowledged(&fx).join("\n"))?;
    drop(fx);
    work_dir.remove()?;
    Ok(format!(
        "migrated, cancelled and restored with the hook; two live migrations by the manager, the first in {migration:.1} s; started {restart:.1} s after a power cut, and after a partition \
         and a killed QEMU; fsck clean; {lines} acknowledged writes survived"
    ))
}
