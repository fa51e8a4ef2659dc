//! Keeps the use of each owner current, and counts the inodes that existed before a directory's first limit.

use super::{Accounts, COUNTED};
use crate::kv::Kv;
use crate::namespace::ROOT;
use crate::namespace::record::{Dirent, Footprint, Inode, Namespace, dirent_prefix, get, inode_key};
use crate::table::{self, INODE, KeyReader, prefix_end};
use std::collections::BTreeMap;
use types::InodeId;
use wire::names::FileKind;

/// The most directory entries that one command visits to learn the owners in a tree. This decides the result of a rename, so it
/// cannot change within a feature level.
const VISITED_ENTRIES_MAX: usize = 4096;

impl Namespace {
    /// Returns the inodes that count below `top`. Returns `None` if they are too many, or if one has no link in that tree.
    pub(super) fn small_tree<K: Kv>(&self, kv: &K, top: InodeId) -> Option<BTreeMap<InodeId, Footprint>> {
        let expected = usize::try_from(self.usage.below(top).files).ok().filter(|n| *n <= VISITED_ENTRIES_MAX)?;
        let (mut found, mut unvisited, mut budget) = (BTreeMap::new(), vec![top], VISITED_ENTRIES_MAX);
        while let Some(directory) = unvisited.pop().filter(|_| found.len() < expected) {
            for (_, Dirent { ino, kind }) in table::scan::<Dirent, K>(kv, &dirent_prefix(directory)) {
                budget = budget.checked_sub(1)?;
                let inode = self.whole_footprint(ino, &get(kv, ino)?);
                // A file with several links may count elsewhere.
                if inode.parent == directory || self.usage.contains(top, inode.parent) {
                    found.insert(ino, inode);
                }
                unvisited.extend((kind == FileKind::Dir).then_some(ino));
            }
        }
        (found.len() == expected).then_some(found)
    }

    /// Counts a directory's inodes from the start: at once if they are few, and otherwise through [`Self::count_owners`].
    pub(super) fn begin_count<K: Kv>(&mut self, kv: &mut K, directory: InodeId) {
        let tree = self.small_tree(kv, directory);
        self.recount(kv, directory, tree);
    }
    fn recount<K: Kv>(&mut self, kv: &mut K, directory: InodeId, tree: Option<BTreeMap<InodeId, Footprint>>) {
        self.owners.set_cursor(kv, directory, if tree.is_some() { COUNTED } else { InodeId::NONE });
        let accounts = self.owners.accounts(directory);
        (accounts.used, accounts.counted) = (BTreeMap::new(), 0);
        tree.into_iter().flatten().for_each(|(ino, inode)| accounts.add(ino, inode));
    }

    /// Continues the count of one directory, by examining at most `inodes` rows of the inode table.
    pub fn count_owners<K: Kv>(&mut self, kv: &mut K, inodes: usize) {
        let Some(&directory) = self.owners.counting.first() else { return };
        let accounts = self.owners.accounts(directory);
        let mut rows = kv.range(&inode_key(accounts.cursor), prefix_end(&[INODE]).as_deref());
        for (key, value) in rows.by_ref().take(inodes) {
            let ino = InodeId(KeyReader::new(&key).u64().expect("keys are validated on open"));
            let inode = table::decode::<Inode>(&key, &value).expect("rows are validated on open");
            let inode = self.xattr_units.add_to(ino, inode.footprint());
            accounts.cursor = InodeId(ino.0.saturating_add(1));
            if ino != ROOT && self.usage.contains(directory, inode.parent) {
                accounts.add(ino, inode);
            }
        }
        let is_done = rows.next().is_none() || accounts.counted == self.usage.below(directory).files;
        drop(rows);
        let cursor = if is_done { COUNTED } else { accounts.cursor };
        self.owners.set_cursor(kv, directory, cursor);
    }

    /// Calls `change` for the accounts in which the inode counts.
    fn with_accounts(&mut self, ino: InodeId, inode: Footprint, change: fn(&mut Accounts, InodeId, Footprint)) {
        if self.owners.is_empty() || ino == ROOT {
            return;
        }
        for directory in self.usage.limited_from(inode.parent) {
            if let Some(accounts) = self.owners.directories.get_mut(&directory) {
                change(accounts, ino, inode);
            }
        }
    }

    pub(in crate::namespace) fn charge_owners(&mut self, ino: InodeId, inode: Footprint) {
        self.with_accounts(ino, inode, Accounts::add);
    }

    /// Accounts for a removed inode. This must precede the change of the usage tree, which may forget the inode's directory.
    pub(in crate::namespace) fn release_owners<K: Kv>(&mut self, kv: &mut K, ino: InodeId, inode: Footprint) {
        self.with_accounts(ino, inode, Accounts::subtract);
        self.owners.remove(kv, ino);
    }

    /// Accounts for a changed inode. This too must precede the change of the usage tree.
    pub(in crate::namespace) fn recharge_owners<K: Kv>(
        &mut self,
        kv: &mut K,
        ino: InodeId,
        before: Footprint,
        after: Footprint,
    ) {
        let charge = |inode: Footprint| (inode.parent, inode.size, inode.units, inode.owners);
        if self.owners.is_empty() || charge(before) == charge(after) {
            return;
        }
        self.with_accounts(ino, before, Accounts::subtract);
        self.with_accounts(ino, after, Accounts::add);
        if after.is_directory && before.parent != after.parent {
            self.move_tree(kv, ino, before.parent, after.parent);
        }
    }

    fn move_tree<K: Kv>(&mut self, kv: &mut K, top: InodeId, from: InodeId, to: InodeId) {
        let [left, entered] = self.crossed_directories(from, to);
        if left.is_empty() && entered.is_empty() {
            return;
        }
        let Some(tree) = self.small_tree(kv, top) else {
            // A rename of such a tree is refused. Any other change of its place is paid for with a new count.
            return left.into_iter().chain(entered).for_each(|directory| self.recount(kv, directory, None));
        };
        for (ino, inode) in tree {
            left.iter().for_each(|directory| self.owners.accounts(*directory).subtract(ino, inode));
            entered.iter().for_each(|directory| self.owners.accounts(*directory).add(ino, inode));
        }
    }

    /// Returns the directories with quotas per owner that a move between two directories leaves, and those that it enters.
    pub(super) fn crossed_directories(&self, from: InodeId, to: InodeId) -> [Vec<InodeId>; 2] {
        [(from, to), (to, from)].map(|(inside, outside)| {
            self.owner_directories(inside).take_while(|top| !self.usage.contains(*top, outside)).collect()
        })
    }
}
