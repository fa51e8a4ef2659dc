//! The phases in which the leader reconciles restored metadata with the chunk servers.

use super::history::History;
use super::marking::Marking;
use super::survey::Survey;
use super::volumes::{self, Comparison};
use super::{SalvageHandler, awaited, corrections, plan, stripes};
use crate::context::Context;
use crate::log::OnApply;
use host::node::Effects;
use meta_state::{Command, Restore, SalvageStep};
use std::collections::BTreeSet;
use types::{ChunkId, CsId, Incarnation, InodeId, Nanos, NodeId, SessionId};
use wire::admin::ledger::LEDGER;

/// How long a restore waits for further chunk servers that neither the metadata nor a ledger knows.
const UNKNOWN_SERVERS_WAIT: Nanos = Nanos::from_secs(5);
/// The number of chunks that one sweep reconciles, and of commands in one log entry.
const BATCH: usize = 2048;

/// Each phase plans from the state that the earlier ones have left. A new leader repeats them all.
#[derive(Debug)]
enum Phase {
    Survey,
    Conversions,
    Quarantine,
    /// It needs the views of the backup, so it comes before the chunks.
    Marks(Option<Marking>),
    /// With the last chunk that was reconciled.
    Chunks(ChunkId),
    Finished,
}

/// The progress of a restore in this term.
#[derive(Debug)]
pub(super) struct Restoring {
    pub survey: Survey,
    pub history: History,
    phase: Phase,
    /// Commands have been proposed on which the next step depends.
    pub is_waiting: bool,
    /// The urgent commands that were proposed last. Those that the state has refused are not repeated.
    proposed: Vec<Command>,
    /// The servers that were given up, and may have had writes from after the backup.
    absent: BTreeSet<CsId>,
    /// The files that may lack chunks, and that no mark of a volume covers.
    suspects: Vec<InodeId>,
}

impl Restoring {
    /// `id` must differ from that of earlier surveys.
    pub fn new(cx: &Context, id: u64) -> Restoring {
        Restoring {
            survey: Survey::new(id, None, cx.now),
            history: History::new(id, cx.state.backup_stamp()),
            phase: Phase::Survey,
            is_waiting: false,
            proposed: Vec::new(),
            absent: BTreeSet::new(),
            suspects: Vec::new(),
        }
    }

    pub fn own_session(&self, cx: &Context) -> Option<SessionId> {
        if let Phase::Marks(Some(marking)) = &self.phase { marking.session(cx) } else { None }
    }
}

impl SalvageHandler<'_> {
    pub(super) fn step_restore(&mut self, restore: &Restore, restoring: &mut Restoring, fx: &mut Effects) {
        if restoring.is_waiting || matches!(restoring.phase, Phase::Survey) && !self.step_survey(restoring, fx) {
            return;
        }
        let (cx, time) = (self.cx, self.cx.wall_time());
        let Restoring { survey, history, phase, is_waiting, absent, suspects, .. } = restoring;
        let compare = || Comparison::new(&cx.state, restore, survey, absent);
        match phase {
            Phase::Survey => {
                *absent = history.absent_servers(&cx.state, |cs| survey.has_listed(cs));
                *is_waiting = self.propose_all(&corrections::replace_lost_chunks(&cx.state, history, survey, time));
                *phase = Phase::Conversions;
            }
            Phase::Conversions => {
                *is_waiting = self.propose_all(&stripes::reconcile(&cx.state, restore, survey, history, time));
                *phase = Phase::Quarantine;
            }
            Phase::Quarantine => {
                *is_waiting = self.propose_all(&corrections::of_history(&compare(), history, time));
                *phase = Phase::Marks(None);
            }
            Phase::Marks(marking @ None) => {
                let comparison = compare();
                *marking = Some(Marking::new(Incarnation(self.leases.mint().0), volumes::mark(&comparison)));
                *suspects = comparison.suspect_files();
            }
            Phase::Marks(Some(marking)) => {
                if marking.advance(cx, self.log) {
                    *phase = Phase::Chunks(ChunkId::NONE);
                }
            }
            Phase::Chunks(_) if !suspects.is_empty() => {
                let batch = suspects.split_off(suspects.len().saturating_sub(BATCH));
                let sparse = batch.into_iter().filter(|ino| volumes::has_holes(&cx.state, *ino));
                let commands = sparse.flat_map(|ino| corrections::of_file_with_gaps(&cx.state, ino, time));
                *is_waiting = self.propose_all(&Vec::from_iter(commands));
            }
            &mut Phase::Chunks(after) => *phase = self.reconcile_chunks(restore, survey, absent, after),
            Phase::Finished => {}
        }
    }

    /// Reads each running server's ledger, and then its replicas. Returns true once no server is awaited.
    fn step_survey(&mut self, restoring: &mut Restoring, fx: &mut Effects) -> bool {
        let (cx, Restoring { survey, history, is_waiting, proposed, .. }) = (self.cx, restoring);
        for cs in self.servers.ids().filter(|cs| self.servers.is_running(cx, *cs)) {
            let has_ledger = cx.features_of(NodeId::Cs(cs)).is_some_and(|features| features.contains(LEDGER));
            let request = match has_ledger && !history.has_read(cs) {
                true => history.request(cs, cx.now).map(Into::into),
                false => survey.request(cs, cx.now).map(Into::into),
            };
            fx.send.extend(request.map(|request| (NodeId::Cs(cs), request)));
        }
        // An operator can give up only a server that the state has.
        let can_be_given_up = |cs: &CsId| cx.state.may_adopt(*cs) || cx.state.server(*cs).is_some();
        self.hold.expect_servers(history.servers_in_service().filter(can_be_given_up));
        let untimed = history.urgent_commands(&cx.state, 0);
        if untimed != std::mem::replace(proposed, untimed.clone()) {
            *is_waiting = self.propose_all(&history.urgent_commands(&cx.state, cx.wall_time()));
        }
        !*is_waiting
            && awaited(cx, self.hold, self.servers, Some(survey)).is_empty()
            && cx.now.since(survey.grown_at) >= UNKNOWN_SERVERS_WAIT
    }

    /// Returns true if there are commands to wait for.
    fn propose_all(&mut self, commands: &[Command]) -> bool {
        let mut batches = commands.chunks(BATCH).peekable();
        while let Some(batch) = batches.next() {
            let then = if batches.peek().is_none() { OnApply::StripesRestored } else { OnApply::Nothing };
            self.log.propose(self.cx, &Command::Batch(batch.to_vec()), then);
        }
        !commands.is_empty()
    }

    /// Reconciles the next chunks, and finishes the restore after the last. Returns the next phase.
    fn reconcile_chunks(
        &mut self,
        restore: &Restore,
        survey: &Survey,
        absent: &BTreeSet<CsId>,
        after: ChunkId,
    ) -> Phase {
        let (state, time) = (&self.cx.state, self.cx.wall_time());
        let next =
            BTreeSet::from_iter(state.chunks_after(after).take(BATCH).chain(survey.chunks_after(after).take(BATCH)));
        let batch = Vec::from_iter(next.into_iter().take(BATCH));
        let (last, is_last) = (batch.last().copied().unwrap_or(after), batch.len() < BATCH);
        let absent = plan::Absent::new(state, absent);
        let reconcile = |chunk: &ChunkId| plan::reconcile(state, restore, *chunk, (survey, &absent), time);
        let mut commands = Vec::from_iter(batch.iter().flat_map(reconcile));
        if is_last {
            let last_chunk = self.hold.last_announced_chunk().max(last);
            let step = SalvageStep::FinishRestore { last_chunk, last_inode: survey.last_inode };
            commands.push(Command::Salvage { step, time });
        }
        match commands.is_empty() || self.log.propose(self.cx, &Command::Batch(commands), OnApply::Nothing) {
            true if is_last => Phase::Finished,
            true => Phase::Chunks(last),
            false => Phase::Chunks(after),
        }
    }
}
