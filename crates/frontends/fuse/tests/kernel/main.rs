//! Tests of the FUSE protocol, most of them against the kernel.

#[path = "../../../../../tests/testkit/src/build_directory.rs"]
mod build_directory;
mod files;
mod hostile;
mod lifecycle;
mod memfs;
mod passthrough;
