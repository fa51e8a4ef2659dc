//! Finds the properties of a target that will make it fail when it is needed.

use super::record::Record;
use crate::location::Location;
use host::mountinfo::Mount;
use jiff::{SignedDuration, Timestamp};
use std::path::Path;

/// Every use of a target warns so long before its credentials expire.
const EXPIRY_NOTICE: SignedDuration = SignedDuration::from_hours(7 * 24);
const RENEWAL: &str =
    "use an access key that does not expire, or repeat `pstorage backup target add` with new credentials in time";

/// Describes credentials that will expire, for the user who adds them.
pub fn describe_temporary(name: &str, record: &Record) -> Option<String> {
    let time = record.temporary_credentials()?.expiry().map(|time| format!(" at {time:.0}")).unwrap_or_default();
    Some(format!(
        "the credentials of target `{name}` have a session token, so they expire{time}, and its backups then fail; {RENEWAL}"
    ))
}

/// Like [`describe_temporary`], if the credentials are known to expire soon.
pub fn describe_near_expiry(name: &str, record: &Record, now: Timestamp) -> Option<String> {
    let left = record.temporary_credentials()?.expiry()?.duration_since(now);
    describe_temporary(name, record).filter(|_| left.is_positive() && left <= EXPIRY_NOTICE)
}

/// Describes a directory that lies in a mount of the cluster which it is meant to protect.
pub fn describe_own_mount(cluster: &str, record: &Record) -> Option<String> {
    let Ok(Location::Directory(path)) = Location::parse(&record.location) else { return None };
    is_in_cluster(&path.canonicalize().ok()?, cluster, &host::mountinfo::table().ok()?).then(|| {
        format!(
            "{} is stored in cluster `{cluster}` itself, so its backups are lost with that cluster; choose other storage",
            record.location
        )
    })
}

fn is_in_cluster(path: &Path, cluster: &str, mounts: &[Mount]) -> bool {
    let above = mounts.iter().filter(|mount| path.starts_with(&mount.point));
    above.max_by_key(|mount| mount.point.components().count()).is_some_and(|mount| {
        let name = mount.source.to_str().and_then(|source| source.strip_prefix("pstorage://")?.split('/').next());
        mount.kind == "fuse.pstorage" && name == Some(cluster)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::targets::tests::new_target;
    use crate::targets::{NewTarget, Placement};

    fn with_token(token: &str) -> Record {
        let variables = |name: &str| match name {
            "AWS_SESSION_TOKEN" => Some(token.to_owned()),
            _ => name.contains("ACCESS_KEY").then(|| "key".into()),
        };
        Record::new(&NewTarget { variables: &variables, ..new_target("s3:http://127.0.0.1:9/b", Placement::Both) })
            .unwrap()
    }

    #[test]
    fn a_session_token_causes_a_warning_when_it_is_added_and_in_its_last_week() {
        assert_eq!(describe_temporary("t", &with_token("")), None);
        assert!(describe_temporary("t", &with_token("opaque")).unwrap().contains("so they expire, and"));
        // The claims are {"exp":1800000000}.
        let record = with_token("header.eyJleHAiOjE4MDAwMDAwMDB9.signature");
        assert!(describe_temporary("t", &record).unwrap().contains("expire at 2027-01-15T08:00:00Z"));
        for (hours_left, expected) in [(169, false), (168, true), (1, true), (-1, false)] {
            let now = Timestamp::from_second(1_800_000_000 - hours_left * 3600).unwrap();
            assert_eq!(describe_near_expiry("t", &record, now).is_some(), expected, "{hours_left}");
        }
    }

    #[test]
    fn the_innermost_mount_decides_whether_a_directory_is_in_the_cluster() {
        let mounts = [("/", "ext4 /dev/a"), ("/m", "fuse.pstorage pstorage://own/sub"), ("/m/nas", "nfs4 nas:/")]
            .map(|(point, what)| Mount::parse(format!("1 0 0:1 / {point} rw - {what} rw").as_bytes()).unwrap());
        for (path, cluster, expected) in
            [("/m/b", "own", true), ("/m/b", "other", false), ("/m/nas/b", "own", false), ("/mb", "own", false)]
        {
            assert_eq!(is_in_cluster(Path::new(path), cluster, &mounts), expected, "{path} {cluster}");
        }
    }
}
