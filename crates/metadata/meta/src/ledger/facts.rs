//! Derives the facts of the ledger from the state and from applied commands.

use meta_state::{AdminState, Command, EncodingChange, Outcome, SalvageStep, State};
use types::{CsId, InodeId};
use wire::admin::FileProblem;
use wire::admin::ledger::{Fact, ServerState};
use wire::file_snapshots::Change;
use wire::names::{MetaOp, MetaOutcome};

/// Returns the internal setting that tells a server that was given up from one that is merely being drained.
pub(crate) fn given_up_key(cs: CsId) -> String {
    format!("given-up.{}", cs.0)
}

pub(super) fn exists(state: &State, cs: CsId) -> bool {
    state.admin_state(cs) != AdminState::Dropped
}

pub(super) fn of_snapshots(state: &State, ino: InodeId, highest: u32) -> Fact {
    let deleted = state.quarantine(ino).deleted;
    let live = state.snapshots_of(ino).map(|snapshot| snapshot.id).filter(|id| deleted.binary_search(id).is_err());
    Fact::Snapshots { ino, highest, live: live.collect() }
}

fn of_loss(state: &State, ino: InodeId) -> Fact {
    let damaged = state.snapshots_of(ino).filter(|snapshot| snapshot.is_damaged);
    Fact::LossAccepted { ino, damaged: damaged.map(|snapshot| snapshot.id).collect() }
}

fn is_salvaged(state: &State, ino: InodeId) -> bool {
    state.reported_files(InodeId(ino.0.saturating_sub(1))).next() == Some((ino, FileProblem::Salvaged))
}

/// Appends the facts that a command has established. `state` includes its result.
pub(super) fn of_command(state: &State, command: &Command, outcome: &Outcome, found: &mut Vec<Fact>) {
    if let Outcome::Op { gone, .. } | Outcome::Ended { gone } | Outcome::Directories { gone, .. } = outcome {
        // A directory's snapshot can retain more files than the ledger holds. The marks of pruned replicas protect those.
        let is_base =
            |ino: &&InodeId| state.is_retained(**ino) && !state.file_snapshots().is_only_for_directories(**ino);
        found.extend(gone.iter().filter(is_base).map(|ino| Fact::Deleted { ino: *ino }));
        // The directory may be removed before the leader has collected the deletion of its last snapshot.
        let (highest, directories) = (state.last_tree_snapshot_id(), gone.iter().filter(|ino| state.is_marked(**ino)));
        found.extend(directories.map(|ino| Fact::Snapshots { ino: *ino, highest, live: Vec::new() }));
    }
    match (command, outcome) {
        (_, Outcome::Refused(_)) => {}
        (Command::Batch(commands), Outcome::Batch(outcomes)) => {
            commands.iter().zip(outcomes).for_each(|(command, outcome)| of_command(state, command, outcome, found));
        }
        (&Command::DropCs { cs, .. }, _) if !exists(state, cs) => {
            let is_abandoned = state.restore().is_some() && state.setting(&given_up_key(cs)).is_some();
            let state = if is_abandoned { ServerState::Abandoned } else { ServerState::Removed };
            found.push(Fact::Server { cs, state });
        }
        (
            Command::Salvage { step: SalvageStep::Report { ino, problem: FileProblem::Salvaged }, .. }
            | Command::Encoding(EncodingChange::Salvage { place: meta_state::Place { ino, .. }, .. }),
            _,
        ) => {
            // One command can report a file once for each of its chunks.
            let is_repeated = matches!(found.last(), Some(Fact::LossAccepted { ino: last, .. }) if last == ino);
            found.extend((!is_repeated).then(|| of_loss(state, *ino)));
        }
        (&Command::AllocChunks { ino, .. }, Outcome::Chunks(Ok(chunks))) if is_salvaged(state, ino) => {
            found.extend(chunks.iter().map(|&(index, chunk, _)| Fact::Chunk { ino, index, chunk }));
        }
        (
            Command::Op { op: MetaOp::ChangeSnapshots(change), .. },
            Outcome::Op { result: Ok(MetaOutcome::SnapshotsChanged(result)), .. },
        ) if result.is_ok() => found.extend(of_change(state, change)),
        _ => {}
    }
}

fn of_change(state: &State, change: &Change) -> Option<Fact> {
    match *change {
        Change::RemoveBase { ino } => Some(Fact::Flattened { ino }),
        // A stream has brought damaged content.
        Change::SetDamage { ino, ref damage } if damage.is_damaged => Some(of_loss(state, ino)),
        _ => None,
    }
}
