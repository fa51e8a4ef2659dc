//! Checks that view changes count redundancy in failure domains.

use crate::cluster::space::topology::{Disk, Kind, Service, Topology, count_domains};
use crate::cluster::space::views::{Change, Chunk};
use types::CsId;

/// Why the member on a running server, with a clean replica, may have been dropped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cause {
    /// Its disk was slow. Or it was full, and the guest has written to the chunk or the chunk had no surplus.
    Write,
    /// Nothing but a move, a drain or a surplus explains it.
    Move,
}

fn disks<'a>(topology: &'a Topology, chunk: &Chunk) -> Vec<&'a Disk> {
    chunk.servers().map(|cs| topology.disk(cs)).collect()
}

/// Whether a join adds to the chunk's replicas, or replaces one that is lost or being drained. Any other join is a move.
pub fn is_repair(topology: &Topology, chunk: &Chunk) -> bool {
    chunk.servers().filter(|cs| !topology.is_gone_or_going(topology.disk(*cs))).count() < chunk.norm
}

/// A domain gets a second replica only if every domain has one, or if the chunk needs it for MIN. A move may use the domain
/// of the replica that it replaces, so [`check_drop`] judges its result.
pub fn check_additions(topology: &Topology, change: &Change) -> Result<(), String> {
    let chunk = &change.after;
    let joiner = change.begun_join().filter(|_| is_repair(topology, chunk));
    for cs in change.added_directly().into_iter().chain(joiner) {
        check_addition(topology, chunk, cs)?;
    }
    Ok(())
}

fn check_addition(topology: &Topology, chunk: &Chunk, cs: CsId) -> Result<(), String> {
    let target = topology.disk(cs);
    let mut others = disks(topology, chunk);
    others.retain(|disk| disk.cs != cs && !topology.is_down(disk));
    // A member that is being drained keeps its domain occupied, unless this is its replacement.
    if others.len() >= chunk.norm {
        others.retain(|disk| !topology.is_gone_or_going(disk));
    }
    let mut healthy = others.clone();
    healthy.retain(|disk| topology.is_healthy(disk));
    if healthy.len() < chunk.min {
        return Ok(());
    }
    for &kind in topology.kinds() {
        let has_replica = |among: &[&Disk], disk: &Disk| among.iter().any(|m| m.domain(kind) == disk.domain(kind));
        let mut in_site = topology.in_service().filter(|disk| disk.site == target.site);
        if has_replica(&healthy, target)
            && let Some(empty) = in_site.find(|disk| !has_replica(&others, disk))
        {
            return Err(format!(
                "second replica: {chunk} gets server {cs}, whose {kind:?} {} has a replica, while {kind:?} {} has none",
                target.domain(kind),
                empty.domain(kind)
            ));
        }
    }
    let share = topology.site_share(chunk.norm);
    let can_hold_share = |site| topology.in_service().filter(|disk| disk.site == site).count() >= share;
    let in_site = healthy.iter().filter(|disk| disk.site == target.site).count();
    if topology.sites > 0 && in_site >= share && (0..topology.sites).all(can_hold_share) {
        return Err(format!("second replica: {chunk} gets server {cs}, whose site {} has its share", target.site));
    }
    Ok(())
}

/// Checks the drop of a member that was running and had a clean replica.
pub fn check_drop(topology: &Topology, change: &Change, cs: CsId, cause: Cause) -> Result<(), String> {
    let Some(old) = &change.before else { return Ok(()) };
    let victim = topology.disk(cs);
    let running = |chunk| Vec::from_iter(disks(topology, chunk).into_iter().filter(|disk| !topology.is_down(disk)));
    let before = running(old);
    let after = running(&change.after);
    let count = |kind, disks: &[&Disk]| count_domains(kind, disks.iter().copied());
    let kind = topology.kind;
    let left = count(kind, &after);
    if cause == Cause::Write {
        if left < count(kind, &before).min(old.min) {
            return Err(format!("drop: {old} loses its full or slow server {cs}, which leaves {left} {kind:?}s"));
        }
        return Ok(());
    }
    // The operator may remove a domain for which there is no other.
    let is_unavoidable = |kind| {
        let mut candidates = topology.in_service().filter(|disk| kind == Kind::Site || disk.site == victim.site);
        victim.service == Service::Draining
            && candidates.all(|disk| change.after.servers().any(|m| topology.disk(m).domain(kind) == disk.domain(kind)))
    };
    let is_lower = if topology.sites == 0 {
        left < count(kind, &before).min(old.norm)
    } else {
        // An even spread over the sites comes first, so only the domains inside the site are compared.
        let [before, after] =
            [&before, &after].map(|all| Vec::from_iter(all.iter().copied().filter(|disk| disk.site == victim.site)));
        count(kind, &after) < count(kind, &before).min(after.len())
    };
    if is_lower && !is_unavoidable(kind) {
        return Err(format!("move: {old} loses server {cs}, the only one in its {kind:?}"));
    }
    if count(Kind::Site, &after) < count(Kind::Site, &before).min(old.norm) && !is_unavoidable(Kind::Site) {
        return Err(format!("move: {old} loses server {cs}, the only one in its site"));
    }
    Ok(())
}

/// With `mds.alloc.strict_domains`, a chunk starts in MIN domains and stays in that many. All members acknowledge each write.
pub fn check_min_domains(topology: &Topology, change: &Change) -> Result<(), String> {
    if !topology.is_strict || change.is_reset() {
        return Ok(());
    }
    let chunk = &change.after;
    let counted = topology.in_service().filter(|disk| !topology.may_be_declared_down(disk.site));
    let has_enough = |kind: &&Kind| count_domains(**kind, counted.clone()) >= chunk.min;
    let Some(&kind) = topology.kinds().iter().find(has_enough) else { return Ok(()) };
    let before = change.before.as_ref().map_or(chunk.min, |old| count_domains(kind, disks(topology, old)));
    let after = count_domains(kind, disks(topology, chunk));
    if after < before.min(chunk.min) {
        return Err(format!("min domains: {chunk} accepts writes in {after} {kind:?}s, after {before}"));
    }
    Ok(())
}
