//! What runs on which host.

use std::ops::RangeInclusive;

pub const HOSTS: RangeInclusive<usize> = 1..=7;
pub const METADATA_HOSTS: [usize; 3] = [1, 2, 3];
pub const NBD_HOSTS: [usize; 2] = [5, 1];
pub const ISCSI_HOSTS: [usize; 2] = [2, 4];
pub const MOUNT_HOSTS: [usize; 3] = [1, 3, 6];
/// No fault kills its processes in the second half of the run, so that leaks can accumulate.
pub const SPARED_HOST: usize = 1;
pub const REPLACED_HOST: usize = 3;
/// It runs a cluster of its own, and no fault affects it.
pub const PEER_HOST: usize = 8;
pub const DATABASE_ADDRESS: &str = "192.168.0.100";
pub const SHARE_ADDRESS: &str = "192.168.0.101";

/// Returns the services of a host in the order of their start. The agent starts all other processes.
pub fn services(host: usize) -> Vec<&'static str> {
    let all = [
        ("mdsd", METADATA_HOSTS.contains(&host)),
        ("csd", true),
        ("agent", true),
        ("nbd", NBD_HOSTS.contains(&host)),
        ("mount", MOUNT_HOSTS.contains(&host)),
    ];
    all.into_iter().filter(|(_, runs)| *runs).map(|(name, _)| name).collect()
}
