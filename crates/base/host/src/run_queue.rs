//! Finds out whether threads are waiting for a CPU.

use std::fs::File;
use std::os::unix::fs::FileExt;

pub struct RunQueue {
    cpus: usize,
    /// Opened on first use.
    loadavg: Option<File>,
}

impl Default for RunQueue {
    fn default() -> RunQueue {
        RunQueue { cpus: std::thread::available_parallelism().map_or(1, usize::from), loadavg: None }
    }
}

impl RunQueue {
    /// The number of CPUs that this process may use.
    pub fn cpus(&self) -> usize {
        self.cpus
    }

    /// Returns true if the host has at most that many runnable threads right now, including the caller.
    pub fn has_spare_cpu(&mut self) -> bool {
        self.loadavg = self.loadavg.take().or_else(|| File::open("/proc/loadavg").ok());
        let mut text = [0; 128];
        let length = self.loadavg.as_ref().and_then(|file| file.read_at(&mut text, 0).ok()).unwrap_or(0);
        runnable(&text[..length]).is_some_and(|threads| threads <= self.cpus)
    }
}

/// Parses the fourth field of `/proc/loadavg`.
fn runnable(text: &[u8]) -> Option<usize> {
    str::from_utf8(text).ok()?.split(' ').nth(3)?.split_once('/')?.0.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_caller_is_among_the_runnable_threads() {
        assert_eq!((runnable(b"0.20 0.18 0.12 3/80 11206\n"), runnable(b"")), (Some(3), None));
        let has_spare_cpu = |cpus| RunQueue { cpus, loadavg: None }.has_spare_cpu();
        assert!(has_spare_cpu(usize::MAX) && !has_spare_cpu(0));
    }
}
