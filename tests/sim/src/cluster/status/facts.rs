//! Collects the leader's reports with the code that `pstorage status` uses.

use super::Release;
use crate::actor::{Actor, Role, SlotId, StartContext};
use crate::cluster::MetaActor;
use crate::cluster::space::fixture::Fixture;
use crate::cluster::space::seeds::Run;
use crate::world::{MS, S};
use anyhow::{Context, bail};
use host::node::{Effects, Input, Node};
use session::monitor::{Connection, Snapshot, Transport};
use std::any::Any;
use std::collections::VecDeque;
use types::{Nanos, NodeId};
use wire::Msg;
use wire::hello::Features;

/// A server must reply to one message within this time.
const REPLY_LIMIT: u64 = 2500 * MS;
/// A leader must answer within this time.
const ANSWER_LIMIT: u64 = 30 * S;
/// The feature level of release 0.4.
const LEVEL_OF_0_4: u64 = 16;

/// The process of an administrative command. It only passes messages on.
struct Command {
    id: NodeId,
    outbox: Vec<(NodeId, Msg)>,
    inbox: VecDeque<Msg>,
}

impl Node for Command {
    fn id(&self) -> NodeId {
        self.id
    }

    fn input(&mut self, _: Nanos, input: Input, _: &mut Effects) {
        if let Input::Message(_, message) = input {
            self.inbox.push_back(message);
        }
    }

    fn settle(&mut self, _: Nanos, fx: &mut Effects) {
        fx.send.append(&mut self.outbox);
    }

    fn deadline(&self) -> Nanos {
        Nanos::NEVER
    }
}

impl Actor for Command {
    fn as_any(&mut self) -> &mut dyn Any {
        self
    }
}

/// Lets the cluster run while it waits for a reply.
pub struct Line<'a> {
    fixture: &'a mut Fixture,
    slot: SlotId,
    leader: NodeId,
    /// What the checkers have found meanwhile.
    checked: &'a mut Result<(), String>,
}

impl Line<'_> {
    fn command(&mut self) -> anyhow::Result<&mut Command> {
        self.fixture.world.node(self.slot).context("the command is not running")
    }
}

impl Transport for Line<'_> {
    fn send(&mut self, message: &Msg) -> anyhow::Result<()> {
        let leader = self.leader;
        let command = self.command()?;
        command.inbox.clear();
        command.outbox.push((leader, message.clone()));
        self.fixture.world.wake(self.slot);
        Ok(())
    }

    fn receive(&mut self) -> anyhow::Result<Msg> {
        let limit = self.fixture.world.now() + REPLY_LIMIT;
        while self.checked.is_ok() && self.fixture.world.now() < limit {
            if let Some(reply) = self.command()?.inbox.pop_front() {
                return Ok(reply);
            }
            *self.checked = self.fixture.run_for(MS);
        }
        bail!("the leader has not replied")
    }
}

/// Returns the leader, after it has forgotten the failures of tasks that have ended. In production, its event loop sees to that.
fn prepare_leader(fixture: &mut Fixture) -> Option<NodeId> {
    let slot = fixture.leader()?;
    let now = fixture.world.local_time(fixture.world.slot(slot).host);
    let leader = fixture.world.node::<MetaActor>(slot)?;
    leader.0.report_events(now);
    Some(leader.id())
}

pub struct Observer {
    slot: SlotId,
    /// Those of the release under test.
    features: Features,
    /// For now, it gets the reports of the current release instead.
    pub sees_current_reports: bool,
    /// The last stage of the replicas, if the cluster poses as one that `pstorage init` has created. The simulator has no host
    /// manager, so this is a cluster whose operator has changed the replicas since.
    policy: Option<(u8, u8)>,
}

impl Observer {
    pub fn new(run: &mut Run, release: Release) -> Observer {
        let world = &mut run.fixture.world;
        let host = world.add_host();
        let start = |ctx: StartContext| {
            let id = NodeId::Client(ctx.incarnation);
            Ok(Box::new(Command { id, outbox: Vec::new(), inbox: VecDeque::new() }) as Box<dyn Actor>)
        };
        let slot = world.add_slot("status", Role::Client, host, 4096, Box::new(start));
        world.start_later(slot, MS);
        let features = match release {
            Release::Current(_) => Features::SUPPORTED,
            Release::Version0_4 => Features(Features::SUPPORTED.0 & !(0xff << 32) | LEVEL_OF_0_4 << 32),
        };
        let last_stage = if run.fixture.shape.sites == 2 { (4, 2) } else { (3, 2) };
        Observer { slot, features, sees_current_reports: false, policy: run.rng.percent(60).then_some(last_stage) }
    }

    fn features_in_use(&self) -> Features {
        if self.sees_current_reports { Features::SUPPORTED } else { self.features }
    }

    /// Repeats a query until a leader has given an answer that `ask` accepts.
    pub fn ask<T>(
        &self,
        fixture: &mut Fixture,
        ask: impl Fn(&mut Connection<Line>) -> anyhow::Result<Option<T>>,
    ) -> Result<T, String> {
        let limit = fixture.world.now() + ANSWER_LIMIT;
        while fixture.world.now() < limit {
            if let Some(leader) = prepare_leader(fixture) {
                let mut checked = Ok(());
                let line = Line { fixture, slot: self.slot, leader, checked: &mut checked };
                let answer = ask(&mut Connection::over(line, self.features_in_use()));
                checked?;
                if let Ok(Some(answer)) = answer {
                    return Ok(answer);
                }
            }
            fixture.run_for(200 * MS)?;
        }
        Err("stall: no leader answers the operator".into())
    }

    /// A leader of release 0.4 knew nothing about paths, so it did not name the metadata servers whose loss only they make fatal.
    fn hide_risks_of_paths(&self, fixture: &mut Fixture, snapshot: &mut Snapshot) -> Result<(), String> {
        let current = Observer { sees_current_reports: true, ..*self };
        let paths = current.ask(fixture, |leader| Ok(leader.query()?.failover))?;
        if let Some(risks) = &mut snapshot.risks {
            risks.points.retain(|point| !point.cs.is_empty() || paths.obstacle_without(&[], &point.mds).is_none());
        }
        Ok(())
    }

    /// Returns the leader's reports.
    pub fn poll(&self, fixture: &mut Fixture) -> Result<Snapshot, String> {
        let mut snapshot =
            self.ask(fixture, |leader| Ok(Some(leader.query()?).filter(|snapshot| snapshot.report.current)))?;
        if self.features_in_use() != Features::SUPPORTED {
            self.hide_risks_of_paths(fixture, &mut snapshot)?;
        }
        snapshot.default_layout = snapshot.space.as_ref().map(|space| space.layout);
        snapshot.has_host_records = self.policy.is_some();
        if let Some(records) = &mut snapshot.records {
            records.policy = self.policy.map(|(norm, min)| format!(r#"{{"replicas":[{norm},{min}]}}"#).into());
        }
        Ok(snapshot)
    }
}
