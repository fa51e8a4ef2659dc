//! The syntax of target names, iSCSI names (RFC 7143, 4.2.7) and CHAP user names.

use super::Error;
use crate::text::NAME_MAX;

pub(super) const T10_DEV_ID_MAX: usize = wire::coordination::locks::NAME_MAX - multipath::LOCKSPACE_PREFIX.len();

pub(super) fn check_target_name(name: &str) -> Result<(), Error> {
    let is_alphanumeric = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let is_valid = name.len() <= 63
        && name.starts_with(is_alphanumeric)
        && name.chars().all(|c| is_alphanumeric(c) || ".-".contains(c));
    if is_valid { Ok(()) } else { Err(Error::InvalidName(name.to_owned())) }
}

/// Returns the name in lower case, in which iSCSI names are compared.
pub(super) fn normalise_iscsi_name(name: &str) -> Result<String, Error> {
    let lower = name.to_ascii_lowercase();
    let is_hex = |digits: &str| digits.bytes().all(|b| b.is_ascii_hexdigit());
    let is_valid = match lower.split_once('.') {
        Some(("iqn", rest)) => is_qualified_name(rest),
        Some(("eui", digits)) => digits.len() == 16 && is_hex(digits),
        Some(("naa", digits)) => matches!(digits.len(), 16 | 32) && is_hex(digits),
        _ => false,
    };
    if is_valid && lower.len() <= NAME_MAX { Ok(lower) } else { Err(Error::InvalidIscsiName(name.to_owned())) }
}

/// The RFC has no underscore, but initiators build their names from host names that contain one.
fn is_qualified_name(text: &str) -> bool {
    let Some((date, authority)) = text.split_once('.') else { return false };
    date.len() == 7
        && date.bytes().enumerate().all(|(at, b)| if at == 4 { b == b'-' } else { b.is_ascii_digit() })
        && authority.starts_with(|c: char| c.is_ascii_alphanumeric())
        && authority.chars().all(|c| c.is_ascii_alphanumeric() || ".-:_".contains(c))
}

pub(super) fn check_user(user: &str) -> Result<(), Error> {
    let is_valid = (1..=255).contains(&user.len()) && !user.contains(char::is_control);
    if is_valid { Ok(()) } else { Err(Error::InvalidUser(user.to_owned())) }
}

/// The id must fit into the name of a lockspace.
pub(super) fn check_t10_dev_id(id: &str) -> Result<(), Error> {
    let is_valid = (1..=T10_DEV_ID_MAX).contains(&id.len())
        && id.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-:+".contains(&byte));
    if is_valid { Ok(()) } else { Err(Error::InvalidT10DevId(id.to_owned())) }
}
