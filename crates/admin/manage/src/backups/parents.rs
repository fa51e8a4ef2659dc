//! Restores a directory that has no backup of its own from the backups of the directories below it.

use super::{Backup, Backups, Restored, Target};
use crate::{ErrorKind, Result};
use backup_volumes::paths;
use session::ensure_as;
use terminal::escape;
use types::plural;

/// One of the directories that [`Backups::restore_children`] has created.
pub struct RestoredChild<'a> {
    /// Its path in the backup.
    pub path: &'a str,
    pub backup: &'a Backup,
    pub destination: &'a str,
    pub restored: Restored,
}

impl Backups<'_> {
    /// Restores the result of [`Target::select_below`] for `parent` into the directory `destination`, which may exist.
    ///
    /// Each directory appears once it is complete, and is then passed to `on_restored`. One that fails or exists does not stop the
    /// others, so repeating the call continues an interrupted restore.
    pub fn restore_children(
        &self,
        target: &Target,
        parent: &str,
        children: &[(String, Backup)],
        destination: &str,
        on_restored: &mut dyn FnMut(RestoredChild),
    ) -> Result<()> {
        let (parent, destination) = (paths::normalize(parent)?, paths::normalize(destination)?);
        let observer = self.0.observer();
        self.0.with_link(|link| {
            let (above, _) = destination.rsplit_once('/').unwrap_or_default();
            ensure_as!(
                InvalidInput,
                !destination.starts_with("/.") && paths::find(link, above)?.is_some(),
                "cannot restore to `{destination}`: its parent must exist, and it must not start with `/.`; choose another path with --as"
            );
            Ok(())
        })?;
        observer.note(&format!(
            "`{parent}` has no backup of its own, so the directories below it are restored from theirs. Its owner, its mode and the \
             files directly in it are not restored"
        ));
        let mut failures = 0;
        for (path, backup) in children {
            let destination = format!("{destination}{}", path.strip_prefix(&parent).unwrap_or(path));
            match self.restore_child(target, path, backup, &destination) {
                Ok(restored) => on_restored(RestoredChild { path, backup, destination: &destination, restored }),
                Err(e) if matches!(e.kind(), ErrorKind::Cancelled | ErrorKind::NoSpace) => return Err(e),
                Err(e) => {
                    failures += 1;
                    observer.warn(&escape::text(&format!("`{path}` is not restored: {e:#}")));
                }
            }
        }
        let total = children.len();
        ensure_as!(
            Other,
            failures == 0,
            "{failures} of the {} below `{parent}` were not restored; see above",
            plural::count(total, "directory")
        );
        Ok(())
    }

    pub(super) fn restore_child(
        &self,
        target: &Target,
        path: &str,
        backup: &Backup,
        destination: &str,
    ) -> Result<Restored> {
        let found = target.open_path_in(backup.clone(), path.into())?;
        let (above, _) = destination.rsplit_once('/').unwrap_or_default();
        if !above.is_empty() {
            self.0.with_link(|link| transfer::mkdir(link, above, true))?;
        }
        self.restore_path(&found, destination)
    }
}
