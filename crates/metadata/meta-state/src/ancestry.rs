//! Where a directory lies in the tree. No query takes longer for a deeply nested directory.

use crate::kv::Kv;
use crate::namespace;
use crate::router::State;
use types::InodeId;

impl<K: Kv> State<K> {
    /// Returns the directory to which a name refers.
    pub fn subdirectory(&self, parent: InodeId, name: &[u8]) -> Option<InodeId> {
        namespace::subdirectory(&self.kv, parent, name)
    }

    /// Returns the directory of the inode's newest link.
    pub fn parent_of(&self, ino: InodeId) -> Option<InodeId> {
        namespace::get(&self.kv, ino).map(|inode| inode.parent)
    }

    /// Whether `directory` is `top` or one of its descendants. A removed directory keeps its place while a file counts in it.
    pub fn is_within(&self, top: InodeId, directory: InodeId) -> bool {
        self.namespace.usage.contains(top, directory)
    }

    /// Returns a directory's position in a depth-first walk. The order of siblings differs between servers, so the result of a
    /// command must not depend on it. Two siblings keep their order until one of them moves.
    pub fn tree_position(&self, directory: InodeId) -> Option<u32> {
        self.namespace.usage.position(directory)
    }
}
