//! What a cluster stores about a mirror.

use crate::{Refusal, member};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use wire::file_snapshots::GROUP_MAX;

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
    /// The [members](member) of the primary's next point, or of the copy's recovery point. Sorted.
    pub volumes: Vec<String>,
    /// The members that are being sent for the first time.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub joining: Vec<String>,
    /// The former members that have yet to become ordinary volumes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub leaving: Vec<String>,
    /// The names that the primary has given to its volumes since they became members, by slot.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub names: BTreeMap<String, String>,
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
        Mirror::check_members(&volumes, &[])?;
        Ok(Mirror {
            id,
            peer: peer.into(),
            volumes,
            joining: Vec::new(),
            leaving: Vec::new(),
            names: BTreeMap::new(),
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

    pub(crate) fn check_members(volumes: &[String], joining: &[String]) -> Result<(), Refusal> {
        let all = volumes.iter().chain(joining);
        let slots = BTreeSet::from_iter(all.clone().map(|name| member::slot(name)));
        let is_valid = !volumes.is_empty()
            && volumes.is_sorted()
            && slots.len() == volumes.len() + joining.len()
            && slots.len() <= GROUP_MAX
            && all.clone().all(|name| member::is_valid(name));
        is_valid.then_some(()).ok_or(Refusal::InvalidVolumes)
    }

    /// Includes the joining ones.
    pub fn all_members(&self) -> impl Iterator<Item = &String> + Clone {
        self.volumes.iter().chain(&self.joining)
    }

    /// Returns the name that a member's volume had in the primary at the last transfer.
    pub fn name_of<'a>(&'a self, name: &'a str) -> &'a str {
        self.names.get(member::slot(name)).map_or(member::first_name(name), String::as_str)
    }

    /// Returns the sorted names of the volumes of some members.
    pub fn names_of(&self, members: &[String]) -> Vec<String> {
        let mut names = Vec::from_iter(members.iter().map(|name| self.name_of(name).to_owned()));
        names.sort();
        names
    }

    /// Records the names of some members, and forgets those of the former ones.
    pub(crate) fn set_names(&mut self, new: &BTreeMap<String, String>) {
        self.names.extend(new.iter().map(|(own, name)| (member::slot(own).into(), name.clone())));
        let slots =
            BTreeSet::from_iter(self.all_members().chain(&self.leaving).map(|own| member::slot(own).to_owned()));
        self.names.retain(|slot, name| slots.contains(slot) && name != member::first_name(slot));
    }

    /// Whether the record says that the volumes have changed, which release 0.4 cannot read.
    pub fn has_changed_members(&self) -> bool {
        !(self.joining.is_empty() && self.leaving.is_empty() && self.names.is_empty())
            || !self.volumes.iter().all(|name| member::is_original(name))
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
