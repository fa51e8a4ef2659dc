//! Remembers the last write to each block, so that a crash image can undo or misdirect it afterwards. The running store notices
//! nothing, as if the disk's cache had served the block until the crash.

use bytes::Bytes;
use host::disk::{Directory, DiskOp, FileId};
use host::memory::MemoryDisk;
use std::collections::{BTreeMap, BTreeSet};
use types::BLOCK;
use types::rng::Rng;

const IS_WRITTEN: &str = "the store writes within its files";

/// What a block of a store's files holds.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Content {
    /// A slot of `super`.
    Superblock,
    /// The first block of any other file.
    FileHeader,
    /// The bitmap of live leaves.
    Bitmap,
    /// A leaf of the map.
    Leaf,
    /// A page of the map.
    Page,
    /// Part of a journal batch.
    Batch,
    /// A block of a replica or of its versions.
    Data,
}

impl Content {
    fn of(name: &str, offset: u64, block: &[u8]) -> Content {
        match (name, name.starts_with("map"), block.starts_with(b"PSLF")) {
            ("super", ..) => Content::Superblock,
            _ if offset == 0 => Content::FileHeader,
            ("journal", ..) => Content::Batch,
            (_, true, true) => Content::Leaf,
            (_, true, false) => Content::Bitmap,
            (_, false, true) => Content::Page,
            (_, false, false) => Content::Data,
        }
    }
}

/// A file and an offset.
type Place = (FileId, u64);

struct LastWrite {
    /// Writes are numbered in the order of their completion.
    number: u64,
    content: Content,
    previous: Bytes,
}

/// A write that did not reach its place.
#[derive(Clone, Copy, Debug)]
pub(super) struct Fault {
    pub lost: Content,
    /// What one of its blocks has replaced instead.
    pub overwritten: Option<Content>,
}

impl Fault {
    pub fn contents(&self) -> impl Iterator<Item = Content> {
        self.overwritten.into_iter().chain([self.lost])
    }

    /// Returns true if the store must lose nothing.
    pub fn is_harmless(&self) -> bool {
        self.contents().all(|content| matches!(content, Content::Superblock | Content::FileHeader))
    }
}

#[derive(Default)]
pub(super) struct WriteLog {
    blocks: BTreeMap<Place, LastWrite>,
    writes: u64,
}

impl WriteLog {
    /// Notes an operation that is about to run.
    pub fn record(&mut self, disk: &MemoryDisk, op: &DiskOp) {
        match op {
            DiskOp::Write { file, offset, data } | DiskOp::DurableWrite { file, offset, data } => {
                self.record_write(disk, *file, *offset, &data.concat());
            }
            DiskOp::Deallocate { file, offset, len } => {
                self.blocks.retain(|place, _| !((*file, *offset)..(*file, offset + len)).contains(place));
            }
            _ => {}
        }
    }

    pub fn record_write(&mut self, disk: &MemoryDisk, file: FileId, offset: u64, data: &[u8]) {
        let mut disk = disk.clone();
        let mut names = disk.list().expect(IS_WRITTEN).into_iter().map(|(name, _)| name);
        let name = names.find(|name| disk.open(name) == Ok(file)).expect(IS_WRITTEN);
        self.writes += 1;
        for (at, block) in (offset..).step_by(BLOCK as usize).zip(data.chunks(BLOCK as usize)) {
            let previous = disk.read(file, at, block.len()).expect(IS_WRITTEN);
            let write = LastWrite { number: self.writes, content: Content::of(&name, at, block), previous };
            self.blocks.insert((file, at), write);
        }
    }

    /// Undoes one write in `image`, as far as later ones have not replaced it. In half of the cases, one of its blocks replaces a
    /// block that was written earlier.
    pub fn inject(&self, image: &mut MemoryDisk, rng: &mut Rng) -> Option<Fault> {
        let (place, lost) = self.choose(u64::MAX, rng)?;
        let block = image.read(place.0, place.1, BLOCK as usize).expect(IS_WRITTEN);
        for ((file, offset), write) in self.blocks.iter().filter(|(_, write)| write.number == lost.number) {
            image.write_durably(*file, *offset, &write.previous).expect(IS_WRITTEN);
        }
        let victim = self.choose(lost.number, rng).filter(|_| rng.percent(50));
        if let Some(((file, offset), _)) = victim {
            image.write_durably(file, offset, &block).expect(IS_WRITTEN);
        }
        Some(Fault { lost: lost.content, overwritten: victim.map(|(_, write)| write.content) })
    }

    /// Chooses a block from before the write `before`. Each content is equally likely, and recent blocks are preferred, because
    /// the store still needs them.
    fn choose(&self, before: u64, rng: &mut Rng) -> Option<(Place, &LastWrite)> {
        let mut blocks = Vec::from_iter(self.blocks.iter().filter(|(_, write)| write.number < before));
        let contents = BTreeSet::from_iter(blocks.iter().map(|(_, write)| write.content));
        let content = *contents.iter().nth(rng.below(contents.len().max(1) as u64) as usize)?;
        blocks.retain(|(_, write)| write.content == content);
        blocks.sort_by_key(|(_, write)| std::cmp::Reverse(write.number));
        let recent = 1 + rng.below(blocks.len() as u64);
        let (place, write) = blocks[rng.below(recent) as usize];
        Some((*place, write))
    }
}
