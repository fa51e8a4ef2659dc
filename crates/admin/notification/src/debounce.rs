//! Measures how long causes have been present or absent, by one dashboard's own observations.

use crate::{Cause, CauseId, Finding, Level};
use std::collections::BTreeMap;

/// How long a cause must last before it is announced.
pub(crate) const HOLD_TIME: u64 = 30;
/// The longest time for which a cause must be absent before it is resolved.
pub(crate) const CLEAR_TIME_MAX: u64 = 3600;

struct Observed {
    /// `None` while it is absent or a consequence.
    current: Option<Cause>,
    /// Rises while the cause is present at this level, and falls half as fast otherwise. So a server that keeps crashing is noticed.
    score: u64,
}

#[derive(Default)]
pub(crate) struct Debounce {
    observed: BTreeMap<(CauseId, Level), Observed>,
    /// The time since each recent finding was last seen.
    absent_for: BTreeMap<CauseId, u64>,
    /// For how long the status has been complete without interruption.
    known_for: u64,
}

impl Debounce {
    pub fn observe(&mut self, findings: &[Finding], is_complete: bool, elapsed: u64) {
        self.known_for = if is_complete { self.known_for + elapsed } else { 0 };
        self.absent_for.retain(|_, time| {
            *time += elapsed;
            *time <= CLEAR_TIME_MAX
        });
        self.absent_for.extend(findings.iter().map(|finding| (finding.cause.id.clone(), 0)));

        self.observed.values_mut().for_each(|observed| observed.current = None);
        for Finding { cause, .. } in findings.iter().filter(|finding| !finding.is_consequence) {
            for level in [Level::Warning, Level::Critical].into_iter().filter(|level| *level <= cause.level) {
                let observed =
                    self.observed.entry((cause.id.clone(), level)).or_insert(Observed { current: None, score: 0 });
                observed.current.get_or_insert_with(|| Cause { level, ..cause.clone() });
            }
        }
        self.observed.retain(|_, observed| {
            observed.score = match observed.current {
                Some(_) => (observed.score + elapsed).min(HOLD_TIME),
                None => observed.score.saturating_sub(elapsed.div_ceil(2)),
            };
            observed.score > 0
        });
    }

    /// Returns the present causes that have lasted this long, the critical ones first. Those appear again as warnings.
    pub fn lasting(&self, time: u64) -> Vec<&Cause> {
        let lasting = self.observed.values().filter(|observed| observed.score >= time);
        let mut causes = Vec::from_iter(lasting.filter_map(|observed| observed.current.as_ref()));
        causes.sort_by_key(|cause| std::cmp::Reverse(cause.level));
        causes
    }

    /// For how long a cause is known to have been absent.
    pub fn absent_for(&self, id: &CauseId) -> u64 {
        self.absent_for.get(id).map_or(self.known_for, |time| self.known_for.min(*time))
    }
}
