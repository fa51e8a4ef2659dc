//! Detects metadata that went back in time, and holds the cluster while the views cannot be trusted. See
//! `docs/internals/protocols/restore.md`.

use crate::context::Context;
use crate::log::{OnApply, RaftLog};
use marks::coverage_point;
use meta_state::{Command, Restore, SalvageStep, State, messages};
use std::collections::BTreeSet;
use types::{ChunkId, CsId, LeaseEpoch, ReplicaId};
use wire::admin::Horizon;

/// The leader's reasons to hold the cluster.
#[derive(Debug, Default)]
pub(crate) struct Hold {
    /// True until a restore has been reconciled with the chunk servers.
    is_restoring: bool,
    /// The highest chunk id that a chunk server has announced during a restore.
    last_chunk: ChunkId,
    /// Chunk servers that a ledger names, or that have asked to register during a restore. It waits for them.
    announced: BTreeSet<CsId>,
    /// Chunk servers that have ids which the metadata has not issued.
    ahead: BTreeSet<CsId>,
}

fn unfinished_restore(state: &State) -> Option<Restore> {
    state.restore().filter(|restore| !restore.is_finished)
}

impl Hold {
    /// Returns the state of a new leader, which is held if an earlier one was.
    pub fn new(state: &State) -> Hold {
        let is_restoring = unfinished_restore(state).is_some();
        Hold { is_restoring, ahead: state.servers_ahead().collect(), ..Hold::default() }
    }

    /// Returns true while the views cannot be trusted. The leader then grants no leases, changes no files, and neither
    /// repairs nor deletes replicas.
    pub fn is_active(&self, cx: &Context) -> bool {
        self.is_restoring || self.servers_ahead(cx).next().is_some()
    }

    /// Returns the servers that prove the metadata to be out of date. Removing such a server overrules it.
    pub fn servers_ahead(&self, cx: &Context) -> impl Iterator<Item = CsId> {
        self.ahead.iter().copied().filter(|cs| cx.state.admin_state(*cs).is_in_service())
    }

    /// Notices the end of a restore, and returns the restore until then.
    pub fn refresh_restore(&mut self, cx: &Context) -> Option<Restore> {
        let restore = unfinished_restore(&cx.state);
        self.is_restoring = restore.is_some();
        restore
    }

    /// Returns the servers that the restore in progress has to wait for, although the metadata may not know them.
    pub fn announced_servers(&self) -> impl Iterator<Item = CsId> {
        self.announced.iter().copied().filter(|_| self.is_restoring)
    }

    /// Makes the restore in progress wait for these servers too.
    pub fn expect_servers(&mut self, servers: impl Iterator<Item = CsId>) {
        self.announced.extend(servers);
    }

    pub fn last_announced_chunk(&self) -> ChunkId {
        self.last_chunk
    }

    /// Compares the newest ids of a registering chunk server with those that the metadata has issued. `newest` is this
    /// leader's newest epoch.
    pub fn check_horizon(&mut self, cx: &Context, log: &mut RaftLog, cs: CsId, horizon: Horizon, newest: LeaseEpoch) {
        let is_epoch_ahead = horizon.epoch > newest;
        if self.is_restoring && cx.state.restore().is_some_and(|restore| horizon.chunk >= restore.first_new_chunk) {
            // Another history has run since this restore was prepared, for example that of a second survivor.
            self.set_ahead(cx, log, cs);
        } else if self.is_restoring {
            self.last_chunk = self.last_chunk.max(horizon.chunk);
            self.announced.extend(cx.state.may_adopt(cs).then_some(cs));
            if is_epoch_ahead || horizon.term > cx.term() {
                coverage_point!("salvage.term-raised");
                log.raise_term(horizon.epoch.term().max(horizon.term).0 + 1);
            }
        } else if is_epoch_ahead || !cx.state.has_issued(horizon.session) {
            self.set_ahead(cx, log, cs);
        } else if horizon.chunk.is_some() {
            self.check_replica(cx, log, cs, horizon.chunk, ReplicaId::NONE);
        }
        if cx.state.may_adopt(cs) {
            log.propose(
                cx,
                &Command::Salvage { step: SalvageStep::Adopt { cs }, time: cx.wall_time() },
                OnApply::Nothing,
            );
        }
    }

    /// Returns true if a server that the metadata does not know must keep trying to register, instead of being told to exit.
    pub fn is_awaiting_adoption(&self, cx: &Context, cs: CsId) -> bool {
        cx.state.may_adopt(cs) || (cx.state.server(cs).is_none() && self.is_active(cx))
    }

    /// Checks that a replica on `cs` does not come from newer metadata. Chunks that a restore has left behind do not count.
    pub fn check_replica(&mut self, cx: &Context, log: &mut RaftLog, cs: CsId, chunk: ChunkId, replica: ReplicaId) {
        let is_left_behind =
            |r: Restore| !r.is_finished || (chunk < r.first_new_chunk && cx.state.chunk(chunk).is_none());
        if !cx.state.may_have_allocated(chunk, replica) && !cx.state.restore().is_some_and(is_left_behind) {
            self.set_ahead(cx, log, cs);
        }
    }

    fn set_ahead(&mut self, cx: &Context, log: &mut RaftLog, cs: CsId) {
        if cx.rules.old_metadata_is_held && self.ahead.insert(cs) {
            coverage_point!("salvage.metadata-behind");
            // A deposed leader also gets here, but cannot commit this.
            let key = format!("{}{}", meta_state::AHEAD_KEY_PREFIX, cs.0);
            log.propose(cx, &Command::SetSetting { key, value: "1".into() }, OnApply::Nothing);
            log.record_event(cx, messages::metadata_behind(cs).about(cs));
        }
    }
}
