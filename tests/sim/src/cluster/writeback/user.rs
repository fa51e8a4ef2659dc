//! A client process with one application, which draws its own operations and caches attributes as a kernel does.

use super::checker::{ProcessHistory, Record};
use super::guard::Log;
use super::model::{Answer, Name, Op, Tag};
use crate::actor::{Actor, StartContext};
use crate::rng::Rng;
use crate::world::MS;
use client::{Client, ClientAnswer, ClientConfig, ClientError, ClientOp, Event};
use host::node::{Effects, Input, Node};
use replica::rules::Rules;
use std::any::Any;
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use types::{Incarnation, InodeId, MdsId, Nanos, NodeId};
use wire::LeaseKind;
use wire::names::{FileKind, MetaError, MetaOp, MetaOutcome, NewInode, RenameMode, SetAttr};

const NAMES: u64 = 6;
const TICKET: u64 = 1;
const BACKGROUND_TICKET: u64 = 2;
const CALL_TICKET: u64 = 3;
const IGNORED_TICKET: u64 = 4;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Phase {
    #[default]
    Working,
    /// The clients do only what a scenario tells them.
    Scripted,
    Syncing,
    /// One client reads everything that has been published.
    Reading,
}

#[derive(Clone, Copy, Debug)]
pub struct Known {
    tag: Tag,
    ino: InodeId,
    is_directory: bool,
}

/// What all processes record.
#[derive(Default)]
pub struct History {
    pub processes: Vec<ProcessHistory>,
    pub phase: Phase,
    /// The clients log their changes, and a guard replays those of a killed one.
    pub has_guards: bool,
    /// For each killed process, the files that it had written and closed since its last loss.
    closed: BTreeMap<usize, Vec<(Known, u64)>>,
    pub counts: BTreeMap<&'static str, u64>,
    clock: u64,
    last_tag: Tag,
    /// The inodes that their creators have synced. Others could have found them by name.
    published: Vec<Known>,
    /// For each file whose content was synced without an error, when it was written.
    synced_writes: BTreeMap<Tag, u64>,
    /// The reads that found a file empty, with their start.
    empty_reads: Vec<(Tag, u64)>,
    garbled: Option<Tag>,
}
pub type Shared = Rc<RefCell<History>>;

impl History {
    fn tick(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }
    /// Records the end of a replay. After a complete one, the death of the process has lost nothing.
    pub fn on_replayed(&mut self, process: usize, is_complete: bool) {
        *self.counts.entry(if is_complete { "complete replays" } else { "replays after a revocation" }).or_default() +=
            1;
        if is_complete {
            self.processes[process].losses.pop();
            for (file, written) in self.closed.remove(&process).unwrap_or_default() {
                self.synced_writes.insert(file.tag, written);
                self.published.push(file);
            }
        }
    }
    /// Checks that a file has all of its content or none, and all from its write on if that was never reported as lost.
    pub fn check_content(&self) -> Result<(), String> {
        let is_stale = |(tag, begin): &&(Tag, u64)| self.synced_writes.get(tag).is_some_and(|written| written < begin);
        match (self.garbled, self.empty_reads.iter().find(is_stale)) {
            (Some(tag), _) => Err(format!("file {tag} has wrong content")),
            (_, Some((tag, begin))) => {
                Err(format!("a read at {begin} found file {tag} empty, although its write was not lost"))
            }
            _ => Ok(()),
        }
    }
}

/// Files with odd tags are too large for inline data.
fn content(tag: Tag) -> Vec<u8> {
    tag.to_le_bytes().repeat(if tag % 2 == 1 { 700 } else { 20 })
}

#[derive(Clone, Copy, Debug)]
pub enum Step {
    Names(Op),
    Write(Known),
    /// The part of `close` that reports errors.
    WriteOut(Known),
    Close(Known),
    Read(Known),
}

pub struct User {
    pub client: Client,
    history: Shared,
    process: usize,
    rng: Rng,
    is_writeback: bool,
    /// The inodes that it has created or looked up, newest last.
    known: Vec<Known>,
    /// The names that it has created, newest last.
    names: Vec<Name>,
    /// What it has created, and written at which time, since its last sync.
    unsynced: Vec<(Known, Option<u64>)>,
    /// The files that it has written and closed since its last loss, with the time of the `close`.
    closed: Vec<(Known, u64)>,
    /// Cached groups with their expiry.
    cache: BTreeMap<InodeId, (Tag, u32, Nanos)>,
    plan: VecDeque<Step>,
    running: Option<(Step, u64)>,
    /// A scenario's operation that is outside the history, and then its result.
    call: Option<ClientOp>,
    pub reply: Option<Result<ClientAnswer, ClientError>>,
    /// Such an operation whose result is ignored.
    pub background: Option<ClientOp>,
    /// The number of calls that did not end at once.
    pub waited_calls: u32,
    next_at: Nanos,
    /// The phase whose last steps have been planned.
    planned: Phase,
    /// How often it works on other clients' inodes, in percent.
    curiosity: u32,
    changes: u64,
}

pub fn new_client(ctx: &StartContext, id: Incarnation, rules: Rules, may_cache: bool) -> Client {
    let mds = (1..=super::super::METADATA_SERVERS).map(MdsId).collect();
    let config = ClientConfig::new(mds, id, ctx.wall.saturating_sub_unsigned(ctx.now.0));
    Client::new(ClientConfig { may_cache, rules, ..config }, ctx.now)
}

impl User {
    pub fn start(ctx: StartContext, rules: Rules, is_writeback: bool, log: &Log, history: Shared) -> Box<dyn Actor> {
        let (mut client, mut rng) = (new_client(&ctx, ctx.incarnation, rules, true), Rng::new(ctx.seed));
        let process = history.borrow().processes.len();
        if is_writeback {
            client.enable_metadata_writeback();
        }
        if is_writeback && history.borrow().has_guards {
            client.log_changes_to(log.open(process));
        }
        history.borrow_mut().processes.push(ProcessHistory::default());
        Box::new(User {
            client,
            history,
            process,
            curiosity: if is_writeback { rng.below(8) as u32 } else { 70 },
            rng,
            is_writeback,
            known: vec![Known { tag: 0, ino: meta_state::ROOT, is_directory: true }],
            names: Vec::new(),
            unsynced: Vec::new(),
            closed: Vec::new(),
            cache: BTreeMap::new(),
            plan: VecDeque::new(),
            running: None,
            call: None,
            reply: None,
            background: None,
            waited_calls: 0,
            next_at: ctx.now + Nanos(50 * MS),
            planned: Phase::Working,
            changes: 0,
        })
    }
    /// The number of changes that it has acknowledged from memory.
    pub fn changes(&self) -> u64 {
        self.changes
    }
    /// Adds steps, which may name any published inode.
    pub fn enqueue(&mut self, steps: impl IntoIterator<Item = Step>) {
        self.known.splice(1..1, self.history.borrow().published.clone());
        self.plan.extend(steps);
        self.next_at = Nanos::ZERO;
    }
    /// Starts an operation that the history does not record. Its result appears in `reply`.
    pub fn call(&mut self, op: ClientOp) {
        (self.call, self.next_at) = (Some(op), Nanos::ZERO);
    }
    /// The inode that it has created or looked up last.
    pub fn newest(&self) -> Known {
        self.known[self.known.len() - 1]
    }
    pub fn is_running(&self) -> bool {
        self.running.is_some()
    }
    pub fn has_finished(&self, phase: Phase) -> bool {
        self.planned == phase && self.plan.is_empty() && self.running.is_none()
    }

    /// Picks an inode, preferring the newest.
    fn pick(&mut self, needs_directory: bool) -> Known {
        let history = self.history.borrow();
        let source = if self.rng.percent(self.curiosity) { &history.published } else { &self.known };
        let mut all = source.iter().rev().filter(|known| known.is_directory || !needs_directory);
        let picked = all
            .clone()
            .nth(self.rng.skewed(if needs_directory { 4 } else { 8 }) as usize)
            .or(all.next())
            .copied()
            .unwrap_or(self.known[0]);
        if self.known.iter().all(|known| known.tag != picked.tag) {
            self.known.insert(1, picked);
        }
        picked
    }
    fn new_name(&mut self) -> Name {
        let directory = self.pick(true).tag;
        (directory, b'a' + self.rng.below(if directory == 0 { 4 * NAMES } else { NAMES }) as u8)
    }
    fn old_name(&mut self) -> Name {
        let recent = self.names.iter().rev().nth(self.rng.skewed(6) as usize).copied();
        recent.filter(|_| self.rng.percent(70)).unwrap_or_else(|| self.new_name())
    }
    fn draw(&mut self) -> Step {
        let tag = self.history.borrow().last_tag + 1;
        self.history.borrow_mut().last_tag = tag;
        // The client without write-back mostly looks, and keeps looking at what it has cached.
        let lowest = if self.is_writeback || self.rng.percent(25) { 0 } else { 66 };
        let dice = self.rng.range(lowest, 100);
        Step::Names(match dice {
            0..12 => Op::Create { name: self.new_name(), tag, is_directory: true },
            12..28 => Op::Create { name: self.new_name(), tag, is_directory: false },
            28..36 => Op::Remove { name: self.old_name(), is_directory: dice < 31 },
            36..44 => Op::Rename { from: self.old_name(), to: self.new_name() },
            44 => Op::Link { name: self.new_name(), tag: self.pick(false).tag },
            45..62 => Op::SetGroup { tag: self.pick(false).tag, group: tag },
            62..66 => Op::Sync,
            66..82 => Op::Stat { tag: self.pick(false).tag },
            82..90 => Op::Lookup { name: self.old_name() },
            90..94 => Op::List { tag: self.pick(true).tag },
            _ => match self.pick(false) {
                file if !file.is_directory => return Step::Read(file),
                directory => Op::List { tag: directory.tag },
            },
        })
    }
    fn next_step(&mut self) -> Option<Step> {
        let phase = self.history.borrow().phase;
        if self.plan.is_empty() && std::mem::replace(&mut self.planned, phase) != phase {
            if phase == Phase::Syncing {
                self.plan.push_back(Step::Names(Op::Sync));
            } else if phase == Phase::Reading && !self.is_writeback {
                self.known.extend(&self.history.borrow().published);
                for known in self.history.borrow().published.iter().chain(&self.known[..1]) {
                    let last =
                        if known.is_directory { Step::Names(Op::List { tag: known.tag }) } else { Step::Read(*known) };
                    self.plan.extend([Step::Names(Op::Stat { tag: known.tag }), last]);
                }
            }
        }
        self.plan.pop_front().or_else(|| (phase == Phase::Working).then(|| self.draw()))
    }

    fn ino(&self, tag: Tag) -> InodeId {
        self.known.iter().find(|known| known.tag == tag).expect("operations name only known inodes").ino
    }
    fn prepare_op(&mut self, op: Op) -> ClientOp {
        let entry = |(directory, name): Name| (self.ino(directory), vec![name]);
        let mut want = LeaseKind::None;
        let op = match op {
            Op::Create { name, tag, is_directory } => {
                let ((parent, name), new) =
                    (entry(name), NewInode { mode: 0o755, uid: tag, gid: 0, mtime: None, exact: true });
                want = if is_directory { LeaseKind::None } else { LeaseKind::Write };
                let kind = if is_directory { FileKind::Dir } else { FileKind::File };
                MetaOp::MakeNode { parent, name, new, umask: 0, kind, rdev: 0 }
            }
            Op::Link { name, tag } => MetaOp::Link { ino: self.ino(tag), parent: entry(name).0, name: entry(name).1 },
            Op::Remove { name, is_directory: true } => MetaOp::Rmdir { parent: entry(name).0, name: entry(name).1 },
            Op::Remove { name, .. } => MetaOp::Unlink { parent: entry(name).0, name: entry(name).1, keep: false },
            Op::Rename { from, to } => {
                let ((parent, name), (to_parent, to_name)) = (entry(from), entry(to));
                MetaOp::Rename { parent, name, to_parent, to_name, mode: RenameMode::Replace, keep: false }
            }
            Op::SetGroup { tag, group } => {
                MetaOp::Setattr { ino: self.ino(tag), set: SetAttr { gid: Some(group), ..SetAttr::default() } }
            }
            Op::Stat { tag } => MetaOp::Getattr { ino: self.ino(tag) },
            Op::Lookup { name } => MetaOp::Lookup { parent: entry(name).0, name: entry(name).1 },
            Op::List { tag } => MetaOp::Readdir { ino: self.ino(tag), after: Vec::new(), limit: 100 },
            Op::Sync if self.rng.percent(30) || self.planned != Phase::Working => return ClientOp::SyncAll,
            Op::Sync => return ClientOp::Flush { ino: Some(self.newest().ino) },
        };
        ClientOp::Meta { op, want }
    }

    fn begin(&mut self, step: Step, now: Nanos, fx: &mut Effects) {
        let begin = self.history.borrow_mut().tick();
        let op = match step {
            Step::Write(file) => {
                ClientOp::Write { ino: file.ino, offset: 0, data: content(file.tag).into(), buffered: true }
            }
            Step::WriteOut(file) => ClientOp::WriteOut { ino: file.ino },
            Step::Close(file) => {
                self.client.release_new_file(file.ino);
                return;
            }
            Step::Read(file) => ClientOp::Read { ino: file.ino, offset: 0, length: 8192 },
            Step::Names(op) => {
                let mut record = Record { op, answer: Answer::Unknown, begin, end: u64::MAX, is_cached: false };
                if let Op::Stat { tag } = op
                    && let Some(&(tag, group, _)) = self.cache.get(&self.ino(tag)).filter(|cached| now < cached.2)
                {
                    let end = self.history.borrow_mut().tick();
                    record = Record { answer: Answer::Inode { tag, group }, end, is_cached: true, ..record };
                }
                fx.log.push(format!("process {} begins {record:?}", self.process));
                let is_cached = record.is_cached;
                self.history.borrow_mut().processes[self.process].records.push(record);
                if is_cached {
                    return;
                }
                match op {
                    Op::Remove { .. } | Op::Rename { .. } => self.cache.clear(),
                    Op::SetGroup { tag, .. } => _ = self.cache.remove(&self.ino(tag)),
                    _ => {}
                }
                self.prepare_op(op)
            }
        };
        self.running = Some((step, begin));
        self.client.submit(now, TICKET, op, fx);
    }

    fn finish(&mut self, (step, begin): (Step, u64), result: Result<ClientAnswer, ClientError>, now: Nanos) {
        let shared = Rc::clone(&self.history);
        let history = &mut *shared.borrow_mut();
        let end = history.tick();
        match (step, &result) {
            (Step::Write(file), Ok(_)) => self
                .unsynced
                .iter_mut()
                .filter(|(known, _)| known.tag == file.tag)
                .for_each(|entry| entry.1 = Some(end)),
            (Step::WriteOut(file), Ok(_))
                if self.unsynced.iter().any(|(known, written)| known.tag == file.tag && written.is_some()) =>
            {
                self.closed.push((file, end))
            }
            (Step::Read(file), Ok(ClientAnswer::Data(data))) if data.is_empty() => {
                history.empty_reads.push((file.tag, begin))
            }
            (Step::Read(file), Ok(ClientAnswer::Data(data))) if *data != content(file.tag) => {
                history.garbled = Some(file.tag)
            }
            _ => {}
        }
        let Step::Names(op) = step else { return };
        let answer = match (op, result) {
            (Op::Sync, result) => self.on_synced(result, history),
            (_, Ok(ClientAnswer::Meta(MetaOutcome::Attr { attr, .. }))) if attr.nlink == 0 => Answer::Refused,
            (_, Ok(ClientAnswer::Meta(MetaOutcome::Attr { attr, .. }))) => {
                let known = Known { tag: attr.uid, ino: attr.ino, is_directory: attr.kind == FileKind::Dir };
                self.cache.insert(attr.ino, (attr.uid, attr.gid, now + self.client.attr_cache_ttl(attr.ino, now)));
                self.on_inode(op, known, attr.gid, history.has_guards)
            }
            (_, Ok(ClientAnswer::Meta(MetaOutcome::Names { entries, .. }))) => {
                Answer::Names(entries.iter().map(|e| e.name[0]).collect())
            }
            (_, Ok(_)) => Answer::Done,
            (_, Err(ClientError::Meta(error))) if error != MetaError::SessionGone => Answer::Refused,
            (_, Err(_)) => Answer::Unknown,
        };
        if let Some(record) = history.processes[self.process].records.last_mut() {
            (record.answer, record.end) = (answer, end);
        }
    }
    fn on_inode(&mut self, op: Op, known: Known, group: u32, has_guards: bool) -> Answer {
        if self.known.iter().all(|other| other.tag != known.tag) {
            self.known.push(known);
        }
        match op {
            Op::Create { name, .. } => {
                self.names.push(name);
                self.unsynced.push((known, None));
                if !known.is_directory {
                    self.plan.push_back(Step::Write(known));
                    if self.rng.percent(70) {
                        self.plan.extend(has_guards.then_some(Step::WriteOut(known)));
                        self.plan.push_back(Step::Close(known));
                    }
                }
                Answer::Done
            }
            Op::Stat { .. } | Op::Lookup { .. } => Answer::Inode { tag: known.tag, group },
            _ => Answer::Done,
        }
    }
    fn on_synced(&mut self, result: Result<ClientAnswer, ClientError>, history: &mut History) -> Answer {
        // A flush of one file covers the content of only that one.
        let is_covered = |known: &Known| match &result {
            Ok(ClientAnswer::Synced(losses)) => losses.is_empty(),
            Ok(_) => self.known.last().is_some_and(|last| last.tag == known.tag),
            Err(_) => false,
        };
        for (known, written) in std::mem::take(&mut self.unsynced) {
            history.synced_writes.extend(written.filter(|_| is_covered(&known)).map(|at| (known.tag, at)));
            history.published.extend(result.is_ok().then_some(known));
        }
        if result.is_ok() { Answer::Done } else { Answer::Unknown }
    }

    /// Takes the client's events, counters and results.
    fn collect(&mut self, now: Nanos, fx: &mut Effects) {
        let stats = self.client.writeback_stats();
        let mut history = self.history.borrow_mut();
        *history.counts.entry("changes acknowledged from memory").or_default() += stats.changes - self.changes;
        self.changes = stats.changes;
        while (history.processes[self.process].losses.len() as u64) < stats.losses {
            let learned = history.tick();
            history.processes[self.process].losses.push(learned);
            *history.counts.entry("losses that a client survived").or_default() += 1;
            self.cache.clear();
            self.closed.clear();
        }
        drop(history);
        for (ticket, result) in self.client.finished() {
            if ticket == TICKET {
                let running = self.running.take().expect("one operation is in flight");
                self.finish(running, result, now);
            } else if ticket == CALL_TICKET {
                self.reply = Some(result);
            }
        }
        for event in self.client.events() {
            if let Event::Forget { number, inos } = event {
                inos.iter().for_each(|ino| _ = self.cache.remove(ino));
                self.client.submit(now, BACKGROUND_TICKET, ClientOp::Forgotten { number }, fx);
            }
        }
    }
}

impl Drop for User {
    fn drop(&mut self) {
        if self.is_writeback {
            let mut history = self.history.borrow_mut();
            history.processes[self.process].losses.push(u64::MAX);
            history.closed.insert(self.process, std::mem::take(&mut self.closed));
        }
    }
}

impl Node for User {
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
        self.collect(now, fx);
    }
    fn settle(&mut self, now: Nanos, fx: &mut Effects) {
        if let Some(op) = self.background.take() {
            self.client.submit(now, IGNORED_TICKET, op, fx);
        }
        if let Some(op) = self.call.take() {
            self.client.submit(now, CALL_TICKET, op, fx);
            self.collect(now, fx);
            self.waited_calls += u32::from(self.reply.is_none());
        }
        self.client.settle(now, fx);
        self.collect(now, fx);
        if self.running.is_none() && now >= self.next_at {
            let step = self.next_step();
            step.into_iter().for_each(|step| self.begin(step, now, fx));
            self.collect(now, fx);
            let is_in_burst =
                !self.plan.is_empty() || (step.is_some() && self.rng.percent(if self.is_writeback { 80 } else { 50 }));
            self.next_at = now + Nanos(if is_in_burst { MS / 10 } else { self.rng.range(10 * MS, 400 * MS) });
        }
    }
    fn deadline(&self) -> Nanos {
        self.client.deadline().min(if self.running.is_none() { self.next_at } else { Nanos::NEVER })
    }
}

impl Actor for User {
    fn as_any(&mut self) -> &mut dyn Any {
        self
    }
}
