//! Tells the user of a command that moves or replaces directories what happens to their shares.

use ::shares::store;
use session::error::ErrorKind;
use session::error_as;
use session::link::Link;
use session::observer::Observer;
use types::InodeId;
use wire::names::FileKind;

/// Returns the directory at a path, unless the cluster says that there is none.
pub(super) fn find(link: &mut Link, path: &str) -> anyhow::Result<Option<InodeId>> {
    match transfer::path::find(link, path) {
        Ok(found) => Ok(found.filter(|(attr, _)| attr.kind == FileKind::Dir).map(|(attr, _)| attr.ino)),
        Err(e) if is_absence(&e) => Ok(None),
        Err(e) => Err(e),
    }
}

fn is_absence(error: &anyhow::Error) -> bool {
    matches!(ErrorKind::of(error), ErrorKind::NotFound | ErrorKind::InvalidInput)
}

struct SharedDirectory {
    share: String,
    path: String,
    ino: Option<InodeId>,
}

/// The directories of the shares before a command, or why they are not known.
pub struct SharedDirectories(anyhow::Result<Vec<SharedDirectory>>);

fn list_below(link: &mut Link, paths: &[impl AsRef<str>]) -> anyhow::Result<Vec<SharedDirectory>> {
    let components = transfer::path::components;
    let tops = Vec::from_iter(paths.iter().flat_map(|path| components(path.as_ref())));
    let is_below = |path: &str| components(path).is_ok_and(|own| tops.iter().any(|top| own.starts_with(top)));
    let mut all = Vec::new();
    for server in store::readable(link)? {
        for (share, path) in server.paths().filter(|(_, path)| is_below(path)) {
            all.push(SharedDirectory { share: share.into(), path: path.into(), ino: find(link, path)? });
        }
    }
    Ok(all)
}

fn warn_of_changes(link: &mut Link, before: Vec<SharedDirectory>, observer: &dyn Observer) -> anyhow::Result<()> {
    for SharedDirectory { share, path, ino } in before {
        match find(link, &path)? {
            now if now == ino => {}
            None => observer.warn(&format!(
                "share `{share}` serves nothing until there is a directory at `{path}` again; to serve another \
                 one, run `pstorage share set {share} --path PATH`"
            )),
            Some(_) => observer.warn(&format!(
                "share `{share}` now serves the new directory at `{path}`; its SMB clients reconnect, and NFS \
                 clients have to mount it again"
            )),
        }
    }
    Ok(())
}

impl SharedDirectories {
    /// Finds the shares at or below these paths. It finds none if the key may not read their definitions.
    pub fn below(link: &mut Link, paths: &[impl AsRef<str>]) -> SharedDirectories {
        let may_read = link.at.name().and_then(session::leader::require_server_key).is_ok();
        SharedDirectories(if may_read { list_below(link, paths) } else { Ok(Vec::new()) })
    }

    /// Whether it is known that there are none.
    pub fn is_empty(&self) -> bool {
        self.0.as_ref().is_ok_and(Vec::is_empty)
    }

    /// Warns of each share whose path no longer leads to the same directory.
    pub fn report_changes(self, link: &mut Link, observer: &dyn Observer) {
        if let Err(e) = self.0.and_then(|before| warn_of_changes(link, before, observer)) {
            observer.warn(&format!("cannot tell whether this has affected a share ({e:#}); see `pstorage share list`"));
        }
    }

    /// Adds what a rename would do to the shares, if a restore has failed because its destination exists.
    pub(crate) fn explain_refusal(&self, error: anyhow::Error) -> anyhow::Error {
        let serving = self.0.iter().flatten().filter(|directory| directory.ino.is_some());
        let names = Vec::from_iter(serving.map(|directory| format!("`{}`", directory.share)));
        if ErrorKind::of(&error) != ErrorKind::Exists || names.is_empty() {
            return error;
        }
        error_as!(
            Exists,
            "{error:#}. Shares stay at their paths, so after a rename, the clients of {} get nothing until the restore \
             ends, and then get the restored files",
            names.join(", ")
        )
    }
}
