//! Tells clusters, volumes and directories apart by their ids. Their names can be reused, so those are only for people.

use crate::catalog::{cluster_id_of, cluster_of, identity_tag, short_id, tag, volume_tag};
use backup_repository::{Backup, Id};
use std::collections::{BTreeMap, BTreeSet};
use types::InodeId;

/// Returns the names of a backup's volumes, and the paths of its directories.
pub fn names_in(backup: &Backup) -> impl Iterator<Item = &str> {
    let volumes = backup.images.iter().map(|image| image.name.as_str());
    volumes.chain(backup.directories.iter().map(|directory| directory.path.as_str()))
}

/// Returns `None` for the metadata.
pub(crate) fn inode_of(backup: &Backup, name: &str) -> Option<InodeId> {
    match backup.directories.iter().find(|directory| directory.path == name) {
        Some(directory) => Some(InodeId(directory.inode)),
        None => tag(backup, &volume_tag(name)).parse().ok().map(InodeId),
    }
}

/// Returns 16 hexadecimal digits that distinguish a volume or directory from all others that have had its name, in any cluster.
pub fn source_id(backup: &Backup, name: &str) -> String {
    // An import gives a volume another inode, but keeps its identity.
    let own = match tag(backup, &identity_tag(name)) {
        "" => inode_of(backup, name).map(|inode| inode.0.to_string()).unwrap_or_default(),
        identity => identity.into(),
    };
    format!("{:.16}", Id::of(format!("{}/{own}", cluster_id_of(backup)).as_bytes()))
}

/// Names the clusters, volumes and directories of a listing. A name that several of them share is followed by the id.
#[derive(Default)]
pub struct Labels<'a> {
    clusters: BTreeMap<&'a str, BTreeSet<&'a str>>,
    sources: BTreeMap<(&'a str, &'a str), BTreeSet<String>>,
}

impl<'a> Labels<'a> {
    pub fn of(all: &'a [Backup]) -> Labels<'a> {
        let mut labels = Labels::default();
        for backup in all {
            let cluster = cluster_id_of(backup);
            labels.clusters.entry(cluster_of(backup)).or_default().insert(cluster);
            for name in names_in(backup) {
                labels.sources.entry((cluster, name)).or_default().insert(source_id(backup, name));
            }
        }
        labels
    }

    pub fn cluster(&self, backup: &Backup) -> String {
        let name = cluster_of(backup);
        let is_shared = self.clusters.get(name).is_some_and(|ids| ids.len() > 1);
        label(name, is_shared.then(|| short_id(cluster_id_of(backup))))
    }

    pub fn source(&self, backup: &'a Backup, name: &'a str) -> String {
        let is_shared = self.sources.get(&(cluster_id_of(backup), name)).is_some_and(|ids| ids.len() > 1);
        label(name, is_shared.then(|| short_id(source_id(backup, name))))
    }
}

fn label(name: &str, id: Option<String>) -> String {
    id.map_or(name.into(), |id| format!("{name} (id {id})"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{backup, namesake};

    #[test]
    fn only_a_name_that_is_ambiguous_gets_an_id() {
        let all = [backup(1, 1, "v", 10), backup(2, 1, "v", 11), backup(3, 1, "/d", 12), backup(4, 2, "/d", 12)];
        let labels = Labels::of(&all);
        assert_eq!([labels.cluster(&all[0]), labels.source(&all[2], "/d")], ["c1", "/d"]);
        assert_ne!(labels.source(&all[0], "v"), labels.source(&all[1], "v"));
        assert_ne!(source_id(&all[2], "/d"), source_id(&all[3], "/d"));

        let all = [backup(1, 1, "v", 10), namesake(2, "v")];
        assert_eq!(Labels::of(&all).cluster(&all[1]), "c1 (id abababab)");
    }
}
