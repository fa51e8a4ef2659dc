//! An emulated host with systemd and dm-crypt is set up with `--encrypt`. Its steps are in `steps.sh`.
//!
//! It joins a plain host in a namespace, which watches it come back after a reboot, and after a power loss with a late key.

use super::debian_package::{Rootfs, build_package};
use anyhow::{Context, Result, ensure};
use guest::{Image, Machine, QEMU};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::hosts::Operator;
use testkit::product::{self, Product};
use testkit::tools;
use testkit::work_dir::WorkDir;

const TIMEOUT: Duration = Duration::from_secs(900);
const STEPS: &str = concat!(include_str!("../installed_cluster/checks.sh"), include_str!("steps.sh"));
const CONTENT: &str = "MARKER-OF-CONTENT";
const NAME: &str = "MARKER-OF-NAME";
/// Succeeds on the first host if both servers of the guest run, and are known to be encrypted.
const HAS_REJOINED: &str = "pstorage disk list | grep 'host2 .* active .* of .* yes$'; pstorage status >status.txt || :
    grep '1 of 2 chunk servers and 1 of 2 metadata servers' status.txt; grep -F '[encryption-mixed]' status.txt
    grep '192.168.0.2:25[0-9]* *\\(non-voter\\|follower\\)' status.txt";

struct Guest {
    dir: PathBuf,
    image: Image,
    options: guest::Options,
}

impl Guest {
    fn install(dir: &Path, package: &Path) -> Result<Guest> {
        let tree = Rootfs::new(&tools::debian_rootfs()?, &dir.join("system"), package)?;
        std::fs::write(tree.mount_point.join("opt/steps.sh"), STEPS)?;
        let mut chroot = Command::new("chroot");
        chroot.arg(&tree.mount_point).args(["/bin/bash", "-ec", ". /opt/steps.sh; install_host"]);
        let output = product::run(chroot, "install_host", dir, TIMEOUT)?;
        ensure!(output.status.success(), "the installation failed: {}{}", output.stdout, output.stderr);
        let mut arguments = Vec::from_iter(["-device", "virtio-net-pci,netdev=net,romfile="].map(String::from));
        for name in ["vdb", "vdc", "vdd"] {
            File::create(dir.join(name))?.set_len(1 << 30)?;
            let drive = format!("id={name},if=none,format=raw,cache=unsafe,file={}", dir.join(name).display());
            arguments.extend(["-drive".into(), drive, "-device".into(), format!("virtio-blk-pci,drive={name}")]);
        }
        let options = guest::Options { memory_mib: 1536, qemu_arguments: arguments, ..guest::Options::default() };
        Ok(Guest { image: Image::with_systemd_and_dm_crypt(dir, &tree.mount_point)?, dir: dir.into(), options })
    }

    fn boot(&self, mut qemu: Command, network: &str) -> Result<Machine> {
        qemu.args(["-netdev", &format!("{network},id=net")]);
        Machine::start_with(qemu, &self.image, &self.options)
    }
}

fn contains(path: &Path, text: &str) -> Result<bool> {
    let status = Command::new("grep").args(["-rqaFz", text]).arg(path).env("LC_ALL", "C").status()?;
    ensure!(matches!(status.code(), Some(0 | 1)), "grep failed with {status}");
    Ok(status.success())
}

fn step(machine: &mut Machine, script: &str) -> Result<String> {
    eprintln!("{}", script.split(' ').next().unwrap_or_default());
    let result = machine.run_ok(&format!("bash -ec '. /opt/steps.sh; {script}'"), TIMEOUT);
    result.inspect_err(|_| print_journal(machine))
}

fn print_journal(machine: &mut Machine) {
    machine.run("journalctl -b -n 100 -u 'pstorage*'", TIMEOUT).iter().for_each(|log| eprintln!("{}", log.text));
}

fn wait_for_return(first: &mut Operator, machine: &mut Machine) -> Result<()> {
    let started = Instant::now();
    while !first.run(1, HAS_REJOINED)?.status.success() {
        if started.elapsed() > TIMEOUT / 2 {
            print_journal(machine);
            return first.run_ok(1, &format!("pstorage disk list; cat status.txt; {HAS_REJOINED}")).map(drop);
        }
        std::thread::sleep(Duration::from_secs(3));
    }
    eprintln!("the guest is in the cluster");
    first.retry(1, &format!("pstorage scrub /{NAME}")).map(drop)
}

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    a.validate_parts(&["init", "join"])?;
    let work_dir = WorkDir::create(a)?;
    let (dir, mut results) = (work_dir.dir(), Vec::new());
    let product = Product::install(dir)?;
    let package = build_package(&product, dir)?;
    if a.is_selected("init") {
        let mut machine = Guest::install(&dir.join("init"), &package)?.boot(Command::new(QEMU), "user,restrict=on")?;
        step(&mut machine, "create_cluster")?;
        step(&mut machine, "mix_and_follow_advice")?;
        results.push("`init` encrypted a disk and the metadata, and a plain disk was reported and replaced");
    }
    if a.is_selected("join") {
        let mut first = Operator::with_system_directories(product.exe(), &dir.join("first"), 1)?;
        join_and_reboot(&mut first, &Guest::install(&dir.join("join"), &package)?)?;
        results.push("a host rejoined by itself after a reboot, and after a power loss with a late key");
    }
    work_dir.remove()?;
    Ok(results.join("; "))
}

fn join_and_reboot(first: &mut Operator, guest: &Guest) -> Result<()> {
    first.run_ok(
        1,
        "ip tuntap add tap0 mode tap; ip link set tap0 up; ip route add 192.168.0.2 dev tap0 src 192.168.0.1",
    )?;
    let created = first.json(1, "pstorage init mycl --address 192.168.0.1 --disk /srv/disk --json")?;
    let token = created["token"].as_str().context("`init` printed no token")?;
    first.run_ok(1, "pstorage set-config mds.failover.budget=120s")?;
    let boot = |first: &mut Operator| {
        guest.boot(first.hosts.host(1).namespaces()?.network_command(QEMU), "tap,ifname=tap0,script=no,downscript=no")
    };
    let mut machine = boot(first)?;
    step(&mut machine, &format!("join_cluster {token}"))?;
    first.retry(1, "pstorage status | grep 'replicas 2:'")?;
    first.run_ok(1, &format!("yes {CONTENT} | head -c 100000 >content; pstorage fs put content /{NAME}"))?;
    wait_for_return(first, &mut machine)?;

    machine.exit_after("systemctl reboot")?;
    machine = boot(first)?;
    wait_for_return(first, &mut machine)?;
    step(&mut machine, "withhold_key")?;
    machine.quit()?;
    machine = boot(first)?;
    step(&mut machine, "expect_late_unlock")?;
    wait_for_return(first, &mut machine)?;

    step(&mut machine, "restart_without_systemd; change_disks")?;
    wait_for_return(first, &mut machine)?;
    machine.exit_after("systemctl poweroff -f")?;
    let plain_metadata = first.hosts.host(1).disk().join("system/var/lib/pstorage/clusters");
    ensure!(
        contains(&guest.dir.join("vdc"), CONTENT)? && contains(&plain_metadata, NAME)?,
        "plain disks show no marker"
    );
    ensure!(!contains(&guest.dir.join("vdb"), CONTENT)?, "an encrypted disk shows its content");
    ensure!(!contains(&guest.image.disk(), NAME)?, "the system disk shows the metadata");
    Ok(())
}
