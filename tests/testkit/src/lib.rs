//! Fixtures for the end-to-end tests and benchmarks, which run real processes.
//!
//! [`product`] runs the `pstorage` binary and [`library_client`] drives the client library. There are three kinds of
//! cluster: [`dev_cluster`] wraps `pstorage dev`, [`power_loss_cluster`] runs its servers on [`forgetfs`] disks, and
//! [`hosts`] gives each host its own namespaces and connects them with a network that can be partitioned. Fixtures start
//! their helper processes by re-executing the current binary, so every binary that uses them must offer [`cli::Tool`].
#![forbid(unsafe_code)]

pub mod arguments;
pub mod background_reader;
pub mod block_client;
pub mod block_writer;
pub mod build_directory;
pub mod cli;
pub mod content;
pub mod dev_cluster;
pub mod extra_mount;
pub mod figure;
pub mod file_ops;
pub mod forgetfs;
pub mod hosts;
pub mod http;
pub mod iscsi_suite;
pub mod isolated_host;
pub mod library_client;
pub mod loopback;
pub mod manual_cluster;
pub mod mounts;
pub mod multipath;
pub mod native_snapshots;
pub mod power_loss_cluster;
pub mod prerequisite;
pub mod process;
pub mod procfs;
pub mod product;
pub mod qemu_io;
pub mod range_locks;
pub mod released;
pub mod rng;
pub mod s3_server;
pub mod seeds;
pub mod snapshots;
pub mod statistics;
pub mod stress;
pub mod timestamps;
pub mod tools;
pub mod verify_load;
pub mod work_dir;
