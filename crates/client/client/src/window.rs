//! Flow control: limits the requests that a client has outstanding at the chunk servers.
//!
//! Without a limit, a deep queue makes every reply late, and a late reply looks like a failed server.

use std::collections::BTreeMap;
use types::InodeId;

/// Bytes that may be outstanding, for reads and for writes each. Half of what a connection queues before it counts as congested.
const WINDOW: u64 = 32 << 20;
/// A request counts as at least this many bytes, which limits small requests to 1,024.
const COST_MIN: u32 = 32 << 10;
/// Requests that each file may have outstanding beyond the window, so that a file on a stalled server blocks no other file.
/// Their completion also resumes the file, so waiting files need no queue.
const PER_FILE: usize = 2;

/// A request in a [`Window`].
pub(crate) trait Request {
    fn ino(&self) -> InodeId;
}

/// A request and the bytes of the window that it occupies, which is 0 while it is not outstanding.
#[derive(Debug)]
struct Entry<R> {
    request: R,
    cost: u32,
}

/// Requests by id. Removing one frees its share of the window.
#[derive(Debug)]
pub(crate) struct Window<R> {
    entries: BTreeMap<u64, Entry<R>>,
    used: u64,
}

impl<R: Request> Window<R> {
    pub fn new() -> Window<R> {
        Window { entries: BTreeMap::new(), used: 0 }
    }
    /// Whether `ino` may send another request.
    pub fn admits(&self, ino: InodeId) -> bool {
        let outstanding = || self.entries.values().filter(|e| e.cost > 0 && e.request.ino() == ino);
        self.used < WINDOW || outstanding().take(PER_FILE).count() < PER_FILE
    }
    /// Adds a request that is not outstanding yet. Ids are never reused.
    pub fn insert(&mut self, id: u64, request: R) {
        self.entries.insert(id, Entry { request, cost: 0 });
    }
    /// Marks request `id` as outstanding, with a payload of `bytes`.
    pub fn occupy(&mut self, id: u64, bytes: u32) {
        self.set_cost(id, bytes.max(COST_MIN));
    }
    /// Marks request `id` as no longer outstanding. It stays in the table to be resent.
    pub fn release(&mut self, id: u64) {
        self.set_cost(id, 0);
    }
    fn set_cost(&mut self, id: u64, cost: u32) {
        if let Some(entry) = self.entries.get_mut(&id) {
            self.used = self.used + u64::from(cost) - u64::from(entry.cost);
            entry.cost = cost;
        }
    }
    pub fn remove(&mut self, id: &u64) -> Option<R> {
        let entry = self.entries.remove(id)?;
        self.used -= u64::from(entry.cost);
        Some(entry.request)
    }
    pub fn get(&self, id: &u64) -> Option<&R> {
        self.entries.get(id).map(|e| &e.request)
    }
    pub fn get_mut(&mut self, id: &u64) -> Option<&mut R> {
        self.entries.get_mut(id).map(|e| &mut e.request)
    }
    pub fn iter(&self) -> impl Iterator<Item = (&u64, &R)> {
        self.entries.iter().map(|(id, e)| (id, &e.request))
    }
    pub fn values(&self) -> impl Iterator<Item = &R> {
        self.entries.values().map(|e| &e.request)
    }
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut R> {
        self.entries.values_mut().map(|e| &mut e.request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Request for InodeId {
        fn ino(&self) -> InodeId {
            *self
        }
    }

    #[test]
    fn a_full_window_stops_the_busy_file_and_no_other() {
        let (busy, other) = (InodeId(1), InodeId(2));
        let mut window = Window::new();
        for id in 0..32 {
            assert!(window.admits(busy));
            window.insert(id, busy);
            window.occupy(id, 1 << 20);
        }
        assert!(!window.admits(busy) && window.admits(other));
        window.release(0);
        assert!(window.admits(busy));
        window.occupy(0, 1 << 20);
        assert_eq!(window.remove(&1), Some(busy));
        assert!(window.admits(busy));
    }
}
