//! Where the kernel keeps each directory, and aliases for the directories that it cannot move.
//!
//! The kernel has one dentry for a directory. If a lookup finds the directory under another parent, the kernel moves the dentry
//! there, which needs the lock for renames. While a rename holds that lock, the lookup fails with ESTALE and is repeated once.
//! A rename looks up its own names under the lock, so it could never move a directory that another host has moved before.
//!
//! The repeated lookup therefore gets an *alias*: a second node id for the same inode, which has no dentry yet. The kernel does
//! not report the failure. The mount infers it if a thread looks the name up again without having used the directory.
//! Invalidations reach only the real node, so nothing about a directory is cached while it has an alias.

use crate::cookies::cookie;
use crate::generations::Generations;
use std::collections::{BTreeMap, BTreeSet};
use types::{InodeId, Nanos};

/// No inode number has this bit.
const ALIAS: u64 = 1 << 63;
/// How long after a lookup the next one may be its repetition.
const REPETITION_TIMEOUT: Nanos = Nanos::from_secs(5);

/// A name in a directory, as the kernel sees it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Place {
    /// An inode number or an alias.
    parent: u64,
    name_hash: u64,
}

impl Place {
    pub fn new(parent: u64, name: &[u8]) -> Place {
        Place { parent, name_hash: cookie(InodeId::NONE, name) }
    }
}

/// A directory or an alias that the kernel has in its cache.
#[derive(Debug, Default)]
struct Node {
    /// The replies that the kernel has not yet given back with FORGET.
    lookups: u64,
    /// `None` if the kernel may or may not have moved the dentry.
    place: Option<Place>,
}

#[derive(Debug)]
struct Alias {
    ino: InodeId,
    /// The alias has served its rename, and the next lookup replaces it with the real node.
    is_retired: bool,
}

/// A lookup that has asked the kernel to move a dentry.
#[derive(Debug)]
struct Attempt {
    ino: InodeId,
    place: Place,
    until: Nanos,
}

/// The reply to the lookup of a directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Found {
    InPlace,
    /// The kernel has to move its dentry. It must not cache the attributes, so that a use of the directory causes a request.
    Moved,
    Alias(u64),
}

/// The directories in the kernel's cache. The size of that cache bounds them.
#[derive(Debug, Default)]
pub(crate) struct DirectoryNodes {
    nodes: BTreeMap<u64, Node>,
    by_place: BTreeMap<Place, u64>,
    aliases: BTreeMap<u64, Alias>,
    aliases_by_inode: BTreeSet<(InodeId, u64)>,
    last_alias: u64,
    /// By thread.
    attempts: BTreeMap<u32, Attempt>,
    /// The aliases that recent requests were addressed to, by unique id.
    requests: Generations<u64, u64, 1024>,
}

impl DirectoryNodes {
    /// `wall_time` keeps the aliases apart from those of earlier mounts, which file handles may still name.
    pub fn start(&mut self, wall_time: i64) {
        self.last_alias = wall_time.max(0).cast_unsigned();
    }
    /// Returns the inode behind an inode number or an alias.
    pub fn inode(&self, node: u64) -> InodeId {
        self.aliases.get(&node).map_or(InodeId(node), |alias| alias.ino)
    }
    pub fn has_alias(&self, ino: InodeId) -> bool {
        self.aliases_by_inode.range((ino, 0)..=(ino, u64::MAX)).next().is_some()
    }
    /// Returns the place of a name in `parent`, to which the request `unique` was addressed.
    pub fn place(&self, unique: u64, parent: InodeId, name: &[u8]) -> Place {
        Place::new(self.requests.get(&unique).copied().unwrap_or(parent.0), name)
    }
    /// Returns true if the kernel may have the directory under another parent.
    pub fn has_moved(&self, ino: InodeId, place: Place) -> bool {
        self.nodes.get(&ino.0).is_some_and(|node| node.place.is_none_or(|known| known.parent != place.parent))
    }

    /// Records a request for `node`. A thread that uses the directory which it has just looked up has got its dentry moved.
    pub fn on_request(&mut self, unique: u64, node: u64, thread: impl FnOnce() -> u32) {
        if self.aliases.contains_key(&node) {
            self.requests.insert(unique, node);
        }
        if self.attempts.is_empty() {
            return;
        }
        let thread = thread();
        if let Some(place) = self.attempts.get(&thread).filter(|a| a.ino.0 == node).map(|a| a.place) {
            self.attempts.remove(&thread);
            self.set_place(node, Some(place));
        }
    }

    /// Decides the reply to a lookup that has found the directory `ino`, and records it.
    pub fn on_lookup(&mut self, ino: InodeId, place: Place, thread: u32, now: Nanos) -> Found {
        let occupant = self.by_place.get(&place).copied();
        let is_usable = |node: &u64| self.aliases.get(node).is_some_and(|alias| alias.ino == ino && !alias.is_retired);
        // A process may have the alias as its working directory, and would lose its path if the node changed.
        if let Some(alias) = occupant.filter(is_usable) {
            self.add_lookup(alias, Some(place));
            return Found::Alias(alias);
        }
        if !self.has_moved(ino, place) {
            self.add_lookup(ino.0, Some(place));
            return Found::InPlace;
        }
        self.attempts.retain(|_, attempt| now < attempt.until);
        if self.attempts.remove(&thread).is_some_and(|attempt| attempt.ino == ino && attempt.place == place) {
            let alias = self.add_alias(ino);
            self.add_lookup(alias, Some(place));
            return Found::Alias(alias);
        }
        self.add_lookup(ino.0, None);
        // With an occupant, this reply only makes the kernel drop that dentry, and the real lookup follows.
        if self.by_place.remove(&place).is_none() {
            self.attempts.insert(thread, Attempt { ino, place, until: now + REPETITION_TIMEOUT });
        }
        Found::Moved
    }

    /// Records that a listing has given the kernel a directory which has not moved.
    pub fn on_listed(&mut self, ino: InodeId, place: Place) {
        self.add_lookup(ino.0, Some(place));
    }

    /// Records that a rename has reached the mount. Whether it succeeds or not, its aliases have served their purpose.
    pub fn retire_aliases(&mut self, places: [Place; 2]) {
        for node in places.iter().filter_map(|place| self.by_place.get(place)) {
            self.aliases.entry(*node).and_modify(|alias| alias.is_retired = true);
        }
    }

    /// Records that the kernel has moved the dentries of its own rename.
    pub fn on_renamed(&mut self, [from, to]: [Place; 2], is_exchange: bool) {
        let moved = self.by_place.remove(&from).map(|node| (node, to));
        let replaced = self.by_place.remove(&to).map(|node| (node, from));
        for (node, place) in moved.into_iter().chain(replaced.filter(|_| is_exchange)) {
            self.set_place(node, Some(place));
        }
    }

    pub fn on_forget(&mut self, node: u64, lookups: u64) {
        let Some(known) = self.nodes.get_mut(&node) else { return };
        known.lookups = known.lookups.saturating_sub(lookups);
        let is_dropped = known.lookups == 0;
        // The kernel also gives back a reply that only told it to drop another dentry.
        self.attempts.retain(|_, attempt| attempt.ino.0 != node);
        if is_dropped {
            self.set_place(node, None);
            self.nodes.remove(&node);
            if let Some(alias) = self.aliases.remove(&node) {
                self.aliases_by_inode.remove(&(alias.ino, node));
            }
        }
    }

    fn add_alias(&mut self, ino: InodeId) -> u64 {
        self.last_alias += 1;
        let alias = ALIAS | self.last_alias;
        self.aliases.insert(alias, Alias { ino, is_retired: false });
        self.aliases_by_inode.insert((ino, alias));
        alias
    }
    fn add_lookup(&mut self, node: u64, place: Option<Place>) {
        self.nodes.entry(node).or_default().lookups += 1;
        self.set_place(node, place);
    }
    fn set_place(&mut self, node: u64, place: Option<Place>) {
        let Some(known) = self.nodes.get_mut(&node) else { return };
        let before = std::mem::replace(&mut known.place, place);
        if let Some(before) = before.filter(|before| self.by_place.get(before) == Some(&node)) {
            self.by_place.remove(&before);
        }
        if let Some(place) = place {
            self.by_place.insert(place, node);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const JOB: InodeId = InodeId(9);
    const THREAD: u32 = 100;
    const NOW: Nanos = Nanos::from_secs(1);

    fn under(parent: u64) -> Place {
        Place::new(parent, b"job")
    }
    /// The kernel has the directory under parent 2, and has just been told that it is under 3.
    fn after_a_move() -> DirectoryNodes {
        let mut nodes = DirectoryNodes::default();
        assert_eq!(nodes.on_lookup(JOB, under(2), THREAD, NOW), Found::InPlace);
        assert_eq!(nodes.on_lookup(JOB, under(3), THREAD, NOW), Found::Moved);
        nodes
    }

    #[test]
    fn only_the_repetition_of_an_unused_lookup_gets_an_alias() {
        assert!(matches!(after_a_move().on_lookup(JOB, under(3), THREAD, NOW), Found::Alias(_)));
        assert_eq!(after_a_move().on_lookup(JOB, under(3), THREAD + 1, NOW), Found::Moved);
        assert_eq!(after_a_move().on_lookup(JOB, under(3), THREAD, NOW + REPETITION_TIMEOUT), Found::Moved);
        let mut nodes = after_a_move();
        nodes.on_request(1, JOB.0, || THREAD);
        assert_eq!(nodes.on_lookup(JOB, under(3), THREAD, NOW), Found::InPlace);
    }

    #[test]
    fn an_alias_lasts_until_it_is_renamed_and_leaves_nothing_behind() {
        let mut nodes = after_a_move();
        let Found::Alias(alias) = nodes.on_lookup(JOB, under(3), THREAD, NOW) else { panic!("no alias") };
        assert!(nodes.has_alias(JOB) && nodes.inode(alias) == JOB);
        assert_eq!(nodes.on_lookup(JOB, under(3), THREAD + 1, NOW), Found::Alias(alias));
        nodes.retire_aliases([under(3), under(4)]);
        nodes.on_renamed([under(3), under(4)], false);
        for lookup in ["revalidation", "new lookup"] {
            assert_eq!(nodes.on_lookup(JOB, under(4), THREAD, NOW), Found::Moved, "{lookup}");
        }
        nodes.on_forget(alias, 2);
        assert!(!nodes.has_alias(JOB));
        nodes.on_forget(JOB.0, 3);
        assert!(nodes.has_moved(JOB, under(4)), "the kernel still holds one reply");
        nodes.on_forget(JOB.0, 1);
        assert!(nodes.nodes.is_empty() && nodes.by_place.is_empty());
        assert!(nodes.aliases.is_empty() && nodes.attempts.is_empty());
    }

    #[test]
    fn a_local_exchange_is_no_move_by_another_host() {
        let mut nodes = DirectoryNodes::default();
        nodes.on_listed(JOB, under(2));
        nodes.on_listed(InodeId(10), under(3));
        nodes.on_renamed([under(2), under(3)], true);
        assert!(!nodes.has_moved(JOB, under(3)) && !nodes.has_moved(InodeId(10), under(2)));
        assert!(nodes.has_moved(JOB, under(2)));
    }
}
