//! Slots, which run processes, and the hosts whose clocks they use.

use crate::actor::{Actor, ActorFactory, AppOp, HostId, Role, SlotId};
use crate::disks::Disk;
use crate::rng::Rng;
use host::memory::MemoryRing;
use host::node::Input;
use std::collections::BTreeMap;
use types::{Nanos, NodeId};

/// Default maximum clock drift of a host, in parts per million. Two clocks then differ by less than the 5% that the
/// design assumes.
pub const RATE_MAX: u64 = 24_000;

/// A simulated machine.
pub struct Host {
    /// The host is powered on.
    pub power: bool,
    /// Identifies the current boot.
    pub boot: u64,
    born: u64,
    offset: u64,
    rate: i64,
    skew: i64,
}

impl Host {
    /// Boots a host with random clocks that drift by up to `rate_max` parts per million.
    pub fn draw(now: u64, rate_max: u64, rng: &mut Rng) -> Host {
        Host {
            power: true,
            boot: rng.next() | 1,
            born: now,
            offset: rng.range(1_000_000_000, 1_000_000_000_000),
            rate: rng.below(2 * rate_max + 1) as i64 - rate_max as i64,
            skew: rng.below(10_000_000_000) as i64 - 5_000_000_000,
        }
    }
    /// Returns the host's boot-time clock at global time `now`.
    pub fn local(&self, now: u64) -> Nanos {
        let t = i128::from(now - self.born);
        Nanos(self.offset + (t + t * i128::from(self.rate) / 1_000_000) as u64)
    }
    /// Returns the first global time at which the host's clock reaches `at`, or `u64::MAX` for never.
    pub fn real(&self, at: Nanos) -> u64 {
        if at == Nanos::NEVER {
            return u64::MAX;
        }
        let span = i128::from(at.0.saturating_sub(self.offset));
        let t = span * 1_000_000 / (1_000_000 + i128::from(self.rate));
        let mut t = self.born.saturating_add(t.min(1 << 62) as u64);
        // The division above rounds down, so the clock may be a few nanoseconds short.
        while t < 1 << 62 && self.local(t) < at {
            t += 1;
        }
        t
    }
    /// Returns the host's wall clock, in nanoseconds since the Unix epoch.
    pub fn wall(&self, now: u64) -> i64 {
        1_800_000_000_000_000_000 + now as i64 + self.skew
    }
}

/// An item in a process's inbox.
pub enum Work {
    /// An input for the node.
    Input(Box<Input>),
    /// An event about direct reads.
    Direct(host::direct::DirectEvent),
    /// An application's operation.
    Submit(u64, AppOp),
    /// A request for a clean shutdown.
    Stop,
}

/// A place for one process at a time, with a disk that persists across restarts.
pub struct Slot {
    /// The name shown in traces and errors.
    pub name: String,
    /// Kind of process.
    pub role: Role,
    /// The host it belongs to.
    pub host: HostId,
    /// Starts its processes.
    pub factory: ActorFactory,
    /// The running process, if any.
    pub node: Option<Box<dyn Actor>>,
    /// The node id of the current or most recent process.
    pub id: Option<NodeId>,
    /// Incremented by every start and power loss. Events from earlier generations are ignored.
    pub generation: u32,
    /// Work for the next turn.
    pub inbox: Vec<Work>,
    /// When the next turn runs, or `u64::MAX` if none is scheduled.
    pub turn_at: u64,
    /// When the timer fires, or `u64::MAX` if it is not set.
    pub timer_at: u64,
    /// The process is paused until this time.
    pub frozen_until: u64,
    /// A clean shutdown has begun.
    pub stopping: bool,
    /// The disk has failed permanently, so no process starts here again.
    pub disk_failed: bool,
    /// The run has no more use for it.
    pub is_retired: bool,
    /// Its disk.
    pub disk: Disk,
    /// Its shared memory.
    pub ring: MemoryRing,
    /// Size of the shared memory in bytes.
    pub ring_size: usize,
    /// A slot that models another part of the same OS process. The two start, pause and die together.
    pub part: Option<SlotId>,
    /// This slot is the `part` of another slot.
    pub is_part: bool,
    /// Decides whether a voluntary exit with the given message is expected.
    pub may_exit: Option<Box<dyn FnMut(&str) -> bool>>,
    /// The nodes this process has exchanged messages with, and the time of the last exchange.
    pub peers: BTreeMap<NodeId, u64>,
}

impl Slot {
    /// Creates a slot that has not run a process yet.
    pub fn new(name: &str, role: Role, host: HostId, ring_size: usize, factory: ActorFactory) -> Slot {
        Slot {
            name: name.into(),
            role,
            host,
            factory,
            node: None,
            id: None,
            generation: 0,
            inbox: Vec::new(),
            turn_at: u64::MAX,
            timer_at: u64::MAX,
            frozen_until: 0,
            stopping: false,
            disk_failed: false,
            is_retired: false,
            disk: Disk::new(),
            ring: MemoryRing::new(ring_size),
            part: None,
            is_part: false,
            may_exit: None,
            ring_size,
            peers: BTreeMap::new(),
        }
    }
    /// Whether no process starts here again.
    pub fn has_ended(&self) -> bool {
        self.disk_failed || self.is_retired
    }
    /// Installs a newly started process.
    pub fn begin(&mut self, node: Box<dyn Actor>) {
        self.id = Some(node.id());
        self.node = Some(node);
        self.inbox.clear();
        self.turn_at = u64::MAX;
        self.timer_at = u64::MAX;
        self.frozen_until = 0;
        self.stopping = false;
    }
    /// Removes the process and returns its peers.
    pub fn end(&mut self) -> BTreeMap<NodeId, u64> {
        self.node = None;
        self.inbox.clear();
        self.turn_at = u64::MAX;
        self.timer_at = u64::MAX;
        std::mem::take(&mut self.peers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clocks_run_at_their_rates_and_deadlines_are_met() {
        let mut rng = Rng::new(9);
        for _ in 0..200 {
            let h = Host::draw(5_000, RATE_MAX, &mut rng);
            let (a, b) = (h.local(5_000), h.local(5_000 + 1_000_000_000));
            let span = b.since(a).0;
            assert!((976_000_000..=1_024_000_000).contains(&span), "{span}");
            let want = Nanos(a.0 + rng.below(100_000_000_000));
            let t = h.real(want);
            assert!(h.local(t) >= want && h.local(t).since(want).0 < 3, "{:?} {want:?}", h.local(t));
        }
        assert_eq!(Host::draw(0, RATE_MAX, &mut rng).real(Nanos::NEVER), u64::MAX);
    }
}
