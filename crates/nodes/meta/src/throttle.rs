//! How fast copies are made while clients are at work. Clients say with their renewals what the slowest hundredth of their
//! operations takes; the leader compares that with what it took while no copy was made, and allows chunk servers more or less.

use crate::MetaServer;
use std::collections::{BTreeMap, BTreeSet};
use types::{CsId, Nanos, SessionId};
use wire::load::{Load, RECENT};
use wire::settings::LATENCY_GROWTH;

/// Between decisions.
const STEP: Nanos = Nanos::from_secs(1);
/// What clients say may be about something that ended so long ago.
const LAG: Nanos = Nanos::from_secs(RECENT + 2);
/// Bytes a second for all servers together before anything is known, …
const FIRST: u64 = 96 << 20;
/// … and whatever clients say: redundancy has to come back.
const LEAST: u64 = 48 << 20;

/// The controller.
pub(crate) struct Throttle {
    rate: u64,
    /// Some client is busy enough to tell.
    felt: bool,
    /// The usual 99th percentile by session and kind of operation, µs.
    usual: BTreeMap<(SessionId, usize), u64>,
    /// Until then what clients say is not usual.
    disturbed: Nanos,
    next: Nanos,
    /// What was spent of it since the last decision.
    used: u64,
    /// Servers that fill copies.
    filling: u64,
}

impl Default for Throttle {
    fn default() -> Throttle {
        Throttle {
            rate: FIRST,
            felt: false,
            usual: BTreeMap::new(),
            disturbed: Nanos::ZERO,
            next: Nanos::ZERO,
            used: 0,
            filling: 0,
        }
    }
}

impl Throttle {
    /// Bytes a second that all servers together may fetch; None = no limit.
    pub fn allowance(&self) -> Option<u64> {
        self.felt.then_some(self.rate)
    }
    /// The same for one of them.
    pub fn share(&self) -> Option<u64> {
        self.allowance().map(|rate| rate / self.filling.max(1))
    }
    /// So many bytes were fetched, or work was begun that counts as much.
    pub fn spent(&mut self, bytes: u64) {
        self.used = self.used.saturating_add(bytes);
    }
    /// One decision. `limit`: percent that latency may grow by, 0 = any.
    fn step(&mut self, now: Nanos, limit: u64, clients: impl Iterator<Item = (SessionId, Load)>) {
        let (mut sum, mut weights) = (0u128, 0u128);
        for (session, load) in clients {
            let counts = [load.reads.saturating_add(load.writes), load.flushes];
            for (kind, p99) in load.p99.map(|p| p.min(u32::MAX.into())).into_iter().enumerate().filter(|p| p.1 > 0) {
                let quiet = now >= self.disturbed;
                // Who has known nothing else counts as disturbed as much as is aimed at.
                let first = if quiet { p99 } else { p99 * 100 / (100 + limit / 2) };
                let usual = self.usual.entry((session, kind)).or_insert(first);
                if quiet {
                    // A bad second is not to become the measure.
                    *usual =
                        if p99 < *usual { (*usual + p99) / 2 } else { (*usual * 7 + p99.min(*usual * 2)).div_ceil(8) };
                } else if self.rate == LEAST {
                    // What is slow even so is slow for another reason, such as another load.
                    *usual = (*usual * 63 + p99) / 64;
                }
                let growth = (p99 * 100 / (*usual).max(1)).saturating_sub(100).min(4 * limit);
                sum += u128::from(growth) * u128::from(counts[kind]);
                weights += u128::from(counts[kind]);
            }
        }
        self.felt = weights > 0 && limit > 0;
        let used = std::mem::take(&mut self.used);
        if self.felt && now < self.disturbed {
            // Small steps, for the effect is heard of seconds later; none near the aim, so that times can be foretold.
            match (sum / weights) as u64 * 100 / limit {
                0..50 if used >= self.rate / 2 => self.rate += self.rate / 10,
                90.. => self.rate = (self.rate - self.rate / 10).max(LEAST),
                _ => {}
            }
        }
    }
}

impl MetaServer {
    pub(crate) fn sweep_throttle(&mut self) {
        let (now, limit) = (self.now, self.number(&LATENCY_GROWTH));
        let Some(l) = &mut self.leader else { return };
        let filling: BTreeSet<CsId> =
            self.state.joining().filter_map(|c| Some(self.state.chunk(c)?.view.joiner?.cs)).collect();
        l.throttle.filling = filling.len() as u64;
        if !filling.is_empty() {
            l.throttle.disturbed = now + LAG;
        }
        if now >= l.throttle.next {
            l.throttle.next = now + STEP;
            l.throttle.usual.retain(|(session, _), _| l.attached.contains_key(session));
            let heard = l.attached.iter().filter(|(_, a)| now.since(a.heard) < LAG);
            l.throttle.step(now, limit, heard.map(|(session, a)| (*session, a.load)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The allowance in MiB/s after a minute of recovery, where a client's 1,000 µs become `p99` of the rate in MiB/s.
    fn settles(limit: u64, p99: impl Fn(u64) -> u64) -> Option<u64> {
        let mut t = Throttle::default();
        let client = |p99| [(SessionId(5), Load { writes: 9000, p99: [p99, 0], ..Load::default() })].into_iter();
        t.step(Nanos::ZERO, limit, client(1000));
        t.disturbed = Nanos::NEVER;
        let mut rates = vec![FIRST; RECENT as usize];
        for second in 0..60 {
            t.spent(t.rate.min(2000 << 20));
            t.step(Nanos::from_secs(second as u64), limit, client(p99(rates[second] >> 20)));
            rates.push(t.rate);
        }
        t.allowance().map(|rate| rate >> 20)
    }

    #[test]
    fn the_rate_is_what_clients_can_bear() {
        assert!(matches!(settles(100, |rate| 1000 + 2 * rate), Some(200..=500)));
        assert!(matches!(settles(20, |rate| 1000 + 2 * rate), Some(40..=100)));
        assert!(matches!(settles(100, |rate| 1000 + 15 * rate), Some(48..=66)));
        assert!(matches!(settles(100, |_| 1000), Some(2000..=5000)), "no further than twice what is used");
        assert_eq!(settles(100, |_| 900_000), Some(LEAST >> 20), "recovery ends whatever clients say");
        assert_eq!((settles(100, |_| 0), settles(0, |_| 5000)), (None, None));
    }
}
