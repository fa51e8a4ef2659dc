//! Runs the operator's commands one at a time, and records which guests they have fenced.

use super::gateway::new_client;
use super::history::{CONTESTED, Interval, Shared, Tick};
use crate::actor::{Actor, Role, SlotId};
use crate::rng::Rng;
use crate::world::{MS, World};
use client::{Client, ClientAnswer, ClientError, ClientOp};
use host::node::{Effects, Input, Node};
use replica::rules::Rules;
use std::any::Any;
use types::{InodeId, Nanos, NodeId};
use wire::LeaseKind;
use wire::names::{MetaError, MetaOp, MetaOutcome};
use wire::volume::attachment::{Attachment, Change, WriterId};

/// The longest time between two queries of a command that waits for its fences.
const QUERY_INTERVAL_MAX: u64 = 60 * MS;

struct Command {
    start: Tick,
    begins_migration: bool,
    /// The operation that is due or under way.
    op: MetaOp,
    /// When it is due, unless it has been submitted.
    due: Option<u64>,
    /// The reply to the change, with the sessions that have yet to be fenced.
    result: Option<Attachment>,
}

pub struct Operator {
    slot: SlotId,
    ino: InodeId,
    history: Shared,
    command: Option<Command>,
}

impl Operator {
    pub fn start(world: &mut World, rules: Rules, ino: InodeId, history: Shared) -> Operator {
        let start = move |ctx| {
            Ok(Box::new(Caller { client: new_client(&ctx, rules, false), call: None, reply: None }) as Box<dyn Actor>)
        };
        let host = world.add_host();
        let slot = world.add_slot("volume operator", Role::Service, host, 4096, Box::new(start));
        world.start(slot);
        Operator { slot, ino, history, command: None }
    }

    pub fn begin(&mut self, world: &mut World, change: Change) {
        world.note(|| format!("COMMAND {change:?}"));
        let history = &mut *self.history.borrow_mut();
        let (start, begins_migration) = (history.tick(), matches!(change, Change::BeginMigration { .. }));
        if !begins_migration {
            history.fences.push(Interval { start, end: Tick::MAX });
        }
        let op = MetaOp::ChangeAttachment { ino: self.ino, volume: "volume".into(), change: Box::new(change) };
        self.command = Some(Command { start, begins_migration, op, due: Some(0), result: None });
    }

    /// Advances the command. Returns true if there is none, or if it has returned.
    pub fn poll(&mut self, world: &mut World, rng: &mut Rng) -> Result<bool, String> {
        let Some(command) = &mut self.command else { return Ok(true) };
        let now = world.now();
        let caller = world.node::<Caller>(self.slot).ok_or("the operator's client has exited")?;
        if command.due.take_if(|due| now >= *due).is_some() {
            caller.call = Some(ClientOp::Meta { op: command.op.clone(), want: LeaseKind::None });
            world.wake(self.slot);
            return Ok(false);
        }
        let current = match caller.reply.take() {
            None => return Ok(false),
            Some(Ok(ClientAnswer::Meta(MetaOutcome::Attachment(reply)))) => reply.attachment,
            Some(Err(ClientError::SessionLost | ClientError::Meta(MetaError::SessionGone))) => {
                command.due = Some(now);
                return Ok(false);
            }
            Some(other) => return Err(format!("{:?} failed: {other:?}", command.op)),
        };
        let (start, result) = (command.start, command.result.get_or_insert_with(|| current.clone()));
        result.fencing.retain(|session| current.fencing.contains(session));
        let history = &mut *self.history.borrow_mut();
        if command.begins_migration {
            history.migrations.extend(result.target.is_some().then_some(Interval { start, end: Tick::MAX }));
        } else if result.fencing.is_empty() {
            let end = history.tick();
            world.note(|| format!("COMMAND from {start} returns at {end}"));
            for interval in history.fences.iter_mut().chain(&mut history.migrations) {
                interval.end = interval.end.min(end);
            }
            for (pid, guest) in history.guests.iter_mut().enumerate() {
                let is_it = |id: &WriterId| matches!(id, WriterId::Process { pid: other, .. } if *other == pid as u32);
                let was_writer =
                    guest.volume == CONTESTED && !guest.is_reader && guest.admitted.is_some_and(|at| at < start);
                if was_writer && !result.writers().any(|writer| is_it(&writer.id)) {
                    guest.fenced.get_or_insert(end);
                }
            }
        } else {
            (command.op, command.due) =
                (MetaOp::Attachment { ino: self.ino }, Some(now + rng.below(QUERY_INTERVAL_MAX)));
            return Ok(false);
        }
        self.command = None;
        Ok(true)
    }
}

/// The client through which the commands run.
struct Caller {
    client: Client,
    call: Option<ClientOp>,
    reply: Option<Result<ClientAnswer, ClientError>>,
}

impl Node for Caller {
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

impl Actor for Caller {
    fn as_any(&mut self) -> &mut dyn Any {
        self
    }
}
