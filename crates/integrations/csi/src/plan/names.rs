//! The ids that the driver hands out, and the names in the cluster that they stand for.
//!
//! | Object | Id | In the cluster |
//! |---|---|---|
//! | Volume | `PREFIX-NAME` | the same, or with `.deleted` appended while only its snapshots are needed |
//! | Directory | `/PREFIX-NAME` | `/kubernetes/PREFIX-NAME`, likewise |
//! | Snapshot | `VOLUME@NAME`, with the id of a volume or directory | the same |
//! | Group snapshot | `group.NAME` | a snapshot of this name on each member |
//! | Backup, as a snapshot | `backup:TARGET/VOLUME/ID` | nothing; an administrator writes this id |
//! | Node | `PREFIX/NODE` | the owner of the volumes that are published to it |

use crate::error::Result;
use manage::volumes::parse_owner;
use sha2::{Digest, Sha256};
use std::str::FromStr;
use volume_admin::volumes::DELETED_CLAIM_SUFFIX as DELETED;

/// The directory below the root that holds the directories of all prefixes.
pub const DIRECTORIES: &str = "kubernetes";
/// With these limits, the longest id has the 128 bytes that the specification allows.
const PREFIX_MAX: usize = 16;
const NAME_MAX: usize = 52;
const GROUP: &str = "group.";
const CLONE: &str = "clone.";
const BACKUP: &str = "backup:";

/// Separates the volumes of one Kubernetes cluster from all others. It has no `-`, so the pattern `PREFIX-*` of a scoped key
/// matches no other prefix.
#[derive(Clone, Debug)]
pub struct Prefix(String);

impl FromStr for Prefix {
    type Err = String;

    fn from_str(text: &str) -> std::result::Result<Prefix, String> {
        match (1..=PREFIX_MAX).contains(&text.len()) && text.chars().all(|c| c.is_ascii_alphanumeric()) {
            true => Ok(Prefix(text.into())),
            false => Err(format!("expected 1 to {PREFIX_MAX} letters and digits")),
        }
    }
}

/// What a volume id stands for. Each has the name `PREFIX-NAME`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Storage<'a> {
    Volume(&'a str),
    Directory(&'a str),
}

impl<'a> Storage<'a> {
    pub fn name(self) -> &'a str {
        let (Storage::Volume(name) | Storage::Directory(name)) = self;
        name
    }

    pub fn id(self) -> String {
        match self {
            Storage::Volume(name) => name.into(),
            Storage::Directory(name) => format!("/{name}"),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SnapshotId<'a> {
    pub volume: &'a str,
    pub name: &'a str,
}

/// One volume of a backup. The volume may have any name, because it can come from a cluster with another prefix.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BackupHandle {
    pub target: String,
    pub volume: String,
    pub backup: String,
}

impl BackupHandle {
    /// The path that the volume had if it was a directory.
    pub fn directory(&self) -> String {
        format!("/{DIRECTORIES}/{}", self.volume)
    }

    /// Returns `None` for the id of an ordinary snapshot. A handle must name its backup, because a snapshot never changes.
    pub fn parse(id: &str) -> Result<Option<BackupHandle>> {
        let is_backup_id = |text: &str| (8..=64).contains(&text.len()) && text.chars().all(|c| c.is_ascii_hexdigit());
        match id.strip_prefix(BACKUP).map(|rest| Vec::from_iter(rest.split('/'))).as_deref() {
            None => Ok(None),
            Some(&[target, volume, backup]) if is_safe(target) && is_safe(volume) && is_backup_id(backup) => {
                Ok(Some(BackupHandle { target: target.into(), volume: volume.into(), backup: backup.into() }))
            }
            Some(_) => Err(error!(
                InvalidArgument,
                "invalid snapshot handle `{id}`: expected {BACKUP}TARGET/VOLUME/ID, with an id from `pstorage backup list`"
            )),
        }
    }
}

impl Prefix {
    /// The start of the names of all volumes and directories.
    pub fn start(&self) -> String {
        format!("{}-", self.0)
    }

    pub fn volume_name(&self, requested: &str) -> String {
        self.start() + &encode(requested)
    }

    /// Returns `None` for an id that this driver cannot have handed out, which keeps it away from all other volumes.
    pub fn storage<'a>(&self, id: &'a str) -> Option<Storage<'a>> {
        let storage = id.strip_prefix('/').map_or(Storage::Volume(id), Storage::Directory);
        let name = storage.name();
        (name.starts_with(&self.start()) && is_safe(name) && !name.ends_with(DELETED)).then_some(storage)
    }

    pub fn existing_storage<'a>(&self, id: &'a str) -> Result<Storage<'a>> {
        let start = self.start();
        self.storage(id).ok_or_else(|| {
            error!(NotFound, "volume `{id}` does not exist; the names of this driver's volumes start with `{start}`")
        })
    }

    pub fn snapshot<'a>(&self, id: &'a str) -> Option<SnapshotId<'a>> {
        let (volume, name) = id.split_once('@')?;
        let is_own = self.storage(volume).is_some();
        (is_own && is_safe(name) && !is_clone_base(name)).then_some(SnapshotId { volume, name })
    }

    pub fn node_id(&self, node: &str) -> anyhow::Result<String> {
        parse_owner(&format!("{}/{node}", self.0))
    }

    /// Returns `None` for an id that no node plug-in with this prefix reports.
    pub fn node_name<'a>(&self, id: &'a str) -> Option<&'a str> {
        id.strip_prefix(&self.0)?.strip_prefix('/').filter(|name| !name.is_empty() && parse_owner(id).is_ok())
    }
}

fn is_safe(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
}

/// Keeps the names that Kubernetes chooses, and replaces others by a hash. Only a hash has a `.`, so the results cannot collide
/// with each other or with the driver's own affixes.
pub fn encode(requested: &str) -> String {
    match requested.len() <= NAME_MAX && is_safe(requested) && !requested.contains('.') {
        true => requested.into(),
        false => format!("sha256.{}", data_encoding::HEXLOWER.encode(&Sha256::digest(requested)[..20])),
    }
}

/// The name under which a deleted volume keeps its snapshots.
pub fn deleted(volume: &str) -> String {
    format!("{volume}{DELETED}")
}

/// The id that a volume has, or had before it was deleted.
pub fn original(volume: &str) -> &str {
    volume.strip_suffix(DELETED).unwrap_or(volume)
}

pub fn group(requested: &str) -> String {
    format!("{GROUP}{}", encode(requested))
}

pub fn is_group(snapshot: &str) -> bool {
    snapshot.starts_with(GROUP)
}

/// The snapshot that exists only while the volume `clone` is being made from another.
pub fn clone_base(clone: &str) -> String {
    format!("{CLONE}{}", encode(clone))
}

pub fn is_clone_base(snapshot: &str) -> bool {
    snapshot.starts_with(CLONE)
}

/// Whether an id is that of a directory, as opposed to a volume.
pub fn is_directory(id: &str) -> bool {
    id.starts_with('/')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_name_gives_a_valid_id() {
        let prefix: Prefix = "p".repeat(PREFIX_MAX).parse().unwrap();
        for name in ["pvc-1", "a.deleted", "../x", "a@b", "ü", &"x".repeat(NAME_MAX), &"x".repeat(128)] {
            let volume = prefix.volume_name(name);
            assert_eq!(prefix.storage(&volume), Some(Storage::Volume(&volume)));
            let id = format!("{volume}@{}", group(name));
            assert!(id.len() <= 128 && prefix.snapshot(&id).is_some() && clone_base(&volume).len() <= 64, "{id}");
        }
        assert_eq!(encode("pvc-1"), "pvc-1");
        assert_ne!(encode(&encode("a b")), encode("a b"));
    }

    #[test]
    fn foreign_ids_are_not_recognised() {
        let prefix: Prefix = "k8s".parse().unwrap();
        for id in ["", "vm1", "k8s", "k8sb-a", "k8s-a.deleted", "k8s-a@s", "/k8s-a/../b", "//k8s-a", "/"] {
            assert_eq!(prefix.storage(id), None, "{id}");
        }
        for id in ["k8s-a", "vm1@s", "/vm1@s", "k8s-a@", "k8s-a@clone.k8s-b"] {
            assert_eq!(prefix.snapshot(id), None, "{id}");
        }
        assert_eq!(prefix.snapshot("/k8s-a@s"), Some(SnapshotId { volume: "/k8s-a", name: "s" }));
        assert_eq!(prefix.storage("/k8s-a"), Some(Storage::Directory("k8s-a")));
        assert_eq!(["k8s/n", "k8sb/n", "k8s/", "n"].map(|id| prefix.node_name(id)), [Some("n"), None, None, None]);
        assert!("k8s-b".parse::<Prefix>().is_err());
    }
}
