//! Snapshot encoding: a header, the rows in key order, and a checksum. See `docs/internals/formats/meta-state.md`.

use crate::kv::{Kv, MemoryKv, SortedRows};
use crate::router::{Applied, State};
use crate::table::{self, Counter, KeyReader, RowError, SYSTEM, prefix_end, system, system_key};
use types::ClusterId;
use wire::hello::FEATURE_LEVEL;

/// The snapshot format version that this binary reads and writes.
pub const SNAPSHOT_VERSION: u16 = 1;
/// Size of the header in bytes.
pub const SNAPSHOT_HEADER_LEN: usize = 64;
/// Size of the key and value lengths that precede each row, in bytes.
const ROW_HEADER_LEN: usize = 6;
/// Size of the checksum that follows the rows, in bytes.
const TRAILER_LEN: usize = 4;
const MAGIC: [u8; 8] = *b"PSTMETA\0";
/// The incompatible feature bits that this binary supports.
const INCOMPAT_KNOWN: u32 = 0;

/// An error from loading a snapshot. Nothing was loaded. Depending on the error, fetch the snapshot again from another
/// metadata server or run the version that wrote it.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LoadError {
    /// The input is shorter than the header or a row length requires.
    #[error("metadata snapshot is truncated")]
    Short,
    /// The magic number is not that of a metadata snapshot.
    #[error("not a metadata snapshot (invalid magic number)")]
    Magic,
    /// The format version is not supported.
    #[error("unsupported metadata snapshot version {0} (expected {SNAPSHOT_VERSION}); upgrade pstorage")]
    Version(u16),
    /// The snapshot requires these unsupported feature bits.
    #[error("metadata snapshot requires unsupported features {0:#x}; upgrade pstorage")]
    Features(u32),
    /// The header's checksum does not match.
    #[error("metadata snapshot is corrupt (header checksum mismatch)")]
    HeaderCrc,
    /// The checksum of the rows does not match.
    #[error("metadata snapshot is corrupt (data checksum mismatch)")]
    BodyCrc,
    /// The cluster's feature level is above what this binary supports.
    #[error("the cluster is at feature level {0}, but this release supports only {FEATURE_LEVEL}; upgrade pstorage")]
    Level(u16),
    /// A reserved field is not zero.
    #[error("metadata snapshot uses a reserved field; upgrade pstorage")]
    Reserved,
    /// The row with this zero-based number does not sort after its predecessor.
    #[error("invalid metadata snapshot: row {0} is out of order (bug in the writer)")]
    Order(u64),
    /// The number of rows differs from the header.
    #[error("invalid metadata snapshot: row count differs from the header (bug in the writer)")]
    Count,
    /// A row cannot be decoded.
    #[error("invalid metadata snapshot: {0}")]
    Row(RowError),
    /// The named header field does not match the rows.
    #[error("invalid metadata snapshot: {0} in the header differs from the rows (bug in the writer)")]
    Header(&'static str),
}
impl<K: Kv> State<K> {
    /// Serializes the whole state. Two states that applied the same commands produce identical bytes.
    pub fn snapshot(&self) -> Vec<u8> {
        let mut out = self.header().to_vec();
        self.kv.range(&[], None).for_each(|(key, value)| push_row(&mut out, &key, &value));
        let crc = checksum::crc32c(&out[SNAPSHOT_HEADER_LEN..]);
        out.extend_from_slice(&crc.to_le_bytes());
        out
    }

    fn header(&self) -> [u8; SNAPSHOT_HEADER_LEN] {
        let mut h = [0; SNAPSHOT_HEADER_LEN];
        h[..8].copy_from_slice(&MAGIC);
        h[8..10].copy_from_slice(&SNAPSHOT_VERSION.to_le_bytes());
        // Offsets: 10 reserved, 12 CRC, 16 compat, 20 ro-compat, 24 incompat (no flags in use), 28 reserved.
        let cluster = self.cluster().map_or(ClusterId::NONE, |c| c.id);
        h[32..48].copy_from_slice(&cluster.0.to_le_bytes());
        h[48..56].copy_from_slice(&self.kv.rows().to_le_bytes());
        h[56..64].copy_from_slice(&self.position().index.to_le_bytes());
        let crc = checksum::crc32c(&h);
        h[12..16].copy_from_slice(&crc.to_le_bytes());
        h
    }

    /// Computes a non-cryptographic 64-bit hash for comparing states. This scans every row.
    pub fn hash(&self) -> u64 {
        let mut h = Mix(0x9E37_79B9_7F4A_7C15);
        for (k, v) in self.kv.range(&[], None) {
            h.bytes(&k);
            h.bytes(&v);
        }
        h.0
    }
}

fn push_row(out: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    let key_len = u16::try_from(key.len()).expect("keys are at most 264 bytes");
    let value_len = u32::try_from(value.len()).expect("values are far smaller than 4 GiB");
    out.extend_from_slice(&key_len.to_le_bytes());
    out.extend_from_slice(&value_len.to_le_bytes());
    out.extend_from_slice(key);
    out.extend_from_slice(value);
}

/// The progress of a snapshot that is produced in pieces while the state keeps changing.
#[derive(Debug)]
pub struct SnapshotCursor {
    /// The header, until it has been produced.
    header: Option<[u8; SNAPSHOT_HEADER_LEN]>,
    /// The checksum of the rows so far, or `None` after the last piece.
    crc: Option<u32>,
}

impl State<MemoryKv> {
    /// Returns the length of a snapshot of the current state.
    pub fn snapshot_len(&self) -> u64 {
        (SNAPSHOT_HEADER_LEN + TRAILER_LEN) as u64 + self.kv.rows() * ROW_HEADER_LEN as u64 + self.kv.payload_bytes()
    }
    /// Starts a snapshot of the current state, whose pieces add up to the result of [`State::snapshot`]. Only the
    /// latest cursor may be used.
    pub fn begin_snapshot(&mut self) -> SnapshotCursor {
        self.kv.freeze();
        SnapshotCursor { header: Some(self.header()), crc: Some(0) }
    }
    /// Returns the next piece, which has about `bytes` bytes, or `None` after the last one.
    pub fn snapshot_piece(&mut self, cursor: &mut SnapshotCursor, bytes: usize) -> Option<Vec<u8>> {
        let crc = cursor.crc?;
        let mut out = Vec::with_capacity(bytes + 4096);
        out.extend(cursor.header.take().iter().flatten());
        let rows_start = out.len();
        let is_last = self.kv.read_frozen(|key, value| {
            push_row(&mut out, key, value);
            out.len() < bytes
        });
        let crc = checksum::crc32c_append(crc, &out[rows_start..]);
        cursor.crc = (!is_last).then_some(crc);
        if is_last {
            out.extend_from_slice(&crc.to_le_bytes());
        }
        Some(out)
    }
    /// Gives up a snapshot before its last piece.
    pub fn abandon_snapshot(&mut self, _cursor: SnapshotCursor) {
        self.kv.thaw();
    }

    /// Loads a snapshot that is in memory as a whole; see [`SnapshotLoader`].
    pub fn load(bytes: &[u8]) -> Result<State<MemoryKv>, LoadError> {
        let mut loader = SnapshotLoader::default();
        loader.feed(bytes);
        loader.finish()
    }
}

/// Loads a snapshot from pieces, without panicking on any input. Each row is validated on its own; [`State::check`]
/// verifies that the rows are consistent with each other.
#[derive(Default)]
pub struct SnapshotLoader {
    header: Option<[u8; SNAPSHOT_HEADER_LEN]>,
    /// Input that does not form a whole header or row yet. The trailing checksum ends up here too.
    unparsed: Vec<u8>,
    /// The checksum of the parsed rows.
    crc: u32,
    rows: SortedRows,
    /// The number of the first row that is out of order.
    misplaced: Option<u64>,
}

impl SnapshotLoader {
    /// Takes the next piece. Errors are reported by [`Self::finish`].
    pub fn feed(&mut self, piece: &[u8]) {
        self.unparsed.extend_from_slice(piece);
        let mut rest = &self.unparsed[..];
        if self.header.is_none() {
            let Some((header, after)) = rest.split_first_chunk() else { return };
            (self.header, rest) = (Some(*header), after);
        }
        let body = rest;
        while let Some((key, value, after)) = parse_row(rest).filter(|(.., after)| after.len() >= TRAILER_LEN) {
            let number = self.rows.count();
            if !self.rows.push(key, value) {
                self.misplaced.get_or_insert(number);
            }
            rest = after;
        }
        self.crc = checksum::crc32c_append(self.crc, &body[..body.len() - rest.len()]);
        self.unparsed.drain(..self.unparsed.len() - rest.len());
    }
    /// Verifies the snapshot and builds the state's indexes.
    pub fn finish(self) -> Result<State<MemoryKv>, LoadError> {
        let header = self.header.ok_or(LoadError::Short)?;
        let (partial_row, crc) = self.unparsed.split_last_chunk::<TRAILER_LEN>().ok_or(LoadError::Short)?;
        let rows = check_header(&header)?;
        if checksum::crc32c_append(self.crc, partial_row) != u32::from_le_bytes(*crc) {
            return Err(LoadError::BodyCrc);
        }
        if let Some(number) = self.misplaced {
            return Err(LoadError::Order(number));
        }
        if !partial_row.is_empty() {
            return Err(LoadError::Short);
        }
        if self.rows.count() != rows {
            return Err(LoadError::Count);
        }
        let kv = self.rows.finish();
        let level = kv.get(&system_key(system::FEATURES)).and_then(|value| table::decode::<Counter>(&[], &value).ok());
        let too_new = level.filter(|l| l.0 > FEATURE_LEVEL.into()).map(|l| l.0.try_into().unwrap_or(u16::MAX));
        // The level explains an unreadable row better than the row's own error does.
        let state = State::open(kv).map_err(|e| too_new.map_or(LoadError::Row(e), LoadError::Level))?;
        let mine = state.header();
        if mine[32..48] != header[32..48] {
            return Err(LoadError::Header("cluster id"));
        }
        if mine[56..64] != header[56..64] {
            return Err(LoadError::Header("applied index"));
        }
        Ok(state)
    }
}

fn check_header(h: &[u8; SNAPSHOT_HEADER_LEN]) -> Result<u64, LoadError> {
    let u32_at = |at: usize| u32::from_le_bytes([h[at], h[at + 1], h[at + 2], h[at + 3]]);
    if h[..8] != MAGIC {
        return Err(LoadError::Magic);
    }
    let version = u16::from_le_bytes([h[8], h[9]]);
    if version != SNAPSHOT_VERSION {
        return Err(LoadError::Version(version));
    }
    let mut plain = *h;
    plain[12..16].fill(0);
    if checksum::crc32c(&plain) != u32_at(12) {
        return Err(LoadError::HeaderCrc);
    }
    if u32_at(24) & !INCOMPAT_KNOWN != 0 {
        return Err(LoadError::Features(u32_at(24) & !INCOMPAT_KNOWN));
    }
    if h[10..12] != [0; 2] || u32_at(28) != 0 {
        return Err(LoadError::Reserved);
    }
    let mut rows = [0; 8];
    rows.copy_from_slice(&h[48..56]);
    Ok(u64::from_le_bytes(rows))
}

/// Parses one row and returns its key, its value and the remaining bytes.
fn parse_row(bytes: &[u8]) -> Option<(&[u8], &[u8], &[u8])> {
    let (key_len, rest) = bytes.split_first_chunk::<2>()?;
    let (value_len, rest) = rest.split_first_chunk::<4>()?;
    let (key, rest) = rest.split_at_checked(u16::from_le_bytes(*key_len).into())?;
    let (value, rest) = rest.split_at_checked(u32::from_le_bytes(*value_len).try_into().ok()?)?;
    Some((key, value, rest))
}

/// Checks that every row belongs to a known table and that the counters can be decoded. The modules validate the rows
/// of their own tables.
pub(crate) fn check_tables<K: Kv>(kv: &K) -> Result<(), RowError> {
    const KNOWN: &[u8] = &[
        SYSTEM,
        table::INODE,
        table::DIRENT,
        table::XATTR,
        table::MAP,
        table::CHUNK,
        table::CS,
        table::SESSION,
        table::SLOT,
        table::SETTING,
        table::EVENT,
        table::TOMBSTONE,
        table::ORPHAN,
        table::LOSS,
        table::NONCE,
        table::LOCK,
        table::MDS,
        table::ADMIN_STATE,
        table::REVOKED,
        table::CHUNK_GAP,
        table::LOST_CHUNK,
        table::REPORTED_FILE,
        table::FENCE_WITNESSES,
        table::RESOURCE,
        table::GROUP,
        table::NODE,
        table::STREAM,
        table::DELIVERY,
        table::ORIGIN,
        table::FORMER_CLIENT,
        table::SPACE,
        table::OPEN_SPACE,
        table::OWNED_LOCK,
        table::HA,
        table::INODE_FLAGS,
        table::QUOTA,
        table::OWNER_COUNT,
        table::OWNER_LIMIT,
        table::REMOVED_DIRECTORY,
        table::DIRECTORY_LEASE,
        table::DIRECTORY_HOLDER,
        table::ATTACHMENT,
        table::FORMER_VOLUME_NAME,
        table::SNAPSHOTTED_FILE,
        table::FILE_SNAPSHOT,
        table::TOKEN,
        table::KEY,
        table::STRIPE,
        table::UNFINISHED,
        table::LIFTED_FENCE,
        table::FILE_DAMAGE,
        table::BASE,
        table::QUARANTINE,
        table::CLOSED_SESSION,
        table::SCHEDULE_RETENTION,
        table::LOCATION,
        table::DOWN_SITE,
        table::DIRECTORY_SNAPSHOT,
        table::SNAPSHOT_MEMBER,
        table::ROW_VERSION,
        table::ROW_VERSION_INDEX,
        table::KEPT_FILE,
        table::SHARE,
        table::UNFINISHED_MARK,
        table::SERVER_LOCATION,
        table::PREFERRED_SITE,
        table::PAST_FENCE,
        table::SHARED_WRITERS,
        table::AUDIT,
    ];
    // Visit only the first row of each table.
    let mut from = Some(Vec::new());
    while let Some(at) = from
        && let Some((k, _)) = kv.range(&at, None).next()
    {
        let Some(t) = k.first().filter(|t| KNOWN.contains(t)) else {
            return Err(RowError::new(&k, "unknown table; upgrade pstorage"));
        };
        from = prefix_end(&[*t]);
    }
    for (k, v) in kv.range(&[SYSTEM], prefix_end(&[SYSTEM]).as_deref()) {
        let mut r = KeyReader::new(&k);
        let what = r.u8().and_then(|what| r.end(what));
        match what {
            // The owning module validates these rows.
            Some(system::CLUSTER | system::TRUST | system::PREVIOUS_TRUST | system::RESTORE | system::BACKUP_STAMP) => {
            }
            Some(system::APPLIED) => {
                table::decode::<Applied>(&k, &v)?;
            }
            Some(
                system::NEXT_INODE..=system::NEXT_MDS
                | system::SETTINGS
                | system::REPORTED_FILES
                | system::LAST_TREE_SNAPSHOT
                | system::NEXT_HOST..=system::FAILOVER_BUDGET,
            ) => {
                let c = table::decode::<Counter>(&k, &v)?;
                if c.0 == 0 && what != Some(system::LOW_WATER) {
                    return Err(RowError::new(&k, "counter is zero"));
                }
            }
            _ => return Err(RowError::new(&k, "unknown key in the system table")),
        }
    }
    Ok(())
}

/// A multiply-and-rotate hash over 8-byte words. Lengths are hashed too, so that moving bytes between rows changes the
/// result.
struct Mix(u64);
impl Mix {
    fn word(&mut self, w: u64) {
        self.0 = (self.0 ^ w).wrapping_mul(0xD6E8_FEB8_6659_FD93).rotate_left(29);
    }
    fn bytes(&mut self, bytes: &[u8]) {
        self.word(bytes.len() as u64);
        let (words, rest) = bytes.as_chunks::<8>();
        for w in words {
            self.word(u64::from_le_bytes(*w));
        }
        let mut last = [0; 8];
        last[..rest.len()].copy_from_slice(rest);
        self.word(u64::from_le_bytes(last));
    }
}
