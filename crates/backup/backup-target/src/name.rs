//! The object names that mean the same in a path and in a URL, and cannot leave the target.

use crate::ErrorKind;

pub fn check(name: &str) -> Result<(), ErrorKind> {
    let has_safe_characters = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/._-".contains(&byte));
    let has_plain_parts = name.split('/').all(|part| !matches!(part, "" | "." | ".."));
    if has_safe_characters && has_plain_parts { Ok(()) } else { Err(ErrorKind::InvalidName) }
}

/// Checks the directory of a repository within a bucket. restic reads its location as a URL, in which some characters are special.
pub fn check_prefix(prefix: &str) -> Result<(), ErrorKind> {
    let has_safe_characters = !prefix.contains(|c: char| c.is_control() || "%?#\\".contains(c));
    let has_plain_parts = prefix.split('/').all(|part| !matches!(part, "" | "." | ".."));
    let rule = "it must not contain `%`, `?`, `#`, `\\`, control characters, or the parts `.` and `..`";
    if has_safe_characters && has_plain_parts { Ok(()) } else { Err(ErrorKind::InvalidSetting(rule)) }
}

/// Encodes a key for the path of a URL, in the only form that an S3 signature allows.
pub fn encode(key: &str) -> String {
    let encode_byte = |byte: u8| match byte.is_ascii_alphanumeric() || b"/._-~".contains(&byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    key.bytes().map(encode_byte).collect()
}
