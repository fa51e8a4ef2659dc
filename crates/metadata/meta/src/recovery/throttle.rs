//! Limits the recovery rate while clients are active. Clients report their 99th percentile latency with each renewal.
//! The leader compares it with the baseline measured without recovery, and raises or lowers the chunk servers' rate
//! limit.

use crate::context::Context;
use crate::sessions::Sessions;
use std::collections::{BTreeMap, BTreeSet};
use types::{CsId, Nanos, SessionId};
use wire::load::{Load, RECENT_SECS};
use wire::settings::LATENCY_GROWTH;

/// Interval between adjustments.
const ADJUST_INTERVAL: Nanos = Nanos::from_secs(1);
/// Maximum age of the activity that a client's report may reflect.
const REPORT_LAG: Nanos = Nanos::from_secs(RECENT_SECS + 2);
/// Up to this many resyncing servers share the rate. Each further one gets as much as they do.
const SHARING_SERVERS: u64 = 8;
/// The rate with which each recovery starts, in bytes per second. The effect of a higher one is known only seconds later.
const INITIAL_RATE: u64 = 24 << 20;
/// Minimum rate, so that redundancy is restored regardless of client latency.
const MIN_RATE: u64 = 12 << 20;

/// The feedback controller for the recovery rate.
pub(super) struct Throttle {
    rate: u64,
    /// True if some client is busy enough to report a latency, and a limit is configured.
    active: bool,
    /// Baseline 99th percentile latency in µs, by session and kind of operation.
    baselines: BTreeMap<(SessionId, usize), u64>,
    /// Until this time, client reports are affected by recovery and do not represent the baseline.
    disturbed_until: Nanos,
    /// Some chunks lack replicas. Writes to them are faster than they will be once the replicas have begun to join.
    is_degraded: bool,
    /// The number of consecutive adjustments that have found the latency too high.
    overloads: u64,
    next: Nanos,
    /// Bytes used since the last adjustment.
    used: u64,
    /// Number of servers that are resyncing replicas.
    resyncing_servers: u64,
}

impl Default for Throttle {
    fn default() -> Throttle {
        Throttle {
            rate: INITIAL_RATE,
            active: false,
            baselines: BTreeMap::new(),
            disturbed_until: Nanos::ZERO,
            is_degraded: false,
            overloads: 0,
            next: Nanos::ZERO,
            used: 0,
            resyncing_servers: 0,
        }
    }
}

impl Throttle {
    /// Returns the cluster-wide rate limit in bytes per second, or `None` if there is no limit.
    pub fn rate_limit(&self) -> Option<u64> {
        self.active.then_some(self.total_rate())
    }
    /// Returns the rate limit for one server.
    pub fn rate_limit_per_server(&self) -> Option<u64> {
        // Until the next sweep, it is not known how many will start.
        let sharing = if self.resyncing_servers == 0 { SHARING_SERVERS / 2 } else { self.resyncing_servers };
        self.active.then_some(self.rate / sharing.min(SHARING_SERVERS))
    }
    fn total_rate(&self) -> u64 {
        (self.rate / SHARING_SERVERS).saturating_mul(self.resyncing_servers).max(self.rate)
    }
    /// Accounts for fetched bytes, or for started work of equivalent cost.
    pub fn charge(&mut self, bytes: u64) {
        self.used = self.used.saturating_add(bytes);
    }
    /// Adjusts the rate once. `limit` is the permitted latency increase in percent, or 0 for no limit.
    fn step(&mut self, now: Nanos, limit: u64, clients: impl Iterator<Item = (SessionId, Load)>) {
        let (mut sum, mut weights) = (0u128, 0u128);
        for (session, load) in clients {
            let counts = [load.reads.saturating_add(load.writes), load.flushes];
            for (kind, p99) in load.p99.map(|p| p.min(u32::MAX.into())).into_iter().enumerate().filter(|p| p.1 > 0) {
                let quiet = now >= self.disturbed_until;
                // For a client first seen during recovery, assume that its latency is already raised by the target
                // amount.
                let first = if quiet { p99 } else { p99 * 100 / (100 + limit / 2) };
                let baseline = self.baselines.entry((session, kind)).or_insert(first);
                if quiet {
                    // Raise the baseline slowly, so that one bad second does not distort it.
                    *baseline = match p99 < *baseline {
                        true if self.is_degraded => *baseline,
                        true => (*baseline + p99) / 2,
                        false => (*baseline * 7 + p99.min(*baseline * 2)).div_ceil(8),
                    };
                } else if self.rate == MIN_RATE {
                    // Latency that stays high at the minimum rate has another cause, such as other load.
                    *baseline = (*baseline * 63 + p99) / 64;
                }
                let growth = (p99 * 100 / (*baseline).max(1)).saturating_sub(100).min(4 * limit);
                sum += u128::from(growth) * u128::from(counts[kind]);
                weights += u128::from(counts[kind]);
            }
        }
        self.active = weights > 0 && limit > 0;
        let used = std::mem::take(&mut self.used);
        if self.active && now < self.disturbed_until {
            // The effect is reported seconds later, so the steps get smaller near the target. Holding the rate there
            // keeps time estimates stable.
            let share = (sum / weights) as u64 * 100 / limit;
            self.overloads = if share < 75 { 0 } else { self.overloads + 1 };
            let percent = match share {
                0..50 if used < self.total_rate() / 2 => 100,
                0..20 => 120,
                20..50 => 110,
                50..75 => 100,
                // One slow second, such as that of a checkpoint, is in several reports, and happens at any rate.
                _ if self.overloads <= RECENT_SECS => 94,
                75..100 => 90,
                100.. => 75,
            };
            self.rate = (self.rate.saturating_mul(percent) / 100).max(MIN_RATE);
        } else if now >= self.disturbed_until {
            (self.rate, self.overloads) = (INITIAL_RATE, 0);
        }
    }

    /// Adjusts the rate if that is due.
    pub fn sweep(&mut self, cx: &Context, sessions: &Sessions, builders: impl Iterator<Item = CsId>) {
        let (now, limit) = (cx.now, cx.setting(&LATENCY_GROWTH));
        let resyncing: BTreeSet<CsId> =
            cx.state.joining().filter_map(|c| Some(cx.state.chunk(c)?.view.joiner?.cs)).chain(builders).collect();
        self.resyncing_servers = resyncing.len() as u64;
        self.is_degraded = cx.state.degraded().len() > 0;
        if !resyncing.is_empty() {
            self.disturbed_until = now + REPORT_LAG;
        }
        if now >= self.next {
            self.next = now + ADJUST_INTERVAL;
            self.baselines.retain(|(session, _), _| sessions.is_attached(*session));
            let heard = sessions.iter().filter(|(_, client)| now.since(client.last_seen) < REPORT_LAG);
            self.step(now, limit, heard.map(|(session, client)| (session, client.load)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the rate limit in MiB/s after a minute of recovery. The client's baseline is 1,000 µs, and `p99` maps
    /// the rate in MiB/s to its latency.
    fn settled_rate(limit: u64, p99: impl Fn(u64) -> u64) -> Option<u64> {
        let mut t = Throttle::default();
        let client = |p99| [(SessionId(5), Load { writes: 9000, p99: [p99, 0], ..Load::default() })].into_iter();
        t.step(Nanos::ZERO, limit, client(1000));
        t.disturbed_until = Nanos::NEVER;
        let mut rates = vec![INITIAL_RATE; RECENT_SECS as usize];
        for second in 0..60 {
            t.charge(t.rate.min(2000 << 20));
            t.step(Nanos::from_secs(second as u64), limit, client(p99(rates[second] >> 20)));
            rates.push(t.rate);
        }
        t.rate_limit().map(|rate| rate >> 20)
    }

    #[test]
    fn rate_adapts_to_client_latency() {
        assert!(matches!(settled_rate(100, |rate| 1000 + 2 * rate), Some(200..=500)));
        assert!(matches!(settled_rate(20, |rate| 1000 + 2 * rate), Some(40..=90)));
        assert!(matches!(settled_rate(100, |rate| 1000 + 15 * rate), Some(30..=60)));
        assert!(
            matches!(settled_rate(100, |_| 1000), Some(2000..=5000)),
            "the limit grows to about twice the used rate at most"
        );
        assert_eq!(settled_rate(100, |_| 900_000), Some(MIN_RATE >> 20), "the rate never drops below the minimum");
        assert_eq!((settled_rate(100, |_| 0), settled_rate(0, |_| 5000)), (None, None));
    }

    #[test]
    fn occasional_slow_seconds_do_not_hold_the_rate_down() {
        let reports = std::cell::Cell::new(0);
        let p99 = |rate| if reports.replace(reports.get() + 1) % 7 < RECENT_SECS { 9000 } else { 1000 + 2 * rate };
        assert!(matches!(settled_rate(100, p99), Some(100..=500)));
    }

    #[test]
    fn each_recovery_starts_slowly_and_the_limit_grows_with_the_servers() {
        let mut t = Throttle { rate: 1 << 30, ..Throttle::default() };
        t.step(
            Nanos::ZERO,
            100,
            [(SessionId(5), Load { writes: 9000, p99: [1000, 0], ..Load::default() })].into_iter(),
        );
        let mut limits = |servers| {
            t.resyncing_servers = servers;
            [t.rate_limit(), t.rate_limit_per_server()].map(|rate| rate.unwrap() >> 20)
        };
        assert_eq!([limits(1), limits(8), limits(80)], [[24, 24], [24, 3], [240, 3]]);
    }
}
