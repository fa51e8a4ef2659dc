//! The extended attribute that makes a file take part in snapshots, and the lock by which a client shows that it knows.

use super::{ATTACHED_BYTE, LockByte, RestoreFault};
use types::InodeId;

pub const MARKS_XATTR: &str = "trusted.pstorage.snapshots";
/// Readers of a volume's snapshots lock this byte instead of [`ATTACHED_BYTE`].
pub const READER_BYTE: u64 = LockByte::Reader.offset();
/// The gateways of clones lock this byte of the base's volume. They do not depend on its name.
pub const BASE_READER_BYTE: u64 = LockByte::BaseReader.offset();
const FIRST_TRACKING_BYTE: u64 = ATTACHED_BYTE + (1 << 56);

/// The value of [`MARKS_XATTR`]. Stores are named by their ids.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Marks {
    /// The store that has the file's snapshots.
    pub origin: Option<u128>,
    /// The store that has the file's base, and the file's id there.
    pub clone: Option<(u128, u32)>,
    /// The unfinished operation that has left the content incomplete. It has no spaces.
    pub incomplete: Option<String>,
    /// The volume is a read-only copy, and this is the file of its mirror.
    pub mirror: Option<InodeId>,
}

impl Marks {
    /// Parses `NAME=VALUE` words. Other words are ignored.
    pub fn decode(stored: &[u8]) -> Marks {
        let text = String::from_utf8_lossy(stored);
        let value = |name: &str| text.split_whitespace().find_map(|word| word.strip_prefix(name));
        let store = |id: &str| u128::from_str_radix(id, 16).ok();
        let clone = |text: &str| text.split_once(':').and_then(|(id, number)| store(id).zip(number.parse().ok()));
        Marks {
            origin: value("origin=").and_then(store),
            clone: value("clone=").and_then(clone),
            incomplete: value("incomplete=").map(String::from),
            mirror: value("mirror=").and_then(|ino| ino.parse().ok()).map(InodeId),
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        let origin = self.origin.map(|store| format!("origin={store:032x}"));
        let clone = self.clone.map(|(store, id)| format!("clone={store:032x}:{id}"));
        let incomplete = self.incomplete.as_ref().map(|operation| format!("incomplete={operation}"));
        let mirror = self.mirror.map(|ino| format!("mirror={}", ino.0));
        [origin, clone, incomplete, mirror].into_iter().flatten().collect::<Vec<_>>().join(" ").into_bytes()
    }

    pub fn restore_fault(&self) -> Option<RestoreFault> {
        self.incomplete.as_deref().and_then(RestoreFault::parse)
    }

    /// The byte on which a session must have a lock in order to write the file, or to read a clone. It differs for other
    /// stores, and is `None` for an ordinary file.
    pub fn tracking_byte(&self, is_writer: bool) -> Option<u64> {
        let (origin, clone) =
            (self.origin.map(|store| store as u64), self.clone.map(|(store, _)| (store >> 64) as u64));
        origin.or(clone)?;
        let hash = (origin.unwrap_or(0) ^ clone.unwrap_or(0)) % (1 << 52);
        // Adjacent locks would merge.
        Some(FIRST_TRACKING_BYTE + hash * 4 + if is_writer { 0 } else { 2 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_round_trip_and_have_their_own_locks() {
        let marks = Marks {
            origin: Some(0xab),
            clone: Some((7 << 64, 3)),
            incomplete: Some("rollback:a".into()),
            mirror: Some(InodeId(9)),
        };
        assert_eq!(Marks::decode(&[b"future=1 ", &marks.encode()[..]].concat()), marks);
        assert_eq!(Marks::decode(b"\xff origin=x clone=1").tracking_byte(true), None);
        assert_ne!(marks.tracking_byte(true), marks.tracking_byte(false));
        assert_ne!(marks.tracking_byte(true), Marks { clone: None, ..marks }.tracking_byte(true));
    }
}
