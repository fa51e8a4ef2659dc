//! A running gateway: the iSCSI server with its connection to the host agent.

use crate::restart::Predecessor;
use block::Backend;
use gateway::{ConnectionCounts, Gauge, Server};
use iscsi::Engine;
use net::Stop;
use scsi::Record;
use session::agent::{Event, Op, Session};
use session::cluster::ClusterSpec;
use session::leader::{Leader, unexpected};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};
use types::Incarnation;
use wire::coordination::Epoch;
use wire::coordination::query::Answer;
use wire::volume::LunEvent;

/// The interval of the coordinator's timers.
const BUSY_INTERVAL: Duration = Duration::from_millis(100);
const FENCE_POLL_INTERVAL: Duration = Duration::from_millis(20);
const FENCE_REPORT_INTERVAL: Duration = Duration::from_secs(10);

struct AgentLink(Session);

impl multipath::Agent for AgentLink {
    fn submit(&mut self, op: Op) -> u64 {
        self.0.submit(op).expect("the names and records of LUNs are within the lock manager's limits")
    }
}

/// The gateway's part in the lockspaces of its LUNs.
pub struct Membership {
    at: ClusterSpec,
    agent: AgentLink,
    fenced: (Sender<Incarnation>, Receiver<Incarnation>),
    waker: Stop,
    is_agent_stopping: bool,
    changes: Vec<(u8, LunEvent)>,
}

impl Membership {
    pub fn new(at: &ClusterSpec, mut session: Session, waker: Stop) -> Membership {
        session.set_evictable();
        let (agent, fenced, changes) = (AgentLink(session), channel(), Vec::new());
        Membership { at: at.clone(), agent, fenced, waker, is_agent_stopping: false, changes }
    }

    /// An error is the reason why the gateway cannot go on.
    fn run(&mut self, engine: &mut Engine, is_readable: bool) -> Result<(), String> {
        if is_readable || self.agent.0.poll_timeout() <= Duration::from_millis(1) {
            while let Some(event) = self.agent.0.next_event(Some(Duration::ZERO)).map_err(|e| e.to_string())? {
                match event {
                    Event::Notice(notice) => engine.on_notice(notice),
                    Event::Suspended => {
                        tracing::warn!(
                            "the node's lease has lapsed; no command runs until a metadata leader renews it"
                        );
                        engine.set_suspended(true);
                    }
                    Event::Resumed => {
                        tracing::info!("the node's lease was renewed");
                        engine.set_suspended(false);
                    }
                    Event::Stopping => self.is_agent_stopping = true,
                }
            }
        }
        let now = host::clock::now();
        self.fenced.1.try_iter().for_each(|client| engine.on_fenced(client));
        for event in engine.coordinate(now, self.agent.0.lease().stop_at, &mut self.agent).map_err(|e| e.to_string())? {
            match event {
                multipath::Event::Fence(client) => {
                    self.fence(client).map_err(|e| format!("a thread cannot start: {e}"))?
                }
                multipath::Event::Changed { lun, event } => self.changes.push((lun, event)),
                multipath::Event::Refused { .. } => {}
            }
        }
        self.agent.0.send_queued();
        Ok(())
    }

    /// Fences another gateway in a thread, because the requests to the leader block.
    fn fence(&self, client: Incarnation) -> io::Result<()> {
        tracing::warn!("another gateway has gone without leaving; commands wait until it is fenced");
        let (at, done, waker) = (self.at.clone(), self.fenced.0.clone(), self.waker.clone());
        let run = move || {
            let (mut leader, mut reported) = (None, Instant::now());
            loop {
                let open = leader.take().map_or_else(|| Leader::open(&at), Ok);
                let obstacle = match open.and_then(|open| leader.insert(open).replace_client(client)) {
                    Ok(Answer::Done) => break,
                    Ok(Answer::Pending(Some(delay))) => delay.to_string(),
                    Ok(other) => unexpected(&other).to_string(),
                    Err(e) => format!("{e:#}"),
                };
                if reported.elapsed() > FENCE_REPORT_INTERVAL {
                    tracing::warn!("the fence of another gateway is not complete, because {obstacle}");
                    reported = Instant::now();
                }
                std::thread::sleep(FENCE_POLL_INTERVAL);
            }
            _ = done.send(client);
            waker.wake();
        };
        std::thread::Builder::new().name("fence".into()).spawn(run).map(drop)
    }
}

pub struct TargetServer {
    pub iscsi: iscsi::Server,
    /// `None` without an agent, and once the lockspaces have been left.
    membership: Option<Membership>,
    epoch: Option<Epoch>,
    was_ready: bool,
    is_stopping: bool,
    is_agent_stopping: bool,
}

impl TargetServer {
    pub fn new(
        mut iscsi: iscsi::Server,
        membership: Option<Membership>,
        epoch: Option<Epoch>,
        was_ready: bool,
    ) -> io::Result<TargetServer> {
        membership.iter().try_for_each(|membership| iscsi.watch(&membership.agent.0))?;
        Ok(TargetServer { iscsi, membership, epoch, was_ready, is_stopping: false, is_agent_stopping: false })
    }

    pub fn is_agent_stopping(&self) -> bool {
        self.is_agent_stopping
    }

    pub fn take_changes(&mut self) -> Vec<(u8, LunEvent)> {
        self.membership.as_mut().map(|membership| std::mem::take(&mut membership.changes)).unwrap_or_default()
    }

    /// Restarts the gateway. Returns the error that ends it instead if it was stopping anyway.
    pub fn give_up(&self, reason: &str) -> io::Error {
        if self.is_stopping {
            return io::Error::other(format!(
                "the gateway has stopped without leaving its lockspaces, because {reason}"
            ));
        }
        let (portals, epoch, was_ready) = (self.iscsi.portals(), self.epoch, self.was_ready);
        let error = Predecessor { reason: reason.into(), portals, epoch, was_ready }.restart();
        io::Error::other(format!("the gateway has to restart because {reason}, but cannot: {error}"))
    }
}

impl AsFd for TargetServer {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.iscsi.as_fd()
    }
}

impl Server for TargetServer {
    fn on_event(&mut self, backend: &mut dyn Backend, event: block::Event) {
        self.iscsi.on_event(backend, event);
    }

    fn poll(&mut self, backend: &mut dyn Backend, now: Instant) -> io::Result<()> {
        self.was_ready |= self.iscsi.engine().is_ready();
        let Some(membership) = &mut self.membership else { return self.iscsi.poll(backend, now) };
        let run = |engine: &mut Engine, is_readable| membership.run(engine, is_readable).map_err(io::Error::other);
        let result = self.iscsi.poll_with(backend, now, run);
        self.is_agent_stopping = membership.is_agent_stopping;
        if self.iscsi.is_finished() && membership.changes.is_empty() {
            // A stopping agent waits for the connection to close, but need not wait for the last flush.
            self.membership = None;
        }
        if self.is_agent_stopping {
            self.shut_down(backend);
        }
        result.map_err(|e| self.give_up(&e.to_string()))
    }

    fn deadline(&self) -> Option<Instant> {
        let is_busy = self.iscsi.engine().coordinator().is_some_and(multipath::Coordinator::is_busy);
        let limit = self.membership.as_ref().map(|membership| membership.agent.0.poll_timeout());
        let limit = limit.map(|limit| limit.min(if is_busy { BUSY_INTERVAL } else { Duration::from_secs(1) }));
        self.iscsi.deadline().into_iter().chain(limit.map(|limit| Instant::now() + limit)).min()
    }

    fn shut_down(&mut self, backend: &mut dyn Backend) {
        self.is_stopping = true;
        self.iscsi.shut_down(backend);
    }

    fn is_finished(&self) -> bool {
        self.iscsi.is_finished()
    }

    fn connections(&self) -> ConnectionCounts {
        self.iscsi.connections()
    }

    fn gauges(&self) -> Vec<Gauge> {
        let Some(coordinator) = self.iscsi.engine().coordinator() else { return Vec::new() };
        let gauge = |name, help, value: fn(&Record) -> usize| {
            let values = coordinator.records().map(|(lun, record)| (lun.into(), value(record) as u64)).collect();
            Gauge { name, help, label: "lun", values }
        };
        vec![
            gauge("gateway_lun_paths", "Gateways that serve the LUN.", |record| record.gateways.len()),
            gauge("gateway_lun_optimized_port", "The port of the optimised path.", |record| {
                record.optimized.unwrap_or(0).into()
            }),
            gauge("gateway_lun_registrations", "Registered I_T nexuses.", |record| {
                record.persistent.registrations.len()
            }),
            gauge("gateway_lun_reservation_type", "The type of the persistent reservation, or 0.", |record| {
                record.persistent.reservation.as_ref().map_or(0, |held| held.kind as usize)
            }),
        ]
    }
}
