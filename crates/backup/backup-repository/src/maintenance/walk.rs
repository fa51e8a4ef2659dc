//! Finds the blobs that snapshots need.

use crate::format::json;
use crate::format::pack::BlobKind;
use crate::format::snapshot::Snapshot;
use crate::format::tree::Tree;
use crate::storage::blobs::Blobs;
use crate::storage::objects::{Kind, Sizes};
use crate::storage::trees::TreeReader;
use crate::{Id, Result};
use std::collections::HashMap;
use std::ops::Range;

/// Gets the index positions of a blob's copies, and returns a value for the blob.
pub type Visit<'a, T> = &'a mut dyn FnMut(Range<usize>) -> Result<T>;

pub struct Walker<'a, T> {
    blobs: Blobs<'a>,
    trees: TreeReader,
    /// The trees that were walked without an error, each with its least value. They are not visited again.
    finished: HashMap<Id, T>,
    /// The latest listing of the snapshots, once one of them was missing.
    listed: Option<Sizes>,
}

/// A tree between the root and the walk's position.
struct Level<T> {
    tree: Id,
    /// Those that are left.
    subtrees: Vec<Id>,
    least: T,
}

impl<'a, T: Copy + Ord> Walker<'a, T> {
    pub fn new(blobs: Blobs<'a>) -> Self {
        Self { blobs, trees: TreeReader::new(blobs.index), finished: HashMap::new(), listed: None }
    }

    /// Visits the blobs below a root, and returns the least of their values.
    pub fn walk(&mut self, root: Id, visit: Visit<T>) -> Result<T> {
        if let Some(&least) = self.finished.get(&root) {
            return Ok(least);
        }
        let (mut level, mut above) = (self.enter(root, visit)?, Vec::new());
        loop {
            if let Some(&tree) = level.subtrees.last() {
                match self.finished.get(&tree) {
                    Some(&least) => {
                        level.least = level.least.min(least);
                        level.subtrees.pop();
                    }
                    None => above.push(std::mem::replace(&mut level, self.enter(tree, visit)?)),
                }
                continue;
            }
            self.finished.insert(level.tree, level.least);
            match above.pop() {
                Some(parent) => level = parent,
                None => return Ok(level.least),
            }
        }
    }

    fn enter(&mut self, tree: Id, visit: Visit<T>) -> Result<Level<T>> {
        let index = self.blobs.index;
        let mut level = Level { tree, subtrees: Vec::new(), least: visit(index.find(BlobKind::Tree, tree)?)? };
        let decoded = json::decode::<Tree>(&self.trees.read(self.blobs, tree)?);
        for mut node in decoded.map_err(|_| self.blobs.report_malformed(BlobKind::Tree, tree))?.nodes {
            level.subtrees.extend(node.subtree);
            node.content.dedup();
            for id in node.content {
                level.least = level.least.min(visit(index.find(BlobKind::Data, id)?)?);
            }
        }
        Ok(level)
    }

    /// Returns `None` for a snapshot that has been forgotten. Only a listing proves that, because a server may fail to find an
    /// object that it still has.
    pub fn load(&mut self, snapshot: Id) -> Result<Option<Snapshot>> {
        if self.listed.as_ref().is_some_and(|listed| !listed.contains_key(&snapshot)) {
            return Ok(None);
        }
        let store = self.blobs.store;
        match store.load(Kind::Snapshot, snapshot) {
            Err(error) if error.is_missing_object() => {
                let listed = self.listed.insert(store.objects.list(Kind::Snapshot)?);
                if listed.contains_key(&snapshot) { Err(error) } else { Ok(None) }
            }
            result => result.map(Some),
        }
    }
}
