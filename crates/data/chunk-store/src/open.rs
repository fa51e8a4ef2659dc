//! Formatting and opening a store. Opening reads the superblock, files and leaves, replays the journal, commits a
//! checkpoint and then marks the store as in use.

use crate::alloc::Alloc;
use crate::cache::Cache;
use crate::checkpoint::{Checkpoint, StateItem, decode_server_state, decode_state, leaf_count, superblock_offset};
use crate::config::{Geometry, OpenOptions, StoreConfig, map_name, segment_name};
use crate::error::StoreError;
use crate::journal_file;
use crate::leaf::{self, Key, Leaves, UNIT_PARTS};
use crate::store::{ChunkStore, Done, Effects, Files, Growth, Ticket};
use crate::superblock::{BadSuper, FileKind, SLOT, ScrubProgress, Superblock, file_header};
use crate::table::{OverlayIndex, Replica};
use host::buffer::AlignedBuf;
use host::disk::{Directory, DiskDone, DiskError, DiskOp, FileId, Ring};
use journal::{JOURNAL_DATA_START, RingEntry, SharedLog, Space, Start};
use replica::lineage::{Lineage, is_tracked};
use replica::state::{ReplicaState, ServerState};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use types::{BLOCK, BootVerifier, ChunkId, ReplicaId, UNIT};

/// The results of recovery.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct OpenReport {
    /// The number of replicas in the store.
    pub replicas: usize,
    /// The number of records replayed from the journal and the shared ring.
    pub replayed: u64,
    /// The number of replayed records that were only in the shared ring.
    pub from_ring: u64,
    /// Replicas that were found corrupt and marked unclean.
    pub corrupt: Vec<ChunkId>,
    /// Replicas whose replay stopped before their last journal record, as happens with a torn tail.
    pub truncated: Vec<ChunkId>,
    /// The total number of unclean replicas.
    pub unclean: usize,
    /// Volatile memory that may have held acknowledged writes was lost, so every replica was marked unclean.
    pub memory_lost: bool,
    /// A leaf or a durable part of the journal is unreadable, so unknown replicas may have been lost. The server must
    /// register as it does after a loss of memory.
    pub replicas_lost: bool,
    /// The number of times the store has been opened.
    pub open_count: u32,
    /// Log messages that describe what recovery found.
    pub events: Vec<String>,
}

/// Creates a store in an empty directory. Errors: `NotEmpty`, `Config`, `Disk`.
pub fn format(dir: &mut dyn Directory, config: &StoreConfig) -> Result<(), StoreError> {
    let geometry = Geometry::new(config)?;
    let existing: Vec<String> = dir.list()?.into_iter().map(|f| f.0).collect();
    if !existing.is_empty() {
        return Err(StoreError::NotEmpty(existing));
    }
    let head = |k, n| file_header(k, n, config.cluster, config.cs);
    let files = [
        ("journal".to_string(), JOURNAL_DATA_START + geometry.journal_bytes, head(FileKind::Journal, 0)),
        (map_name(0), geometry.map_bytes(0), head(FileKind::Map, 0)),
        (segment_name(0), geometry.segment_bytes(), head(FileKind::Segment, 0)),
    ];
    for (name, size, head) in files {
        let f = dir.create(&name, size)?;
        dir.write(f, 0, &head)?;
        dir.flush(f)?;
    }
    let bitmap = vec![0; geometry.bitmap_used(1)];
    let sb = Superblock {
        cluster: config.cluster,
        cs: config.cs,
        generation: 1,
        covered: 0,
        replay: Start { pos: 0, seq: 1, record: 1, open_count: 0 },
        boot: BootVerifier::NONE,
        ring: 0,
        clean: true,
        open_count: 0,
        segments: 1,
        bitmap_slot: 0,
        bitmap_len: bitmap.len() as u32,
        bitmap_crc: checksum::crc32c(&bitmap),
        scrub: ScrubProgress::default(),
        journal_number: 0,
        journal_open_count: 0,
        geometry,
    };
    // Write the superblock last, so that a partly formatted directory is not recognized as a store.
    let f = dir.create("super", 2 * SLOT as u64)?;
    dir.write(f, superblock_offset(1), &sb.encode())?;
    dir.flush(f)?;
    Ok(())
}

pub(crate) fn read_super(dir: &mut dyn Directory) -> Result<(FileId, Superblock, Vec<String>), StoreError> {
    let f = dir.open("super").map_err(|e| StoreError::Missing(e.detail))?;
    if dir.size(f)? < 2 * SLOT as u64 {
        return Err(StoreError::CorruptMetadata("`super` is too short to hold two superblock slots".into()));
    }
    let mut events = Vec::new();
    let mut best: Option<Superblock> = None;
    let mut foreign = None;
    for slot in 0..2u64 {
        let b = dir.read(f, slot * SLOT as u64, SLOT)?;
        match Superblock::decode(&b) {
            Ok(s) if s.generation % 2 == slot => {
                if best.is_none_or(|x| x.generation < s.generation) {
                    best = Some(s);
                }
            }
            Err(BadSuper::Incompatible(bits)) => foreign = Some(bits),
            _ if b.iter().all(|x| *x == 0) => {}
            _ => events.push(format!("superblock slot {slot} is corrupt; using the other slot")),
        }
    }
    if let Some(bits) = foreign {
        return Err(StoreError::Incompatible { bits });
    }
    let best = best.ok_or_else(|| StoreError::CorruptMetadata("both superblocks are corrupt".into()))?;
    Ok((f, best, events))
}

/// Opens the file `name` and validates its size and header. A corrupt header is rewritten.
fn open_file(
    dir: &mut dyn Directory,
    name: &str,
    size: u64,
    kind: FileKind,
    n: u32,
    sb: &Superblock,
    events: &mut Vec<String>,
) -> Result<FileId, StoreError> {
    let f = dir.open(name).map_err(|e| StoreError::Missing(e.detail))?;
    let found = dir.size(f)?;
    if found != size {
        return Err(StoreError::Missing(format!("`{name}` has {found} bytes, but the superblock specifies {size}")));
    }
    let want = file_header(kind, n, sb.cluster, sb.cs);
    let b = dir.read(f, 0, SLOT)?;
    if b[..] != want[..] {
        let c = checksum::crc32c_with_zeroed_field(&b, 4);
        if c.to_le_bytes() == b[4..8] {
            return Err(StoreError::CorruptMetadata(format!("`{name}` belongs to another store")));
        }
        events.push(format!("header of `{name}` was corrupt or missing and has been rewritten"));
        dir.write(f, 0, &want)?;
        dir.flush(f)?;
    }
    Ok(f)
}

/// Writes and flushes a superblock. Rejects one that would not decode, so that a store that opens now also opens next
/// time.
pub(crate) fn write_super(dir: &mut dyn Directory, file: FileId, sb: &Superblock) -> Result<(), StoreError> {
    let data = sb.encode();
    if Superblock::decode(&data) != Ok(*sb) {
        return Err(StoreError::CorruptMetadata("the superblock contains out-of-range values".into()));
    }
    dir.write(file, superblock_offset(sb.generation), &data)?;
    Ok(dir.flush(file)?)
}

/// Opens and recovers the store. `ring` is the store's shared memory on this host, with any content left by the
/// previous process. The recovery rules are in `docs/internals/formats/chunk-store.md`.
///
/// Errors: `Missing`, `CorruptMetadata`, `Journal`, `WrongCluster`, `WrongServer`, `Incompatible`, `NoSpace`, `Disk`.
pub fn open(
    dir: &mut dyn Directory,
    ring: Option<Box<dyn Ring>>,
    options: OpenOptions,
) -> Result<(ChunkStore, OpenReport), StoreError> {
    let (super_file, found, events) = read_super(dir)?;
    let mut report = OpenReport { events, ..OpenReport::default() };
    if let Some(expected) = options.cluster.filter(|c| *c != found.cluster) {
        return Err(StoreError::WrongCluster { found: found.cluster, expected });
    }
    if let Some(expected) = options.cs.filter(|c| *c != found.cs) {
        return Err(StoreError::WrongServer { found: found.cs, expected });
    }
    let geo = found.geometry;
    let events = &mut report.events;
    let size = JOURNAL_DATA_START + geo.journal_bytes;
    let journal_file = match found.journal_number {
        0 => open_file(dir, "journal", size, FileKind::Journal, 0, &found, events)?,
        _ => journal_file::open(dir, &found)?,
    };
    let (mut maps, mut segs) = (Vec::new(), Vec::new());
    let listed: BTreeMap<String, u64> = dir.list()?.into_iter().collect();
    for n in 0..geo.max_segments {
        let (m, s) = (map_name(n), segment_name(n));
        let complete = listed.get(&m) == Some(&geo.map_bytes(n)) && listed.get(&s) == Some(&geo.segment_bytes());
        if n >= found.segments && !complete {
            // Remove the files of a segment that the previous process did not finish creating.
            for name in [m, s] {
                if listed.contains_key(&name) {
                    dir.remove(&name)?;
                }
            }
            break;
        }
        maps.push(open_file(dir, &m, geo.map_bytes(n), FileKind::Map, n, &found, events)?);
        segs.push(open_file(dir, &s, geo.segment_bytes(), FileKind::Segment, n, &found, events)?);
    }
    // Increment the open count before any other write, so that new journal batches can be distinguished from existing
    // ones.
    let sb = Superblock { generation: found.generation + 1, open_count: found.open_count + 1, ..found };
    write_super(dir, super_file, &sb)?;
    report.open_count = sb.open_count;

    // The ring is valid only if the previous process wrote it and the host has not rebooted since.
    let (mut spare, mut log, mut entries, mut written) = (None, None, Vec::<RingEntry>::new(), 0);
    if let Some(r) = ring {
        let ours = sb.ring != 0 && SharedLog::id_of(&*r) == Some(sb.ring) && sb.boot == options.boot;
        match ours {
            true => match SharedLog::open(r) {
                Ok((l, e)) => {
                    written = l.written();
                    (log, entries) = (Some(l), e);
                }
                Err(e) => report.events.push(format!("shared ring is unusable: {e}")),
            },
            false => spare = Some(r),
        }
    }
    report.memory_lost = !sb.clean && (sb.boot != options.boot || (sb.ring != 0 && log.is_none()));
    if report.memory_lost {
        let why = if sb.boot != options.boot { "the host rebooted" } else { "the shared ring was lost" };
        report.events.push(format!("{why} without a clean shutdown of the store; marking all replicas unclean"));
    }

    let segments = segs.len() as u32;
    let mut store = ChunkStore {
        options,
        geo,
        superblock: sb,
        files: Files { superblock: super_file, journal: journal_file, maps, segs },
        replicas: BTreeMap::new(),
        server: ServerState::default(),
        lineage: Lineage::default(),
        alloc: Alloc::default(),
        leaves: Leaves::default(),
        over: OverlayIndex::default(),
        cache: Cache::new(options.cache_bytes),
        zeros: AlignedBuf::zeroed(UNIT as usize).freeze(),
        zero_crc: checksum::crc32c(&[0; BLOCK as usize]),
        ring: None,
        space: Space { size: geo.journal_bytes, tail: sb.replay.pos, head: sb.replay.pos },
        next_seq: sb.replay.seq,
        head_at_open: sb.replay.pos,
        next_idx: sb.covered + 1,
        batches: VecDeque::new(),
        queue: VecDeque::new(),
        batches_held: false,
        journal_reserved: 0,
        writing: 0,
        journaled: sb.covered,
        unit_writes: BTreeMap::new(),
        unit_write_records: BTreeSet::new(),
        durable: sb.covered,
        durable_limit: u64::MAX,
        dirty_segs: BTreeSet::new(),
        merged_segs: BTreeSet::new(),
        round_left: 0,
        round_target: 0,
        rounds_started: 0,
        rounds_done: 0,
        round_forced: false,
        durable_wanted: 0,
        durable_waiters: BTreeMap::new(),
        throttled: VecDeque::new(),
        crash_safe_waiters: BTreeMap::new(),
        journal_waiters: VecDeque::new(),
        gathers: BTreeMap::new(),
        next_gather: 1,
        jobs: BTreeMap::new(),
        next_job: 1,
        dirty_states: BTreeSet::new(),
        dirty_parts: BTreeSet::new(),
        checkpoint: Checkpoint::new(),
        checkpoint_wanted: false,
        checkpoint_tickets: Vec::new(),
        stopping: None,
        stopped: false,
        quarantine: Vec::new(),
        committing: Vec::new(),
        quarantined: 0,
        starved: false,
        growth_requested: false,
        withheld: false,
        disk_exhausted: false,
        deferred_frees: VecDeque::new(),
        growth: Growth::Idle,
        spare_map: None,
        to_relocate: BTreeSet::new(),
        unreadable_units: BTreeSet::new(),
        scrub: sb.scrub,
        pending: BTreeMap::new(),
        next_tag: 1,
        failed: None,
    };
    store.leaves.grow(0..leaf_count(&geo, segments));
    for n in 0..segments {
        store.alloc.release(n * geo.segment_blocks + 1, geo.data_blocks());
    }
    store.load_leaves(dir, &mut report)?;
    store.replay(dir, entries, written, &mut report)?;
    if report.memory_lost || report.replicas_lost {
        let all: Vec<ChunkId> = store.replicas.keys().copied().collect();
        for c in all {
            store.mark_unclean(c, report.replicas_lost);
        }
    }
    if !options.rules.marks_before_memory {
        let generation = store.superblock.generation + 1;
        let sb = Superblock { generation, boot: options.boot, ring: 0, ..store.superblock };
        write_super(dir, super_file, &sb)?;
        store.superblock = sb;
    }
    if is_tracked(options.incarnation) {
        store.lineage.begin(options.incarnation);
        store.dirty_states.insert(ChunkId::NONE);
    }
    store.checkpoint_after_replay(dir, &mut report)?;
    store.durable_limit = u64::MAX;

    // The unclean marks, truncations and replayed records are now durable. Only now may the superblock record the new
    // boot verifier and ring.
    let (next, open_count) = (store.next_idx, sb.open_count);
    store.ring = match (log, spare) {
        (Some(mut l), _) => {
            l.reset(next, open_count);
            Some(l)
        }
        (None, Some(r)) => {
            let id = ring_id(&store.superblock, options.boot);
            match SharedLog::create(r, id, next, open_count) {
                Ok(l) => Some(l),
                Err(_) => return Err(StoreError::Config("the shared ring must be at least 8 KiB")),
            }
        }
        (None, None) => None,
    };
    if sb.journal_number != 0 {
        journal_file::stamp(dir, journal_file, &mut store.superblock)?;
    }
    // Write both slots, so that an older one with the clean flag cannot take effect if the newer one is corrupted
    // later.
    //
    // Batches that earlier processes left beyond the journal head must be ignored from now on. Otherwise, one of their
    // torn batches could become valid again if a new torn batch happened to supply its missing sectors.
    let mut replay = store.superblock.replay;
    if replay.pos == store.space.head {
        replay.open_count = open_count;
    }
    for _ in 0..2 {
        let sb = Superblock {
            replay,
            generation: store.superblock.generation + 1,
            boot: options.boot,
            ring: store.ring.as_ref().map_or(0, SharedLog::id),
            clean: false,
            ..store.superblock
        };
        write_super(dir, super_file, &sb)?;
        store.superblock = sb;
    }
    report.replicas = store.replicas.len();
    report.unclean = store.replicas.values().filter(|c| c.state.unclean).count();
    Ok((store, report))
}

/// Derives a ring id that differs between stores, boots and opens without using randomness.
fn ring_id(sb: &Superblock, boot: BootVerifier) -> u64 {
    let mut h = 0xcbf2_9ce4_8422_2325u64;
    let words =
        [sb.cluster.0 as u64, (sb.cluster.0 >> 64) as u64, u64::from(sb.cs.0), boot.0, u64::from(sb.open_count)];
    for w in words {
        h = (h ^ w).wrapping_mul(0x0000_0100_0000_01b3).rotate_left(23);
    }
    h | 1
}

impl ChunkStore {
    /// Marks a replica as untrusted. With `corrupt`, its stored state is untrusted too.
    pub(crate) fn mark_unclean(&mut self, chunk: ChunkId, corrupt: bool) {
        let Some(c) = self.replicas.get_mut(&chunk) else { return };
        if !c.state.unclean || corrupt && !c.state.damaged {
            c.state.unclean = true;
            c.state.damaged |= corrupt;
            self.dirty_states.insert(chunk);
        }
    }
    /// Marks a replica as corrupt and adds it to the report.
    pub(crate) fn mark_corrupt(&mut self, chunk: ChunkId, why: String, report: &mut OpenReport) {
        report.events.push(format!("chunk {chunk}: {why}; marking the replica unclean"));
        if !report.corrupt.contains(&chunk) {
            report.corrupt.push(chunk);
        }
        self.mark_unclean(chunk, true);
    }

    fn load_leaves(&mut self, dir: &mut dyn Directory, report: &mut OpenReport) -> Result<(), StoreError> {
        let sb = self.superblock;
        let bitmap = dir.read(self.files.maps[0], self.geo.bitmap_at(sb.bitmap_slot), sb.bitmap_len as usize)?;
        if checksum::crc32c(&bitmap) != sb.bitmap_crc {
            return Err(StoreError::CorruptMetadata("the bitmap of live leaves does not match its checksum".into()));
        }
        let count = leaf_count(&self.geo, self.files.segs.len() as u32);
        let live = |n: u32| bitmap.get(n as usize / 8).is_some_and(|b| b >> (n % 8) & 1 == 1);
        let mut items: BTreeMap<Key, Vec<u8>> = BTreeMap::new();
        for n in (0..count).filter(|n| live(*n)) {
            let (map, offset) = self.geo.leaf_at(n);
            let read = dir.read(self.files.maps[map], offset, BLOCK as usize);
            let decoded = match &read {
                Ok(b) => leaf::decode(n, b).map_err(str::to_string),
                Err(e) => Err(e.to_string()),
            };
            match decoded {
                Ok((generation, found)) if generation <= sb.generation => {
                    self.leaves.add_loaded(n, found.iter().map(|(k, v)| (*k, v.len() as u16)).collect());
                    items.extend(found);
                }
                other => {
                    let why = other.err().unwrap_or_else(|| "its generation is newer than the superblock's".into());
                    report.events.push(format!(
                        "map leaf {n} is corrupt ({why}); the replicas it describes are unclean or lost"
                    ));
                    report.replicas_lost = true;
                    self.leaves.add_corrupt(n);
                }
            }
        }
        let mut chunks: BTreeMap<ChunkId, BTreeMap<u16, Vec<u8>>> = BTreeMap::new();
        for ((c, p), v) in items {
            chunks.entry(c).or_default().insert(p, v);
        }
        for (chunk, mut parts) in chunks {
            let units = parts.split_off(&UNIT_PARTS);
            let state = leaf::join(&parts);
            if !chunk.is_some() {
                match state.as_deref().and_then(decode_server_state) {
                    Some(stored) => (self.server, self.lineage) = stored,
                    None => {
                        report.events.push("the stored server state is corrupt".into());
                        report.replicas_lost = true;
                    }
                }
                continue;
            }
            let item: Option<StateItem> = state.and_then(|b| decode_state(&b));
            let item = item.filter(|i| i.state.chunk == chunk);
            let mut bad = None;
            let expected = match item {
                Some(i) => {
                    self.replicas.insert(chunk, Replica::new(i.state));
                    i.parts
                }
                None => {
                    bad = Some("the replica state is missing or corrupt");
                    self.replicas.insert(chunk, Replica::new(ReplicaState::new(chunk, ReplicaId::NONE)));
                    Vec::new()
                }
            };
            if bad.is_none() && !expected.iter().eq(units.keys()) {
                bad = Some("part of the block map is missing");
            }
            for (part, v) in &units {
                match leaf::decode_units(*part, v) {
                    Some(list) => {
                        for (n, u) in list {
                            let ok = self.geo.is_valid_extent(u.loc, u.len(), self.files.segs.len() as u32);
                            if !ok || !self.alloc.allocate_at(u.loc, u.len()) {
                                bad = Some("the block map refers to invalid or overlapping extents");
                                continue;
                            }
                            let c = self.replicas.get_mut(&chunk).expect("the replica was inserted above");
                            c.units.insert(n, u);
                        }
                    }
                    None => bad = Some("part of the block map is corrupt"),
                }
            }
            if let Some(why) = bad {
                self.mark_corrupt(chunk, why.into(), report);
                self.dirty_states.insert(chunk);
                self.dirty_parts.extend(units.keys().map(|p| (chunk, *p)));
            }
        }
        Ok(())
    }

    /// Merges all replayed blocks into the data area and commits a checkpoint, using blocking I/O.
    fn checkpoint_after_replay(&mut self, dir: &mut dyn Directory, report: &mut OpenReport) -> Result<(), StoreError> {
        let files = [&self.files.maps[..], &self.files.segs[..], &[self.files.journal]].concat();
        for f in files {
            dir.flush(f)?;
        }
        for grown in 0..2 {
            let stuck = self.reserve_replayed();
            if stuck == 0 {
                break;
            }
            let n = self.files.segs.len() as u32;
            let may_grow = grown == 0 && n < self.segment_limit();
            if !may_grow || !self.add_segment(dir)? {
                // Blocks for which no free extent exists stay in the journal, and later checkpoints retry them. That is
                // unsafe after a truncation, because the next replay would treat the dropped records as valid.
                if report.truncated.is_empty() {
                    report.events.push(format!("no free extent of {stuck} blocks; some blocks stay in the journal"));
                    break;
                }
                return Err(StoreError::NoSpace { need: u64::from(stuck), free: self.alloc.free_blocks(), coming: 0 });
            }
        }
        let idle = self.batches.is_empty() && self.queue.is_empty();
        if idle && self.dirty_states.is_empty() && self.dirty_parts.is_empty() && !self.leaves.has_corrupt() {
            return Ok(());
        }
        // Defer growth until the store is serving requests, so that a full disk cannot prevent it from opening.
        let growth = std::mem::replace(&mut self.growth, Growth::Blocked);
        let mut fx = Effects::default();
        self.checkpoint_tickets.push(Ticket(0));
        self.pump(&mut fx);
        while !fx.ops.is_empty() {
            for (tag, op) in std::mem::take(&mut fx.ops) {
                let done = run(dir, op);
                self.complete(tag, done, &mut fx);
            }
        }
        self.growth = growth;
        match fx.done.first() {
            Some((_, Done::Ok)) => Ok(()),
            _ => Err(StoreError::Disk(DiskError {
                kind: host::disk::DiskErrorKind::Io,
                detail: format!("recovery did not complete: {}", self.failed.as_deref().unwrap_or("unknown reason")),
            })),
        }
    }

    /// Adds one segment to the data area, using blocking I/O. Returns false if the disk is full, which must not prevent
    /// startup.
    fn add_segment(&mut self, dir: &mut dyn Directory) -> Result<bool, StoreError> {
        let n = self.files.segs.len() as u32;
        let mut create = |name: &str, size| match dir.create(name, size) {
            Err(e) if e.kind == host::disk::DiskErrorKind::Full => Ok(None),
            made => made.map(Some),
        };
        let Some(map) = create(&map_name(n), self.geo.map_bytes(n))? else { return Ok(false) };
        let Some(seg) = create(&segment_name(n), self.geo.segment_bytes())? else {
            self.spare_map = Some(map);
            return Ok(false);
        };
        for (f, kind) in [(map, FileKind::Map), (seg, FileKind::Segment)] {
            dir.write(f, 0, &file_header(kind, n, self.superblock.cluster, self.superblock.cs))?;
            dir.flush(f)?;
        }
        self.adopt(map, seg);
        Ok(true)
    }

    /// Reserves space for the units that replayed blocks enlarge, longest first. Returns the length in blocks of the
    /// first extent that could not be allocated, or 0 on success.
    fn reserve_replayed(&mut self) -> u32 {
        let mut wants: Vec<(u32, ChunkId, u32)> = Vec::new();
        for (chunk, unit) in &self.over.units {
            let Some(c) = self.replicas.get(chunk) else { continue };
            let want = c.needed_mask(*unit);
            if want != c.base_mask(*unit) && !c.reserved.contains_key(unit) {
                wants.push((want.count_ones(), *chunk, *unit));
            }
        }
        wants.sort_unstable_by(|a, b| b.cmp(a));
        for (len, chunk, unit) in wants {
            let Some(loc) = self.alloc.allocate(len) else { return len };
            if let Some(c) = self.replicas.get_mut(&chunk) {
                c.reserved.insert(unit, (loc, len));
            }
        }
        0
    }
}

/// Executes one disk operation synchronously.
fn run(dir: &mut dyn Directory, op: DiskOp) -> DiskDone {
    let done = match op {
        DiskOp::Read { file, offset, len } => dir.read(file, offset, len as usize).map(DiskDone::Data),
        DiskOp::Write { file, mut offset, data } => data
            .iter()
            .try_for_each(|p| {
                dir.write(file, offset, p)?;
                offset += p.len() as u64;
                Ok(())
            })
            .map(|()| DiskDone::Ok),
        DiskOp::Flush { file } => dir.flush(file).map(|()| DiskDone::Ok),
        DiskOp::Create { name, size } => dir.create(&name, size).map(DiskDone::Created),
        DiskOp::Remove { name } => dir.remove(&name).map(|()| DiskDone::Ok),
    };
    done.unwrap_or_else(DiskDone::Failed)
}
