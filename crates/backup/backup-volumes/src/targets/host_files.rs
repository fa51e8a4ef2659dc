//! The targets that this host has. Each is a private file in the configuration directory.

use super::check_name;
use super::record::Record;
use anyhow::{Context, Result, anyhow};
use serde::Serialize;
use session::cluster::config_dirs;
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

pub fn directory() -> PathBuf {
    config_dirs()[0].join("backup-targets")
}

/// A service that runs as another user has no targets of its own.
fn is_hidden() -> bool {
    fs::read_dir(directory()).is_err_and(|e| matches!(e.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied))
}

pub fn find(name: &str) -> Result<Option<Record>> {
    if is_hidden() {
        return Ok(None);
    }
    let path = directory().join(name);
    let text = input::config::read(&path).map_err(|why| anyhow!("cannot read `{}`: {why}", path.display()))?;
    text.map(|text| Record::decode(text.as_bytes(), &format!("`{}`", path.display()))).transpose()
}

pub fn all() -> Result<BTreeMap<String, Record>> {
    let mut all = BTreeMap::new();
    if !is_hidden() {
        let entries = fs::read_dir(directory()).with_context(|| format!("cannot read `{}`", directory().display()))?;
        let names = entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
        for name in names.filter(|name| check_name(name).is_ok()) {
            all.extend(find(&name)?.map(|record| (name, record)));
        }
    }
    Ok(all)
}

pub fn save(name: &str, record: &impl Serialize) -> Result<()> {
    let write = || {
        fs::create_dir_all(&config_dirs()[0])?;
        DirBuilder::new().recursive(true).mode(0o700).create(directory())?;
        // It has mode 0600, and a name that no target can have.
        let mut file = tempfile::NamedTempFile::with_prefix_in(".", directory())?;
        writeln!(file, "{}", serde_json::to_string_pretty(record)?)?;
        file.as_file().sync_all()?;
        file.persist(directory().join(name))?;
        anyhow::Ok(File::open(directory())?.sync_all()?)
    };
    write().with_context(|| format!("cannot store the target in `{}`", directory().display()))
}

/// Returns whether the file existed.
pub fn remove(name: &str) -> Result<bool> {
    match fs::remove_file(directory().join(name)) {
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(false),
        result => result.map(|()| true).with_context(|| format!("cannot remove backup target `{name}`")),
    }
}
