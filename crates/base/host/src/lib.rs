//! The interface between the state machines and the machine they run on.
//!
//! Stores are completion-driven: they emit [`disk::DiskOp`]s, receive the results later, and never block. Only opening
//! a store (recovery) reads synchronously, through [`disk::Directory`].
//!
//! There are two implementations. `memory` is a simulated disk that loses unflushed writes, used by tests and the
//! simulator. `real`, `directory`, `shm`, `lock`, `clock`, `boot` and `random` use Linux.
pub mod allocator;
mod batch;
pub mod boot;
pub mod buffer;
pub mod clock;
pub mod cow;
pub mod direct;
pub mod direct_reader;
pub mod directory;
pub mod disk;
pub mod disk_load;
mod errno;
mod holes;
mod iovec;
mod large;
pub mod lock;
pub mod memory;
pub mod mountinfo;
pub mod netlink;
pub mod node;
pub mod open_files;
pub mod overlay;
mod pages;
mod pool;
pub mod quick_setup;
pub mod random;
mod read_rate;
pub mod real;
pub mod run_queue;
pub mod sealed_memory;
pub mod shm;
pub mod tcp;
mod uring;
pub mod wake;

#[cfg(test)]
#[allow(dead_code, reason = "other tests use the rest")]
#[path = "../../../../tests/testkit/src/prerequisite.rs"]
mod prerequisite;
