//! Proposes commands and applies committed entries.
//!
//! An entry is a 16-byte token (the proposer's nonce and a proposal number) followed by the encoded command. The
//! proposer uses the token to find the continuation for the outcome. All other servers only apply the command.

use super::RaftLog;
use crate::context::Context;
use crate::requests::{Attaching, BatchRequest, InFlightOp, MapRequest, OpRequest, ReturnedLease};
use consensus::Apply;
use host::node::Effects;
use marks::coverage_point;
use meta_state::{Command, CommandError, Outcome, SalvageStep, State};
use types::{ChunkId, CsId, Incarnation, InodeId, LeaseEpoch, SessionId};
use wire::hello::FEATURE_LEVEL;
use wire::names::MetaOp;

const TOKEN_LEN: usize = 16;

/// Returns the encoded command of an entry, for tools that print a log. Returns `None` if the entry is shorter than a
/// token, as the empty entry of a new leader is.
pub fn entry_payload(data: &[u8]) -> Option<&[u8]> {
    data.get(TOKEN_LEN..)
}

/// Returns the command of an entry. The empty entry of a new leader is an empty batch.
fn decode_entry(data: &[u8]) -> Result<Command, CommandError> {
    entry_payload(data).map_or(Ok(Command::Batch(vec![])), Command::decode)
}

/// Applies a log entry to a state, for tools that replay a log.
pub fn apply_entry(state: &mut State, index: u64, data: &[u8]) -> Result<(), CommandError> {
    state.apply(index, &decode_entry(data)?);
    state.take_granted();
    Ok(())
}

/// The continuation to run when a command proposed by this leader has been applied.
#[derive(Debug)]
pub(crate) enum OnApply {
    Nothing,
    Op(InFlightOp),
    Attach { client: Incarnation, who: Attaching },
    Register { cs: CsId, incarnation: Incarnation, lost_memory: bool, is_new: bool },
    Alloc(MapRequest),
    Return(ReturnedLease),
    View { chunk: ChunkId },
    Takeover { chunk: ChunkId, epoch: LeaseEpoch },
    Blocked { session: SessionId },
    Settled { session: SessionId },
    FencingEnded { ino: InodeId, session: SessionId },
    Snapshots(u64),
    Marked(u64),
    TreeSnapshots(u64),
    Preserved(InodeId),
    Encoding(LeaseEpoch),
    StripesRestored,
    JoinCancelled { chunk: ChunkId },
    Ends { ends: Vec<(InodeId, LeaseEpoch)>, notify: Option<SessionId> },
    Reaped,
    Scrub { client: Incarnation, id: u64 },
    ServerEvent { cs: CsId, incarnation: Incarnation, number: u64 },
    MinLeaseEpoch { ino: InodeId, session: SessionId, epoch: LeaseEpoch },
    ProxyEnd(Vec<OpRequest>),
    Initialized,
    Salvaged(Vec<ChunkId>),
    LossAccepted(Vec<ChunkId>),
    LockBatch,
    TimingBound,
    Batch(BatchRequest),
    DirectoriesRevoked { session: SessionId },
}

/// An entry that has been applied.
pub(crate) struct Applied {
    pub index: u64,
    pub command: Command,
    pub outcome: Outcome,
    /// The continuation, if this leader proposed the entry.
    pub then: Option<OnApply>,
}

impl RaftLog {
    /// Proposes a command. Returns false if this server is no longer the leader, or if the command needs a higher feature
    /// level.
    pub fn propose(&mut self, cx: &Context, cmd: &Command, then: OnApply) -> bool {
        let required = cmd.required_level();
        if required > 0 && required > cx.state.feature_level().max(self.proposed_level.into()) {
            return false;
        }
        let number = self.next_proposal;
        let mut data = Vec::with_capacity(TOKEN_LEN + 128);
        data.extend_from_slice(&self.nonce.to_le_bytes());
        data.extend_from_slice(&number.to_le_bytes());
        data.extend_from_slice(&cmd.encode());
        if self.consensus.propose(data).is_err() {
            return false;
        }
        self.next_proposal += 1;
        if !matches!(then, OnApply::Nothing) {
            self.pending.insert(number, then);
        }
        true
    }

    /// Proposes a namespace operation. See [`InFlightOp`] for `file` and `touches`.
    pub fn propose_op(
        &mut self,
        cx: &Context,
        request: OpRequest,
        place: Option<Vec<CsId>>,
        openers: Vec<(InodeId, SessionId)>,
        file: Option<InodeId>,
        touches: Vec<InodeId>,
    ) -> bool {
        let (id, OpRequest { client, op, want, remover, .. }) = (request.id(), request);
        let notify = openers.iter().map(|(_, session)| *session).collect();
        let cmd = Command::Op { id, time: cx.wall_time(), op: op.clone(), place, openers };
        self.propose(cx, &cmd, OnApply::Op(InFlightOp { client, id, op, want, remover, file, touches, notify }))
    }

    /// Proposes to mark a chunk as lost, or to remove the mark.
    pub fn propose_lost_mark(&mut self, cx: &Context, chunk: ChunkId, is_lost: bool) {
        if cx.state.lost_chunks().contains(&chunk) != is_lost {
            let command = Command::Salvage { step: SalvageStep::SetLost { chunk, is_lost }, time: cx.wall_time() };
            self.propose(cx, &command, OnApply::Salvaged(vec![chunk]));
        }
    }

    /// Returns true if a proposed command removes a link to the inode.
    pub fn has_pending_unlink(&self, ino: InodeId) -> bool {
        self.pending.values().any(|then| matches!(then, OnApply::Op(op) if op.unlinks(ino)))
    }

    /// Returns true if a proposed command changes the file's attachment.
    pub fn is_changing_attachment(&self, file: InodeId) -> bool {
        let changes = |op: &MetaOp| matches!(op, MetaOp::ChangeAttachment { ino, .. } if *ino == file);
        self.pending.values().any(|then| matches!(then, OnApply::Op(done) if changes(&done.op)))
    }

    /// Returns a placement seed that changes with every proposal. It also differs per chunk, so that chunks placed in
    /// the same sweep do not all pick the same server.
    pub fn seed(&self, chunk: ChunkId) -> u64 {
        chunk.0.rotate_left(32) ^ self.next_proposal
    }

    /// Carries out one of Raft's updates of the state. Returns the result if it was a command.
    pub fn apply(&mut self, cx: &mut Context, update: Apply, fx: &mut Effects) -> Option<Applied> {
        match update {
            Apply::Entry(entry) => return self.apply_data(cx, entry.index, &entry.data, fx),
            Apply::InstallSnapshot { index } => self.install_snapshot(cx, index, fx),
            Apply::BeginSnapshot => self.snapshots.begin_loading(),
            Apply::SnapshotPiece(piece) => self.snapshots.load_piece(&piece),
            Apply::AbandonSnapshot => self.snapshots.abandon_loading(),
        }
        None
    }

    fn apply_data(&mut self, cx: &mut Context, index: u64, data: &[u8], fx: &mut Effects) -> Option<Applied> {
        self.snapshots.count_entry(data.len());
        let Some(body) = entry_payload(data) else {
            cx.state.apply(index, &Command::Batch(vec![])); // The empty entry of a new leader.
            return None;
        };
        let nonce = u64::from_le_bytes(data[..8].try_into().expect("the slice has eight bytes"));
        let number = u64::from_le_bytes(data[8..TOKEN_LEN].try_into().expect("the slice has eight bytes"));
        let command = match Command::decode(body) {
            Ok(command) => command,
            Err(e) => {
                fx.fatal = Some(format!(
                    "metadata server {}: failed to read log entry {index}: {e}; start the pstorage version \
                     that wrote it",
                    cx.id
                ));
                return None;
            }
        };
        let outcome = cx.state.apply(index, &command);
        if matches!(command, Command::FeatureLevel { .. } | Command::Batch(_)) {
            check_feature_level(cx, fx);
        }
        let then = if nonce == self.nonce { self.pending.remove(&number) } else { None };
        Some(Applied { index, command, outcome, then })
    }

    fn install_snapshot(&mut self, cx: &mut Context, index: u64, fx: &mut Effects) {
        match self.snapshots.finish_loading() {
            Ok(mut state) => {
                coverage_point!("snapshots.installed");
                state.set_lock_rules(cx.state.lock_rules());
                state.set_attachment_rules(cx.state.attachments().rules);
                state.set_coordination_rules(cx.state.coordination().rules);
                cx.state = state;
                self.note(format!("installed a peer's snapshot at log index {index}"));
                check_feature_level(cx, fx);
            }
            Err(e) => {
                let id = cx.id;
                fx.fatal =
                    Some(format!("metadata server {id}: failed to load a peer's snapshot at log index {index}: {e}"));
            }
        }
    }
}

/// Stops the server if the cluster is at a level whose commands it would misapply.
fn check_feature_level(cx: &Context, fx: &mut Effects) {
    let level = cx.state.feature_level();
    if level > FEATURE_LEVEL.into() {
        fx.fatal = Some(format!("metadata server {}: {}", cx.id, meta_state::LoadError::Level(level)));
    }
}
