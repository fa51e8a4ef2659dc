//! Runs the commands of the README and the volume guide, and starts guests with the XML of the libvirt guide.

use super::{boot_sector, libvirt, manual, run_parts};
use anyhow::{Result, ensure};
use testkit::arguments::Arguments;
use testkit::manual_cluster::{ManualCluster, TIMEOUT};

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    run_parts(a, &[("readme", readme), ("guide", guide), ("libvirt", libvirt::run)])
}

fn readme(cluster: &mut ManualCluster) -> Result<String> {
    cluster.create(1, 1, "1:1")?;
    let example = manual::example(manual::README, "qemu-system")?.replace(" -c dev ", " ");
    run_until_guest_writes(cluster, &example)?;
    Ok("QEMU boots from the volume".into())
}

fn guide(cluster: &mut ManualCluster) -> Result<String> {
    cluster.create(1, 1, "1:1")?;
    // The guide assumes a cluster from `init`.
    cluster.ok("config set volume.keep_deleted=86400")?;
    boot_sector::write_image(&cluster.path("boot.raw"))?;
    cluster.sh("qemu-img convert -O qcow2 boot.raw debian-12-genericcloud-amd64.qcow2")?;
    cluster.sh(&manual::example(manual::VOLUMES, "volume create")?)?;
    cluster.sh("qemu-img compare boot.raw backup.qcow2")?;
    for option in ["-blockdev", "-chardev"] {
        run_until_guest_writes(cluster, &manual::example(manual::VOLUMES, option)?)?;
    }
    let example = manual::example(manual::VOLUMES, "pstorage volume map")?.replace("/srv", "srv");
    let mapped = cluster.sh(&format!("PATH=$PATH:/sbin; mkdir srv\n{example}"));
    if mapped.is_err() {
        cluster.sh("umount srv || true; pstorage unmap --force vm1 || true")?;
    }
    mapped?;
    Ok("the commands work, and QEMU boots from NBD and from vhost-user".into())
}

/// Runs an example that starts a gateway in the background and then QEMU on the volume `vm1`.
fn run_until_guest_writes(cluster: &mut ManualCluster, example: &str) -> Result<()> {
    for line in example.replace("/run/", "").replace("/tmp/", "").lines() {
        if let Some(gateway) = line.strip_prefix("pstorage ").and_then(|rest| rest.split_once(" &")) {
            boot_sector::install(cluster, "vm1")?;
            cluster.start_gateway("gateway", gateway.0)?;
        } else if line.starts_with(guest::QEMU) {
            cluster.spawn_command("qemu", cluster.shell(&format!("exec {line} -display none -nic none")))?;
        } else {
            cluster.sh(line)?;
        }
    }
    boot_sector::wait_for_writes(cluster, "vm1", |cluster| {
        let qemu = cluster.process("qemu")?;
        ensure!(qemu.try_wait()?.is_none(), "QEMU has exited: {}", qemu.output()?);
        Ok(())
    })?;
    cluster.process("qemu")?.terminate(TIMEOUT)?;
    cluster.stop("gateway")
}
