//! Tracks which programs may rely on their locks and memberships, by the simulator's global clock.

use std::collections::BTreeMap;

/// Identifies a program. It is unique within a run.
pub type Pid = u32;

/// The leases that the running programs know of.
#[derive(Default)]
pub struct Leases {
    /// The global time.
    pub now: u64,
    expiry: BTreeMap<Pid, u64>,
}

impl Leases {
    /// Records that the program has received a lease that expires at the global time `until`.
    pub fn renew(&mut self, pid: Pid, until: u64) {
        self.expiry.insert(pid, until);
    }
    /// Records that the program has stopped for good.
    pub fn end(&mut self, pid: Pid) {
        self.expiry.remove(&pid);
    }
    /// Whether the program is running and its lease has not expired.
    pub fn is_valid(&self, pid: Pid) -> bool {
        self.expiry.get(&pid).is_some_and(|until| self.now < *until)
    }
}
