//! The ordered key-value store that holds the whole state, and its in-memory implementation.

use std::borrow::{Borrow, Cow};
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Bound;

/// An ordered map from byte strings to byte strings. Keys compare bytewise. Values are returned as [`Cow`] so that an
/// on-disk store can return owned data while the in-memory store returns references.
pub trait Kv {
    /// Returns the value of `key`.
    fn get(&self, key: &[u8]) -> Option<Cow<'_, [u8]>>;
    /// Inserts or replaces the value of `key`.
    fn put(&mut self, key: &[u8], value: &[u8]);
    /// Removes `key` and returns true if it existed.
    fn delete(&mut self, key: &[u8]) -> bool;
    /// Returns the rows with `from` ≤ key < `until` in key order. `None` means no upper bound. The range is empty if
    /// `until` ≤ `from`.
    fn range<'a>(
        &'a self,
        from: &[u8],
        until: Option<&[u8]>,
    ) -> impl DoubleEndedIterator<Item = Pair<'a>> + use<'a, Self>;
    /// Number of rows.
    fn rows(&self) -> u64;
    /// Returns a digest of all rows that is independent of the order of updates. It is maintained incrementally, so
    /// this call is O(1).
    fn digest(&self) -> u64;
}

/// A key and its value.
pub type Pair<'a> = (Cow<'a, [u8]>, Cow<'a, [u8]>);

const INLINE: usize = 22;

/// A key, stored inline up to 22 bytes. Only keys that contain long names need an allocation.
#[derive(Clone)]
enum Key {
    Inline(u8, [u8; INLINE]),
    Heap(Box<[u8]>),
}

const _: () = assert!(size_of::<Key>() == 24);

impl Key {
    fn new(bytes: &[u8]) -> Key {
        if bytes.len() > INLINE {
            return Key::Heap(bytes.into());
        }
        let mut inline = [0; INLINE];
        inline[..bytes.len()].copy_from_slice(bytes);
        Key::Inline(bytes.len() as u8, inline)
    }
    fn bytes(&self) -> &[u8] {
        match self {
            Key::Inline(len, bytes) => &bytes[..usize::from(*len)],
            Key::Heap(bytes) => bytes,
        }
    }
}
impl Borrow<[u8]> for Key {
    fn borrow(&self) -> &[u8] {
        self.bytes()
    }
}
impl PartialEq for Key {
    fn eq(&self, other: &Key) -> bool {
        self.bytes() == other.bytes()
    }
}
impl Eq for Key {}
impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Key) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for Key {
    fn cmp(&self, other: &Key) -> Ordering {
        self.bytes().cmp(other.bytes())
    }
}

/// An in-memory [`Kv`].
#[derive(Clone, Default)]
pub struct MemoryKv {
    map: BTreeMap<Key, Box<[u8]>>,
    /// Sum of the digests of all rows.
    sum: u64,
    /// Total size of all keys and values.
    payload: u64,
    frozen: Option<Frozen>,
}

/// What is needed to read the rows as they were at [`MemoryKv::freeze`], in key order, while they change.
#[derive(Clone, Default)]
struct Frozen {
    /// The last key that has been read.
    cursor: Option<Key>,
    /// The frozen value of each unread key that has changed since. `None` means that it did not exist.
    originals: BTreeMap<Key, Option<Box<[u8]>>>,
}

/// Computes the digest of one row. Every input bit affects it. It detects accidental differences and is not
/// cryptographic.
fn row_digest(key: &[u8], value: &[u8]) -> u64 {
    const MUL: u64 = 0x9e37_79b9_7f4a_7c15;
    let mut h = (key.len() as u64).wrapping_mul(MUL);
    for part in [key, value] {
        let (words, rest) = part.as_chunks::<8>();
        for w in words {
            h = (h ^ u64::from_le_bytes(*w)).wrapping_mul(MUL);
            h ^= h >> 32;
        }
        let mut last = [0; 8];
        last[..rest.len()].copy_from_slice(rest);
        h = (h ^ u64::from_le_bytes(last) ^ (part.len() as u64) << 56).wrapping_mul(MUL);
        h ^= h >> 29;
    }
    h
}

impl MemoryKv {
    /// Returns the total size of all keys and values, excluding tree and allocator overhead.
    pub fn payload_bytes(&self) -> u64 {
        self.payload
    }
    /// Starts a frozen view of the current rows, which replaces any earlier one. It costs memory only for the rows that
    /// change before they have been read.
    pub(crate) fn freeze(&mut self) {
        self.frozen = Some(Frozen::default());
    }
    /// Ends the frozen view.
    pub(crate) fn thaw(&mut self) {
        self.frozen = None;
    }
    /// Passes the next rows of the frozen view to `each` until that returns false. Returns true if the view is
    /// exhausted, which ends it.
    pub(crate) fn read_frozen(&mut self, mut each: impl FnMut(&[u8], &[u8]) -> bool) -> bool {
        let Some(Frozen { cursor, originals }) = &mut self.frozen else { return true };
        let start = cursor.as_ref().map_or(Bound::Unbounded, |key| Bound::Excluded(key.bytes()));
        let mut current = self.map.range::<[u8], _>((start, Bound::Unbounded)).peekable();
        let last = loop {
            let original = originals.first_entry().filter(|o| current.peek().is_none_or(|(key, _)| o.key() <= *key));
            if let Some((key, value)) = original.map(|o| o.remove_entry()) {
                current.next_if(|(k, _)| **k == key);
                if value.is_some_and(|value| !each(key.bytes(), &value)) {
                    break key;
                }
            } else if let Some((key, value)) = current.next() {
                if !each(key.bytes(), value) {
                    break key.clone();
                }
            } else {
                self.frozen = None;
                return true;
            }
        };
        *cursor = Some(last);
        false
    }
    /// Saves the value of `key` for the frozen view before it changes.
    fn preserve(&mut self, key: &[u8]) {
        if let Some(Frozen { cursor, originals }) = &mut self.frozen
            && cursor.as_ref().is_none_or(|read| read.bytes() < key)
        {
            originals.entry(Key::new(key)).or_insert_with(|| self.map.get(key).cloned());
        }
    }
}

/// Builds a [`MemoryKv`] from rows in key order, which is faster than inserting them and fills the tree's nodes.
#[derive(Default)]
pub(crate) struct SortedRows {
    rows: Vec<(Key, Box<[u8]>)>,
    sum: u64,
    payload: u64,
}

impl SortedRows {
    /// Appends a row. Returns false if its key does not follow the previous one.
    pub fn push(&mut self, key: &[u8], value: &[u8]) -> bool {
        let is_in_order = self.rows.last().is_none_or(|(last, _)| last.bytes() < key);
        self.sum = self.sum.wrapping_add(row_digest(key, value));
        self.payload += (key.len() + value.len()) as u64;
        self.rows.push((Key::new(key), value.into()));
        is_in_order
    }
    pub fn count(&self) -> u64 {
        self.rows.len() as u64
    }
    pub fn finish(self) -> MemoryKv {
        MemoryKv { map: BTreeMap::from_iter(self.rows), sum: self.sum, payload: self.payload, frozen: None }
    }
}

impl Kv for MemoryKv {
    fn get(&self, key: &[u8]) -> Option<Cow<'_, [u8]>> {
        self.map.get(key).map(|v| Cow::Borrowed(&**v))
    }
    fn put(&mut self, key: &[u8], value: &[u8]) {
        self.preserve(key);
        self.sum = self.sum.wrapping_add(row_digest(key, value));
        self.payload += (key.len() + value.len()) as u64;
        let Some(old) = self.map.get_mut(key) else {
            self.map.insert(Key::new(key), value.into());
            return;
        };
        self.sum = self.sum.wrapping_sub(row_digest(key, old));
        self.payload -= (key.len() + old.len()) as u64;
        // Most updates, such as those of counters and times, keep the length of the value.
        match old.len() == value.len() {
            true => old.copy_from_slice(value),
            false => *old = value.into(),
        }
    }
    fn delete(&mut self, key: &[u8]) -> bool {
        self.preserve(key);
        let old = self.map.remove(key);
        if let Some(old) = &old {
            self.sum = self.sum.wrapping_sub(row_digest(key, old));
            self.payload -= (key.len() + old.len()) as u64;
        }
        old.is_some()
    }
    fn range<'a>(&'a self, from: &[u8], until: Option<&[u8]>) -> impl DoubleEndedIterator<Item = Pair<'a>> + use<'a> {
        // `BTreeMap::range` panics on a reversed range, so turn it into an empty one.
        let from = until.map_or(from, |u| from.min(u));
        let bounds = (Bound::Included(from), until.map_or(Bound::Unbounded, Bound::Excluded));
        self.map.range::<[u8], _>(bounds).map(|(k, v)| (Cow::Borrowed(k.bytes()), Cow::Borrowed(&**v)))
    }
    fn rows(&self) -> u64 {
        self.map.len() as u64
    }
    fn digest(&self) -> u64 {
        self.sum
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn orders_short_and_long_keys_together() {
        let mut kv = MemoryKv::default();
        let long = [7u8; 40];
        for k in [&[7u8; 22][..], &long, &[7, 1], &[7; 23], &[8], &[]] {
            kv.put(k, k);
        }
        let keys: Vec<_> = kv.range(&[], None).map(|(k, v)| (k.into_owned(), v.into_owned())).collect();
        let mut sorted = keys.clone();
        sorted.sort();
        assert_eq!(keys, sorted);
        assert!(keys.iter().all(|(k, v)| k == v));
        assert_eq!(kv.rows(), 6);
        let some: Vec<_> = kv.range(&[7], Some(&[7; 23])).map(|(k, _)| k.len()).collect();
        assert_eq!(some, [2, 22]);
        assert_eq!(kv.range(&[9], Some(&[1])).count(), 0, "a reversed range is empty");
    }

    #[test]
    fn digest_depends_on_rows_but_not_on_update_order() {
        let mut a = MemoryKv::default();
        let mut b = MemoryKv::default();
        for i in 0..200u32 {
            a.put(&i.to_le_bytes(), &[i as u8; 30]);
            b.put(&(199 - i).to_le_bytes(), b"something else");
        }
        assert_ne!(a.digest(), b.digest());
        for i in 0..200u32 {
            b.put(&i.to_le_bytes(), &[i as u8; 30]);
        }
        b.put(b"more", b"");
        assert_ne!(a.digest(), b.digest(), "a row with an empty value affects the digest");
        b.delete(b"more");
        assert_eq!(a.digest(), b.digest());
        for bit in 0..240 {
            let mut value = [7u8; 30];
            value[bit / 8] ^= 1 << (bit % 8);
            b.put(&7u32.to_le_bytes(), &value);
            assert_ne!(a.digest(), b.digest(), "bit {bit}");
        }
        let of = |k: &[u8], v: &[u8]| row_digest(k, v);
        assert_ne!(of(b"ab", b"c"), of(b"a", b"bc"));
        assert_ne!(of(b"a", &[0]), of(b"a", &[0, 0]));
        let empty = MemoryKv::default();
        let all: Vec<_> = a.range(&[], None).map(|(k, _)| k.into_owned()).collect();
        all.iter().for_each(|k| assert!(a.delete(k)));
        assert_eq!(a.digest(), empty.digest());
    }

    #[test]
    fn a_frozen_view_ignores_later_changes() {
        let rows =
            |kv: &MemoryKv| kv.range(&[], None).map(|(k, v)| (k.into_owned(), v.into_owned())).collect::<Vec<_>>();
        for seed in 0..200u64 {
            let mut rng = types::rng::Rng::new(seed);
            let mut kv = MemoryKv::default();
            (0..rng.below(40)).for_each(|_| kv.put(&[rng.below(50) as u8], &[rng.below(256) as u8]));
            let (expected, mut seen) = (rows(&kv), Vec::new());
            kv.freeze();
            loop {
                for _ in 0..rng.below(8) {
                    match (rng.below(50) as u8, rng.below(4) as usize) {
                        (key, 0) => drop(kv.delete(&[key])),
                        (key, len) => kv.put(&[key], &vec![rng.below(256) as u8; len]),
                    }
                }
                let collect = |key: &[u8], value: &[u8]| {
                    seen.push((key.to_vec(), value.to_vec()));
                    rng.below(3) > 0
                };
                if kv.read_frozen(collect) {
                    break;
                }
            }
            assert_eq!(seen, expected, "seed {seed}");
            assert_eq!(kv.payload_bytes(), rows(&kv).iter().map(|(k, v)| (k.len() + v.len()) as u64).sum());
        }
    }

    #[test]
    fn rewrites_and_deletes() {
        let mut kv = MemoryKv::default();
        kv.put(b"a", b"1");
        kv.put(b"a", b"2");
        assert_eq!(kv.get(b"a").as_deref(), Some(&b"2"[..]));
        kv.put(b"a", b"longer");
        assert_eq!(kv.get(b"a").as_deref(), Some(&b"longer"[..]));
        assert!(kv.delete(b"a") && !kv.delete(b"a"));
        assert_eq!(kv.get(b"a"), None);
    }
}
