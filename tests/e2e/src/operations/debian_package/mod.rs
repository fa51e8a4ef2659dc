//! Tests the Debian package on clean systems with and without systemd: installation, use according to the manual,
//! upgrade under load, reboot, removal and purge. The steps are in the shell scripts in this directory.

mod rootfs;

pub use rootfs::Tree;

use anyhow::{Context, Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, geteuid};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use testkit::arguments::Arguments;
use testkit::process::Process;
use testkit::procfs;
use testkit::product::{Product, call};
use testkit::tools;
use testkit::work_dir::Stage;

const PARTS: [&str; 3] = ["lintian", "plain", "systemd"];
/// Timeout for one script, generous enough for a busy machine.
const PATIENCE: Duration = Duration::from_secs(900);
/// Text that systemd prints when the boot is complete.
const UP: &str = "multi-user.target";
const COMMON: &str = include_str!("common.sh");

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    a.parts(&PARTS)?;
    if !geteuid().is_root() {
        bail!("this test boots containers; run it as root");
    }
    let work_dir = Stage::set(a)?;
    let product = Product::copied(work_dir.dir())?;
    let package = package(&product, work_dir.dir())?;
    let mut results = vec![];
    if a.wants("lintian") {
        tools::package("lintian", "lintian")?;
        let mut command = Command::new("lintian");
        command.args(["--allow-root", "--fail-on", "error"]).arg(&package);
        let output = call(command, "lintian", work_dir.dir(), PATIENCE)?;
        if !output.status.success() {
            bail!("lintian: {}{}", output.out, output.err);
        }
        results.push(format!("lintian without errors, {} warnings", output.out.matches("W: ").count()));
    }
    if a.wants("plain") || a.wants("systemd") {
        let debian = tools::debian()?;
        if a.wants("plain") {
            let tree = Tree::over(&debian, &work_dir.dir().join("plain"), &package)?;
            results.push(format!("{} without systemd", plain(&tree, work_dir.dir())?));
        }
        if a.wants("systemd") {
            let tree = Tree::over(&debian, &work_dir.dir().join("systemd"), &package)?;
            results.push(format!("{} with systemd", booted(&tree, work_dir.dir())?));
        }
    }
    work_dir.clear()?;
    Ok(results.join("; "))
}

/// Builds a Debian package from the binary under test and returns its path.
pub fn package(product: &Product, calls: &Path) -> Result<PathBuf> {
    let mut command = tools::cargo();
    command.args(["run", "--quiet", "-p", "xtask", "--", "deb", "--program"]).arg(product.exe());
    command.current_dir(tools::workspace());
    let output = call(command, "cargo xtask deb", calls, PATIENCE)?;
    if !output.status.success() {
        bail!("cargo xtask deb: {}", output.err);
    }
    Ok(output.out.lines().last().context("`cargo xtask deb` printed no package path")?.into())
}

/// Installs a script in the root file system and returns its path inside it.
fn script(tree: &Tree, name: &str, text: &str) -> Result<String> {
    std::fs::write(tree.point.join("opt").join(name), format!("{COMMON}\n{text}"))?;
    Ok(format!("/opt/{name}"))
}

/// Runs a script to completion and returns the number of steps that it checked.
fn play(mut command: Command, script: String, calls: &Path) -> Result<u64> {
    command.args(["/bin/sh", &script]);
    let output = call(command, &script, calls, PATIENCE)?;
    if !output.status.success() {
        bail!("{script}: {}{}", output.out, output.err);
    }
    let steps = output.out.lines().last().and_then(|l| l.strip_prefix("steps: ")?.parse().ok());
    steps.with_context(|| format!("{script} did not run to completion: {}{}", output.out, output.err))
}

fn plain(tree: &Tree, calls: &Path) -> Result<String> {
    let mut command = Command::new("unshare");
    command.args(["--mount", "--pid", "--net", "--uts", "--ipc", "--fork", "--kill-child", "chroot"]).arg(&tree.point);
    let steps = play(command, script(tree, "plain.sh", include_str!("plain.sh"))?, calls)?;
    Ok(format!("{steps} steps"))
}

/// A container booted with systemd.
struct Booted {
    outer: Process,
    first: Pid,
}
impl Booted {
    fn boot(tree: &Tree, log: &Path) -> Result<Booted> {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", include_str!("boot.sh"), "boot"]).arg(&tree.point).arg(std::process::id().to_string());
        let before = std::fs::read_to_string(log).unwrap_or_default().matches(UP).count();
        let mut outer = Process::start("systemd", command, log)?;
        let up = outer.wait_for(UP, before, PATIENCE);
        let own = Pid::from_raw(outer.pid().cast_signed());
        let first = procfs::children(own).first().copied().context("systemd is not running")?;
        let booted = Booted { outer, first };
        up?;
        Ok(booted)
    }
    fn play(&self, script: String, calls: &Path) -> Result<u64> {
        let mut command = Command::new("nsenter");
        command.args(["--all", "--target", &self.first.to_string()]);
        play(command, script, calls)
    }
    /// Shuts the container down cleanly.
    fn off(mut self) -> Result<()> {
        // systemd treats SIGRTMIN+4 like `systemctl poweroff`.
        let signal = (nix::libc::SIGRTMIN() + 4).to_string();
        let status = Command::new("kill").args(["-s", &signal, &self.first.to_string()]).status()?;
        if !status.success() {
            bail!("failed to power off the container: kill exited with {status}");
        }
        self.outer.wait(PATIENCE)?;
        Ok(())
    }
}
impl Drop for Booted {
    fn drop(&mut self) {
        if matches!(self.outer.ended(), Ok(None)) {
            // The container's init would outlive the process that started it.
            let _ = kill(self.first, Signal::SIGKILL);
            let _ = self.outer.wait(Duration::from_secs(10));
        }
        for tree in ["", "unified", "systemd"] {
            clear(&Path::new("/sys/fs/cgroup").join(tree).join(format!("e2e-{}", std::process::id())));
        }
    }
}
/// Removes a cgroup and its descendants. `rmdir` suffices, because cgroups contain only control files.
fn clear(group: &Path) {
    let below = std::fs::read_dir(group).into_iter().flatten().flatten();
    below.filter(|e| e.file_type().is_ok_and(|t| t.is_dir())).for_each(|e| clear(&e.path()));
    // The cgroup may not exist.
    let _ = std::fs::remove_dir(group);
}

fn booted(tree: &Tree, calls: &Path) -> Result<String> {
    tools::package("systemd-nspawn", "systemd-container")?;
    let log = calls.join("systemd.log");
    let system = Booted::boot(tree, &log)?;
    let first = system.play(script(tree, "first.sh", include_str!("first.sh"))?, calls)?;
    system.off()?;
    let system = Booted::boot(tree, &log)?;
    let second = system.play(script(tree, "second.sh", include_str!("second.sh"))?, calls)?;
    system.off()?;
    Ok(format!("{} steps", first + second))
}
