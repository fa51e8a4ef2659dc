//! Checks that background work leaves the reserve for guests, and that the guest's writes find space.

use crate::cluster::space::guest::{Action, Refusal};
use crate::cluster::space::topology::{Disk, Topology, count_domains};
use crate::cluster::space::views::Chunk;
use std::collections::BTreeMap;
use types::{ChunkId, CsId};

/// What entitles a disk to be above the limit for background work.
#[derive(Clone, Copy, Default)]
struct Account {
    /// Its bytes after the guest had filled the cluster.
    filled: u64,
    /// Its bytes when it last returned.
    returned_with: u64,
    /// The bytes that takeovers have added, so that the guest could write.
    replacements: u64,
    /// It has taken a replica of a chunk that was below MIN.
    has_urgent_replica: bool,
}

impl Account {
    /// Former replicas occupy their space already, so a disk that is above its limit may still bring them up to date.
    fn resync_limit(&self, disk: &Disk) -> u64 {
        self.filled.max(self.returned_with) + disk.reserve() / 4
    }
}

/// What was true when a join began.
#[derive(Clone, Copy)]
struct Join {
    is_below_min: bool,
    has_former_replica: bool,
}

pub struct ReserveChecker {
    accounts: BTreeMap<CsId, Account>,
    joins: BTreeMap<ChunkId, Join>,

    /// The largest replica. The leader only estimates sizes, and may overshoot by one replica.
    replica_max: u64,
    /// The bytes that the guest has added since it filled the cluster. They may be on any disk.
    new_bytes: u64,
}

impl ReserveChecker {
    /// Starts the checks, once the guest has filled the cluster.
    pub fn new(topology: &Topology, replica_max: u64) -> ReserveChecker {
        let open = |disk: &Disk| (disk.cs, Account { filled: disk.allocated, ..Account::default() });
        let accounts = topology.disks.iter().map(open).collect();
        ReserveChecker { accounts, joins: BTreeMap::new(), replica_max, new_bytes: 0 }
    }

    fn account(&self, disk: &Disk) -> Account {
        self.accounts.get(&disk.cs).copied().unwrap_or_default()
    }

    pub fn record_new_data(&mut self, bytes: u64) {
        self.new_bytes += bytes;
    }

    pub fn record_return(&mut self, disk: &Disk) {
        self.accounts.entry(disk.cs).or_default().returned_with = disk.allocated;
    }

    pub fn record_replacement(&mut self, cs: CsId, bytes: u64) {
        self.accounts.entry(cs).or_default().replacements += bytes;
    }

    pub fn record_join(&mut self, topology: &Topology, chunk: &Chunk, cs: CsId) {
        let healthy = chunk.servers().map(|cs| topology.disk(cs)).filter(|disk| topology.is_healthy(disk));
        let is_below_min = count_domains(topology.kind, healthy) < chunk.min;
        self.accounts.entry(cs).or_default().has_urgent_replica |= is_below_min;
        self.joins.insert(chunk.id, Join { is_below_min, has_former_replica: chunk.former.contains(&cs) });
    }

    /// Checks a disk that has received a replica by a join. Takeovers are about to add `uncommitted` bytes of its data to views.
    pub fn check_join(&mut self, chunk: &Chunk, disk: &Disk, uncommitted: u64) -> Result<(), String> {
        let Some(join) = self.joins.remove(&chunk.id) else { return Ok(()) };
        let account = self.account(disk);
        let mut limit = disk.background_limit();
        // An urgent join may have overtaken this one.
        if join.is_below_min || account.has_urgent_replica {
            limit += disk.reserve() / 2;
        }
        if join.has_former_replica {
            limit = limit.max(account.resync_limit(disk));
        }
        if disk.allocated > limit + self.replica_max + self.new_bytes + account.replacements + uncommitted {
            return Err(format!(
                "reserve: a replica of {chunk} fills server {} to {} KiB, but its limit is {} KiB",
                disk.cs,
                disk.allocated >> 10,
                limit >> 10
            ));
        }
        Ok(())
    }

    /// Whether the disk must have space for a small write, if background work has kept to its limits.
    fn owes_space(&self, topology: &Topology, disk: &Disk) -> bool {
        let account = self.account(disk);
        let resynced = account.resync_limit(disk);
        let urgent = if account.has_urgent_replica { disk.reserve() / 2 } else { 0 };
        let by_background = resynced.max(disk.background_limit() + urgent) + self.replica_max;
        let most = by_background + self.new_bytes + account.replacements;
        // The end of each of these small segments is too short for a unit.
        topology.is_healthy(disk) && most + disk.capacity / 16 < disk.usable()
    }

    /// A write may fail only if the guest or a fault has used up the space. `chunk` is `None` if it could not be created.
    pub fn check_refusal(
        &self,
        topology: &Topology,
        refusal: Refusal,
        chunk: Option<&Chunk>,
        min: usize,
    ) -> Result<(), String> {
        let with_space = Vec::from_iter(topology.disks.iter().filter(|disk| self.owes_space(topology, disk)));
        let members = Vec::from_iter(chunk.iter().flat_map(|chunk| chunk.servers()).map(|cs| topology.disk(cs)));
        let has_space = |disk: &&Disk| self.owes_space(topology, disk);
        let is_placeable = count_domains(topology.kind, with_space.iter().copied()) >= min
            && (0..topology.sites).all(|site| {
                with_space.iter().any(|disk| disk.site == site)
                    || topology.disks.iter().all(|disk| disk.site != site || topology.is_down(disk))
            });
        let is_owed = match refusal.action {
            // An overwrite needs no space, unless a member has to be replaced.
            Action::Overwrite if members.iter().all(|disk| topology.is_healthy(disk)) => true,
            _ if !members.is_empty() && members.iter().all(has_space) => true,
            _ => is_placeable && members.iter().filter(|disk| !topology.is_down(disk)).all(has_space),
        };
        if is_owed {
            let chunk = chunk.map_or("a new chunk".into(), Chunk::to_string);
            return Err(format!("no space: {:?} in {chunk} fails with ENOSPC", refusal.action));
        }
        Ok(())
    }
}
