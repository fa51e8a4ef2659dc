//! Scenarios in which a node's fence cannot reach some chunks, because all their servers are lost with the node.

use super::super::Hosts;
use super::{isolate_node, until_fenced, with_members};
use crate::actor::{AdminOp, AppOp, SlotId};
use crate::catalog::Script;
use crate::cluster::application::file_name;
use crate::cluster::scenarios::fixture::ensure;
use crate::cluster::servers::FIRST_CS;
use crate::history::TransferKind;
use crate::world::{Envelope, MS, S, Verdict};
use meta_state::ROOT;
use std::ops::Range;
use wire::Msg;
use wire::coordination::query::NodeState;
use wire::names::{MetaOp, MetaOutcome};

/// The file that node 0 writes in all scenarios of nodes. It has three replicas.
const OWN_FILE: u32 = 1;
/// The block that the scenarios use. It lies beyond a file's inline data.
const BLOCK: u32 = 7;

/// Returns the name, description and script of every scenario in this file.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        ("node-writes-unreached-chunk", "a released node keeps writing the only replica of a file", |mutant| {
            writes_unreached_chunk(mutant, false)
        }),
        ("node-writes-unknown-chunk", "the same, under a new leader that does not know the node's leases", |mutant| {
            writes_unreached_chunk(mutant, true)
        }),
        (
            "node-write-outlasts-session",
            "a write reaches such a replica long after its session has expired",
            delayed_write,
        ),
        ("node-rejoins-without-its-disk", "a node returns, but the only replica of its file does not", rejoins),
        ("node-gets-late-witness", "one of two unreachable replicas returns with a fenced node's tail", late_witness),
        ("node-late-witness-has-late-record", "a late witness has a record that an earlier one refused", late_record),
    ]
}

impl Hosts {
    fn chunk_server_of(&self, node: usize) -> SlotId {
        self.nodes[node].chunk_server.expect("these scenarios have storage")
    }

    fn set_default_replicas(&mut self, replicas: (u8, u8)) -> Result<(), String> {
        let op = AppOp::Admin(AdminOp::SetReplicas(ROOT.0, replicas));
        self.world.submit(self.auditor, self.storage.new_ticket(), op);
        self.run_for(100 * MS)
    }

    /// Returns the nodes that have the file's first chunk, in ascending order.
    fn nodes_with(&mut self, file: u32) -> Option<Vec<u32>> {
        let state = self.state()?;
        let Ok(MetaOutcome::Attr { attr, .. }) = state.query(&MetaOp::Lookup { parent: ROOT, name: file_name(file) })
        else {
            return None;
        };
        let (.., record) = state.all_chunks(attr.ino).next()?;
        let mut nodes = Vec::from_iter(record.view.members.iter().map(|member| member.cs.0 - FIRST_CS));
        nodes.sort();
        Some(nodes)
    }

    /// Has node 0 write files with MIN 1 until one is stored on exactly these nodes, and returns that file.
    fn write_file_on(&mut self, nodes: &[u32], files: Range<u32>) -> Result<u32, String> {
        self.set_default_replicas((nodes.len() as u8, 1))?;
        for file in files {
            self.write(0, file, BLOCK);
            self.run_for(200 * MS)?;
            if self.nodes_with(file).as_deref() == Some(nodes) {
                return Ok(file);
            }
            let client = self.nodes[0].storage.expect("these scenarios have storage");
            self.world.submit(client, self.storage.new_ticket(), AppOp::Close { file });
        }
        Err(format!("scenario precondition failed: no file was placed on the nodes {nodes:?}"))
    }

    /// Returns the value that node 0 starts to write to the file.
    fn begin_write(&mut self, file: u32) -> u64 {
        self.write(0, file, BLOCK);
        self.checkers.last_value
    }

    fn is_acknowledged(&self, value: u64) -> bool {
        self.storage.transfers.iter().any(|transfer| transfer.value == value && transfer.kind == TransferKind::Write)
    }

    /// Has a client outside the nodes read the file.
    fn begin_read(&mut self, file: u32) {
        let ticket = self.storage.new_ticket();
        self.storage.submit(&mut self.world, self.auditor, ticket, AppOp::Read { file, block: BLOCK, count: 1 });
    }

    fn values_read(&self, file: u32) -> Vec<u64> {
        let reads = self.storage.transfers.iter().filter(|transfer| transfer.kind == TransferKind::Read);
        reads.filter(|read| read.file == file).map(|read| read.value).collect()
    }

    /// Waits for the `nth` read of the file, counted from 0, and returns its value.
    fn await_read(&mut self, file: u32, nth: usize) -> Result<u64, String> {
        self.run_until(&format!("a read of file {file}"), 20 * S, |hosts| hosts.values_read(file).len() > nth)?;
        Ok(self.values_read(file)[nth])
    }

    /// Restores the paths between a process and these others.
    fn connect(&mut self, slot: SlotId, others: &[SlotId]) {
        for other in others {
            self.world.network.heal(slot, *other);
            self.world.network.heal(*other, slot);
        }
    }

    /// Restores all paths of a node's chunk server. The other processes of node 0 stay cut off from the leader.
    fn reconnect_chunk_server(&mut self, node: usize) {
        self.connect(self.chunk_server_of(node), &self.world.all_slots());
    }

    fn restart_leader(&mut self) -> Result<(), String> {
        let leader = self.leader().ok_or("there is no leader")?;
        self.world.kill(leader);
        self.world.start_later(leader, S);
        self.run_until("a new leader", 10 * S, |hosts| hosts.leader().is_some())
    }

    fn until_released(&mut self) -> Result<(), String> {
        self.run_until("the locks and groups of node 0 to be released", 15 * S, |hosts| {
            let name = hosts.nodes[0].name.clone();
            let Some(state) = hosts.state().map(|state| state.coordination()) else { return false };
            state.nodes.by_name(&name).is_some_and(|(host, _)| !state.has_holdings(host))
        })?;
        ensure(self.is_in_state(0, NodeState::Fencing), "node 0 shows as fenced, although it can still write")
    }
}

fn writes_unreached_chunk(mutant: Option<&str>, has_new_leader: bool) -> Result<(), String> {
    let mut hosts = with_members(mutant, true)?;
    let scratch = hosts.write_file_on(&[0], 10..30)?;
    let before = hosts.begin_write(OWN_FILE);
    hosts.run_for(200 * MS)?;
    isolate_node(&mut hosts);
    // Only the leader keeps the successor from the chunk.
    hosts.connect(hosts.chunk_server_of(0), &[hosts.auditor]);
    if has_new_leader {
        hosts.restart_leader()?;
    }
    hosts.until_released()?;

    let refused = hosts.begin_write(OWN_FILE);
    hosts.begin_read(OWN_FILE);
    hosts.begin_read(scratch);
    ensure(hosts.await_read(OWN_FILE, 0)? == before, "the successor has read a write that began after the release")?;
    hosts.run_for(3 * S)?;
    let unfenced = hosts.begin_write(scratch);
    hosts.run_for(S)?;
    let has_overtaken = hosts.is_acknowledged(unfenced) && !hosts.values_read(scratch).is_empty();
    ensure(!has_overtaken, "the node has changed a chunk that its successor had read")?;
    ensure(hosts.is_acknowledged(unfenced), "scenario precondition failed: the node has stopped writing")?;

    hosts.reconnect_chunk_server(0);
    until_fenced(&mut hosts)?;
    let fenced = hosts.begin_write(scratch);
    ensure(hosts.await_read(scratch, 0)? == unfenced, "the successor has missed an acknowledged write")?;
    hosts.run_for(2 * S)?;
    for (file, value) in [(scratch, unfenced), (OWN_FILE, before)] {
        hosts.begin_read(file);
        ensure(hosts.await_read(file, 1)? == value, format!("file {file} has changed after the successor's read"))?;
    }
    ensure(!hosts.is_acknowledged(refused) && !hosts.is_acknowledged(fenced), "a fenced write was acknowledged")?;
    hosts.finish()
}

fn delayed_write(mutant: Option<&str>) -> Result<(), String> {
    let mut hosts = with_members(mutant, true)?;
    let scratch = hosts.write_file_on(&[0], 10..30)?;
    let client = hosts.nodes[0].storage;
    let is_held = move |sent: &Envelope<'_>| Some(sent.from) == client && matches!(sent.msg, Msg::Write(_));
    let rule = hosts.world.add_rule(Box::new(move |sent| if is_held(sent) { Verdict::Hold } else { Verdict::Pass }));
    hosts.begin_write(scratch);
    hosts.run_until("the record", S, |hosts| hosts.world.held() > 0)?;
    isolate_node(&mut hosts);
    hosts.connect(hosts.chunk_server_of(0), &[hosts.auditor]);
    hosts.until_released()?;
    hosts.begin_read(scratch);
    hosts.run_for(60 * S)?;
    hosts.world.remove_rule(rule);
    hosts.world.release(true, |_, _, _| true);
    hosts.run_for(S)?;
    hosts.reconnect_chunk_server(0);
    until_fenced(&mut hosts)?;
    let first = hosts.await_read(scratch, 0)?;
    hosts.run_for(2 * S)?;
    hosts.begin_read(scratch);
    ensure(hosts.await_read(scratch, 1)? == first, "the node has changed a chunk that its successor had read")?;
    hosts.finish()
}

fn rejoins(mutant: Option<&str>) -> Result<(), String> {
    let mut hosts = with_members(mutant, true)?;
    hosts.write_file_on(&[0], 10..30)?;
    isolate_node(&mut hosts);
    hosts.until_released()?;
    hosts.connect(hosts.nodes[0].agent, &hosts.mds.clone());
    hosts.run_until("node 0 to rejoin", 10 * S, |hosts| hosts.is_in_state(0, NodeState::Online))?;

    // An operator's fence promises that the node can write nothing at all.
    hosts.fence(0);
    hosts.run_for(10 * S)?;
    hosts.until_released()?;
    hosts.reconnect_chunk_server(0);
    until_fenced(&mut hosts)?;
    hosts.finish()
}

fn late_witness(mutant: Option<&str>) -> Result<(), String> {
    let mut hosts = with_members(mutant, true)?;
    let file = hosts.write_file_on(&[0, 1], 10..30)?;
    let mut side = hosts.nodes[0].slots();
    side.push(hosts.chunk_server_of(1));
    hosts.isolate(&side, u64::MAX);
    hosts.world.kill(hosts.chunk_server_of(0));
    hosts.begin_write(file);
    hosts.until_released()?;
    hosts.reconnect_chunk_server(1);
    hosts.begin_read(file);
    hosts.await_read(file, 0)?;
    hosts.finish()
}

fn late_record(mutant: Option<&str>) -> Result<(), String> {
    let mut hosts = with_members(mutant, true)?;
    hosts.write_file_on(&[0], 10..30)?;
    let file = hosts.write_file_on(&[0, 1], 30..50)?;
    let before = hosts.begin_write(file);
    hosts.run_for(200 * MS)?;
    isolate_node(&mut hosts);
    hosts.until_released()?;
    hosts.begin_write(file);
    hosts.run_for(100 * MS)?;
    hosts.world.kill(hosts.chunk_server_of(1));
    // The next leader knows the order of the witnesses only from the replicated state.
    hosts.restart_leader()?;
    hosts.reconnect_chunk_server(0);
    until_fenced(&mut hosts)?;
    hosts.begin_read(file);
    hosts.run_for(8 * S)?;
    hosts.world.start(hosts.chunk_server_of(1));
    ensure(hosts.await_read(file, 0)? == before, "a record has survived that the first witness had refused")?;
    hosts.finish()
}
