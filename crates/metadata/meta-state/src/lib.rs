//! The replicated metadata state machine. It applies commands deterministically and returns typed outcomes, so that
//! every metadata server reaches the same state.
//!
//! All state lives in one ordered key-value store ([`kv`]). The modules `namespace`, `chunks`, `sessions`, `locks`,
//! `settings`, `trust`, `restores` and `events` each own some tables and never import each other. [`coordination`] owns those
//! of nodes, service groups and the lock manager. `router` defines [`State`],
//! dispatches each command to its module and propagates effects between modules. This crate does not read a clock, draw
//! random numbers or perform I/O; commands carry their own timestamps.
#![forbid(unsafe_code)]

mod access;
mod ancestry;
mod attachments;
mod bases;
mod batches;
mod check;
mod chunks;
mod command;
pub mod coordination;
mod deleted_volumes;
mod details;
mod directory_leases;
mod directory_snapshots;
mod events;
mod file_snapshots;
mod holders;
pub mod kv;
mod locks;
mod members;
mod namespace;
mod outcome;
mod owner_quotas;
mod query;
mod reap;
mod restores;
mod router;
mod salvage;
mod server_locations;
mod sessions;
mod settings;
mod shares;
mod sites;
mod snapshot;
mod table;
mod trust;

pub use access::{AccessChange, AccessProgress};
pub use attachments::{AttachmentRules, Attachments};
pub use bases::{BaseChange, Protection, Removal, RetainedContent};
pub use chunks::{
    AdminState, CHANGED_CHUNKS_MAX, ChunkRecord, EncodingChange, Loss, MINT_MAX, NewStripe, Origin, Overlap, Place,
    Redundancy, ReplicaIndex, Server, StripeRecord, StripeTotals, Stripes, encodable_indexes, is_first_view,
    overlay_index,
};
pub use command::{COMMAND_VERSION, Command, CommandError, EndSource, RebuiltView, SalvageStep, ViewChange};
pub use deleted_volumes::PurgeReason;
pub use directory_leases::{DirectoryLeases, Holder};
pub use directory_snapshots::Content;
pub use events::audit::AuditPage;
pub use events::{EVENT_TEXT_MAX, EVENTS_MAX, Event, EventRecord, STRUCTURED_EVENTS_LEVEL, messages};
pub use file_snapshots::{FileSnapshots, SnapshottedFile};
pub use holders::VolumeDirectories;
pub use kv::{Kv, MemoryKv};
pub use locks::{LOCKS_MAX, LockRules, Table as LockTable, Ticket, Wait};
pub use members::{MDS_MAX, Member as MdsMember};
pub use namespace::{FILE_MAX, LINK_MAX, NAME_RULES, NORM_MAX, READDIR_ENTRIES_MAX, ROOT, TARGET_MAX, layout_error};
pub use outcome::{
    AllocError, BatchOutcome, Outcome, Refused, RegisterResult, SessionRefusal, ViewRefusal, ViewResult,
};
pub use query::{Counts, INFO_CHUNKS_MAX, InodeView};
pub use reap::REMOVE_CHUNKS_MAX;
pub use restores::Restore;
pub use router::{Applied, State};
pub use salvage::{AHEAD_KEY_PREFIX, RestoreRequest, clock_id};
pub use server_locations::is_storable_location;
pub use sessions::{Block, SESSION_RETIREMENT_LEVEL, SLOTS, Session, Witnesses};
pub use settings::{Cluster, SETTING_MAX};
pub use sites::{DownReason, SiteChange, Sites};
pub use snapshot::{LoadError, SNAPSHOT_HEADER_LEN, SNAPSHOT_VERSION, SnapshotCursor, SnapshotLoader};
pub use table::RowError;
pub use trust::{PreviousTrust, REVOKED_MAX, Trust};
