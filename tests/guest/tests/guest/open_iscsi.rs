//! Logs in to the iSCSI target with Linux's initiator, and restarts the target under a mounted file system.

use anyhow::{Result, anyhow, ensure};
use block::Access;
use gateway::{Gateway, LocalFiles};
use guest::{Image, Machine, Options, TIMEOUT};
use iscsi::config::{Secret, Target};
use iscsi::{Config, Server};
use std::fs::{self, File};
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

/// Uses mutual CHAP and both digests. `PORTAL` is replaced.
const LOG_IN: &str = r#"
    modprobe -a iscsi_tcp sd_mod; iscsid
    iscsiadm -m discovery -t sendtargets -p PORTAL
    set_option() { iscsiadm -m node -o update -n "$1" -v "$2"; }
    set_option node.session.auth.authmethod CHAP
    set_option node.session.auth.username guest
    set_option node.session.auth.password secret-of-guest
    set_option node.session.auth.username_in storage
    set_option node.session.auth.password_in secret-of-target
    set_option 'node.conn[0].iscsi.HeaderDigest' CRC32C
    set_option 'node.conn[0].iscsi.DataDigest' CRC32C
    iscsiadm -m node --login
    until [ -b /dev/sda ]; do sleep 0.2; done
    cd /sys/block/sda
    cat /sys/class/iscsi_connection/*/header_digest /sys/class/iscsi_connection/*/data_digest queue/physical_block_size \
        queue/write_cache queue/fua device/scsi_disk/*/provisioning_mode | xargs"#;
const FIO: &str = "fio --name=load --filename=/mnt/load --size=24M --rw=randwrite --bsrange=512-2M --direct=1 \
                   --ioengine=libaio --iodepth=16 --verify=crc32c --verify_state_save=0";

fn start(disk: &Path, portal: SocketAddr) -> Result<Gateway<Server, LocalFiles>> {
    let mut files = LocalFiles::new()?;
    files.add("disk", disk, Access::ReadWrite)?;
    let mut target = Target::new("test", None)?;
    // Without a LUN 0, the initiator depends on REPORT LUNS.
    target.add_lun(3, "disk", false)?;
    target.add_account("guest", Secret::new("secret-of-guest".into())?)?;
    target.set_target_account("storage", Secret::new("secret-of-target".into())?)?;
    Ok(Gateway::new(Server::new(Config::new(target, vec![portal]))?, files)?)
}

/// Serves the target while the guest runs a script.
fn run(gateway: &mut Gateway<Server, LocalFiles>, machine: &mut Machine, script: &str) -> Result<String> {
    std::thread::scope(|scope| {
        let guest = scope.spawn(|| machine.run_ok(script, TIMEOUT));
        while !guest.is_finished() {
            gateway.turn(Duration::from_millis(20))?;
        }
        guest.join().map_err(|_| anyhow!("the guest's thread panicked"))?
    })
}

#[test]
#[ignore = "downloads a kernel and boots it"]
fn open_iscsi_carries_a_file_system() -> Result<()> {
    use gateway::Server as _;
    let dir = std::env::temp_dir().join(format!("guest-iscsi-{}", std::process::id()));
    let (image, path) = (Image::build(&dir, &[])?, dir.join("lun.img"));
    let disk = File::create(&path)?;
    disk.set_len(128 << 20)?;
    let mut gateway = start(&path, ([127, 0, 0, 1], 0).into())?;
    let portal = gateway.server.portals()[0];
    let mut machine = Machine::start(&image, &Options { host_ports: vec![portal.port()], ..Options::default() })?;

    let output = run(&mut gateway, &mut machine, &LOG_IN.replace("PORTAL", &portal.to_string()))?;
    ensure!(output.ends_with("1 1 4096 write back 1 unmap"), "{output}");
    run(&mut gateway, &mut machine, &format!("mkfs.ext4 -q /dev/sda; mkdir -p /mnt; mount /dev/sda /mnt; {FIO}"))?;
    assert_eq!((gateway.server.connections().accepted, gateway.server.connections().rejected), (2, 0));

    drop(gateway);
    disk.set_len(256 << 20)?;
    let mut gateway = start(&path, portal)?;
    run(&mut gateway, &mut machine, &format!("{FIO} --verify_only; sync"))?;
    let used = disk.metadata()?.blocks();
    let script =
        "echo 1 >/sys/block/sda/device/rescan; resize2fs /dev/sda; rm /mnt/load; sync; fstrim /mnt; umount /mnt
                  e2fsck -fn /dev/sda; blockdev --getsize64 /dev/sda; iscsiadm -m node --logout >/dev/null";
    let output = run(&mut gateway, &mut machine, script)?;
    ensure!(output.ends_with("268435456") && disk.metadata()?.blocks() < used, "{output}");
    assert_eq!((gateway.server.sessions().len(), gateway.server.connections().rejected), (0, 0));
    machine.power_off()?;
    Ok(fs::remove_dir_all(dir)?)
}
