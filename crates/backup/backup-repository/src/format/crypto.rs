//! Authenticated encryption with AES-256-CTR and Poly1305-AES. A sealed message is a nonce, the cipher text and a tag.

use super::json;
use crate::Corruption;
use aes::cipher::{BlockCipherEncrypt, KeyInit, KeyIvInit, StreamCipher};
use ring::rand::{SecureRandom, SystemRandom};
use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq;
use zeroize::{Zeroize, Zeroizing};

/// The bytes that sealing adds.
pub const OVERHEAD: usize = 32;

#[derive(Serialize, Deserialize)]
pub struct Key {
    mac: MacKey,
    #[serde(with = "json::base64")]
    encrypt: [u8; 32],
}

#[derive(Default, Serialize, Deserialize)]
struct MacKey {
    /// Encrypts the nonce.
    #[serde(with = "json::base64")]
    k: [u8; 16],
    /// The multiplier, which Poly1305 clamps when it is used.
    #[serde(with = "json::base64")]
    r: [u8; 16],
}

pub fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).expect("the kernel provides random numbers");
    bytes
}

impl Key {
    pub fn generate() -> Self {
        Self::from_bytes(&Zeroizing::new(random()))
    }

    pub fn from_bytes(bytes: &[u8; 64]) -> Self {
        let mut key = Self { mac: MacKey::default(), encrypt: [0; 32] };
        key.encrypt.copy_from_slice(&bytes[..32]);
        key.mac.k.copy_from_slice(&bytes[32..48]);
        key.mac.r.copy_from_slice(&bytes[48..]);
        key
    }

    pub fn seal(&self, plain: &[u8]) -> Vec<u8> {
        let nonce: [u8; 16] = random();
        let mut sealed = Vec::with_capacity(plain.len() + OVERHEAD);
        sealed.extend_from_slice(&nonce);
        sealed.extend_from_slice(plain);
        let text = &mut sealed[nonce.len()..];
        self.apply_keystream(&nonce, text);
        let tag = self.tag(&nonce, text);
        sealed.extend_from_slice(&tag);
        sealed
    }

    pub fn open(&self, sealed: &[u8]) -> Result<Vec<u8>, Corruption> {
        let (nonce, rest) = sealed.split_first_chunk().ok_or(Corruption::Size)?;
        let (text, tag) = rest.split_last_chunk::<16>().ok_or(Corruption::Size)?;
        if !bool::from(self.tag(nonce, text).ct_eq(tag)) {
            return Err(Corruption::Authentication);
        }
        let mut plain = text.to_vec();
        self.apply_keystream(nonce, &mut plain);
        Ok(plain)
    }

    fn apply_keystream(&self, nonce: &[u8; 16], text: &mut [u8]) {
        ctr::Ctr128BE::<aes::Aes256Enc>::new((&self.encrypt).into(), nonce.into()).apply_keystream(text);
    }

    fn tag(&self, nonce: &[u8; 16], text: &[u8]) -> [u8; 16] {
        let mut pad = aes::Block::from(*nonce);
        aes::Aes128Enc::new((&self.mac.k).into()).encrypt_block(&mut pad);
        let mut key = Zeroizing::new([0; 32]);
        key[..16].copy_from_slice(&self.mac.r);
        key[16..].copy_from_slice(&pad);
        poly1305::Poly1305::new((&*key).into()).compute_unpadded(text).into()
    }
}

impl Drop for Key {
    fn drop(&mut self) {
        self.encrypt.zeroize();
        self.mac.k.zeroize();
        self.mac.r.zeroize();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_changed_or_missing_byte_is_detected() {
        let key = Key::generate();
        let sealed = key.seal(&[7; 40]);
        assert_eq!(key.open(&sealed).unwrap(), [7; 40]);
        for position in 0..sealed.len() {
            let mut changed = sealed.clone();
            changed[position] ^= 1;
            assert_eq!(key.open(&changed), Err(Corruption::Authentication));
            assert!(key.open(&sealed[..position]).is_err());
        }
    }
}
