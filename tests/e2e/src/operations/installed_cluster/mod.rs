//! Sets up clusters with `init` and `join` from the installed Debian package: on three hosts without systemd, and on an
//! emulated machine that boots systemd.

use super::debian_package::{Rootfs, build_package};
use anyhow::{Context, Result, ensure};
use guest::{Image, Machine};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::figure;
use testkit::hosts::{HostOptions, Hosts};
use testkit::product::{self, Product};
use testkit::tools;
use testkit::work_dir::WorkDir;

const HOSTS: usize = 3;
/// The target for the three commands to produce a healthy cluster.
const SETUP_TARGET: Duration = Duration::from_secs(60);
const TIMEOUT: Duration = Duration::from_secs(3600);
const CHECKS: &str = include_str!("checks.sh");

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    a.validate_parts(&["namespaces", "emulation"])?;
    let debian = tools::debian_rootfs()?;
    let work_dir = WorkDir::create(a)?;
    let package = build_package(&Product::install(work_dir.dir())?, work_dir.dir())?;
    let mut results = vec![];
    if a.is_selected("namespaces") {
        let time = in_namespaces(&debian, &package, &work_dir.dir().join("namespaces"))?.as_secs_f64();
        results.push(format!("three commands made a healthy 3:2 cluster in {time:.1} s"));
    }
    if a.is_selected("emulation") {
        under_emulation(&debian, &package, &work_dir.dir().join("emulation"))?;
        results.push("systemd brought every service back after a reboot".into());
    }
    work_dir.remove()?;
    Ok(results.join("; "))
}

fn run_ok(mut command: Command, script: &str, calls: &Path) -> Result<String> {
    command.args(["/bin/bash", "-ec", &format!("{CHECKS}\n{script}")]).env_remove("PSTORAGE_CONFIG");
    let output = product::run(command, script, calls, TIMEOUT)?;
    ensure!(output.status.success(), "`{script}` failed with {}: {}{}", output.status, output.stdout, output.stderr);
    Ok(output.stdout)
}

/// Hosts in namespaces, each with its own Debian system.
struct Systems {
    hosts: Hosts,
    /// Declared after the hosts, which use them until they are dropped.
    trees: Vec<Rootfs>,
    dir: PathBuf,
}

impl Systems {
    fn run(&mut self, host: usize, script: &str) -> Result<String> {
        let mut command = self.hosts.host(host).command("chroot")?;
        command.arg(&self.trees[host - 1].mount_point);
        run_ok(command, script, &self.dir).with_context(|| format!("host{host}"))
    }
}

fn in_namespaces(debian: &Path, package: &Path, dir: &Path) -> Result<Duration> {
    let trees = (1..=HOSTS).map(|n| Rootfs::new(debian, &dir.join(format!("system{n}")), package));
    let trees = trees.collect::<Result<_>>()?;
    let hosts = Hosts::new(&dir.join("hosts"), HOSTS, &HostOptions::default())?;
    let mut systems = Systems { hosts, trees, dir: dir.into() };
    for host in 1..=HOSTS {
        systems.run(host, "mount -t proc proc /proc; mount -t tmpfs shm /dev/shm; dpkg -i /opt/pstorage.deb")?;
    }

    // The umask is that of a hardened host, on which the service user must still reach its files.
    let started = Instant::now();
    let output = systems.run(1, "umask 077; pstorage init mycl --disk /srv/disk")?;
    let token = output.lines().find_map(|line| line.trim().strip_prefix("pstorage join ")?.split(' ').next());
    let token = token.with_context(|| format!("`init` printed no token: {output}"))?;
    for host in 2..=HOSTS {
        systems.run(host, &format!("umask 077; pstorage join {token} --disk /srv/disks/1"))?;
    }
    systems.run(1, "eventually has_nothing_to_do")?;
    let time = started.elapsed();
    figure::report_time("from `init` to a healthy cluster of three hosts", time, SETUP_TARGET);
    let status: Value = serde_json::from_str(&systems.run(1, "pstorage status --json")?)?;
    let found = json!([status["report"]["norm"], status["report"]["min"], status["security"]]);
    ensure!(found == json!([3, 2, "encrypted"]), "{status}");

    systems.run(1, "pstorage fs put /bin/bash /file")?;
    for host in 1..=HOSTS {
        systems.run(host, "expect_services")?;
    }
    systems.run(2, "expect_control_without_ptrace")?;
    systems.run(3, "dpkg -i /opt/pstorage.deb; pstorage service host restart; expect_services")?;
    systems.run(3, "expect_removal")?;
    Ok(time)
}

fn under_emulation(debian: &Path, package: &Path, dir: &Path) -> Result<()> {
    let tree = Rootfs::new(debian, &dir.join("system"), package)?;
    let mut chroot = Command::new("chroot");
    chroot.arg(&tree.mount_point);
    run_ok(chroot, "dpkg -i /opt/pstorage.deb; rm /opt/*.deb; configure_machine", dir)?;
    std::fs::write(tree.mount_point.join("opt/checks.sh"), CHECKS)?;
    let image = Image::with_systemd(dir, &tree.mount_point)?;
    let disk = dir.join("disk.raw");
    std::fs::File::create(&disk)?.set_len(4 << 30)?;
    let drive = format!("id=disk,if=none,format=raw,cache=unsafe,file={}", disk.display());
    // The guest's clock counts instructions, so that a busy host cannot make its handshakes time out.
    let clock = ["-icount", "shift=0,sleep=on", "-rtc", "clock=vm"];
    let devices = ["-drive", &drive, "-device", "virtio-blk-pci,drive=disk"];
    let qemu_arguments = clock.into_iter().chain(devices).map(String::from).collect();
    let options = guest::Options { memory_mib: 2048, qemu_arguments, ..guest::Options::default() };
    for script in [
        "pstorage init mycl --address 192.168.0.1 --disk /dev/vdb --yes; pstorage fs put /bin/bash /file; \
         pstorage web token create alice >token; expect_units",
        "expect_units; expect_reloads; expect_removal",
    ] {
        let mut machine = Machine::start(&image, &options)?;
        let ran = machine.run_ok(&format!("bash -ec '. /opt/checks.sh; {script}'"), TIMEOUT);
        if ran.is_err() {
            eprintln!("{}", machine.run("journalctl -b -n 150 -u 'pstorage*'", TIMEOUT)?.text);
        }
        ran?;
        machine.exit_after("systemctl reboot")?;
    }
    Ok(())
}
