//! Boots a guest from a vhost-user disk, and kills, restarts and resizes the server under it.

use anyhow::{Result, ensure};
use guest::{Image, Machine, Options, TIMEOUT};
use std::fs;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

/// The example server of the `vhost-user` crate. Dropping it sends SIGKILL.
struct Server(Child);

impl Server {
    fn start(program: &Path, socket: &Path, disk: &Path) -> Result<Server> {
        Ok(Server(Command::new(program).args([socket, disk]).spawn()?))
    }

    fn signal(&self, name: &str) -> Result<()> {
        let status = Command::new("sh").arg("-c").arg(format!("kill -{name} {}", self.0.id())).status()?;
        ensure!(status.success(), "failed to signal the server");
        Ok(())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Returns the path of the server, which is rebuilt first under cargo.
fn server_program() -> Result<PathBuf> {
    let profile = crate::build_directory::profile_directory()?;
    if let Some(cargo) = std::env::var_os("CARGO") {
        let mut build = Command::new(cargo);
        build.args(["build", "--package", "vhost-user", "--example", "vhost_user_file"]);
        ensure!(
            build.args(profile.ends_with("release").then_some("--release")).status()?.success(),
            "the build failed"
        );
    }
    Ok(profile.join("examples/vhost_user_file"))
}

fn grow(disk: &Path, gib: u64) -> Result<()> {
    Ok(fs::File::options().write(true).open(disk)?.set_len(gib << 30)?)
}

fn wait_for_size(machine: &mut Machine, gib: u64) -> Result<()> {
    let script = format!("until [ $(cat /sys/block/vda/size) = {} ]; do sleep 0.2; done", gib << 21);
    machine.run_ok(&script, TIMEOUT).map(drop)
}

/// Waits until the guest has completed further writes.
fn wait_for_writes(machine: &mut Machine) -> Result<()> {
    let script = "writes() { awk '{ print $5 }' /sys/block/vda/stat; }; goal=$(($(writes) + 500))
                  until [ $(writes) -gt $goal ]; do [ -e /proc/$(cat /tmp/load)/exe ] || { cat /tmp/fio; exit 1; }; sleep 0.1; done";
    machine.run_ok(script, TIMEOUT).map(drop)
}

#[test]
#[ignore = "downloads a kernel and boots it"]
fn a_guest_runs_on_a_vhost_user_disk() -> Result<()> {
    let dir = std::env::temp_dir().join(format!("guest-vhost-user-{}", std::process::id()));
    let (program, image) = (server_program()?, Image::build(&dir, &[])?);
    let (socket, disk) = (dir.join("disk.sock"), image.disk());
    let start = || Server::start(&program, &socket, &disk);
    let mut server = start()?;
    let started = Instant::now();
    while UnixStream::connect(&socket).is_err() {
        ensure!(started.elapsed() < TIMEOUT && server.0.try_wait()?.is_none(), "the server did not start");
        std::thread::sleep(Duration::from_millis(20));
    }
    let chardev = format!("socket,id=disk,path={},reconnect=1", socket.display());
    let qemu_arguments =
        ["-chardev", &chardev, "-device", "vhost-user-blk-pci,chardev=disk", "-m", "slots=1,maxmem=1G"]
            .map(String::from)
            .into();
    let options = Options { cpus: 2, shared_memory: true, attach_root: false, qemu_arguments, ..Options::default() };
    let mut machine = Machine::start(&image, &options)?;

    let script = "cd /sys/block/vda; echo $(ls mq; cat queue/logical_block_size queue/physical_block_size cache_type)";
    assert_eq!(machine.run_ok(script, TIMEOUT)?, "0 1 512 4096 write back");
    assert_eq!(machine.run_ok("cat /sys/block/vda/serial", TIMEOUT)?.len(), 20);

    // Each pass verifies its own seed, so that a lost write cannot be masked by an older one. The flushes make requests
    // complete out of order.
    let load = "pass=0; until [ -e /tmp/stop ]; do pass=$((pass + 1))
        fio --thread --directory=/ --size=32m --bsrange=4k-64k --rw=randwrite --direct=1 --ioengine=libaio --iodepth=32 \
            --fsync=64 --verify=crc32c --verify_fatal=1 --verify_state_save=0 --randseed=$pass --eta=never \
            --name=a --cpus_allowed=0 --name=b --cpus_allowed=1; done; touch /tmp/verified";
    machine.run_ok(&format!("({load}) >/tmp/fio 2>&1 &\necho $! >/tmp/load"), TIMEOUT)?;
    for _ in 0..4 {
        wait_for_writes(&mut machine)?;
        drop(server);
        server = start()?;
    }
    wait_for_writes(&mut machine)?;
    machine.qmp("object-add", r#"{"qom-type": "memory-backend-memfd", "id": "more", "size": 134217728}"#)?;
    machine.qmp("device_add", r#"{"driver": "pc-dimm", "memdev": "more"}"#)?;
    wait_for_writes(&mut machine)?;
    server.signal("TERM")?;
    assert!(server.0.wait()?.success());
    grow(&disk, 2)?;
    server = start()?;
    wait_for_size(&mut machine, 2)?;

    wait_for_writes(&mut machine)?;
    machine.qmp("stop", "{}")?;
    grow(&disk, 3)?;
    std::thread::sleep(Duration::from_secs(1));
    machine.qmp("cont", "{}")?;
    wait_for_size(&mut machine, 3)?;
    grow(&disk, 4)?;
    wait_for_size(&mut machine, 4)?;
    let finish =
        "touch /tmp/stop; while [ -e /proc/$(cat /tmp/load)/exe ]; do sleep 0.2; done; cat /tmp/fio; ls /tmp/verified";
    machine.run_ok(finish, TIMEOUT)?;

    let allocated = || fs::metadata(&disk).map(|file| std::os::unix::fs::MetadataExt::blocks(&file) * 512);
    let before = allocated()?;
    machine.run_ok("rm /a.0.0 /b.0.0; sync; fstrim /", TIMEOUT)?;
    assert!(allocated()? + (48 << 20) < before, "the trim has freed too little");
    machine.run_ok("echo write through >/sys/block/vda/cache_type; resize2fs /dev/vda", TIMEOUT)?;
    assert_eq!(machine.run_ok("cat /sys/block/vda/cache_type", TIMEOUT)?, "write through");
    let kernel_log = machine.run_ok("dmesg", TIMEOUT)?;
    assert!(!kernel_log.contains("I/O error") && !kernel_log.contains("is not a head"), "{kernel_log}");
    machine.power_off()?;

    let check = Command::new("/sbin/e2fsck").arg("-fn").arg(&disk).output()?;
    let report = String::from_utf8_lossy(&check.stdout);
    assert!(check.status.success() && report.contains("/1048576 blocks"), "{report}");
    drop(server);
    Ok(fs::remove_dir_all(dir)?)
}
