//! One build. It finds out what to store, creates an incomplete replica, fills it, flushes it, reads it back, and only then
//! marks it as complete.

use super::fetch::{Fetches, Need};
use super::pieces::{self, Origin, Piece};
use crate::replicas::Context;
use crate::resync::Resync;
use crate::storage::ReserveUse;
use crate::stripes::gathers::Gathers;
use crate::stripes::shards::allocated;
use crate::stripes::{Blocks, Rebuilt};
use crate::work::{AfterPatch, StripeWork, Work};
use chunk_store::{Done, Extent, StoreError, Version};
use marks::coverage_point;
use replica::state::{Joining, ReplicaState};
use std::collections::VecDeque;
use stripe::{BlockSet, Manifest, Survey, SurveyReply};
use types::{BLOCK, BLOCKS_PER_UNIT, CsId, Nanos};
use wire::Refusal;
use wire::stripes::{Build, Built, ShardLabel, Task, shard_number};
use wire::versions::VersionMsg;

/// The most pieces that are being fetched or stored.
const PIECES_MAX: usize = 4;
const SURVEY_QUERIES_MAX: usize = 16;
/// The units that one read verifies.
const VERIFY_UNITS: u32 = 8;
/// A shard is given up if it is still wrong after it was written this many times.
const ROUNDS_MAX: u32 = 3;
/// A rebuild fails beyond this many blocks that cannot be decoded.
const LOST_MAX: usize = 1024;
/// A salvage fails beyond this many blocks that cannot be read.
const UNREADABLE_MAX: usize = 64;

enum Stage {
    Surveying(Box<Survey>),
    AwaitingManifest { is_requested: bool },
    Creating,
    Copying,
    Verifying { stored: BlockSet, next_unit: u32, bad: Vec<u32> },
    Completing,
}

pub(super) struct Running {
    order: Build,
    stage: Stage,
    /// A decoded replica has none.
    manifest: Option<Manifest>,
    todo: VecDeque<Piece>,
    fetches: Fetches,
    fetched: VecDeque<(Piece, Blocks)>,
    /// The store operations that have not completed.
    storing: usize,
    progress: u64,
    rounds: u32,
    /// The server had the complete shard, and has only replaced this many of its blocks.
    repaired: Option<u32>,
    /// The positions that cannot be decoded. They do not keep the rest of a shard from being rebuilt.
    lost: Vec<u32>,
    /// The number of blocks that a salvage could not read.
    unreadable: usize,
    failure: Option<String>,
}

impl Running {
    pub fn new(order: Build) -> Running {
        let stage = match &order.task {
            Task::Encode { source, .. } | Task::Decode { source, .. } => {
                Stage::Surveying(Box::new(Survey::new(source.clone())))
            }
            Task::Rebuild { .. } => Stage::AwaitingManifest { is_requested: false },
        };
        let (manifest, todo, fetches, fetched, repaired, failure) = Default::default();
        Running {
            order,
            stage,
            manifest,
            todo,
            fetches,
            fetched,
            storing: 0,
            progress: 0,
            rounds: 0,
            repaired,
            lost: Vec::new(),
            unreadable: 0,
            failure,
        }
    }

    pub fn order(&self) -> &Build {
        &self.order
    }

    pub fn progress(&self) -> u64 {
        self.progress
    }

    pub fn rebuilt(&self) -> Rebuilt {
        let lost = self.lost.len() as u32;
        Rebuilt { stripe: self.order.chunk, repaired: self.repaired.unwrap_or(0).saturating_sub(lost), lost }
    }

    pub fn describe(&self) -> Option<Built> {
        self.manifest.as_ref().map(Manifest::describe)
    }

    pub fn fail(&mut self, reason: &str) {
        self.failure = Some(reason.into());
    }

    fn is_salvage(&self) -> bool {
        matches!(&self.order.task, Task::Decode { source, .. } if source.is_salvage())
    }

    /// A salvage is exempt from the rate limit, because its data cannot be read meanwhile and its file may be frozen.
    fn is_blocked(&self, cx: &Context, resync: &Resync) -> bool {
        !self.is_salvage() && resync.rate_limit().blocked_until(cx.now).is_some()
    }

    fn charge(&self, cx: &Context, resync: &mut Resync, bytes: u64) {
        if !self.is_salvage() {
            resync.charge(cx.now, bytes);
        }
    }

    pub fn awaits(&self, id: u64) -> bool {
        self.fetches.contains(id)
    }

    pub fn on_reply(&mut self, cx: &mut Context, from: CsId, id: u64, reply: VersionMsg) {
        if self.is_salvage() && self.skip_corruption(cx.now, id, &reply).is_some() {
            return;
        }
        let Some(need) = self.fetches.on_reply(cx, from, id, &reply) else { return };
        self.progress += 1;
        match (need, reply, &mut self.stage) {
            (Need::Survey(holder, query), VersionMsg::Runs { runs, .. }, Stage::Surveying(survey)) => {
                survey.on_reply(holder, &query, SurveyReply::Runs(runs))
            }
            (Need::Survey(holder, query), VersionMsg::Data(data), Stage::Surveying(survey)) => {
                survey.on_reply(holder, &query, SurveyReply::Data(&data.payload))
            }
            (Need::Manifest, VersionMsg::Data(data), _) => match Manifest::decode(&data.payload) {
                Ok(manifest) => (self.manifest, self.stage) = (Some(manifest), Stage::Creating),
                Err(error) => self.failure = Some(error.to_string()),
            },
            (Need::Piece(piece), VersionMsg::Data(data), _) => {
                self.fetched.push_back((piece, (data.payload, data.crcs)))
            }
            _ => self.failure = Some(format!("chunk server {from} has sent an unexpected reply")),
        }
    }

    pub fn on_gathered(&mut self, now: Nanos, id: u64, result: Result<Blocks, Refusal>) {
        match result.map(|blocks| (self.fetches.take(id), blocks)) {
            Ok((Some(Need::Piece(piece)), blocks)) => self.fetched.push_back((piece, blocks)),
            Ok(_) => {}
            Err(Refusal::BadCrc) if self.lost.len() < LOST_MAX && self.narrow_down(id).is_some() => {}
            Err(_) => self.fetches.retry(now, id, "too few other shards are available and intact".into()),
        }
    }

    /// Halves a piece that cannot be decoded. A single block gets a wrong checksum, so it stays corrupt until it is repaired.
    fn narrow_down(&mut self, id: u64) -> Option<()> {
        let mut piece = self.fetches.take_corrupt(id)?;
        self.progress += 1;
        match piece.split_off(piece.positions.len().div_ceil(2)) {
            Some(rest) => [rest, piece].into_iter().for_each(|half| self.todo.push_front(half)),
            None => {
                let zeros = [0; BLOCK as usize];
                self.lost.extend(&piece.positions);
                self.fetched.push_back((piece, (zeros.to_vec().into(), vec![!checksum::crc32c(&zeros)])));
            }
        }
        Some(())
    }

    /// Replaces the blocks of a shard that stay corrupt or unreadable with zeros. Returns `None` if the reply is handled as usual.
    fn skip_corruption(&mut self, now: Nanos, id: u64, reply: &VersionMsg) -> Option<()> {
        let (piece, is_last) = self.fetches.stripe_piece(id)?;
        let (count, mut data) = (piece.positions.len(), vec![0; piece.positions.len() * BLOCK as usize]);
        match reply {
            VersionMsg::Data(read) if is_last && read.payload.len() == data.len() => {
                let blocks = read.payload.chunks(BLOCK as usize).zip(&read.crcs).zip(data.chunks_mut(BLOCK as usize));
                let intact = blocks.filter(|((block, crc), _)| checksum::crc32c(block) == **crc);
                intact.for_each(|((block, _), copy)| copy.copy_from_slice(block));
            }
            // The server does not say whether one block is unreadable, or the whole shard.
            VersionMsg::Refused { refusal: Refusal::BadCrc, .. } if self.unreadable < UNREADABLE_MAX => match count {
                2.. => return self.narrow_down(id),
                _ if is_last => self.unreadable += 1,
                _ => {
                    self.fetches.retry_slowly(now, id);
                    return Some(());
                }
            },
            _ => return None,
        }
        let Need::Piece(piece) = self.fetches.take(id)? else { return None };
        let crcs = checksum::crc32c_of_blocks(&data, BLOCK);
        self.fetched.push_back((piece, (data.into(), crcs)));
        Some(())
    }

    pub fn on_stored(&mut self, cx: &mut Context, done: Done) {
        (self.storing, self.progress) = (self.storing - 1, self.progress + 1);
        match (done, &mut self.stage) {
            (Done::Scrubbed { bad: found, .. }, Stage::Verifying { bad, .. }) => {
                bad.extend(found.iter().map(|bad| bad.block))
            }
            (Done::Failed(error), _) => self.failure = Some(describe(cx, &error).unwrap_or_else(|| error.to_string())),
            _ => {}
        }
    }

    /// Returns true once the build is complete, or why it has failed.
    pub fn step(&mut self, cx: &mut Context, gathers: &mut Gathers, resync: &mut Resync) -> Result<bool, String> {
        loop {
            self.failure.take().map_or(Ok(()), Err)?;
            let exists =
                cx.store().replica(self.order.chunk).is_some_and(|stored| stored.replica == self.order.replica);
            let advanced = match self.stage {
                Stage::Surveying(_) => self.survey(cx, gathers)?,
                Stage::AwaitingManifest { ref mut is_requested } => {
                    if !std::mem::replace(is_requested, true) {
                        self.fetches.add(gathers.ids.next(), Need::Manifest);
                    }
                    false
                }
                Stage::Creating => self.create(cx)?,
                _ if !exists => return Err("it was deleted meanwhile".into()),
                Stage::Copying => self.copy(cx, gathers, resync)?,
                Stage::Verifying { .. } | Stage::Completing if self.storing > 0 => false,
                Stage::Verifying { .. } => self.verify(cx, resync)?,
                Stage::Completing => return Ok(true),
            };
            if !advanced {
                let scheme = self.manifest.as_ref().map(|manifest| manifest.geometry().scheme);
                return self.fetches.send_due(cx, gathers, &self.order, scheme).map(|()| false);
            }
        }
    }

    fn survey(&mut self, cx: &Context, gathers: &mut Gathers) -> Result<bool, String> {
        let Stage::Surveying(survey) = &mut self.stage else { return Ok(false) };
        while self.fetches.len() < SURVEY_QUERIES_MAX
            && let Some((holder, query)) = survey.next_query()
        {
            self.fetches.add(gathers.ids.next(), Need::Survey(holder, query));
        }
        if !survey.is_complete() {
            return Ok(false);
        }
        let mut surveyed = survey.finish();
        if !cx.cfg.rules.stripes_keep_versions {
            surveyed.contents.old.clear();
            surveyed.parts.truncate(1);
        }
        match &self.order.task {
            Task::Encode { scheme, source } => {
                let manifest =
                    Manifest::new(source.chunk_log2, *scheme, surveyed.contents).map_err(|error| error.to_string())?;
                self.todo = pieces::of_data_shard(source, &surveyed.parts, &manifest, shard_number(self.order.replica));
                self.manifest = Some(manifest);
            }
            Task::Decode { source, .. } => self.todo = pieces::of_replica(source, &surveyed),
            Task::Rebuild { .. } => {}
        }
        self.stage = Stage::Creating;
        Ok(true)
    }

    fn state(&self, is_complete: bool) -> ReplicaState {
        let Build { epoch, chunk, replica, ino, index, write, ref task } = self.order;
        let label = |built: Built| ShardLabel { index, geometry: built.geometry, content_blocks: built.content_blocks };
        let ((last, ver), written) = match *task {
            Task::Decode { ver, last, .. } => ((last, ver), epoch),
            _ => (self.describe().map(|built| label(built).encode()).unwrap_or_default(), write.epoch),
        };
        ReplicaState {
            file: ino,
            promised: epoch,
            written,
            ver,
            last_full_ver: ver,
            last,
            stable: last,
            flushed: last,
            joining: (!is_complete).then_some(Joining { base: last, copied: false }),
            session: write.session,
            file_end: write.file_end,
            mtime: write.mtime,
            truncate_gen: write.truncate_gen,
            ..ReplicaState::new(chunk, replica)
        }
    }

    fn create(&mut self, cx: &mut Context) -> Result<bool, String> {
        let Build { chunk, replica, epoch, ref task, .. } = self.order;
        let is_rebuild = matches!(task, Task::Rebuild { .. });
        match cx.store().replica(chunk) {
            Some(stored) if stored.replica == replica && !stored.is_incomplete() && is_rebuild && stored.is_shard() => {
                (self.repaired, self.stage) = (Some(0), Stage::Copying);
                return Ok(true);
            }
            // The order is late, and what the server has may be in use.
            Some(stored) if stored.replica > replica || stored.promised > epoch => {
                return Err("the order is outdated".into());
            }
            Some(stored) if stored.replica == replica && !stored.is_incomplete() => {
                return Err("it exists already".into());
            }
            Some(_) => return cx.remove(chunk).map(|()| true).or_else(|error| retry_or_fail(cx, &error)),
            None => {}
        }
        if !self.patch(cx, Some(self.state(false)), Vec::new())? {
            return Ok(false);
        }
        if let Some(manifest) = self.manifest.as_ref().filter(|_| is_rebuild) {
            self.todo = pieces::of_shard(manifest, &self.expected(manifest));
        }
        self.stage = Stage::Copying;
        Ok(true)
    }

    /// Returns the blocks that the shard must have.
    fn expected(&self, manifest: &Manifest) -> BlockSet {
        pieces::manifest_blocks(manifest).union(&manifest.positions(shard_number(self.order.replica)))
    }

    /// Returns false if it has to be repeated in a later turn.
    fn patch(&mut self, cx: &mut Context, state: Option<ReplicaState>, extents: Vec<Extent>) -> Result<bool, String> {
        let is_durable = state.as_ref().is_some_and(|state| !state.is_incomplete()) && cx.cfg.rules.builds_are_durable;
        let Build { chunk, epoch, ref task, .. } = self.order;
        let purpose = (!matches!(task, Task::Decode { .. })).then_some(ReserveUse::Shard);
        match cx.with_reserve(purpose, |cx| cx.patch(chunk, state, extents, is_durable, None, AfterPatch::Build(epoch)))
        {
            Ok(()) => self.storing += 1,
            Err(error) => return retry_or_fail(cx, &error),
        }
        Ok(true)
    }

    fn copy(&mut self, cx: &mut Context, gathers: &mut Gathers, resync: &mut Resync) -> Result<bool, String> {
        while let Some((piece, blocks)) = self.fetched.pop_front() {
            if !self.store(cx, &piece, &blocks)? {
                self.fetched.push_front((piece, blocks));
                return Ok(false);
            }
        }
        let record_max = cx.store().usage().journal_size / (2 * PIECES_MAX as u64);
        while self.fetches.len() + self.storing < PIECES_MAX
            && !self.is_blocked(cx, resync)
            && let Some(mut piece) = self.todo.pop_front()
        {
            let bytes = (piece.positions.len() as u64 * u64::from(BLOCK)).min(record_max);
            let most = resync.rate_limit().cap_request_size(bytes as u32) / BLOCK;
            piece.split_off(most as usize).into_iter().for_each(|rest| self.todo.push_front(rest));
            let sources = match &piece.origin {
                Origin::Known(data) => {
                    let blocks = (data.clone(), checksum::crc32c_of_blocks(data, BLOCK));
                    self.fetched.push_back((piece, blocks));
                    return Ok(true);
                }
                Origin::Source { .. } => 1,
                Origin::Shards => self.manifest.as_ref().map_or(1, |manifest| manifest.geometry().scheme.data),
            };
            self.charge(cx, resync, u64::from(sources) * piece.positions.len() as u64 * u64::from(BLOCK));
            self.fetches.add(gathers.ids.next(), Need::Piece(piece));
        }
        let is_copied = self.todo.is_empty() && self.fetches.len() + self.storing == 0;
        Ok(is_copied && self.flush(cx)?)
    }

    fn store(&mut self, cx: &mut Context, piece: &Piece, (data, crcs): &Blocks) -> Result<bool, String> {
        if let Some(snapshot) = piece.version {
            let versions = Vec::from_iter(piece.positions.iter().map(|block| Version { block: *block, snapshot }));
            self.progress += 1;
            return cx
                .add_versions(self.order.chunk, &versions, (data, crcs))
                .or_else(|error| retry_or_fail(cx, &error));
        }
        let mut done = 0;
        let extents = piece.positions.chunk_by(|a, b| a + 1 == *b).map(|run| {
            let (first, end) = (done, done + run.len());
            done = end;
            let payload = Some(data.slice(first * BLOCK as usize..end * BLOCK as usize));
            Extent {
                offset: run[0] * BLOCK,
                length: run.len() as u32 * BLOCK,
                crcs: crcs[first..end].to_vec(),
                payload,
            }
        });
        let extents = extents.collect();
        self.patch(cx, None, extents)
    }

    fn flush(&mut self, cx: &mut Context) -> Result<bool, String> {
        let Build { chunk, epoch, ref task, .. } = self.order;
        if let Task::Decode { source, .. } = task
            && source.highest > 0
        {
            let recorded = cx.load_versions(chunk).and_then(|is_loaded| match is_loaded {
                true => cx.record_trim(chunk, &source.snapshots, source.highest),
                false => Ok(false),
            });
            if !recorded.or_else(|error| retry_or_fail(cx, &error))? {
                return Ok(false);
            }
        }
        if cx.cfg.rules.builds_are_durable {
            let started = cx
                .storage
                .start(Work::Stripe(StripeWork::Build(chunk, epoch)), |store, ticket, fx| store.flush(ticket, fx));
            started.map_err(|error| error.to_string())?;
            self.storing += 1;
        }
        self.stage = Stage::Verifying { stored: allocated(cx, chunk), next_unit: 0, bad: Vec::new() };
        Ok(true)
    }

    /// Reads the next units from the disk. After the last, it completes the replica or writes what is wrong again.
    fn verify(&mut self, cx: &mut Context, resync: &mut Resync) -> Result<bool, String> {
        let (&Build { chunk, epoch, .. }, is_blocked) = (&self.order, self.is_blocked(cx, resync));
        let Stage::Verifying { stored, next_unit, bad } = &mut self.stage else { return Ok(false) };
        let current = stored.within(next_unit.saturating_mul(BLOCKS_PER_UNIT)..u32::MAX).blocks().next();
        let versions = || cx.store().next_stored(chunk, *next_unit, 1).filter(|next| next.chunk == chunk);
        if let Some(unit) = current.map(|block| block / BLOCKS_PER_UNIT).or_else(|| Some(versions()?.unit)) {
            if !is_blocked {
                let work = Work::Stripe(StripeWork::Build(chunk, epoch));
                let started = cx
                    .storage
                    .start(work, |store, ticket, fx| store.scrub_units(ticket, chunk, unit, VERIFY_UNITS, false, fx));
                started.map_err(|error| error.to_string())?;
                (*next_unit, self.storing) = (unit + VERIFY_UNITS, self.storing + 1);
                self.charge(cx, resync, (VERIFY_UNITS * types::UNIT).into());
            }
            return Ok(false);
        }
        let (stored, bad) = (stored.clone(), BlockSet::from_iter(bad.iter().copied()));
        let wrong = self
            .manifest
            .as_ref()
            .map(|manifest| self.expected(manifest).minus(&stored))
            .unwrap_or_default()
            .union(&bad)
            .minus(&self.lost.iter().copied().collect());
        if wrong.is_empty() {
            let is_stored = self.repaired.is_some() || self.patch(cx, Some(self.state(true)), Vec::new())?;
            return Ok(is_stored.then(|| self.stage = Stage::Completing).is_some());
        }
        coverage_point!("stripes.blocks-rebuilt");
        let may_repeat = matches!(self.order.task, Task::Rebuild { .. }) && self.rounds < ROUNDS_MAX;
        let manifest =
            self.manifest.as_ref().filter(|_| may_repeat).ok_or("the disk returns other data than was written")?;
        (self.todo, self.stage, self.rounds) = (pieces::of_shard(manifest, &wrong), Stage::Copying, self.rounds + 1);
        self.repaired.iter_mut().for_each(|blocks| *blocks += wrong.len());
        Ok(true)
    }

    /// Removes what a failed build has left.
    pub fn clean_up(&self, cx: &mut Context) {
        let Build { chunk, replica, epoch, .. } = self.order;
        let is_own =
            |stored: &ReplicaState| stored.replica == replica && stored.promised == epoch && stored.is_incomplete();
        if cx.store().replica(chunk).is_some_and(is_own)
            && let Err(error) = cx.remove(chunk)
        {
            cx.on_store_error(&error);
        }
    }
}

/// Returns `None` if the operation may succeed in a later turn.
fn describe(cx: &mut Context, error: &StoreError) -> Option<String> {
    cx.on_store_error(error).map(|refusal| match refusal {
        Refusal::NoSpace => "the disk is full".into(),
        _ => error.to_string(),
    })
}

fn retry_or_fail(cx: &mut Context, error: &StoreError) -> Result<bool, String> {
    describe(cx, error).map_or(Ok(false), Err)
}
