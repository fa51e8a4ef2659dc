//! Formatting and opening a store. Opening reads the superblock, files and leaves, replays the journal, commits a
//! checkpoint and then marks the store as in use.

use crate::alloc::Alloc;
use crate::block_set::BlockSet;
use crate::cache::Cache;
use crate::checkpoint::{Checkpoint, encode_state, superblock_offset};
use crate::config::{Geometry, OpenOptions, SHARED_PREFIX, StoreConfig, map_name};
use crate::error::StoreError;
use crate::growth::{DataArea, Growth};
use crate::journal_file;
use crate::leaf::{Key, Leaves, has_units, part_of};
use crate::page::SMALL_TABLE_MAX;
use crate::page_cache::PageCache;
use crate::store::{ChunkStore, Done, Effects, Files, Ticket};
use crate::superblock::{BadSuper, FileKind, SLOT, ScrubProgress, Superblock, file_header};
use crate::table::OverlayIndex;
use host::buffer::AlignedBuf;
use host::disk::{Directory, DiskDone, DiskError, DiskOp, FileId, Ring};
use journal::{JOURNAL_DATA_START, RingEntry, SharedLog, Space, Start};
use replica::lineage::{Lineage, is_tracked};
use replica::state::ServerState;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use types::{BLOCK, BootVerifier, ChunkId, UNIT};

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

/// Creates a store of format 1 in an empty directory. Errors: `NotEmpty`, `Config`, `Disk`.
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
        (geometry.data_file_name(0), geometry.segment_bytes(), head(FileKind::Segment, 0)),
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
        maps: 1,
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

/// Opens the map files and the data files, and returns them with the number of segments. Files that the superblock does not
/// count yet are adopted if they are complete, and removed otherwise.
fn open_data_area(
    dir: &mut dyn Directory,
    sb: &Superblock,
    events: &mut Vec<String>,
) -> Result<(Vec<FileId>, Vec<FileId>, u32), StoreError> {
    let (geo, mut maps, mut segs) = (sb.geometry, Vec::new(), Vec::new());
    let mut listed: BTreeMap<String, u64> = dir.list()?.into_iter().collect();
    for n in 0..geo.max_segments {
        let mut files = vec![(map_name(n), geo.map_bytes(n), FileKind::Map, &mut maps)];
        if geo.own_files.is_none_or(|own| n < own) {
            files.push((geo.data_file_name(n as usize), geo.segment_bytes(), FileKind::Segment, &mut segs));
        }
        if n >= sb.maps && files.iter().any(|(name, size, ..)| listed.get(name) != Some(size)) {
            files.iter().filter(|file| listed.contains_key(&file.0)).try_for_each(|file| dir.remove(&file.0))?;
            break;
        }
        for (name, size, kind, list) in files {
            list.push(open_file(dir, &name, size, kind, n, sb, events)?);
        }
    }
    let (mut segments, per_file) = (segs.len() as u32, geo.segments_per_file());
    while geo.own_files.is_some() && segments < geo.segment_limit() {
        let (name, needed) = (geo.data_file_name(segs.len()), sb.segments.saturating_sub(segments).min(per_file));
        let size = listed.get(&name).copied().unwrap_or(0).max(u64::from(needed) * geo.segment_bytes());
        let count = (size / geo.segment_bytes()).min(per_file.min(geo.segment_limit() - segments).into()) as u32;
        if count > 0 {
            segs.push(open_file(dir, &name, size, FileKind::Segment, segs.len() as u32, sb, events)?);
            listed.remove(&name);
            segments += count;
        }
        if count < per_file {
            break;
        }
    }
    // In format 1 these exist only if the superblock of the upgrade was lost.
    listed
        .keys()
        .filter(|name| name.starts_with(SHARED_PREFIX) && name[SHARED_PREFIX.len()..].parse::<u32>().is_ok())
        .try_for_each(|name| dir.remove(name))?;
    Ok((maps, segs, segments))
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
    let (maps, segs, segments) = open_data_area(dir, &found, events)?;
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

    let mut store = ChunkStore {
        options,
        geo,
        superblock: sb,
        files: Files { superblock: super_file, journal: journal_file, maps, segs },
        replicas: BTreeMap::new(),
        server: ServerState::default(),
        lineage: Lineage::default(),
        alloc: Alloc::default(),
        unmapped: BlockSet::default(),
        area: DataArea::new(segments),
        leaves: Leaves::default(),
        page_cache: PageCache::new(options.map_cache_bytes),
        page_loads: Default::default(),
        migration: Default::default(),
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
        is_recovering: true,
        quarantine: Vec::new(),
        committing: Vec::new(),
        quarantined: 0,
        totals: Default::default(),
        withheld: false,
        disk_exhausted: false,
        deferred_frees: VecDeque::new(),
        to_relocate: BTreeSet::new(),
        unreadable_units: BTreeSet::new(),
        scrub: sb.scrub,
        pending: BTreeMap::new(),
        next_tag: 1,
        failed: None,
    };
    store.load_leaves(dir, &mut report)?;
    store.replay(dir, entries, written, &mut report)?;
    if store.is_paged() {
        // The space of any empty segment may have been returned.
        (0..segments).for_each(|n| _ = store.withdraw_segment(n));
    }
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
    (store.durable_limit, store.is_recovering) = (u64::MAX, false);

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
    if store.is_paged() {
        store.find_tables_to_move();
    }
    store.totals = crate::ReplicaTotals::of(store.replicas());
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
            self.totals.remove(&c.state);
            c.state.unclean = true;
            self.totals.add(&c.state);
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

    /// Merges all replayed blocks into the data area and commits a checkpoint, using blocking I/O.
    fn checkpoint_after_replay(&mut self, dir: &mut dyn Directory, report: &mut OpenReport) -> Result<(), StoreError> {
        let files = [&self.files.maps[..], &self.files.segs[..], &[self.files.journal]].concat();
        for f in files {
            dir.flush(f)?;
        }
        for grown in 0.. {
            let stuck = self.reserve_replayed();
            if stuck == 0 {
                break;
            }
            if !((grown == 0 || self.is_paged()) && self.add_segment(dir)?) {
                // Blocks for which no free extent exists stay in the journal, and later checkpoints retry them. That is
                // unsafe after a truncation, because the next replay would treat the dropped records as valid.
                if report.truncated.is_empty() {
                    report.events.push(format!("no free extent of {stuck} blocks; some blocks stay in the journal"));
                    break;
                }
                return Err(StoreError::NoSpace { need: u64::from(stuck), free: self.alloc.free_blocks(), coming: 0 });
            }
        }
        while self.is_paged() && self.alloc.available() < 2 * self.parts_without_pages() && self.add_segment(dir)? {}
        let idle = self.batches.is_empty() && self.queue.is_empty();
        if idle && self.dirty_states.is_empty() && self.dirty_parts.is_empty() && !self.leaves.has_corrupt() {
            return Ok(());
        }
        if self.is_paged() {
            let states =
                self.dirty_states.iter().flat_map(|c| encode_state(&self.replicas, (&self.server, &self.lineage), *c));
            let small_tables = self.parts_without_pages() * SMALL_TABLE_MAX;
            self.area.unstored_bytes = states.map(|fragment| fragment.len() as u64).sum::<u64>() + small_tables;
        } else {
            // Format 1 has all the leaves it needs, so growth waits until the store is serving requests.
            self.area.growth = Growth::Blocked;
        }
        let mut fx = Effects::default();
        self.checkpoint_tickets.push(Ticket(0));
        self.pump(&mut fx);
        while !fx.ops.is_empty() {
            for (tag, op) in std::mem::take(&mut fx.ops) {
                let done = run(dir, op);
                self.complete(tag, done, &mut fx);
            }
        }
        self.area.unblock();
        match fx.done.first() {
            Some((_, Done::Ok)) => Ok(()),
            _ => Err(StoreError::Disk(DiskError {
                kind: host::disk::DiskErrorKind::Io,
                detail: format!("recovery did not complete: {}", self.failed.as_deref().unwrap_or("unknown reason")),
            })),
        }
    }

    /// Returns the number of parts that replayed records have changed and that may need a new page.
    fn parts_without_pages(&self) -> u64 {
        let journaled = self.over.units.iter().map(|(chunk, unit)| (*chunk, part_of(*unit)));
        let keys: BTreeSet<Key> =
            journaled.chain(self.dirty_parts.iter().copied().filter(|key| has_units(key.1))).collect();
        keys.iter().filter(|(chunk, part)| self.replicas.get(chunk).is_some_and(|c| c.page(*part).is_none())).count()
            as u64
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
        DiskOp::Allocate { file, offset, len } => dir.allocate(file, offset, len).map(|()| DiskDone::Ok),
        DiskOp::Deallocate { .. } => unreachable!("no space is returned during recovery"),
        DiskOp::Remove { name } => dir.remove(&name).map(|()| DiskDone::Ok),
    };
    done.unwrap_or_else(DiskDone::Failed)
}
