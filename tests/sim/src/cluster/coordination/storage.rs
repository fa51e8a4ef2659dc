//! The nodes' storage clients. Besides serving the programs, each writes to a file of its own without any lock. A write that
//! begins after the node shows as fenced must never be acknowledged, and must never be read.
//!
//! There is one exception, which no protocol can avoid: every member that had stored the fence had lost power before, and was
//! still unclean. The write may then be read, but only after an event has named the file.

use super::super::Application;
use super::super::application::file_name;
use super::Hosts;
use crate::actor::{AppOp, AppResult};
use crate::block::Seen;
use crate::world::{Verdict, World};
use meta_state::{ROOT, State};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use types::{ChunkId, CsId, InodeId, SessionId};
use wire::coordination::query::NodeState;
use wire::events::Kind;
use wire::names::{MetaOp, MetaOutcome};
use wire::{CsToMds, Msg};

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

/// The operations that belong to no program.
#[derive(Default)]
pub struct Storage {
    last_ticket: u64,
    writes: BTreeMap<u64, Write>,
    /// The values that processes wrote after a fence had evicted them, each with its file if the exception applies.
    forbidden: BTreeMap<u64, Option<InodeId>>,
    unclean_at_fence: Rc<RefCell<UncleanAtFence>>,
    /// The tickets of the reads of the nodes' files.
    pub audits: BTreeSet<u64>,
}

impl Storage {
    pub fn new_ticket(&mut self) -> u64 {
        self.last_ticket += 1;
        self.last_ticket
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
    /// Starts a write through the node's storage client.
    pub fn write_unlocked(&mut self, node: usize) {
        let Some(slot) = self.nodes[node].storage else { return };
        let Some(client) = self.world.node::<Application>(slot).map(|app| &app.client) else { return };
        let (session, boot) = (client.session(), client.admission.origin.as_ref().and_then(|origin| origin.boot));
        let is_issued = session.is_some() && self.state().is_some_and(|state| state.has_issued(session));
        let fenced = self.node_row(node).filter(|row| row.state == NodeState::Fenced);
        let (value, ticket) = (self.checkers.new_value(), self.storage.new_ticket());
        let (file, block) = (node as u32 + 1, (value % u64::from(BLOCKS)) as u32);
        if is_issued && fenced.as_ref().is_some_and(|row| row.is_fenced_by_operator || boot == Some(row.identity.boot))
        {
            self.checkers.count("writes of evicted processes");
            let unclean = self.storage.unclean_at_fence.clone();
            let excused = self.state().and_then(|state| without_clean_witness(state, &unclean.borrow(), session, file));
            self.storage.forbidden.insert(value, excused);
        }
        let fenced_at = fenced.filter(|row| row.is_fenced_by_operator).map(|row| row.version);
        self.storage.writes.insert(ticket, Write { value, node, fenced_at });
        self.world.submit(slot, ticket, AppOp::Write { file, block, values: vec![value], buffered: false });
    }

    /// Starts a read of the node's file from another host.
    pub fn audit(&mut self, node: usize) {
        let ticket = self.storage.new_ticket();
        let read = AppOp::Read { file: node as u32 + 1, block: 0, count: BLOCKS };
        if self.nodes[node].storage.is_some() && self.world.submit(self.auditor, ticket, read) {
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
