//! A program on a node: its connection to the agent and its lease. A [`Behavior`] decides what it asks for.

use super::actors::Call;
use crate::actor::{AppOp, AppResult};
use crate::check::leases::{Leases, Pid};
use crate::check::{dlm, groups};
use crate::rng::Rng;
use crate::world::MS;
use std::collections::{BTreeMap, VecDeque};
use wire::coordination::local::{FromAgent, ToAgent};
use wire::coordination::{Notice, Op, PerChannel, Refusal, Reply};

/// The checkers that all programs report to.
#[derive(Default)]
pub struct Checkers {
    pub leases: Leases,
    pub resources: [dlm::Resource; 3],
    pub groups: [groups::Group; 2],
    /// How often programs have seen each kind of result.
    pub counts: BTreeMap<&'static str, u64>,
    /// The latest value that was written to a file.
    pub last_value: u64,
}

impl Checkers {
    pub fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }
    pub fn new_value(&mut self) -> u64 {
        self.last_value += 1;
        self.last_value
    }
    /// Records that a program no longer relies on anything.
    pub fn end(&mut self, pid: Pid) {
        self.leases.end(pid);
        self.resources.iter_mut().for_each(|resource| resource.end(pid));
        self.groups.iter_mut().for_each(|group| group.end(pid));
    }
    fn renew(&mut self, pid: Pid, until: u64) -> Result<(), String> {
        self.leases.renew(pid, until);
        self.resources.iter().try_for_each(|resource| resource.check_holders(pid, &self.leases))?;
        self.groups.iter().try_for_each(|group| group.check_members(&self.leases))
    }
}

/// The requests of a program that await their replies, and what it has yet to pass to the agent.
#[derive(Default)]
pub struct Connection {
    last_number: u64,
    unanswered: PerChannel<VecDeque<(u64, Op)>>,
    pub calls: Vec<Call>,
}

/// What a behavior can use.
pub struct Context<'a> {
    pub pid: Pid,
    pub rng: &'a mut Rng,
    pub checkers: &'a mut Checkers,
    pub connection: &'a mut Connection,
    /// The run is ending, so the program must release what it holds and start nothing new.
    pub is_ending: bool,
    /// An operation to submit to the host's storage client.
    pub io: Option<AppOp>,
}

impl Context<'_> {
    /// Sends a request, and returns its number.
    pub fn request(&mut self, op: Op) -> u64 {
        self.connection.last_number += 1;
        let number = self.connection.last_number;
        self.connection.unanswered[op.channel()].push_back((number, op.clone()));
        self.connection.calls.push(Call::Send(ToAgent::Request { number, op }));
        number
    }
    pub fn unanswered(&self) -> usize {
        self.connection.unanswered.0.iter().map(VecDeque::len).sum()
    }
    pub fn has_lease(&self) -> bool {
        self.checkers.leases.is_valid(self.pid)
    }
}

/// What a program does. An error is a violation.
pub trait Behavior {
    /// Takes the next step, if there is one.
    fn act(&mut self, cx: &mut Context<'_>);
    fn on_reply(
        &mut self,
        cx: &mut Context<'_>,
        number: u64,
        op: Op,
        result: Result<Reply, Refusal>,
    ) -> Result<(), String>;
    fn on_notice(&mut self, cx: &mut Context<'_>, notice: Notice) -> Result<(), String>;
    fn on_io(&mut self, _cx: &mut Context<'_>, _result: AppResult) -> Result<(), String> {
        Ok(())
    }
    /// False while a write may be in flight. A process in that state cannot exit.
    fn may_exit(&self) -> bool {
        true
    }
    /// Describes what the program still holds or waits for at the end of a run.
    fn unfinished(&self) -> Option<String>;
}

/// The state of a program's connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stage {
    Connecting,
    Running,
    /// It exits as soon as it can.
    Stopping,
    /// The connection is gone. The program does not notice, and so relies on its lease to the end.
    CutOff,
    Exited,
}

pub struct Program {
    pub pid: Pid,
    pub stage: Stage,
    pub connection: Connection,
    pub behavior: Box<dyn Behavior>,
    pub inbox: Vec<FromAgent>,
    /// The ticket of its storage operation.
    pub io: Option<u64>,
    pub io_result: Option<AppResult>,
    pub paused_until: u64,
    pub next_step: u64,
}

impl Program {
    pub fn new(pid: Pid, behavior: Box<dyn Behavior>) -> Program {
        let hello = ToAgent::Hello { version: wire::coordination::local::LOCAL_VERSION };
        let connection = Connection { calls: vec![Call::Send(hello)], ..Connection::default() };
        let (stage, inbox) = (Stage::Connecting, Vec::new());
        Program { pid, stage, connection, behavior, inbox, io: None, io_result: None, paused_until: 0, next_step: 0 }
    }

    /// Handles the program's input, and takes a step if one is due. `to_global` converts a time on its host's clock.
    /// Returns the storage operation that it has started.
    pub fn run(
        &mut self,
        checkers: &mut Checkers,
        rng: &mut Rng,
        is_ending: bool,
        to_global: impl Fn(types::Nanos) -> u64,
    ) -> Result<Option<AppOp>, String> {
        let (pid, now) = (self.pid, checkers.leases.now);
        let mut cx = Context { pid, rng, checkers, connection: &mut self.connection, is_ending, io: None };
        for message in std::mem::take(&mut self.inbox) {
            match message {
                FromAgent::Welcome { lease, .. } | FromAgent::Lease(lease) => {
                    if self.stage == Stage::Connecting {
                        self.stage = Stage::Running;
                    }
                    cx.checkers.renew(pid, to_global(lease.expires))?;
                    cx.connection.calls.push(Call::Send(ToAgent::WatchLease));
                }
                FromAgent::Notice(Notice::Reply { number, result }) => {
                    let mut channels = cx.connection.unanswered.0.iter_mut();
                    let next = channels.find_map(|channel| channel.pop_front_if(|(next, _)| *next == number));
                    let (_, op) = next.ok_or(format!("the reply to request {number} is repeated or out of order"))?;
                    self.behavior.on_reply(&mut cx, number, op, result)?;
                }
                FromAgent::Notice(notice) => self.behavior.on_notice(&mut cx, notice)?,
                FromAgent::Closed(_) => self.stage = Stage::Exited,
                FromAgent::Stopping if self.stage == Stage::Running => self.stage = Stage::Stopping,
                FromAgent::Stopping | FromAgent::Waiting(_) => {}
            }
        }
        if let Some(result) = self.io_result.take().filter(|_| self.stage != Stage::Exited) {
            self.io = None;
            self.behavior.on_io(&mut cx, result)?;
        }
        match self.stage {
            Stage::Stopping if self.behavior.may_exit() => self.stage = Stage::Exited,
            Stage::CutOff if !cx.has_lease() => self.stage = Stage::Exited,
            Stage::Running | Stage::Stopping | Stage::CutOff if now >= self.next_step && self.io.is_none() => {
                self.next_step = now + cx.rng.range(0, 250 * MS);
                self.behavior.act(&mut cx);
            }
            _ => {}
        }
        Ok(cx.io)
    }

    /// Describes what keeps the program from being idle.
    pub fn unfinished(&self) -> Option<String> {
        let request = self.connection.unanswered.0.iter().find_map(VecDeque::front);
        let stage = (self.stage != Stage::Running).then(|| format!("it is {:?}", self.stage));
        stage.or(request.map(|request| format!("{request:?} has no reply"))).or_else(|| self.behavior.unfinished())
    }
}

/// The error for a reply or notice that the program's own requests rule out.
pub fn unexpected<T>(what: impl std::fmt::Debug) -> Result<T, String> {
    Err(format!("unexpected {what:?}"))
}

/// Starts a behavior.
pub type BehaviorFactory = fn(&mut Rng) -> Box<dyn Behavior>;
