//! Checks, once the cluster has had time, that the repairs which fit are done and that the others are reported.

use crate::cluster::space::topology::{Disk, Service, Topology};
use crate::cluster::space::views::{Chunk, Views};

use wire::jobs::Job;
use wire::space::WaitingWork;

/// What a replica may need beyond its first content: the guest's new blocks, and a unit that is being rewritten.
const GROWTH_MAX: u64 = 128 << 10;

/// Returns the members that run, and are not being drained.
pub fn staying<'a>(topology: &'a Topology, chunk: &Chunk) -> Vec<&'a Disk> {
    let disks = chunk.servers().map(|cs| topology.disk(cs));
    disks.filter(|disk| disk.is_running && disk.service == Service::Active).collect()
}

/// Returns the disks on which a missing replica of this chunk would add a failure domain, whatever their space.
pub fn destinations<'a>(topology: &'a Topology, chunk: &Chunk) -> Vec<&'a Disk> {
    let mut members = staying(topology, chunk);
    let has_source = chunk.servers().any(|cs| topology.is_up(topology.disk(cs)));
    if members.len() >= chunk.norm || !has_source {
        return Vec::new();
    }
    // A chunk that accepts no writes cannot be drained, so only a further domain helps it.
    let running = Vec::from_iter(chunk.servers().map(|cs| topology.disk(cs)).filter(|disk| disk.is_running));
    if running.len() < chunk.min {
        members = running;
    }
    // Which site gets the remainder of an uneven split is the leader's choice.
    let share = (chunk.norm / topology.sites.max(1) as usize).max(1);
    let is_suitable = |disk: &&Disk| {
        topology.is_healthy(disk)
            && members.iter().all(|member| member.domain(topology.kind) != disk.domain(topology.kind))
            && members.iter().filter(|member| member.site == disk.site).count() < share
    };
    topology.disks.iter().filter(is_suitable).collect()
}

pub fn check_repairs(topology: &Topology, views: &Views, replica_max: u64) -> Result<(), String> {
    for chunk in views.chunks.values() {
        let fits = |disk: &&Disk| disk.allocated + replica_max + GROWTH_MAX <= disk.repair_limit();
        if let Some(disk) = destinations(topology, chunk).into_iter().find(fits) {
            let free = (disk.repair_limit() - disk.allocated) >> 10;
            return Err(format!("repair: {chunk} lacks a replica, although server {} has {free} KiB for it", disk.cs));
        }
    }
    Ok(())
}

pub fn check_waiting(topology: &Topology, views: &Views, waiting: &[WaitingWork]) -> Result<(), String> {
    let repairs = waiting.iter().filter(|work| matches!(work.job, Job::Replicate | Job::Release));
    let reported: u64 = repairs.filter(|work| work.bytes > 0).map(|work| work.replicas).sum();
    let blocked = Vec::from_iter(views.chunks.values().filter(|chunk| !destinations(topology, chunk).is_empty()));
    if let Some(chunk) = blocked.first()
        && reported < blocked.len() as u64
    {
        let count = blocked.len();
        return Err(format!("waiting: {count} chunks wait for space, such as {chunk}, but the report has {waiting:?}"));
    }
    let missing: usize = views.chunks.values().map(|c| c.norm.saturating_sub(staying(topology, c).len())).sum();
    if reported > missing as u64 {
        return Err(format!("waiting: {missing} replicas are missing, but the report has {waiting:?}"));
    }
    Ok(())
}
