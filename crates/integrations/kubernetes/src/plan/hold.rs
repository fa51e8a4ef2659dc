//! Decides how long a storage pod that has been deleted keeps its servers running.

use std::time::Duration;

/// How long a pod that has a successor waits for a better time.
const WAIT_MAX: Duration = Duration::from_secs(55 * 60);
/// A pod does not give up because of one election, or one request that has timed out.
const FAILURES_MAX: u32 = 3;

/// The result of one check.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Finding {
    MayStop,
    /// The storage needs this node, and no pod would follow this one.
    NoSuccessor,
    /// The storage cannot spare this node now.
    Obstacle,
    /// Kubernetes or the storage has not answered.
    NoAnswer,
    /// Kubernetes has refused the question, as it does once the release has been uninstalled.
    Refusal,
}

#[derive(Default)]
pub struct Wait {
    /// When the pod last lacked a successor. All times count from the pod's deletion.
    without_successor: Option<Duration>,
    failures: u32,
}

impl Wait {
    pub fn has_lacked_successor(&self) -> bool {
        self.without_successor.is_some()
    }

    /// Returns whether the servers keep running.
    pub fn step(&mut self, finding: Finding, now: Duration) -> bool {
        match finding {
            Finding::MayStop => return false,
            Finding::NoSuccessor => *self = Wait { without_successor: Some(now), failures: 0 },
            Finding::Obstacle => self.failures = 0,
            // All pods may be waiting, and would then stop together.
            Finding::NoAnswer if self.has_lacked_successor() => self.without_successor = Some(now),
            Finding::NoAnswer | Finding::Refusal => self.failures += 1,
        }
        self.failures <= FAILURES_MAX && now < self.without_successor.unwrap_or_default() + WAIT_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::Finding::*;
    use super::*;

    /// Each finding lasts for its minutes, with one check a minute. Returns the minute in which the pod stops.
    fn stops_at(phases: &[(Finding, usize)]) -> Option<usize> {
        let mut wait = Wait::default();
        let findings = phases.iter().flat_map(|(finding, minutes)| std::iter::repeat_n(*finding, *minutes));
        findings.zip(0..).position(|(finding, minute)| !wait.step(finding, Duration::from_secs(60 * minute)))
    }

    #[test]
    fn only_a_pod_with_a_successor_stops_waiting() {
        const WEEK: usize = 7 * 24 * 60;
        assert_eq!(stops_at(&[(Obstacle, WEEK)]), Some(55));
        assert_eq!(stops_at(&[(NoSuccessor, WEEK), (NoAnswer, WEEK), (NoSuccessor, 1)]), None);
        assert_eq!(stops_at(&[(NoSuccessor, WEEK), (Obstacle, 10), (MayStop, 1)]), Some(WEEK + 10));
        assert_eq!(stops_at(&[(NoSuccessor, WEEK), (Obstacle, WEEK)]), Some(WEEK + 54));
    }

    #[test]
    fn an_uninstallation_ends_any_wait() {
        assert_eq!(stops_at(&[(NoSuccessor, 5), (Refusal, 9)]), Some(8));
        assert_eq!(stops_at(&[(NoAnswer, 3), (Obstacle, 1), (NoAnswer, 9)]), Some(7));
    }
}
