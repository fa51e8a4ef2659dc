//! Measures the CPU time of each thread. The busiest thread of a process limits what further CPUs could gain.

use nix::unistd::Pid;
use std::collections::BTreeMap;

/// The commands whose threads are reported.
const ROLES: [&str; 5] = ["csd", "mount", "nbd", "vhost-user", "iscsi"];

/// The CPU nanoseconds of some threads by their id, each with the name of its process and its own.
pub struct ThreadTimes(BTreeMap<u32, (String, u64)>);

impl ThreadTimes {
    pub fn sample(processes: &[Pid]) -> ThreadTimes {
        ThreadTimes(processes.iter().flat_map(|pid| of_process(*pid).unwrap_or_default()).collect())
    }

    /// Returns the microseconds per operation that each thread has used since `before`.
    pub fn per_operation(self, before: &ThreadTimes, operations: u64) -> BTreeMap<String, f64> {
        let mut times = BTreeMap::new();
        for (id, (name, nanos)) in self.0 {
            let spent = nanos.saturating_sub(before.0.get(&id).map_or(0, |thread| thread.1));
            *times.entry(name).or_default() += spent as f64 / 1e3 / operations.max(1) as f64;
        }
        times
    }
}

fn of_process(pid: Pid) -> Option<Vec<(u32, (String, u64))>> {
    let command = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?;
    let words: Vec<&str> = command.split_terminator('\0').collect();
    let role = ROLES.into_iter().find(|role| words.contains(role))?;
    // A chunk server is named after its repository.
    let process = if role == "csd" { words.last()?.rsplit('/').next()? } else { role };
    let thread = |task: std::fs::DirEntry| {
        let read = |file| std::fs::read_to_string(task.path().join(file)).ok();
        let id: u32 = task.file_name().to_str()?.parse().ok()?;
        let name = if id.cast_signed() == pid.as_raw() { "main".into() } else { read("comm")? };
        let nanos = read("schedstat")?.split(' ').next()?.parse().ok()?;
        let kind = match name.trim_end() {
            name if name.starts_with("iou-wrk") => "io_uring workers",
            name if name.starts_with("iou-sqp") => "io_uring submission",
            name => name,
        };
        Some((id, (format!("{process} {kind}"), nanos)))
    };
    Some(std::fs::read_dir(format!("/proc/{pid}/task")).ok()?.flatten().filter_map(thread).collect())
}
