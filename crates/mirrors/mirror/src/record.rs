//! What a cluster stores about a mirror.

use crate::Refusal;
use serde::{Deserialize, Serialize};
use wire::file_snapshots::GROUP_MAX;
use wire::volume::check_name;

const INTERVAL_MAX: u64 = 366 * 86_400;

/// A recovery point: one snapshot of each volume of a mirror, all from the same instant.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Point {
    /// A random number, which is also the upper half of the UUID of each snapshot.
    pub id: u64,
    /// Seconds since 1970, by the clock of the cluster that has taken it.
    pub time: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    Primary,
    /// A primary whose volumes may be read-only. If its command has crashed, they are made writable.
    Changing,
    /// The peer has all data, and may already be the primary of this generation.
    HandingOver(u64),
    Copy,
}

/// The copy adopts the settings of the primary.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Settings {
    /// In seconds.
    pub interval: u64,
    /// The most bytes per second on the link.
    pub rate: Option<u64>,
}

impl Settings {
    pub fn check(&self) -> Result<(), Refusal> {
        let is_valid = (1..=INTERVAL_MAX).contains(&self.interval) && self.rate != Some(0);
        is_valid.then_some(()).ok_or(Refusal::InvalidSettings)
    }
}

/// A record with an unknown field is from a later release, and is left alone.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Mirror {
    /// A random number, which is the same in both clusters.
    pub id: u64,
    pub peer: String,
    /// Sorted.
    pub volumes: Vec<String>,
    pub settings: Settings,
    #[serde(rename = "paused")]
    pub is_paused: bool,
    pub role: Role,
    /// A random number for one tenure of a primary. A copy accepts no other. A failback clears it, and the next transfer sets it.
    pub generation: Option<u64>,
    /// The restore of the metadata under which the record is valid. `None` while a command preserves doubtful content.
    pub restore: Option<u64>,
    /// The newest point that the copy has completely.
    pub complete: Option<Point>,
    /// The point with which a promotion undoes a failback, until a transfer is complete. The peer may never have had it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undo: Option<Point>,
    /// The point that the primary is sending.
    pub pending: Option<Point>,
    /// When the record was created, or last promoted or failed back, in seconds since 1970.
    pub created: u64,
}

impl Mirror {
    /// Returns a primary. Its first generation equals its id.
    pub fn new(
        id: u64,
        peer: &str,
        volumes: Vec<String>,
        settings: Settings,
        restore: u64,
        now: u64,
    ) -> Result<Mirror, Refusal> {
        settings.check()?;
        let has_valid_names = volumes.iter().all(|name| check_name(name).is_ok());
        if !(1..=GROUP_MAX).contains(&volumes.len()) || !volumes.is_sorted_by(|a, b| a < b) || !has_valid_names {
            return Err(Refusal::InvalidVolumes);
        }
        Ok(Mirror {
            id,
            peer: peer.into(),
            volumes,
            settings,
            is_paused: false,
            role: Role::Primary,
            generation: Some(id),
            restore: Some(restore),
            complete: None,
            undo: None,
            pending: None,
            created: now,
        })
    }

    /// The point to which a promotion returns a copy.
    pub fn recovery_point(&self) -> Option<Point> {
        self.complete.or(self.undo)
    }

    /// Whether guests write in this cluster.
    pub fn is_primary(&self) -> bool {
        matches!(self.role, Role::Primary | Role::Changing)
    }

    /// Whether the role may be out of date, so that nothing is sent or received until an operator decides.
    pub fn is_held(&self, restore: u64) -> bool {
        self.restore != Some(restore)
    }
}
