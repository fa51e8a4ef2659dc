//! The client through which the operator's commands run, one at a time.

use crate::actor::Actor;
use client::{Client, ClientAnswer, ClientError, ClientOp};
use host::node::{Effects, Input, Node};
use std::any::Any;
use types::{Nanos, NodeId};

pub struct Operator {
    pub client: Client,
    pub call: Option<ClientOp>,
    pub reply: Option<Result<ClientAnswer, ClientError>>,
}

impl Node for Operator {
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
        if let Some(op) = self.call.take() {
            self.client.submit(now, 1, op, fx);
        }
        self.client.settle(now, fx);
        self.client.events();
        if let Some((_, result)) = self.client.finished().pop() {
            self.reply = Some(result);
        }
    }
    fn deadline(&self) -> Nanos {
        self.client.deadline()
    }
}

impl Actor for Operator {
    fn as_any(&mut self) -> &mut dyn Any {
        self
    }
}
