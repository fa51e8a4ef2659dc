//! Deleted volumes that can still be restored. See `docs/internals/formats/volumes.md`.

use crate::hello::Features;
use serde::{Deserialize, Serialize};
use types::{InodeId, Layout};

/// The directory below the root that holds the files of deleted volumes until they are purged.
pub const DELETED_DIRECTORY: &str = ".deleted-volumes";
/// The feature level from which deleted volumes can be kept.
pub const UNDELETE_LEVEL: u16 = 16;
/// The listing of deleted volumes, and [`crate::names::MetaError::Protected`].
pub const UNDELETE: Features = Features((UNDELETE_LEVEL as u64) << 32);

/// The time has a fixed width, so that the entries are sorted by it.
const TIME_DIGITS: usize = 19;

/// Returns the bytes for which a chunk server has deleted volumes purged early. They leave a tenth of it free, so that writers
/// need not wait for a purge. Repairs must not wait either, however large the reserve for guests is.
pub fn shortage(capacity: u64, free: u64, free_for_background: u64) -> u64 {
    let wanted = capacity / 10;
    wanted.saturating_sub(free).max((wanted / 2).saturating_sub(free_for_background))
}

/// The name of a file in [`DELETED_DIRECTORY`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DeletedName {
    /// When the volume was deleted, in nanoseconds since 1970 by the leader's clock.
    pub time: i64,
    /// The name that the volume had.
    pub volume: Vec<u8>,
}

impl DeletedName {
    pub fn encode(&self) -> Vec<u8> {
        [format!("{:0TIME_DIGITS$}-", self.time.max(0)).as_bytes(), &self.volume].concat()
    }

    pub fn parse(entry: &[u8]) -> Option<DeletedName> {
        let (time, rest) = entry.split_at_checked(TIME_DIGITS)?;
        let volume = rest.strip_prefix(b"-").filter(|name| !name.is_empty() && time.iter().all(u8::is_ascii_digit))?;
        Some(DeletedName { time: str::from_utf8(time).ok()?.parse().ok()?, volume: volume.into() })
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DeletedSummary {
    pub name: DeletedName,
    pub ino: InodeId,
    pub size: u64,
    pub layout: Layout,
    /// When the leader purges it at the latest, in nanoseconds since 1970.
    pub expires: i64,
    pub snapshots: u32,
    /// The name of the wrapping key, if the volume is encrypted.
    pub encryption_key: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::DeletedName;

    #[test]
    fn names_round_trip_and_sort_by_time() {
        let name = |time, volume: &str| DeletedName { time, volume: volume.into() };
        assert_eq!(name(12, "vm-1").encode(), b"0000000000000000012-vm-1");
        assert!(name(9, "z").encode() < name(10, "a").encode());
        assert_eq!(DeletedName::parse(&name(i64::MAX, "1-a").encode()), Some(name(i64::MAX, "1-a")));
        for other in ["vm", "12-vm", "0000000000000000012-", "+000000000000000012-vm", "9999999999999999999-vm"] {
            assert_eq!(DeletedName::parse(other.as_bytes()), None, "{other}");
        }
    }
}
