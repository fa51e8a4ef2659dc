//! The checker. It reads a store as a recovery would find it, and changes nothing.

use crate::page::{Key, PAGE, Page, Value};
use crate::recovery::{Recovered, recover};
use crate::{Disk, Error, free_map};
use std::collections::BTreeMap;

/// A badly corrupt store would otherwise have a problem for each block.
const PROBLEMS_MAX: usize = 1000;

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Problem {
    #[error("the catalog is inconsistent: {0}")]
    Catalog(&'static str),
    #[error("block {0} does not hold the expected node or bitmap")]
    Page(u64),
    #[error("the keys of the node in block {0} are out of order")]
    Order(u64),
    #[error("the tree has entries of snapshot or clone {0}, which does not exist")]
    Owner(u32),
    #[error("the tree refers to block {0}, which cannot hold data")]
    Outside(u64),
    #[error("block {0} is used twice")]
    Shared(u64),
    #[error("block {0} is in use, but marked as free")]
    Unallocated(u64),
    #[error("block {0} is marked as used, but nothing refers to it")]
    Leaked(u64),
    #[error("the header has a wrong number of {0}")]
    Counter(&'static str),
    #[error("chunk {chunk} of snapshot `{snapshot}` fails its checksum")]
    Data { snapshot: String, chunk: u64 },
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Report {
    pub snapshots: usize,
    pub exceptions: u64,
    /// The number of the last transaction. If it changes during a check, a server is active and the problems mean nothing.
    pub sequence: u64,
    /// The transactions that a server would have to replay.
    pub unreplayed: u64,
    pub problems: Vec<Problem>,
}

struct Checker<'a> {
    disk: &'a mut dyn Disk,
    state: &'a Recovered,
    verifies_data: bool,
    /// The blocks that the tree refers to, 64 in each word.
    referenced: BTreeMap<u64, u64>,
    nodes: u64,
    owned: BTreeMap<u32, u64>,
    report: Report,
}

/// Checks all metadata, and with `verifies_data` also the content of every exception.
pub fn check(disk: &mut dyn Disk, verifies_data: bool) -> Result<Report, Error> {
    let state = &recover(disk, false)?;
    let report = Report {
        snapshots: state.catalog.live().count(),
        sequence: state.end.sequence - 1,
        unreplayed: state.end.sequence - state.anchor.sequence,
        problems: state.catalog.inconsistency().map(Problem::Catalog).into_iter().collect(),
        exceptions: 0,
    };
    let mut checker =
        Checker { disk, state, verifies_data, referenced: BTreeMap::new(), nodes: 0, owned: BTreeMap::new(), report };
    if state.header.root != 0 {
        checker.node(state.header.root, None, (None, None))?;
    }
    checker.bitmaps()?;
    checker.counters();
    Ok(checker.report)
}

impl Checker<'_> {
    fn note(&mut self, problem: Problem) {
        if self.report.problems.len() < PROBLEMS_MAX && self.report.problems.last() != Some(&problem) {
            self.report.problems.push(problem);
        }
    }

    fn page(&mut self, block: u64) -> Result<Option<Page>, Error> {
        let number = self.state.superblock.page_of(block);
        let image = self.state.images.get(&number).cloned();
        let page = image.map_or_else(|| self.disk.read(number * PAGE, PAGE as u32), Ok)?;
        Ok(Page::decode(self.state.superblock.id, number, &page))
    }

    fn is_referenced(&self, block: u64) -> bool {
        self.referenced.get(&(block / 64)).is_some_and(|word| word & 1 << (block % 64) != 0)
    }

    /// Records a reference to a block, and returns whether it can be followed.
    fn refer(&mut self, block: u64) -> bool {
        let Recovered { superblock, header, .. } = self.state;
        let end = header.blocks.min(superblock.group_start(header.groups));
        if !(superblock.first_block()..end).contains(&block) || superblock.group_of(block).1 == 0 {
            self.note(Problem::Outside(block));
        } else if self.is_referenced(block) {
            self.note(Problem::Shared(block));
        } else {
            *self.referenced.entry(block / 64).or_default() |= 1 << (block % 64);
            return true;
        }
        false
    }

    /// `low` and `high` bound the node's keys.
    fn node(&mut self, block: u64, parent: Option<u8>, (low, high): (Option<Key>, Option<Key>)) -> Result<(), Error> {
        if !self.refer(block) {
            return Ok(());
        }
        self.nodes += 1;
        let node = match self.page(block)? {
            Some(Page::Node(node)) if parent.is_none_or(|level| node.level + 1 == level) => node,
            _ => {
                self.note(Problem::Page(block));
                return Ok(());
            }
        };
        let keys = || node.entries.iter().skip(usize::from(node.level > 0)).map(|(key, _)| *key);
        let is_within = |key| low.is_none_or(|low| low <= key) && high.is_none_or(|high| key < high);
        if !keys().is_sorted_by(|a, b| a < b) || !keys().all(is_within) {
            self.note(Problem::Order(block));
        }
        for (index, (key, value)) in node.entries.iter().enumerate() {
            if node.level == 0 {
                self.entry(*key, *value)?;
            } else {
                let next = node.entries.get(index + 1).map(|(key, _)| *key);
                self.node(value.word, Some(node.level), (if index == 0 { low } else { Some(*key) }, next.or(high)))?;
            }
        }
        Ok(())
    }

    fn entry(&mut self, key: Key, value: Value) -> Result<(), Error> {
        let Recovered { superblock, catalog, .. } = self.state;
        let Some(snapshot) = catalog.snapshots.iter().find(|snapshot| snapshot.id == key.owner) else {
            if catalog.clones.iter().all(|clone| clone.id != key.owner) {
                self.note(Problem::Owner(key.owner));
            }
            return Ok(());
        };
        self.report.exceptions += 1;
        if value.word != 0 && self.refer(value.word) {
            *self.owned.entry(key.owner).or_default() += 1;
            if self.verifies_data
                && checksum::crc32c(&self.disk.read(superblock.offset_of(value.word), superblock.chunk_size)?)
                    != value.crc
            {
                self.note(Problem::Data { snapshot: snapshot.name.clone(), chunk: key.index });
            }
        }
        Ok(())
    }

    fn bitmaps(&mut self) -> Result<(), Error> {
        let Recovered { superblock, header, .. } = self.state;
        for start in (0..header.groups).map(|group| superblock.group_start(group)) {
            let Some(Page::Bitmap(bits)) = self.page(start)? else {
                self.note(Problem::Page(start));
                continue;
            };
            for (bit, block) in (start..start + u64::from(superblock.group_blocks)).enumerate() {
                match (free_map::is_set(&bits, bit), bit == 0 || self.is_referenced(block)) {
                    (true, false) => self.note(Problem::Leaked(block)),
                    (false, true) => self.note(Problem::Unallocated(block)),
                    _ => {}
                }
            }
        }
        Ok(())
    }

    fn counters(&mut self) {
        let header = &self.state.header;
        let used: u64 = self.referenced.values().map(|word| u64::from(word.count_ones())).sum();
        let owned: BTreeMap<_, _> = header.owned.iter().copied().collect();
        let counters = [
            (used == header.used, "used blocks"),
            (self.nodes == header.nodes, "nodes"),
            (owned == self.owned, "blocks of a snapshot"),
        ];
        counters.into_iter().filter(|(is_right, _)| !is_right).for_each(|(_, what)| self.note(Problem::Counter(what)));
    }
}
