//! The transient attributes of this node. Each is a file, so that agents can read and change them without the cluster.

use anyhow::{Context, Result, ensure};
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

/// The manager reports no more attributes than this, and no longer values.
const ATTRIBUTES_MAX: usize = 256;
pub const VALUE_BYTES_MAX: usize = 1024;
const NAME_BYTES_MAX: usize = 255;

pub fn check_name(name: &str) -> Result<()> {
    let is_valid = !name.is_empty() && !name.starts_with('.') && !name.contains('/');
    ensure!(is_valid, "invalid name `{name}`: it must not start with `.` or contain `/`");
    ensure!(name.len() <= NAME_BYTES_MAX, "invalid name `{name}`: it must have at most {NAME_BYTES_MAX} bytes");
    Ok(())
}

/// Sets an attribute, or without a value deletes it.
pub fn store(dir: &Path, name: &str, value: Option<&str>) -> Result<()> {
    check_name(name)?;
    let (file, temporary) = (dir.join(name), dir.join(format!(".{}", std::process::id())));
    let result = match value {
        Some(value) => fs::write(&temporary, value).and_then(|()| fs::rename(&temporary, &file)),
        None if file.exists() => fs::remove_file(&file),
        None => Ok(()),
    };
    result.with_context(|| format!("failed to write `{}`; run as root on a node of the cluster", file.display()))
}

pub(crate) fn read(dir: &Path) -> BTreeMap<String, String> {
    let read = |file: fs::DirEntry| {
        let name = file.file_name().into_string().ok().filter(|name| !name.starts_with('.'))?;
        Some((name, fs::read_to_string(file.path()).ok().filter(|value| value.len() <= VALUE_BYTES_MAX)?))
    };
    fs::read_dir(dir).into_iter().flatten().flatten().filter_map(read).take(ATTRIBUTES_MAX).collect()
}
