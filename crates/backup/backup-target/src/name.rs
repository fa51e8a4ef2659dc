//! The object names that mean the same in a path and in a URL, and cannot leave the target.

use crate::ErrorKind;

pub fn check(name: &str) -> Result<(), ErrorKind> {
    let has_safe_characters = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/._-".contains(&byte));
    let has_plain_parts = name.split('/').all(|part| !matches!(part, "" | "." | ".."));
    if has_safe_characters && has_plain_parts { Ok(()) } else { Err(ErrorKind::InvalidName) }
}
