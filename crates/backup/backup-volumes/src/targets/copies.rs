//! This host's copies of a cluster's targets, which apply once that cluster is down or lost.
//!
//! Each cluster has one file, named by its id. A cluster that replaces a lost one thus cannot erase the way to its backups.

use super::cluster_records::Removed;
use super::host_files;
use super::record::Record;
use anyhow::Result;
use std::collections::BTreeMap;
use std::fs;
use types::ClusterId;

/// No target's name starts with a dot.
const PREFIX: &str = ".cluster.";

type Records = BTreeMap<String, Record>;

fn file_name(cluster: &str, id: ClusterId) -> String {
    format!("{PREFIX}{cluster}.{:032x}", id.0)
}

/// A copy is only a fallback, so one that cannot be read counts as empty.
fn read(file: &str) -> Records {
    let stored = fs::read(host_files::directory().join(file)).unwrap_or_default();
    let all: BTreeMap<String, serde_json::Value> = serde_json::from_slice(&stored).unwrap_or_default();
    let decode = |value: serde_json::Value| Record::decode(value.to_string().as_bytes(), file).ok();
    all.into_iter().filter_map(|(name, value)| Some((name, decode(value)?))).collect()
}

fn write(file: &str, records: &Records) -> Result<()> {
    if records.is_empty() { host_files::remove(file).map(drop) } else { host_files::save(file, records) }
}

/// Returns the files of the clusters with this name, or else of all clusters.
fn files(cluster: Option<&str>) -> Vec<String> {
    let prefix = cluster.map_or(PREFIX.into(), |name| format!("{PREFIX}{name}."));
    let entries = fs::read_dir(host_files::directory()).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok()).filter(|name| name.starts_with(&prefix)).collect()
}

/// Returns the latest record of each target that a cluster with this name has had.
pub fn all(cluster: Option<&str>) -> Records {
    let mut all = Vec::from_iter(files(cluster).iter().flat_map(|file| read(file)));
    all.sort_by_key(|(_, record)| record.revision);
    let mut latest = Records::new();
    latest.extend(all);
    latest
}

/// Brings the copy up to date with the cluster's records, and also the files of the targets that this host has added.
pub fn refresh(cluster: &str, id: ClusterId, shared: &Records, removed: &Removed) -> Result<()> {
    let file = file_name(cluster, id);
    let old = read(&file);
    let new = updated(&old, shared, removed);
    if new != old {
        write(&file, &new)?;
    }
    for (name, record) in &new {
        if host_files::find(name)?.is_some_and(|own| is_outdated(&own, record)) {
            host_files::save(name, record)?;
        }
    }
    Ok(())
}

fn updated(old: &Records, shared: &Records, removed: &Removed) -> Records {
    let latest = |name, record| old.get(name).filter(|own| own.supersedes(record)).unwrap_or(record).clone();
    let mut new = old.clone();
    new.retain(|name, own| removed.get(name).is_none_or(|revision| *revision < own.revision));
    new.extend(shared.iter().map(|(name, record)| (name.clone(), latest(name, record))));
    new
}

/// A file with another location may belong to another cluster of this host.
fn is_outdated(own: &Record, shared: &Record) -> bool {
    own != shared && !own.is_local && own.location == shared.location && !own.supersedes(shared)
}

/// Returns whether any copy had the target.
pub fn remove(cluster: Option<&str>, name: &str) -> Result<bool> {
    let mut has_existed = false;
    for file in files(cluster) {
        let mut records = read(&file);
        if records.remove(name).is_some() {
            write(&file, &records)?;
            has_existed = true;
        }
    }
    Ok(has_existed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::targets::Placement;
    use crate::targets::tests::new_target;

    fn record(location: &str, revision: u64) -> Record {
        let mut record = Record::new(&new_target(location, Placement::Both)).unwrap();
        record.revision = revision;
        record
    }

    #[test]
    fn a_copy_follows_the_cluster_but_never_returns_to_earlier_credentials() {
        let own = record("/nas", 5);
        for (shared, is_taken, replaces_file) in [
            (record("/nas", 6), true, true),
            (record("/nas", 4), false, false),
            (record("/nas", 0), true, true),
            (record("/other", 4), true, false),
        ] {
            let old = Records::from([("t".into(), own.clone()), ("removed".into(), own.clone())]);
            let expected = if is_taken { &shared } else { &own };
            let new = updated(&old, &[("t".into(), shared.clone())].into(), &[("removed".into(), 5)].into());
            assert!(new == [("t".into(), expected.clone())].into(), "{}", shared.revision);
            assert_eq!(is_outdated(&own, &shared), replaces_file);
        }
        let local = Record::new(&new_target("/nas", Placement::Host)).unwrap();
        assert!(!is_outdated(&local, &own));
    }

    #[test]
    fn a_copy_outlasts_a_restore_of_earlier_metadata() {
        let old = Records::from([("t".into(), record("/nas", 5))]);
        for removed in [Removed::new(), [("t".into(), 4)].into()] {
            assert!(updated(&old, &Records::new(), &removed) == old);
        }
    }
}
