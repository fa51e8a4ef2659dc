//! The loads that the gateways have reported. A gateway reports only its busy volumes, so a missing report means an idle
//! volume, provided that a report would have arrived.

use super::Facts;
use crate::budget::TURN_BUDGET;
use crate::volumes::{gateway_sessions, is_responding};
use std::collections::{BTreeMap, BTreeSet};
use types::{InodeId, Nanos, SessionId};
use wire::volume::status::{REPORT_INTERVAL, StatusReply, VOLUME_STATUS, VolumeLoad};

/// A report outlasts the loss of the next one. A silent gateway counts as not responding before its report expires.
const LIFETIME: Nanos = Nanos::from_secs(12);
/// How long a new leader allows for the gateways to attach and report.
const FIRST_REPORTS: Nanos = Nanos(REPORT_INTERVAL.0 + Nanos::from_secs(3).0);
const REPORTS_MAX: usize = 65_536;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Gateway {
    Reporting,
    /// Its release does not report.
    Old,
    NotResponding,
}

#[derive(Default)]
pub(super) struct Loads {
    /// Each with the time at which it expires.
    reports: BTreeMap<(InodeId, SessionId), (Nanos, VolumeLoad)>,
    next_cleanup: Nanos,
    /// Until then, a report may be missing because there were too many.
    overflow_ends: Nanos,
}

impl Loads {
    pub fn record(&mut self, now: Nanos, ino: InodeId, session: SessionId, load: VolumeLoad) {
        if now >= self.next_cleanup {
            self.reports.retain(|_, (expires, _)| now < *expires);
            self.next_cleanup = now + LIFETIME;
        }
        if self.reports.len() < REPORTS_MAX || self.reports.contains_key(&(ino, session)) {
            self.reports.insert((ino, session), (now + LIFETIME, load));
        } else {
            self.overflow_ends = now + LIFETIME;
        }
    }

    /// Returns `None` if the load is unknown.
    pub fn of(&self, Facts { cx, sessions, .. }: &Facts, ino: InodeId) -> Option<VolumeLoad> {
        let gateway = |session| match sessions.get(session).filter(|client| is_responding(client, cx.now)) {
            Some(client) if cx.client_supports(client.incarnation, VOLUME_STATUS) => (session, Gateway::Reporting),
            Some(_) => (session, Gateway::Old),
            None => (session, Gateway::NotResponding),
        };
        let gateways = BTreeSet::from_iter(gateway_sessions(&cx.state, ino)).into_iter().map(gateway);
        self.sum(cx.now, cx.time_as_leader(), ino, &Vec::from_iter(gateways))
    }

    fn sum(&self, now: Nanos, led: Nanos, ino: InodeId, gateways: &[(SessionId, Gateway)]) -> Option<VolumeLoad> {
        let has_all_reports = led >= FIRST_REPORTS && now >= self.overflow_ends;
        let has_reporter = gateways.iter().any(|(_, gateway)| *gateway == Gateway::Reporting);
        gateways.iter().try_fold(VolumeLoad::default(), |sum, (session, gateway)| {
            match (gateway, self.reports.get(&(ino, *session))) {
                (Gateway::Reporting, Some((expires, load))) if now < *expires => Some(sum.and(*load)),
                (Gateway::Reporting, _) => has_all_reports.then_some(sum),
                // A restarted gateway keeps its old session for a while.
                (Gateway::NotResponding, _) => (has_all_reports && has_reporter).then_some(sum),
                (Gateway::Old, _) => None,
            }
        })
    }

    /// Examines only the files that have locks, so volumes that are not open cost nothing.
    pub fn page(&self, facts: &Facts, after: InodeId) -> StatusReply {
        let files = Vec::from_iter(facts.cx.state.locks().files_after(after).take(TURN_BUDGET));
        let next = files.get(TURN_BUDGET - 1).copied();
        let all = files.into_iter().map(|ino| (ino, self.of(facts, ino)));
        let loads = all.filter(|(ino, load)| load.is_none_or(|load| !load.is_idle()) && facts.is_visible(*ino));
        StatusReply::Loads { loads: loads.collect(), next }
    }
}

#[cfg(test)]
mod tests {
    use super::Gateway::{NotResponding, Old, Reporting};
    use super::*;

    const VOLUME: InodeId = InodeId(1);

    fn reads(count: u64) -> VolumeLoad {
        VolumeLoad { reads: count, ..VolumeLoad::default() }
    }

    #[test]
    fn a_missing_report_means_idle_only_if_it_would_have_arrived() {
        let (mut loads, [a, b, c]) = (Loads::default(), [1, 2, 3].map(SessionId));
        loads.record(Nanos::ZERO, VOLUME, a, reads(5));
        loads.record(Nanos::ZERO, VOLUME, b, reads(2));
        for (now, gateways, expected) in [
            (Nanos::ZERO, &[][..], Some(0)),
            (Nanos::ZERO, &[(a, Reporting), (b, Reporting)], Some(7)),
            (Nanos::ZERO, &[(a, Reporting), (c, Reporting)], None),
            (FIRST_REPORTS, &[(a, Reporting), (c, Reporting)], Some(5)),
            (FIRST_REPORTS, &[(a, Reporting), (c, Old)], None),
            (FIRST_REPORTS, &[(a, NotResponding)], None),
            (FIRST_REPORTS, &[(a, NotResponding), (b, Reporting)], Some(2)),
            (LIFETIME, &[(a, Reporting)], Some(0)),
        ] {
            assert_eq!(loads.sum(now, now, VOLUME, gateways), expected.map(reads));
        }
    }

    #[test]
    fn reports_beyond_the_limit_make_their_volumes_unknown() {
        let (mut loads, session) = (Loads::default(), SessionId(1));
        (0..=REPORTS_MAX as u64).rev().for_each(|n| loads.record(Nanos::ZERO, InodeId(n + 1), session, reads(1)));
        assert_eq!(loads.reports.len(), REPORTS_MAX);
        assert_eq!(loads.sum(Nanos::ZERO, LIFETIME, VOLUME, &[(session, Reporting)]), None);
        loads.record(LIFETIME, VOLUME, session, reads(1));
        assert_eq!(loads.reports.len(), 1);
    }
}
