//! Lends components to the handlers that work on them.

use super::ChunkStore;
use crate::checkpoint::Capturer;
use crate::copies::Copier;
use crate::growth::{Grower, Limits};
use crate::merge::{Merger, may_postpone};
use crate::pages::{PageLoader, Pager};
use crate::reads::Reader;
use crate::scrub::{BlockScrub, MetadataScrub};
use crate::writes::{Admission, Writer};

impl ChunkStore {
    pub(super) fn reader(&mut self) -> Reader<'_> {
        let ChunkStore { reads, cache, disk, journal, .. } = self;
        Reader { reads, cache, disk, journal }
    }

    pub(super) fn page_loader(&mut self) -> PageLoader<'_> {
        let ChunkStore { pages, reads, disk, replicas, lifecycle, .. } = self;
        PageLoader { pages, reads, disk, replicas, lifecycle }
    }

    pub(super) fn pager(&mut self) -> Pager<'_> {
        let ChunkStore { pages, replicas, space, cache, disk, merges, .. } = self;
        Pager { pages, replicas, space, cache, disk, merges }
    }

    pub(super) fn merger(&mut self) -> Merger<'_> {
        let may_postpone = may_postpone(&self.journal, &self.durability, &self.lifecycle);
        let ChunkStore { merges, replicas, pages, space, reads, cache, disk, journal, .. } = self;
        Merger { merges, replicas, pages, space, reader: Reader { reads, cache, disk, journal }, may_postpone }
    }

    pub(super) fn copier(&mut self) -> Copier<'_> {
        let ChunkStore { copies, reads, cache, disk, journal, .. } = self;
        Copier { copies, reader: Reader { reads, cache, disk, journal } }
    }

    pub(super) fn limits(&self) -> Limits<'_> {
        let ChunkStore { growth, disk, leaves, pages, .. } = self;
        Limits { growth, disk, leaves, pages }
    }

    pub(super) fn grower(&mut self) -> Grower<'_> {
        let ChunkStore { growth, disk, space, leaves, pages, lifecycle, .. } = self;
        Grower { growth, disk, space, leaves, pages, lifecycle }
    }

    pub(super) fn capturer(&mut self) -> Capturer<'_> {
        let ChunkStore { checkpoints, replicas, copies, leaves, space, durability, journal, disk, .. } = self;
        Capturer { checkpoints, replicas, copies, leaves, space, durability, journal, disk }
    }

    pub(super) fn admission(&mut self) -> Admission<'_> {
        let ChunkStore { replicas, pages, space, cache, leaves, growth, checkpoints, copies, journal, disk, .. } = self;
        Admission { replicas, pages, space, cache, leaves, growth, checkpoints, copies, journal, disk }
    }

    pub(super) fn writer(&mut self) -> Writer<'_> {
        let ChunkStore { replicas, pages, space, cache, leaves, copies, reads, journal, durability, disk, .. } = self;
        Writer { replicas, pages, space, cache, leaves, copies, reads, journal, durability, disk }
    }

    pub(super) fn block_scrub(&mut self) -> BlockScrub<'_> {
        let ChunkStore { scrubs, checkpoints, replicas, reads, cache, disk, journal, .. } = self;
        BlockScrub { scrubs, checkpoints, replicas, reader: Reader { reads, cache, disk, journal } }
    }

    pub(super) fn metadata_scrub(&mut self) -> MetadataScrub<'_> {
        let ChunkStore { scrubs, checkpoints, replicas, space, leaves, reads, cache, disk, journal, .. } = self;
        MetadataScrub { scrubs, checkpoints, replicas, space, leaves, reader: Reader { reads, cache, disk, journal } }
    }
}
