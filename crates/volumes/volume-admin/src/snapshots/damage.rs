//! Tells which content of a volume or file derives from lost data, with either engine, and changes that record.
//!
//! See `docs/internals/decisions/0115-damage-follows-the-data.md`.

use super::history::History;
use super::names::describe_missing;
use super::{devices, native};
use crate::Engines;
use crate::volumes::{self, rewrite};
use anyhow::{Context, Result, bail};
use session::error::{ErrorKind, OrError};
use session::leader::Leader;
use session::link::Link;
use session::observer::Observer;
use session::{ensure_as, files};
use std::collections::BTreeSet;
use types::InodeId;
use types::snapshots::StoreId;
use wire::admin::Request;
use wire::file_snapshots::{Base, Change, DAMAGE_LEVEL, Damage, Query, Reply, SnapshotId};
use wire::names::{MetaError, MetaOp, MetaOutcome};
use wire::volume::STORES_DIRECTORY;

/// What is known about the damage of one file, at the time of [`DamageState::of`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DamageState {
    own: Damage,
    /// The file is a clone, and reads from a damaged snapshot.
    has_damaged_base: bool,
    /// The file's csnap store has lost a chunk.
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

/// Whether the reply to a [`Query::Damage`] says that the file's content is damaged.
pub fn reports_damage(outcome: &MetaOutcome) -> bool {
    matches!(outcome, MetaOutcome::Snapshots(reply) if reply.reports_damage())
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
pub fn is_device_damaged(engines: Engines, link: &mut Link, name: &str) -> Result<bool> {
    let (volume, snapshot) = volume::split_name(name).map_or((name, None), |(volume, name)| (volume, Some(name)));
    let (ino, _) = volumes::peek(link, volume)?.ok_or_else(|| volumes::not_found(volume))?;
    let Some(snapshot) = snapshot else { return Ok(DamageState::of(engines, link, ino)?.is_damaged()) };
    let found = devices::find_snapshot(engines, link, ino, volume, snapshot)?;
    let found = found.or_error(ErrorKind::NotFound, || describe_missing(volume, snapshot))?;
    found.is_damaged.map_or_else(|| Ok(DamageState::of(engines, link, ino)?.includes_csnap_snapshot(found.uuid)), Ok)
}

/// Warns if a volume is damaged. The caller's operation has succeeded by now, so a failed query is only a warning too.
pub fn warn_if_damaged(engines: Engines, link: &mut Link, volume: &str, observer: &dyn Observer) {
    let mut explain = || {
        let Some((ino, _)) = volumes::peek(link, volume)? else { return Ok(None) };
        DamageState::of(engines, link, ino).map(|state| state.explain(volume))
    };
    match explain() {
        Ok(text) => text.iter().for_each(|text| observer.warn(text)),
        Err(e) => observer.warn(&format!("cannot tell whether volume `{volume}` is damaged: {e:#}")),
    }
}

/// Declares a volume's current content intact. Its snapshots keep their marks. Returns false if it was not damaged.
pub fn clear(engines: Engines, link: &mut Link, name: &str, observer: &dyn Observer) -> Result<bool> {
    let file = volumes::get_for_change(link, name)?;
    rewrite::check_complete(link, &file)?;
    let history = History::of(engines, link, &file)?;
    let flatten = format!("run `pstorage volume flatten {name}` first");
    let was_damaged = history
        .damage
        .clear(link, file.ino, &history.csnap_uuids(), &flatten)
        .with_context(|| format!("cannot clear the damage of volume `{name}`"))?;
    if history.damage.has_damaged_store() {
        observer.warn(&format!(
            "the snapshot store of volume `{name}` has lost data, so all its snapshots are damaged, including new ones; flatten \
             their clones, and run `pstorage csnap rmsnapstore {name}`"
        ));
    }
    Ok(was_damaged)
}

impl DamageState {
    pub fn of(engines: Engines, link: &mut Link, ino: InodeId) -> Result<DamageState> {
        let mut state = DamageState::without_csnap_base(link, ino)?;
        let mut clone = ino;
        let mut seen = BTreeSet::from([ino]);
        while !state.has_damaged_base
            && let Some(origin) = engines.stores.base_volume(link, clone)?.filter(|origin| seen.insert(*origin))
        {
            let base = DamageState::without_csnap_base(link, origin)?;
            state.has_damaged_base = match engines.stores.base_uuid(link, clone)? {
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
        let store = volumes::marks(link, ino)?.origin.map(|store| StoreId(store).to_string());
        let store = store.map(|name| files::peek_in(link, STORES_DIRECTORY, &name)).transpose()?.flatten();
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
            Err(e) => Err(files::creation_error(e)),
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

    #[test]
    fn a_clone_of_damaged_data_is_damaged_and_must_be_flattened_before_it_is_cleared() {
        let own = Damage { is_damaged: true, ..Damage::default() };
        for (own, has_damaged_base, remedy) in [
            (Damage::default(), false, None),
            (Damage { losses: 1, ..Damage::default() }, false, None),
            (own.clone(), false, Some("Roll it back to an intact snapshot")),
            (own, true, Some("`pstorage volume flatten v`")),
            (Damage::default(), true, Some("`pstorage volume flatten v`")),
        ] {
            let reply = Reply::Damage { own: own.clone(), has_damaged_base };
            assert_eq!(reports_damage(&MetaOutcome::Snapshots(Box::new(reply))), remedy.is_some());
            let state = DamageState { own, has_damaged_base, has_damaged_store: false };
            assert_eq!(state.includes_csnap_snapshot(1), remedy.is_some(), "{state:?}");
            match (state.explain("v"), remedy) {
                (Some(text), Some(remedy)) => {
                    assert!(text.contains(remedy) && text.contains("clear-damage v"), "{text}")
                }
                (text, remedy) => assert_eq!(text.as_deref(), remedy),
            }
        }
    }
}
