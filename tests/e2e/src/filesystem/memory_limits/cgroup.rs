//! Limits the memory of processes with a temporary cgroup (v1 or v2) below this process's own.

use anyhow::{Context, Result, bail};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// The kernel needs a moment to release the last process before the cgroup can be removed.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(5);

/// A memory cgroup that is removed on drop. Its processes must have exited by then.
pub struct Cgroup {
    dir: PathBuf,
    version: u8,
}

/// Names of the control files in one cgroup version.
struct Files {
    limit: &'static str,
    peak: &'static str,
    /// The file that counts OOM kills in a line `oom_kill N`.
    events: &'static str,
    /// The lines of `memory.stat` for anonymous and for shared memory.
    unreclaimable: [&'static str; 2],
}
const FILES: [Files; 2] = [
    Files {
        limit: "memory.limit_in_bytes",
        peak: "memory.max_usage_in_bytes",
        events: "memory.oom_control",
        unreclaimable: ["total_rss", "total_shmem"],
    },
    Files { limit: "memory.max", peak: "memory.peak", events: "memory.events", unreclaimable: ["anon", "shmem"] },
];

impl Cgroup {
    /// Creates a cgroup that limits memory, including page cache, to `bytes`.
    pub fn new(name: &str, bytes: u64) -> Result<Cgroup> {
        let groups = std::fs::read_to_string("/proc/self/cgroup").context("failed to read /proc/self/cgroup")?;
        let mounts = std::fs::read_to_string("/proc/self/mountinfo").context("failed to read /proc/self/mountinfo")?;
        let (top, version) = find_memory_cgroup(&groups, &mounts)?;
        if version == 2 {
            // The parent must delegate the memory controller to its children. It may already do so.
            let _ = std::fs::write(top.join("cgroup.subtree_control"), "+memory");
        }
        let dir = top.join(name);
        std::fs::create_dir(&dir).with_context(|| format!("failed to create cgroup `{}`", dir.display()))?;
        let cgroup = Cgroup { dir, version };
        let limit = cgroup.files().limit;
        std::fs::write(cgroup.dir.join(limit), bytes.to_string())
            .with_context(|| format!("{limit}: the memory controller cannot be used in `{}`", cgroup.dir.display()))?;
        Ok(cgroup)
    }
    fn files(&self) -> &'static Files {
        &FILES[usize::from(self.version) - 1]
    }
    /// Returns the cgroup version, 1 or 2.
    pub fn version(&self) -> u8 {
        self.version
    }
    /// Wraps a command so that it joins the cgroup before it starts.
    pub fn enter(&self, command: &Command) -> Command {
        let mut c = Command::new("sh");
        c.args(["-c", "echo $$ >\"$0\" && exec \"$@\""]).arg(self.dir.join("cgroup.procs"));
        c.arg(command.get_program()).args(command.get_args());
        c
    }
    /// Returns a line with which a shell joins the cgroup.
    pub fn script_to_enter(&self) -> String {
        format!("echo $$ >'{}'", self.dir.join("cgroup.procs").display())
    }
    /// Returns the bytes in use that the kernel cannot reclaim without swap.
    pub fn unreclaimable(&self) -> Result<u64> {
        let stat = self.read("memory.stat")?;
        let value =
            |name: &&str| stat.lines().find_map(|l| l.strip_prefix(name)?.strip_prefix(' ')?.parse::<u64>().ok());
        self.files().unreclaimable.iter().map(value).sum::<Option<u64>>().context("memory.stat is incomplete")
    }
    /// Returns the number of OOM kills so far.
    pub fn oom_kills(&self) -> Result<u64> {
        let events = self.read(self.files().events)?;
        let line = events.lines().find_map(|l| l.strip_prefix("oom_kill "));
        line.and_then(|n| n.trim().parse().ok()).context("the cgroup has no oom_kill counter")
    }
    /// Returns the peak memory usage in bytes, including page cache.
    pub fn peak(&self) -> Result<u64> {
        self.read(self.files().peak)?.trim().parse().context("invalid peak memory value in the cgroup")
    }
    fn read(&self, name: &str) -> Result<String> {
        let path = self.dir.join(name);
        std::fs::read_to_string(&path).with_context(|| format!("failed to read `{}`", path.display()))
    }
}
impl Drop for Cgroup {
    fn drop(&mut self) {
        let gone = || std::fs::remove_dir(&self.dir).is_ok();
        if testkit::process::wait_until("removal of the cgroup", REMOVE_TIMEOUT, gone).is_err() {
            eprintln!("failed to remove cgroup {}: it still has processes", self.dir.display());
        }
    }
}

/// Returns the directory and version of this process's memory cgroup.
fn find_memory_cgroup(groups: &str, mounts: &str) -> Result<(PathBuf, u8)> {
    let group = |wanted: &dyn Fn(&str, &str) -> bool| {
        groups.lines().find_map(|l| {
            let mut parts = l.splitn(3, ':');
            let (number, controllers, path) = (parts.next()?, parts.next()?, parts.next()?);
            wanted(number, controllers).then(|| path.trim_start_matches('/').to_string())
        })
    };
    // In mountinfo, field 5 is the mount point. The type, source and superblock options follow " - ".
    let mounted = |wanted: &dyn Fn(&str, &str) -> bool| {
        mounts.lines().find_map(|l| {
            let (before, behind) = l.split_once(" - ")?;
            let mut behind = behind.split(' ');
            let (kind, options) = (behind.next()?, behind.nth(1)?);
            wanted(kind, options).then(|| before.split(' ').nth(4).map(PathBuf::from))?
        })
    };
    let has = |list: &str| list.split(',').any(|c| c == "memory");
    if let (Some(fx), Some(top)) = (group(&|_, c| has(c)), mounted(&|k, o| k == "cgroup" && has(o))) {
        return Ok((join(&top, &fx), 1));
    }
    if let (Some(fx), Some(top)) = (group(&|n, c| n == "0" && c.is_empty()), mounted(&|k, _| k == "cgroup2")) {
        return Ok((join(&top, &fx), 2));
    }
    bail!("cannot limit memory: no cgroup hierarchy is mounted")
}
fn join(top: &Path, group: &str) -> PathBuf {
    if group.is_empty() { top.into() } else { top.join(group) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_cgroup_in_both_versions() {
        let one = "9:name=systemd:/\n4:memory:/a/b\n0::/\n";
        let mounts = "30 1 0:1 / /sys/fs/cgroup/memory rw,relatime - cgroup cgroup rw,memory\n\
                      31 1 0:2 / /sys/fs/cgroup/unified rw - cgroup2 none rw\n";
        assert_eq!(find_memory_cgroup(one, mounts).unwrap(), (PathBuf::from("/sys/fs/cgroup/memory/a/b"), 1));
        let two = "30 1 0:1 / /sys/fs/cgroup rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate\n";
        assert_eq!(
            find_memory_cgroup("0::/user.slice\n", two).unwrap(),
            (PathBuf::from("/sys/fs/cgroup/user.slice"), 2)
        );
        assert_eq!(find_memory_cgroup("0::/\n", two).unwrap().0, PathBuf::from("/sys/fs/cgroup"));
        assert!(find_memory_cgroup("0::/\n", "30 1 0:1 / /proc rw - proc proc rw\n").is_err());
    }

    #[test]
    fn wrapped_command_keeps_its_arguments() {
        let cgroup = std::mem::ManuallyDrop::new(Cgroup { dir: "/dev".into(), version: 1 });
        let mut c = Command::new("echo");
        c.args(["a b", "c"]);
        let words: Vec<_> = cgroup.enter(&c).get_args().map(|a| a.to_string_lossy().into_owned()).collect();
        assert_eq!(words[2..], ["/dev/cgroup.procs", "echo", "a b", "c"]);
    }
}
