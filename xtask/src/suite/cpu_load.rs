//! Measures how much CPU time the jobs in the foreground use.
//!
//! The kernel's total for processes of low priority cannot stand for the background jobs, because it includes the product's own
//! backups and mirrors. A scheduler that took their time for spare would starve them.

use crate::step::LOWEST_PRIORITY;
use std::fs::{read_dir, read_to_string};
use std::time::Duration;

/// Linux reports CPU time in ticks of this length on all architectures that we support.
const TICK: Duration = Duration::from_millis(10);

/// The clock ticks of all CPUs.
#[derive(Clone, Copy, Default)]
pub struct CpuTimes {
    /// Idle, or used by a background job.
    spare: u64,
    total: u64,
}

impl CpuTimes {
    /// Takes the CPU time of the background jobs that have ended. Without `/proc/stat`, the machine counts as busy.
    pub fn read(ended_background: Duration) -> CpuTimes {
        let background = running_background_ticks() + ended_background.div_duration_f64(TICK) as u64;
        CpuTimes::parse(&read_to_string("/proc/stat").unwrap_or_default(), background).unwrap_or_default()
    }

    fn parse(stat: &str, background: u64) -> Option<CpuTimes> {
        let fields = stat.lines().next()?.split_whitespace().skip(1).map_while(|field| field.parse().ok());
        let ticks: Vec<u64> = fields.take(8).collect();
        let [_user, _nice, _system, idle, iowait, ..] = ticks[..] else { return None };
        Some(CpuTimes { spare: background + idle + iowait, total: ticks.iter().sum() })
    }

    /// Returns the share of the time since `earlier` that was not spare.
    pub fn load_since(self, earlier: CpuTimes) -> f64 {
        let spare = self.spare.saturating_sub(earlier.spare);
        let total = self.total.saturating_sub(earlier.total).max(1);
        1.0 - spare as f64 / total as f64
    }
}

fn running_background_ticks() -> u64 {
    let threads = read_dir("/proc/self/task").into_iter().flatten().flatten();
    let children = Vec::from_iter(threads.filter_map(|thread| read_to_string(thread.path().join("children")).ok()));
    let ids = children.iter().flat_map(|list| list.split_whitespace());
    ids.filter_map(|id| background_ticks(&read_to_string(format!("/proc/{id}/stat")).ok()?)).sum()
}

/// Returns the CPU time of a process of the lowest priority, with that of the children that it has waited for.
fn background_ticks(stat: &str) -> Option<u64> {
    // The name of the program, which comes before these fields, may contain spaces.
    let fields = Vec::from_iter(stat.rsplit_once(')')?.1.split_whitespace().skip(11));
    let [user, system, children_user, children_system, _priority, nice, ..] = fields[..] else { return None };
    let times = [user, system, children_user, children_system].map(|ticks| ticks.parse::<u64>().ok());
    (nice == LOWEST_PRIORITY).then(|| times.into_iter().sum())?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn background_jobs_are_no_load_but_other_processes_of_low_priority_are() {
        let earlier = CpuTimes::parse("cpu  100 100 100 100 100 0 0 0 0 0\ncpu0 1 1 1 1 1 0 0 0 0 0", 7).unwrap();
        let later = CpuTimes::parse("cpu  115 150 105 120 105 0 5 0 0 0", 32).unwrap();
        assert_eq!(later.load_since(earlier), 0.5);
        assert_eq!(CpuTimes::default().load_since(CpuTimes::default()), 1.0);
    }

    #[test]
    fn only_processes_of_the_lowest_priority_are_background_jobs() {
        let stat = |nice| format!("7 (a) b) R 1 7 7 0 -1 4194304 90 0 0 0 1000 200 30 4 39 {nice} 1 0 5");
        assert_eq!(background_ticks(&stat(19)), Some(1234));
        assert_eq!(background_ticks(&stat(10)), None);
    }
}
