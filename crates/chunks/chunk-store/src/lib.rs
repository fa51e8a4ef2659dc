//! Stores the chunk replicas of one disk. [`ChunkStore`] is single-threaded and completion-driven: it takes requests
//! and I/O completions, and returns disk operations and request results through [`Effects`]. The on-disk formats are
//! described in `docs/internals/formats/chunk-store.md` and `docs/internals/formats/journal.md`.
//!
//! [`ChunkStore::write`] reserves space, applies the write in memory and builds a record. The record is appended to the
//! shared ring and to a journal batch, and a flush round makes it durable. Later, a checkpoint merges the
//! journal-resident blocks into the data area, writes the changed map leaves copy-on-write and switches the superblock.
//! This frees the journal space and any replaced extents.
//!
//! A *unit* is an aligned 64 KiB range of a chunk. A write that covers a whole unit is *redirected*: its data goes
//! straight to a new location in the data area instead of through the journal. The *overlay* indexes the
//! *journal-resident* blocks, whose newest content has not been merged yet.
//!
//! In format 2 the locations and checksums of large replicas are in *pages*, which are read on demand and cached. In
//! format 3 a replica also keeps *versions* of its blocks for snapshots. Format 4 writes less: a unit that grows can be
//! *scattered*, a record can store a block as a *delta*, and old content is *copied* after its write or *handed over*.
//! Format 5 is *chained*: checksums lead from the superblock to every block, so a lost write cannot bring back older content.
//!
//! # Components
//!
//! [`ChunkStore`] owns the components and routes between them. Each has a directory and private fields, and uses only those
//! above it in this table. Work that spans several is done by a *handler*, a short-lived struct that borrows them.
//!
//! | Component | State | Handlers |
//! |---|---|---|
//! | `disk` | The files, the superblock and the operations in flight. | |
//! | `lifecycle` | Whether the store is recovering, stopping or has failed. | |
//! | `cache` | Data blocks that were read recently. | |
//! | `space` | Free and quarantined blocks. | |
//! | `journal_writer` | Queued records, batches and the shared ring. | |
//! | `durability` | Flush rounds, and the requests that wait for them or for writes. | |
//! | `leaves` | Which leaf holds each item of the map. | |
//! | `replicas` | States, unit tables, overlays and the read map, and what has changed since the last checkpoint. | |
//! | `reads` | Reads in flight, for clients and for the components below. | `Reader` |
//! | `pages` | Which pages are in memory, being read or being written. | `PageLoader`, `Pager` |
//! | `merge` | Queued and running merges. | `Merger` |
//! | `copies` | Old blocks that have yet to be copied for snapshots. | `Sources`, `Copier` |
//! | `growth` | Segments and map files that are being added or returned. | `Limits`, `Grower` |
//! | `migration` | The progress of the upgrade to format 2. | |
//! | `checkpoint` | The running checkpoint, and space that waits to be freed. | `Capturer` |
//! | `throttle` | Acknowledgements that wait for a checkpoint's progress. | |
//! | `versions` | The cached indexes of versions, and the blocks that are about to become versions. | |
//! | `writes` | | `Admission`, `Applier`, `Writer` |
//! | `scrub` | Checks in flight, and the stored progress. | `BlockScrub`, `MetadataScrub` |
//! | `recovery` | | `Replayer` |
#![forbid(unsafe_code)]

mod block_set;
mod cache;
mod checkpoint;
mod config;
mod copies;
pub mod crash;
mod disk;
mod durability;
mod error;
mod formats;
mod growth;
mod journal_file;
mod journal_writer;
mod leaves;
mod lifecycle;
mod merge;
mod migration;
mod pages;
mod reads;
mod recovery;
mod replicas;
mod request;
mod rules;
mod scrub;
mod space;
mod store;
mod survey;
mod throttle;
mod versions;
mod writes;

pub use config::{MAP_CACHE_BYTES, OpenOptions, StoreConfig};
pub use disk::{format, switch_journal};
pub use error::StoreError;
pub use formats::superblock::{CHAINED_FORMAT, INDIRECT_FORMAT, ScrubProgress};
pub use formats::versions::{Area, Version};
pub use journal_file::JournalFile;
pub use recovery::OpenReport;
pub use replicas::ReplicaTotals;
pub use request::{BadBlock, Done, Effects, Extent, Structure, Ticket, UnitRange, Usage};
pub use rules::StoreRules;
pub use store::{ChunkStore, open};
pub use survey::{LiveBlock, Survey, survey};
pub use versions::{READ_AHEAD_MAX, Removal, VersionIndex};
