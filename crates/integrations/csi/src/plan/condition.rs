//! Decides what to report about the health of a volume and of the plug-in's key.

use bpfman_csi::v1::VolumeCondition;
use types::plural;

const DAY: u64 = 86_400;
const KEY_WARNING_DAYS: u64 = 90;

pub fn describe(problem: Option<String>) -> VolumeCondition {
    VolumeCondition { abnormal: problem.is_some(), message: problem.unwrap_or("no problem is known".into()) }
}

/// Takes the total and the free bytes of the servers that could hold a volume's data.
pub fn space_problem(total: u64, free: u64) -> Option<&'static str> {
    match (total, free) {
        (0, _) => Some(
            "too few chunk servers are running for the volume's replicas and tier, so writes wait; check its StorageClass and \
             `pstorage status`",
        ),
        (_, 0) => Some(
            "the cluster is full, so writes of new data wait; delete data or add a disk, and see `pstorage status`",
        ),
        _ => None,
    }
}

/// Returns the reason and the message of the event for a claim whose servers have these total and free bytes.
pub fn space_warning(total: u64, free: u64) -> Option<(&'static str, String)> {
    let space = capacity::Capacity::from_totals(total, free);
    let percent = space.percent_used();
    let remedy = "Delete claims, snapshots or files, or add a disk.";
    match (total, free) {
        (0, _) => None,
        (_, 0) => Some((
            "StorageFull",
            format!(
                "The storage cluster is full, so writes of new data wait. {remedy} A pod that is deleted now loses what it has not synced."
            ),
        )),
        _ => space.is_nearly_full().then(|| {
            (
                "StorageNearlyFull",
                format!("The storage cluster is {percent}% full. Writes will wait once it is full. {remedy}"),
            )
        }),
    }
}

/// A key is renewed six months before it expires, so this reports a renewal that fails. The times are seconds since the Unix epoch. The text changes once a day.
pub fn key_problem(name: &str, expiry: u64, now: u64) -> Option<String> {
    let state = match expiry.saturating_sub(now).div_ceil(DAY) {
        0 => "has expired, so no claim can be created or mounted".into(),
        1 => "expires within a day".into(),
        days @ ..=KEY_WARNING_DAYS => format!("expires in {}", plural::count(days, "day")),
        _ => return None,
    };
    Some(format!("`{name}` {state}; if it cannot be renewed, create a new key, and put it in the chart's Secret"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claims_are_warned_before_the_cluster_is_full() {
        let reasons =
            [(100, 21), (100, 20), (100, 0), (0, 0)].map(|(total, free)| space_warning(total, free).map(|w| w.0));
        assert_eq!(reasons, [None, Some("StorageNearlyFull"), Some("StorageFull"), None]);
    }

    #[test]
    fn a_key_is_reported_before_it_expires() {
        let problem = |now| key_problem("k8s", 365 * DAY, now);
        assert_eq!(problem(275 * DAY - 1), None);
        assert!(problem(275 * DAY).unwrap().starts_with("`k8s` expires in 90 days"));
        assert_eq!(problem(275 * DAY), problem(276 * DAY - 1));
        assert!(problem(365 * DAY - 1).unwrap().contains("within a day"));
        assert!(problem(365 * DAY).unwrap().contains("has expired") && problem(u64::MAX) == problem(365 * DAY));
    }
}
