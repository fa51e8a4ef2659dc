//! Finds the content of the chunks that were encoded, encoded again or decoded after the backup, and the shards that have moved.
//! Such a conversion deletes what the backup knows, even if the file was never written. Also finds the chunks that have been
//! laid over stripes since. Performs no I/O.

use super::history::History;
use super::plan::{adopt_writes, usable_view};
use super::survey::{Found, Survey, choose_view, newest};
use meta_state::{Command, EncodingChange, NewStripe, Place, Restore, SalvageStep, State, overlay_index};
use std::collections::BTreeMap;
use types::{ChunkId, CsId, InodeId, LeaseEpoch, Member, Scheme, Seq, View};
use wire::admin::{FileProblem, ReplicaSummary};
use wire::stripes::{Built, LastWrite, ShardLabel, shard_id, shard_number};

/// Orders the contents that a chunk has had.
type Age = (LeaseEpoch, i64);

fn age(replica: &ReplicaSummary) -> Age {
    (replica.written, replica.mtime)
}

fn label(replica: &ReplicaSummary) -> Option<ShardLabel> {
    ShardLabel::decode(replica.last, replica.ver)
}

/// Whether this is a shard for an index at which its file has a chunk or a stripe.
pub(super) fn is_of_known_place(state: &State, replica: &ReplicaSummary) -> bool {
    let place = label(replica).map(|label| state.place(replica.file, label.index));
    place.is_some_and(|place| place.chunk.is_some() || place.stripe.is_some())
}

/// Returns the newest copy of each shard that was found.
fn shards_of(found: &[Found]) -> BTreeMap<usize, Member> {
    let mut all = Vec::from_iter(found.iter().map(|(cs, shard)| Member::new(*cs, shard.replica)));
    all.sort_by_key(|shard| shard.replica());
    all.into_iter().map(|shard| (shard_number(shard.replica()), shard)).collect()
}

fn is_readable(scheme: Scheme, found: &[Found]) -> bool {
    shards_of(found).len() >= scheme.data.into()
}

/// Whether enough shards of a known stripe were listed to read it.
pub(super) fn is_found(state: &State, survey: &Survey, stripe: ChunkId) -> bool {
    state.stripe(stripe).is_some_and(|record| is_readable(record.scheme(), survey.replicas_of(stripe)))
}

pub(super) fn reconcile(
    state: &State,
    restore: &Restore,
    survey: &Survey,
    history: &History,
    time: i64,
) -> Vec<Command> {
    // Each place of a known stripe, and the newest unknown stripe that can be read for each place.
    let mut places = BTreeMap::from_iter(state.stripes().from((InodeId::NONE, 0)).map(|(place, _)| (place, None)));
    for stripe in survey.chunks_after(ChunkId::NONE).filter(|chunk| state.stripe(*chunk).is_none()) {
        let found = survey.replicas_of(stripe);
        if let Some((shard, label)) = found.first().and_then(|(_, shard)| Some((shard, label(shard)?)))
            && is_readable(label.geometry.scheme, found)
            && is_of_known_place(state, shard)
        {
            let best = places.entry((shard.file, label.index)).or_default();
            *best = Some((age(shard), stripe)).max(*best);
        }
    }
    let plan =
        Plan { state, restore, survey, overlays: later_overlays(state, survey), has_ledger: history.is_known(), time };
    let mut commands =
        Vec::from_iter(places.into_iter().flat_map(|((ino, index), later)| plan.of(state.place(ino, index), later)));
    // The report of a salvage replaces any other, and a file may have lost stripes too.
    commands.sort_by_key(|command| {
        matches!(command, Command::Salvage { step: SalvageStep::Report { problem: FileProblem::Lost, .. }, .. })
    });
    commands
}

/// Returns the newest chunk that was laid over each place after the backup.
fn later_overlays(state: &State, survey: &Survey) -> BTreeMap<(InodeId, u32), (Age, ChunkId)> {
    let later = survey.chunks_after(ChunkId(state.last_skipped_chunks().start.saturating_sub(1)));
    let overlay = |chunk| {
        let replica = newest(survey.replicas_of(chunk)).filter(|replica| label(replica).is_none())?;
        Some(((replica.file, overlay_index(chunk, replica.ver)?), (age(replica), chunk)))
    };
    let mut all = Vec::from_iter(later.filter(|chunk| state.chunk(*chunk).is_none()).filter_map(overlay));
    all.sort();
    all.into_iter().collect()
}

struct Plan<'a> {
    state: &'a State,
    restore: &'a Restore,
    survey: &'a Survey,
    overlays: BTreeMap<(InodeId, u32), (Age, ChunkId)>,
    /// A ledger has recorded the accepted losses.
    has_ledger: bool,
    time: i64,
}

impl Plan<'_> {
    fn of(&self, place: Place, later: Option<(Age, ChunkId)>) -> Vec<Command> {
        let (known, record) = (self.known_age(place), place.stripe.and_then(|stripe| self.state.stripe(stripe)));
        let oldest = record.map(|record| (record.write.epoch, record.write.mtime));
        let later = later.filter(|(age, _)| Some(*age) > known && Some(*age) >= oldest);
        // The stripe that remains without a chunk over it, unless the place was decoded.
        let bare = later.map(|(age, _)| age).or(known.filter(|_| place.chunk.is_none()));
        let overlay =
            self.overlays.get(&(place.ino, place.index)).filter(|(age, _)| bare.is_some_and(|bare| *age > bare));
        let newest_age = known.max(bare).max(overlay.map(|(age, _)| *age));
        if let Some(change) = self.decoded(place, newest_age) {
            return [self.report_salvage(place), vec![Command::Encoding(change)]].concat();
        }
        // A chunk keeps its writes even if the stripe below it is lost.
        let is_over_lost = later.is_none() && known.is_none() && place.chunk.is_none();
        let over_lost =
            self.overlays.get(&(place.ino, place.index)).filter(|(age, _)| is_over_lost && Some(*age) > oldest);
        let overlay = overlay.or(over_lost);
        let stripe = match later {
            Some((_, stripe)) => {
                self.adopt(place, stripe).map(|commands| [self.report_salvage(place), commands].concat())
            }
            None => place.stripe.and_then(|stripe| self.relocate(stripe)),
        };
        stripe.into_iter().flatten().chain(overlay.and_then(|(_, chunk)| self.adopt_overlay(place, *chunk))).collect()
    }

    /// Without a ledger, reports the file if the successor of its stripe may have been made from too few shards, which replicas
    /// do not tell. It has to precede the conversion, after which the next leader would not know the stripe.
    fn report_salvage(&self, place: Place) -> Vec<Command> {
        let record = place.stripe.filter(|_| !self.has_ledger).and_then(|stripe| self.state.stripe(stripe));
        let Some(record) = record else { return Vec::new() };
        let remaining = record.servers().filter(|cs| self.survey.has_listed(*cs)).count();
        let step = SalvageStep::Report { ino: place.ino, problem: FileProblem::Salvaged };
        let is_possible = remaining < record.scheme().data.into()
            || place.stripe.is_some_and(|stripe| self.state.lost_chunks().contains(&stripe));
        Vec::from_iter(is_possible.then_some(Command::Salvage { step, time: self.time }))
    }

    /// The chunks are reconciled afterwards.
    fn adopt_overlay(&self, Place { ino, index, .. }: Place, chunk: ChunkId) -> Option<Command> {
        let found = choose_view(self.survey.replicas_of(chunk))?;
        let view = View { ver: found.highest_ver.next(), members: found.members, joiner: None };
        Some(Command::Encoding(EncodingChange::AdoptOverlay { ino, index, chunk, view }))
    }

    /// Returns the age of what the backup knows, if all of that was found.
    fn known_age(&self, place: Place) -> Option<Age> {
        let mut newest_age = Age::default();
        if let Some(stripe) = place.stripe {
            let record = self
                .state
                .stripe(stripe)
                .filter(|record| is_readable(record.scheme(), self.survey.replicas_of(stripe)))?;
            newest_age = (record.write.epoch, record.write.mtime);
        }
        if let Some((chunk, _)) = place.chunk {
            let found = self.survey.replicas_of(chunk);
            usable_view(&self.state.chunk(chunk)?, found)?;
            newest_age = newest_age.max(age(newest(found)?));
        }
        Some(newest_age)
    }

    /// Returns the change for a stripe whose origin has replicas again, if they are newer than the `other` content that was
    /// found. The chunks are reconciled afterwards.
    fn decoded(&self, place: Place, other: Option<Age>) -> Option<EncodingChange> {
        let record = self.state.stripe(place.stripe?)?;
        let found = Vec::from_iter(
            self.survey.replicas_of(record.origin.chunk).iter().copied().filter(|(_, r)| r.written > record.epoch),
        );
        let view = choose_view(&found)?;
        let ver = view.highest_ver.max(record.origin.ver).next();
        // Until it is written, a replica has the epoch of its build, which may have been overtaken and never committed.
        let best = newest(&found)?;
        let is_written = best.last > record.origin.last.max(Seq(1));
        let is_newer = other.is_none_or(|other| age(best) > other && (is_written || best.mtime > other.1));
        is_newer.then_some(EncodingChange::Decode { place, members: view.members, ver })
    }

    fn adopt(&self, place: Place, stripe: ChunkId) -> Option<Vec<Command>> {
        let found = self.survey.replicas_of(stripe);
        let (best, mut shards) = (&found.first()?.1, shards_of(found));
        let ShardLabel { geometry, content_blocks, .. } = label(best)?;
        let scheme = geometry.scheme;
        let shards = (0..scheme.shards())
            .map(|number| shards.remove(&number).unwrap_or(Member::new(CsId::NONE, shard_id(0, number))));
        let stored_blocks = content_blocks.div_ceil(scheme.data.into()) * scheme.shards() as u32;
        let built = Built { geometry, digest: 0, content_blocks, stored_blocks, old_blocks: Vec::new() };
        let ReplicaSummary { written: epoch, session, file_end, mtime, truncate_gen, .. } = *best;
        let write = LastWrite { epoch, session, file_end, mtime, truncate_gen };
        let new =
            NewStripe { place, stripe, shards: shards.collect(), built, write, epoch, last: Seq(1), has_ops: false };
        // The lost metadata may have given the shards further ids.
        let skip = Command::Encoding(EncodingChange::SkipReplicaIds { stripe });
        let mut commands = vec![Command::Encoding(EncodingChange::Encode(Box::new(new))), skip];
        commands.extend(adopt_writes(self.restore, &self.state.inode(place.ino)?, place.index, best, self.time));
        Some(commands)
    }

    /// Returns the commands that make a known stripe's record match the shards that were found.
    fn relocate(&self, stripe: ChunkId) -> Option<Vec<Command>> {
        let (record, found) = (self.state.stripe(stripe)?, self.survey.replicas_of(stripe));
        let mut shards = shards_of(found);
        let in_use = Vec::from_iter(shards.values().map(|shard| shard.cs));
        for (number, known) in record.shards.iter().enumerate() {
            // Its server may have got another shard since.
            let cs = if in_use.contains(&known.cs) { CsId::NONE } else { known.cs };
            shards.entry(number).or_insert(Member::new(cs, known.replica()));
        }
        let (shards, time) = (Vec::from_iter(shards.into_values()), self.time);
        let moved =
            (shards != record.shards).then_some(Command::Encoding(EncodingChange::MoveShards { stripe, shards }));
        let steps = [
            SalvageStep::SetLost { chunk: stripe, is_lost: true },
            SalvageStep::Report { ino: record.ino, problem: FileProblem::Lost },
        ];
        let lost = steps
            .into_iter()
            .filter(|_| !is_readable(record.scheme(), found))
            .map(|step| Command::Salvage { step, time });
        Some(moved.into_iter().chain(lost).collect())
    }
}
