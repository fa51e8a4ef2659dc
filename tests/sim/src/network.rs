//! The simulated network, which delays, drops, duplicates and reorders frames.

use crate::actor::SlotId;
use crate::rng::Rng;
use std::collections::BTreeMap;

const US: u64 = 1_000;
const MS: u64 = 1_000_000;

/// The network's baseline behaviour, apart from injected faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NetConfig {
    /// Frames lost, per million.
    pub loss: u32,
    /// Frames that arrive twice, per million.
    pub twice: u32,
    /// Frames that may overtake earlier ones of the same link, per million.
    pub overtake: u32,
    /// Frames that take up to `late_max`, per million.
    pub late: u32,
    /// Longest delay of a late frame, nanoseconds.
    pub late_max: u64,
    /// Frames with one flipped bit, per million.
    pub corrupt: u32,
}

impl NetConfig {
    /// A network that only delays frames.
    pub const RELIABLE: NetConfig = NetConfig { loss: 0, twice: 0, overtake: 0, late: 0, late_max: 0, corrupt: 0 };

    /// Draws a random configuration.
    pub fn draw(rng: &mut Rng) -> NetConfig {
        let some =
            |rng: &mut Rng, percent: u32, max: u64| if rng.percent(percent) { rng.skewed(max) as u32 } else { 0 };
        NetConfig {
            loss: some(rng, 60, 20_000),
            twice: some(rng, 60, 50_000),
            overtake: some(rng, 60, 300_000),
            late: some(rng, 60, 10_000),
            late_max: rng.range(5 * MS, 300 * MS),
            corrupt: some(rng, 30, 300),
        }
    }
}

/// Frame counters.
#[derive(Clone, Copy, Default, Debug, PartialEq, Eq)]
pub struct NetStats {
    /// Frames sent.
    pub sent: u64,
    /// Deliveries scheduled, counting duplicates.
    pub arriving: u64,
    /// Dropped at random.
    pub lost: u64,
    /// Lost because the link was cut.
    pub cut: u64,
    /// Delivered twice.
    pub twice: u64,
}

/// The links between slots.
pub struct Network {
    /// Behaviour of all links between hosts.
    pub config: NetConfig,
    /// A burst of loss on all links: frames per million, and its end time.
    burst: (u32, u64),
    cuts: BTreeMap<(SlotId, SlotId), u64>,
    last: BTreeMap<(SlotId, SlotId), u64>,
    /// The latency that a long link adds.
    distances: BTreeMap<(SlotId, SlotId), u64>,
    /// Frame counters.
    pub stats: NetStats,
}

impl Network {
    /// Creates a network with this configuration.
    pub fn new(config: NetConfig) -> Network {
        Network {
            config,
            burst: (0, 0),
            cuts: BTreeMap::new(),
            last: BTreeMap::new(),
            distances: BTreeMap::new(),
            stats: NetStats::default(),
        }
    }
    /// Cuts one direction until `until`.
    pub fn cut(&mut self, from: SlotId, to: SlotId, until: u64) {
        let u = self.cuts.entry((from, to)).or_default();
        *u = until.max(*u);
    }
    /// Adds `delay` to all frames in one direction.
    pub fn set_distance(&mut self, from: SlotId, to: SlotId, delay: u64) {
        self.distances.insert((from, to), delay);
    }
    /// Restores one direction.
    pub fn heal(&mut self, from: SlotId, to: SlotId) {
        self.cuts.remove(&(from, to));
    }
    /// Restores all links and ends any burst of loss.
    pub fn heal_all(&mut self) {
        self.cuts.clear();
        self.burst = (0, 0);
    }
    /// Drops `ppm` frames per million until `until`.
    pub fn burst(&mut self, ppm: u32, until: u64) {
        self.burst = (ppm, until);
    }
    /// Whether a burst of loss is under way at `now`.
    pub fn has_burst(&self, now: u64) -> bool {
        self.burst.1 > now
    }
    /// Returns true if this direction is cut at `now`.
    pub fn is_cut(&self, now: u64, from: SlotId, to: SlotId) -> bool {
        self.cuts.get(&(from, to)).is_some_and(|u| *u > now)
    }

    /// Returns the zero, one or two arrival times of a frame sent at `now`. Frames within a host (`local`) are only
    /// delayed.
    pub fn route(&mut self, now: u64, from: SlotId, to: SlotId, local: bool, rng: &mut Rng) -> [Option<u64>; 2] {
        self.stats.sent += 1;
        if self.is_cut(now, from, to) {
            self.stats.cut += 1;
            return [None, None];
        }
        let c = self.config;
        if !local {
            let burst = if self.burst.1 > now { self.burst.0 } else { 0 };
            if rng.ppm(c.loss.max(burst)) {
                self.stats.lost += 1;
                return [None, None];
            }
        }
        let mut delay = if local { rng.range(5 * US, 60 * US) } else { 50 * US + rng.skewed(950 * US) };
        if !local && rng.ppm(c.late) {
            delay = rng.range(MS, c.late_max.max(2 * MS));
        }
        let mut at = now + delay + self.distances.get(&(from, to)).copied().unwrap_or(0);
        let last = self.last.entry((from, to)).or_default();
        if local || !rng.ppm(c.overtake) {
            at = at.max(*last + 1);
            *last = at;
        }
        self.stats.arriving += 1;
        let again = !local && rng.ppm(c.twice);
        if again {
            self.stats.twice += 1;
            self.stats.arriving += 1;
        }
        [Some(at), again.then(|| at + rng.skewed(c.late_max.max(MS)))]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frequencies_are_as_configured_and_order_is_kept_unless_overtaking_is_allowed() {
        let (a, b) = (SlotId(0), SlotId(1));
        let mut rng = Rng::new(3);
        let mut n = Network::new(NetConfig { loss: 100_000, twice: 50_000, ..NetConfig::RELIABLE });
        let mut last = 0;
        for i in 0..50_000 {
            if let [Some(at), _] = n.route(i * 100, a, b, false, &mut rng) {
                assert!(at > last && at >= i * 100 + 50 * US);
                last = at;
            }
        }
        let s = n.stats;
        assert!((4_500..5_500).contains(&s.lost), "{s:?}");
        assert!((2_000..2_500).contains(&s.twice), "{s:?}");
        assert_eq!(s.arriving, s.sent - s.lost + s.twice);

        n.config = NetConfig { overtake: 500_000, ..NetConfig::RELIABLE };
        let at: Vec<u64> = (0..1_000).filter_map(|i| n.route(last + i, a, b, false, &mut rng)[0]).collect();
        assert!(at.windows(2).any(|w| w[1] < w[0]), "nothing was reordered");
    }

    #[test]
    fn cuts_have_a_direction_and_an_end() {
        let (a, b) = (SlotId(0), SlotId(1));
        let mut rng = Rng::new(1);
        let mut n = Network::new(NetConfig::RELIABLE);
        n.cut(a, b, 1_000);
        assert_eq!(n.route(999, a, b, false, &mut rng), [None, None]);
        assert!(n.route(999, b, a, false, &mut rng)[0].is_some());
        assert!(n.route(1_000, a, b, false, &mut rng)[0].is_some());
        n.cut(a, b, u64::MAX);
        n.heal_all();
        assert!(n.route(2_000, a, b, false, &mut rng)[0].is_some());
        assert_eq!(n.stats.cut, 1);
    }
}
