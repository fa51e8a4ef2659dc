//! Finds the blobs that snapshots need.

use crate::format::pack::BlobKind;
use crate::format::snapshot::Snapshot;
use crate::format::tree::Tree;
use crate::storage::blobs::Blobs;
use crate::storage::objects::Kind;
use crate::{Id, Result};
use std::collections::HashSet;
use std::ops::Range;

pub struct Walker<'a> {
    blobs: Blobs<'a>,
    /// The trees of the snapshots that were walked without an error. They are not visited again.
    finished: HashSet<Id>,
}

impl<'a> Walker<'a> {
    pub fn new(blobs: Blobs<'a>) -> Self {
        Self { blobs, finished: HashSet::new() }
    }

    /// Passes the index positions of each blob's copies to `visit`.
    pub fn walk(&mut self, snapshot: Id, visit: &mut dyn FnMut(Range<usize>) -> Result<()>) -> Result<()> {
        let mut pending = vec![self.blobs.store.load::<Snapshot>(Kind::Snapshot, snapshot)?.tree];
        let mut visited = HashSet::new();
        while let Some(tree) = pending.pop() {
            if self.finished.contains(&tree) || !visited.insert(tree) {
                continue;
            }
            visit(self.blobs.index.find(BlobKind::Tree, tree)?)?;
            for mut node in self.blobs.read_json::<Tree>(BlobKind::Tree, tree)?.nodes {
                pending.extend(node.subtree);
                node.content.dedup();
                node.content.iter().try_for_each(|&id| visit(self.blobs.index.find(BlobKind::Data, id)?))?;
            }
        }
        self.finished.extend(visited);
        Ok(())
    }
}
