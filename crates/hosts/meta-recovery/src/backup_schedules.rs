//! Holds the backup schedules of restored metadata.
//!
//! The volumes may be mixes of old and new blocks, whose backups would displace the good ones. A schedule may also have a policy that
//! was changed later. The hold is part of the new history's first state, so no scheduler of any release can start a run before it.

use backup_scheduler::store;
use manage::definitions::SavedMetadata;
use meta_state::State;
use session::observer::Observer;
use wire::volume::backups::{RUNS_XATTR, SCHEDULE_XATTR, SCHEDULES_DIRECTORY};

pub(crate) fn hold(state: State, observer: &dyn Observer) -> State {
    let mut saved = SavedMetadata(state);
    let mut held = Vec::new();
    for (name, ino) in saved.files_in(SCHEDULES_DIRECTORY) {
        let [definition, runs] = [SCHEDULE_XATTR, RUNS_XATTR].map(|name| saved.xattr(ino, name).unwrap_or_default());
        if let Some((definition, runs)) = store::hold(&definition, &runs) {
            saved.0.set_xattr_offline(ino, SCHEDULE_XATTR, definition);
            saved.0.set_xattr_offline(ino, RUNS_XATTR, runs);
            held.push(format!("`{}`", name.escape_default()));
        }
    }
    if !held.is_empty() {
        observer.note(&format!(
            "these backup schedules are held until you have checked their volumes and run `pstorage backup schedule resume NAME`: {}",
            held.join(", ")
        ));
    }
    saved.0
}
