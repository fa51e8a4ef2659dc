//! The interface of a system under test: how to build it, which faults its design tolerates, and what its final state
//! must be.

use crate::actor::{AdminOp, HostId, SlotId};
use crate::rng::Rng;
use crate::world::World;

/// The files, ranges and operations that the workload may use.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Load {
    /// The numbers of the files.
    pub files: std::ops::Range<u32>,
    /// Ranges of blocks (first, length) that are used, in every file. Operations stay within one range.
    pub ranges: Vec<(u32, u32)>,
    /// Ranges of file 0 for bursts of multi-megabyte reads and writes; may be empty.
    pub bulk: Vec<(u32, u32)>,
    /// Include namespace operations.
    pub names: bool,
    /// Include truncations, zero writes and buffered writes.
    pub truncations: bool,
    /// Number of clients. With more than two, each does less, so that the cost of a run stays the same.
    pub clients: u32,
    /// The file that holds the counters. If set, the workload includes lock operations.
    pub counter_file: Option<u32>,
}

/// A system under simulation.
pub trait System {
    /// Adds the simulated hosts and their process slots, without starting the processes.
    fn build(&mut self, world: &mut World);
    /// Returns what the workload may use.
    fn load(&self) -> Load;
    /// Returns true if these hosts can lose power now without the system needing an operator to recover.
    fn may_power_off(&mut self, world: &mut World, hosts: &[HostId]) -> bool;
    /// Returns true if the disk of this slot may fail permanently now.
    fn may_lose_disk(&mut self, world: &mut World, slot: SlotId) -> bool;
    /// Returns true if a disk may now become so slow that the system avoids it for minutes.
    fn may_degrade_disk(&mut self, _world: &mut World) -> bool {
        false
    }
    /// Corrupts a disk so that an intact replica of everything remains. Returns false if that is not possible now.
    fn corrupt_disk(&mut self, _world: &mut World, _rng: &mut Rng) -> bool {
        false
    }
    /// Returns a random administrative command that is safe to run now.
    fn pick_admin_op(&mut self, _world: &mut World, _rng: &mut Rng) -> Option<AdminOp> {
        None
    }
    /// Called before each fault to record state that only running processes can provide, since a later fault may find
    /// them dead.
    fn observe(&mut self, _world: &mut World) {}
    /// Called before these hosts lose power. Returns the regions (file, first block, block count) whose replicas all
    /// lose their memory, so that unflushed writes may be lost.
    fn losses(&mut self, world: &mut World, hosts: &[HostId]) -> Vec<(u32, u32, u32)>;
    /// Returns true if all data has enough healthy replicas on running servers to make progress without waiting.
    fn is_available(&mut self, world: &mut World) -> bool;
    /// Returns true if recovery needs an operator: a disk has failed permanently and all remaining replicas are
    /// unclean.
    fn needs_operator(&mut self, _world: &mut World) -> bool {
        false
    }
    /// Returns the sessions that have ended since the last call.
    fn take_ended_sessions(&mut self) -> Vec<u64> {
        Vec::new()
    }
    /// Returns true if every client that holds or waits for a lock is alive.
    fn are_lock_owners_alive(&mut self, _world: &mut World) -> bool {
        true
    }
    /// Checks that no repair is outstanding. The error describes one that is.
    fn settled(&mut self, world: &mut World) -> Result<(), String>;
    /// Checks the final state after settling: replicas are identical, metadata agrees, and nothing has leaked.
    fn inspect(&mut self, world: &mut World) -> Result<(), String>;
}
