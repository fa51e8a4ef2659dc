//! Turns the result of a survey into the commands for one chunk. Performs no I/O.

use super::survey::{Found, Survey, choose_view, newest};
use meta_state::{ChunkRecord, Command, EndSource, InodeView, RebuiltView, Restore, SalvageStep, State};
use std::collections::BTreeSet;
use types::{ChunkId, CsId, SessionId};
use wire::admin::{FileProblem, ReplicaSummary};
use wire::meta::FileEnd;
use wire::names::Attr;

/// The servers that were given up, and may have had writes from after the backup.
pub(super) struct Absent<'a> {
    all: &'a BTreeSet<CsId>,
    /// The number of those that were added after the backup.
    later: usize,
}

impl<'a> Absent<'a> {
    pub fn new(state: &State, all: &'a BTreeSet<CsId>) -> Absent<'a> {
        let is_later = |cs: &&CsId| state.server(**cs).is_none_or(|server| !server.incarnation.is_some());
        Absent { all, later: all.iter().filter(is_later).count() }
    }

    pub fn count(&self) -> usize {
        self.all.len()
    }

    /// Whether they suffice to have written a chunk without its other members. The only replica of a chunk cannot be
    /// replaced while its server is down.
    pub fn may_have_written(&self, record: &ChunkRecord) -> bool {
        let members = record.view.members.iter().filter(|member| self.all.contains(&member.cs)).count();
        members + if record.norm > 1 { self.later } else { 0 } >= record.min.into()
    }
}

/// Returns the commands that make a restored chunk record match the replicas that were found.
pub(super) fn reconcile(
    state: &State,
    restore: &Restore,
    chunk: ChunkId,
    (survey, absent): (&Survey, &Absent<'_>),
    time: i64,
) -> Vec<Command> {
    let found = survey.replicas_of(chunk);
    let step = |step| Command::Salvage { step, time };
    let report = |ino, problem| step(SalvageStep::Report { ino, problem });
    let Some(record) = state.chunk(chunk) else {
        // The chunk was added to its file later, unless it is left over from a deletion or from an earlier restore.
        let is_new = chunk.0 >= state.last_skipped_chunks().start;
        let is_later = |r: &&ReplicaSummary| {
            !state.may_have_allocated(chunk, r.replica)
                && !super::stripes::is_of_known_place(state, r)
                && state.inode(r.file).is_some_and(|i| is_new || is_modified(restore, &i.attr, r))
        };
        return newest(found).filter(is_later).map(|r| report(r.file, FileProblem::Modified)).into_iter().collect();
    };
    let Some(inode) = state.inode(record.ino) else { return vec![] };
    let start = u64::from(record.index) << inode.layout.chunk_log2;
    let Some((view, best)) = usable_view(&record, found).zip(newest(found)) else {
        if found.is_empty() && (start >= inode.attr.size || inode.inline) {
            return vec![step(SalvageStep::Unmap { chunk })]; // It was allocated but never written.
        }
        return vec![step(SalvageStep::SetLost { chunk, is_lost: true }), report(record.ino, FileProblem::Lost)];
    };
    let mut commands = Vec::new();
    let ids = |members: &[types::Member]| members.iter().copied().collect::<BTreeSet<_>>();
    let is_same = ids(&view.members) == ids(&record.view.members) && view.highest_ver < record.view.ver;
    if absent.may_have_written(&record) && view.members.iter().all(|m| record.view.has(*m)) {
        commands.push(report(record.ino, FileProblem::Unconfirmed));
    }
    if !is_same || !view.obsolete.is_empty() || state.lost_chunks().contains(&chunk) {
        commands.push(step(SalvageStep::RebuildView { chunk, view }));
    }
    commands.extend(adopt_writes(restore, &inode, record.index, best, time));
    commands
}

/// Returns the commands for a file whose chunk at `index` has the content of `best`, if that is newer than the backup.
pub(super) fn adopt_writes(
    restore: &Restore,
    inode: &InodeView,
    index: u32,
    best: &ReplicaSummary,
    time: i64,
) -> Vec<Command> {
    if !is_modified(restore, &inode.attr, best) {
        return Vec::new();
    }
    let (ino, step) = (inode.attr.ino, |step| Command::Salvage { step, time });
    // Anything beyond this chunk may be in chunks that the metadata does not know.
    let size = best.file_end.min((u64::from(index) + 1) << inode.layout.chunk_log2);
    let (epoch, mtime, truncate_gen) = (best.written, best.mtime, best.truncate_gen);
    let end = FileEnd { ino, epoch, size, mtime, truncate_gen, zeroed: false };
    let mut commands = vec![step(SalvageStep::Report { ino, problem: FileProblem::Modified })];
    let is_truncated = truncate_gen > inode.attr.truncate_gen;
    commands.extend(is_truncated.then(|| step(SalvageStep::RaiseTruncateGen { ino, truncate_gen })));
    commands.push(Command::SetEnds { ends: vec![end], source: EndSource::Fence, time });
    commands
}

/// Returns the view of a known chunk, or `None` if it is lost.
pub(super) fn usable_view(record: &ChunkRecord, found: &[Found]) -> Option<RebuiltView> {
    choose_view(found).filter(|view| !view.is_outdated(record))
}

/// Returns true if the replica's newest record was written after the restored metadata was saved.
pub(super) fn is_modified(restore: &Restore, attr: &Attr, r: &ReplicaSummary) -> bool {
    (r.session >= restore.first_lost_session && r.session != SessionId::GROUP)
        || r.mtime > attr.mtime.max(attr.ctime)
        || (r.truncate_gen, r.file_end) > (attr.truncate_gen, attr.size)
}

/// Returns the step that accepts the loss of a chunk, if there is one.
pub(super) fn accept(chunk: ChunkId, found: &[Found], allow_zeros: bool) -> Option<SalvageStep> {
    match choose_view(found) {
        Some(view) => Some(SalvageStep::RebuildView { chunk, view }),
        None => allow_zeros.then_some(SalvageStep::Unmap { chunk }),
    }
}
