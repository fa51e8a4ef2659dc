//! The process that replays the change log of a killed client.

use super::user::{Shared, new_client};
use crate::actor::{Actor, StartContext};
use client::{Client, ClientOp, LogStore, Unfinished};
use host::node::{Effects, Input, Node};
use replica::rules::Rules;
use std::any::Any;
use std::sync::{Arc, Mutex};
use types::{Nanos, NodeId};

/// The memory that the processes of one slot share.
#[derive(Clone, Default)]
pub struct Log(Arc<Mutex<(usize, Vec<u8>)>>);

impl Log {
    /// Starts the log of a process of the history.
    pub fn open(&self, process: usize) -> Box<dyn LogStore> {
        *self.0.lock().expect("the simulator has one thread") = (process, Vec::new());
        Box::new(self.clone())
    }
    /// Empties the log, and returns its process with the work that it has left.
    pub fn take(&self) -> Result<Option<(usize, Unfinished)>, String> {
        let (process, bytes) = std::mem::take(&mut *self.0.lock().expect("the simulator has one thread"));
        Ok(Unfinished::decode(&bytes).map_err(|e| e.to_string())?.map(|work| (process, work)))
    }
}

impl LogStore for Log {
    fn append(&mut self, bytes: &[u8]) -> bool {
        self.0.lock().map(|mut log| log.1.extend(bytes)).is_ok()
    }
    fn replace(&mut self, bytes: &[u8]) -> bool {
        self.0.lock().map(|mut log| log.1 = bytes.to_vec()).is_ok()
    }
}

pub struct Guard {
    client: Client,
    history: Shared,
    process: usize,
    has_started: bool,
    pub has_finished: bool,
}

impl Guard {
    pub fn start(
        ctx: StartContext,
        rules: Rules,
        (process, work): (usize, Unfinished),
        history: Shared,
    ) -> Box<dyn Actor> {
        let mut client = new_client(&ctx, work.client(), rules, false);
        client.replay(work);
        Box::new(Guard { client, history, process, has_started: false, has_finished: false })
    }
}

impl Node for Guard {
    fn id(&self) -> NodeId {
        self.client.id()
    }
    fn connected(&mut self, peer: NodeId, features: wire::hello::Features) {
        self.client.connected(peer, features);
    }
    fn input(&mut self, now: Nanos, input: Input, fx: &mut Effects) {
        self.client.input(now, input, fx);
    }
    fn settle(&mut self, now: Nanos, fx: &mut Effects) {
        if !std::mem::replace(&mut self.has_started, true) {
            self.client.submit(now, 1, ClientOp::Detach, fx);
        }
        self.client.settle(now, fx);
        if !self.client.finished().is_empty() {
            self.has_finished = true;
            let stats = self.client.writeback_stats();
            self.history.borrow_mut().on_replayed(self.process, stats.losses + stats.lost_files == 0);
        }
    }
    fn deadline(&self) -> Nanos {
        if self.has_finished { Nanos::NEVER } else { self.client.deadline() }
    }
}

impl Actor for Guard {
    fn as_any(&mut self) -> &mut dyn Any {
        self
    }
}
