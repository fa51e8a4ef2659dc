//! The nodes' storage clients. Besides serving the programs, each writes to a file of its own without any lock. A write that
//! begins after the node shows as fenced must never be acknowledged, and must never be read.
//!
//! There is one exception, which no protocol can avoid: every member that had stored the fence had lost power before, and was
//! still unclean. The write may then be read, but only after an event has named the file.

use super::super::Application;
use super::super::application::file_name;
use super::{Hosts, NODES};
use crate::actor::{AppOp, AppResult, SlotId};
use crate::block::Seen;
use crate::history::{Transfer, TransferKind};
use crate::world::{Verdict, World};
use meta_state::coordination::Node;
use meta_state::{ROOT, State};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;
use types::{ChunkId, CsId, InodeId, SessionId};
use wire::coordination::BootId;
use wire::coordination::query::NodeState;
use wire::events::Kind;
use wire::names::{MetaOp, MetaOutcome};
use wire::{CsToMds, Msg};

/// The file that programs use under a lock, and then one for each node.
pub const NODE_FILES: Range<u32> = 0..1 + NODES as u32;
/// The number of blocks in each node's file.
const BLOCKS: u32 = 8;

/// The chunks that were unclean on each server when it first acknowledged each session's fence.
type UncleanAtFence = BTreeMap<(SessionId, CsId), Vec<ChunkId>>;

/// A write without a lock.
struct Write {
    value: u64,
    node: usize,
    /// The version of the node, if an operator had fenced it when the write began.
    fenced_at: Option<u64>,
}

/// A storage client that has a session.
#[derive(Clone, Copy)]
struct Process {
    node: usize,
    boot: Option<BootId>,
}

impl Process {
    fn is_evicted_by(self, fenced: &Node) -> bool {
        fenced.is_fenced_by_operator || self.boot == Some(fenced.identity.boot)
    }
}

/// The operations of the nodes' clients.
#[derive(Default)]
pub struct Storage {
    last_ticket: u64,
    writes: BTreeMap<u64, Write>,
    /// The values that processes wrote after a fence had evicted them, each with its file if the exception applies.
    forbidden: BTreeMap<u64, Option<InodeId>>,
    unclean_at_fence: Rc<RefCell<UncleanAtFence>>,
    /// The tickets of the reads of the nodes' files.
    pub audits: BTreeSet<u64>,
    pub transfers: Vec<Transfer>,
    /// By ticket, the reads that are under way, with their file, first block and start.
    reads: BTreeMap<u64, (u32, u32, u64)>,
    /// By ticket, the transfers of the writes that are not acknowledged.
    attempts: BTreeMap<u64, usize>,
    /// By ticket, the processes of those without a lock, until a fence has ended them.
    unfenced: BTreeMap<u64, Process>,
}

impl Storage {
    pub fn new_ticket(&mut self) -> u64 {
        self.last_ticket += 1;
        self.last_ticket
    }

    /// Submits a read, or the write of one block. Returns false if the client is not running.
    pub fn submit(&mut self, world: &mut World, slot: SlotId, ticket: u64, op: AppOp) -> bool {
        match op {
            AppOp::Write { file, block, ref values, .. } => {
                self.attempts.insert(ticket, self.transfers.len());
                let (value, kind, time) = (values[0], TransferKind::Attempt, world.now()..u64::MAX);
                self.transfers.push(Transfer { file, block, value, kind, time });
            }
            AppOp::Read { file, block, .. } => _ = self.reads.insert(ticket, (file, block, world.now())),
            _ => {}
        }
        world.submit(slot, ticket, op)
    }

    fn record_result(&mut self, ticket: u64, result: &AppResult, now: u64) {
        if let (Some((file, first, start)), AppResult::Blocks(blocks)) = (self.reads.remove(&ticket), result) {
            self.transfers.extend((first..).zip(blocks).map(|(block, seen)| {
                let value = if let Seen::Value(value) = *seen { value } else { u64::MAX };
                Transfer { file, block, value, kind: TransferKind::Read, time: start..now }
            }));
        } else if *result == AppResult::Done
            && let Some(write) = self.attempts.remove(&ticket)
        {
            (self.transfers[write].kind, self.transfers[write].time.end) = (TransferKind::Write, now);
            self.unfenced.remove(&ticket);
        }
    }

    /// Starts to watch the servers' replies to session fences.
    pub fn watching(world: &mut World) -> Storage {
        let storage = Storage::default();
        let unclean_at_fence = storage.unclean_at_fence.clone();
        world.add_rule(Box::new(move |sent| {
            if let Msg::CsToMds(CsToMds::SessionFenced { cs, session, reports, .. }) = sent.msg {
                let unclean = || reports.iter().filter(|report| report.unclean).map(|report| report.chunk).collect();
                unclean_at_fence.borrow_mut().entry((*session, *cs)).or_insert_with(unclean);
            }
            Verdict::Pass
        }));
        storage
    }
}

/// Returns the file's inode if the members that have stored the session's fence were all unclean when they did.
fn without_clean_witness(state: &State, unclean: &UncleanAtFence, session: SessionId, file: u32) -> Option<InodeId> {
    let Ok(MetaOutcome::Attr { attr, .. }) = state.query(&MetaOp::Lookup { parent: ROOT, name: file_name(file) })
    else {
        return None;
    };
    let (_, chunk, record) = state.all_chunks(attr.ino).next()?;
    let mut witnesses = record.view.members.iter().filter_map(|member| unclean.get(&(session, member.cs))).peekable();
    (witnesses.peek().is_some() && witnesses.all(|unclean| unclean.contains(&chunk))).then_some(attr.ino)
}

fn is_reported(state: &State, ino: InodeId) -> bool {
    let (kind, file) = (Kind::FencedWrite.name(), format!("inode {ino} "));
    state.events(usize::MAX).iter().any(|event| event.text.starts_with(kind) && event.text.contains(&file))
}

impl Hosts {
    /// Starts some reads and writes of the nodes' files, and a write on every fenced node.
    pub fn use_storage(&mut self) {
        if self.nodes.iter().all(|node| node.storage.is_none()) {
            return;
        }
        let node = self.rng.below(NODES as u64) as usize;
        match self.rng.below(20) {
            0 => self.audit(node),
            1..8 => self.write_unlocked(node),
            _ => {}
        }
        for node in 0..NODES {
            if let Some(fenced) = self.node_row(node).filter(|row| row.state == NodeState::Fenced) {
                let Storage { unfenced, attempts, transfers, .. } = &mut self.storage;
                for (ticket, _) in unfenced.extract_if(.., |_, by| by.node == node && by.is_evicted_by(&fenced)) {
                    transfers[attempts[&ticket]].time.end = self.world.now();
                }
                self.write_unlocked(node);
            }
        }
    }

    /// Starts a write to the node's own file.
    pub fn write_unlocked(&mut self, node: usize) {
        let block = ((self.checkers.last_value + 1) % u64::from(BLOCKS)) as u32;
        self.write(node, node as u32 + 1, block);
    }

    /// Starts a write to a file's first chunk through the node's storage client. Returns its ticket.
    pub(super) fn write(&mut self, node: usize, file: u32, block: u32) -> Option<u64> {
        let slot = self.nodes[node].storage?;
        let client = &self.world.node::<Application>(slot)?.client;
        let (session, boot) = (client.session(), client.admission.origin.as_ref().and_then(|origin| origin.boot));
        let is_issued = session.is_some() && self.state().is_some_and(|state| state.has_issued(session));
        let process = is_issued.then_some(Process { node, boot });
        let fenced = self.node_row(node).filter(|row| row.state == NodeState::Fenced);
        let (value, ticket) = (self.checkers.new_value(), self.storage.new_ticket());
        let write = AppOp::Write { file, block, values: vec![value], buffered: false };
        self.storage.submit(&mut self.world, slot, ticket, write);
        if process.zip(fenced.as_ref()).is_some_and(|(process, row)| process.is_evicted_by(row)) {
            self.checkers.count("writes of evicted processes");
            let unclean = self.storage.unclean_at_fence.clone();
            let excused = self.state().and_then(|state| without_clean_witness(state, &unclean.borrow(), session, file));
            self.storage.forbidden.insert(value, excused);
            if excused.is_none() {
                self.storage.transfers[self.storage.attempts[&ticket]].time.end = 0;
            }
        } else {
            self.storage.unfenced.extend(process.map(|process| (ticket, process)));
        }
        let fenced_at = fenced.filter(|row| row.is_fenced_by_operator).map(|row| row.version);
        self.storage.writes.insert(ticket, Write { value, node, fenced_at });
        Some(ticket)
    }

    /// Starts a read of the node's file from another host.
    pub fn audit(&mut self, node: usize) {
        let ticket = self.storage.new_ticket();
        let read = AppOp::Read { file: node as u32 + 1, block: 0, count: BLOCKS };
        if self.nodes[node].storage.is_some() && self.storage.submit(&mut self.world, self.auditor, ticket, read) {
            self.storage.audits.insert(ticket);
        }
    }

    fn check_visibility(&mut self, seen: Seen) -> Result<(), String> {
        let Seen::Value(value) = seen else { return Ok(()) };
        let Some(excused) = self.storage.forbidden.get(&value).copied() else { return Ok(()) };
        let problem = format!("a reader saw {seen:?}, which was written after its node was fenced");
        let Some(ino) = excused else { return Err(problem) };
        self.checkers.count("fenced writes read without a clean witness");
        match self.state().is_none_or(|state| is_reported(state, ino)) {
            true => Ok(()),
            false => Err(format!("{problem}, and no event names the file")),
        }
    }

    /// Checks the result of an operation, unless it belongs to a program.
    pub(super) fn check_io(&mut self, ticket: u64, result: &AppResult) -> Result<(), String> {
        self.storage.record_result(ticket, result, self.world.now());
        self.check_resource_io(ticket, result)?;
        let is_audit = self.storage.audits.remove(&ticket);
        if let (true, AppResult::Blocks(blocks)) = (is_audit, result) {
            blocks.iter().try_for_each(|seen| self.check_visibility(*seen))?;
        }
        let write = self.storage.writes.remove(&ticket).filter(|_| *result == AppResult::Done);
        let Some(Write { value, node, fenced_at }) = write else { return Ok(()) };
        self.checkers.count("writes without a lock");
        let is_still_fenced = fenced_at.is_some() && self.node_row(node).map(|row| row.version) == fenced_at;
        match is_still_fenced || self.storage.forbidden.contains_key(&value) {
            true => {
                Err(format!("the write of {value} was acknowledged, although it began after node {node} was fenced"))
            }
            false => Ok(()),
        }
    }
}
