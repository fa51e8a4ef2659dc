//! Exclusive volumes under faults: guests on three gateways compete for one volume, which an operator migrates and attaches by
//! force. No guest stops writing because it has lost the volume.

mod checker;
mod faults;
mod gateway;
mod history;
mod operator;

use super::{CHUNK_BLOCKS, Cluster, ClusterConfig, MetaActor, Switches};
use crate::actor::{Actor, Role, SlotId};
use crate::network::NetConfig;
use crate::rng::Rng;
use crate::run::{Failure, Outcome, Stats};
use crate::system::System;
use crate::trace::Sink;
use crate::world::{MS, S, World};
use client::{ClientAnswer, ClientError, ClientOp};
use gateway::{Gateway, HOSTS};
use history::{CONTESTED, EXITED, Interval, Shared, Tick, VOLUMES};
use operator::Operator;
use std::rc::Rc;
use types::{BLOCK, InodeId};
use wire::LeaseKind;
use wire::names::{MetaError, MetaOp, MetaOutcome, NewInode, SetAttr};
use wire::volume::DIRECTORY;
use wire::volume::attachment::{AccessMode, AttachmentReply, Change, WriterId};

/// The rules that only this system exercises.
pub const RULES: [&str; 10] = [
    "owners_alone_write",
    "waiters_follow_owners",
    "displaced_leases_awaited",
    "displaced_sessions_blocked",
    "displaced_fences_reach_chunks",
    "claims_wait_for_writes",
    "fenced_writers_remembered",
    "claims_name_predecessors",
    "displaced_sessions_listed",
    "displacement_unbinds_session",
];

/// By then a leader is elected and the servers have registered.
const START: u64 = 1500 * MS;
const FAULT_PHASE: u64 = 15 * S;
/// No step of the operator takes longer, whatever the faults.
const STALL_LIMIT: u64 = 60 * S;
const STEP: u64 = 5 * MS;
/// The oldest guest is stopped when more run.
const GUESTS_MAX: usize = 4;

struct Run {
    world: World,
    cluster: Cluster,
    rng: Rng,
    history: Shared,
    stats: Stats,
    gateways: Vec<SlotId>,
    operator: SlotId,
    ino: InodeId,
}

/// Runs one seed. `listen` receives the trace lines.
pub fn run(seed: u64, switches: Switches, listen: Option<Sink>) -> Outcome {
    marks::take_counts();
    EXITED.take();
    let mut run = Run::new(seed, switches, listen);
    let result = run.create_volumes().and_then(|()| run.compete()).and_then(|()| run.finish());
    let Run { world, history, mut stats, .. } = run;
    let history = history.borrow();
    stats.acknowledged = history.writes.iter().filter(|write| write.acknowledged.is_some()).count() as u64;
    stats.counts.insert("guests fenced".into(), history.guests.iter().filter(|g| g.error.is_some()).count() as u64);
    stats.counts.insert("migrations".into(), history.migrations.len() as u64);
    (stats.net, stats.time, stats.coverage) = (world.network.stats, world.now(), world.coverage.clone());
    stats.coverage.collect_points();
    let detail = format!("seed {seed}; replay with: sim run --system attachment --seed {seed} --trace");
    let failure = checker::check(&history).and(result).err().map(|reason| Failure { reason, detail });
    Outcome { seed, failure, stats, hash: world.trace.value() }
}

impl Run {
    fn new(seed: u64, switches: Switches, listen: Option<Sink>) -> Run {
        let (mut rng, history) = (Rng::new(seed), Shared::default());
        let mut world = World::new(rng.next(), NetConfig::RELIABLE);
        listen.into_iter().for_each(|sink| world.trace.listen(sink));
        let mut cluster = Cluster::new(ClusterConfig { clients: 0, switches, ..ClusterConfig::default() });
        cluster.build(&mut world);
        let mut gateways = Vec::new();
        for i in 0..HOSTS.len() {
            let (host, history) = (world.add_host(), Rc::clone(&history));
            let start = move |ctx| Ok(Gateway::start(&ctx, i, switches.rules, Rc::clone(&history)));
            gateways.push(world.add_slot(&format!("gateway {i}"), Role::Client, host, 4096, Box::new(start)));
        }
        let start = move |ctx| {
            let client = gateway::new_client(&ctx, switches.rules);
            Ok(Box::new(Operator { client, call: None, reply: None }) as Box<dyn Actor>)
        };
        let host = world.add_host();
        let operator = world.add_slot("operator", Role::Client, host, 4096, Box::new(start));
        for slot in world.all_slots() {
            world.start_later(slot, if world.slot(slot).role == Role::Client { START } else { MS });
        }
        world.run_until(START + STEP);
        Run { world, cluster, rng, history, stats: Stats::default(), gateways, operator, ino: InodeId(0) }
    }

    fn create_volumes(&mut self) -> Result<(), String> {
        let new = || NewInode { mode: 0o700, uid: 0, gid: 0, mtime: None, exact: true };
        let inode = |outcome| match outcome {
            MetaOutcome::Attr { attr, .. } => Ok(attr.ino),
            other => Err(format!("unexpected reply {other:?}")),
        };
        let parent = inode(self.call(MetaOp::Mkdir { parent: volume::ROOT, name: DIRECTORY.into(), new: new() })?)?;
        for (index, name) in VOLUMES.iter().enumerate().rev() {
            let name = name.as_bytes().into();
            self.ino = inode(self.call(MetaOp::Create {
                parent,
                name,
                new: new(),
                body: None,
                layout: None,
                exclusive: true,
            })?)?;
            let size = Some(u64::from(2 * CHUNK_BLOCKS * BLOCK));
            self.call(MetaOp::Setattr { ino: self.ino, set: SetAttr { size, ..SetAttr::default() } })?;
            self.change(Change::SetMode(AccessMode::Exclusive))?;
            if index != CONTESTED {
                self.history.borrow_mut().start_guest(index - 1, index, false);
            }
        }
        Ok(())
    }

    /// Runs the operator's steps, many of them just after a fault.
    fn compete(&mut self) -> Result<(), String> {
        self.world.network.config = NetConfig::draw(&mut self.rng);
        let (end, fault_percent) = (self.world.now() + FAULT_PHASE, self.rng.range(10, 60) as u32);
        let mut current = 0;
        while self.world.now() < end {
            let any = self.rng.below(HOSTS.len() as u64) as usize;
            let next = if self.rng.percent(30) { current } else { any };
            if self.rng.percent(fault_percent) {
                let gateway = self.gateways[if self.rng.percent(70) { current } else { any }];
                *self.stats.faults.entry(faults::inject(&mut self.world, &mut self.rng, gateway)).or_default() += 1;
                self.pause(200 * MS);
            }
            current = self.act(next)?.unwrap_or(current);
            self.pause(1200 * MS);
        }
        Ok(())
    }

    /// Takes one step of the operator. Returns the gateway of the guest that it has started.
    fn act(&mut self, gateway: usize) -> Result<Option<usize>, String> {
        let (owner, is_migrating) = (HOSTS[gateway].to_owned(), self.is_migrating());
        match self.rng.below(10) {
            0..6 if is_migrating => {
                let change = if self.rng.percent(70) { Change::FinishMigration } else { Change::AbortMigration };
                return self.fence(change).map(|()| None);
            }
            0..3 => {
                // A guest may start before the command has returned.
                if self.rng.percent(30) {
                    self.start_guest(gateway, false);
                }
                self.fence(Change::Attach { owner, force: true })?;
                if self.rng.percent(50) {
                    self.pause(500 * MS);
                }
            }
            3 => {
                self.fence(Change::Detach { force: true, exited: None })?;
                self.start_guest((gateway + 1) % 2, false);
            }
            4 | 5 => {
                let start = self.history.borrow_mut().tick();
                if self.change(Change::BeginMigration { target: owner })?.attachment.target.is_some() {
                    self.history.borrow_mut().migrations.push(Interval { start, end: Tick::MAX });
                }
            }
            6 => {
                self.start_guest(gateway, true);
                return Ok(None);
            }
            7 | 8 => self.stop_guests(0),
            _ => {}
        }
        self.start_guest(gateway, false);
        Ok(Some(gateway))
    }

    /// Ends the faults. A new guest must then get the volume, and the other volumes must still work.
    fn finish(&mut self) -> Result<(), String> {
        self.world.clear_faults();
        self.fence(Change::Attach { owner: HOSTS[0].into(), force: true })?;
        let (last, since) = (self.start_guest(0, false), self.history.borrow_mut().tick());
        let have_written = |run: &mut Run| {
            let history = run.history.borrow();
            // A guest that was still opening the volume may have got it first.
            let is_served = (HOSTS.len()..=last).any(|guest| history.has_written(guest, since));
            is_served && (0..HOSTS.len()).all(|guest| history.has_written(guest, since))
        };
        self.wait("the guests to write after the last fault", have_written)?;
        self.pause(2 * S);
        if let Some(violation) = self.world.violations().first() {
            return Err(violation.clone());
        }
        let leader = faults::leader(&mut self.world).and_then(|slot| self.world.node::<MetaActor>(slot));
        leader.map_or(Ok(()), |leader| leader.0.state().check())
    }

    fn is_migrating(&self) -> bool {
        self.history.borrow().migrations.last().is_some_and(|migration| migration.end == Tick::MAX)
    }

    fn start_guest(&mut self, gateway: usize, is_reader: bool) -> usize {
        self.stop_guests(GUESTS_MAX - 1);
        let guest = self.history.borrow_mut().start_guest(gateway, CONTESTED, is_reader);
        self.world.note(|| format!("GUEST {guest} starts on gateway {gateway}; reader: {is_reader}"));
        self.world.wake(self.gateways[gateway]);
        guest
    }

    fn stop_guests(&mut self, kept: usize) {
        let mut history = self.history.borrow_mut();
        let running = history.guests.iter().enumerate().filter(|(_, g)| g.volume == CONTESTED && !g.has_exited);
        for guest in Vec::from_iter(running.map(|(guest, _)| guest).rev().skip(kept)) {
            self.world.note(|| format!("GUEST {guest} exits"));
            history.exit(guest);
        }
    }

    /// Runs a command that takes the volume from writers, and records which it has fenced by its return.
    fn fence(&mut self, change: Change) -> Result<(), String> {
        let start = self.history.borrow_mut().tick();
        self.history.borrow_mut().fences.push(Interval { start, end: Tick::MAX });
        let AttachmentReply { attachment, .. } = self.change(change)?;
        let (mut pending, limit) = (attachment.fencing.clone(), self.world.now() + STALL_LIMIT);
        while !pending.is_empty() {
            if self.world.now() > limit {
                return Err(format!("stall: sessions {pending:?} have not been fenced"));
            }
            self.pause(40 * MS);
            let now = self.ask(MetaOp::Attachment { ino: self.ino })?.attachment;
            pending.retain(|session| now.fencing.contains(session));
        }
        let history = &mut *self.history.borrow_mut();
        let end = history.tick();
        self.world.note(|| format!("COMMAND from {start} returns at {end}"));
        for interval in history.fences.iter_mut().chain(&mut history.migrations) {
            interval.end = interval.end.min(end);
        }
        for (pid, guest) in history.guests.iter_mut().enumerate() {
            let is_it = |id: &WriterId| matches!(id, WriterId::Process { pid: other, .. } if *other == pid as u32);
            let was_writer =
                guest.volume == CONTESTED && !guest.is_reader && guest.admitted.is_some_and(|at| at < start);
            if was_writer && !attachment.writers().any(|writer| is_it(&writer.id)) {
                guest.fenced.get_or_insert(end);
            }
        }
        Ok(())
    }

    fn change(&mut self, change: Change) -> Result<AttachmentReply, String> {
        self.world.note(|| format!("COMMAND {change:?}"));
        self.ask(MetaOp::ChangeAttachment { ino: self.ino, volume: "volume".into(), change: Box::new(change) })
    }

    fn ask(&mut self, op: MetaOp) -> Result<AttachmentReply, String> {
        match self.call(op)? {
            MetaOutcome::Attachment(reply) => Ok(*reply),
            other => Err(format!("unexpected reply {other:?}")),
        }
    }

    /// Runs an operation, and repeats it if the operator's session has ended.
    fn call(&mut self, op: MetaOp) -> Result<MetaOutcome, String> {
        fn operator(run: &mut Run) -> &mut Operator {
            run.world.node(run.operator).expect("no fault stops the operator")
        }
        loop {
            operator(self).call = Some(ClientOp::Meta { op: op.clone(), want: LeaseKind::None });
            self.world.wake(self.operator);
            self.wait("a reply to the operator", |run| operator(run).reply.is_some())?;
            match operator(self).reply.take() {
                Some(Ok(ClientAnswer::Meta(outcome))) => return Ok(outcome),
                Some(Err(ClientError::SessionLost | ClientError::Meta(MetaError::SessionGone))) => {}
                other => return Err(format!("{op:?} failed: {other:?}")),
            }
        }
    }

    fn wait(&mut self, what: &str, is_done: impl Fn(&mut Run) -> bool) -> Result<(), String> {
        let limit = self.world.now() + STALL_LIMIT;
        while !is_done(self) {
            if self.world.now() > limit {
                return Err(format!("stall: waited in vain for {what}"));
            }
            self.step();
        }
        Ok(())
    }

    fn pause(&mut self, at_most: u64) {
        (0..=self.rng.below(at_most / STEP)).for_each(|_| self.step());
    }

    fn step(&mut self) {
        let before = self.history.borrow_mut().tick();
        self.world.run_until(self.world.now() + STEP);
        for session in self.cluster.take_ended_sessions() {
            self.history.borrow_mut().session_ends.entry(session).or_insert(before);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns, for each chunk of the contested volume, whether it has exactly three replicas, one of them on `host`.
    fn local_chunks(run: &mut Run, host: &str) -> Vec<bool> {
        let leader = faults::leader(&mut run.world).and_then(|slot| run.world.node::<MetaActor>(slot));
        let state = leader.expect("no fault deposes the leader").0.state();
        let is_local = |member: &types::Member| state.server(member.cs).is_some_and(|server| server.host == host);
        let views = (0..2).filter_map(|index| Some(state.chunk(state.chunk_at(run.ino, index)?)?.view));
        views.map(|view| view.members.len() == 3 && view.members.iter().any(is_local)).collect()
    }

    #[test]
    fn replicas_are_created_beside_the_writer_and_follow_it() {
        let mut moved = 0;
        for seed in 1..=3 {
            let mut run = Run::new(seed, Switches::ALL, None);
            run.create_volumes().unwrap();
            run.start_guest(0, false);
            run.wait("both chunks to be written", |run| local_chunks(run, HOSTS[0]).len() == 2).unwrap();
            assert!(local_chunks(&mut run, HOSTS[0])[1], "the second chunk was allocated for the writer");
            // The first came with the file, which had no writer then.
            run.wait("the first chunk to follow", |run| local_chunks(run, HOSTS[0]) == [true; 2]).unwrap();

            moved += local_chunks(&mut run, HOSTS[2]).iter().filter(|is_local| !**is_local).count();
            run.fence(Change::Attach { owner: HOSTS[2].into(), force: true }).unwrap();
            run.start_guest(2, false);
            run.wait("the replicas to follow", |run| local_chunks(run, HOSTS[2]) == [true; 2]).unwrap();
            checker::check(&run.history.borrow()).unwrap();
        }
        assert!(moved > 0, "these seeds placed all replicas on the second host by chance");
    }
}
