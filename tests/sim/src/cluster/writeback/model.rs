//! The operations of the workload, and the sequential file system that defines their results.

use std::collections::BTreeMap;

/// Identifies an inode, which stores it as its owner. The root is 0.
pub type Tag = u32;
/// A directory and a name of one byte.
pub type Name = (Tag, u8);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Op {
    Create { name: Name, tag: Tag, is_directory: bool },
    Link { name: Name, tag: Tag },
    Remove { name: Name, is_directory: bool },
    Rename { from: Name, to: Name },
    SetGroup { tag: Tag, group: u32 },
    Stat { tag: Tag },
    Lookup { name: Name },
    List { tag: Tag },
    Sync,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Answer {
    Done,
    /// Any error that the state of the namespace explains.
    Refused,
    Inode {
        tag: Tag,
        group: u32,
    },
    Names(Vec<u8>),
    /// The operation failed with its session or leases, or never returned. It may have taken effect.
    Unknown,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Inode {
    is_directory: bool,
    group: u32,
    /// A file without links may live on as an orphan.
    links: u32,
    parent: Tag,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Model {
    entries: BTreeMap<Name, Tag>,
    inodes: BTreeMap<Tag, Inode>,
}

/// What an operation has overwritten, oldest first.
#[derive(Default, Debug)]
pub struct Undo {
    entries: Vec<(Name, Option<Tag>)>,
    inodes: Vec<(Tag, Option<Inode>)>,
}

impl Undo {
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.inodes.is_empty()
    }
    /// Whether the operation has changed this inode, or an entry of this directory.
    pub fn concerns(&self, tag: Tag) -> bool {
        self.entries.iter().any(|(name, _)| name.0 == tag) || self.inodes.iter().any(|(other, _)| *other == tag)
    }
}

impl Model {
    pub fn new() -> Model {
        let root = Inode { is_directory: true, group: 0, links: 1, parent: 0 };
        Model { entries: BTreeMap::new(), inodes: [(0, root)].into() }
    }
    /// The inodes that an operation looks at.
    pub fn operands(&self, op: Op) -> Vec<Tag> {
        let (names, tag) = match op {
            Op::Create { name, .. } | Op::Remove { name, .. } | Op::Lookup { name } => (vec![name], None),
            Op::Link { name, tag } => (vec![name], Some(tag)),
            Op::Rename { from, to } => (vec![from, to], None),
            Op::SetGroup { tag, .. } | Op::Stat { tag } | Op::List { tag } => (vec![], Some(tag)),
            Op::Sync => (vec![], None),
        };
        let found = names.iter().filter(|_| matches!(op, Op::Lookup { .. })).filter_map(|name| self.entries.get(name));
        names.iter().map(|name| name.0).chain(found.copied()).chain(tag).collect()
    }
    pub fn apply(&mut self, op: Op) -> (Answer, Undo) {
        let mut undo = Undo::default();
        (self.try_apply(op, &mut undo).unwrap_or(Answer::Refused), undo)
    }
    pub fn revert(&mut self, undo: &Undo) {
        let scratch = &mut Undo::default();
        undo.entries.iter().rev().for_each(|(name, tag)| self.set_entry(*name, *tag, scratch));
        undo.inodes.iter().rev().for_each(|(tag, inode)| self.set_inode(*tag, *inode, scratch));
    }

    fn try_apply(&mut self, op: Op, undo: &mut Undo) -> Option<Answer> {
        match op {
            Op::Create { name, tag, is_directory } => {
                self.check_free(name)?;
                self.set_entry(name, Some(tag), undo);
                self.set_inode(tag, Some(Inode { is_directory, group: 0, links: 1, parent: name.0 }), undo);
            }
            Op::Link { name, tag } => {
                self.check_free(name)?;
                let inode = *self.inodes.get(&tag).filter(|inode| !inode.is_directory)?;
                self.set_entry(name, Some(tag), undo);
                self.set_inode(tag, Some(Inode { links: inode.links + 1, ..inode }), undo);
            }
            Op::Remove { name, is_directory } => self.remove(name, is_directory, undo)?,
            Op::Rename { from, to } => {
                let tag = *self.entries.get(&from)?;
                let inode = *self.inodes.get(&tag)?;
                self.inodes.get(&to.0).filter(|_| !self.is_below(to.0, tag))?;
                match self.entries.get(&to) {
                    Some(same) if *same == tag => return Some(Answer::Done),
                    Some(_) => self.remove(to, inode.is_directory, undo)?,
                    None => {}
                }
                self.set_entry(from, None, undo);
                self.set_entry(to, Some(tag), undo);
                self.set_inode(tag, Some(Inode { parent: to.0, ..inode }), undo);
            }
            Op::SetGroup { tag, group } => {
                self.set_inode(tag, Some(Inode { group, ..*self.inodes.get(&tag)? }), undo);
                self.linked(tag)?;
            }
            Op::Stat { tag } => return Some(Answer::Inode { tag, group: self.linked(tag)?.group }),
            Op::Lookup { name } => return self.try_apply(Op::Stat { tag: *self.entries.get(&name)? }, undo),
            Op::List { tag } => return self.inodes.get(&tag).map(|_| Answer::Names(self.names(tag).collect())),
            Op::Sync => {}
        }
        Some(Answer::Done)
    }
    fn remove(&mut self, name: Name, is_directory: bool, undo: &mut Undo) -> Option<()> {
        let tag = *self.entries.get(&name).filter(|tag| self.names(**tag).next().is_none())?;
        let inode = *self.inodes.get(&tag).filter(|inode| inode.is_directory == is_directory)?;
        self.set_entry(name, None, undo);
        self.set_inode(tag, (!is_directory).then_some(Inode { links: inode.links - 1, ..inode }), undo);
        Some(())
    }
    /// Returns an inode unless it has been removed.
    pub fn linked(&self, tag: Tag) -> Option<&Inode> {
        self.inodes.get(&tag).filter(|inode| inode.links > 0)
    }
    fn check_free(&self, name: Name) -> Option<()> {
        (self.inodes.contains_key(&name.0) && !self.entries.contains_key(&name)).then_some(())
    }
    fn names(&self, directory: Tag) -> impl Iterator<Item = u8> {
        self.entries.range((directory, 0)..=(directory, u8::MAX)).map(|(name, _)| name.1)
    }
    fn is_below(&self, directory: Tag, top: Tag) -> bool {
        let parent = |tag: &Tag| self.inodes.get(tag).filter(|_| *tag != 0).map(|inode| inode.parent);
        std::iter::successors(Some(directory), parent).take(self.inodes.len()).any(|tag| tag == top)
    }
    fn set_entry(&mut self, name: Name, tag: Option<Tag>, undo: &mut Undo) {
        undo.entries.push((name, self.entries.remove(&name)));
        self.entries.extend(tag.map(|tag| (name, tag)));
    }
    fn set_inode(&mut self, tag: Tag, inode: Option<Inode>, undo: &mut Undo) {
        undo.inodes.push((tag, self.inodes.remove(&tag)));
        self.inodes.extend(inode.map(|inode| (tag, inode)));
    }
}
