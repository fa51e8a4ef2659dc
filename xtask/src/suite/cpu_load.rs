//! Measures how much CPU time the processes of normal priority use.

/// The clock ticks of all CPUs since the machine has booted.
#[derive(Clone, Copy, Default)]
pub struct CpuTimes {
    /// Idle, or used by a process of low priority.
    spare: u64,
    total: u64,
}

impl CpuTimes {
    /// Without `/proc/stat`, the machine counts as busy.
    pub fn read() -> CpuTimes {
        CpuTimes::parse(&std::fs::read_to_string("/proc/stat").unwrap_or_default()).unwrap_or_default()
    }

    fn parse(stat: &str) -> Option<CpuTimes> {
        let fields = stat.lines().next()?.split_whitespace().skip(1).map_while(|field| field.parse().ok());
        let ticks: Vec<u64> = fields.take(8).collect();
        let [_user, nice, _system, idle, iowait, ..] = ticks[..] else { return None };
        Some(CpuTimes { spare: nice + idle + iowait, total: ticks.iter().sum() })
    }

    /// Returns the share of the time since `earlier` that was not spare.
    pub fn load_since(self, earlier: CpuTimes) -> f64 {
        let spare = self.spare.saturating_sub(earlier.spare);
        let total = self.total.saturating_sub(earlier.total).max(1);
        1.0 - spare as f64 / total as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processes_of_low_priority_are_no_load() {
        let earlier = CpuTimes::parse("cpu  100 100 100 100 100 0 0 0 0 0\ncpu0 1 1 1 1 1 0 0 0 0 0").unwrap();
        let later = CpuTimes::parse("cpu  115 150 105 120 105 0 5 0 0 0").unwrap();
        assert_eq!(later.load_since(earlier), 0.25);
        assert_eq!(CpuTimes::default().load_since(CpuTimes::default()), 1.0);
    }
}
