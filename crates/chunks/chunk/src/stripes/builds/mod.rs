//! Builds shards and decoded replicas on the leader's orders. Each server fetches what it is to store.

mod fetch;
mod pieces;
mod running;

use super::gathers::Gathers;
use super::{Blocks, Rebuilt};
use crate::replicas::Context;
use crate::resync::Resync;
use chunk_store::Done;
use running::Running;
use std::collections::BTreeMap;
use types::{ChunkId, CsId, LeaseEpoch, Member, Nanos, NodeId, Term};
use wire::Refusal;
use wire::stripes::{Build, BuildProgress, StripeMsg, Task};
use wire::versions::VersionMsg;

/// A build or its result is dropped if the leader has not repeated the order for this long.
const ORDER_TIMEOUT: Nanos = Nanos::from_secs(5);

enum State {
    Running(Box<Running>),
    Ended(BuildProgress),
}

struct Entry {
    leader: NodeId,
    epoch: LeaseEpoch,
    member: Member,
    heard_at: Nanos,
    state: State,
}

#[derive(Default)]
pub(super) struct Builds(BTreeMap<ChunkId, Entry>);

impl Entry {
    fn report(&self, cx: &mut Context, chunk: ChunkId) {
        let progress = match &self.state {
            State::Running(running) => BuildProgress::Running(running.progress()),
            State::Ended(result) => result.clone(),
        };
        cx.send(self.leader, StripeMsg::Building { epoch: self.epoch, chunk, member: self.member, progress }.into());
    }

    fn running(&mut self) -> Option<&mut Running> {
        if let State::Running(running) = &mut self.state { Some(running) } else { None }
    }
}

impl Builds {
    pub fn is_idle(&self) -> bool {
        self.0.values().all(|entry| matches!(entry.state, State::Ended(_)))
    }

    pub fn has_results(&self) -> bool {
        !self.0.is_empty()
    }

    pub fn on_order(&mut self, cx: &mut Context, leader: NodeId, order: Build) {
        let (chunk, epoch, member) = (order.chunk, order.epoch, Member::new(cx.cfg.cs, order.replica));
        if self.0.get(&chunk).is_none_or(|entry| entry.epoch < epoch) {
            let state = State::Running(Box::new(Running::new(order)));
            self.0.insert(chunk, Entry { leader, epoch, member, heard_at: cx.now, state });
        }
        if let Some(entry) = self.0.get_mut(&chunk).filter(|entry| entry.epoch == epoch) {
            entry.heard_at = cx.now;
            entry.report(cx, chunk);
        }
    }

    /// Ends the builds that have been ordered before this term.
    pub fn cancel_before(&mut self, term: Term) {
        for running in self.0.values_mut().filter(|entry| entry.epoch.term() < term).filter_map(Entry::running) {
            running.fail("the leader has changed");
        }
    }

    pub fn on_reply(&mut self, cx: &mut Context, from: CsId, id: u64, reply: VersionMsg) {
        if let Some(running) = self.0.values_mut().filter_map(Entry::running).find(|running| running.awaits(id)) {
            running.on_reply(cx, from, id, reply);
        }
    }

    pub fn on_gathered(&mut self, cx: &mut Context, stripe: ChunkId, id: u64, result: Result<Blocks, Refusal>) {
        if let Some(running) = self.0.get_mut(&stripe).and_then(Entry::running) {
            running.on_gathered(cx.now, id, result);
        }
    }

    pub fn on_stored(&mut self, cx: &mut Context, chunk: ChunkId, epoch: LeaseEpoch, done: Done) {
        if let Some(running) = self.0.get_mut(&chunk).filter(|entry| entry.epoch == epoch).and_then(Entry::running) {
            running.on_stored(cx, done);
        }
    }

    /// Advances all builds. Returns the shards that have been rebuilt.
    pub fn step(&mut self, cx: &mut Context, gathers: &mut Gathers, resync: &mut Resync) -> Vec<Rebuilt> {
        let mut rebuilt = Vec::new();
        self.0.retain(|chunk, entry| {
            let is_wanted = cx.now.since(entry.heard_at) < ORDER_TIMEOUT && !cx.replicas.is_stopping();
            let Some(running) = entry.running() else { return is_wanted };
            let result =
                if is_wanted { running.step(cx, gathers, resync) } else { Err("the leader has given it up".into()) };
            entry.state = State::Ended(match result {
                Ok(false) => return true,
                Ok(true) => {
                    rebuilt.extend(matches!(running.order().task, Task::Rebuild { .. }).then(|| running.rebuilt()));
                    BuildProgress::Done(running.describe())
                }
                Err(reason) => {
                    cx.log(format!("failed to build replica {} of chunk {chunk}: {reason}", running.order().replica));
                    running.clean_up(cx);
                    BuildProgress::Failed(reason)
                }
            });
            entry.report(cx, *chunk);
            is_wanted
        });
        rebuilt
    }
}
