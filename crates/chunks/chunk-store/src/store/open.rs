//! Opens a store: reads the superblock, files and leaves, replays the journal, commits a checkpoint and then marks the store as
//! in use.

use super::ChunkStore;
use crate::cache::Cache;
use crate::checkpoint::Checkpoints;
use crate::config::OpenOptions;
use crate::copies::Copies;
use crate::disk::Disk;
use crate::error::StoreError;
use crate::formats::superblock::Superblock;
use crate::growth::{Grower, Growth};
use crate::lifecycle::Lifecycle;
use crate::merge::Merges;
use crate::migration::Migration;
use crate::pages::Pages;
use crate::reads::Reads;
use crate::recovery::{self, OpenReport, RecoveredRing, Replayer};
use crate::request::{Done, Effects, Ticket};
use crate::scrub::Scrubs;
use crate::space::ReservedSpace;
use crate::throttle::Throttle;
use crate::versions::Versions;
use crate::writes::Applier;
use host::disk::{Directory, DiskError, DiskErrorKind, Ring};
use types::ChunkId;

/// No request competes with the merges of a recovery, so this many times as many run at once.
const RECOVERY_DEPTH_FACTOR: usize = 32;

/// Opens and recovers the store. `ring` is the store's shared memory on this host, with any content left by the
/// previous process. The recovery rules are in `docs/internals/formats/chunk-store.md`.
///
/// Errors: `Missing`, `CorruptMetadata`, `Journal`, `WrongCluster`, `WrongServer`, `Incompatible`, `NoSpace`, `Disk`.
pub fn open(
    dir: &mut dyn Directory,
    ring: Option<Box<dyn Ring>>,
    options: OpenOptions,
) -> Result<(ChunkStore, OpenReport), StoreError> {
    let (disk, events) = Disk::open(dir, &options)?;
    let mut report = OpenReport { events, open_count: disk.superblock().open_count, ..OpenReport::default() };
    let (ring, entries) = RecoveredRing::open(ring, disk.superblock(), options.boot, &mut report);
    let (leaves, mut replicas, mut space) = recovery::load(dir, &disk, &options, &mut report)?;
    let (mut pages, mut cache) = (Pages::new(options.map_cache_bytes), Cache::new(options.cache_bytes));
    let applier = Applier {
        replicas: &mut replicas,
        pages: &mut pages,
        space: &mut space,
        cache: &mut cache,
        leaves: &leaves,
        disk: &disk,
    };
    let (mut copies, mut reads) = (Copies::new(options.rules), Reads::new());
    let mut replayer = Replayer { applier, copies: &mut copies, reads: &mut reads, report: &mut report };
    let (journal, durability) = replayer.replay(dir, entries, ring.written(), options.rules)?;
    let mut store = ChunkStore {
        lifecycle: Lifecycle::default(),
        reserved: ReservedSpace::default(),
        emergency: Default::default(),
        merges: Merges::new(options.merge_depth * RECOVERY_DEPTH_FACTOR),
        growth: Growth::new(options.max_files),
        migration: Migration::default(),
        checkpoints: Checkpoints::new(options.rules),
        throttle: Throttle::default(),
        versions: Versions::new(options.version_cache_bytes),
        scrubs: Scrubs::new(disk.superblock().scrub),
        disk,
        cache,
        space,
        journal,
        durability,
        leaves,
        replicas,
        pages,
        reads,
        copies,
    };
    if store.disk.is_paged() {
        store.grower().withdraw_empty(dir)?;
    }
    if report.memory_lost || report.replicas_lost {
        store.replicas.mark_all_unclean(report.replicas_lost);
    }
    store.replicas.update_intents(|intents| {
        intents.on_opened(report.memory_lost);
        // A corrupt record of the server's state may have added an intent.
        if report.replicas_lost || report.corrupt.contains(&ChunkId::NONE) {
            intents.distrust();
        }
    });
    if !options.rules.marks_before_memory {
        store
            .disk
            .write_next_superblock(dir, Superblock { boot: options.boot, ring: 0, ..*store.disk.superblock() })?;
    }
    if report.replicas_lost {
        store.replicas.forget_lineage();
    }
    store.replicas.begin_incarnation();
    store.checkpoint_after_replay(dir, &mut report)?;
    store.merges.set_depth(options.merge_depth);
    store.durability.finish_recovery();
    store.lifecycle.finish_recovery();

    recovery::mark_in_use(dir, ring, options.boot, &mut store.disk, &mut store.journal)?;
    if store.disk.is_paged() {
        store.migration.find_tables_to_move(&store.replicas, &store.leaves);
    }
    report.replicas = store.replicas.iter().count();
    report.unclean = store.replicas.iter().filter(|replica| replica.state().unclean).count();
    Ok((store, report))
}

impl ChunkStore {
    /// Merges all replayed blocks into the data area and commits a checkpoint, using blocking I/O.
    fn checkpoint_after_replay(&mut self, dir: &mut dyn Directory, report: &mut OpenReport) -> Result<(), StoreError> {
        self.disk.flush_all(dir)?;
        let ChunkStore { replicas, growth, disk, space, leaves, pages, lifecycle, .. } = self;
        recovery::make_space(dir, replicas, Grower { growth, disk, space, leaves, pages, lifecycle }, report)?;
        let is_changed = self.replicas.changed_states().next().is_some() || self.has_changed_map();
        if self.journal.is_empty() && !is_changed && !self.leaves.has_corrupt() {
            return Ok(());
        }
        if self.disk.is_paged() {
            self.leaves.add_unstored(recovery::unstored_bytes(&self.replicas));
        } else {
            // Format 1 has all the leaves it needs, so growth waits until the store is serving requests.
            self.growth.block();
        }
        let mut fx = Effects::default();
        self.checkpoint(Ticket(0), &mut fx)?;
        while !fx.ops.is_empty() {
            let (tags, ops): (Vec<_>, Vec<_>) = std::mem::take(&mut fx.ops).into_iter().unzip();
            for (tag, done) in tags.into_iter().zip(dir.run_all(ops)) {
                self.complete(tag, done, &mut fx);
            }
        }
        self.growth.unblock();
        report.suspect_units = fx.suspect_units;
        match fx.done.first() {
            Some((_, Done::Ok)) => Ok(()),
            _ => Err(StoreError::Disk(DiskError {
                kind: DiskErrorKind::Io,
                detail: format!("recovery did not complete: {}", self.failure().unwrap_or("unknown reason")),
            })),
        }
    }
}
