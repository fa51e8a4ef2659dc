//! Tests that inject faults: crashes, power loss, network partitions, and full, failing or corrupt disks.

pub mod bit_rot;
pub mod client_partition;
pub mod disk_full;
pub mod failing_disk;
pub mod host_loss;
pub mod linearizability;
pub mod network_paths;
pub mod power_loss;
pub mod rebuild;
pub mod restart_storm;
pub mod server_kill;
pub mod server_rejoin;
