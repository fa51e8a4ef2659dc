//! Tests of file system semantics and of applications that run on it.

pub mod databases;
pub mod direct_io;
pub mod memory_limits;
pub mod mount_workloads;
pub mod nfs_export;
pub mod posix;
pub mod shared_access;
pub mod transfer_resume;
pub mod tree_copy;
pub mod virtualization;
