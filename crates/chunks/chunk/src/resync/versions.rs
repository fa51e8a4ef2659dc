//! Fetches the versions that a replica lacks, once a pull has all current data.
//!
//! A pass lists the source's versions page by page, and reads the missing ones. A joining replica skips versions meanwhile, so
//! further passes follow for those snapshots. During the last one, its writes wait.

use crate::replicas::{Context, ResyncProgress, VersionMode};
use crate::validation::matches_crcs;
use chunk_store::{Removal, StoreError, Version};
use std::collections::BTreeSet;
use types::{BLOCK, ChunkId, Member, Nanos, NodeId, Seq};
use wire::versions::{LIST_MAX, LIVE_BLOCK, Query, READ_MAX, TRIMMED_BLOCK, VersionData, VersionMsg};

/// A source that has not answered within this time is given up.
const SOURCE_TIMEOUT: Nanos = Nanos::from_secs(2);
/// The delay before asking a source again that is behind, or a store that is busy.
const RETRY_INTERVAL: Nanos = Nanos::from_millis(10);
/// After this many passes, writes wait even if the next pass may be long.
const OPEN_PASSES_MAX: u32 = 3;
/// Versions that fail their checksums are requested this often from a source, and in all, before they are recorded as lost.
const ATTEMPTS_PER_SOURCE: u32 = 2;
const ATTEMPTS_MAX: u32 = 3 * ATTEMPTS_PER_SOURCE;

pub(super) enum Progress {
    Waiting,
    Complete,
    /// The caller should choose another source.
    SourceFailed,
}

#[derive(Debug)]
struct Pass {
    first_snapshot: u32,
    /// The source must have applied this record.
    last: Seq,
    /// Where the next page starts, or `None` after the last.
    after: Option<Version>,
    fetched: usize,
}

#[derive(Debug)]
pub(super) struct VersionFetch {
    chunk: ChunkId,
    /// `None` for the whole replica.
    ranges: Option<Vec<(u32, u32)>>,
    /// For a pull of the whole replica, all versions of the source. Any others are removed.
    listed: Option<BTreeSet<Version>>,
    pass: Pass,
    passes: u32,
    /// Listed, but not yet compared with the replica's own or read.
    todo: Vec<Version>,
    /// The id of the request in flight.
    request: Option<u64>,
    /// The content of the first versions in `todo`.
    data: Option<VersionData>,
    /// The consecutive replies whose data has failed its checksums.
    mismatches: u32,
    removal: Option<Removal>,
    next_try: Nanos,
    gives_up_at: Nanos,
}

fn progress<'a>(cx: &'a mut Context, chunk: ChunkId) -> Option<&'a mut ResyncProgress> {
    cx.volatile(chunk)?.resync_mut()
}

impl Pass {
    fn begin(cx: &mut Context, chunk: ChunkId, first_snapshot: u32) -> Pass {
        let own =
            cx.store().replica(chunk).filter(|stored| stored.joining.is_some()).map_or(Seq(0), |stored| stored.last);
        let last = progress(cx, chunk).map_or(Seq(0), |progress| {
            progress.first_skipped = None;
            own.max(progress.newest_fetched)
        });
        Pass { first_snapshot, last, after: Some(Version::default()), fetched: 0 }
    }
}

impl VersionFetch {
    /// Fetches the versions within these ranges of bytes, or else makes all of them equal to the source's.
    pub fn new(cx: &mut Context, chunk: ChunkId, ranges: Option<Vec<(u32, u32)>>) -> VersionFetch {
        VersionFetch {
            chunk,
            listed: ranges.is_none().then(BTreeSet::new),
            ranges,
            pass: Pass::begin(cx, chunk, 0),
            passes: 1,
            todo: Vec::new(),
            request: None,
            data: None,
            mismatches: 0,
            removal: None,
            next_try: cx.now,
            gives_up_at: Nanos::NEVER,
        }
    }

    pub fn deadline(&self) -> Nanos {
        if self.request.is_some() { self.gives_up_at } else { self.next_try }
    }

    pub fn on_reply(&mut self, now: Nanos, reply: VersionMsg) {
        match reply {
            VersionMsg::Listed { id, last, .. } if self.request == Some(id) && last < self.pass.last => {
                (self.request, self.next_try) = (None, now + RETRY_INTERVAL);
                return;
            }
            VersionMsg::Listed { id, versions, .. } if self.request == Some(id) => {
                self.pass.after = versions.last().copied().filter(|_| versions.len() == LIST_MAX);
                self.listed.iter_mut().for_each(|listed| listed.extend(&versions));
                self.todo = versions;
            }
            VersionMsg::Data(data)
                if self.request == Some(data.id) && data.crcs.len() == self.todo.len().min(READ_MAX) =>
            {
                // The damage may have happened in transit, or affect only this source.
                let is_intact = matches_crcs(&data.payload, &data.crcs);
                self.mismatches += u32::from(!is_intact);
                if is_intact || self.mismatches >= ATTEMPTS_MAX {
                    self.mismatches = 0;
                } else if self.mismatches.is_multiple_of(ATTEMPTS_PER_SOURCE) {
                    return self.gives_up_at = now;
                }
                self.data = (self.mismatches == 0).then_some(data);
            }
            VersionMsg::Refused { id, .. } if self.request == Some(id) => return self.gives_up_at = now,
            _ => return,
        }
        (self.request, self.next_try, self.gives_up_at) = (None, now, Nanos::NEVER);
    }

    /// `id` is for the next request, and must not have been used.
    pub fn step(&mut self, cx: &mut Context, source: Member, id: u64) -> Result<Progress, StoreError> {
        if cx.now >= self.gives_up_at {
            // The sources may keep the same content under different ids, so the next one is listed from the start.
            (self.request, self.gives_up_at) = (None, Nanos::NEVER);
            (self.pass.after, self.pass.first_snapshot) = (Some(Version::default()), 0);
            self.todo.clear();
            return Ok(Progress::SourceFailed);
        } else if self.request.is_some() || cx.now < self.next_try {
            return Ok(Progress::Waiting);
        } else if !self.store_data(cx)? {
            self.next_try = cx.now + RETRY_INTERVAL;
            return Ok(Progress::Waiting);
        }
        if self.todo.is_empty() && self.pass.after.is_none() {
            if !self.remove_others(cx)? {
                return Ok(Progress::Waiting);
            } else if !self.begin_next_pass(cx) {
                progress(cx, self.chunk).into_iter().for_each(|progress| progress.version_mode = VersionMode::Keep);
                return Ok(Progress::Complete);
            }
        }
        let query = match self.pass.after.filter(|_| self.todo.is_empty()) {
            Some(after) => Query::List { ranges: self.ranges(), first_snapshot: self.pass.first_snapshot, after },
            None => Query::Read(self.todo.iter().copied().take(READ_MAX).collect()),
        };
        cx.send(
            NodeId::Cs(source.cs),
            VersionMsg::Query { chunk: self.chunk, replica: source.replica(), id, query }.into(),
        );
        (self.request, self.gives_up_at) = (Some(id), self.gives_up_at.min(cx.now + SOURCE_TIMEOUT));
        Ok(Progress::Waiting)
    }

    /// The records of trims are valid only together, so a pass for some of the snapshots leaves them out.
    fn ranges(&self) -> Vec<(u32, u32)> {
        let end = if self.pass.first_snapshot == 0 { LIVE_BLOCK + 1 } else { TRIMMED_BLOCK };
        self.ranges.clone().unwrap_or_else(|| vec![(0, end * BLOCK)])
    }

    /// Stores what has arrived, and leaves in `todo` what is missing. Returns false if the store is not ready.
    fn store_data(&mut self, cx: &mut Context) -> Result<bool, StoreError> {
        if let Some(VersionData { crcs, payload, .. }) = &self.data {
            if !cx.add_versions(self.chunk, &self.todo[..crcs.len()], (payload, crcs))? {
                return Ok(false);
            }
            self.pass.fetched += self.todo.drain(..crcs.len()).len();
            self.data = None;
        }
        cx.load_versions(self.chunk)?;
        let Some(index) = cx.store().versions(self.chunk) else { return Ok(false) };
        self.todo.retain(|version| !index.contains(*version));
        Ok(true)
    }

    /// Returns false if no version has been skipped since the last pass began.
    fn begin_next_pass(&mut self, cx: &mut Context) -> bool {
        let Some(progress) = progress(cx, self.chunk) else { return false };
        let Some(first_snapshot) = progress.first_skipped else { return false };
        if self.pass.fetched <= READ_MAX || self.passes >= OPEN_PASSES_MAX {
            progress.version_mode = VersionMode::Hold;
        }
        (self.pass, self.passes) = (Pass::begin(cx, self.chunk, first_snapshot), self.passes + 1);
        true
    }

    /// Removes the versions that the source lacks, after the first pass. Returns false until that is done. No write may rely on
    /// them, so it precedes the replica's own versions.
    fn remove_others(&mut self, cx: &mut Context) -> Result<bool, StoreError> {
        if let Some((listed, index)) = self.listed.take().zip(cx.store().versions(self.chunk)) {
            self.removal = Some(index.versions().filter(|version| !listed.contains(version)).collect());
        }
        if let Some(removal) = &mut self.removal
            && cx.remove_versions(self.chunk, removal)?
        {
            self.removal = None;
        }
        Ok(self.removal.is_none())
    }
}
