//! Sealed frames, which an attacker on the path cannot read, and cannot modify, replay, drop or reorder without
//! detection. See `docs/internals/formats/sealed-frames.md`, which includes test vectors.
//!
//! The layout is `prefix | tag of each piece of the payload | frame header and body | tag | payload`. The cipher is
//! AES-128-GCM (NIST SP 800-38D) with one key per direction. Nonces come from a counter, so the position of each sealed
//! part in the stream is authenticated too.

use crate::admission::Refusal;
use ring::aead::{AES_128_GCM, Aad, LessSafeKey, Nonce, Tag, UnboundKey};
use ring::hkdf::{HKDF_SHA256, KeyType, Prk};

/// The size of the unencrypted prefix in bytes.
pub const PREFIX_LEN: usize = 16;
/// The size of an authentication tag in bytes.
pub const TAG_LEN: usize = 16;
/// Payloads are sealed in pieces of this many bytes, so that each piece stays in the CPU cache while it is copied and
/// encrypted, or received and decrypted.
pub const PIECE: usize = 64 << 10;
/// The version of the sealed frame format.
pub const SEALED_VERSION: u32 = 1;
const MAGIC: u32 = 0x5053_4630 + SEALED_VERSION; // "PSF1"
/// The first byte of a sealed frame on the wire. No TLS record starts with it.
pub const FIRST_BYTE: u8 = MAGIC.to_le_bytes()[0];
/// The approximate number of 16-byte blocks encrypted under one key (64 GiB). This keeps an attacker's advantage in
/// distinguishing AES from random below 2^-64 (SP 800-38D, section 8; RFC 8446, section 5.5).
const REKEY_AFTER_BLOCKS: u64 = 1 << 32;

/// The unencrypted prefix of a frame, which holds its lengths.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Prefix {
    /// The length of the frame header and body in bytes.
    pub head: u32,
    /// The length of the payload in bytes.
    pub payload: u32,
}
impl Prefix {
    /// Returns the prefix of a frame with this head and payload.
    pub fn of(head: &[u8], payload: &[u8]) -> Prefix {
        let len = |b: &[u8]| u32::try_from(b.len()).expect("the frame size is limited to far less than 4 GiB");
        Prefix { head: len(head), payload: len(payload) }
    }
    pub fn encode(&self) -> [u8; PREFIX_LEN] {
        let mut out = [0; PREFIX_LEN];
        out[..4].copy_from_slice(&MAGIC.to_le_bytes());
        out[4..8].copy_from_slice(&self.head.to_le_bytes());
        out[8..12].copy_from_slice(&self.payload.to_le_bytes());
        out
    }
    /// Decodes a prefix. The lengths are not authenticated yet, so the caller must bound them before allocating.
    pub fn decode(bytes: &[u8; PREFIX_LEN]) -> Option<Prefix> {
        let at = |i: usize| u32::from_le_bytes([bytes[i], bytes[i + 1], bytes[i + 2], bytes[i + 3]]);
        (at(0) == MAGIC && at(12) == 0).then(|| Prefix { head: at(4), payload: at(8) })
    }
    fn pieces(&self) -> usize {
        (self.payload as usize).div_ceil(PIECE)
    }
    /// The number of bytes before the payload, including the prefix.
    pub fn front_len(&self) -> usize {
        self.tags_end() + self.head as usize + TAG_LEN
    }
    fn tags_end(&self) -> usize {
        PREFIX_LEN + TAG_LEN * self.pieces()
    }
}

/// The cipher state of one direction: the current key, and the secret from which the next one is derived.
struct Chain {
    secret: [u8; 32],
    key: LessSafeKey,
    iv: [u8; 12],
    number: u64,
    blocks: u64,
    rekey_after: u64,
}
struct Bytes(usize);
impl KeyType for Bytes {
    fn len(&self) -> usize {
        self.0
    }
}
fn derive<const N: usize>(secret: &[u8; 32], what: &str) -> [u8; N] {
    let mut out = [0; N];
    let prk = Prk::new_less_safe(HKDF_SHA256, secret);
    let info = [b"pstorage sealed ".as_slice(), what.as_bytes()];
    prk.expand(&info, Bytes(N)).and_then(|okm| okm.fill(&mut out)).expect("the length is within the HKDF output limit");
    out
}

impl Chain {
    fn new(secret: [u8; 32], rekey_after: u64) -> Chain {
        let key = UnboundKey::new(&AES_128_GCM, &derive::<16>(&secret, "key")).expect("an AES-128 key has 16 bytes");
        Chain { key: LessSafeKey::new(key), iv: derive(&secret, "iv"), secret, number: 0, blocks: 0, rekey_after }
    }
    /// Switches to the next key if the current one has reached its limit. Called at the start of each frame.
    fn rekey_if_due(&mut self) {
        if self.blocks >= self.rekey_after {
            *self = Chain::new(derive(&self.secret, "next"), self.rekey_after);
        }
    }
    /// The next nonce; RFC 8446, section 5.3.
    fn nonce(&mut self, len: usize) -> Nonce {
        let mut iv = self.iv;
        for (a, b) in iv[4..].iter_mut().zip(self.number.to_be_bytes()) {
            *a ^= b;
        }
        self.number += 1;
        self.blocks += len.div_ceil(16) as u64 + 2;
        Nonce::assume_unique_for_key(iv)
    }
    fn seal(&mut self, with: &[u8], bytes: &mut [u8]) -> Tag {
        let nonce = self.nonce(bytes.len());
        self.key
            .seal_in_place_separate_tag(nonce, Aad::from(with), bytes)
            .expect("a frame is within the AES-GCM size limit")
    }
    fn open(&mut self, with: &[u8], tag: &[u8], bytes: &mut [u8]) -> Result<(), Refusal> {
        let nonce = self.nonce(bytes.len());
        let tag = Tag::try_from(tag).map_err(|_| Refusal::FrameAuthentication)?;
        let done = self.key.open_in_place_separate_tag(nonce, Aad::from(with), tag, bytes, 0..);
        done.map(drop).map_err(|_| Refusal::FrameAuthentication)
    }
}

/// Seals outgoing frames.
pub struct Sealer(Chain);
impl Sealer {
    /// Creates a sealer from the secret for the sending direction.
    pub fn new(secret: [u8; 32]) -> Sealer {
        Sealer(Chain::new(secret, REKEY_AFTER_BLOCKS))
    }
    /// For tests: switches keys after `blocks` 16-byte blocks.
    pub fn with_rekey_limit(secret: [u8; 32], blocks: u64) -> Sealer {
        Sealer(Chain::new(secret, blocks))
    }
    /// Seals a frame and returns the part that precedes the payload. The encrypted payload is written to `out`, which
    /// must be as long as `payload` and is sent next.
    pub fn seal(&mut self, head: &[u8], payload: &[u8], out: &mut [u8]) -> Vec<u8> {
        let prefix = Prefix::of(head, payload);
        self.0.rekey_if_due();
        let mut front = Vec::with_capacity(prefix.front_len());
        front.extend_from_slice(&prefix.encode());
        for (from, to) in payload.chunks(PIECE).zip(out.chunks_mut(PIECE)) {
            to.copy_from_slice(from);
            front.extend_from_slice(self.0.seal(&[], to).as_ref());
        }
        front.extend_from_slice(head);
        let (with, body) = front.split_at_mut(prefix.tags_end());
        let tag = self.0.seal(with, body);
        front.extend_from_slice(tag.as_ref());
        front
    }
}

/// Decrypts and verifies incoming frames. After an error, the connection must be closed.
pub struct Opener {
    chain: Chain,
    /// The nonce counter of the first payload piece of the current frame.
    pieces: u64,
}
impl Opener {
    /// Creates an opener from the secret for the receiving direction.
    pub fn new(secret: [u8; 32]) -> Opener {
        Opener { chain: Chain::new(secret, REKEY_AFTER_BLOCKS), pieces: 0 }
    }
    /// For tests: switches keys after `blocks` 16-byte blocks.
    pub fn with_rekey_limit(secret: [u8; 32], blocks: u64) -> Opener {
        Opener { chain: Chain::new(secret, blocks), pieces: 0 }
    }
    /// Decrypts the [`Prefix::front_len`] bytes before the payload in place, and returns the range of the frame header
    /// and body within them. On success, the lengths in the prefix are authenticated.
    pub fn open_front(&mut self, prefix: &Prefix, front: &mut [u8]) -> Result<std::ops::Range<usize>, Refusal> {
        if front.len() != prefix.front_len() {
            return Err(Refusal::FrameAuthentication);
        }
        self.chain.rekey_if_due();
        // The payload pieces use the earlier nonces, because their tags are authenticated as part of the head.
        self.pieces = self.chain.number;
        self.chain.number += prefix.pieces() as u64;
        let at = prefix.tags_end()..front.len() - TAG_LEN;
        let (with, rest) = front.split_at_mut(at.start);
        let (body, tag) = rest.split_at_mut(at.len());
        self.chain.open(with, tag, body)?;
        Ok(at)
    }
    /// Decrypts piece `i` of the payload in place. `front` is the buffer that [`Self::open_front`] decrypted.
    pub fn open_piece(&mut self, front: &[u8], i: usize, piece: &mut [u8]) -> Result<(), Refusal> {
        let at = PREFIX_LEN + TAG_LEN * i;
        let behind = std::mem::replace(&mut self.chain.number, self.pieces + i as u64);
        let done = self.chain.open(&[], front.get(at..at + TAG_LEN).unwrap_or_default(), piece);
        self.chain.number = behind;
        done
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: [u8; 32] = [7; 32];

    fn seal(s: &mut Sealer, head: &[u8], payload: &[u8]) -> Vec<u8> {
        let mut out = vec![0; payload.len()];
        let mut all = s.seal(head, payload, &mut out);
        all.extend(out);
        all
    }
    fn open(o: &mut Opener, bytes: &[u8]) -> Result<(Vec<u8>, Vec<u8>), Refusal> {
        let prefix = Prefix::decode(bytes.first_chunk().ok_or(Refusal::FrameAuthentication)?)
            .ok_or(Refusal::FrameAuthentication)?;
        if prefix.front_len() + prefix.payload as usize != bytes.len() {
            return Err(Refusal::FrameAuthentication);
        }
        let (mut front, mut payload) = (bytes[..prefix.front_len()].to_vec(), bytes[prefix.front_len()..].to_vec());
        let at = o.open_front(&prefix, &mut front)?;
        for (i, piece) in payload.chunks_mut(PIECE).enumerate() {
            o.open_piece(&front, i, piece)?;
        }
        Ok((front[at].to_vec(), payload))
    }

    #[test]
    fn frames_round_trip_across_rekeying() {
        let (mut s, mut o) = (Sealer::with_rekey_limit(SECRET, 100), Opener::with_rekey_limit(SECRET, 100));
        for n in 0..200usize {
            let (head, payload) = (vec![n as u8; 64 + n], vec![!n as u8; n * 977]);
            let sealed = seal(&mut s, &head, &payload);
            assert_eq!(open(&mut o, &sealed), Ok((head, payload)), "frame {n}");
        }
        assert!(s.0.secret != SECRET && s.0.secret == o.chain.secret);
    }

    #[test]
    fn tampering_and_reordering_are_detected() {
        let mut s = Sealer::new(SECRET);
        let frames: Vec<Vec<u8>> =
            (0..3u8).map(|n| seal(&mut s, &[n; 70], &vec![n; PIECE + 100 * usize::from(n)])).collect();
        // Flip one bit in every byte before the payload, and in a sample of payload bytes.
        let short = frames[0].len() - PIECE;
        for at in (0..short).chain((short..frames[0].len()).step_by(4099)) {
            let mut bad = frames[0].clone();
            bad[at] ^= 1 << (at % 8);
            assert!(open(&mut Opener::new(SECRET), &bad).is_err(), "byte {at}");
        }
        // Drop, replay and swap frames.
        for order in [&[1][..], &[0, 0], &[0, 2], &[1, 0]] {
            let mut o = Opener::new(SECRET);
            assert!(order.iter().any(|i| open(&mut o, &frames[*i]).is_err()), "{order:?}");
        }
        // A frame reflected back to its sender fails, because the other direction has a different secret.
        assert!(open(&mut Opener::new([8; 32]), &frames[0]).is_err());
        assert!(!frames[2].windows(16).any(|w| w == [2; 16]), "the plaintext must not appear on the wire");
    }

    /// Checks the test vectors in `docs/internals/formats/sealed-frames.md`.
    #[test]
    fn vectors() {
        let hex = |b: &[u8]| data_encoding::HEXLOWER.encode(b);
        let secret: [u8; 32] = std::array::from_fn(|i| i as u8);
        let page = include_str!("../../../../docs/internals/formats/sealed-frames.md");
        let mut s = Sealer::with_rekey_limit(secret, 1);
        let mut vectors = vec![
            ("key", hex(&derive::<16>(&secret, "key"))),
            ("iv", hex(&derive::<12>(&secret, "iv"))),
            ("next", hex(&derive::<32>(&secret, "next"))),
        ];
        vectors.push(("first", hex(&seal(&mut s, b"head", b"payload"))));
        vectors.push(("second", hex(&seal(&mut s, b"head", b""))));
        let rows = vectors.iter().map(|(name, value)| format!("| {name} | `{value}` |"));
        let missing: Vec<String> = rows.filter(|row| !page.contains(row)).collect();
        assert!(missing.is_empty(), "test vectors missing from the format page:\n{}", missing.join("\n"));
    }
}
