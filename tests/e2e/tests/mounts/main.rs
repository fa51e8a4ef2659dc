//! End-to-end tests of mounts: attributes, faults and shared access.

#[allow(dead_code, reason = "other tests use the rest of the fixture")]
#[path = "../fixture/mod.rs"]
mod fixture;

mod attributes;
mod directory_snapshots;
mod killed_mount;
mod mount_faults;
mod mounted;
mod shared_access;
