//! Finds the files on which a volume depends: its own, its bases at any depth, and their csnap stores.

use crate::volumes::{lookup, marks, xattr};
use meta_state::{ROOT, State};
use serde_json::Value;
use types::snapshots::StoreId;
use types::{ChunkId, InodeId};
use wire::file_snapshots::{DEPTH_MAX, Snapshot};
use wire::volume::status::{Effect, Part};
use wire::volume::{BASE_XATTR, Marks, STATUS_XATTR, STORES_DIRECTORY};

pub(super) struct Source {
    pub ino: InodeId,
    pub part: Part,
    /// The volume does not read the file's later chunks.
    pub newest_chunk: ChunkId,
    /// What the metadata records about the content, whatever the state of its chunks.
    pub damage: Option<Effect>,
    /// Set for a native base.
    pub snapshot: Option<Snapshot>,
    /// Set for the file of a csnap store.
    pub store: Option<u128>,
}

impl Source {
    pub fn whole(ino: InodeId, part: Part) -> Source {
        Source { ino, part, newest_chunk: ChunkId(u64::MAX), damage: None, snapshot: None, store: None }
    }

    fn with_damage(self, is_quarantined: bool, is_damaged: bool) -> Source {
        Source { damage: is_quarantined.then_some(Effect::Lost).or(is_damaged.then_some(Effect::Damaged)), ..self }
    }

    fn of_store(state: &State, id: u128, part: Part) -> Option<Source> {
        let ino = lookup(state, lookup(state, ROOT, STORES_DIRECTORY.into())?, StoreId(id).to_string().into())?;
        Some(Source { store: Some(id), ..Source::whole(ino, part) })
    }
}

/// The volume's own file comes first, and nearer bases come before farther ones.
pub(super) fn of(state: &State, volume: InodeId, own_marks: &Marks) -> Vec<Source> {
    let is_quarantined = |ino| state.quarantine(ino).covers_current();
    let current = |source: Source| {
        let ino = source.ino;
        source.with_damage(is_quarantined(ino), state.damage(ino).is_damaged)
    };
    let mut all = vec![current(Source::whole(volume, Part::Own))];
    all.extend(own_marks.origin.and_then(|id| Source::of_store(state, id, Part::Store)));
    let (mut reader, mut base_store) = (volume, own_marks.clone);
    // Clients write the marks, so they could form a cycle.
    for _ in 0..DEPTH_MAX {
        let Some(store) = base_store.and_then(|(id, _)| Source::of_store(state, id, Part::Base)) else { break };
        let origin = origin_of(state, store.ino);
        all.push(current(store));
        let Some(origin) = origin else { break };
        let damage = state.damage(origin);
        // A clone from an early release does not name its snapshot, so any of them counts.
        let is_any_damaged = damage.is_damaged || !damage.exceptions.is_empty();
        let is_damaged = base_uuid(state, reader).map_or(is_any_damaged, |uuid| damage.includes_csnap_snapshot(uuid));
        let base = Source::whole(origin, Part::Base).with_damage(is_quarantined(origin), is_damaged);
        let marks = marks(state, origin).unwrap_or_default();
        // The leader refuses to open such a base until it has been recovered.
        let has_gaps = marks.restore_fault().is_some_and(|fault| fault.clone_has_gaps);
        all.push(Source { damage: base.damage.max(has_gaps.then_some(Effect::Unreadable)), ..base });
        (reader, base_store) = (origin, marks.clone);
    }
    all.extend(state.base_snapshots(reader).map(|(ino, snapshot, newest_chunk)| {
        let is_quarantined = snapshot.is_damaged && state.quarantine(ino).damaged.contains(&snapshot.id);
        let source = Source::whole(ino, Part::Base).with_damage(is_quarantined, snapshot.is_damaged);
        Source { newest_chunk, snapshot: Some(snapshot), ..source }
    }));
    all
}

fn origin_of(state: &State, store: InodeId) -> Option<InodeId> {
    serde_json::from_slice::<Value>(&xattr(state, store, STATUS_XATTR)?).ok()?["origin"].as_u64().map(InodeId)
}

fn base_uuid(state: &State, clone: InodeId) -> Option<u128> {
    u128::from_str_radix(str::from_utf8(&xattr(state, clone, BASE_XATTR)?).ok()?, 16).ok()
}
