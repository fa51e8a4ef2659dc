//! Turns the facts of the lost history into commands, and decides what has to be quarantined. Performs no I/O.

use super::history::History;
use super::plan::usable_view;
use super::stripes::is_found;
use super::survey::{Survey, choose_view, newest};
use super::volumes::Comparison;
use crate::snapshots::label;
use meta_state::{Command, SalvageStep, State, messages, overlay_index};
use types::{ChunkId, InodeId, View};
use wire::admin::FileProblem;
use wire::admin::corrections::{Correction, Quarantine};
use wire::admin::ledger::{Fact, LEDGER_LEVEL, Subject};
use wire::file_snapshots::Change;

/// The most files of which an event names the cause of the quarantine. More would push other events out of the log.
const EVENTS_MAX: usize = 50;

/// Returns the commands that give files the chunks which have replaced lost ones since the backup.
pub(super) fn replace_lost_chunks(state: &State, history: &History, survey: &Survey, time: i64) -> Vec<Command> {
    let steps = history.file_facts().filter_map(|fact| match *fact {
        Fact::Chunk { ino, index, chunk } if history.has_fact(&Subject::Loss(ino)) => {
            replace(state, survey, (ino, index), chunk)
        }
        _ => None,
    });
    steps.flatten().map(|step| Command::Salvage { step, time }).collect()
}

fn replace(state: &State, survey: &Survey, (ino, index): (InodeId, u32), chunk: ChunkId) -> Option<Vec<SalvageStep>> {
    let (place, found) = (state.place(ino, index), survey.replicas_of(chunk));
    let (rebuilt, old) = (choose_view(found)?, place.chunk.map(|(old, _)| old));
    let is_usable =
        |old| state.chunk(old).is_some_and(|record| usable_view(&record, survey.replicas_of(old)).is_some());
    if state.inode(ino).is_none() || old.is_some_and(is_usable) {
        return None;
    }
    let has_stripe = place.stripe.is_some_and(|stripe| is_found(state, survey, stripe));
    let unmap = |chunk| SalvageStep::Unmap { chunk };
    if overlay_index(chunk, newest(found)?.ver).is_some() {
        // The conversions are reconciled next, which lays the chunk over its stripe.
        return has_stripe.then(|| old.into_iter().map(unmap).collect());
    }
    let view = View { ver: rebuilt.highest_ver.next(), members: rebuilt.members, joiner: None };
    let adopt = SalvageStep::Correct(Correction::AdoptChunk { ino, index, chunk, view });
    (!has_stripe).then(|| old.into_iter().chain(place.stripe).map(unmap).chain([adopt]).collect())
}

/// Returns the commands that quarantine what the lost history has changed. The result is the same if some have been applied.
pub(super) fn of_history(comparison: &Comparison<'_>, history: &History, time: i64) -> Vec<Command> {
    let (state, mut commands, mut events) = (comparison.state, Vec::new(), 0..EVENTS_MAX);
    let current = Quarantine { has_current: true, ..Quarantine::default() };
    let mut add = |commands: &mut Vec<Command>, ino, more, cause: &str| {
        let added = quarantine(state, ino, more, time);
        let has_event = !added.is_empty() && events.next().is_some();
        commands.extend(added);
        commands.extend(
            has_event.then(|| Command::RecordEvent { time, record: messages::quarantined(label(state, ino), cause) }),
        );
    };
    // Writes under an older backup have kept no content for the snapshots that it lacks.
    for fork in comparison.older_restores(history) {
        for ino in comparison.files_changed_after(fork) {
            let damaged = state.snapshots_after_chunk(ino, fork.newest_old_chunk).collect();
            add(
                &mut commands,
                ino,
                Quarantine { damaged, ..Quarantine::default() },
                "an older backup was restored and the file was written",
            );
        }
    }
    for fact in history.file_facts() {
        let Some(ino) = fact.file().filter(|ino| state.inode(*ino).is_some()) else { continue };
        let (more, cause) = match fact {
            Fact::Snapshots { highest, live, .. } => {
                let ids = state.snapshots_of(ino).map(|snapshot| snapshot.id);
                let deleted = ids.filter(|id| id <= highest && live.binary_search(id).is_err()).collect();
                (Quarantine { deleted, ..Quarantine::default() }, "some of its snapshots were deleted")
            }
            Fact::Deleted { .. } => (Quarantine { is_deleted: true, ..Quarantine::default() }, "it was deleted"),
            Fact::LossAccepted { damaged, .. } => {
                let damaged = damaged.iter().copied().filter(|id| state.has_snapshot(ino, *id)).collect();
                (Quarantine { damaged, ..current.clone() }, "it lost data")
            }
            Fact::Flattened { .. } if state.file_snapshots().terms(ino).base.is_none() => continue,
            Fact::Flattened { .. } if comparison.has_all_writes(ino) => {
                commands.push(Command::ChangeSnapshots { change: Change::RemoveBase { ino }, time });
                continue;
            }
            // It needs its base where chunks are missing, but its later stripes do not say which blocks are its own.
            Fact::Flattened { .. } if state.stripes().has_any_in(ino) => (current.clone(), "it was flattened"),
            _ => continue,
        };
        add(&mut commands, ino, more, cause);
    }
    commands
}

/// Returns the commands for an ordinary file whose holes may have been filled since the backup.
pub(super) fn of_file_with_gaps(state: &State, ino: InodeId, time: i64) -> Vec<Command> {
    let more = Quarantine { has_current: state.feature_level() >= LEDGER_LEVEL, ..Quarantine::default() };
    quarantine(state, ino, more, time)
}

fn quarantine(state: &State, ino: InodeId, mut more: Quarantine, time: i64) -> Vec<Command> {
    if state.file_snapshots().get(ino).is_some_and(|file| file.is_removed) {
        (more.has_current, more.is_deleted) = (false, false);
    }
    let (old, is_lost) = (state.quarantine(ino), more.is_lost());
    if old.clone().with(&more) == old {
        return Vec::new();
    }
    let report = is_lost.then_some(SalvageStep::Report { ino, problem: FileProblem::Lost });
    let steps = [SalvageStep::Correct(Correction::Quarantine { ino, quarantine: more })].into_iter().chain(report);
    steps.map(|step| Command::Salvage { step, time }).collect()
}
