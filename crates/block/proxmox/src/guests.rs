//! Reads from `/etc/pve` where Proxmox VE has placed a disk's guest.
//!
//! A guest can run only on the node whose directory holds its configuration. The HA manager moves that file only after it has
//! fenced the old node, and a migration only after the source has stopped running the guest.

use crate::disk::Disk;
use crate::plan::Placement;
use anyhow::{Context, Result, ensure};
use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

const KINDS: [&str; 2] = ["qemu-server", "lxc"];

#[derive(Clone)]
pub struct Guests(pub PathBuf);

impl Guests {
    pub fn placement(&self, disk: &Disk) -> Result<Placement> {
        // Without quorum the files may be out of date, and the cluster file system shows this link as read-only.
        let is_quorate = self.0.join("local").symlink_metadata().is_ok_and(|link| link.mode() & 0o200 != 0);
        ensure!(is_quorate, "this node of Proxmox VE has no quorum; see `pvecm status`");
        let ([mut nodes, mut users, mut namesakes], id) = (<[BTreeSet<String>; 3]>::default(), disk.id());
        for node in children(&self.0.join("nodes"))? {
            let name = node.file_name().unwrap_or_default().to_string_lossy().into_owned();
            if has_guest(&node, disk.name.guest) {
                namesakes.insert(name.clone());
            }
            for kind in KINDS {
                for file in children(&node.join(kind))? {
                    if file.extension().is_some_and(|end| end == "conf") && refers_to(&read(&file)?, &id) {
                        users.insert(name.clone());
                    }
                }
            }
            nodes.insert(name);
        }
        Ok(Placement { homes: if users.is_empty() { namesakes } else { users }, nodes })
    }

    /// Whether the disk is named after a guest of this node. It reads no file.
    pub fn has_namesake(&self, disk: &Disk) -> bool {
        has_guest(&self.0.join("nodes").join(&disk.storage.node), disk.name.guest)
    }
}

fn has_guest(node: &Path, guest: u32) -> bool {
    KINDS.iter().any(|kind| node.join(format!("{kind}/{guest}.conf")).exists())
}

fn children(dir: &Path) -> Result<Vec<PathBuf>> {
    let found = fs::read_dir(dir).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    or_empty(found).with_context(|| format!("cannot list `{}`", dir.display()))
}

fn read(file: &Path) -> Result<String> {
    let bytes = or_empty(fs::read(file)).with_context(|| format!("cannot read `{}`", file.display()))?;
    Ok(String::from_utf8_lossy(&bytes).into())
}

/// Guests come and go during the search.
fn or_empty<T>(result: io::Result<Vec<T>>) -> io::Result<Vec<T>> {
    result.or_else(|e| if e.kind() == io::ErrorKind::NotFound { Ok(Vec::new()) } else { Err(e) })
}

/// A line has the form `KEY: VALUE,OPTION=VALUE`. Comments hold the guest's description.
fn refers_to(config: &str, id: &str) -> bool {
    let values = config.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once(':'));
    values.flat_map(|(_, value)| value.split([',', '='])).any(|word| word.trim() == id)
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_whole_names_outside_comments_are_references() {
        let refers = |config| super::refers_to(config, "s:vm-1-disk-1");
        assert!(refers("cores: 1\nscsi0: s:vm-1-disk-1,size=1G\n") && refers("mp0: mp=/a,volume=s:vm-1-disk-1"));
        assert!(!refers("#was: s:vm-1-disk-1\nscsi0: s:vm-1-disk-10\nscsi1: ss:vm-1-disk-1\n"));
    }
}
