//! Where a system runs: namespaces of its own, in which folders of the machine are covered by empty ones, and a folder for what it
//! keeps. It can change nothing outside, has all addresses and ports for itself, and ends with this process at the latest.

use anyhow::{Context, Result, bail};
use nix::unistd::Pid;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use testkit::hosts::Space;
use testkit::hosts::init::{Own, POINTS};
use testkit::isolated_host::new_boot_id;
use testkit::process::Process;
use testkit::product::call;

/// The address of everything in it: servers of other makers refuse those that are for the loopback alone.
pub const ADDRESS: &str = "10.77.0.1";
/// What programs write to whatever else they are told.
const COVERED: [&str; 2] = ["/run", "/var/log"];
const PATIENCE: Duration = Duration::from_secs(120);

/// The place.
pub struct Site {
    name: &'static str,
    dir: PathBuf,
    space: Space,
}

impl Site {
    /// Makes the folder `below/NAME` and what surrounds it. Empty folders cover `covered` and [`COVERED`], which must exist.
    pub fn new(name: &'static str, below: &Path, covered: &[&str]) -> Result<Site> {
        let dir = below.join(name);
        std::fs::create_dir(&dir).with_context(|| format!("make `{}`", dir.display()))?;
        let cover = |place: &&str| -> Result<(PathBuf, PathBuf)> {
            let own = dir.join("covers").join(place.replace('/', "-"));
            std::fs::create_dir_all(&own).with_context(|| format!("make `{}`", own.display()))?;
            Ok((own, PathBuf::from(place)))
        };
        let binds = COVERED.iter().chain(covered).map(cover).collect::<Result<_>>()?;
        let own = Own { name: name.into(), boot_id: new_boot_id(), binds };
        let tool = std::env::current_exe().context("this program's own path")?;
        let site = Site { name, space: Space::begin(&tool, &own, &dir.join("site.log"))?, dir };
        site.must(&["ip", "link", "set", "lo", "up"])?;
        site.must(&["ip", "address", "add", &format!("{ADDRESS}/32"), "dev", "lo"])?;
        site.must(&["mkdir", &site.point()])?;
        Ok(site)
    }
    /// A new folder for what the system keeps; the same path inside and outside.
    pub fn make(&self, name: &str) -> Result<String> {
        let dir = self.dir.join(name);
        std::fs::create_dir(&dir).with_context(|| format!("make `{}`", dir.display()))?;
        Ok(dir.display().to_string())
    }
    /// A new file with this text.
    pub fn write(&self, name: &str, text: &str) -> Result<String> {
        let path = self.dir.join(name);
        std::fs::write(&path, text).with_context(|| format!("write `{}`", path.display()))?;
        Ok(path.display().to_string())
    }
    /// Where the system is to be mounted, as seen from inside.
    pub fn point(&self) -> String {
        format!("{POINTS}/{}", self.name)
    }
    /// The same folder as seen from outside.
    pub fn folder(&self) -> PathBuf {
        PathBuf::from(format!("/proc/{}/root{}", self.space.first(), self.point()))
    }
    /// Everything that runs in it.
    pub fn processes(&self) -> Vec<Pid> {
        self.space.processes().into_iter().collect()
    }
    /// A command that runs in it once it is started.
    pub fn command(&self, program: &str) -> Command {
        let mut command = self.space.command(program);
        command.current_dir(&self.dir);
        command
    }
    /// Runs a command to its end; daemons that it leaves behind go on. Returns what it said; an error unless it succeeds.
    pub fn must(&self, words: &[&str]) -> Result<String> {
        let [program, args @ ..] = words else { bail!("no command") };
        let mut command = self.command(program);
        command.args(args);
        let said = call(command, &words.join(" "), &self.dir, PATIENCE)?;
        if !said.status.success() {
            let all = format!("{} {}", said.err.trim(), said.out.trim());
            bail!("`{}` ended with {}: {}", words.join(" "), said.status, all.trim());
        }
        Ok(said.out)
    }
    /// The same for words that have no blanks in them.
    pub fn line(&self, words: &str) -> Result<String> {
        self.must(&words.split_whitespace().collect::<Vec<_>>())
    }
    /// Starts a command that goes on until the place ends.
    pub fn begin(&self, program: impl AsRef<OsStr>, args: &[&str]) -> Result<Process> {
        let mut command = self.space.command(program);
        command.args(args);
        Ok(Process::start(self.name, command, &self.dir.join("said.log"))?)
    }
}
