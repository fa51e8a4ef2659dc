//! Reports that a volume's content derives from lost data, and clears that mark.

use crate::history::History;
use anyhow::{Context, Result};
use connect::link::Link;
use connect::observer::Observer;
use connect::snapshots::damage::DamageState;
use connect::snapshots::rewrite;
use connect::volumes;

/// Warns if a volume is damaged. The caller's operation has succeeded by now, so a failed query is only a warning too.
pub fn warn_if_damaged(link: &mut Link, volume: &str, observer: &dyn Observer) {
    let mut explain = || {
        let Some((ino, _)) = volumes::peek(link, volume)? else { return Ok(None) };
        DamageState::of(link, ino).map(|state| state.explain(volume))
    };
    match explain() {
        Ok(text) => text.iter().for_each(|text| observer.warn(text)),
        Err(e) => observer.warn(&format!("cannot tell whether volume `{volume}` is damaged: {e:#}")),
    }
}

/// Declares a volume's current content intact. Its snapshots keep their marks. Returns false if it was not damaged.
pub fn clear(link: &mut Link, name: &str, observer: &dyn Observer) -> Result<bool> {
    let file = volumes::get_for_change(link, name)?;
    rewrite::check_complete(link, &file)?;
    let history = History::of(link, &file)?;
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
