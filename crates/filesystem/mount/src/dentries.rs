//! Tracks the directory entries the kernel has cached, and expires them before another host changes their inode.
//!
//! Entries are expired one by one, never invalidated: invalidating an entry detaches whatever is mounted on or below
//! it. An expiry takes the directory's lock, which a request waiting for the other host may hold. The wait is bounded
//! because everything the kernel has cached times out by itself. Two hosts that change one directory would wait for each
//! other in this way again and again, so the kernel may not cache the entries of such a directory.

use crate::changes::Name;
use crate::privileges::Unprivileged;
use crate::system::{After, FileSystem, Shell};
use client::ClientOp;
use fuse::notify::Notice;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use types::{InodeId, Nanos};
use wire::names::ATTR_CACHE_TTL;

/// After this the kernel has dropped an entry or attributes by itself; it rounds timeouts up to its clock tick.
const TIMEOUT: Nanos = Nanos(ATTR_CACHE_TTL.0 + 50_000_000);
/// The thread that revalidates an entry stores the new timeout without a lock when it wakes up, and would overwrite an
/// expiry that overtook it. Entries are therefore expired no sooner than this after the reply.
const SETTLE: Nanos = Nanos::from_millis(10);
/// A directory is contended while both this mount and another host have changed it within this time.
const CONTENTION_WINDOW: Nanos = Nanos::from_secs(60);
/// Maximum number of inodes in a [`LastChanges`]. Beyond it, all are dropped.
const MAX_CHANGED: usize = 1 << 14;

/// The time of the last change of each inode.
#[derive(Debug, Default)]
struct LastChanges(BTreeMap<InodeId, Nanos>);

impl LastChanges {
    fn insert(&mut self, ino: InodeId, now: Nanos) {
        if self.0.len() >= MAX_CHANGED {
            self.0.clear();
        }
        self.0.insert(ino, now);
    }
    fn is_within(&self, window: Nanos, ino: InodeId, now: Nanos) -> bool {
        self.0.get(&ino).is_some_and(|at| now.since(*at) < window)
    }
}

/// A request from the metadata leader to invalidate cached attributes.
#[derive(Debug)]
struct Invalidation {
    number: u64,
    /// Entries still to be expired, at `send_at`.
    unsent: Vec<Name>,
    send_at: Nanos,
    /// Notifications that the kernel has not completed.
    pending: usize,
    timeout: Nanos,
}

/// Entries given to the kernel within the last [`TIMEOUT`], and the invalidations in progress.
#[derive(Debug, Default)]
pub(crate) struct Dentries {
    by_inode: BTreeMap<InodeId, BTreeSet<Name>>,
    by_name: BTreeMap<Name, (InodeId, Nanos)>,
    by_age: VecDeque<(Nanos, Name)>,
    /// Confirmed in order, because a later invalidation may rely on an earlier one's notifications.
    invalidations: BTreeMap<u64, Invalidation>,
    next_invalidation: u64,
    changed_here: LastChanges,
    changed_elsewhere: LastChanges,
}

impl Dentries {
    /// Records that this mount changes a name in `directory`, during which the kernel holds the directory's lock.
    pub fn note_local_change(&mut self, directory: InodeId, now: Nanos) {
        self.changed_here.insert(directory, now);
    }
    /// Returns true if both this mount and another host have recently changed the directory.
    pub fn is_contended(&self, directory: InodeId, now: Nanos) -> bool {
        [&self.changed_elsewhere, &self.changed_here].iter().all(|c| c.is_within(CONTENTION_WINDOW, directory, now))
    }
    pub fn insert(&mut self, now: Nanos, name: Name, ino: InodeId) {
        self.remove(&name);
        self.by_inode.entry(ino).or_default().insert(name.clone());
        self.by_name.insert(name.clone(), (ino, now));
        self.by_age.push_back((now, name));
    }
    /// Returns the inode that the kernel may have cached under a name.
    pub fn get(&self, parent: InodeId, name: &[u8]) -> Option<InodeId> {
        // A negative entry is recorded under its directory.
        self.by_name.get(&(parent, name.to_vec())).map(|(ino, _)| *ino).filter(|ino| *ino != parent)
    }
    /// The kernel has moved the entries of a rename, with their timeouts.
    pub fn renamed(&mut self, now: Nanos, from: &Name, to: &Name, exchange: bool) {
        let (moved, replaced) = (self.remove(from), self.remove(to));
        moved.into_iter().for_each(|(ino, _)| self.insert(now, to.clone(), ino));
        replaced.into_iter().filter(|_| exchange).for_each(|(ino, _)| self.insert(now, from.clone(), ino));
    }
    fn remove(&mut self, name: &Name) -> Option<(InodeId, Nanos)> {
        let (ino, at) = self.by_name.remove(name)?;
        if let Some(names) = self.by_inode.get_mut(&ino) {
            names.remove(name);
            if names.is_empty() {
                self.by_inode.remove(&ino);
            }
        }
        Some((ino, at))
    }
    fn prune(&mut self, now: Nanos) {
        while self.by_age.front().is_some_and(|(at, _)| now.since(*at) >= TIMEOUT)
            && let Some((at, name)) = self.by_age.pop_front()
        {
            if self.by_name.get(&name).is_some_and(|(_, newest)| *newest == at) {
                self.remove(&name);
            }
        }
    }
    pub fn deadline(&self) -> Nanos {
        let due = |d: &Invalidation| if d.unsent.is_empty() { d.timeout } else { d.send_at };
        self.invalidations.values().map(due).min().unwrap_or(Nanos::NEVER)
    }
}

impl FileSystem {
    /// Invalidates the kernel's attributes and entries for inodes that another host is about to change.
    pub(crate) fn invalidate(&mut self, number: u64, inos: &[InodeId], sh: &mut impl Shell) {
        let (d, settings) = (&mut self.dentries, self.settings);
        let id = d.next_invalidation;
        d.next_invalidation += 1;
        let (mut unsent, mut send_at) = (Vec::new(), self.now);
        for ino in inos {
            sh.notify(
                Notice::InvalInode { node: settings.swap_root(ino.0), offset: -1, len: 0 },
                After::Invalidated(id),
            );
            d.changed_elsewhere.insert(*ino, self.now);
            // The entries stay recorded, because a rename in progress may still move them.
            for name in d.by_inode.get(ino).into_iter().flatten() {
                send_at = send_at.max(d.by_name.get(name).map_or(Nanos::ZERO, |(_, at)| *at + SETTLE));
                unsent.push(name.clone());
                // This expiry competes with local requests for the directory's lock.
                if d.changed_here.is_within(TIMEOUT, name.0, self.now) {
                    d.changed_elsewhere.insert(name.0, self.now);
                }
            }
            if let Some(f) = self.open.get_mut(ino) {
                f.unprivileged = Unprivileged::default();
            }
        }
        // The entry of a rename in progress is under its new name by the time the directory's lock is free.
        let renamed: Vec<Name> = self.pending.renames().filter_map(|(a, b)| other_name(&unsent, a, b)).collect();
        unsent.extend(renamed);
        d.invalidations
            .insert(id, Invalidation { number, unsent, send_at, pending: inos.len(), timeout: self.now + TIMEOUT });
        self.advance_invalidations(sh);
    }
    /// Handles the kernel's completion of one notification of invalidation `id`.
    pub(crate) fn invalidated(&mut self, id: u64, sh: &mut impl Shell) {
        if let Some(invalidation) = self.dentries.invalidations.get_mut(&id) {
            invalidation.pending = invalidation.pending.saturating_sub(1);
        }
        self.advance_invalidations(sh);
    }
    /// Sends the expiries that are due and confirms the invalidations that are complete.
    pub(crate) fn advance_invalidations(&mut self, sh: &mut impl Shell) {
        let now = self.now;
        self.dentries.prune(now);
        for (id, invalidation) in self.dentries.invalidations.iter_mut().filter(|(_, d)| d.send_at <= now) {
            for (parent, name) in invalidation.unsent.drain(..) {
                invalidation.pending += 1;
                sh.notify(
                    Notice::InvalEntry { parent: self.settings.swap_root(parent.0), name: name.into(), expire: true },
                    After::Invalidated(*id),
                );
            }
        }
        let is_complete = |d: &Invalidation| (d.pending == 0 && d.unsent.is_empty()) || d.timeout <= now;
        while let Some(first) = self.dentries.invalidations.first_entry().filter(|e| is_complete(e.get())) {
            let number = first.remove().number;
            self.background(sh, ClientOp::Forgotten { number });
        }
    }
}

/// If exactly one of a rename's two names is in `names`, returns the other one.
fn other_name(names: &[Name], a: &Name, b: &Name) -> Option<Name> {
    match (names.contains(a), names.contains(b)) {
        (true, false) => Some(b.clone()),
        (false, true) => Some(a.clone()),
        _ => None,
    }
}
