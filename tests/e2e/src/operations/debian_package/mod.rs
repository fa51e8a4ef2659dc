//! Tests the Debian package on clean systems with and without systemd: installation, use according to the manual,
//! upgrade under load, reboot, removal and purge. The steps are in the shell scripts in this directory.

mod rootfs;

pub use rootfs::Rootfs;

use anyhow::{Context, Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, geteuid};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use testkit::arguments::Arguments;
use testkit::process::Process;
use testkit::procfs;
use testkit::product::{self, Product};
use testkit::tools;
use testkit::work_dir::WorkDir;

const PARTS: [&str; 3] = ["lintian", "plain", "systemd"];
/// Timeout for one script, generous enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(900);
/// Text that systemd prints when the boot is complete.
const BOOT_COMPLETE: &str = "multi-user.target";
const COMMON: &str = include_str!("common.sh");

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    a.validate_parts(&PARTS)?;
    if !geteuid().is_root() {
        bail!("this test boots containers; run it as root");
    }
    let work_dir = WorkDir::create(a)?;
    let product = Product::install(work_dir.dir())?;
    let package = build_package(&product, work_dir.dir())?;
    let mut results = vec![];
    if a.is_selected("lintian") {
        tools::require_program("lintian", "lintian")?;
        let mut command = Command::new("lintian");
        command.args(["--allow-root", "--fail-on", "error"]).arg(&package);
        let output = product::run(command, "lintian", work_dir.dir(), TIMEOUT)?;
        if !output.status.success() {
            bail!("lintian: {}{}", output.stdout, output.stderr);
        }
        results.push(format!("lintian without errors, {} warnings", output.stdout.matches("W: ").count()));
    }
    if a.is_selected("plain") || a.is_selected("systemd") {
        let debian = tools::debian_rootfs()?;
        if a.is_selected("plain") {
            let tree = Rootfs::new(&debian, &work_dir.dir().join("plain"), &package)?;
            results.push(format!("{} without systemd", test_without_systemd(&tree, work_dir.dir())?));
        }
        if a.is_selected("systemd") {
            let tree = Rootfs::new(&debian, &work_dir.dir().join("systemd"), &package)?;
            results.push(format!("{} with systemd", test_with_systemd(&tree, work_dir.dir())?));
        }
    }
    work_dir.remove()?;
    Ok(results.join("; "))
}

/// Builds the Debian packages from the binary under test, and returns the path of the main one. The others are beside it.
pub fn build_package(product: &Product, calls: &Path) -> Result<PathBuf> {
    // Tests that run side by side build into the same directory, so each takes a copy.
    let _lock = tools::lock("packages")?;
    let mut copies = Vec::new();
    for built in run_packaging("deb", product, calls)? {
        let copy = calls.join(built.file_name().context("the package has no file name")?);
        std::fs::copy(&built, &copy).with_context(|| format!("failed to copy `{}`", built.display()))?;
        copies.push(copy);
    }
    copies.pop().context("`cargo xtask deb` printed no package path")
}

/// Builds a whole release from the binary under test, and returns its files.
pub fn build_release(product: &Product, calls: &Path) -> Result<Vec<PathBuf>> {
    let _lock = tools::lock("packages")?;
    run_packaging("dist", product, calls)
}

/// Runs `cargo xtask deb` or `cargo xtask dist` on the binary under test, and returns the files that it has built.
fn run_packaging(task: &str, product: &Product, calls: &Path) -> Result<Vec<PathBuf>> {
    let mut command = tools::cargo();
    command.args(["run", "--quiet", "-p", "xtask", "--", task, "--quick", "--program"]).arg(product.exe());
    command.current_dir(tools::workspace());
    let output = product::run(command, &format!("cargo xtask {task}"), calls, TIMEOUT)?;
    if !output.status.success() {
        bail!("cargo xtask {task}: {}", output.stderr);
    }
    Ok(output.stdout.lines().filter(|line| line.starts_with('/')).map(PathBuf::from).collect())
}

/// Installs a script in the root file system and returns its path inside it.
fn install_script(tree: &Rootfs, name: &str, text: &str) -> Result<String> {
    std::fs::write(tree.mount_point.join("opt").join(name), format!("{COMMON}\n{text}"))?;
    Ok(format!("/opt/{name}"))
}

/// Runs a script to completion and returns the number of steps that it checked.
fn run_script(mut command: Command, script: String, calls: &Path) -> Result<u64> {
    command.args(["/bin/sh", &script]);
    let output = product::run(command, &script, calls, TIMEOUT)?;
    if !output.status.success() {
        bail!("{script}: {}{}", output.stdout, output.stderr);
    }
    let steps = output.stdout.lines().last().and_then(|l| l.strip_prefix("steps: ")?.parse().ok());
    steps.with_context(|| format!("{script} did not run to completion: {}{}", output.stdout, output.stderr))
}

fn test_without_systemd(tree: &Rootfs, calls: &Path) -> Result<String> {
    let mut command = Command::new("unshare");
    command
        .args(["--mount", "--pid", "--net", "--uts", "--ipc", "--fork", "--kill-child", "chroot"])
        .arg(&tree.mount_point);
    let steps = run_script(command, install_script(tree, "plain.sh", include_str!("plain.sh"))?, calls)?;
    Ok(format!("{steps} steps"))
}

/// A container booted with systemd.
struct Container {
    nspawn: Process,
    init: Pid,
}
impl Container {
    fn boot(tree: &Rootfs, log: &Path) -> Result<Container> {
        let mut command = Command::new("/bin/sh");
        command
            .args(["-c", include_str!("boot.sh"), "boot"])
            .arg(&tree.mount_point)
            .arg(std::process::id().to_string());
        let before = std::fs::read_to_string(log).unwrap_or_default().matches(BOOT_COMPLETE).count();
        let mut nspawn = Process::start("systemd", command, log)?;
        let up = nspawn.wait_for(BOOT_COMPLETE, before, TIMEOUT);
        let own = Pid::from_raw(nspawn.pid().cast_signed());
        let init = procfs::children(own).first().copied().context("systemd is not running")?;
        let booted = Container { nspawn, init };
        up?;
        Ok(booted)
    }
    fn run_script(&self, script: String, calls: &Path) -> Result<u64> {
        let mut command = Command::new("nsenter");
        command.args(["--all", "--target", &self.init.to_string()]);
        run_script(command, script, calls)
    }
    /// Shuts the container down cleanly.
    fn power_off(mut self) -> Result<()> {
        // systemd treats SIGRTMIN+4 like `systemctl poweroff`.
        let signal = (nix::libc::SIGRTMIN() + 4).to_string();
        let status = Command::new("kill").args(["-s", &signal, &self.init.to_string()]).status()?;
        if !status.success() {
            bail!("failed to power off the container: kill exited with {status}");
        }
        self.nspawn.wait(TIMEOUT)?;
        Ok(())
    }
}
impl Drop for Container {
    fn drop(&mut self) {
        if matches!(self.nspawn.try_wait(), Ok(None)) {
            // The container's init would outlive the process that started it.
            let _ = kill(self.init, Signal::SIGKILL);
            let _ = self.nspawn.wait(Duration::from_secs(10));
        }
        for tree in ["", "unified", "systemd"] {
            remove_cgroup(&Path::new("/sys/fs/cgroup").join(tree).join(format!("e2e-{}", std::process::id())));
        }
    }
}
/// Removes a cgroup and its descendants. `rmdir` suffices, because cgroups contain only control files.
pub fn remove_cgroup(group: &Path) {
    let below = std::fs::read_dir(group).into_iter().flatten().flatten();
    below.filter(|e| e.file_type().is_ok_and(|t| t.is_dir())).for_each(|e| remove_cgroup(&e.path()));
    // The cgroup may not exist.
    let _ = std::fs::remove_dir(group);
}

fn test_with_systemd(tree: &Rootfs, calls: &Path) -> Result<String> {
    tools::require_program("systemd-nspawn", "systemd-container")?;
    let log = calls.join("systemd.log");
    let system = Container::boot(tree, &log)?;
    let first = system.run_script(install_script(tree, "first.sh", include_str!("first.sh"))?, calls)?;
    system.power_off()?;
    let system = Container::boot(tree, &log)?;
    let second = system.run_script(install_script(tree, "second.sh", include_str!("second.sh"))?, calls)?;
    system.power_off()?;
    Ok(format!("{} steps", first + second))
}
