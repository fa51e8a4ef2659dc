//! Finds the chunks that are not stored as their layout wants, and asks a replica of each when it was last written.

use super::EncodingHandler;
use super::jobs::Problem;
use super::salvage::taking_part;
use crate::background::{Cursor, JobStatus};
use crate::budget::Budget;
use crate::context::Context;
use host::node::Effects;
use meta_state::{InodeView, Place, StripeRecord, encodable_indexes};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use types::{CsId, Incarnation, InodeId, Member, Nanos, NodeId, Scheme};
use wire::file_snapshots::bitmap_range;
use wire::settings::ENCODING_PAUSED;
use wire::stripes::{Inspection, StripeMsg};

/// The most files and chunks that one turn examines.
const BATCH: usize = 256;
/// The same for the operators' requests, whose chunks are converted whether or not they are quiet.
const REQUEST_BATCH: usize = 32;
const INSPECTION_TIMEOUT: Nanos = Nanos::from_secs(1);
/// The shortest pause between two passes.
const PAUSE_MIN: Nanos = Nanos::from_secs(1);
const PAUSE_MAX: Nanos = Nanos::from_secs(60);
/// The quiet period in seconds before a stripe is decoded.
const DECODE_AFTER: u32 = 5;
/// The longest quiet period in seconds after discards alone, which free nothing until their stripe is encoded again.
const DISCARD_AFTER: u32 = 60;
/// A shared writer may ask for this long whether its operation was applied, which neither shards nor decoded replicas could tell.
const RETRY_TIME: Nanos = Nanos::from_secs(60);
/// The longest quiet period in seconds while less than [`LOW_SPACE_DIVISOR`] of the cluster is free.
const LOW_SPACE_AFTER: u32 = 600;
const LOW_SPACE_DIVISOR: u64 = 10;
/// The same while the cluster is full.
const FULL_AFTER: u32 = 60;
/// The longest pause between two passes while space is low. A pass finds the stripes of deleted snapshots.
const LOW_SPACE_PAUSE: Nanos = Nanos::from_secs(10);
/// A stripe is encoded again once this part of it may belong only to deleted snapshots.
const GARBAGE_DIVISOR: u32 = 16;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Goal {
    Stripe(Scheme),
    Replicas,
    /// Replicas with what is left of a lost stripe.
    Salvage,
}

#[derive(Clone, Debug)]
pub(super) struct Candidate {
    pub place: Place,
    pub goal: Goal,
    /// The seconds for which it must not have been written, or `None` for an operator's request.
    quiet: Option<u32>,
    /// The replica of its chunk that is to be read.
    pub source: Option<(Member, Incarnation)>,
    pub inspection: Inspection,
}

impl Candidate {
    pub fn for_salvage(place: Place) -> Candidate {
        Candidate { place, goal: Goal::Salvage, quiet: None, source: None, inspection: Inspection::default() }
    }

    pub fn is_requested(&self) -> bool {
        self.quiet.is_none()
    }

    /// Whether the chunk over its stripe has nothing but a bitmap.
    pub fn has_only_discards(&self, cx: &Context) -> bool {
        let bitmap = cx.state.inode(self.place.ino).map_or(0, |file| bitmap_range(file.layout.chunk_log2).1);
        self.place.stripe.is_some() && (1..=bitmap.into()).contains(&self.inspection.bytes)
    }
}

#[derive(Default)]
pub(super) struct Scan {
    /// The file and the index at which the pass continues.
    cursor: Cursor<(InodeId, u32)>,
    started_at: Nanos,
    /// When the next pass may find something that this one has not.
    next_due: Nanos,
    inspections: BTreeMap<u64, (Nanos, Vec<Candidate>)>,
    last_id: u64,
    /// The candidates of requests come first.
    pub candidates: VecDeque<Candidate>,
}

impl Scan {
    pub fn restart(&mut self) {
        self.cursor.schedule(Nanos::ZERO);
        self.next_due = Nanos::ZERO;
    }

    /// `conversions` is the number of chunks that have a job.
    pub fn status(&self, conversions: usize) -> JobStatus {
        let pending = (self.pending().count() + conversions) as u64;
        JobStatus::new("encode").with_cursor(&self.cursor).with_pending(pending).with_pause_setting(&ENCODING_PAUSED)
    }

    /// Returns the chunks that have been found, and have no job yet.
    pub fn pending(&self) -> impl Iterator<Item = &Candidate> {
        self.candidates.iter().chain(self.inspections.values().flat_map(|(_, candidates)| candidates))
    }
}

/// Returns what is to become of a place.
pub(super) fn goal(cx: &Context, file: &InodeView, place: Place) -> Option<Goal> {
    let stripe = || cx.state.stripe(place.stripe?);
    match file.layout.encoding() {
        _ if file.inline => None,
        None => place.stripe.map(|_| Goal::Replicas),
        Some(_) if place.stripe.is_none() && place.index >= encodable_indexes(cx.state.feature_level()) => None,
        Some(encoding) => {
            let is_outdated = |record: StripeRecord| record.scheme() != encoding.scheme || has_garbage(cx, &record);
            (place.chunk.is_some() || stripe().is_some_and(is_outdated)).then_some(Goal::Stripe(encoding.scheme))
        }
    }
}

fn has_garbage(cx: &Context, record: &StripeRecord) -> bool {
    garbage_blocks(cx, record) > record.built.content_blocks / GARBAGE_DIVISOR
}

/// Returns the blocks of a stripe that may belong only to deleted snapshots.
pub(super) fn garbage_blocks(cx: &Context, record: &StripeRecord) -> u32 {
    let deleted =
        record.built.old_blocks.iter().filter(|(snapshot, _)| !cx.state.is_snapshot_readable(record.ino, *snapshot));
    deleted.map(|(_, blocks)| blocks).sum()
}

/// Appends the candidates of a file from the index `first` on. Returns the index at which to continue.
fn examine(
    cx: &Context,
    ino: InodeId,
    first: u32,
    quiet_max: Option<u32>,
    budget: &mut Budget,
    found: &mut Vec<Candidate>,
) -> Option<u32> {
    budget.charge(1);
    let file = cx.state.inode(ino)?;
    // The size of a file that is being written may be out of date, which only delays it.
    let may_gain =
        file.layout.encoding().is_some() && (file.attr.size >= cx.options.encoding_bytes_min || quiet_max.is_none());
    (may_gain || cx.state.stripes().has_any_in(ino)).then_some(())?;
    let quiet = quiet_max.map(|most| file.layout.encoding().map_or(DECODE_AFTER, |encoding| encoding.after).min(most));
    let mut next = first;
    loop {
        let place = cx.state.next_place(ino, next)?;
        let candidate = |goal| Candidate { place, goal, quiet, source: None, inspection: Inspection::default() };
        found.extend(goal(cx, &file, place).map(candidate));
        next = place.index.checked_add(1)?;
        budget.charge(1);
        if budget.is_spent() {
            return Some(next);
        }
    }
}

impl EncodingHandler<'_> {
    pub(super) fn scan(&mut self, fx: &mut Effects) {
        let cx = self.cx;
        let mut found = Vec::new();
        let overdue =
            self.encoding.scan.inspections.extract_if(.., |_, (since, _)| cx.now.since(*since) >= INSPECTION_TIMEOUT);
        for candidate in Vec::from_iter(overdue.flat_map(|(_, (_, candidates))| candidates)) {
            self.skip(&candidate, "a chunk server did not answer");
        }
        let super::Encoding { scan, requests, jobs, .. } = &mut *self.encoding;
        if !requests.is_empty() {
            let busy = BTreeSet::from_iter(
                scan.pending().map(|candidate| candidate.place.ino).chain(jobs.conversions().map(|job| job.ino)),
            );
            requests.tick(cx.now, |ino| busy.contains(&ino));
            let mut budget = Budget::new(BATCH);
            let is_full = scan.pending().filter(|candidate| candidate.is_requested()).count() >= REQUEST_BATCH;
            for (ino, request) in requests.scanning(cx.now).take_while(|_| !is_full) {
                let share = budget.left().min(REQUEST_BATCH);
                let mut own = Budget::new(share);
                request.next = examine(cx, ino, request.next.unwrap_or(0), None, &mut own, &mut found);
                let spent = share - own.left();
                budget.charge(spent);
                request.examined += spent.saturating_sub(1) as u32;
                if budget.left() < 2 || found.len() >= REQUEST_BATCH {
                    break;
                }
            }
        }
        if !scan.cursor.is_resting(cx.now) && scan.pending().next().is_none() && cx.setting(&ENCODING_PAUSED) == 0 {
            self.continue_pass(&mut found);
        }
        self.inspect(found, fx);
    }

    fn continue_pass(&mut self, found: &mut Vec<Candidate>) {
        let cx = self.cx;
        let (total, free) = self.servers.default_space(cx);
        let (quiet_max, pause) = match free {
            _ if free >= total / LOW_SPACE_DIVISOR => (u32::MAX, PAUSE_MAX),
            0 => (FULL_AFTER, LOW_SPACE_PAUSE),
            _ => (LOW_SPACE_AFTER, LOW_SPACE_PAUSE),
        };
        let super::Encoding { scan, problems, jobs, census, .. } = &mut *self.encoding;
        if !scan.cursor.is_running() {
            scan.started_at = cx.now;
            scan.next_due = cx.now + pause;
            scan.cursor.advance_or_finish(cx.state.next_stored_file(InodeId::NONE).map(|ino| (ino, 0)));
        }
        let mut budget = Budget::new(BATCH);
        while let Some((ino, first)) = scan.cursor.position().filter(|_| !budget.is_spent()) {
            let next = match first == 0 && problems.is_resting(cx.now, ino) {
                true => None,
                false => examine(cx, ino, first, Some(quiet_max), &mut budget, found),
            };
            let next = next.map(|index| (ino, index)).or_else(|| Some((cx.state.next_stored_file(ino)?, 0)));
            scan.cursor.advance_or_finish(next);
            // A chunk that is written now becomes quiet after this long.
            let after = cx.state.inode(ino).and_then(|file| file.layout.encoding()).map(|encoding| encoding.after);
            scan.next_due =
                after.into_iter().fold(scan.next_due, |due, after| due.min(cx.now + Nanos::from_secs(after.into())));
        }
        found.iter().for_each(|candidate| problems.confirm(candidate.place.ino));
        if !scan.cursor.is_running() {
            let has_repairs = census.finished.counts.degraded + census.finished.counts.urgent > 0;
            if problems.end_pass(scan.started_at, |ino| has_repairs || jobs.iter().any(|job| job.ino == ino)) {
                scan.next_due = scan.next_due.min(cx.now + super::report::REST_TIME);
            }
            // The replies about the last batch may still bring the next pass forward.
            let rest = cx.now.since(scan.started_at).clamp(PAUSE_MIN, PAUSE_MAX);
            scan.cursor.schedule(scan.next_due.max(cx.now + rest));
        }
    }

    /// Has the next pass start after this long at the latest.
    pub(super) fn rescan_within(&mut self, delay: Nanos) {
        let scan = &mut self.encoding.scan;
        let due = self.cx.now + delay.max(PAUSE_MIN);
        scan.cursor.schedule_no_later_than(due);
        scan.next_due = scan.next_due.min(due);
    }

    pub(super) fn inspect(&mut self, found: Vec<Candidate>, fx: &mut Effects) {
        let (cx, mut by_server) = (self.cx, BTreeMap::<CsId, Vec<Candidate>>::new());
        for mut candidate in found {
            let Some((chunk, _)) = candidate.place.chunk else {
                self.enqueue(candidate);
                continue;
            };
            let members = taking_part(cx, self.servers, chunk, candidate.goal == Goal::Salvage);
            let member = members.get(self.log.seed(chunk) as usize % members.len().max(1));
            let running = member
                .and_then(|member| Some((*member, self.servers.get(member.cs).filter(|s| s.is_running(cx.now))?)));
            candidate.source = running.map(|(member, server)| (member, server.incarnation));
            match running {
                Some((member, _)) => by_server.entry(member.cs).or_default().push(candidate),
                None => self.skip(&candidate, "a server with one of its replicas is down"),
            }
        }
        let scan = &mut self.encoding.scan;
        for (cs, candidates) in by_server {
            scan.last_id += 1;
            // The id tells terms apart, because a reply may reach the same server as a later leader.
            let id = cx.term().0 << 40 | scan.last_id;
            let replicas = candidates
                .iter()
                .filter_map(|candidate| Some((candidate.place.chunk?.0, candidate.source?.0.replica())));
            fx.send.push((NodeId::Cs(cs), StripeMsg::Inspect { id, replicas: replicas.collect() }.into()));
            scan.inspections.insert(id, (cx.now, candidates));
        }
    }

    pub(super) fn on_inspected(&mut self, cs: CsId, id: u64, replicas: Vec<Option<Inspection>>) {
        let Some((_, candidates)) = self.encoding.scan.inspections.remove(&id) else { return };
        for (candidate, inspection) in candidates.into_iter().zip(replicas) {
            let Some(inspection) = inspection else {
                self.skip(&candidate, &format!("its replica on chunk server {cs} is being repaired"));
                continue;
            };
            // A time in the future was set by an application.
            let age = Nanos(self.cx.wall_time().abs_diff(inspection.write.mtime));
            let candidate = Candidate { inspection, ..candidate };
            let quiet_max = if candidate.has_only_discards(self.cx) { DISCARD_AFTER } else { u32::MAX };
            let quiet = Nanos::from_secs(candidate.quiet.unwrap_or(0).min(quiet_max).into());
            match candidate.place.stripe.is_some() || inspection.bytes >= self.cx.options.encoding_bytes_min {
                true if inspection.has_ops && age < RETRY_TIME => {
                    self.skip(&candidate, "several hosts have written it during the last minute")
                }
                true if age >= quiet => self.enqueue(candidate),
                true => self.rescan_within(quiet.since(age)),
                false => {}
            }
        }
    }

    fn enqueue(&mut self, candidate: Candidate) {
        let (is_awaited, candidates) = (self.encoding.is_awaited(&candidate), &mut self.encoding.scan.candidates);
        let at = match candidate.is_requested() {
            true if is_awaited => 0,
            true => candidates.partition_point(Candidate::is_requested),
            false => candidates.len(),
        };
        candidates.insert(at, candidate);
    }

    /// Leaves a chunk for a later pass, for a reason that should soon go away.
    pub(super) fn skip(&mut self, candidate: &Candidate, reason: &str) {
        if candidate.goal == Goal::Salvage {
            return self.encoding.salvages.on_problem(self.cx.now, candidate.place.ino, Problem::Other(reason.into()));
        }
        self.encoding.requests.on_problem(candidate.place.ino, reason);
        self.rescan_within(Nanos::from_secs(5));
    }
}
