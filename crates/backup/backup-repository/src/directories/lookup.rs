//! Finds the nodes of a backup.

use crate::format::node::{self, Node};
use crate::format::pack::BlobKind;
use crate::storage::blobs::Blobs;
use crate::storage::trees::TreeReader;
use crate::{Id, Result};

/// The nodes are sorted by name.
pub fn list(trees: &mut TreeReader, blobs: Blobs, tree: Id) -> Result<Vec<Node>> {
    node::decode_tree(&trees.read(blobs, tree)?).map_err(|_| blobs.report_malformed(BlobKind::Tree, tree))
}

/// It follows no symbolic link.
pub fn find(trees: &mut TreeReader, blobs: Blobs, root: Id, path: &str) -> Result<Option<Node>> {
    let mut found = Some(Node { subtree: Some(root), ..Node::default() });
    for name in path.split('/').skip(1) {
        let Some(tree) = found.and_then(|node| node.subtree) else { return Ok(None) };
        found = list(trees, blobs, tree)?.into_iter().find(|node| node.entry.name == name.as_bytes());
    }
    Ok(found)
}
