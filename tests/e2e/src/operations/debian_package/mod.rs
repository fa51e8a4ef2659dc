//! The Debian package in clean systems, one without systemd and one with it: installed, used as the manual says, upgraded under
//! load, switched off and on, removed, purged. What happens in them stands in the scripts beside this file.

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
/// For a script, on a machine that does other things too.
const PATIENCE: Duration = Duration::from_secs(900);
/// Said by systemd when it has started everything.
const UP: &str = "multi-user.target";
const COMMON: &str = include_str!("common.sh");

/// Plays it.
pub fn run(a: &Arguments) -> Result<String> {
    a.parts(&PARTS)?;
    if !geteuid().is_root() {
        bail!("whole systems are started: run it as root");
    }
    let stage = Stage::set(a)?;
    let product = Product::copied(stage.dir())?;
    let package = package(&product, stage.dir())?;
    let mut figures = vec![];
    if a.wants("lintian") {
        tools::package("lintian", "lintian")?;
        let mut command = Command::new("lintian");
        command.args(["--allow-root", "--fail-on", "error"]).arg(&package);
        let said = call(command, "lintian", stage.dir(), PATIENCE)?;
        if !said.status.success() {
            bail!("lintian: {}{}", said.out, said.err);
        }
        figures.push(format!("lintian without errors, {} warnings", said.out.matches("W: ").count()));
    }
    if a.wants("plain") || a.wants("systemd") {
        let debian = tools::debian()?;
        if a.wants("plain") {
            let tree = Tree::over(&debian, &stage.dir().join("plain"), &package)?;
            figures.push(format!("{} without systemd", plain(&tree, stage.dir())?));
        }
        if a.wants("systemd") {
            let tree = Tree::over(&debian, &stage.dir().join("systemd"), &package)?;
            figures.push(format!("{} with it", booted(&tree, stage.dir())?));
        }
    }
    stage.clear()?;
    Ok(figures.join("; "))
}

/// Makes the package of the program under test.
pub fn package(product: &Product, calls: &Path) -> Result<PathBuf> {
    let mut command = tools::cargo();
    command.args(["run", "--quiet", "-p", "xtask", "--", "deb", "--program"]).arg(product.exe());
    command.current_dir(tools::workspace());
    let said = call(command, "cargo xtask deb", calls, PATIENCE)?;
    if !said.status.success() {
        bail!("cargo xtask deb: {}", said.err);
    }
    Ok(said.out.lines().last().context("`cargo xtask deb` named no package")?.into())
}

/// Puts a script into a system; its path inside.
fn script(tree: &Tree, name: &str, text: &str) -> Result<String> {
    std::fs::write(tree.point.join("opt").join(name), format!("{COMMON}\n{text}"))?;
    Ok(format!("/opt/{name}"))
}

/// Runs a script to its end. How many steps it took.
fn play(mut command: Command, script: String, calls: &Path) -> Result<u64> {
    command.args(["/bin/sh", &script]);
    let said = call(command, &script, calls, PATIENCE)?;
    if !said.status.success() {
        bail!("{script}: {}{}", said.out, said.err);
    }
    let steps = said.out.lines().last().and_then(|l| l.strip_prefix("steps: ")?.parse().ok());
    steps.with_context(|| format!("{script} did not come to its end: {}{}", said.out, said.err))
}

fn plain(tree: &Tree, calls: &Path) -> Result<String> {
    let mut command = Command::new("unshare");
    command.args(["--mount", "--pid", "--net", "--uts", "--ipc", "--fork", "--kill-child", "chroot"]).arg(&tree.point);
    let steps = play(command, script(tree, "plain.sh", include_str!("plain.sh"))?, calls)?;
    Ok(format!("{steps} steps"))
}

/// A system that systemd has started.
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
        let first = procfs::children(own).first().copied().context("systemd does not run")?;
        let booted = Booted { outer, first };
        up?;
        Ok(booted)
    }
    fn play(&self, script: String, calls: &Path) -> Result<u64> {
        let mut command = Command::new("nsenter");
        command.args(["--all", "--target", &self.first.to_string()]);
        play(command, script, calls)
    }
    /// Switches it off in order.
    fn off(mut self) -> Result<()> {
        // What systemd takes for `systemctl poweroff`.
        let signal = (nix::libc::SIGRTMIN() + 4).to_string();
        let told = Command::new("kill").args(["-s", &signal, &self.first.to_string()]).status()?;
        if !told.success() {
            bail!("the system cannot be switched off: kill: {told}");
        }
        self.outer.wait(PATIENCE)?;
        Ok(())
    }
}
impl Drop for Booted {
    fn drop(&mut self) {
        if matches!(self.outer.ended(), Ok(None)) {
            // It outlives the process that started it.
            let _ = kill(self.first, Signal::SIGKILL);
            let _ = self.outer.wait(Duration::from_secs(10));
        }
        for tree in ["", "unified", "systemd"] {
            clear(&Path::new("/sys/fs/cgroup").join(tree).join(format!("e2e-{}", std::process::id())));
        }
    }
}
/// Removes a control group and those below it, which are folders without files of their own.
fn clear(group: &Path) {
    let below = std::fs::read_dir(group).into_iter().flatten().flatten();
    below.filter(|e| e.file_type().is_ok_and(|t| t.is_dir())).for_each(|e| clear(&e.path()));
    // Where there is none, there is nothing to remove.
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
