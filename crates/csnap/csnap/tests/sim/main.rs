//! Runs the real server and clients on simulated disks and a simulated network, and compares every read with a model.

mod clones;
mod files;
mod messages;
mod model;
mod relay;
mod requirements;
mod restore;
mod seeds;
#[path = "../../../../../tests/testkit/src/seeds.rs"]
mod selected_seeds;
mod space;
mod world;

/// A small chunk makes a few dozen of them exercise every path.
const CHUNK: u64 = 4096;
/// The unit of the model. It is half a chunk, so that chunks are also written in part.
const CELL: u64 = 2048;
const CELLS: u64 = 48;
/// The volumes. The second is a clone of a snapshot of the first, and each has its own store.
const NAMES: [&str; 2] = ["disk", "clone"];
