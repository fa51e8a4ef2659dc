//! Tracks the metadata changes this mount has in flight. A reply that overlaps a change of the same inode or name may
//! reflect the state before or after it, and so must not be cached.

use client::ClientOp;
use std::collections::BTreeMap;
use types::InodeId;
use wire::LeaseKind;
use wire::names::MetaOp;

/// A name within its directory.
pub(crate) type Name = (InodeId, Vec<u8>);

/// Maximum number of tracked inodes and names. Beyond it, everything is treated as changed.
const MAX_TRACKED: usize = 1 << 14;

/// The inodes and names that an operation changes. Open and close count as changes, because they involve leases and
/// delayed writes.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub(crate) struct ChangeSet {
    /// The operation may also change inodes that are not listed.
    pub anything: bool,
    /// The operation changes only the size and times of a file that this mount writes.
    pub content: bool,
    /// The operation may add extended attributes.
    pub xattrs: bool,
    pub inodes: Vec<InodeId>,
    pub names: Vec<Name>,
}
impl ChangeSet {
    fn anything(names: Vec<Name>) -> ChangeSet {
        ChangeSet { anything: true, names, ..ChangeSet::default() }
    }
    fn one(ino: InodeId) -> ChangeSet {
        ChangeSet { inodes: vec![ino], ..ChangeSet::default() }
    }
    /// Returns true if the operation creates `ino`.
    pub fn creates(&self, ino: InodeId) -> bool {
        !self.names.is_empty() && !self.inodes.contains(&ino)
    }
}

/// Returns what `op` changes, or `None` if it changes nothing. `resolve` returns the inode a name was last seen to
/// refer to.
pub(crate) fn change_set(op: &ClientOp, resolve: impl Fn(InodeId, &[u8]) -> Option<InodeId>) -> Option<ChangeSet> {
    match op {
        ClientOp::Read { .. }
        | ClientOp::Extents { .. }
        | ClientOp::FirstExtents { .. }
        | ClientOp::Snapshot(_)
        | ClientOp::Lock(_)
        | ClientOp::Unwait { .. }
        | ClientOp::Cached { .. }
        | ClientOp::Forgotten { .. } => None,
        ClientOp::Write { ino, .. }
        | ClientOp::WritePage { ino, .. }
        | ClientOp::Append { ino, .. }
        | ClientOp::CompareWrite { ino, .. }
        | ClientOp::Zero { ino, .. }
        | ClientOp::WriteOut { ino }
        | ClientOp::Flush { ino: Some(ino) } => Some(ChangeSet { content: true, ..ChangeSet::one(*ino) }),
        ClientOp::Truncate { ino, .. }
        | ClientOp::Close { ino }
        | ClientOp::Drop { ino }
        | ClientOp::Revoked { ino, .. } => Some(ChangeSet::one(*ino)),
        ClientOp::Meta { op, want } => meta_change_set(op, *want, resolve),
        ClientOp::Remove { op, .. } => meta_change_set(op, LeaseKind::None, resolve),
        _ => Some(ChangeSet::anything(vec![])),
    }
}
fn meta_change_set(
    op: &MetaOp,
    want: LeaseKind,
    resolve: impl Fn(InodeId, &[u8]) -> Option<InodeId>,
) -> Option<ChangeSet> {
    if matches!(op, MetaOp::Lookup { .. }) || (!op.is_write() && want == LeaseKind::None) {
        return None;
    }
    let (mut inodes, names) = (op.changed_inodes(), op.changed_entries());
    Some(match op {
        MetaOp::Open { ino } | MetaOp::Forget { ino } => ChangeSet::one(*ino),
        MetaOp::Unlink { parent, name, .. } | MetaOp::Rmdir { parent, name } => match resolve(*parent, name) {
            Some(ino) => {
                inodes.push(ino);
                ChangeSet { inodes, names, ..ChangeSet::default() }
            }
            None => ChangeSet::anything(names),
        },
        // The mount does not know which inodes a rename moves or replaces.
        MetaOp::Rename { .. } => ChangeSet::anything(names),
        MetaOp::Setxattr { .. } | MetaOp::SetAcl { .. } => ChangeSet { xattrs: true, inodes, ..ChangeSet::default() },
        _ if inodes.is_empty() => ChangeSet::anything(names),
        _ => ChangeSet { inodes, names, ..ChangeSet::default() },
    })
}

/// Change activity on one inode or name.
#[derive(Clone, Copy, Debug, Default)]
struct Activity {
    /// Number of changes in flight.
    in_flight: u32,
    /// Logical time at which a change last began or ended.
    last: u64,
}
impl Activity {
    fn begin(&mut self, now: u64) {
        *self = Activity { in_flight: self.in_flight + 1, last: now };
    }
    fn end(&mut self, now: u64) {
        *self = Activity { in_flight: self.in_flight.saturating_sub(1), last: now };
    }
    fn is_unchanged_since(&self, since: u64) -> bool {
        self.in_flight == 0 && self.last <= since
    }
}

/// In-flight and recent changes. The logical clock advances whenever a change begins or ends.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    now: u64,
    anything: Activity,
    inodes: BTreeMap<InodeId, Activity>,
    names: BTreeMap<Name, Activity>,
}
impl Changes {
    pub fn now(&self) -> u64 {
        self.now
    }
    /// Records the start of a change and returns its logical time.
    pub fn begin(&mut self, t: &ChangeSet) -> u64 {
        self.prune();
        self.now += 1;
        if t.anything {
            self.anything.begin(self.now);
        }
        t.inodes.iter().for_each(|i| self.inodes.entry(*i).or_default().begin(self.now));
        t.names.iter().for_each(|n| self.names.entry(n.clone()).or_default().begin(self.now));
        self.now
    }
    /// Records the end of the change that started at `begun`. Returns true if no other change has touched its names or
    /// its first inode since then.
    pub fn end(&mut self, t: &ChangeSet, begun: u64) -> bool {
        let alone = |m: Option<&Activity>| m.is_some_and(|m| m.in_flight == 1 && m.last == begun);
        let alone = !t.anything
            && self.anything.is_unchanged_since(begun)
            && t.inodes.first().is_none_or(|i| alone(self.inodes.get(i)))
            && t.names.iter().all(|n| alone(self.names.get(n)));
        self.now += 1;
        if t.anything {
            self.anything.end(self.now);
        }
        let now = self.now;
        t.inodes.iter().filter_map(|i| self.inodes.get_mut(i).map(|m| m.end(now))).for_each(drop);
        t.names.iter().filter_map(|n| self.names.get_mut(n).map(|m| m.end(now))).for_each(drop);
        alone
    }
    /// Returns true if no change has touched the inode since the logical time `since`.
    pub fn is_unchanged_since(&self, ino: InodeId, since: u64) -> bool {
        self.anything.is_unchanged_since(since) && self.inodes.get(&ino).is_none_or(|m| m.is_unchanged_since(since))
    }
    /// Returns the names in `directory` that have changed since the logical time `since`.
    pub fn names(&self, directory: InodeId, since: u64) -> impl Iterator<Item = &[u8]> {
        let all = self.names.range((directory, vec![])..).take_while(move |((d, _), _)| *d == directory);
        all.filter(move |(_, m)| !m.is_unchanged_since(since)).map(|((_, name), _)| &name[..])
    }
    fn prune(&mut self) {
        if self.inodes.len() + self.names.len() > MAX_TRACKED {
            self.forget();
        }
    }
    /// Drops the record of the finished changes. Everything then counts as changed until now.
    pub fn forget(&mut self) {
        self.inodes.retain(|_, m| m.in_flight > 0);
        self.names.retain(|_, m| m.in_flight > 0);
        self.anything.last = self.now;
    }
    /// Returns true if changes since `since` are not known individually, so that any name may have changed.
    pub fn has_untracked_changes(&self, since: u64) -> bool {
        !self.anything.is_unchanged_since(since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const D: InodeId = InodeId(1);
    const F: InodeId = InodeId(2);
    fn unlink(name: &str, resolve: Option<InodeId>) -> ChangeSet {
        let op = MetaOp::Unlink { parent: D, name: name.into(), keep: false };
        change_set(&ClientOp::Meta { op, want: LeaseKind::None }, |_, _| resolve).expect("unlink is a change")
    }

    #[test]
    fn replies_that_overlap_a_change_are_not_trusted() {
        let mut c = Changes::default();
        let t = unlink("x", Some(F));
        let before = c.now();
        let begun = c.begin(&t);
        let during = c.now();
        assert!(
            !c.is_unchanged_since(F, before)
                && !c.is_unchanged_since(D, during)
                && c.is_unchanged_since(InodeId(9), before)
        );
        assert!(c.end(&t, begun));
        assert!(!c.is_unchanged_since(F, during), "the reply may predate the end of the change");
        assert!(c.is_unchanged_since(F, c.now()));
        assert_eq!(c.names(D, during).collect::<Vec<_>>(), [b"x"]);
        assert_eq!(c.names(D, c.now()).count() + c.names(F, before).count(), 0);
    }

    #[test]
    fn changes_in_one_directory_conflict_and_an_unknown_change_affects_everything() {
        let mut c = Changes::default();
        let (a, b) = (unlink("a", Some(F)), unlink("b", Some(InodeId(3))));
        let (first, second) = (c.begin(&a), c.begin(&b));
        assert!(!c.end(&a, first) && !c.end(&b, second));
        let first = c.begin(&a);
        let second = c.begin(&b);
        assert!(!c.end(&b, second) && !c.end(&a, first));
        let since = c.now();
        let all = unlink("a", None);
        let begun = c.begin(&all);
        assert!(!c.is_unchanged_since(InodeId(77), since) && !c.end(&all, begun) && c.has_untracked_changes(since));
    }

    #[test]
    fn stays_bounded_by_treating_everything_as_changed() {
        let mut c = Changes::default();
        let since = c.now();
        for i in 0..MAX_TRACKED as u64 {
            let t = ChangeSet { names: vec![(InodeId(i), b"x".to_vec())], ..ChangeSet::one(InodeId(i)) };
            let begun = c.begin(&t);
            c.end(&t, begun);
        }
        assert!(c.inodes.len() + c.names.len() <= MAX_TRACKED + 2 && c.has_untracked_changes(since));
        assert!(c.is_unchanged_since(InodeId(1 << 40), c.now()) && !c.is_unchanged_since(InodeId(1 << 40), since));
    }
}
