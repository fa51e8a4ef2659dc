//! The leases that a client declares when it attaches.

use crate::meta::{HeldLease, LeaseKind};
use core::fmt;
use serde::de::{SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use types::{InodeId, LeaseEpoch};

/// A list that is encoded like a `Vec`. In memory, each lease is the difference from the previous one, in a few bytes. The leader
/// decodes a message in one turn, most of which would otherwise be page faults if there are very many.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct HeldLeases {
    bytes: Vec<u8>,
    len: usize,
    last: (InodeId, LeaseEpoch),
}

/// Unpacks leases, and can be kept from one turn to the next if it owns them.
#[derive(Debug)]
pub struct Unpacked<B = Vec<u8>> {
    bytes: B,
    at: usize,
    left: usize,
    last: (InodeId, LeaseEpoch),
}

impl HeldLeases {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = HeldLease> {
        Unpacked { bytes: &self.bytes, at: 0, left: self.len, last: Default::default() }
    }

    fn push(&mut self, HeldLease { ino, kind, epoch }: HeldLease) {
        let (last_ino, last_epoch) = core::mem::replace(&mut self.last, (ino, epoch));
        let step =
            (ino.0.wrapping_sub(last_ino.0).cast_signed(), kind, epoch.0.wrapping_sub(last_epoch.0).cast_signed());
        let mut buffer = [0; 32];
        self.bytes.extend_from_slice(postcard::to_slice(&step, &mut buffer).expect("three numbers fit"));
        self.len += 1;
    }
}

impl<B: AsRef<[u8]>> Iterator for Unpacked<B> {
    type Item = HeldLease;

    fn next(&mut self) -> Option<HeldLease> {
        let bytes = self.bytes.as_ref();
        let ((ino, kind, epoch), rest) = postcard::take_from_bytes::<(i64, LeaseKind, i64)>(&bytes[self.at..]).ok()?;
        (self.at, self.left) = (bytes.len() - rest.len(), self.left - 1);
        let (InodeId(last_ino), LeaseEpoch(last_epoch)) = self.last;
        self.last = (InodeId(last_ino.wrapping_add_signed(ino)), LeaseEpoch(last_epoch.wrapping_add_signed(epoch)));
        Some(HeldLease { ino: self.last.0, kind, epoch: self.last.1 })
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl<B: AsRef<[u8]>> ExactSizeIterator for Unpacked<B> {}

impl IntoIterator for HeldLeases {
    type Item = HeldLease;
    type IntoIter = Unpacked;

    fn into_iter(self) -> Unpacked {
        Unpacked { bytes: self.bytes, at: 0, left: self.len, last: Default::default() }
    }
}

impl FromIterator<HeldLease> for HeldLeases {
    fn from_iter<I: IntoIterator<Item = HeldLease>>(leases: I) -> HeldLeases {
        let mut all = HeldLeases::default();
        leases.into_iter().for_each(|lease| all.push(lease));
        all
    }
}

impl fmt::Debug for HeldLeases {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

impl Serialize for HeldLeases {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.iter())
    }
}

impl<'de> Deserialize<'de> for HeldLeases {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<HeldLeases, D::Error> {
        deserializer.deserialize_seq(Packer)
    }
}

struct Packer;

impl<'de> Visitor<'de> for Packer {
    type Value = HeldLeases;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of leases")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut leases: A) -> Result<HeldLeases, A::Error> {
        let mut all = HeldLeases::default();
        while let Some(lease) = leases.next_element()? {
            all.push(lease);
        }
        Ok(all)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_leases_are_kept_and_encoded_like_a_vector() {
        let lease = |(ino, kind, epoch)| HeldLease { ino: InodeId(ino), kind, epoch: LeaseEpoch(epoch) };
        let plain =
            [(7, LeaseKind::Read, u64::MAX), (u64::MAX, LeaseKind::Write, 0), (1 << 62, LeaseKind::None, 1 << 63)]
                .map(lease);
        let encoded = postcard::to_vec(&plain[..]).unwrap();
        let packed: HeldLeases = postcard::from_bytes(&encoded).unwrap();
        assert_eq!(postcard::to_vec(&packed).unwrap(), encoded);
        assert_eq!(Vec::from_iter(packed), plain);
    }
}
