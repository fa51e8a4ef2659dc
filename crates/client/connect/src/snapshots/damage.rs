//! Tells which content of a volume or file derives from lost data, with either engine, and changes that record.
//!
//! See `docs/internals/decisions/0115-damage-follows-the-data.md`.

use super::{manage, native, registry, restore};
use crate::error::ErrorKind;
use crate::leader::Leader;
use crate::link::Link;
use crate::{ensure_as, volumes};
use anyhow::{Result, bail};
use csnap_store::StoreId;
use std::collections::BTreeSet;
use types::InodeId;
use wire::admin::Request;
use wire::file_snapshots::{Base, Change, DAMAGE_LEVEL, Damage, Query, Reply, SnapshotId};
use wire::names::{MetaError, MetaOp, MetaOutcome};
use wire::volume::STORES_DIRECTORY;

/// What is known about the damage of one file, at the time of [`DamageState::of`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DamageState {
    own: Damage,
    /// It is a clone, and reads from a damaged snapshot.
    has_damaged_base: bool,
    /// Its csnap store has lost a chunk.
    has_damaged_store: bool,
}

/// Returns a file's record, and whether its native base is damaged. A leader of release 0.3 knows neither.
fn query(link: &mut Link, ino: InodeId) -> Result<(Damage, bool)> {
    match link.meta(MetaOp::Snapshots(Box::new(Query::Damage { ino })))? {
        Ok(MetaOutcome::Snapshots(reply)) => match *reply {
            Reply::Damage { own, has_damaged_base } => Ok((own, has_damaged_base)),
            other => bail!("unexpected reply from the cluster: {other:?}"),
        },
        Ok(other) => bail!("unexpected reply from the cluster: {other:?}"),
        Err(MetaError::NotFound | MetaError::LevelTooLow) => Ok(Default::default()),
        Err(e) => Err(e.into()),
    }
}

/// Returns the volume from whose snapshot a csnap clone reads. The store's server need not be running.
pub fn csnap_base(link: &mut Link, clone: InodeId) -> Result<Option<InodeId>> {
    let Some((store, _)) = registry::marks(link, clone)?.clone else { return Ok(None) };
    let summary = registry::summary(&mut Leader::open(&link.at)?, StoreId(store))?;
    Ok(summary.and_then(|summary| registry::Report::of(&summary).origin).map(InodeId))
}

/// Returns the base of a native snapshot, or of a file's current content.
pub fn native_base(link: &mut Link, snapshot: SnapshotId) -> Result<Option<Base>> {
    match link.meta(MetaOp::Snapshots(Box::new(Query::Map { snapshot, first: u32::MAX })))?? {
        MetaOutcome::Snapshots(reply) => match *reply {
            Reply::Map(map) | Reply::MapWithStripes(map, _) => Ok(map.base),
            other => bail!("unexpected reply from the cluster: {other:?}"),
        },
        other => bail!("unexpected reply from the cluster: {other:?}"),
    }
}

fn level_too_low() -> anyhow::Error {
    ErrorKind::Unsupported.error(format!(
        "the mark of damaged data needs feature level {DAMAGE_LEVEL}; upgrade all servers and run `pstorage upgrade finalize`"
    ))
}

/// Fails if the cluster cannot mark a volume as damaged.
pub fn check_available(link: &mut Link) -> Result<()> {
    let status = Leader::open(&link.at)?.status(&Request::Status)?;
    if u16::from(status.level) < DAMAGE_LEVEL { Err(level_too_low()) } else { Ok(()) }
}

/// Says that a volume, a file or a snapshot is damaged.
pub fn describe(name: &str) -> String {
    format!(
        "`{name}` is damaged: it has lost data, or was made from data that has, so parts of it may be zeros or outdated"
    )
}

/// Whether a volume or `VOLUME@NAME` is damaged.
pub fn is_device_damaged(link: &mut Link, name: &str) -> Result<bool> {
    let (volume, snapshot) = csnap::split_name(name).map_or((name, None), |(volume, name)| (volume, Some(name)));
    let (ino, _) = volumes::peek(link, volume)?.ok_or_else(|| volumes::not_found(volume))?;
    let Some(snapshot) = snapshot else { return Ok(DamageState::of(link, ino)?.is_damaged()) };
    if let Some(found) = native::find(link, ino, snapshot)? {
        return Ok(found.is_damaged);
    }
    let found = volumes::get(link, volume).and_then(|file| manage::find(link, &file, snapshot))?;
    Ok(DamageState::of(link, ino)?.includes_csnap_snapshot(found.snapshot.uuid))
}

impl DamageState {
    pub fn of(link: &mut Link, ino: InodeId) -> Result<DamageState> {
        let (mut state, mut clone) = (DamageState::without_csnap_base(link, ino)?, ino);
        let mut seen = BTreeSet::from([ino]);
        while !state.has_damaged_base
            && let Some(origin) = csnap_base(link, clone)?.filter(|origin| seen.insert(*origin))
        {
            let base = DamageState::without_csnap_base(link, origin)?;
            state.has_damaged_base = match restore::base(link, clone)? {
                Some(uuid) => base.includes_csnap_snapshot(uuid),
                // A clone from an early release does not name its snapshot, so any of them counts.
                None => base.is_damaged() || base.has_damaged_store || !base.own.exceptions.is_empty(),
            };
            clone = origin;
        }
        Ok(state)
    }

    fn without_csnap_base(link: &mut Link, ino: InodeId) -> Result<DamageState> {
        let (own, has_damaged_base) = query(link, ino)?;
        let store = registry::marks(link, ino)?.origin.map(|store| StoreId(store).to_string());
        let store = store.map(|name| volumes::peek_in(link, STORES_DIRECTORY, &name)).transpose()?.flatten();
        let store = store.map(|(file, _)| query(link, file)).transpose()?;
        Ok(DamageState { own, has_damaged_base, has_damaged_store: store.is_some_and(|(store, _)| store.is_damaged) })
    }

    /// Whether the current content is damaged.
    pub fn is_damaged(&self) -> bool {
        self.own.is_damaged || self.has_damaged_base
    }

    pub fn has_damaged_base(&self) -> bool {
        self.has_damaged_base
    }

    pub fn has_damaged_store(&self) -> bool {
        self.has_damaged_store
    }

    /// Whether the loss of one of the file's own chunks was ever accepted.
    pub fn has_lost_chunks(&self) -> bool {
        self.own.losses > 0
    }

    pub fn includes_csnap_snapshot(&self, uuid: u128) -> bool {
        self.own.includes_csnap_snapshot(uuid) || self.has_damaged_base || self.has_damaged_store
    }

    /// Describes a damaged volume, and how to go on.
    pub fn explain(&self, volume: &str) -> Option<String> {
        let clear = format!("check its content, and run `pstorage volume clear-damage {volume}`");
        let remedy = match self.has_damaged_base {
            true => format!("To keep it, run `pstorage volume flatten {volume}`, {clear}"),
            false => format!("Roll it back to an intact snapshot, import an image over it, or {clear}"),
        };
        self.is_damaged().then(|| format!("volume {}. Its new snapshots are damaged too. {remedy}", describe(volume)))
    }

    /// Returns the record in which the content has a new state, and these csnap snapshots keep theirs.
    fn with_content(&self, is_damaged: bool, csnap_snapshots: &[u128]) -> Damage {
        let differs = |uuid: &u128| self.includes_csnap_snapshot(*uuid) != is_damaged;
        Damage { is_damaged, exceptions: csnap_snapshots.iter().copied().filter(differs).collect(), ..self.own }
    }

    /// Marks the current content as damaged or intact. `csnap_snapshots` has the UUIDs of all the file's csnap snapshots, and
    /// the caller holds its change lock. Returns false, and changes nothing, if the cluster's feature level is too low.
    pub fn set(&self, link: &mut Link, ino: InodeId, is_damaged: bool, csnap_snapshots: &[u128]) -> Result<bool> {
        let damage = self.with_content(is_damaged, csnap_snapshots);
        if damage == self.own && !is_damaged {
            return Ok(true);
        }
        match link.meta(MetaOp::ChangeSnapshots(Box::new(Change::SetDamage { ino, damage: Box::new(damage) })))? {
            Ok(MetaOutcome::SnapshotsChanged(result)) => result.map(|_| true).map_err(native::error_of),
            Ok(other) => bail!("unexpected reply from the cluster: {other:?}"),
            Err(MetaError::LevelTooLow) => Ok(false),
            Err(e) => Err(volumes::creation_error(e)),
        }
    }

    /// Like [`Self::set`], but a feature level that is too low is an error.
    pub fn require(&self, link: &mut Link, ino: InodeId, is_damaged: bool, csnap_snapshots: &[u128]) -> Result<()> {
        if self.set(link, ino, is_damaged, csnap_snapshots)? { Ok(()) } else { Err(level_too_low()) }
    }

    /// Clears the mark of the current content for an operator who has checked it. Returns whether it was marked.
    /// `flatten` says how to separate a clone from its base.
    pub fn clear(&self, link: &mut Link, ino: InodeId, csnap_snapshots: &[u128], flatten: &str) -> Result<bool> {
        ensure_as!(InvalidInput, !self.has_damaged_base, "it is a clone of a damaged snapshot; {flatten}");
        if self.own.is_damaged {
            self.require(link, ino, false, csnap_snapshots)?;
        }
        Ok(self.own.is_damaged)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn csnap_snapshots_keep_their_state_and_later_ones_get_that_of_the_content() {
        let states = |state: &DamageState| [1, 2, 3].map(|uuid| state.includes_csnap_snapshot(uuid));
        let mut state = DamageState::default();
        state.own = state.with_content(true, &[1]);
        assert_eq!(states(&state), [false, true, true]);
        state.own = state.with_content(false, &[1, 2]);
        assert_eq!(states(&state), [false, true, false]);
        state.has_damaged_store = true;
        assert_eq!((states(&state), state.is_damaged()), ([true; 3], false));
    }
}
