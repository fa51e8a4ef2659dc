//! Makes replicas durable and final before a snapshot is taken.

use crate::replicas::Context;
use crate::work::{AfterPatch, Work};
use chunk_store::StoreError;
use replica::member::Access;
use types::{LeaseEpoch, NodeId, Seq, SessionId, ViewVer};
use wire::versions::{Unsettled, VersionMsg};
use wire::{Refusal, ReplicaRequest};

/// The most promises in one turn.
const PROMISES_PER_TURN: usize = 1024;
/// The most requests that wait. Further ones are dropped, and the leader repeats them.
const WAITING_MAX: usize = 64;

type Position = (LeaseEpoch, Seq);

struct Settle {
    reply: NodeId,
    epoch: LeaseEpoch,
    replicas: Vec<Unsettled>,
    /// For the first of the replicas.
    positions: Vec<Option<Position>>,
}

#[derive(Default)]
pub(crate) struct Settles(Vec<Settle>);

impl Settles {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn add(&mut self, reply: NodeId, epoch: LeaseEpoch, replicas: Vec<Unsettled>) {
        if self.0.len() < WAITING_MAX && self.0.iter().all(|settle| settle.epoch != epoch) {
            self.0.push(Settle { reply, epoch, positions: Vec::with_capacity(replicas.len()), replicas });
        }
    }

    pub fn step(&mut self, cx: &mut Context) {
        self.0.retain_mut(|settle| match settle.run(cx) {
            Ok(has_ended) => !has_ended,
            Err(error) => cx.on_store_error(&error).is_none(),
        });
    }
}

impl Settle {
    /// Returns true once it has ended. A server that is starting does not reply.
    fn run(&mut self, cx: &mut Context) -> Result<bool, StoreError> {
        let mut promises = 0;
        while let Some(&Unsettled { chunk, replica, needs_promise }) = self.replicas.get(self.positions.len()) {
            let request = ReplicaRequest {
                chunk,
                replica,
                member: true,
                session: SessionId::GROUP,
                epoch: self.epoch,
                ver: ViewVer::default(),
                degraded: false,
                stable: Seq(0),
                flushed: Seq(0),
                stamp: 0,
            };
            let verdict = match cx.admit(&request, Access::State) {
                Err(Refusal::Starting) => return Ok(true),
                verdict => verdict.ok(),
            };
            verdict.iter().try_for_each(|verdict| cx.prepare(&request, verdict))?;
            let stored = cx.store().replica(chunk).filter(|stored| verdict.is_some() && !stored.is_incomplete());
            let position = stored.map(|stored| (stored.written, stored.last));
            let must_promise = needs_promise && cx.cfg.rules.settled_replicas_promise;
            if let Some(mut state) = stored.filter(|stored| must_promise && stored.promised < self.epoch).cloned() {
                if promises == PROMISES_PER_TURN {
                    return Ok(false);
                }
                (state.promised, promises) = (self.epoch, promises + 1);
                cx.patch(chunk, Some(state), Vec::new(), false, None, AfterPatch::Nothing)?;
            }
            self.positions.push(position);
        }
        let reply = VersionMsg::Settled { epoch: self.epoch, positions: self.positions.clone() };
        if !cx.cfg.rules.snapshots_flushed {
            cx.send(self.reply, reply.into());
            return Ok(true);
        }
        let work = Work::ChangeVersions { reply: Some((self.reply, reply)) };
        cx.storage.start(work, |store, ticket, fx| store.flush(ticket, fx)).map(|()| true)
    }
}
