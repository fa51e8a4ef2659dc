//! The text with which a cluster becomes the peer of another.

use anyhow::Result;
use data_encoding::BASE64URL_NOPAD;
use serde::{Deserialize, Serialize};
use session::error::{ErrorKind, OrError};
use std::fmt;
use trust::Key;
use trust::key::NewKey;

const PREFIX: &str = "psm1";
const CHECKSUM_LEN: usize = 4;

/// It has a key whose only use is to fetch the permanent key once. `Display` prints that secret.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    pub(crate) addresses: Vec<String>,
    pub(crate) private: Vec<u8>,
    pub(crate) certificate: Vec<u8>,
    pub(crate) authority: Vec<u8>,
}

impl Token {
    pub(crate) fn key(&self) -> Result<Key> {
        Ok(NewKey::decode(&self.private)?.with_certificate(self.certificate.clone(), self.authority.clone())?)
    }

    /// Ignores white space, which a wrapped line adds.
    pub fn parse(text: &str) -> Result<Token> {
        let text = String::from_iter(text.trim_start_matches('\u{feff}').split_whitespace());
        let encoded = text.strip_prefix(PREFIX).or_error(ErrorKind::InvalidInput, || {
            format!("that is not a mirror token, which starts with `{PREFIX}`; get one with `pstorage mirror peer token` in the other cluster")
        })?;
        let decode = || {
            let bytes = BASE64URL_NOPAD.decode(encoded.as_bytes()).ok()?;
            let (body, checksum) = bytes.split_last_chunk::<CHECKSUM_LEN>()?;
            postcard::from_bytes(body).ok().filter(|_| trust::digest(body).starts_with(checksum))
        };
        decode().or_error(
            ErrorKind::InvalidInput,
            || "the token is incomplete or has a wrong character; copy all of it again",
        )
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = postcard::to_vec(self).map_err(|_| fmt::Error)?;
        bytes.extend_from_slice(&trust::digest(&bytes)[..CHECKSUM_LEN]);
        write!(f, "{PREFIX}{}", BASE64URL_NOPAD.encode(&bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{assert_refused, invitation};

    #[test]
    fn a_token_survives_wrapped_lines_and_a_byte_order_mark() {
        let token = invitation().1;
        let text = token.to_string();
        let wrapped = format!("\u{feff} {}\r\n  {}\n", &text[..80], &text[80..]);
        assert!(Token::parse(&text).unwrap() == token);
        assert!(Token::parse(&wrapped).unwrap() == token);
    }

    #[test]
    fn each_truncation_and_each_wrong_character_is_noticed() {
        let text = invitation().1.to_string();
        for position in PREFIX.len()..text.len() {
            let (start, rest) = text.split_at(position);
            let other = if rest.starts_with('A') { 'B' } else { 'A' };
            for wrong in [start.to_owned(), format!("{start}{other}{}", &rest[1..])] {
                assert_refused(Token::parse(&wrong), ErrorKind::InvalidInput, "incomplete or has a wrong character");
            }
        }
        assert_refused(Token::parse(&text[1..]), ErrorKind::InvalidInput, "not a mirror token");
    }
}
