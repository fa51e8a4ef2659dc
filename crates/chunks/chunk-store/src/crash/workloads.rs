//! Named workloads for crash testing: request mixes and store sizes.

/// The relative weight of each request type, and the sizes of the store.
#[derive(Clone, Copy, Debug)]
pub struct Workload {
    /// The name used in failure reports.
    pub name: &'static str,
    /// Number of chunks in use.
    pub chunks: u64,
    /// Writes of 1 to 4 blocks.
    pub small: u64,
    /// Writes of whole units.
    pub units: u64,
    /// Writes of up to 4 units at any block offset.
    pub mixed: u64,
    /// Zero writes.
    pub zero: u64,
    /// Discards.
    pub discard: u64,
    /// Patches with a new state and extents.
    pub patch: u64,
    /// Patches without a state, as used to resync a joining replica.
    pub join: u64,
    /// Replica removals.
    pub remove: u64,
    /// Updates of the server state.
    pub server: u64,
    /// Flush requests.
    pub flush: u64,
    /// Read requests.
    pub read: u64,
    /// Explicit checkpoint requests.
    pub checkpoint: u64,
    /// Snapshots that are taken, deleted or read.
    pub snapshots: u64,
    /// Percentage of requests that must be durable.
    pub durable: u64,
    /// Small writes start within this many leading blocks; 0 means the whole chunk.
    pub hot: u64,
    /// Size of the shared ring in KiB; 0 means no ring.
    pub ring: usize,
    /// Size of the journal in KiB.
    pub journal: u64,
    /// Maximum number of 1 MiB segments.
    pub segments: u32,
    /// Percentage of requests before which the store is upgraded to format 2 and returns its free space. With 0 it stays in
    /// format 1.
    pub upgrade: u64,
    /// Those upgrades go on to format 4.
    pub indirect: bool,
    /// They go on to format 5, and each crash is repeated with a write that the disk has lost or misdirected.
    pub write_faults: bool,
    /// Percentage of small writes that have one block, and differ little from each other.
    pub similar: u64,
}

const BASE: Workload = Workload {
    name: "base",
    chunks: 3,
    small: 0,
    units: 0,
    mixed: 0,
    zero: 0,
    discard: 0,
    patch: 1,
    join: 0,
    remove: 0,
    server: 1,
    flush: 4,
    read: 4,
    checkpoint: 1,
    snapshots: 0,
    durable: 20,
    hot: 0,
    ring: 512,
    journal: 2048,
    segments: 6,
    upgrade: 0,
    indirect: false,
    write_faults: false,
    similar: 0,
};

/// Returns all workloads.
pub fn all() -> Vec<Workload> {
    let paged = Workload { upgrade: 100, chunks: 5, read: 10, checkpoint: 2, ..BASE };
    let everything =
        Workload { small: 30, units: 15, mixed: 15, zero: 8, discard: 8, patch: 8, join: 8, remove: 3, ..paged };
    let indirect = Workload { indirect: true, similar: 30, segments: 12, ..everything };
    let first_writes =
        Workload { indirect: true, small: 60, units: 12, snapshots: 12, chunks: 2, segments: 12, ..paged };
    let faulty = Workload { write_faults: true, checkpoint: 6, ..indirect };
    vec![
        Workload { name: "small", small: 60, ..BASE },
        Workload { name: "whole-units", units: 40, ..BASE },
        Workload { name: "mixed", small: 20, units: 20, mixed: 20, ..BASE },
        Workload { name: "zero-discard", small: 30, units: 15, zero: 15, discard: 15, ..BASE },
        Workload { name: "overwrite-hot", small: 80, hot: 12, chunks: 1, ..BASE },
        Workload { name: "many-chunks", small: 60, chunks: 40, patch: 6, ..BASE },
        Workload { name: "patch-merge", small: 20, patch: 25, mixed: 5, ..BASE },
        Workload { name: "join-copies", small: 20, join: 30, ..BASE },
        Workload { name: "removal", small: 20, units: 10, patch: 10, remove: 10, ..BASE },
        Workload { name: "space-tight", small: 20, units: 30, discard: 10, remove: 3, segments: 2, ..BASE },
        Workload { name: "space-tight-small", small: 60, zero: 5, remove: 2, segments: 1, chunks: 4, ..BASE },
        Workload { name: "journal-wrap", small: 40, mixed: 10, journal: 512, ..BASE },
        Workload { name: "journal-tiny", small: 60, journal: 256, ring: 64, ..BASE },
        Workload { name: "all-durable", small: 40, units: 10, durable: 100, flush: 0, ..BASE },
        Workload { name: "never-durable", small: 40, units: 10, durable: 0, flush: 1, ..BASE },
        Workload { name: "no-ring", small: 40, units: 10, mixed: 5, ring: 0, ..BASE },
        Workload { name: "small-ring", small: 30, mixed: 20, ring: 48, ..BASE },
        Workload { name: "server-state", small: 10, server: 30, ..BASE },
        Workload { name: "checkpoint-storm", small: 40, units: 10, checkpoint: 15, zero: 5, ..BASE },
        Workload {
            name: "everything",
            small: 30,
            units: 15,
            mixed: 15,
            zero: 8,
            discard: 8,
            patch: 8,
            join: 8,
            remove: 3,
            server: 3,
            chunks: 6,
            journal: 1024,
            ..BASE
        },
        Workload { name: "paged-small", small: 60, journal: 512, ..paged },
        Workload { name: "paged-units", units: 40, discard: 10, ..paged },
        Workload { name: "paged-space-tight", small: 20, units: 30, discard: 10, remove: 3, segments: 2, ..paged },
        Workload { name: "paged-returning", units: 60, patch: 15, remove: 4, chunks: 24, segments: 16, ..paged },
        Workload { name: "paged-checkpoint-storm", checkpoint: 15, ..everything },
        Workload { name: "paged-everything", journal: 1024, ..everything },
        Workload { name: "upgrade", upgrade: 1, ..everything },
        Workload { name: "upgrade-space-tight", upgrade: 1, segments: 2, ..everything },
        Workload { name: "snapshots-small", small: 60, zero: 5, snapshots: 12, chunks: 2, journal: 512, ..paged },
        Workload { name: "snapshots-everything", snapshots: 20, chunks: 3, remove: 1, segments: 12, ..everything },
        Workload { name: "snapshots-space-tight", snapshots: 20, chunks: 2, remove: 1, segments: 2, ..everything },
        Workload { name: "snapshots-upgrade", small: 30, units: 15, discard: 8, snapshots: 12, journal: 256, ..BASE },
        Workload { name: "scattered", indirect: true, small: 60, discard: 6, checkpoint: 12, similar: 50, ..paged },
        Workload { name: "scattered-space-tight", small: 90, checkpoint: 8, segments: 1, ..indirect },
        Workload { name: "deltas", indirect: true, small: 80, zero: 3, similar: 90, hot: 6, journal: 256, ..paged },
        Workload { name: "copies", ..first_writes },
        Workload {
            name: "handovers",
            small: 2,
            units: 25,
            discard: 70,
            snapshots: 70,
            flush: 12,
            read: 2,
            chunks: 1,
            durable: 0,
            ..first_writes
        },
        Workload { name: "copies-checkpoint-storm", checkpoint: 15, snapshots: 30, ..first_writes },
        Workload { name: "copies-journal-wrap", zero: 5, similar: 30, journal: 512, ring: 0, ..first_writes },
        Workload { name: "newest-everything", snapshots: 20, chunks: 3, remove: 1, ..indirect },
        Workload { name: "newest-space-tight", snapshots: 20, chunks: 2, remove: 1, segments: 2, ..indirect },
        Workload { name: "newest-upgrade", upgrade: 1, snapshots: 12, chunks: 3, ..indirect },
        Workload { name: "lost-writes", journal: 1024, ..faulty },
        Workload { name: "lost-writes-many-leaves", chunks: 40, server: 6, checkpoint: 15, segments: 24, ..faulty },
        Workload { name: "lost-writes-snapshots", snapshots: 20, chunks: 3, remove: 1, ..faulty },
        Workload { name: "lost-writes-space-tight", segments: 2, ring: 0, ..faulty },
        Workload { name: "lost-writes-upgrade", upgrade: 3, ..faulty },
    ]
}
