//! Deletes a stopped server's repository. Files that pstorage has not created stay, and so does the directory.

use crate::registry::Kind;
use crate::{backups, former_members, journal, ledger_file, repo, space, syslog, trust_setup};
use anyhow::{Context, Result};
use chunk_store::JournalFile;
use std::io::ErrorKind;
use std::path::Path;

/// What a repository has besides its configuration file, its store and its backups.
const FILES: [&str; 8] = [
    host::lock::LOCK_NAME,
    session::known_paths::FILE,
    session::leader::TOKEN_FILE,
    former_members::FILE,
    ledger_file::FILE,
    space::BALLAST,
    syslog::POSITION_FILE,
    trust_setup::FILE,
];

/// Whether `name` is `file`, or a temporary file that an interrupted replacement of it has left.
pub fn is_version_of(file: &str, name: &str) -> bool {
    let is_temporary = |suffix: &str| suffix.split('.').all(|part| part.parse::<u64>().is_ok());
    name.strip_prefix(file).is_some_and(|rest| rest.is_empty() || rest.strip_prefix('.').is_some_and(is_temporary))
}

/// Deletes the entries of a directory whose names `is_own` accepts, with their content. It follows no link.
pub fn remove_entries(dir: &Path, is_own: impl Fn(&str) -> bool) -> Result<()> {
    let entries = match std::fs::read_dir(dir) {
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(()),
        result => result.with_context(|| format!("failed to read `{}`", dir.display()))?,
    };
    for entry in entries {
        let entry = entry.with_context(|| format!("failed to read `{}`", dir.display()))?;
        if entry.file_name().to_str().is_some_and(&is_own) {
            let (path, is_dir) = (entry.path(), entry.file_type().is_ok_and(|kind| kind.is_dir()));
            let removed = if is_dir { std::fs::remove_dir_all(&path) } else { std::fs::remove_file(&path) };
            removed.with_context(|| format!("failed to remove `{}`", path.display()))?;
        }
    }
    Ok(())
}

/// The configuration file goes last, so that a repetition still knows whose files these are.
pub fn repository(dir: &Path) -> Result<()> {
    for external in journal::external_dirs(dir) {
        remove_entries(&external, JournalFile::is_name)?;
        _ = std::fs::remove_dir(external);
    }
    let backups = dir.join(backups::DIRECTORY);
    remove_entries(&backups, |name| name.starts_with(backups::PREFIX) || name == "partial")?;
    _ = std::fs::remove_dir(backups);
    let is_store = |name: &str| dir.join(name) == repo::store_dir(dir) || name == "store.new";
    remove_entries(dir, |name| is_store(name) || FILES.iter().any(|file| is_version_of(file, name)))?;
    remove_entries(dir, |name| [Kind::Mds, Kind::Cs].iter().any(|kind| is_version_of(kind.config_file(), name)))
}
