//! Finds a path of an inode. There is no index for this, so each step scans the directory of the inode's newest link.

use super::ROOT;
use super::record::{Dirent, dirent_prefix, live};
use crate::kv::Kv;
use crate::table;
use types::InodeId;

/// Returns a path of the inode. Each directory entry that is examined uses up one unit of `budget`. Returns `None` if
/// that runs out, or if the newest link has been removed.
pub fn path_of<K: Kv>(kv: &K, mut ino: InodeId, budget: &mut usize) -> Option<Vec<u8>> {
    let mut names = Vec::new();
    while ino != ROOT {
        let parent = live(kv, ino)?.parent;
        let prefix = dirent_prefix(parent);
        let mut entries = table::scan::<Dirent, K>(kv, &prefix).take(*budget).inspect(|_| *budget -= 1);
        let (key, _) = entries.find(|(_, entry)| entry.ino == ino)?;
        names.push(key[prefix.len()..].to_vec());
        ino = parent;
    }
    Some(names.iter().rev().flat_map(|name| [b"/", &name[..]].concat()).collect())
}
