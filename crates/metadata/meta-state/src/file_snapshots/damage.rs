//! Records which files have damaged content, so that their snapshots inherit the mark.
//!
//! Below [`DAMAGE_LEVEL`], an accepted loss leaves only an entry in the report of salvaged files, so that entry counts as well.

mod quarantine;

use super::{FileSnapshots, row};
use crate::kv::Kv;
use crate::restores;
use crate::table::{self, FILE_DAMAGE, KeyBuf, Row, RowError};
use types::InodeId;
use wire::admin::FileProblem;
use wire::file_snapshots::{DAMAGE_LEVEL, Damage, EXCEPTIONS_MAX, Refusal};

impl Row for Damage {}

fn key(ino: InodeId) -> KeyBuf {
    KeyBuf::table(FILE_DAMAGE).u64(ino.0)
}

fn is_recorded<K: Kv>(kv: &K) -> bool {
    table::feature_level(kv) >= DAMAGE_LEVEL
}

fn is_salvaged<K: Kv>(kv: &K, ino: InodeId) -> bool {
    restores::problem(kv, ino) == Some(FileProblem::Salvaged)
}

/// Validates every row of this module.
pub(super) fn open<K: Kv>(kv: &K) -> Result<(), RowError> {
    quarantine::open(kv)?;
    table::read_all::<Damage, K>(kv, FILE_DAMAGE, |mut key, damage| {
        key.u64()?;
        key.end(()).filter(|()| damage.exceptions.len() <= EXCEPTIONS_MAX)
    })
}

/// Returns a file's own record, which does not consider its base.
pub(super) fn get<K: Kv>(kv: &K, ino: InodeId) -> Damage {
    table::get(kv, &key(ino)).unwrap_or_else(|| {
        let is_damaged = is_salvaged(kv, ino);
        Damage { is_damaged, exceptions: Vec::new(), losses: is_damaged.into() }
    })
}

pub(super) fn check_change<K: Kv>(kv: &K, ino: InodeId, new: &Damage) -> Result<(), Refusal> {
    if new.exceptions.len() > EXCEPTIONS_MAX {
        Err(Refusal::Invalid)
    } else if new.losses != get(kv, ino).losses {
        Err(Refusal::Busy("the loss of one of its chunks was accepted in the meantime".into()))
    } else {
        Ok(())
    }
}

/// Replaces a file's record. The report lists the file for as long as it is damaged.
pub(super) fn set<K: Kv>(kv: &mut K, ino: InodeId, damage: &Damage) {
    if *damage == Damage::default() {
        kv.delete(&key(ino));
    } else {
        table::put(kv, &key(ino), damage);
    }
    if damage.is_damaged && restores::problem(kv, ino) < Some(FileProblem::Salvaged) {
        restores::report(kv, ino, FileProblem::Salvaged);
    } else if !damage.is_damaged && is_salvaged(kv, ino) {
        restores::forget(kv, ino);
    }
}

/// Marks the content of a file that has lost data. Any of its csnap snapshots may share that data.
pub(crate) fn record_loss<K: Kv>(kv: &mut K, ino: InodeId) {
    if is_recorded(kv) {
        let losses = get(kv, ino).losses.saturating_add(1);
        set(kv, ino, &Damage { is_damaged: true, exceptions: Vec::new(), losses });
    }
}

/// Clears the mark of a file that has been truncated to nothing.
pub(super) fn on_emptied<K: Kv>(kv: &mut K, ino: InodeId) {
    let old = get(kv, ino);
    if old.is_damaged && is_recorded(kv) {
        set(kv, ino, &Damage { is_damaged: false, exceptions: Vec::new(), ..old });
    }
}

pub(crate) fn forget<K: Kv>(kv: &mut K, ino: InodeId) {
    quarantine::forget(kv, ino);
    kv.delete(&key(ino));
}

impl FileSnapshots {
    /// Whether a file's current content reads from a damaged snapshot, at any depth.
    pub(super) fn has_damaged_base<K: Kv>(&self, kv: &K, ino: InodeId) -> bool {
        let first = self.terms(ino).base.and_then(|base| row(kv, base.snapshot));
        std::iter::successors(first, |clone| row(kv, clone.base?.snapshot)).any(|row| row.snapshot.is_damaged)
    }

    /// Whether a snapshot that is taken now must be marked as damaged.
    pub(crate) fn passes_on_damage<K: Kv>(&self, kv: &K, ino: InodeId) -> bool {
        is_recorded(kv) && (get(kv, ino).is_damaged || self.has_damaged_base(kv, ino))
    }

    /// Marks a clone that has copied its base, if the base is damaged. The base must not have been removed yet.
    pub(super) fn on_flattened<K: Kv>(&self, kv: &mut K, ino: InodeId) {
        if is_recorded(kv) && self.has_damaged_base(kv, ino) {
            let damage = Damage { is_damaged: true, ..get(kv, ino) };
            set(kv, ino, &damage);
        }
    }
}
