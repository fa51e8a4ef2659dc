//! Two model clusters, their guests, and the properties that must always hold. The checks use only the content of the disks.

use mirror::{Mirror, Partial, Rules, Settings};
use std::collections::{BTreeMap, BTreeSet};
use types::rng::Rng;

/// The members that are never removed. Others are *extra*.
pub const VOLUMES: [&str; 3] = ["a", "b", "c"];

/// Each block has the number of its last write, or 0.
pub type Blocks = Vec<u32>;
/// The blocks of all volumes.
pub type Content = Vec<Blocks>;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Violation {
    /// A cluster has become the primary with content that no primary ever had.
    NoInstant,
    /// Content was replaced that was neither passed on nor preserved.
    LostWrites,
    /// Guests can write in both clusters, although nothing was forced or restored.
    TwoWriters,
    /// A whole volume was sent again, although nothing was restored.
    FullTransfer,
    /// The clusters do not converge once the faults have ended.
    Stuck,
    /// A promoted cluster has other members than its recovery point had, or an extra one has other content.
    OtherMembers,
}

#[derive(Clone, Default)]
pub struct Disk {
    pub blocks: Blocks,
    /// The content is `None` for a snapshot that a restore has quarantined.
    pub snapshots: Vec<(u128, Option<Blocks>)>,
    pub is_read_only: bool,
    pub is_incomplete: bool,
    pub partial: Option<Partial>,
}

impl Disk {
    pub fn snapshot(&self, uuid: u128) -> Option<Blocks> {
        self.snapshots.iter().find(|(own, _)| *own == uuid)?.1.clone()
    }
}

#[derive(Default)]
pub struct Cluster {
    pub record: Option<Mirror>,
    pub disks: BTreeMap<String, Disk>,
    /// The session that has the lock.
    pub holder: u64,
    pub restore: u64,
    /// The content of the snapshots that an operator can read.
    pub preserved: BTreeSet<Content>,
    backup: Option<(Mirror, BTreeMap<String, Disk>)>,
    /// The last content that was written here or has arrived completely.
    newest: Option<Content>,
    has_own_writes: bool,
}

impl Cluster {
    pub fn content(&self) -> Content {
        self.permanent_disks().map(|disk| disk.blocks.clone()).collect()
    }

    pub fn permanent_disks(&self) -> impl Iterator<Item = &Disk> {
        VOLUMES.iter().filter_map(|name| self.disks.get(*name))
    }

    /// Returns the blocks of each member that exists and is complete.
    pub fn members(&self, names: &[String]) -> BTreeMap<String, Blocks> {
        let complete = |name: &String| self.disks.get(name).filter(|disk| !disk.is_incomplete);
        names.iter().filter_map(|name| Some((name.clone(), complete(name)?.blocks.clone()))).collect()
    }
}

pub struct World {
    pub rng: Rng,
    pub rules: Rules,
    pub clusters: [Cluster; 2],
    pub has_faults: bool,
    pub allows_force: bool,
    pub allows_restores: bool,
    /// The number of commands that are in progress.
    pub depth: usize,
    pub violation: Option<Violation>,
    pub counts: BTreeMap<&'static str, u64>,
    /// Every content that a primary has had, with the one before it.
    instants: BTreeMap<Content, Option<Content>>,
    pub delivered: BTreeSet<Content>,
    /// The members of each point, with their blocks.
    pub points: BTreeMap<u64, BTreeMap<String, Blocks>>,
    /// The members that an operator has removed or deleted. A point that was under way is completed without them.
    pub removed: BTreeSet<String>,
    writes: u32,
}

impl World {
    pub fn new(seed: u64, rules: Rules) -> World {
        let names = VOLUMES.map(String::from);
        let primary = Cluster {
            record: Mirror::new(1, "peer", names.to_vec(), Settings { interval: 60, rate: None }, 0, 0).ok(),
            disks: names.map(|name| (name, Disk { blocks: vec![0; 4], ..Disk::default() })).into(),
            ..Cluster::default()
        };
        World {
            rng: Rng::new(seed),
            rules,
            instants: [(primary.content(), None)].into(),
            clusters: [primary, Cluster::default()],
            has_faults: true,
            allows_force: seed % 4 >= 1,
            allows_restores: seed % 4 >= 2,
            depth: 0,
            violation: None,
            counts: BTreeMap::new(),
            delivered: BTreeSet::new(),
            points: BTreeMap::new(),
            removed: BTreeSet::new(),
            writes: 0,
        }
    }

    pub fn require(&mut self, holds: bool, violation: Violation) {
        self.violation = self.violation.or((!holds).then_some(violation));
    }

    pub fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    /// A guest discards, writes and sometimes grows any volume that lets it, whatever the role of its cluster is.
    pub fn write(&mut self) {
        let has_copy = self.clusters.iter().any(|cluster| cluster.permanent_disks().all(|disk| disk.is_read_only));
        self.require(has_copy || self.allows_force, Violation::TwoWriters);
        let cluster = &mut self.clusters[self.rng.index(2)];
        for (_, extra) in cluster.disks.iter_mut().filter(|(name, _)| !VOLUMES.contains(&name.as_str())) {
            if !extra.is_read_only {
                let index = self.rng.index(extra.blocks.len());
                extra.blocks[index] = self.writes;
            }
        }
        let before = cluster.content();
        let Some(Disk { blocks, is_read_only: false, .. }) = cluster.disks.get_mut(*self.rng.pick(&VOLUMES)) else {
            return;
        };
        blocks.extend(self.rng.one_in(30).then_some(0));
        self.writes += 1;
        for value in [0, self.writes].into_iter().skip(self.rng.index(2)) {
            let index = self.rng.index(blocks.len());
            blocks[index] = value;
        }
        (cluster.newest, cluster.has_own_writes) = (Some(cluster.content()), true);
        self.instants.insert(cluster.content(), Some(before));
    }

    pub fn back_up_metadata(&mut self, side: usize) {
        let cluster = &mut self.clusters[side];
        cluster.backup =
            cluster.record.clone().filter(|_| cluster.disks.len() == VOLUMES.len()).zip(Some(cluster.disks.clone()));
    }

    /// The metadata goes back in time. The blocks stay, except for some that were allocated later.
    pub fn restore_metadata(&mut self, side: usize) {
        let cluster = &mut self.clusters[side];
        let Some((record, mut disks)) = cluster.backup.clone() else { return };
        for (old, now) in disks.values_mut().zip(cluster.disks.values()) {
            old.partial.take_if(|_| old.blocks != now.blocks);
            old.snapshots.iter_mut().for_each(|(uuid, content)| *content = now.snapshot(*uuid));
            for (block, later) in old.blocks.iter_mut().zip(&now.blocks) {
                *block = if *block == 0 && self.rng.one_in(2) { 0 } else { *later };
            }
        }
        (cluster.disks, cluster.restore, cluster.holder) = (disks, cluster.restore + 1, cluster.holder + 1);
        cluster.newest = cluster.has_own_writes.then(|| cluster.content());
        if record.is_primary() {
            self.instants.entry(cluster.content()).or_default();
        }
        cluster.record = Some(record);
        self.count("restore");
    }

    pub fn before_overwrite(&mut self, side: usize) {
        let cluster = &mut self.clusters[side];
        let is_safe = |content| cluster.preserved.contains(content) || self.delivered.contains(content);
        let holds = !std::mem::take(&mut cluster.has_own_writes) || cluster.newest.as_ref().is_some_and(is_safe);
        self.require(holds, Violation::LostWrites);
    }

    /// `old` is the record from before the promotion.
    pub fn on_promoted(&mut self, side: usize, old: &Mirror) {
        let cluster = &self.clusters[side];
        let is_usable = cluster.permanent_disks().all(|disk| !disk.is_incomplete);
        let members = cluster.members(&old.volumes);
        self.require(is_usable && self.instants.contains_key(&cluster.content()), Violation::NoInstant);
        if let Some(mut expected) = old.recovery_point().and_then(|point| self.points.get(&point.id)).cloned() {
            expected.retain(|name, _| old.volumes.contains(name) || !self.removed.contains(name));
            self.require(self.allows_restores || expected == members, Violation::OtherMembers);
        }
    }

    /// A new complete copy must include the writes of the content that it replaces, unless that is preserved.
    pub fn on_delivered(&mut self, side: usize, content: Content) {
        self.require(self.instants.contains_key(&content), Violation::NoInstant);
        let cluster = &mut self.clusters[side];
        let mut history = std::iter::successors(Some(&content), |later| self.instants.get(*later)?.as_ref());
        let replaced = cluster.newest.replace(content.clone());
        let holds =
            replaced.is_none_or(|old| cluster.preserved.contains(&old) || history.any(|earlier| *earlier == old));
        self.require(holds, Violation::LostWrites);
        self.delivered.insert(content);
    }
}
