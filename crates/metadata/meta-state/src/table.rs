//! Table numbers and the encoding of keys and rows. A key is the table number followed by big-endian fields. A row is a
//! version byte followed by postcard data.
// The doc comments list key fields in brackets, which are not links.
#![allow(rustdoc::broken_intra_doc_links)]

use crate::kv::Kv;
use data_encoding::HEXLOWER;
use serde::de::{DeserializeOwned, Error, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::borrow::Cow;
use std::fmt;
use std::ops::Deref;

/// Counters and the cluster record: [what u8].
pub const SYSTEM: u8 = 0;
/// Inode: [ino].
pub const INODE: u8 = 1;
/// Directory entry: [parent][name].
pub const DIRENT: u8 = 2;
/// Extended attribute: [ino][name].
pub const XATTR: u8 = 3;
/// Chunk of a file: [ino][index u32].
pub const MAP: u8 = 4;
/// Chunk: [chunk].
pub const CHUNK: u8 = 5;
/// Chunk server: [cs u32].
pub const CS: u8 = 6;
/// Session: [session].
pub const SESSION: u8 = 7;
/// Reply cache: [session][slot u16].
pub const SLOT: u8 = 8;
/// Resource of the lock manager: [space u32][name]. Feature level 3.
pub const RESOURCE: u8 = 9;
/// Service group: [name]. Feature level 3.
pub const GROUP: u8 = 10;
/// Setting: [key].
pub const SETTING: u8 = 11;
/// Event: [seq].
pub const EVENT: u8 = 12;
/// HA store: [part u8], followed by [host u32] for a node. Feature level 4.
pub const HA: u8 = 13;
/// Replica to be deleted: [cs u32][chunk][replica u32].
pub const TOMBSTONE: u8 = 14;
/// Orphan inode of a session: [session][ino]. Session 0 means that the inode is being removed.
pub const ORPHAN: u8 = 15;
/// Data loss in a chunk: [ino][chunk][takeover epoch].
pub const LOSS: u8 = 16;
/// Chunk server id by the nonce with which it was requested: [nonce].
pub const NONCE: u8 = 17;
/// Application locks on a file: [ino][family u8].
pub const LOCK: u8 = 18;
/// Metadata server: [mds u32].
pub const MDS: u8 = 19;
/// Administrative state of a chunk server, unless it is `Serving`: [cs u32].
pub const ADMIN_STATE: u8 = 20;
/// Revoked host: [name].
pub const REVOKED: u8 = 21;
/// Chunk ids that were skipped: [first id]. Feature level 2.
pub const CHUNK_GAP: u8 = 22;
/// Chunk without a usable replica: [ino][chunk]. Feature level 2.
pub const LOST_CHUNK: u8 = 23;
/// File that may be stale or incomplete: [ino]. Feature level 2.
pub const REPORTED_FILE: u8 = 24;
/// Witnesses of the fence of a session that is not yet settled: [session]. Feature level 3. From level 18, later rounds have
/// the key [session][round u32].
pub const FENCE_WITNESSES: u8 = 25;
/// Node: [host u32]. Feature level 3, like the tables up to [`OWNED_LOCK`].
pub const NODE: u8 = 26;
/// Counters of a node's channel: [host u32][channel u8].
pub const STREAM: u8 = 27;
/// Notices that an agent has yet to receive: [host u32][channel u8][number].
pub const DELIVERY: u8 = 28;
/// Host of a session: [session].
pub const ORIGIN: u8 = 29;
/// Client whose session was ended by force: [incarnation].
pub const FORMER_CLIENT: u8 = 30;
/// Lockspace: [space u32].
pub const SPACE: u8 = 31;
/// Lockspace that a program has open: [host u32][program u32][space u32].
pub const OPEN_SPACE: u8 = 32;
/// Resource of a lock: [host u32][program u32][lock].
pub const OWNED_LOCK: u8 = 33;
/// Immutable and append-only flags of an inode: [ino]. Feature level 5.
pub const INODE_FLAGS: u8 = 34;
/// Quota of a directory: [ino]. Feature level 5.
pub const QUOTA: u8 = 35;
/// Removed directory in which inodes still count for quotas: [ino]. Feature level 5.
pub const REMOVED_DIRECTORY: u8 = 36;
/// Holder of a directory lease: [ino]. Feature level 6.
pub const DIRECTORY_LEASE: u8 = 37;
/// Position of a session in its sequence of batches: [session]. Feature level 6.
pub const DIRECTORY_HOLDER: u8 = 38;
/// Access mode, owner and fenced writers of a volume: [ino]. Feature level 9.
pub const ATTACHMENT: u8 = 39;
/// Fenced writers of a name that no volume has now: [directory, name]. Feature level 9.
pub const FORMER_VOLUME_NAME: u8 = 40;
/// A file that takes part in native snapshots: [ino]. Feature level 10.
pub const SNAPSHOTTED_FILE: u8 = 41;
/// A native snapshot: [ino, id]. Feature level 10.
pub const FILE_SNAPSHOT: u8 = 42;
/// A join token: [id]. Feature level 11.
pub const TOKEN: u8 = 43;
/// A key that has been issued and not revoked: [name]. Feature level 11.
pub const KEY: u8 = 44;
/// Stripe id → the shards of an erasure-coded chunk.
pub const STRIPE: u8 = 45;
/// A change that has not reached all its chunks: [kind u8][ino or cs]. Feature level 14.
pub const UNFINISHED: u8 = 46;
/// The latest fence by an operator that was lifted from a node: [name]. Feature level 16.
pub const LIFTED_FENCE: u8 = 47;
/// Whether a file's content is damaged: [ino]. Feature level 16.
pub const FILE_DAMAGE: u8 = 48;
/// What the clones of a file require of it, and its name if it has been deleted: [ino]. Feature level 16.
pub const BASE: u8 = 49;
/// What a restore has quarantined of a file: [ino]. Feature level 16.
pub const QUARANTINE: u8 = 50;
/// The origin of a session that was closed recently: [number]. Feature level 16.
pub const CLOSED_SESSION: u8 = 51;
/// The policy of a snapshot schedule that keeps by age: [ino][interval]. Feature level 16.
pub const SCHEDULE_RETENTION: u8 = 52;
/// The site of a server: [kind u8][mds or cs u32]. Feature level 16.
pub const LOCATION: u8 = 53;
/// A site that was declared down, and has not caught up: [name]. Feature level 16.
pub const DOWN_SITE: u8 = 54;
/// A snapshot of a directory: [id u32]. Feature level 16, like the tables up to [`KEPT_FILE`].
pub const DIRECTORY_SNAPSHOT: u8 = 55;
/// A marked directory, or a file that has links inside and outside it: [directory][the directory or the file].
pub const SNAPSHOT_MEMBER: u8 = 56;
/// The value that a row had in a directory's snapshot: [key of the row][0 u8][id u32].
pub const ROW_VERSION: u8 = 57;
/// The rows that have a version of a snapshot: [id u32][key of the row].
pub const ROW_VERSION_INDEX: u8 = 58;
/// Like [`SNAPSHOTTED_FILE`], for a file that has native snapshots only for those of directories: [ino].
pub const KEPT_FILE: u8 = 59;
/// How far the inodes below a directory with quotas per owner have been counted: [ino]. Feature level 16.
pub const OWNER_COUNT: u8 = 60;
/// A limit per user or group: [ino][kind u8], followed by [id u32] unless it is the default. Feature level 16.
pub const OWNER_LIMIT: u8 = 61;
/// The mount and the grace period of an NFS share: [name]. Feature level 16.
pub const SHARE: u8 = 62;
/// How far the search for the files that a marked directory shares has come: [directory]. Feature level 16.
pub const UNFINISHED_MARK: u8 = 63;
/// The location and the tier of a chunk server: [cs]. Feature level 17.
pub const SERVER_LOCATION: u8 = 64;
/// The site that should have the leader. The only row has an empty key. Feature level 18.
pub const PREFERRED_SITE: u8 = 65;
/// The latest fence of a node: [name]. Feature level 18.
pub const PAST_FENCE: u8 = 66;
/// The remote writers of a shared volume: [ino]. Feature level 18.
pub const SHARED_WRITERS: u8 = 67;
/// A record of the audit log: [class u8][number]. Feature level 18.
pub const AUDIT: u8 = 68;

/// Rows of [`SYSTEM`].
pub mod system {
    /// Id, name and metadata servers of the cluster.
    pub const CLUSTER: u8 = 1;
    /// Last applied log index and latest command timestamp.
    pub const APPLIED: u8 = 2;
    /// Next inode id.
    pub const NEXT_INODE: u8 = 3;
    /// Next chunk id.
    pub const NEXT_CHUNK: u8 = 4;
    /// Next chunk server id.
    pub const NEXT_CS: u8 = 5;
    /// Next session id.
    pub const NEXT_SESSION: u8 = 6;
    /// Low-water mark. Sessions below it are rejected.
    pub const LOW_WATER: u8 = 7;
    /// Next event number.
    pub const NEXT_EVENT: u8 = 8;
    /// Feature level.
    pub const FEATURES: u8 = 9;
    /// Next metadata server id.
    pub const NEXT_MDS: u8 = 10;
    /// Certificate authority and password verifier.
    pub const TRUST: u8 = 11;
    /// Trust state from before the last password change.
    pub const PREVIOUS_TRUST: u8 = 12;
    /// Number of setting changes so far.
    pub const SETTINGS: u8 = 13;
    /// The latest restore. Feature level 2.
    pub const RESTORE: u8 = 14;
    /// Number of rows in [`super::REPORTED_FILE`]. Feature level 2.
    pub const REPORTED_FILES: u8 = 15;
    /// Next node id. Feature level 3, like the rows up to [`FAILOVER_BUDGET`].
    pub const NEXT_HOST: u8 = 20;
    /// Next epoch of a node or of an active group member.
    pub const NEXT_EPOCH: u8 = 21;
    /// Next lockspace id.
    pub const NEXT_SPACE: u8 = 22;
    /// Next id of an orphan lock.
    pub const NEXT_ORPHAN: u8 = 23;
    /// The port that a service group was given last.
    pub const LAST_GROUP_PORT: u8 = 24;
    /// The highest failover budget under which a node lease may still run.
    pub const FAILOVER_BUDGET: u8 = 25;
    /// The stamp of the state from which the latest restore began. Feature level 16.
    pub const BACKUP_STAMP: u8 = 26;
    /// The highest snapshot id that has been used in a marked directory. Feature level 16.
    pub const LAST_TREE_SNAPSHOT: u8 = 27;
}

/// Exclusive upper bound of id counters. A 64-bit id is a 12-bit shard above a 52-bit counter, and this Raft group is
/// shard 0.
pub const COUNTER_END: u64 = 1 << 52;

const KEY_MAX: usize = 1 + 8 + 255;

/// A key under construction, on the stack.
pub struct KeyBuf {
    len: usize,
    bytes: [u8; KEY_MAX],
}

impl KeyBuf {
    /// Starts a key in `table`.
    pub fn table(table: u8) -> KeyBuf {
        let mut k = KeyBuf { len: 1, bytes: [0; KEY_MAX] };
        k.bytes[0] = table;
        k
    }
    /// Appends bytes. Panics if the key exceeds 264 bytes; callers limit names and setting keys to 255 bytes.
    pub fn raw(mut self, bytes: &[u8]) -> KeyBuf {
        self.bytes[self.len..self.len + bytes.len()].copy_from_slice(bytes);
        self.len += bytes.len();
        self
    }
    /// Appends a byte.
    pub fn u8(self, x: u8) -> KeyBuf {
        self.raw(&[x])
    }
    /// Appends a big-endian number.
    pub fn u16(self, x: u16) -> KeyBuf {
        self.raw(&x.to_be_bytes())
    }
    /// Appends a big-endian number.
    pub fn u32(self, x: u32) -> KeyBuf {
        self.raw(&x.to_be_bytes())
    }
    /// Appends a big-endian number.
    pub fn u64(self, x: u64) -> KeyBuf {
        self.raw(&x.to_be_bytes())
    }
}
impl Deref for KeyBuf {
    type Target = [u8];
    fn deref(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

/// Returns the key of a row in the [`SYSTEM`] table.
pub fn system_key(what: u8) -> KeyBuf {
    KeyBuf::table(SYSTEM).u8(what)
}

/// Returns the smallest key greater than all keys that start with `prefix`, or `None` if there is none.
pub fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let keep = prefix.iter().rposition(|b| *b != u8::MAX)?;
    let mut end = prefix[..=keep].to_vec();
    end[keep] += 1;
    Some(end)
}

/// Reads the fields that follow the table byte of a key.
pub struct KeyReader<'a>(&'a [u8]);

impl<'a> KeyReader<'a> {
    /// Creates a reader positioned at the first field.
    pub fn new(key: &'a [u8]) -> KeyReader<'a> {
        KeyReader(key.get(1..).unwrap_or_default())
    }
    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (head, rest) = self.0.split_first_chunk::<N>()?;
        self.0 = rest;
        Some(*head)
    }
    /// Reads a byte.
    pub fn u8(&mut self) -> Option<u8> {
        self.take().map(u8::from_be_bytes)
    }
    /// Reads a big-endian `u16`.
    pub fn u16(&mut self) -> Option<u16> {
        self.take().map(u16::from_be_bytes)
    }
    /// Reads a big-endian `u32`.
    pub fn u32(&mut self) -> Option<u32> {
        self.take().map(u32::from_be_bytes)
    }
    /// Reads a big-endian `u64`.
    pub fn u64(&mut self) -> Option<u64> {
        self.take().map(u64::from_be_bytes)
    }
    /// Returns the remaining bytes.
    pub fn rest(self) -> &'a [u8] {
        self.0
    }
    /// Returns `Some(x)` if the whole key has been read.
    pub fn end<T>(self, x: T) -> Option<T> {
        self.0.is_empty().then_some(x)
    }
}

/// An error from decoding a row.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("row {}: {why}", HEXLOWER.encode(.key))]
pub struct RowError {
    /// The row's key.
    pub key: Vec<u8>,
    /// The reason why the row is invalid.
    pub why: &'static str,
}
impl RowError {
    /// Creates an error for the row with this key.
    pub fn new(key: &[u8], why: &'static str) -> RowError {
        RowError { key: key.to_vec(), why }
    }
}
/// A value stored in a table. A changed row is a new type with the next version, and is written only from the feature
/// level that introduces it.
pub trait Row: Serialize + DeserializeOwned {
    /// First byte of the value.
    const VERSION: u8 = 1;
    /// Converts a row whose version is lower than [`Self::VERSION`], typically by calling [`decode`] for the previous
    /// type.
    fn upgrade(key: &[u8], _value: &[u8]) -> Result<Self, RowError> {
        Err(RowError::new(key, "unsupported row version"))
    }
}

/// Encodes a row.
pub fn encode<T: Row>(row: &T) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(128);
    bytes.push(T::VERSION);
    postcard::to_extend(row, &mut bytes).expect("postcard can encode every row");
    bytes
}

/// Decodes a row without panicking on any input.
pub fn decode<T: Row>(key: &[u8], value: &[u8]) -> Result<T, RowError> {
    let Some((version, body)) = value.split_first() else { return Err(RowError::new(key, "value is empty")) };
    if *version < T::VERSION {
        return T::upgrade(key, value);
    }
    if *version > T::VERSION {
        return Err(RowError::new(key, "unsupported row version; upgrade pstorage"));
    }
    match postcard::take_from_bytes(body) {
        Ok((row, [])) => Ok(row),
        Ok(_) => Err(RowError::new(key, "trailing bytes after the last field")),
        Err(_) => Err(RowError::new(key, "failed to decode the value")),
    }
}

/// Returns the row stored under `key`.
pub fn get<T: Row, K: Kv>(kv: &K, key: &[u8]) -> Option<T> {
    let value = kv.get(key)?;
    Some(decode(key, &value).expect("rows are validated on open and only written by encode"))
}

/// Writes a row.
pub fn put<T: Row, K: Kv>(kv: &mut K, key: &[u8], row: &T) {
    kv.put(key, &encode(row));
}

/// Returns the rows whose keys start with `prefix`, in key order.
pub fn scan<'a, T: Row + 'a, K: Kv>(
    kv: &'a K,
    prefix: &[u8],
) -> impl DoubleEndedIterator<Item = (Cow<'a, [u8]>, T)> + use<'a, T, K> {
    kv.range(prefix, prefix_end(prefix).as_deref()).map(|(k, v)| {
        let row = decode(&k, &v).expect("rows are validated on open and only written by encode");
        (k, row)
    })
}

/// Decodes every row of a table when the state is opened. `each` receives the key's fields and the row, and returns
/// `None` if the key is malformed.
pub fn read_all<T: Row, K: Kv>(
    kv: &K,
    table: u8,
    mut each: impl FnMut(KeyReader<'_>, T) -> Option<()>,
) -> Result<(), RowError> {
    for (k, v) in kv.range(&[table], prefix_end(&[table]).as_deref()) {
        let row = decode(&k, &v)?;
        each(KeyReader::new(&k), row).ok_or_else(|| RowError::new(&k, "malformed key"))?;
    }
    Ok(())
}

/// Removes all rows whose keys begin with `prefix`.
pub fn delete_prefix<K: Kv>(kv: &mut K, prefix: &[u8]) {
    let keys: Vec<Vec<u8>> = kv.range(prefix, prefix_end(prefix).as_deref()).map(|(k, _)| k.into_owned()).collect();
    for k in keys {
        kv.delete(&k);
    }
}

/// A counter stored as its own row.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Counter(pub u64);
impl Row for Counter {}

/// Returns the counter `what`, or `first` if it was never written.
pub fn counter<K: Kv>(kv: &K, what: u8, first: u64) -> u64 {
    get::<Counter, K>(kv, &system_key(what)).map_or(first, |c| c.0)
}

/// Returns the feature level, or 0 before `Init`. It decides which rows any module may write.
pub fn feature_level<K: Kv>(kv: &K) -> u16 {
    counter(kv, system::FEATURES, 0).try_into().unwrap_or(u16::MAX)
}

/// Writes the counter `what`.
pub fn set_counter<K: Kv>(kv: &mut K, what: u8, value: u64) {
    put(kv, &system_key(what), &Counter(value));
}

/// A byte string that postcard copies in one piece. It has the same encoding as `Vec<u8>`, which would be visited byte
/// by byte.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Blob(pub Vec<u8>);
impl Serialize for Blob {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        s.serialize_bytes(&self.0)
    }
}
impl<'de> Deserialize<'de> for Blob {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Blob, D::Error> {
        struct Bytes;
        impl Visitor<'_> for Bytes {
            type Value = Blob;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("bytes")
            }
            fn visit_bytes<E: Error>(self, v: &[u8]) -> Result<Blob, E> {
                Ok(Blob(v.to_vec()))
            }
        }
        d.deserialize_bytes(Bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::MemoryKv;

    #[test]
    fn end_of_a_prefix() {
        assert_eq!(prefix_end(&[1, 2]), Some(vec![1, 3]));
        assert_eq!(prefix_end(&[1, 255, 255]), Some(vec![2]));
        assert_eq!(prefix_end(&[255]), None);
        assert_eq!(prefix_end(&[]), None);
    }

    #[test]
    fn rows_with_unknown_version_or_trailing_bytes_are_rejected() {
        let good = encode(&Counter(300));
        assert_eq!(decode::<Counter>(&[0, 1], &good), Ok(Counter(300)));
        let mut newer = good.clone();
        newer[0] = 9;
        assert!(decode::<Counter>(&[0, 1], &newer).unwrap_err().why.contains("version"));
        let mut long = good.clone();
        long.push(0);
        assert!(decode::<Counter>(&[0, 1], &long).is_err());
        for n in 0..good.len() {
            assert!(decode::<Counter>(&[0, 1], &good[..n]).is_err());
        }
    }

    #[test]
    fn keys_sort_as_their_fields() {
        let a = KeyBuf::table(MAP).u64(1).u32(255);
        let b = KeyBuf::table(MAP).u64(1).u32(256);
        let c = KeyBuf::table(MAP).u64(2).u32(0);
        assert!(a[..] < b[..] && b[..] < c[..]);
        let mut r = KeyReader::new(&b);
        assert_eq!((r.u64(), r.u32()), (Some(1), Some(256)));
        assert_eq!(r.u8(), None);
        assert_eq!(r.end(5), Some(5));
    }

    #[test]
    fn deleting_a_prefix_leaves_its_neighbours() {
        let mut kv = MemoryKv::default();
        for k in [&[1u8, 1][..], &[1, 2, 0], &[1, 2, 255], &[1, 3]] {
            kv.put(k, &[]);
        }
        delete_prefix(&mut kv, &[1, 2]);
        assert_eq!(kv.range(&[], None).map(|(k, _)| k.into_owned()).collect::<Vec<_>>(), [vec![1, 1], vec![1, 3]]);
    }

    #[test]
    fn a_blob_is_encoded_like_a_byte_vector() {
        let v: Vec<u8> = (0..200).collect();
        let bytes = postcard::to_vec(&Blob(v.clone())).unwrap();
        assert_eq!(bytes, postcard::to_vec(&v).unwrap());
        assert_eq!(postcard::from_bytes::<Blob>(&bytes).unwrap().0, v);
    }
}
