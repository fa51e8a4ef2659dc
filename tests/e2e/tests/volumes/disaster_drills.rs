//! A guest that finds its data disk by id boots after the loss of its cluster: from backups in S3, and from a promoted mirror.

use crate::definitions::{DEFINE, describe};
use crate::mirrors::{pair, sync};
use crate::{MIB, cluster, empty_cluster};
use anyhow::{Context, Result, ensure};
use guest::{Image, Machine, Options};
use testkit::manual_cluster::ManualCluster;
use testkit::s3_server::S3Server;

const GUIDE: &str = include_str!("../../../../docs/guide/lost-cluster.md");
const VOLUMES: usize = 200;
const START_UDEV: &str = "/lib/systemd/systemd-udevd --daemon; udevadm trigger --action=add; udevadm settle";
/// The guest keeps the link to its data disk, as it would in `/etc/fstab`.
const INSTALL: &str =
    "for link in /dev/disk/by-id/*; do test $(readlink -f $link) != /dev/vdb || echo $link >/data-disk; done
    mkfs.ext4 -q $(cat /data-disk); mount $(cat /data-disk) /mnt; echo precious >/mnt/file; umount /mnt";
const CHECK: &str = "mount $(cat /data-disk) /mnt; grep -x precious /mnt/file; umount /mnt";

/// Returns the shell block of the guide that contains `text`.
fn step(text: &str) -> Result<&'static str> {
    let mut blocks = GUIDE.split("```sh\n").skip(1).filter_map(|rest| Some(rest.split_once("```")?.0));
    blocks.find(|block| block.contains(text)).with_context(|| format!("the guide has no step with `{text}`"))
}

/// Boots from the first volume, with the others as further disks, and runs a script.
fn boot(c: &mut ManualCluster, image: &Image, volumes: &[&str], script: &str) -> Result<()> {
    let mut options = Options { attach_root: false, shared_memory: true, ..Options::default() };
    for (index, volume) in volumes.iter().enumerate() {
        c.start_gateway(volume, &format!("vhost-user {volume} --socket {volume}.sock"))?;
        let socket = c.path(&format!("{volume}.sock"));
        let disk = format!(
            "-chardev socket,id=d{index},path={} -device vhost-user-blk-pci,chardev=d{index}",
            socket.display()
        );
        options.qemu_arguments.extend(disk.split(' ').map(String::from));
    }
    let mut machine = Machine::start(image, &options)?;
    machine.run_ok(&format!("{START_UDEV}; {script}; sync"), guest::TIMEOUT)?;
    machine.power_off()?;
    volumes.iter().try_for_each(|volume| c.stop(volume))
}

/// Creates the guest's volumes `vm1` and `vm1-data`. Its kernel stays in the directory of `keeper`.
fn install(c: &mut ManualCluster, keeper: &ManualCluster) -> Result<Image> {
    let image = Image::with_multipath(&keeper.path("guest"))?;
    c.sh(&format!(
        "pstorage volume import vm1 {0}; rm {0}; pstorage volume create vm1-data --size 64M",
        image.disk().display()
    ))?;
    boot(c, &image, &["vm1", "vm1-data"], INSTALL).map(|()| image)
}

/// Runs a script that backs up or restores all volumes, which can take minutes on a busy machine.
fn run_for_all_volumes(c: &ManualCluster, script: &str) -> Result<String> {
    let output = testkit::product::run(c.shell(script), script, &c.path(""), guest::TIMEOUT)?;
    ensure!(output.status.success(), "`{script}` failed with {}: {}{}", output.status, output.stdout, output.stderr);
    Ok(output.stdout)
}

fn hashes(c: &ManualCluster) -> Result<String> {
    let names = c.sh("pstorage volume list --json | jq -r '.volumes[].name'")?;
    names.lines().map(|name| c.sh(&format!("echo {name} $(pstorage volume export -q {name} - | md5sum)"))).collect()
}

#[test]
#[ignore = "needs MinIO and boots a guest; run `cargo xtask soak disaster-drills`"]
fn a_lost_cluster_is_rebuilt_from_s3_as_the_guide_says() -> Result<()> {
    let mut new = empty_cluster("drill-new")?;
    let server = S3Server::minio(&new.path("s3"))?;
    let add_target =
        format!("{}; echo hunter2 | pstorage backup target add nas $RESTIC_REPOSITORY -P", server.environment());
    let mut old = cluster("drill-old", 1, 3, "3:2")?;
    let image = install(&mut old, &new)?;
    old.sh(&add_target)?;
    old.sh("umask 077; mkdir -p etc/encryption-keys; head -c 32 /dev/urandom | base64 >etc/encryption-keys/default")?;
    for n in 1..=VOLUMES - 3 {
        let options = if n.is_multiple_of(10) { "--encrypt" } else { "" };
        old.sh(&format!("head -c 1M /dev/urandom | pstorage volume import v{n} - {options}"))?;
    }
    old.sh("pstorage volume create db --size 4M; pstorage fs mkdir /team; echo text >file; pstorage fs put file /team/file")?;
    old.sh(DEFINE)?;
    old.spawn_command("scheduler", old.command("backup scheduler"))?;
    old.sh("pstorage backup schedule set guest 'vm1*' --together --every 365d; pstorage backup schedule set group 'v11*' --together --every 365d
        pstorage backup schedule set rest '*' /team --exclude 'vm1*' --exclude 'v11*' --metadata --every 365d")?;
    run_for_all_volumes(&old, "for name in guest group rest; do pstorage backup schedule run $name; done")?;
    let expected = (hashes(&old)?, describe(&old)?);
    // The checklist has the target's location, credentials and password, and the encryption keys.
    let key = std::fs::read(old.path("etc/encryption-keys/default"))?;
    drop(old);

    new.create(1, 3, "3:2")?;
    new.sh(&format!(
        "umask 077; mkdir -p etc/encryption-keys; echo '{}' >etc/encryption-keys/default",
        String::from_utf8(key)?.trim()
    ))?;
    new.sh(&add_target)?;
    ensure!(new.sh(step("--dry-run")?)?.lines().filter(|line| line.ends_with("restore")).count() == VOLUMES + 1);
    let restore = step("--definitions\n")?;
    new.spawn_command("restore", new.command(restore.trim().trim_start_matches("pstorage ")))?.wait_for(
        "(50 of",
        0,
        guest::TIMEOUT,
    )?;
    new.kill("restore")?;
    let output = run_for_all_volumes(&new, restore)?;
    ensure!(output.lines().filter(|line| line.ends_with("done")).count() >= 49, "{output}");
    assert_eq!((hashes(&new)?, describe(&new)?), expected);
    new.verify("/team/file", b"text\n")?;
    boot(&mut new, &image, &["vm1", "vm1-data"], CHECK)
}

#[test]
#[ignore = "boots a guest; run `cargo xtask soak disaster-drills`"]
fn a_guest_boots_from_a_promoted_mirror_whose_disks_have_changed() -> Result<()> {
    let (mut east, mut west, _) = pair("drill-mirror")?;
    let image = install(&mut east, &west)?;
    east.sh("pstorage mirror add vm1 vm1-data --name m --every 365d; pstorage mirror sync m; pstorage mirror pause m
        head -c 4M /dev/urandom | pstorage volume import vm1-more -
        pstorage mirror set m --add vm1-more; pstorage volume rename vm1-data vm1-files")?;
    ensure!(sync(&east)? < 5 * MIB);
    drop(east);
    west.ok("mirror promote m --force")?;
    // The data disk is now the third.
    boot(&mut west, &image, &["vm1", "vm1-more", "vm1-files"], CHECK)
}
