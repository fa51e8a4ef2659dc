//! Finds the blobs that snapshots need.

use crate::format::json;
use crate::format::pack::BlobKind;
use crate::format::snapshot::Snapshot;
use crate::format::tree::Tree;
use crate::storage::blobs::Blobs;
use crate::storage::objects::{Kind, Sizes};
use crate::storage::trees::TreeReader;
use crate::{Id, Result};
use std::collections::HashSet;
use std::ops::Range;

pub struct Walker<'a> {
    blobs: Blobs<'a>,
    trees: TreeReader,
    /// The trees of the snapshots that were walked without an error. They are not visited again.
    finished: HashSet<Id>,
    /// The latest listing of the snapshots, once one of them was missing.
    listed: Option<Sizes>,
}

impl<'a> Walker<'a> {
    pub fn new(blobs: Blobs<'a>) -> Self {
        Self { blobs, trees: TreeReader::new(blobs.index), finished: HashSet::new(), listed: None }
    }

    /// Passes the index positions of each blob's copies to `visit`. A snapshot that has been forgotten needs no blobs.
    pub fn walk(&mut self, snapshot: Id, visit: &mut dyn FnMut(Range<usize>) -> Result<()>) -> Result<()> {
        let mut pending = Vec::from_iter(self.load_root(snapshot)?);
        let mut visited = HashSet::new();
        while let Some(tree) = pending.pop() {
            if self.finished.contains(&tree) || !visited.insert(tree) {
                continue;
            }
            visit(self.blobs.index.find(BlobKind::Tree, tree)?)?;
            let decoded = json::decode::<Tree>(&self.trees.read(self.blobs, tree)?);
            for mut node in decoded.map_err(|_| self.blobs.report_malformed(BlobKind::Tree, tree))?.nodes {
                pending.extend(node.subtree);
                node.content.dedup();
                node.content.iter().try_for_each(|&id| visit(self.blobs.index.find(BlobKind::Data, id)?))?;
            }
        }
        self.finished.extend(visited);
        Ok(())
    }

    /// Only a listing proves that a snapshot was forgotten. A server may fail to find an object that it still has.
    fn load_root(&mut self, snapshot: Id) -> Result<Option<Id>> {
        if self.listed.as_ref().is_some_and(|listed| !listed.contains_key(&snapshot)) {
            return Ok(None);
        }
        let store = self.blobs.store;
        match store.load::<Snapshot>(Kind::Snapshot, snapshot) {
            Err(error) if error.is_missing_object() => {
                let listed = self.listed.insert(store.objects.list(Kind::Snapshot)?);
                if listed.contains_key(&snapshot) { Err(error) } else { Ok(None) }
            }
            result => Ok(Some(result?.tree)),
        }
    }
}
