//! Flow control: limits the requests that a client has outstanding at the chunk servers.
//!
//! Without a limit, a deep queue makes every reply late, and a late reply looks like a failed server.
//!
//! A reply resumes only its own file, which would take the freed space again and so keep the whole window. A file with less than
//! an equal share may therefore exceed the window. The others then wait until they have fallen back to their shares.

use marks::invariant;
use std::collections::BTreeMap;
use types::InodeId;

/// Bytes that may be outstanding, for reads and for writes each. Half of what a connection queues before it counts as congested.
const WINDOW: u64 = 32 << 20;
/// The bytes by which files that lack their share may exceed the window.
const OVERDRAFT: u64 = WINDOW / 2;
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

/// The outstanding requests of one file.
#[derive(Clone, Copy, Debug, Default)]
struct Usage {
    requests: usize,
    bytes: u64,
}

/// Requests by id. Removing one frees its share of the window.
#[derive(Debug)]
pub(crate) struct Window<R> {
    entries: BTreeMap<u64, Entry<R>>,
    used: u64,
    /// Has only the files with outstanding requests.
    files: BTreeMap<InodeId, Usage>,
}

impl<R: Request> Window<R> {
    pub fn new() -> Window<R> {
        Window { entries: BTreeMap::new(), used: 0, files: BTreeMap::new() }
    }
    /// Whether `ino` may send another request.
    pub fn admits(&self, ino: InodeId) -> bool {
        let lacks_share = |own: &Usage| self.used < WINDOW + OVERDRAFT && own.bytes < WINDOW / self.files.len() as u64;
        self.used < WINDOW || self.files.get(&ino).is_none_or(|own| own.requests < PER_FILE || lacks_share(own))
    }
    /// Adds a request that is not outstanding yet. Ids are never reused.
    pub fn insert(&mut self, id: u64, request: R) {
        invariant!(!self.entries.contains_key(&id), "the id of a request is not in use: {id}");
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
            let (ino, old) = (entry.request.ino(), std::mem::replace(&mut entry.cost, cost));
            self.account(ino, old, cost);
        }
    }
    /// Records that the cost of a request has changed.
    fn account(&mut self, ino: InodeId, old: u32, new: u32) {
        if old == new {
            return;
        }
        self.used = self.used + u64::from(new) - u64::from(old);
        let own = self.files.entry(ino).or_default();
        own.bytes = own.bytes + u64::from(new) - u64::from(old);
        own.requests = own.requests + usize::from(new > 0) - usize::from(old > 0);
        if own.requests == 0 {
            invariant!(own.bytes == 0, "a file without requests occupies nothing: inode {ino}");
            self.files.remove(&ino);
        }
        invariant!(
            self.files.is_empty() == (self.used == 0),
            "the window is in use exactly while requests are outstanding"
        );
    }
    pub fn remove(&mut self, id: &u64) -> Option<R> {
        let entry = self.entries.remove(id)?;
        self.account(entry.request.ino(), entry.cost, 0);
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

    #[test]
    fn a_file_that_starts_later_gets_an_equal_share() {
        let (files, mut window, mut ids) = ([1, 2, 3].map(InodeId), Window::new(), 0..);
        let mut fill = |window: &mut Window<InodeId>, ino| {
            while let Some(id) = window.admits(ino).then(|| ids.next()).flatten() {
                window.insert(id, ino);
                window.occupy(id, 1 << 20);
            }
        };
        files.into_iter().for_each(|ino| fill(&mut window, ino));
        for oldest in 0..200 {
            assert!(window.used <= WINDOW + OVERDRAFT + (2 << 20));
            let ino = window.remove(&oldest).unwrap();
            fill(&mut window, ino);
        }
        assert_eq!(files.map(|ino| window.files[&ino].requests), [11; 3]);
    }
}
