//! The names of snapshots, which have the form `VOLUME@NAME`.

use anyhow::Result;
use session::ensure_as;
use session::error::{ErrorKind, OrError};

pub use wire::volume::backups::{BACKUP_PREFIX, is_backup_base};

/// Whether a backup or a mirror has taken the snapshot for its own use.
pub fn is_internal(name: &str) -> bool {
    is_backup_base(name) || wire::volume::mirrors::is_mirror_snapshot(name)
}

/// Splits `VOLUME@NAME`, and checks both parts.
pub fn parse_name(text: &str) -> Result<(&str, &str)> {
    let (volume, name) = volume::split_name(text)
        .or_error(ErrorKind::InvalidInput, || format!("`{text}` is not of the form VOLUME@NAME"))?;
    volume::check_name(volume)?;
    check_name(name).map(|()| (volume, name))
}

pub fn check_name(name: &str) -> Result<()> {
    ensure_as!(
        InvalidInput,
        wire::file_snapshots::is_valid_name(name),
        "invalid snapshot name `{name}`: use 1 to {} characters from a-z, A-Z, 0-9, `.`, `_` and `-`, starting with a letter or \
         a digit",
        wire::file_snapshots::NAME_MAX
    );
    Ok(())
}

/// Checks the name of a volume or of a snapshot.
pub fn check_device_name(name: &str) -> Result<()> {
    if volume::split_name(name).is_some() { parse_name(name).map(drop) } else { Ok(volume::check_name(name)?) }
}

pub fn describe_missing(volume: &str, name: &str) -> String {
    format!("snapshot `{volume}@{name}` does not exist; `pstorage volume snapshots {volume}` lists those that do")
}
