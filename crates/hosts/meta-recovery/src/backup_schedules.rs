//! Holds the backup schedules of restored metadata.
//!
//! The volumes may be mixes of old and new blocks, whose backups would displace the good ones. A schedule may also have a policy that
//! was changed later. The hold is part of the new history's first state, so no scheduler of any release can start a run before it.

use backup_scheduler::store;
use meta_state::State;
use session::files::ROOT;
use session::observer::Observer;
use types::InodeId;
use wire::names::{DirEntry, MetaOp, MetaOutcome};
use wire::volume::backups::{RUNS_XATTR, SCHEDULE_XATTR, SCHEDULES_DIRECTORY};

const ENTRIES_PER_PAGE: u32 = 256;

pub(crate) fn hold(state: &mut State, observer: &dyn Observer) {
    let mut held = Vec::new();
    for DirEntry { name, attr, .. } in schedules(state) {
        let records = store::hold(&xattr(state, attr.ino, SCHEDULE_XATTR), &xattr(state, attr.ino, RUNS_XATTR));
        if let Some((definition, runs)) = records {
            state.set_xattr_offline(attr.ino, SCHEDULE_XATTR, definition);
            state.set_xattr_offline(attr.ino, RUNS_XATTR, runs);
            held.push(format!("`{}`", name.escape_ascii()));
        }
    }
    if !held.is_empty() {
        observer.note(&format!(
            "these backup schedules are held until you have checked their volumes and run `pstorage backup schedule resume NAME`: {}",
            held.join(", ")
        ));
    }
}

fn schedules(state: &State) -> Vec<DirEntry> {
    let mut all: Vec<DirEntry> = Vec::new();
    let lookup = MetaOp::Lookup { parent: ROOT, name: SCHEDULES_DIRECTORY.into() };
    let Ok(MetaOutcome::Attr { attr, .. }) = state.query(&lookup) else { return all };
    loop {
        let after = all.last().map(|entry| entry.name.clone()).unwrap_or_default();
        match state.query(&MetaOp::Readdir { ino: attr.ino, after, limit: ENTRIES_PER_PAGE }) {
            Ok(MetaOutcome::Names { entries, .. }) if !entries.is_empty() => all.extend(entries),
            _ => return all,
        }
    }
}

/// A missing attribute is empty.
fn xattr(state: &State, ino: InodeId, name: &str) -> Vec<u8> {
    match state.query(&MetaOp::Getxattr { ino, name: name.into() }) {
        Ok(MetaOutcome::Body(value)) => value,
        _ => Vec::new(),
    }
}
