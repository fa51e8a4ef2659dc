//! Looks up mounts without accessing them, because their disks may hang.

use anyhow::{Context, Result};
use fuse::mountinfo::unescape;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Mount {
    /// `MAJOR:MINOR`. For btrfs and ZFS it is not that of a block device.
    pub number: String,
    pub point: PathBuf,
    pub kind: String,
    pub source: PathBuf,
}

pub struct MountTable(pub Vec<Mount>);

impl MountTable {
    pub fn read() -> Result<MountTable> {
        Ok(MountTable::parse(&std::fs::read("/proc/self/mountinfo").context("failed to read the mount table")?))
    }

    fn parse(text: &[u8]) -> MountTable {
        let mount = |line: &[u8]| {
            let path = |field| PathBuf::from(OsString::from_vec(unescape(field)));
            let mut fields = line.split(|byte| *byte == b' ');
            let (number, point) = (String::from_utf8_lossy(fields.nth(2)?).into(), path(fields.nth(1)?));
            let mut rest = fields.skip_while(|field| *field != b"-");
            let kind = String::from_utf8_lossy(rest.nth(1)?).into();
            Some(Mount { number, point, kind, source: path(rest.next()?) })
        };
        MountTable(text.split(|byte| *byte == b'\n').filter_map(mount).collect())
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
        let table = MountTable::parse(
            b"2 1 8:16 / /my\\040disk rw - ext4 /dev/sdb rw\n1 0 8:1 / / rw shared:1 - xfs /dev/sda1 rw\n\
              3 2 0:41 /a /my\\040disk rw - btrfs /dev/sdc rw\n",
        );
        let source = |path| table.holding(Path::new(path)).unwrap().source.to_str().unwrap();
        assert_eq!(["/my disk/cs", "/my disk2"].map(source), ["/dev/sdc", "/dev/sda1"]);
        assert!(table.at(Path::new("/my disk/cs")).is_none());
    }
}
