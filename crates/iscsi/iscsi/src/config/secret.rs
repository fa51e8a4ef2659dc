//! A CHAP secret, which formatting never shows.

use super::Error;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::ops::RangeInclusive;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Secret(String);

impl Secret {
    /// In bytes. RFC 7143, 9.2.1, requires 96 bits on connections without encryption.
    pub const LENGTH: RangeInclusive<usize> = 12..=255;

    pub fn new(text: String) -> Result<Secret, Error> {
        if text.contains(char::is_control) {
            return Err(Error::SecretCharacters);
        }
        if Secret::LENGTH.contains(&text.len()) { Ok(Secret(text)) } else { Err(Error::SecretLength) }
    }

    pub(crate) fn expose(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

impl TryFrom<String> for Secret {
    type Error = Error;

    fn try_from(text: String) -> Result<Secret, Error> {
        Secret::new(text)
    }
}

impl fmt::Display for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<secret>")
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
