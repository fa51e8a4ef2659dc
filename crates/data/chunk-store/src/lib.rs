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
//! In format 2 the locations and checksums of large replicas are in *pages*, which are read on demand and cached.
#![forbid(unsafe_code)]

mod accept;
mod alloc;
mod block_set;
mod cache;
mod checkpoint;
mod config;
pub mod crash;
mod durable;
mod error;
mod growth;
mod journal_file;
mod leaf;
mod limits;
mod lineage;
mod load;
mod merge;
mod metadata_scrub;
mod migration;
mod open;
mod page;
mod page_cache;
mod page_loads;
mod read;
mod record;
mod replay;
mod rules;
mod scrub;
mod store;
mod superblock;
mod survey;
mod table;
mod throttle;
mod totals;

pub use config::{MAP_CACHE_BYTES, OpenOptions, StoreConfig};
pub use error::StoreError;
pub use journal_file::{JournalFile, switch_journal};
pub use metadata_scrub::Structure;
pub use open::{OpenReport, format, open};
pub use record::Extent;
pub use rules::StoreRules;
pub use scrub::{BadBlock, UnitRange};
pub use store::{ChunkStore, Done, Effects, Ticket, Usage};
pub use superblock::ScrubProgress;
pub use survey::{LiveBlock, Survey, survey};
pub use totals::ReplicaTotals;
