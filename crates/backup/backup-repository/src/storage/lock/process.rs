//! Proves that the process that wrote a lock has ended.
//!
//! A host name and a process id prove nothing, because containers can share a host name. The machine id is not used either,
//! because cloned virtual machines share it.

use serde::{Deserialize, Serialize};
use std::os::unix::fs::MetadataExt;
use std::{fs, io};

#[derive(Clone, Serialize, Deserialize)]
pub struct Process {
    /// Processes with equal scopes see each other in `/proc`, with the same ids and start times.
    scope: String,
    /// In clock ticks since the boot. This distinguishes the processes that had the same id.
    started: u64,
}

impl Process {
    pub fn current() -> Option<Self> {
        Some(Self { scope: current_scope()?, started: parse_stat(&fs::read_to_string("/proc/self/stat").ok()?)?.1 })
    }

    /// Returns false if this machine cannot tell.
    pub fn has_ended(&self, pid: i64) -> bool {
        current_scope().is_some_and(|scope| scope == self.scope)
            && match fs::read_to_string(format!("/proc/{pid}/stat")) {
                Ok(stat) => parse_stat(&stat).is_some_and(|(state, started)| state == "Z" || started != self.started),
                Err(error) => error.kind() == io::ErrorKind::NotFound,
            }
    }
}

fn current_scope() -> Option<String> {
    // `/proc` may have been mounted for another PID namespace.
    if fs::read_link("/proc/self").ok()?.to_str()? != std::process::id().to_string() {
        return None;
    }
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let namespace = |name| fs::metadata(format!("/proc/self/ns/{name}")).ok().map(|metadata| metadata.ino());
    // The mount option `hidepid` hides the processes of other users.
    let user = fs::metadata("/proc/self").ok()?.uid();
    Some(format!("{}/{}/{}/{user}", boot.trim(), namespace("pid")?, namespace("time").unwrap_or(0)))
}

/// Returns fields 3 and 22 of `/proc/PID/stat`, which are the state and the start time.
fn parse_stat(stat: &str) -> Option<(&str, u64)> {
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    Some((fields.next()?, fields.nth(18)?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_process_of_the_same_scope_is_known_to_have_ended() {
        let (own, pid, unused_pid) = (Process::current().unwrap(), std::process::id().into(), 1 << 30);
        assert!(!own.has_ended(pid));
        assert!(own.has_ended(unused_pid));
        assert!(Process { started: own.started + 1, ..own.clone() }.has_ended(pid));
        assert!(!Process { scope: "another boot".into(), ..own }.has_ended(unused_pid));
    }
}
