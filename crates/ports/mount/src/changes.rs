//! What this mount is changing. What the cluster tells meanwhile of the same inodes and names may be of before or of after.

use client::ClientOp;
use std::collections::BTreeMap;
use types::InodeId;
use wire::LeaseKind;
use wire::names::MetaOp;

/// A name within its directory.
pub(crate) type Name = (InodeId, Vec<u8>);

/// Marks kept; of more, all count as changed.
const MOST: usize = 1 << 14;

/// What an operation changes, as far as attributes and names tell it. Opening and closing count as well, because leases and late
/// writes go with them.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub(crate) struct Touch {
    /// Perhaps inodes that are not listed.
    pub anything: bool,
    /// Only size and times of what this mount writes.
    pub content: bool,
    pub inodes: Vec<InodeId>,
    pub names: Vec<Name>,
}
impl Touch {
    fn anything(names: Vec<Name>) -> Touch {
        Touch { anything: true, names, ..Touch::default() }
    }
    fn one(ino: InodeId) -> Touch {
        Touch { inodes: vec![ino], ..Touch::default() }
    }
    /// Is this inode new by it?
    pub fn makes(&self, ino: InodeId) -> bool {
        !self.names.is_empty() && !self.inodes.contains(&ino)
    }
    /// A name of `parent` comes or goes, and with it `others` change.
    fn name(parent: InodeId, name: &[u8], others: &[InodeId]) -> Touch {
        let inodes = [&[parent], others].concat();
        Touch { inodes, names: vec![(parent, name.to_vec())], ..Touch::default() }
    }
}

/// What `op` changes; None = nothing. `leads`: what a name led to when it was last seen.
pub(crate) fn touch(op: &ClientOp, leads: impl Fn(InodeId, &[u8]) -> Option<InodeId>) -> Option<Touch> {
    match op {
        ClientOp::Read { .. }
        | ClientOp::Extents { .. }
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
        | ClientOp::Flush { ino: Some(ino) } => Some(Touch { content: true, ..Touch::one(*ino) }),
        ClientOp::Truncate { ino, .. }
        | ClientOp::Close { ino }
        | ClientOp::Drop { ino }
        | ClientOp::Revoked { ino, .. } => Some(Touch::one(*ino)),
        ClientOp::Meta { op, want } => meta(op, *want, leads),
        _ => Some(Touch::anything(vec![])),
    }
}
fn meta(op: &MetaOp, want: LeaseKind, leads: impl Fn(InodeId, &[u8]) -> Option<InodeId>) -> Option<Touch> {
    if !op.is_write() && want == LeaseKind::None {
        return None;
    }
    Some(match op {
        MetaOp::Create { parent, name, .. }
        | MetaOp::Mkdir { parent, name, .. }
        | MetaOp::Mknod { parent, name, .. }
        | MetaOp::Symlink { parent, name, .. } => Touch::name(*parent, name, &[]),
        MetaOp::Link { ino, parent, name } => Touch::name(*parent, name, &[*ino]),
        MetaOp::Unlink { parent, name, .. } | MetaOp::Rmdir { parent, name } => match leads(*parent, name) {
            Some(ino) => Touch::name(*parent, name, &[ino]),
            None => Touch::anything(vec![(*parent, name.clone())]),
        },
        MetaOp::Rename { parent, name, to_parent, to_name, .. } => {
            Touch::anything(vec![(*parent, name.clone()), (*to_parent, to_name.clone())])
        }
        MetaOp::Open { ino }
        | MetaOp::Setattr { ino, .. }
        | MetaOp::Setxattr { ino, .. }
        | MetaOp::Removexattr { ino, .. }
        | MetaOp::Forget { ino } => Touch::one(*ino),
        _ => Touch::anything(vec![]),
    })
}

/// Since when something has stood still.
#[derive(Clone, Copy, Debug, Default)]
struct Mark {
    /// Changes under way.
    open: u32,
    /// When the last one began or ended.
    last: u64,
}
impl Mark {
    fn begin(&mut self, now: u64) {
        *self = Mark { open: self.open + 1, last: now };
    }
    fn end(&mut self, now: u64) {
        *self = Mark { open: self.open.saturating_sub(1), last: now };
    }
    fn is_still(&self, since: u64) -> bool {
        self.open == 0 && self.last <= since
    }
}

/// All changes under way and lately. Its time counts beginnings and ends.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    now: u64,
    anything: Mark,
    inodes: BTreeMap<InodeId, Mark>,
    names: BTreeMap<Name, Mark>,
}
impl Changes {
    pub fn now(&self) -> u64 {
        self.now
    }
    /// A change begins; returns when.
    pub fn begin(&mut self, t: &Touch) -> u64 {
        self.tidy();
        self.now += 1;
        if t.anything {
            self.anything.begin(self.now);
        }
        t.inodes.iter().for_each(|i| self.inodes.entry(*i).or_default().begin(self.now));
        t.names.iter().for_each(|n| self.names.entry(n.clone()).or_default().begin(self.now));
        self.now
    }
    /// One that began at `begun` ends. True: nothing else has changed its names, or the first inode, since it began.
    pub fn end(&mut self, t: &Touch, begun: u64) -> bool {
        let alone = |m: Option<&Mark>| m.is_some_and(|m| m.open == 1 && m.last == begun);
        let alone = !t.anything
            && self.anything.is_still(begun)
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
    /// Has nothing changed this inode since then?
    pub fn is_still(&self, ino: InodeId, since: u64) -> bool {
        self.anything.is_still(since) && self.inodes.get(&ino).is_none_or(|m| m.is_still(since))
    }
    /// Names of a directory that were changed since then.
    pub fn names(&self, directory: InodeId, since: u64) -> impl Iterator<Item = &[u8]> {
        let all = self.names.range((directory, vec![])..).take_while(move |((d, _), _)| *d == directory);
        all.filter(move |(_, m)| !m.is_still(since)).map(|((_, name), _)| &name[..])
    }
    fn tidy(&mut self) {
        if self.inodes.len() + self.names.len() > MOST {
            self.inodes.retain(|_, m| m.open > 0);
            self.names.retain(|_, m| m.open > 0);
            self.anything.last = self.now;
        }
    }
    /// Has so much changed since then that single names are not remembered?
    pub fn forgot(&self, since: u64) -> bool {
        !self.anything.is_still(since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const D: InodeId = InodeId(1);
    const F: InodeId = InodeId(2);
    fn unlink(name: &str, leads: Option<InodeId>) -> Touch {
        let op = MetaOp::Unlink { parent: D, name: name.into(), keep: false };
        touch(&ClientOp::Meta { op, want: LeaseKind::None }, |_, _| leads).expect("it is a change")
    }

    #[test]
    fn what_was_asked_before_or_during_a_change_is_not_believed() {
        let mut c = Changes::default();
        let t = unlink("x", Some(F));
        let before = c.now();
        let begun = c.begin(&t);
        let during = c.now();
        assert!(!c.is_still(F, before) && !c.is_still(D, during) && c.is_still(InodeId(9), before));
        assert!(c.end(&t, begun));
        assert!(!c.is_still(F, during), "it may have been answered before the end");
        assert!(c.is_still(F, c.now()));
        assert_eq!(c.names(D, during).collect::<Vec<_>>(), [b"x"]);
        assert_eq!(c.names(D, c.now()).count() + c.names(F, before).count(), 0);
    }

    #[test]
    fn two_changes_of_one_directory_are_not_alone_and_an_unknown_one_touches_all() {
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
        assert!(!c.is_still(InodeId(77), since) && !c.end(&all, begun) && c.forgot(since));
    }

    #[test]
    fn stays_bounded_and_then_believes_less() {
        let mut c = Changes::default();
        let since = c.now();
        for i in 0..MOST as u64 {
            let t = Touch::name(InodeId(i), b"x", &[]);
            let begun = c.begin(&t);
            c.end(&t, begun);
        }
        assert!(c.inodes.len() + c.names.len() <= MOST + 2 && c.forgot(since));
        assert!(c.is_still(InodeId(1 << 40), c.now()) && !c.is_still(InodeId(1 << 40), since));
    }
}
