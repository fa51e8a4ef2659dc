//! The host agent and an operator's commands as simulated processes.

use crate::actor::Actor;
use crate::check::leases::Pid;
use agent::Agent;
use host::node::{Effects, Input, Node};
use std::any::Any;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use types::{Incarnation, MdsId, Nanos, NodeId};
use wire::Msg;
use wire::coordination::local::{FromAgent, ToAgent};
use wire::coordination::query::{Answer, Query};
use wire::coordination::{CoordinationMsg, ProgramId};

/// How often an operator's command repeats its query.
const QUERY_INTERVAL: Nanos = Nanos::from_millis(50);

/// What happens on a program's connection to its agent.
pub enum Call {
    /// The first message also opens the connection.
    Send(ToAgent),
    /// The program has closed it.
    Disconnect,
    /// The agent's daemon has closed it, and the program has not noticed.
    Evict,
}

/// The connections of one agent process.
#[derive(Default)]
pub struct Sockets {
    pub to_agent: Vec<(Pid, Call)>,
    pub to_programs: Vec<(Pid, FromAgent)>,
}

/// The production agent with its connections.
pub struct AgentActor {
    pub agent: Agent,
    sockets: Rc<RefCell<Sockets>>,
    programs: BTreeMap<Pid, ProgramId>,
}

impl AgentActor {
    pub fn new(agent: Agent, sockets: Rc<RefCell<Sockets>>) -> AgentActor {
        *sockets.borrow_mut() = Sockets::default();
        AgentActor { agent, sockets, programs: BTreeMap::new() }
    }
}

impl Node for AgentActor {
    fn id(&self) -> NodeId {
        self.agent.id()
    }
    fn input(&mut self, now: Nanos, input: Input, fx: &mut Effects) {
        self.agent.input(now, input, fx);
    }
    fn settle(&mut self, now: Nanos, fx: &mut Effects) {
        let Sockets { to_agent, to_programs } = &mut *self.sockets.borrow_mut();
        for (pid, call) in to_agent.drain(..) {
            if matches!(call, Call::Send(ToAgent::Hello { .. })) {
                self.programs.insert(pid, self.agent.connect(pid));
            }
            match call {
                Call::Send(message) => {
                    self.programs.get(&pid).into_iter().for_each(|id| self.agent.receive(*id, message.clone()))
                }
                Call::Disconnect => self.programs.remove(&pid).into_iter().for_each(|id| self.agent.disconnect(id)),
                Call::Evict => self.programs.remove(&pid).into_iter().for_each(|id| self.agent.evict(id)),
            }
        }
        self.agent.settle(now, fx);
        for (id, message) in self.agent.take_output() {
            to_programs.extend(self.programs.iter().find(|(_, other)| **other == id).map(|(pid, _)| (*pid, message)));
        }
    }
    fn deadline(&self) -> Nanos {
        self.agent.deadline()
    }
}

impl Actor for AgentActor {
    fn stop(&mut self, now: Nanos, _fx: &mut Effects) -> bool {
        self.agent.stop(now);
        true
    }
    fn stopped(&self) -> bool {
        self.agent.has_left().is_some()
    }
    fn as_any(&mut self) -> &mut dyn Any {
        self
    }
}

/// Repeats a query to all metadata servers until one reports that it is done or refused.
pub struct Operator {
    id: Incarnation,
    mds: Vec<MdsId>,
    pub query: Option<Query>,
    next_try: Nanos,
}

impl Operator {
    pub fn new(id: Incarnation, mds: Vec<MdsId>) -> Operator {
        Operator { id, mds, query: None, next_try: Nanos::ZERO }
    }
}

impl Node for Operator {
    fn id(&self) -> NodeId {
        NodeId::Client(self.id)
    }
    fn input(&mut self, _now: Nanos, input: Input, _fx: &mut Effects) {
        if let Input::Message(_, Msg::Coordination(message)) = input
            && matches!(*message, CoordinationMsg::Answer(Answer::Done | Answer::Refused(_)))
        {
            self.query = None;
        }
    }
    fn settle(&mut self, now: Nanos, fx: &mut Effects) {
        if let Some(query) = self.query.as_ref().filter(|_| now >= self.next_try) {
            self.next_try = now + QUERY_INTERVAL;
            fx.send.extend(self.mds.iter().map(|id| (NodeId::Mds(*id), CoordinationMsg::Query(query.clone()).into())));
        }
    }
    fn deadline(&self) -> Nanos {
        if self.query.is_some() { self.next_try } else { Nanos::NEVER }
    }
}

impl Actor for Operator {
    fn as_any(&mut self) -> &mut dyn Any {
        self
    }
}
