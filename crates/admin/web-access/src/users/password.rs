//! Hashes and checks the passwords of users.

use super::WebUser;
use anyhow::Result;
use argon2::{Algorithm, Argon2, Params, Version};
use serde::{Deserialize, Serialize};
use session::ensure_as;
use std::ops::RangeInclusive;
use std::sync::Mutex;

pub const PASSWORD_CHARS: RangeInclusive<usize> = 8..=256;
/// The second recommendation of RFC 9106, as for the cluster password. Both values are part of the stored format.
const MEMORY_KIB: u32 = 64 << 10;
const PASSES: u32 = 3;

/// A process computes one hash at a time, so that logins cannot take the memory and the CPUs of a storage host.
static HASHING: Mutex<()> = Mutex::new(());

#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct PasswordHash {
    salt: String,
    argon2id: String,
}

impl std::fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PasswordHash").finish_non_exhaustive()
    }
}

impl PasswordHash {
    pub fn new(password: &str) -> Result<PasswordHash> {
        let (least, most) = PASSWORD_CHARS.into_inner();
        let has_valid_length = PASSWORD_CHARS.contains(&password.chars().count());
        ensure_as!(InvalidInput, has_valid_length, "a password must have {least} to {most} characters");
        PasswordHash::compute(password, &format!("{:032x}", host::random::nonzero_u128()?))
    }

    fn compute(password: &str, salt: &str) -> Result<PasswordHash> {
        let (_turn, mut output) = (HASHING.lock(), [0; 32]);
        Params::new(MEMORY_KIB, PASSES, 1, None)
            .map(|params| Argon2::new(Algorithm::Argon2id, Version::V0x13, params))
            .and_then(|argon2| argon2.hash_password_into(password.as_bytes(), salt.as_bytes(), &mut output))
            .map_err(|e| anyhow::anyhow!("failed to hash the password: {e}"))?;
        Ok(PasswordHash { salt: salt.into(), argon2id: data_encoding::HEXLOWER.encode(&output) })
    }
}

/// It takes as long for an unknown or locked user, so that a login does not reveal which names exist. The salt is secret, so
/// the timing of the comparison reveals nothing either.
pub fn is_password_of(user: Option<&WebUser>, password: &str) -> bool {
    let stored = user.and_then(|user| user.hash.as_ref());
    let salt = stored.map_or("no such user", |hash| &hash.salt);
    PasswordHash::compute(password, salt).is_ok_and(|hash| Some(&hash) == stored)
}
