//! Moves a volume from csnap to native snapshots, with its clones.
//!
//! Each volume's history is replayed into a file without a name, which disappears if the command dies. Once all copies are
//! durable, each is exchanged with its original in one commit. Clones go first, so that no csnap clone outlives its base.

mod copy;
mod exchange;

use crate::admin::StoreAdmin;
use crate::{ENGINES, catalog, manage, registry};
use anyhow::{Context, Result};
use csnap::protocol::Status;
use csnap_store::StoreId;
use session::cluster::ClusterSpec;
use session::link::{CONNECT_TIMEOUT, Link};
use session::observer::{Observer, Progress};
use session::{bail_as, ensure_as};
use volume_admin::budget::guard::{Accuracy, NewData, Work};
use volume_admin::snapshots::CheckUnused;
use volume_admin::snapshots::damage::DamageState;
use volume_admin::snapshots::engine::Engine;
use volume_admin::snapshots::history::History;
use volume_admin::volumes::inventory::data_bytes;
use volume_admin::volumes::rewrite::{self, Untouched};
use volume_admin::volumes::{self, VolumeFile};

/// A volume that has been converted.
#[derive(Clone, Debug)]
pub struct Converted {
    pub volume: VolumeFile,
    pub snapshots: usize,
}

/// A volume to convert, whose change lock is held.
struct Original {
    history: History,
    /// `None` for a clone that has no snapshots of its own.
    store: Option<(StoreId, Status)>,
    /// The index of the original that it is a clone of, and the index of that one's snapshot.
    base: Option<(usize, usize)>,
    untouched: Untouched,
}

impl Original {
    fn lock(link: &mut Link, name: &str, base: Option<(usize, usize)>, check_unused: CheckUnused) -> Result<Original> {
        let file = volumes::get_for_change(link, name)?;
        rewrite::check_complete(link, &file)?;
        let history = History::of(ENGINES, link, &file)?;
        let admin = manage::store_of(link, &file)?;
        let store = admin.map(|mut admin| admin.status(Some(link)).map(|status| (admin.store, status))).transpose()?;
        if let Some((store, status)) = &store {
            ensure_as!(
                Unsupported,
                registry::store_file(link, *store)?.size > 0,
                "the store of volume `{name}` is on a shared disk; copy its snapshots with `pstorage volume send`"
            );
            if let Some(open) = history.snapshots.iter().find(|snapshot| status.in_use.contains(&snapshot.id)) {
                bail_as!(InUse, "snapshot `{name}@{}` is open; stop its readers first", open.name);
            }
        }
        // A snapshot's identity as a device depends on its engine.
        history.snapshots.iter().try_for_each(|snapshot| check_unused(link, &format!("{name}@{}", snapshot.name)))?;
        Ok(Original { untouched: Untouched::watch(link, &file, "convert")?, history, store, base })
    }

    /// The data of the volume and of its snapshots.
    fn stored_bytes(&self, at: &ClusterSpec) -> Result<u64> {
        Ok(data_bytes(at, &self.history.file)? + self.store.as_ref().map_or(0, |(_, status)| status.used))
    }

    /// The bytes that the progress counts: those of each snapshot and of the current content.
    fn extent(&self) -> u64 {
        self.history.snapshots.iter().map(|snapshot| snapshot.size).fold(self.history.file.size, u64::saturating_add)
    }
}

/// Locks a volume and all that descend from it. A clone comes after its base.
fn lock_with_clones(link: &mut Link, name: &str, check_unused: CheckUnused) -> Result<Vec<Original>> {
    let mut all = vec![Original::lock(link, name, None, check_unused)?];
    let mut next = 0;
    while let Some(original) = all.get(next) {
        if let Some(store) = original.store.as_ref().map(|(store, _)| *store) {
            let listing = catalog::list(link, &mut StoreAdmin::open(&link.at, store)?)?;
            for (index, info) in listing.snapshots.iter().enumerate() {
                for clone in &info.clones {
                    // The store may still list a clone that has been flattened.
                    let ino = volumes::get_for_change(link, clone)?.ino;
                    if volumes::marks(link, ino)?.clone.is_some_and(|(base, _)| base == store.0) {
                        all.push(Original::lock(link, clone, Some((next, index)), check_unused)?);
                    }
                }
            }
        }
        next += 1;
    }
    Ok(all)
}

/// Returns the converted volumes, of which there are none if the volume does not use csnap. `check_unused` gets each
/// `VOLUME@NAME`.
pub fn convert(
    at: &ClusterSpec,
    name: &str,
    check_unused: CheckUnused,
    observer: &dyn Observer,
) -> Result<Vec<Converted>> {
    let mut link = Link::open(at, CONNECT_TIMEOUT)?;
    let file = volumes::get_for_change(&mut link, name)?;
    Engine::Native.check_available(&mut link)?;
    exchange::remove_leftovers(&mut link)?;
    if Engine::of(&mut link, file.ino)? != Some(Engine::Csnap) {
        return link.close().map(|()| Vec::new());
    }
    let mut originals = lock_with_clones(&mut link, name, check_unused)?;
    if volumes::marks(&mut link, file.ino)?.clone.is_some() {
        observer
            .note(&format!("`{name}` gets its own copy of its base; converting the base instead keeps the sharing"));
    }
    let bytes = originals.iter().map(|original| original.stored_bytes(at)).sum::<Result<u64>>()?;
    let action = format!("converting volume `{name}`");
    NewData { action, work: Work::Copy, accuracy: Accuracy::About, layout: file.layout, bytes }
        .confirm(&mut link, observer)?;
    observer.enable_cancellation()?;
    let total = originals.iter().map(Original::extent).fold(0, u64::saturating_add);
    let mut copier = copy::Copier::new(Progress::start(observer, "converting", total), observer);
    for original in &mut originals {
        let failure = format!("cannot convert volume `{}`, so nothing was changed", original.history.file.name);
        link = copier.copy(link, original).context(failure)?;
    }
    let copies = copier.finish();
    observer.check_cancelled()?;
    for Original { history: History { file, .. }, untouched, .. } in &originals {
        volumes::lock_detached(&mut link, file, "convert")?;
        untouched.check(&mut link, file).with_context(|| format!("cannot convert volume `{}`", file.name))?;
    }
    for Original { history, .. } in &originals {
        let is_unchanged = DamageState::of(ENGINES, &mut link, history.file.ino)? == history.damage;
        ensure_as!(Busy, is_unchanged, "volume `{}` has lost data in the meantime; run this again", history.file.name);
    }
    let mut converted = Vec::new();
    for (original, volume) in originals.iter().zip(copies).rev() {
        exchange::exchange(&mut link, original, &volume)
            .with_context(|| format!("the conversion has stopped at volume `{}`; run it again", volume.name))?;
        converted.push(Converted { volume, snapshots: original.history.snapshots.len() });
    }
    converted.reverse();
    link.close().map(|()| converted)
}
