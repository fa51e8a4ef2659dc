//! Freeze, settle and commit: how the leader changes the way a file is stored without racing its writers. Snapshots and
//! erasure coding both use this protocol.
//!
//! 1. A [`Freeze`] stops the grants on its files. The dispatcher recalls their leases, and reports each [`Obstacle`].
//! 2. Once no obstacle is left, a [`SettleRound`] has the replicas flush and report their positions. A new obstacle discards the
//!    round, because a takeover may outdate its replies.
//! 3. The owner of the freeze judges the positions, and proposes its change. The files stay frozen until the change is applied.
//!
//! The files' users are paused meanwhile, so the first two steps have a time limit. The third has none, because a proposed
//! change may be applied at any time. A file belongs to at most one freeze, since the first thaw would end the protection of both.

mod settle;

pub(crate) use settle::{Position, Report, SettleRound};

use crate::context::Context;
use crate::leases::Leases;
use crate::sessions::Sessions;
use host::node::Effects;
use types::{CsId, InodeId, LeaseEpoch, Nanos};

/// What keeps a change of frozen files from being proposed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum Obstacle {
    /// The leader has not examined the files since it froze them.
    #[error("the leader was busy")]
    NotExamined,
    #[error("a client did not finish its writes in time")]
    UnfinishedWrites,
    #[error("a client did not return its lease in time")]
    LeaseNotReturned,
    #[error("the leader was waiting for its clients")]
    UndeclaredLeases,
    #[error("the metadata is being restored")]
    Restore,
    #[error("a chunk was being recovered")]
    Takeover,
    #[error("its replicas are being checked after a chunk server has failed")]
    Check,
    #[error("a chunk server did not flush its replicas in time")]
    Flush,
    #[error("too few servers of a chunk are running")]
    TooFewServers,
}

/// Files on which no lease is granted until [`Self::thaw`]. `K` is the owner's key for the replicas of a [`SettleRound`].
#[must_use = "the files stay frozen until `thaw` is called"]
pub(crate) struct Freeze<K> {
    files: Vec<InodeId>,
    /// `None` once the change has been proposed.
    until: Option<Nanos>,
    /// What the freeze has last waited for.
    obstacle: Obstacle,
    round: Option<SettleRound<K>>,
}

impl<K> Freeze<K> {
    /// Freezes the files for at most `limit`. Returns `None` if one of them belongs to another freeze.
    pub fn begin(
        cx: &Context,
        sessions: &Sessions,
        leases: &mut Leases,
        files: &[InodeId],
        limit: Nanos,
        fx: &mut Effects,
    ) -> Option<Self> {
        if files.iter().any(|ino| leases.is_frozen(*ino)) {
            return None;
        }
        let freeze = Freeze { files: files.to_vec(), until: None, obstacle: Obstacle::NotExamined, round: None };
        Some(freeze.restart(cx, sessions, leases, limit, fx))
    }

    /// Starts again from the first step with a new time limit, without a thaw in between.
    pub fn restart(
        self,
        cx: &Context,
        sessions: &Sessions,
        leases: &mut Leases,
        limit: Nanos,
        fx: &mut Effects,
    ) -> Self {
        self.files.iter().for_each(|ino| leases.freeze(cx, sessions, *ino, fx));
        Freeze { files: self.files, until: Some(cx.now + limit), obstacle: Obstacle::NotExamined, round: None }
    }

    /// Returns what the freeze has last waited for, if its time is over.
    pub fn expired(&self, now: Nanos) -> Option<Obstacle> {
        self.until.is_some_and(|until| until <= now).then_some(self.obstacle)
    }

    /// Records an obstacle, and discards the replies of the running round.
    pub fn wait_for(&mut self, obstacle: Obstacle) {
        self.obstacle = obstacle;
        self.round = None;
    }

    pub fn has_round(&self) -> bool {
        self.round.is_some()
    }

    pub fn start_round(&mut self, round: SettleRound<K>) {
        debug_assert!(!self.has_round(), "a freeze runs one round at a time");
        debug_assert!(!self.is_committing(), "a promise could fence the replicas that the commit creates");
        self.round = Some(round);
    }

    /// Lets the running round end without the replies of the selected servers.
    pub fn give_up_on(&mut self, is_selected: impl Fn(CsId) -> bool) {
        if let Some(round) = &mut self.round {
            round.give_up_on(is_selected);
        }
    }

    /// Sends the requests of the running round when they are due. Ends the round and returns its reports once all have arrived.
    pub fn poll_round(&mut self, now: Nanos, fx: &mut Effects) -> Option<Vec<Report<K>>> {
        if let Some(round) = self.round.take_if(|round| round.is_complete()) {
            return Some(round.into_reports());
        }
        self.round.as_mut()?.send_if_due(now, fx);
        self.obstacle = Obstacle::Flush;
        None
    }

    /// Takes a server's reply. A reply to another round is ignored.
    pub fn on_settled(&mut self, cs: CsId, epoch: LeaseEpoch, positions: &[Option<Position>]) {
        if let Some(round) = &mut self.round {
            round.on_reply(cs, epoch, positions);
        }
    }

    /// Lifts the time limit, because the change is about to be proposed.
    pub fn begin_commit(&mut self, leases: &Leases) {
        debug_assert!(!self.is_committing(), "a change is proposed once");
        debug_assert!(!self.has_round(), "a change is proposed only after its last round has ended");
        debug_assert!(self.is_in_force(leases), "a file was thawed before its change was proposed");
        self.until = None;
    }

    pub fn is_committing(&self) -> bool {
        self.until.is_none()
    }

    pub fn thaw(self, leases: &mut Leases) {
        debug_assert!(self.is_in_force(leases), "only its own freeze thaws a file");
        self.files.into_iter().for_each(|ino| leases.thaw(ino));
    }

    fn is_in_force(&self, leases: &Leases) -> bool {
        self.files.iter().all(|ino| leases.is_frozen(*ino))
    }
}
