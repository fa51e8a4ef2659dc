//! The paths of directories in the cluster.

use anyhow::{Context, Result};
use session::files::ROOT;
use session::link::Link;
use session::{bail_as, ensure_as};
use types::InodeId;
use volume_admin::entries::{DirReader, attr};
use wire::names::{Attr, DirEntry, FileKind, MetaError, MetaOp, MetaOutcome, is_valid_name};

/// Whether an argument names a directory rather than a volume.
pub fn is_path(name: &str) -> bool {
    name.starts_with('/')
}

/// Removes repeated and trailing slashes.
pub fn normalize(path: &str) -> Result<String> {
    ensure_as!(InvalidInput, is_path(path), "invalid path `{path}`: paths in the cluster must start with `/`");
    let names = Vec::from_iter(path.split('/').filter(|name| !matches!(*name, "" | ".")));
    ensure_as!(
        InvalidInput,
        names.iter().all(|name| is_valid_name(name.as_bytes())),
        "invalid path `{path}`: it must not contain `..`, or a name of more than 255 bytes"
    );
    ensure_as!(
        InvalidInput,
        !names.is_empty(),
        "the root directory cannot be backed up or restored; name the directories below it"
    );
    Ok(format!("/{}", names.join("/")))
}

pub(super) fn attr_of(outcome: MetaOutcome) -> Result<Attr> {
    Ok(attr(outcome)?.0)
}

pub(super) fn lookup(link: &mut Link, parent: InodeId, name: &[u8]) -> Result<Option<Attr>> {
    match link.meta(MetaOp::Lookup { parent, name: name.into() })? {
        Err(MetaError::NotFound) => Ok(None),
        result => attr_of(result?).map(Some),
    }
}

/// Returns the directories from below the root to this one, with their names.
pub(super) fn resolve<'a>(link: &mut Link, path: &'a str) -> Result<Vec<(&'a str, Attr)>> {
    let mut found: Vec<(&str, Attr)> = Vec::new();
    for name in path.split('/').filter(|name| !name.is_empty()) {
        let parent = found.last().map_or(ROOT, |(_, attr)| attr.ino);
        match lookup(link, parent, name.as_bytes()).with_context(|| format!("cannot look up `{path}`"))? {
            Some(attr) if attr.kind == FileKind::Dir => found.push((name, attr)),
            Some(_) => bail_as!(InvalidInput, "`{path}`: `{name}` is not a directory"),
            // A schedule's pattern has matched such a name, and `subdirectories` has replaced its invalid bytes.
            None if name.contains(char::REPLACEMENT_CHARACTER) => {
                bail_as!(InvalidInput, "the name of `{path}` is not UTF-8; rename it, or back up its parent instead")
            }
            None => bail_as!(
                NotFound,
                "directory `{path}` does not exist; give its path in the cluster, as `pstorage fs ls` shows it"
            ),
        }
    }
    Ok(found)
}

/// Returns `None` if there is no such directory. The root is `/` or the empty path.
pub fn find(link: &mut Link, path: &str) -> Result<Option<InodeId>> {
    let mut ino = ROOT;
    for name in path.split('/').filter(|name| !name.is_empty()) {
        match lookup(link, ino, name.as_bytes())? {
            Some(attr) if attr.kind == FileKind::Dir => ino = attr.ino,
            _ => return Ok(None),
        }
    }
    Ok(Some(ino))
}

/// Returns the paths and inodes of a directory's subdirectories, or none if it does not exist.
pub fn subdirectories(link: &mut Link, path: &str) -> Result<Vec<(String, InodeId)>> {
    let Some(ino) = find(link, path)? else { return Ok(Vec::new()) };
    let mut found = Vec::new();
    each_page(&mut |op| Ok(link.meta(op)??), ino, |page| {
        let directories = page.into_iter().filter(|entry| entry.attr.kind == FileKind::Dir);
        found.extend(
            directories.map(|entry| (format!("{path}/{}", String::from_utf8_lossy(&entry.name)), entry.attr.ino)),
        );
        Ok(())
    })?;
    Ok(found)
}

/// Whether a directory exists, and has entries that are not directories.
pub fn has_files(link: &mut Link, path: &str) -> Result<bool> {
    let Some(ino) = find(link, path)? else { return Ok(false) };
    let mut pages = DirReader::of(ino);
    while let Some(entries) = pages.next_with(&mut |op| Ok(link.meta(op)??))? {
        if entries.iter().any(|entry| entry.attr.kind != FileKind::Dir) {
            return Ok(true);
        }
    }
    Ok(false)
}

pub(super) fn each_page(
    run: &mut dyn FnMut(MetaOp) -> Result<MetaOutcome>,
    ino: InodeId,
    mut visit: impl FnMut(Vec<DirEntry>) -> Result<()>,
) -> Result<()> {
    let mut pages = DirReader::of(ino);
    while let Some(entries) = pages.next_with(&mut *run)? {
        visit(entries)?;
    }
    Ok(())
}

/// Returns the directories above a normalized path, from the top, without the root.
pub fn parents(path: &str) -> impl Iterator<Item = &str> {
    path.match_indices('/').map(|(end, _)| &path[..end]).filter(|parent| !parent.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_has_one_form() {
        assert_eq!(normalize("//a/./b c/").unwrap(), "/a/b c");
        assert!(["/", "/.", "a", "/a/../b", "/a\0"].iter().all(|path| normalize(path).is_err()));
    }
}
