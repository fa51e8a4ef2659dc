//! The names of snapshots, which have the form `VOLUME@NAME`.

use anyhow::Result;
use session::ensure_as;
use session::error::{ErrorKind, OrError};
use std::collections::BTreeMap;
use wire::file_snapshots::GROUP_MAX;

pub use wire::volume::backups::{BACKUP_PREFIX, is_backup_base};
pub use wire::volume::is_internal_snapshot as is_internal;

/// Splits `VOLUME@NAME`, and checks both parts.
pub fn parse_name(text: &str) -> Result<(&str, &str)> {
    let (volume, name) = volume::split_name(text)
        .or_error(ErrorKind::InvalidInput, || format!("`{text}` is not of the form VOLUME@NAME"))?;
    volume::check_name(volume)?;
    check_name(name).map(|()| (volume, name))
}

/// Returns the name of the snapshot for each volume. The order of the volumes is also that of their locks, so that two commands
/// cannot wait for each other.
pub(super) fn parse_group<'a>(wanted: &[&'a str]) -> Result<BTreeMap<&'a str, &'a str>> {
    let names = wanted.iter().map(|text| parse_name(text)).collect::<Result<BTreeMap<_, _>>>()?;
    ensure_as!(InvalidInput, names.len() == wanted.len(), "a volume is named twice; take one snapshot of each");
    ensure_as!(InvalidInput, names.len() <= GROUP_MAX, "at most {GROUP_MAX} volumes can be named at once");
    Ok(names)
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::assert_refused;
    use ErrorKind::InvalidInput;

    #[test]
    fn both_parts_of_a_name_are_checked() {
        assert_eq!(parse_name("vm-1.0@a_B").unwrap(), ("vm-1.0", "a_B"));
        let longest = format!("v@{}", "s".repeat(wire::file_snapshots::NAME_MAX));
        parse_name(&longest).unwrap();
        check_device_name("v").unwrap();
        assert_refused(parse_name("v"), InvalidInput, "not of the form VOLUME@NAME");
        assert_refused(check_device_name("a/b"), InvalidInput, "invalid volume name");
        for (name, text) in [
            ("@s", "invalid volume name"),
            ("a/b@s", "invalid volume name"),
            ("v@", "invalid snapshot name"),
            ("v@x/y", "invalid snapshot name"),
            ("v@.s", "invalid snapshot name"),
            ("v@s@t", "invalid snapshot name"),
            (&format!("{longest}s"), "invalid snapshot name"),
        ] {
            assert_refused(parse_name(name), InvalidInput, text);
            assert_refused(check_device_name(name), InvalidInput, text);
        }
    }

    #[test]
    fn a_group_has_each_volume_once_in_the_order_of_the_locks() {
        assert_eq!(Vec::from_iter(parse_group(&["b@x", "a@y"]).unwrap()), [("a", "y"), ("b", "x")]);
        assert_refused(parse_group(&["a@x", "a@y"]), InvalidInput, "named twice");
        let many = Vec::from_iter((0..=GROUP_MAX).map(|n| format!("v{n}@s")));
        let many = Vec::from_iter(many.iter().map(String::as_str));
        parse_group(&many[1..]).unwrap();
        assert_refused(parse_group(&many), InvalidInput, "at most 64 volumes");
    }

    #[test]
    fn a_name_that_only_resembles_that_of_a_backup_or_a_mirror_belongs_to_the_user() {
        for (name, expected) in [
            ("pstorage-backup.0123abcd.89abcdef", true),
            ("pstorage-mirror.0123456789abcdef", true),
            ("pstorage-backup.mine", false),
            ("pstorage-mirror.1", false),
        ] {
            assert_eq!(is_internal(name), expected, "{name}");
        }
    }
}
