//! An iSCSI gateway without its transport: the production SCSI target, coordinator, volumes and client.

use super::super::super::Switches;
use super::super::super::application::file_name;
use super::super::{MDS, Sizes};
use super::initiator;
use crate::actor::{Actor, StartContext};
use block::{Access, Backend, Event, Handle};
use bytes::Bytes;
use client::{Client, ClientConfig};
use host::node::{Effects, Input, Node};
use multipath::{Agent, Coordinator};
use scsi::{Command, Lun, NexusId, Notice, Port, Response, Target, TaskId};
use std::any::Any;
use std::collections::{BTreeMap, VecDeque};
use types::{ClusterId, Incarnation, Nanos, NodeId};
use volume::Volumes;
use wire::coordination::local::{FromAgent, LOCAL_VERSION, ToAgent};
use wire::coordination::{BootId, Op, Origin};

/// Starts the reason of every exit that the design provides for.
pub const GIVES_UP: &str = "the gateway gives up";
const TIMER_INTERVAL: Nanos = Nanos::from_millis(200);
const OPEN_TAG: u64 = 1 << 62;

/// Returns the name of the volume that the gateways serve.
pub fn volume_name() -> String {
    String::from_utf8_lossy(&file_name(0)).into()
}

struct Requests<'a> {
    last_number: &'a mut u64,
    to_agent: &'a mut Vec<ToAgent>,
}

impl Agent for Requests<'_> {
    fn submit(&mut self, op: Op) -> u64 {
        *self.last_number += 1;
        self.to_agent.push(ToAgent::Request { number: *self.last_number, op });
        *self.last_number
    }
}

pub struct GatewayActor {
    client: Client,
    volumes: Volumes,
    target: Target,
    coordinator: Coordinator,
    is_welcome: bool,
    is_opening: bool,
    is_stopping: bool,
    handle: Option<Handle>,
    last_number: u64,
    next_timer: Nanos,
    /// By the index of the nexus, which is also the tag of its command: its id, and the data that the command sends.
    nexuses: BTreeMap<usize, (NexusId, Bytes)>,
    pub commands: Vec<(usize, Command, Bytes)>,
    pub responses: Vec<(usize, Response)>,
    pub from_agent: Vec<FromAgent>,
    pub to_agent: Vec<ToAgent>,
    pub has_lost_agent: bool,
    pub fences: VecDeque<Incarnation>,
    pub fenced: Vec<Incarnation>,
}

pub fn start(ctx: StartContext, node: &str, switches: Switches, shares: bool) -> Result<Box<dyn Actor>, String> {
    let usual = ClientConfig::new(MDS.to_vec(), ctx.incarnation, ctx.wall.saturating_sub_unsigned(ctx.now.0));
    let config = ClientConfig { rules: switches.rules, record_max: Sizes::SMALL.record, shares, ..usual };
    let (mut client, boot) = (Client::new(config, ctx.now), ctx.boot.0.into());
    client.admission.origin = Some(Origin { name: node.into(), boot: Some(BootId(boot)) });
    volume::configure(&mut client);
    let port = 1 + node.trim_start_matches("node").parse::<u16>().map_err(|e| e.to_string())?;
    let mut target =
        Target::shared(Port { device_name: "target".into(), name: node.into(), protocol: 5, number: port });
    target.add_unit(Lun::new(0));
    let me = scsi::Gateway { port, client: ctx.incarnation.0, node: node.into(), boot };
    Ok(Box::new(GatewayActor {
        client,
        volumes: Volumes::new(ClusterId::NONE, ctx.incarnation),
        target,
        coordinator: Coordinator::new(me, switches.multipath),
        is_welcome: false,
        is_opening: false,
        is_stopping: false,
        handle: None,
        last_number: 0,
        next_timer: ctx.now,
        nexuses: BTreeMap::new(),
        commands: Vec::new(),
        responses: Vec::new(),
        from_agent: Vec::new(),
        to_agent: vec![ToAgent::Hello { version: LOCAL_VERSION }],
        has_lost_agent: false,
        fences: VecDeque::new(),
        fenced: Vec::new(),
    }))
}

impl GatewayActor {
    /// The amount of input that it has yet to handle.
    pub fn queued(&self) -> usize {
        self.commands.len() + self.from_agent.len() + self.fenced.len() + usize::from(self.has_lost_agent)
    }

    /// The number of gateways that it knows of, or 0 unless it serves the unit.
    pub fn paths(&self) -> usize {
        self.coordinator.records().map(|(_, record)| record.gateways.len()).sum()
    }

    fn shut_down(&mut self) {
        self.is_stopping = true;
        std::mem::take(&mut self.nexuses).into_values().for_each(|(nexus, _)| self.target.disconnect(nexus));
        self.target.remove_unit(Lun::new(0));
        if let Some(handle) = self.handle.take() {
            self.coordinator.remove(handle, false);
            self.volumes.close(handle);
        }
    }

    fn read_agent(&mut self) -> Result<(), String> {
        for message in std::mem::take(&mut self.from_agent) {
            match message {
                FromAgent::Welcome { lease, .. } | FromAgent::Lease(lease) => {
                    self.to_agent
                        .extend((!std::mem::replace(&mut self.is_welcome, true)).then_some(ToAgent::Evictable));
                    self.to_agent.push(ToAgent::WatchLease);
                    self.coordinator.set_lease(lease.stop_at);
                }
                FromAgent::Notice(notice) => self.coordinator.on_notice(notice, &mut self.target),
                FromAgent::Closed(reason) => return Err(reason),
                FromAgent::Stopping => self.shut_down(),
                FromAgent::Waiting(_) => {}
            }
        }
        if self.has_lost_agent { Err("the agent has exited".into()) } else { Ok(()) }
    }

    fn coordinate(&mut self, now: Nanos) -> Result<(), String> {
        let mut requests = Requests { last_number: &mut self.last_number, to_agent: &mut self.to_agent };
        self.coordinator.advance(now, &mut self.target, &mut requests).map_err(|failure| failure.to_string())?;
        for event in self.coordinator.take_events() {
            match event {
                multipath::Event::Fence(client) => self.fences.push_back(client),
                multipath::Event::Refused { reason, .. } => panic!("the unit was refused: {reason}"),
                multipath::Event::Changed { .. } => {}
            }
        }
        Ok(())
    }

    /// Returns true if anything has happened.
    fn use_storage(&mut self, now: Nanos, fx: &mut Effects) -> Result<bool, String> {
        if self.client.events().contains(&client::Event::SessionLost) {
            return Err("its storage session has ended".into());
        }
        while let Some(submission) = self.target.next_submission() {
            self.volumes.submit(submission.tag, submission.handle, submission.request);
        }
        self.client.finished().into_iter().for_each(|(ticket, result)| self.volumes.on_finished(ticket, result));
        let (operations, mut events): (Vec<_>, _) = (self.volumes.take_operations(now).collect(), Vec::new());
        self.volumes.take_events(&mut events);
        let is_busy = !(operations.is_empty() && events.is_empty());
        operations.into_iter().for_each(|(ticket, op)| self.client.submit(now, ticket, op, fx));
        for event in events {
            match event {
                Event::Completed { tag, result } => self.target.complete(tag, result),
                Event::Opened { result: Ok((handle, info)), .. } if !self.is_stopping => {
                    self.target.attach(Lun::new(0), handle, info);
                    self.coordinator.add(multipath::Unit {
                        lun: 0,
                        t10_dev_id: "disk".into(),
                        device: info.id,
                        handle,
                    });
                    self.handle = Some(handle);
                }
                Event::Opened { .. } => self.is_opening = false,
                Event::Listed { .. } | Event::Resized { .. } | Event::Fenced { .. } => {}
            }
        }
        Ok(is_busy)
    }

    fn turn(&mut self, now: Nanos, fx: &mut Effects) -> Result<(), String> {
        // As in the real loop, the client sends what it has before the gateway can notice anything.
        self.client.settle(now, fx);
        self.read_agent()?;
        std::mem::take(&mut self.fenced).into_iter().for_each(|client| self.coordinator.on_fenced(client));
        self.coordinate(now)?;
        if now >= self.next_timer {
            self.next_timer = now + TIMER_INTERVAL;
            if self.is_welcome && !self.is_stopping && !std::mem::replace(&mut self.is_opening, true) {
                self.volumes.open(OPEN_TAG, &volume_name(), Access::ReadWrite);
            }
        }
        for (index, command, data) in std::mem::take(&mut self.commands).into_iter().filter(|_| !self.is_stopping) {
            let known = self.nexuses.get(&index).map(|(nexus, _)| *nexus);
            let nexus = known.unwrap_or_else(|| self.target.connect(initiator::name(index)));
            self.nexuses.insert(index, (nexus, data));
            assert!(self.target.execute(TaskId { nexus, tag: index as u32 }, command));
        }
        loop {
            while let Some((task, notice)) = self.target.next_notice() {
                match notice {
                    Notice::NeedData(_) => self.target.supply_data(task, self.nexuses[&(task.tag as usize)].1.clone()),
                    Notice::Finished(response) => self.responses.push((task.tag as usize, response)),
                }
            }
            self.coordinate(now)?;
            if !self.use_storage(now, fx)? && !self.target.has_notices() {
                return Ok(());
            }
        }
    }
}

impl Node for GatewayActor {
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
        self.client.input(now, input, fx);
    }
    fn settle(&mut self, now: Nanos, fx: &mut Effects) {
        let has_left = |gateway: &Self| if gateway.stopped() { Err("it has left".into()) } else { Ok(()) };
        if let Err(reason) = self.turn(now, fx).and_then(|()| has_left(self)) {
            fx.fatal.get_or_insert(format!("{GIVES_UP}, because {reason}"));
        }
    }
    fn deadline(&self) -> Nanos {
        self.client.deadline().min(self.volumes.deadline()).min(self.next_timer)
    }
}

impl Actor for GatewayActor {
    fn stop(&mut self, _: Nanos, _: &mut Effects) -> bool {
        self.shut_down();
        true
    }
    fn stopped(&self) -> bool {
        self.is_stopping && self.coordinator.is_empty()
    }
    fn as_any(&mut self) -> &mut dyn Any {
        self
    }
}
