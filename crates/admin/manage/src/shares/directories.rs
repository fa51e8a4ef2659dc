//! Tells the user of a command that moves or replaces directories what happens to their shares.

use ::shares::store;
use session::error::ErrorKind;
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

/// The directories of the shares before a command.
pub struct SharedDirectories(Vec<SharedDirectory>);

impl SharedDirectories {
    /// Finds the shares at or below these paths. It finds none if the key may not read their definitions.
    pub fn below(link: &mut Link, paths: &[impl AsRef<str>]) -> SharedDirectories {
        if link.at.name().and_then(session::leader::require_server_key).is_err() {
            return SharedDirectories(Vec::new());
        }
        let components = transfer::path::components;
        let tops = Vec::from_iter(paths.iter().flat_map(|path| components(path.as_ref())));
        let is_below = |path: &str| components(path).is_ok_and(|own| tops.iter().any(|top| own.starts_with(top)));
        let mut all = Vec::new();
        for server in store::readable(link).unwrap_or_default() {
            for (share, path) in server.paths().filter(|(_, path)| is_below(path)) {
                all.extend(find(link, path).map(|ino| SharedDirectory { share: share.into(), path: path.into(), ino }));
            }
        }
        SharedDirectories(all)
    }

    /// Warns of each share whose path no longer leads to the same directory.
    pub fn report_changes(self, link: &mut Link, observer: &dyn Observer) {
        for SharedDirectory { share, path, ino } in self.0 {
            match find(link, &path) {
                Ok(None) if ino.is_some() => observer.warn(&format!(
                    "share `{share}` serves nothing until there is a directory at `{path}` again; to serve another \
                     one, run `pstorage share set {share} --path PATH`"
                )),
                Ok(now) if now != ino => observer.warn(&format!(
                    "share `{share}` now serves the new directory at `{path}`; its SMB clients reconnect, and NFS \
                     clients have to mount it again"
                )),
                _ => {}
            }
        }
    }
}
