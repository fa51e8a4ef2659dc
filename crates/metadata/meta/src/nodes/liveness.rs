//! Tracks the node leases that this leader and its predecessors may have granted.

use std::collections::BTreeMap;
use types::Nanos;
use wire::coordination::{Epoch, HostId, Timing};

/// A longer gap between two sweeps means that the leader itself was stalled, which is not held against the nodes.
const STALL: Nanos = Nanos::from_millis(500);

#[derive(Clone, Copy, Debug)]
struct Lease {
    epoch: Epoch,
    /// No lease of this epoch started later.
    renewed: Nanos,
    has_heartbeat: bool,
    is_disconnected: bool,
    /// Its failure is proposed, so it gets no further lease.
    is_condemned: bool,
}

impl Lease {
    fn new(epoch: Epoch, now: Nanos) -> Lease {
        Lease { epoch, renewed: now, has_heartbeat: false, is_disconnected: false, is_condemned: false }
    }
}

#[derive(Debug, Default)]
pub(super) struct Liveness {
    leases: BTreeMap<HostId, Lease>,
    last_sweep: Option<Nanos>,
    /// A timing below the committed bound, and since when only that has been granted.
    shrinking: Option<(Timing, Nanos)>,
    /// A bound that is proposed and not yet applied.
    proposed_bound: Option<Timing>,
}

impl Liveness {
    /// Tracks exactly these epochs. One that is new to this leader may have got a lease just now.
    pub fn track(&mut self, epochs: impl Iterator<Item = (HostId, Epoch)>, now: Nanos) {
        let stall = self.last_sweep.replace(now).map(|last| now.since(last)).filter(|gap| *gap > STALL);
        let continued = |(host, epoch)| {
            let lease = self.leases.get(&host).copied().filter(|l| l.epoch == epoch).unwrap_or(Lease::new(epoch, now));
            (host, Lease { renewed: now.min(lease.renewed + stall.unwrap_or_default()), ..lease })
        };
        self.leases = epochs.map(continued).collect();
    }

    /// Records a lease that starts now. Returns false if it must not be granted.
    pub fn renew(&mut self, host: HostId, epoch: Epoch, now: Nanos) -> bool {
        let is_allowed = self.leases.get(&host).is_none_or(|lease| lease.epoch != epoch || !lease.is_condemned);
        if is_allowed {
            self.leases.insert(host, Lease { has_heartbeat: true, ..Lease::new(epoch, now) });
        }
        is_allowed
    }

    pub fn disconnected(&mut self, host: HostId) {
        self.leases.entry(host).and_modify(|lease| lease.is_disconnected = true);
    }

    pub fn is_disconnected(&self, host: HostId) -> bool {
        self.leases.get(&host).is_some_and(|lease| lease.is_disconnected)
    }

    pub fn condemn(&mut self, host: HostId) {
        self.leases.entry(host).and_modify(|lease| lease.is_condemned = true);
    }

    pub fn is_condemned(&self, host: HostId) -> bool {
        self.leases.get(&host).is_some_and(|lease| lease.is_condemned)
    }

    pub fn has_expired(&self, host: HostId, timing: Timing, now: Nanos) -> bool {
        self.leases.get(&host).is_some_and(|lease| now.since(lease.renewed) >= timing.failure_timeout())
    }

    /// Returns the time since the node's last heartbeat to this leader.
    pub fn silence(&self, host: HostId, now: Nanos) -> Option<Nanos> {
        self.leases.get(&host).filter(|lease| lease.has_heartbeat).map(|lease| now.since(lease.renewed))
    }

    pub fn is_responding(&self, host: HostId, timing: Timing, now: Nanos) -> bool {
        !self.is_disconnected(host) && self.silence(host, now).is_some_and(|silence| silence < timing.stop_after())
    }

    /// Returns the timing of the leases that are granted now. Every later leader will wait at least as long.
    pub fn timing(&mut self, configured: Timing, bound: Timing) -> Timing {
        self.shrinking.take_if(|(timing, _)| *timing != configured);
        configured.min(bound).min(self.proposed_bound.unwrap_or(bound))
    }

    /// Returns the bound to propose: a higher one at once, and a lower one when all longer leases have expired.
    pub fn next_bound(&mut self, configured: Timing, bound: Timing, now: Nanos) -> Option<Timing> {
        self.shrinking.take_if(|(timing, _)| *timing != configured || configured >= bound);
        let is_due = configured > bound
            || configured < bound
                && now.since(self.shrinking.get_or_insert((configured, now)).1) >= bound.failure_timeout();
        (is_due && self.proposed_bound.is_none()).then(|| *self.proposed_bound.insert(configured))
    }

    pub fn on_bound_applied(&mut self) {
        self.proposed_bound = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOST: HostId = HostId(1);

    #[test]
    fn a_stall_of_the_leader_does_not_expire_a_lease() {
        let (mut liveness, timing, ms) = (Liveness::default(), Timing(5000), Nanos::from_millis);
        let mut sweep = |at| {
            liveness.track([(HOST, Epoch(1))].into_iter(), ms(at));
            liveness.has_expired(HOST, timing, ms(at))
        };
        assert!(!sweep(0) && !sweep(60_000));
        assert_eq!((60_000..70_000).step_by(50).find(|at| sweep(*at)), Some(64_250));
    }

    #[test]
    fn the_bound_rises_before_leases_grow_and_falls_after_they_have_expired() {
        let (mut liveness, short, long, at) = (Liveness::default(), Timing(3000), Timing(10_000), Nanos::from_secs);
        assert_eq!((liveness.timing(long, short), liveness.next_bound(long, short, at(0))), (short, Some(long)));
        liveness.on_bound_applied();
        assert_eq!([1, 10, 11].map(|s| liveness.next_bound(short, long, at(s))), [None, None, Some(short)]);
        assert_eq!(liveness.timing(long, long), short, "the lower bound is about to be applied");
    }
}
