//! The names of snapshots, which have the form `VOLUME@NAME`.

use anyhow::Result;
use session::ensure_as;
use session::error::{ErrorKind, OrError};

/// Starts the name of a snapshot that is kept only to find the changes for the volume's next backup.
pub const BACKUP_PREFIX: &str = "pstorage-backup.";

/// Whether the name consists of [`BACKUP_PREFIX`] and two groups of eight hexadecimal digits.
pub fn is_backup_base(name: &str) -> bool {
    let is_group = |text: &str| text.len() == 8 && text.bytes().all(|digit| digit.is_ascii_hexdigit());
    name.strip_prefix(BACKUP_PREFIX)
        .and_then(|rest| rest.split_once('.'))
        .is_some_and(|(a, b)| is_group(a) && is_group(b))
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
