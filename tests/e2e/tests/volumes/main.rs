//! Tests volumes and their gateways on real clusters, with real clients.

mod attachments;
mod backup_policies;
mod backup_proofs;
mod backup_recovery;
mod backup_schedules;
mod backup_servers;
mod backups;
mod commands;
mod csi;
mod definitions;
mod direct_reads;
mod directory_backups;
mod dirty_bitmaps;
mod disaster_drills;
mod encoded_damage;
mod encoded_space;
mod encryption;
mod erasure_coding;
mod file_snapshots;
#[allow(dead_code, reason = "other tests use the rest of the fixture")]
#[path = "../fixture/mod.rs"]
mod fixture;
mod full_cluster;
mod guest_reserve;
mod health_and_load;
mod holders;
mod host_outages;
mod images;
mod iscsi;
mod large;
mod libvirt_hook;
mod management;
mod migration;
mod mirror_changes;
mod mirror_limits;
mod mirror_link;
mod mirrors;
mod mistakes;
mod multipath;
mod nbd;
mod power_cut;
mod progress;
mod protection;
mod proxmox;
mod restore;
mod restore_several;
mod same_disk;
mod snapshot_model;
mod snapshot_standbys;
mod snapshots;
mod snapshots_convert;
mod snapshots_native;
mod stress;
mod undelete;

use anyhow::Result;
use testkit::manual_cluster::ManualCluster;

const MIB: usize = 1 << 20;

fn empty_cluster(test: &str) -> Result<ManualCluster> {
    let dir = std::env::temp_dir().join(format!("pstorage-test-{test}-{}", std::process::id()));
    ManualCluster::new(&dir, fixture::program())
}

fn cluster(test: &str, metadata_servers: usize, chunk_servers: usize, replicas: &str) -> Result<ManualCluster> {
    let mut c = empty_cluster(test)?;
    c.create(metadata_servers, chunk_servers, replicas)?;
    Ok(c)
}

fn used(c: &ManualCluster, volume: &str) -> Result<Option<u64>> {
    Ok(c.json(&format!("volume info {volume}"))?["used"].as_u64())
}
