//! The steps that a cluster provides for one mirror, and the state machine that holds them.

use crate::{Mirror, Point, Refusal, Reply, Request, Transfer};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Snapshot {
    pub uuid: u128,
    pub size: u64,
    pub is_intact: bool,
}

impl Snapshot {
    /// Returns the id of the point that a UUID belongs to.
    pub fn point_of(uuid: u128) -> u64 {
        (uuid >> 64) as u64
    }

    /// Returns a UUID for a snapshot of this point.
    pub fn uuid_in(point: u64, random: u64) -> u128 {
        u128::from(point) << 64 | u128::from(random)
    }
}

/// The durable part of an interrupted stream.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Partial {
    pub snapshot: u128,
    pub base: Option<u128>,
    pub offset: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Volume {
    pub is_read_only: bool,
    pub is_exclusive: bool,
    /// A rewrite or a restore of the metadata has left its current content unusable.
    pub is_incomplete: bool,
    /// Only those of recovery points, oldest first.
    pub snapshots: Vec<Snapshot>,
    pub partial: Option<Partial>,
}

impl Volume {
    /// Returns its intact snapshot of a point.
    pub fn at(&self, point: Point) -> Option<Snapshot> {
        self.snapshots.iter().copied().find(|own| own.is_intact && Snapshot::point_of(own.uuid) == point.id)
    }

    /// Returns its snapshots from after a point, or all of them if it lacks that point.
    pub(crate) fn after(&self, point: Option<Point>) -> impl Iterator<Item = u128> {
        let newest_first = self.snapshots.iter().rev().map(|own| own.uuid);
        newest_first.take_while(move |uuid| point.is_none_or(|point| Snapshot::point_of(*uuid) != point.id))
    }

    pub(crate) fn has(&self, uuid: u128) -> bool {
        self.snapshots.iter().any(|own| own.is_intact && own.uuid == uuid)
    }

    pub(crate) fn has_common_snapshot(&self, other: &Volume) -> bool {
        self.snapshots.iter().any(|own| own.is_intact && other.has(own.uuid))
    }
}

/// The volume of a member, or else what has its name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Found {
    Nothing,
    Unrelated,
    Member(Volume),
}

/// One cluster, for the holder of one mirror's lock. Every change fails once that lock is lost.
///
/// A volume is identified by its [member](crate::member), whatever its name is.
pub trait Site {
    type Error: From<Refusal>;

    /// Identifies the latest restore of the metadata.
    fn restore(&self) -> u64;
    /// In seconds since 1970.
    fn now(&self) -> u64;
    fn random(&mut self) -> Result<u64, Self::Error>;
    /// Replaces the record atomically.
    fn save(&mut self, mirror: &Mirror) -> Result<(), Self::Error>;
    fn inspect(&mut self, volume: &str) -> Result<Found, Self::Error>;
    /// Making a volume read-only fails while it is attached.
    fn set_read_only(&mut self, volume: &str, is_read_only: bool) -> Result<(), Self::Error>;
    /// Takes the snapshots of a point atomically. Fails if a volume is incomplete.
    fn take(&mut self, volumes: &[String], point: Point) -> Result<(), Self::Error>;
    /// Takes snapshots that only an operator deletes.
    fn preserve(&mut self, volumes: &[String]) -> Result<(), Self::Error>;
    /// A snapshot that is in use may stay.
    fn delete_snapshot(&mut self, volume: &str, uuid: u128) -> Result<(), Self::Error>;
    /// Gives a volume the content of a snapshot, or else lets a full stream replace its content. It forgets its partial stream first.
    fn revert(&mut self, volume: &str, uuid: Option<u128>) -> Result<(), Self::Error>;
    /// Applies the stream that follows a request, and takes its snapshot. A missing volume is created read-only.
    fn receive(&mut self, transfer: &Transfer) -> Result<(), Self::Error>;
    /// Sends a request to the peer, and waits for the reply.
    fn call(&mut self, request: Request) -> Result<Reply, Self::Error>;
    /// Sends [`Request::Transfer`] and its stream. A failure of the peer may appear only in a later call.
    fn send(&mut self, transfer: Transfer) -> Result<(), Self::Error>;
    /// Like [`Self::send`], but ends the connection and returns false once the next point is due.
    fn send_until_due(&mut self, transfer: Transfer) -> Result<bool, Self::Error>;
    /// Fails if this cluster cannot record a change of the members.
    fn check_changeable(&mut self) -> Result<(), Self::Error>;
    /// Whether the peer may create a volume with this name.
    fn is_in_scope(&self, name: &str) -> bool;
    /// Returns the member or its replacement, unless the volume has been deleted.
    fn member_in_slot(&mut self, member: &str) -> Result<Option<String>, Self::Error>;
    /// Returns the names of the primary's volumes by member. A copy knows those that this connection has announced.
    fn source_names(&mut self) -> Result<BTreeMap<String, String>, Self::Error>;
    /// Gives the copies the names that the record has, as far as no unrelated volume has those.
    fn rename_copies(&mut self) -> Result<(), Self::Error>;
    /// Makes a member's volume, if there is one, a writable volume without recovery points. A copy gives up its name.
    fn dismiss(&mut self, member: &str) -> Result<(), Self::Error>;
}

/// Switches for the model test, which must fail without each of them.
#[derive(Clone, Copy, Debug)]
pub struct Rules {
    pub promotion_reverts: bool,
    pub receiver_reverts: bool,
    pub switch_freezes_first: bool,
    pub handover_is_recorded: bool,
    pub failback_preserves: bool,
    pub generations_must_match: bool,
    pub restores_hold: bool,
    pub common_snapshots_stay: bool,
}

impl Rules {
    pub const ALL: Rules = Rules {
        promotion_reverts: true,
        receiver_reverts: true,
        switch_freezes_first: true,
        handover_is_recorded: true,
        failback_preserves: true,
        generations_must_match: true,
        restores_hold: true,
        common_snapshots_stay: true,
    };
}

/// One cluster's side of a mirror. It must be dropped after an error, because a step that has failed may have taken effect.
pub struct Side<S> {
    pub site: S,
    pub mirror: Mirror,
    pub rules: Rules,
    /// The members of the peer's next point, once this side has accepted its offer.
    pub(crate) offered: Option<Vec<String>>,
}

impl<S: Site> Side<S> {
    /// `mirror` must have been read under the lock.
    pub fn new(site: S, mirror: Mirror) -> Side<S> {
        Side { site, mirror, rules: Rules::ALL, offered: None }
    }

    /// Changes and saves the record.
    pub fn update(&mut self, change: impl FnOnce(&mut Mirror)) -> Result<(), S::Error> {
        let old = self.mirror.clone();
        change(&mut self.mirror);
        if self.mirror == old { Ok(()) } else { self.site.save(&self.mirror) }
    }

    pub(crate) fn is_held(&self) -> bool {
        self.mirror.is_held(self.site.restore()) && self.rules.restores_hold
    }

    /// Returns the volumes that exist and belong to the mirror.
    pub fn members(&mut self) -> Result<Vec<(String, Volume)>, S::Error> {
        let mut members = Vec::new();
        for name in &self.mirror.volumes {
            if let Found::Member(volume) = self.site.inspect(name)? {
                members.push((name.clone(), volume));
            }
        }
        Ok(members)
    }

    pub(crate) fn has_point(&self, members: &[(String, Volume)], point: Point) -> bool {
        members.len() == self.mirror.volumes.len() && members.iter().all(|(_, volume)| volume.at(point).is_some())
    }

    pub(crate) fn take_point(&mut self) -> Result<Point, S::Error> {
        self.take_point_of(&self.mirror.volumes.clone())
    }

    pub(crate) fn take_point_of(&mut self, members: &[String]) -> Result<Point, S::Error> {
        let point = Point { id: self.site.random()?, time: self.site.now() };
        self.site.take(members, point).map(|()| point)
    }

    pub(crate) fn prune(
        &mut self,
        members: &[(String, Volume)],
        is_kept: impl Fn(u128) -> bool,
    ) -> Result<(), S::Error> {
        for (name, volume) in members {
            let mut unneeded = volume.snapshots.iter().filter(|snapshot| !is_kept(snapshot.uuid));
            unneeded.try_for_each(|snapshot| self.site.delete_snapshot(name, snapshot.uuid))?;
        }
        Ok(())
    }
}
