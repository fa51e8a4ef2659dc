//! The `key=value` text of login and text PDUs (RFC 7143, 6.1), which may span several PDUs in either direction.

use bytes::Bytes;
use data_encoding::{BASE64, HEXLOWER_PERMISSIVE};
use std::fmt::Display;

/// The longest iSCSI name, in bytes.
pub(crate) const NAME_MAX: usize = 223;
const KEY_MAX: usize = 63;
/// The longest text of one request.
const TEXT_MAX: usize = 64 << 10;
const PAIRS_MAX: usize = 256;

/// The keys and values of a request, in their order.
#[derive(Debug, Default)]
pub(crate) struct Pairs(Vec<(String, String)>);

impl Pairs {
    pub fn get(&self, key: &str) -> Option<&str> {
        self.iter().find(|pair| pair.0 == key).map(|(_, value)| value)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(key, value)| (key.as_str(), value.as_str()))
    }
}

/// A request that is being received, and the part of a reply that has not been sent.
#[derive(Debug, Default)]
pub(crate) struct Exchange {
    request: Vec<u8>,
    reply: Vec<u8>,
}

impl Exchange {
    pub fn append(&mut self, data: &[u8]) -> Result<(), &'static str> {
        if self.has_reply() && !data.is_empty() {
            return Err("the initiator sent text before it had fetched the whole reply");
        }
        if self.request.len() + data.len() > TEXT_MAX {
            return Err("the text of a request exceeds 64 KiB");
        }
        self.request.extend(data);
        Ok(())
    }

    pub fn take_request(&mut self) -> Result<Pairs, &'static str> {
        let mut pairs = Pairs::default();
        let request = std::mem::take(&mut self.request);
        for pair in String::from_utf8_lossy(&request).split('\0').filter(|pair| !pair.is_empty()) {
            let (key, value) = pair.split_once('=').ok_or("a text entry has no `=`")?;
            if key.is_empty() || key.len() > KEY_MAX || !key.bytes().all(|b| b.is_ascii_graphic()) {
                return Err("a key is empty, too long or not ASCII");
            }
            if pairs.0.len() == PAIRS_MAX {
                return Err("a request has more than 256 keys");
            }
            match pairs.get(key) {
                Some(earlier) if earlier != value => return Err("a key has two values"),
                Some(_) => {}
                None => pairs.0.push((key.to_owned(), value.to_owned())),
            }
        }
        Ok(pairs)
    }

    pub fn reply(&mut self, key: &str, value: impl Display) {
        self.reply.extend(format!("{key}={value}\0").bytes());
    }

    pub fn has_reply(&self) -> bool {
        !self.reply.is_empty()
    }

    /// Removes at most `limit` bytes from the start of the reply.
    pub fn take_reply(&mut self, limit: u32) -> Bytes {
        self.reply.drain(..self.reply.len().min(limit as usize)).collect()
    }
}

fn strip_prefix<'a>(value: &'a str, prefix: &str) -> Option<&'a str> {
    value.split_at_checked(prefix.len()).filter(|(start, _)| start.eq_ignore_ascii_case(prefix)).map(|(_, rest)| rest)
}

pub(crate) fn parse_number(value: &str) -> Option<u32> {
    strip_prefix(value, "0x").map_or_else(|| value.parse(), |digits| u32::from_str_radix(digits, 16)).ok()
}

/// Parses a binary value in hexadecimal or base64.
pub(crate) fn parse_binary(value: &str) -> Option<Vec<u8>> {
    match strip_prefix(value, "0x") {
        // An odd number of digits implies a leading zero.
        Some(digits) => HEXLOWER_PERMISSIVE.decode([&"0"[..digits.len() % 2], digits].concat().as_bytes()).ok(),
        None => BASE64.decode(strip_prefix(value, "0b")?.as_bytes()).ok(),
    }
}

pub(crate) fn format_binary(bytes: &[u8]) -> String {
    format!("0x{}", HEXLOWER_PERMISSIVE.encode(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_may_use_every_encoding() {
        assert_eq!(["4096", "0X1f", "0x", "-1"].map(parse_number), [Some(4096), Some(31), None, None]);
        assert_eq!(parse_binary("0xA0b"), Some(vec![0x0a, 0x0b]));
        assert_eq!(parse_binary("0BAQI="), Some(vec![1, 2]));
        assert_eq!(["0xé", "é", "12", "0b?"].map(parse_binary), [None, None, None, None]);
    }
}
