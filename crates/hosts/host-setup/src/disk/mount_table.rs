//! Looks up mounts without accessing them, because their disks may hang.

use anyhow::{Context, Result};
use std::path::Path;

pub use host::mountinfo::Mount;

pub struct MountTable(pub Vec<Mount>);

impl MountTable {
    pub fn read() -> Result<MountTable> {
        host::mountinfo::table().map(MountTable).context("failed to read the mount table")
    }

    /// Returns the mount that holds a path without symbolic links.
    pub fn holding(&self, path: &Path) -> Option<&Mount> {
        self.0.iter().filter(|mount| path.starts_with(&mount.point)).max_by_key(|mount| mount.point.as_os_str().len())
    }

    pub fn at(&self, point: &Path) -> Option<&Mount> {
        self.holding(point).filter(|mount| mount.point == point)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_belongs_to_the_deepest_and_newest_mount() {
        let text = b"2 1 8:16 / /my\\040disk rw - ext4 /dev/sdb rw\n1 0 8:1 / / rw shared:1 - xfs /dev/sda1 rw\n\
              3 2 0:41 /a /my\\040disk rw - btrfs /dev/sdc rw\n";
        let table = MountTable(text.split(|byte| *byte == b'\n').filter_map(Mount::parse).collect());
        let source = |path| table.holding(Path::new(path)).unwrap().source.to_str().unwrap();
        assert_eq!(["/my disk/cs", "/my disk2"].map(source), ["/dev/sdc", "/dev/sda1"]);
        assert!(table.at(Path::new("/my disk/cs")).is_none());
    }
}
