//! What runs on which host.

use std::ops::RangeInclusive;
use testkit::hosts::address;

/// All hosts of the cluster.
pub const HOSTS: RangeInclusive<usize> = 1..=7;
/// These have disks and an agent.
pub const STORAGE_HOSTS: RangeInclusive<usize> = 1..=6;
/// The hosts of the sites `a` and `b`.
pub const SITES: [[usize; 3]; 2] = [[1, 2, 3], [4, 5, 6]];
pub const WITNESS: usize = 7;
pub const METADATA_HOSTS: [usize; 3] = [1, 4, WITNESS];
pub const NBD_HOSTS: [usize; 2] = [5, 1];
pub const ISCSI_HOSTS: [usize; 2] = [2, 6];
pub const MOUNT_HOSTS: [usize; 3] = [1, 3, 4];
/// No fault kills its processes in the second half of the run, so that leaks can accumulate.
pub const SPARED_HOST: usize = 1;
pub const REPLACED_HOST: usize = 4;
/// It runs a cluster of its own, and no fault affects it.
pub const PEER_HOST: usize = 8;
pub const DATABASE_ADDRESS: &str = "192.168.0.100";
pub const SHARE_ADDRESS: &str = "192.168.0.101";
/// The sizes of each storage host's disks for chunk servers. The journal, the file system and the reserves take about 300 MiB of each.
pub const DISKS_MIB: [&[u64]; 6] =
    [&[576, 832], &[704, 512, 640], &[896, 576], &[640, 896], &[832, 512], &[512, 576, 832]];
/// A scheme that survives the loss of one of two sites.
pub const ENCODING: &str = "2+2";

/// Returns the services of a host in the order of their start. The agent starts all other processes.
pub fn services(host: usize) -> Vec<&'static str> {
    let all = [
        ("mdsd", METADATA_HOSTS.contains(&host)),
        ("csd", host != WITNESS),
        ("agent", host != WITNESS),
        ("nbd", NBD_HOSTS.contains(&host)),
        ("mount", MOUNT_HOSTS.contains(&host)),
    ];
    all.into_iter().filter(|(_, runs)| *runs).map(|(name, _)| name).collect()
}

/// Returns the room of a host's location.
pub fn room(host: usize) -> &'static str {
    match site_of(host) {
        Some(site) => ["a", "b"][site],
        None => "witness",
    }
}

/// Returns an index of [`SITES`].
pub fn site_of(host: usize) -> Option<usize> {
    SITES.iter().position(|hosts| hosts.contains(&host))
}

pub fn disk_count(host: usize) -> usize {
    DISKS_MIB.get(host - 1).map_or(0, |disks| disks.len())
}

/// Returns the number of the host with this name or address.
pub fn host_named(name: &str) -> Option<usize> {
    HOSTS.into_iter().find(|host| name == format!("host{host}") || name == address(*host).to_string())
}
