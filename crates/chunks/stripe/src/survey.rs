//! Works out the contents of a replicated chunk, a stripe, or the first laid over the second, for each snapshot.
//!
//! It first asks what has changed between consecutive snapshots. Only the current content, and the snapshots after which
//! something has changed, are then examined further.

use crate::{BlockSet, Contents, OldContent};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use types::BLOCK;
use wire::file_snapshots::{SnapshotId, bitmap_range};
use wire::stripes::Source;
use wire::versions::Query;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Holder {
    Chunk,
    Stripe,
}

#[derive(Debug)]
pub enum SurveyReply<'a> {
    Runs(Vec<Range<u32>>),
    Data(&'a [u8]),
}

/// What one holder has at one snapshot.
#[derive(Clone, Debug, Default)]
struct Facts {
    allocated: BlockSet,
    marked: BlockSet,
    /// The blocks that may have changed before the next snapshot.
    changed: BlockSet,
}

/// The blocks of one snapshot that have to be stored, by where they come from.
#[derive(Debug)]
pub struct Part {
    pub snapshot: u32,
    pub from_chunk: BlockSet,
    pub from_stripe: BlockSet,
    /// The blocks of a clone's bitmap, with their content.
    pub bitmap: Vec<(u32, Vec<u8>)>,
}

#[derive(Debug)]
pub struct Surveyed {
    pub contents: Contents,
    /// The current content comes first.
    pub parts: Vec<Part>,
}

#[derive(Debug)]
pub struct Survey {
    source: Source,
    holders: Vec<Holder>,
    todo: VecDeque<(Holder, Query)>,
    unanswered: usize,
    facts: BTreeMap<u32, [Facts; 2]>,
}

impl Survey {
    pub fn new(source: Source) -> Survey {
        let holders = [source.chunk.map(|_| Holder::Chunk), source.stripe.as_ref().map(|_| Holder::Stripe)];
        let holders = holders.into_iter().flatten().collect();
        let mut survey = Survey { source, holders, todo: VecDeque::new(), unanswered: 0, facts: BTreeMap::new() };
        survey.examine(SnapshotId::CURRENT);
        let (blocks, ids) = (0..survey.bitmap_blocks().end, &survey.source.snapshots);
        for (snapshot, next) in ids.iter().zip(ids.iter().skip(1).chain([&SnapshotId::CURRENT])) {
            let query = Query::Changed { snapshots: *snapshot..*next, blocks: blocks.clone() };
            survey.todo.extend(survey.holders.iter().map(|holder| (*holder, query.clone())));
        }
        survey
    }

    fn bitmap_blocks(&self) -> Range<u32> {
        let (offset, length) = bitmap_range(self.source.chunk_log2);
        offset / BLOCK..(offset + length) / BLOCK
    }

    /// Without its bitmap, a clone's stripe counts as having marked all its data.
    fn has_lost_bitmap(&self, holder: Holder) -> bool {
        holder == Holder::Stripe && self.source.is_clone && self.source.has_lost(self.bitmap_blocks().start)
    }

    fn examine(&mut self, snapshot: u32) {
        self.facts.insert(snapshot, Default::default());
        let bitmap = self.bitmap_blocks();
        for holder in &self.holders {
            self.todo.push_back((*holder, Query::Allocated { snapshot, blocks: 0..bitmap.start }));
            let has_bitmap = self.source.is_clone || *holder == Holder::Chunk && self.source.stripe.is_some();
            if has_bitmap && !self.has_lost_bitmap(*holder) {
                self.todo.push_back((*holder, Query::Blocks { snapshot, blocks: bitmap.clone().collect() }));
            }
        }
    }

    /// Returns a query whose reply must be passed to [`Self::on_reply`].
    pub fn next_query(&mut self) -> Option<(Holder, Query)> {
        self.todo.pop_front().inspect(|_| self.unanswered += 1)
    }

    pub fn on_reply(&mut self, holder: Holder, query: &Query, reply: SurveyReply<'_>) {
        self.unanswered -= 1;
        match (query, reply) {
            (Query::Changed { snapshots, .. }, SurveyReply::Runs(runs)) if !runs.is_empty() => {
                if !self.facts.contains_key(&snapshots.start) {
                    self.examine(snapshots.start);
                }
                self.facts_of(snapshots.start, holder).changed = runs.into_iter().collect();
            }
            (Query::Allocated { snapshot, .. }, SurveyReply::Runs(runs)) => {
                let (has_lost_bitmap, facts) = (self.has_lost_bitmap(holder), self.facts_of(*snapshot, holder));
                facts.allocated = runs.into_iter().collect();
                if has_lost_bitmap {
                    facts.marked = facts.allocated.clone();
                }
            }
            (Query::Blocks { snapshot, .. }, SurveyReply::Data(bitmap)) => {
                self.facts_of(*snapshot, holder).marked = BlockSet::from_bitmap(bitmap);
            }
            _ => {}
        }
    }

    fn facts_of(&mut self, snapshot: u32, holder: Holder) -> &mut Facts {
        &mut self.facts.entry(snapshot).or_default()[holder as usize]
    }

    pub fn is_complete(&self) -> bool {
        self.todo.is_empty() && self.unanswered == 0
    }

    pub fn finish(&self) -> Surveyed {
        let Source { snapshots, highest, is_clone, stripe: below, .. } = &self.source;
        let (mut contents, mut parts) =
            (Contents { snapshots: snapshots.clone(), highest: *highest, ..Contents::default() }, Vec::new());
        let area = self.bitmap_blocks();
        let mut later: Option<&[Facts; 2]> = None;
        for (&snapshot, facts @ [chunk, stripe]) in self.facts.iter().rev() {
            let from_chunk =
                if below.is_some() { chunk.allocated.intersection(&chunk.marked) } else { chunk.allocated.clone() };
            let from_stripe = stripe.allocated.minus(&chunk.marked);
            let marked = if *is_clone { chunk.marked.union(&stripe.marked) } else { BlockSet::default() };
            let bitmap = marked.to_bitmap(area.len() * BLOCK as usize);
            let bitmap =
                area.clone().zip(bitmap.chunks(BLOCK as usize)).filter(|(_, data)| data.iter().any(|byte| *byte != 0));
            let mut bitmap = Vec::from_iter(bitmap.map(|(block, data)| (block, data.to_vec())));
            let data = from_chunk.union(&from_stripe).union(&bitmap.iter().map(|(block, _)| *block).collect());
            let Some([later_chunk, _]) = later.replace(facts) else {
                contents.current = data;
                parts.push(Part { snapshot, from_chunk, from_stripe, bitmap });
                continue;
            };
            // A discard of inherited blocks changes only the bitmap.
            let changed = chunk.changed.union(&stripe.changed).union(&chunk.marked.difference(&later_chunk.marked));
            let changed =
                if self.has_lost_bitmap(Holder::Stripe) { changed.union(&area.clone().into()) } else { changed };
            let changed = changed.within(0..if *is_clone { area.end } else { area.start });
            if !changed.is_empty() {
                bitmap.retain(|(block, _)| changed.contains(*block));
                let [from_chunk, from_stripe] = [from_chunk, from_stripe].map(|set| set.intersection(&changed));
                contents.old.push(OldContent {
                    snapshot,
                    data: data.intersection(&changed),
                    holes: changed.minus(&data),
                });
                parts.push(Part { snapshot, from_chunk, from_stripe, bitmap });
            }
        }
        contents.old.reverse();
        Surveyed { contents, parts }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::contents::tests::{example, set};
    use types::{ChunkId, CsId, Member, ReplicaId, Scheme};
    use wire::stripes::{Geometry, StripeLocation};

    /// After snapshot 8, an overlay has overwritten block 0, discarded block 2, and stored block 3 without marking it.
    #[test]
    fn an_overlay_is_merged_with_its_stripe_for_each_snapshot() {
        let geometry = Geometry { scheme: Scheme { data: 2, parity: 1 }, unit: 8 };
        let location =
            StripeLocation { index: 0, stripe: ChunkId(1), geometry, servers: vec![], hides_ops_before: None };
        let (chunk, snapshots) = (Some((ChunkId(2), Member::new(CsId(1), ReplicaId(1)))), vec![3, 8]);
        let mut survey = Survey::new(Source {
            chunk_log2: 20,
            chunk,
            stripe: Some(location),
            snapshots,
            highest: 8,
            is_clone: false,
        });
        let old = vec![OldContent { snapshot: 8, data: set(&[]), holes: set(&[0, 3, 256]) }];
        let holders = [Contents { current: set(&[0, 3, 256]), old, ..Contents::default() }, example()];
        while let Some((holder, query)) = survey.next_query() {
            let (contents, bitmap) = (&holders[holder as usize], set(&[0, 2]).to_bitmap(4096));
            let reply = match query.clone() {
                Query::Changed { snapshots, blocks } => {
                    SurveyReply::Runs(contents.changed(snapshots, blocks).runs().into())
                }
                Query::Allocated { snapshot, blocks } => {
                    SurveyReply::Runs(contents.allocated(snapshot, blocks).runs().into())
                }
                Query::Blocks { snapshot: SnapshotId::CURRENT, .. } => SurveyReply::Data(&bitmap),
                _ => SurveyReply::Data(&[0; 4096]),
            };
            survey.on_reply(holder, &query, reply);
        }
        assert!(survey.is_complete());
        let Surveyed { contents, parts } = survey.finish();
        let old = |snapshot, data: &[u32], holes: &[u32]| OldContent { snapshot, data: set(data), holes: set(holes) };
        assert_eq!(
            (contents.current, contents.old),
            (set(&[0, 1, 40]), vec![old(3, &[1, 9], &[]), old(8, &[0, 2], &[3])])
        );
        let sources = Vec::from_iter(parts.into_iter().map(|part| (part.snapshot, part.from_chunk, part.from_stripe)));
        let current = (SnapshotId::CURRENT, set(&[0]), set(&[1, 40]));
        assert_eq!(sources, [current, (8, set(&[]), set(&[0, 2])), (3, set(&[]), set(&[1, 9]))]);
    }
}
