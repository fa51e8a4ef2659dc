//! A client that runs whatever operations the run hands to it.

use crate::actor::{Actor, App, AppOp, AppResult, StartContext};
use crate::cluster::{ClusterConfig, application};
use client::{Client, ClientAnswer, ClientConfig, ClientError, ClientOp, Event};
use host::node::{Effects, Input, Node};
use std::any::Any;
use std::cell::RefCell;
use std::rc::Rc;
use types::{BLOCK, InodeId, MdsId, Nanos, NodeId};
use wire::names::MetaOp;
use wire::{FromMds, LeaseKind, Msg};

/// The tickets of the client's own operations are above all others.
const FIRST_OWN_TICKET: u64 = 1 << 48;

pub type Reply = Result<ClientAnswer, ClientError>;
/// The replies of all clients, each with its ticket.
pub type Replies = Rc<RefCell<Vec<(u64, Reply)>>>;
/// The files whose lease the mount has found to be revoked.
pub type Revocations = Rc<RefCell<Vec<InodeId>>>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Writes without a buffer, and flushes before it returns a lease.
    Gateway { shares: bool },
    /// Buffers most writes, and returns leases without a flush.
    Mount,
    /// Runs only commands.
    Operator,
}

pub struct Caller {
    client: Client,
    pub calls: Vec<(u64, ClientOp)>,
    /// The operator's queries that no client operation sends, and the replies to them.
    pub queries: Vec<(NodeId, Msg)>,
    pub answers: Vec<Msg>,
    replies: Replies,
    pub revocations: Option<Revocations>,
    last_ticket: u64,
}

impl Caller {
    pub fn start(ctx: &StartContext, mds: Vec<MdsId>, kind: Kind, shape: &ClusterConfig, replies: Replies) -> Caller {
        let config = ClientConfig {
            rules: shape.switches.rules,
            record_max: shape.sizes.record,
            relay_min: shape.relays.then_some(2 * BLOCK),
            may_cache: false,
            shares: shape.shares && matches!(kind, Kind::Gateway { shares: true } | Kind::Operator),
            waits_for_room: kind == Kind::Gateway { shares: false },
            ..ClientConfig::new(mds, ctx.incarnation, ctx.wall.saturating_sub_unsigned(ctx.now.0))
        };
        let mut client = Client::new(config, ctx.now);
        if let Kind::Gateway { .. } = kind {
            volume::configure(&mut client);
        }
        let (calls, queries, answers) = Default::default();
        Caller { client, calls, queries, answers, replies, revocations: None, last_ticket: FIRST_OWN_TICKET }
    }
}

impl Node for Caller {
    fn id(&self) -> NodeId {
        self.client.id()
    }
    fn connected(&mut self, peer: NodeId, features: wire::hello::Features) {
        self.client.connected(peer, features);
    }
    fn direct_reads(&mut self, now: Nanos, event: host::direct::DirectEvent) {
        self.client.direct_reads(now, event);
    }
    fn input(&mut self, now: Nanos, input: Input, fx: &mut Effects) {
        if let (Some(revocations), Input::Message(_, Msg::FromMds(message))) = (&self.revocations, &input) {
            match message {
                FromMds::Revoke { ino, .. } => revocations.borrow_mut().push(*ino),
                FromMds::AttachOk { revoked, .. } => {
                    revocations.borrow_mut().extend(revoked.iter().map(|lease| lease.ino))
                }
                _ => {}
            }
        }
        match input {
            Input::Message(NodeId::Mds(_), answer @ (Msg::Stripe(_) | Msg::Admin(_))) => self.answers.push(answer),
            input => self.client.input(now, input, fx),
        }
    }
    fn settle(&mut self, now: Nanos, fx: &mut Effects) {
        for (ticket, op) in self.calls.drain(..) {
            self.client.submit(now, ticket, op, fx);
        }
        fx.send.append(&mut self.queries);
        self.client.settle(now, fx);
        for event in self.client.events() {
            if let Event::Nameless { ino } = event {
                self.last_ticket += 1;
                let op = ClientOp::Meta { op: MetaOp::Forget { ino }, want: LeaseKind::None };
                self.client.submit(now, self.last_ticket, op, fx);
            }
        }
        self.replies.borrow_mut().extend(self.client.finished());
    }
    fn deadline(&self) -> Nanos {
        self.client.deadline()
    }
}

/// The fault injector submits administrative commands.
impl App for Caller {
    fn submit(&mut self, _now: Nanos, ticket: u64, op: AppOp, _fx: &mut Effects) {
        if let AppOp::Admin(op) = op {
            self.calls.push((ticket, application::translate_admin_op(op)));
        }
    }
    fn finished(&mut self) -> Vec<(u64, AppResult)> {
        Vec::new()
    }
}

impl Actor for Caller {
    fn app(&mut self) -> Option<&mut dyn App> {
        Some(self)
    }
    fn as_any(&mut self) -> &mut dyn Any {
        self
    }
}
