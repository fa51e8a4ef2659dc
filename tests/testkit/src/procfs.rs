//! Reads process information from `/proc` (see proc(5)).

use anyhow::{Context, Result};
use nix::unistd::Pid;

/// Returns the fields of `/proc/PID/stat` after the parenthesized command name, which may contain any character.
/// Returns `None` if the process does not exist.
fn stat(pid: Pid) -> Option<Vec<String>> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    Some(text.rsplit_once(')')?.1.split_whitespace().map(str::to_string).collect())
}

/// Returns whether the process exists and is not a zombie.
pub fn is_running(pid: Pid) -> bool {
    state(pid).is_some_and(|state| !["Z", "X"].contains(&state.as_str()))
}

/// Returns the one-letter process state, such as `T` for stopped, or `None` if the process does not exist.
pub fn state(pid: Pid) -> Option<String> {
    stat(pid)?.into_iter().next()
}

/// Returns whether no thread of the process can run. One in uninterruptible sleep stops before it returns to user space.
pub fn is_stopped(pid: Pid) -> bool {
    threads(pid).into_iter().all(|thread| state(thread).is_none_or(|state| "TtDZX".contains(&state)))
}

/// Returns all processes on the machine.
pub fn all() -> Vec<Pid> {
    ids_in("/proc")
}

pub fn threads(pid: Pid) -> Vec<Pid> {
    ids_in(&format!("/proc/{pid}/task"))
}

fn ids_in(dir: &str) -> Vec<Pid> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter_map(|e| e.file_name().to_str()?.parse::<i32>().ok()).map(Pid::from_raw).collect()
}

/// Returns the direct children of `parent`.
pub fn children(parent: Pid) -> Vec<Pid> {
    let of = |pid: Pid| stat(pid)?.get(1)?.parse::<i32>().ok();
    all().into_iter().filter(|p| of(*p) == Some(parent.as_raw())).collect()
}

/// Returns the members of a process group.
pub fn group(leader: Pid) -> Vec<Pid> {
    all().into_iter().filter(|pid| nix::unistd::getpgid(Some(*pid)) == Ok(leader)).collect()
}

/// Returns the total CPU time of these processes, in clock ticks.
pub fn ticks(pids: &[Pid]) -> Result<u64> {
    let mut sum = 0;
    for p in pids {
        let fields = stat(*p).with_context(|| format!("process {p} has exited"))?;
        sum += fields.iter().skip(11).take(2).filter_map(|f| f.parse::<u64>().ok()).sum::<u64>();
    }
    Ok(sum)
}

/// Returns the CPU ticks of a process and its reaped children. Returns 0 if it no longer exists, because its parent
/// then accounts for them.
pub fn ticks_with_children(pid: Pid) -> u64 {
    stat(pid).iter().flatten().skip(11).take(4).filter_map(|f| f.parse::<u64>().ok()).sum()
}

/// Returns a field of `/proc/PID/status` in KiB, such as `VmRSS` or `VmHWM`, or `None` if the process has exited.
pub fn memory(pid: Pid, line: &str) -> Option<u64> {
    parse_kib(&std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?, line)
}

/// Returns the proportional set size in KiB, or `None` if the process has exited.
pub fn pss(pid: Pid) -> Option<u64> {
    parse_kib(&std::fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).ok()?, "Pss")
}

/// Returns the resident KiB of the read-only shared mappings of the memory files with this name, or `None` if the process has
/// exited. As in the resident set size, a page counts once for each mapping.
pub fn read_only_shared_memory(pid: Pid, name: &str) -> Option<u64> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/smaps")).ok()?;
    let (path, mut lines, mut total) = (format!("/memfd:{name}"), text.lines(), 0);
    while let Some(line) = lines.next() {
        if matches!(Vec::from_iter(line.split_whitespace())[..], [_, "r--s", _, _, _, file, ..] if file == path) {
            total += lines.find_map(|line| parse_kib(line, "Rss"))?;
        }
    }
    Some(total)
}

/// Returns a byte counter from `/proc/PID/io`, such as `rchar` or `wchar`. Socket sends and receives are not counted.
pub fn io_counter(pid: Pid, line: &str) -> Result<u64> {
    let io =
        std::fs::read_to_string(format!("/proc/{pid}/io")).context("failed to read the I/O counters of a process")?;
    let value = io.lines().find_map(|l| l.strip_prefix(line)?.strip_prefix(": "));
    Ok(value.context("I/O counter not found in /proc/PID/io")?.parse()?)
}

fn parse_kib(text: &str, line: &str) -> Option<u64> {
    let value = text.lines().find_map(|l| l.strip_prefix(line)?.strip_prefix(':'))?;
    value.trim().strip_suffix(" kB")?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process::wait_until;
    use std::time::Duration;

    #[test]
    fn children_are_listed_until_reaped() {
        let mut child = std::process::Command::new("sleep").arg("60").spawn().unwrap();
        let pid = Pid::from_raw(child.id().cast_signed());
        assert!(children(Pid::this()).contains(&pid) && is_running(pid));
        child.kill().unwrap();
        wait_until("the child to exit", Duration::from_secs(5), || !is_running(pid)).unwrap();
        child.wait().unwrap();
        assert!(!children(Pid::this()).contains(&pid));
    }

    #[test]
    fn time_and_memory_are_read() {
        let me = Pid::this();
        assert!(memory(me, "VmHWM").unwrap() >= 1024);
        assert!(memory(me, "VmRSS").unwrap() <= memory(me, "VmHWM").unwrap() + 4096);
        assert!(pss(me).unwrap() > 0 && ticks(&[me]).is_ok() && io_counter(me, "rchar").unwrap() > 0);
        let missing = Pid::from_raw(-1);
        assert_eq!((memory(me, "VmNone"), memory(missing, "VmRSS"), pss(missing)), (None, None, None));
        assert!(ticks(&[missing]).is_err() && io_counter(missing, "rchar").is_err() && io_counter(me, "none").is_err());
    }
}
