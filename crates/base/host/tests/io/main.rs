//! Tests of the disk backends and the shared-memory ring on real files.

mod disk;
mod shm;
