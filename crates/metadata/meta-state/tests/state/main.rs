//! Tests the replicated state through its commands and queries.

mod bases;
mod charges;
mod coordination;
mod deleted_volumes;
mod details;
mod directory_snapshots;
mod file_snapshots;
mod garbage;
mod golden;
mod large_files;
mod locks;
mod modules;
mod owner_quotas;
mod posix;
mod random;
mod router;
#[path = "../../../../../tests/testkit/src/seeds.rs"]
mod seeds;
mod shares;
mod speed;
mod stripes;
mod world;
