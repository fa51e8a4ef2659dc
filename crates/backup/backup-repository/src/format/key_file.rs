//! A key file, which holds the master key encrypted with one password.

use super::crypto::{Key, random};
use super::json;
use crate::Corruption;
use backup_target::Secret;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

/// Nothing authenticates scrypt's parameters, so they must not be able to demand unlimited memory or time.
const MAX_MEMORY: u128 = 1 << 30;
const MAX_WORK: u128 = 4 * MAX_MEMORY;

#[derive(Serialize, Deserialize)]
pub struct KeyFile {
    #[serde(skip_deserializing)]
    created: String,
    #[serde(skip_deserializing)]
    hostname: String,
    kdf: Kdf,
    #[serde(rename = "N")]
    n: u32,
    r: u32,
    p: u32,
    #[serde(with = "json::base64")]
    salt: Vec<u8>,
    #[serde(with = "json::base64")]
    data: Vec<u8>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Kdf {
    Scrypt,
}

impl KeyFile {
    pub fn new(master: &Key, password: &Secret, cost: u8, hostname: &str, now: Timestamp) -> Self {
        let mut file = Self {
            created: now.to_string(),
            hostname: hostname.into(),
            kdf: Kdf::Scrypt,
            n: 1 << cost,
            r: 8,
            p: 2,
            salt: random::<64>().into(),
            data: Vec::new(),
        };
        let key = file.derive(password).expect("the cost was checked with the options");
        file.data = key.seal(&Zeroizing::new(json::encode(master)));
        file
    }

    /// Returns the master key, or `None` for a wrong password.
    pub fn open(&self, password: &Secret) -> Result<Option<Key>, Corruption> {
        match self.derive(password).ok_or(Corruption::Malformed)?.open(&self.data) {
            Err(Corruption::Authentication) => Ok(None),
            plain => json::decode(&Zeroizing::new(plain?)).map(Some),
        }
    }

    fn derive(&self, password: &Secret) -> Option<Key> {
        let [n, r, p] = [self.n, self.r, self.p].map(u128::from);
        if !n.is_power_of_two() || 128 * r * n.max(p) > MAX_MEMORY || 128 * r * n * p > MAX_WORK {
            return None;
        }
        let mut bytes = Zeroizing::new([0; 64]);
        let parameters = scrypt::Params::new(n.ilog2() as u8, self.r, self.p).ok()?;
        scrypt::scrypt(password.expose().as_bytes(), &self.salt, &parameters, &mut *bytes).ok()?;
        Some(Key::from_bytes(&bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreasonable_parameters_are_rejected() {
        let password = Secret::new("password");
        for (n, r, p) in [(0, 8, 1), (3, 8, 1), (1 << 31, 8, 1), (2, 0, 1), (2, 8, 0), (1 << 15, 8, 1 << 15)] {
            let file = KeyFile { n, r, p, ..KeyFile::new(&Key::generate(), &password, 1, "", Timestamp::UNIX_EPOCH) };
            assert_eq!(file.open(&password).err(), Some(Corruption::Malformed));
        }
    }
}
