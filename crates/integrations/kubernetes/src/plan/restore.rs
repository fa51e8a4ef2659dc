//! Decides whose claims a new cluster restores, and which of them.
//!
//! The value `backups.restore` can stay in the values for good. It therefore acts only in a cluster that has never had claims.

use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};

/// An id is given with at least this many digits, as for `--from-cluster`.
const ID_DIGITS_MIN: usize = 8;

/// The value `backups.restore`.
#[derive(Deserialize, Default, Clone, Debug)]
#[serde(default)]
pub struct Restore {
    #[serde(rename = "enabled")]
    pub is_enabled: bool,
    pub target: String,
    /// A name, or the start of an id. The default is this cluster's name.
    pub cluster: String,
    pub exclude: Vec<String>,
}

/// One backup of a claim's volume or directory.
pub struct Saved<'a> {
    pub cluster_id: &'a str,
    pub cluster: &'a str,
    /// The name of the volume, or the path of the directory.
    pub name: &'a str,
    /// In seconds since 1970.
    pub time: i64,
}

#[derive(PartialEq, Eq, Debug)]
pub enum Source<'a> {
    /// The id of the cluster.
    Cluster(&'a str),
    /// No earlier cluster has had this name.
    None,
    /// This cluster has backed up claims, so it is not new.
    Own,
}

/// The newest backup of the source's metadata.
pub struct Metadata {
    pub time: i64,
    /// The volumes and directories of claims, by name or path.
    pub names: BTreeSet<String>,
}

#[derive(PartialEq, Eq, Debug)]
pub struct Selection<'a> {
    pub restored: Vec<&'a str>,
    /// They existed, but were never backed up.
    pub lost: Vec<&'a str>,
}

impl Restore {
    /// Chooses the cluster that has made the latest backup, among those that the values allow.
    pub fn source<'a>(&self, all: &[Saved<'a>], own_name: &str, own_id: &str) -> Result<Source<'a>, String> {
        if all.iter().any(|saved| saved.cluster_id == own_id) {
            return Ok(Source::Own);
        }
        let wanted = if self.cluster.is_empty() { own_name } else { &self.cluster };
        let has_id = |id: &str| self.cluster.len() >= ID_DIGITS_MIN && id.starts_with(&self.cluster.to_lowercase());
        let candidates = all.iter().filter(|saved| saved.cluster == wanted || has_id(saved.cluster_id));
        match candidates.max_by_key(|saved| saved.time) {
            Some(newest) => Ok(Source::Cluster(newest.cluster_id)),
            None if self.cluster.is_empty() => Ok(Source::None),
            None => Err(format!(
                "the target has no backups of claims from cluster `{wanted}`; see `pstorage backup list`, and correct \
                 `backups.restore.cluster`, `prefix` or the target's location"
            )),
        }
    }

    /// The last backup of a deleted claim never expires, so the metadata says which claims still existed.
    pub fn select<'a>(&self, all: &[Saved<'a>], source: &str, metadata: &'a Metadata) -> Result<Selection<'a>, String> {
        let is_wanted = |name: &&str| !self.exclude.iter().any(|pattern| wire::access::matches(pattern, name));
        let has_existed = |saved: &&Saved| metadata.names.contains(saved.name) || saved.time > metadata.time;
        let own = all.iter().filter(|saved| saved.cluster_id == source);
        let restored = BTreeSet::from_iter(own.filter(has_existed).map(|saved| saved.name).filter(is_wanted));
        let existed = metadata.names.iter().map(String::as_str).filter(is_wanted);
        let lost = Vec::from_iter(existed.filter(|name| !restored.contains(name)));
        // The source was itself a restored cluster, and was lost before it had backed everything up.
        let clusters = BTreeMap::from_iter(all.iter().map(|saved| (saved.name, saved.cluster_id)));
        if let Some((name, other)) = lost.iter().find_map(|name| Some((name, clusters.get(name)?))) {
            return Err(format!(
                "cluster {source} has not backed up `{name}`, but cluster {other} has; set `backups.restore.cluster` to that \
                 id, or add the name to `backups.restore.exclude`"
            ));
        }
        Ok(Selection { restored: Vec::from_iter(restored), lost })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: &str = "11111111aaaa";
    const SECOND: &str = "22222222bbbb";

    fn saved(cluster_id: &'static str, name: &'static str, time: i64) -> Saved<'static> {
        Saved { cluster_id, cluster: "prod", name, time }
    }

    fn metadata(time: i64, names: &[&str]) -> Metadata {
        Metadata { time, names: names.iter().map(|name| name.to_string()).collect() }
    }

    #[test]
    fn a_new_cluster_continues_the_latest_one_of_its_name() {
        let all = [saved(FIRST, "a", 1), saved(SECOND, "a", 2)];
        let from = |cluster: &str| Restore { cluster: cluster.into(), ..Restore::default() };
        assert_eq!(from("").source(&all, "prod", "new"), Ok(Source::Cluster(SECOND)));
        assert_eq!(from("").source(&all, "test", "new"), Ok(Source::None));
        assert_eq!(from("prod").source(&all, "test", "new"), Ok(Source::Cluster(SECOND)));
        assert_eq!(from("11111111A").source(&all, "prod", "new"), Ok(Source::Cluster(FIRST)));
        assert_eq!(from("11111111").source(&all, "prod", SECOND), Ok(Source::Own));
        for unknown in ["1111", "stage"] {
            assert!(from(unknown).source(&all, "prod", "new").unwrap_err().contains("`backups.restore.cluster`"));
        }
    }

    #[test]
    fn deleted_claims_stay_deleted() {
        let all =
            [saved(FIRST, "deleted", 1), saved(FIRST, "old", 1), saved(FIRST, "new", 6), saved(FIRST, "cache", 6)];
        let restore = Restore { exclude: vec!["ca*".into()], ..Restore::default() };
        assert_eq!(
            restore.select(&all, FIRST, &metadata(5, &["old", "cache", "unsaved"])),
            Ok(Selection { restored: vec!["new", "old"], lost: vec!["unsaved"] })
        );
    }

    #[test]
    fn an_unfinished_first_backup_does_not_hide_the_earlier_cluster() {
        let all = [saved(FIRST, "a", 1), saved(FIRST, "b", 1), saved(SECOND, "a", 6)];
        let error = Restore::default().select(&all, SECOND, &metadata(5, &["a", "b"])).unwrap_err();
        assert!(error.contains(&format!("`b`, but cluster {FIRST} has")), "{error}");
    }
}
