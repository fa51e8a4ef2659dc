//! A client of the quorum register. It queries a majority for the latest version, then stores on a majority either a
//! newer version or the value it read.

use super::Bug;
use crate::actor::{Actor, App, AppOp, AppResult, StartContext};
use crate::block;
use bytes::Bytes;
use host::node::{Effects, Input, Node};
use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use types::{BLOCK, ChunkId, CsId, Incarnation, LeaseEpoch, Nanos, NodeId, ReplicaId, Seq, SessionId, ViewVer};
use wire::data::ReplicaRequest;
use wire::{DataCtl, Msg, WriteHeader, WriteKind, WriteMsg};

const REPEAT: Nanos = Nanos::from_millis(100);

type Version = (u64, u64);

/// The state of an operation on one block.
struct Task {
    ticket: u64,
    /// Index of the block within the operation.
    part: usize,
    chunk: ChunkId,
    offset: u32,
    /// The value to write, or `None` for a read.
    value: Option<Bytes>,
    /// The latest version seen in the query phase, then the version that the store phase writes.
    version: Version,
    data: Bytes,
    storing: bool,
    answered: BTreeSet<CsId>,
    sent: Nanos,
}

struct Operation {
    left: usize,
    read: bool,
    seen: Vec<block::Seen>,
}

/// A quorum register client.
pub struct Client {
    me: Incarnation,
    servers: Vec<CsId>,
    tasks: BTreeMap<u64, Task>,
    operations: BTreeMap<u64, Operation>,
    finished: Vec<(u64, AppResult)>,
    next: u64,
    bug: Option<Bug>,
}

impl Client {
    /// Starts a client.
    pub fn open(ctx: StartContext, servers: Vec<CsId>, bug: Option<Bug>) -> Result<Box<dyn Actor>, String> {
        Ok(Box::new(Client {
            me: ctx.incarnation,
            servers,
            tasks: BTreeMap::new(),
            operations: BTreeMap::new(),
            finished: Vec::new(),
            next: 0,
            bug,
        }))
    }

    fn majority(&self) -> usize {
        self.servers.len() / 2 + 1
    }
    fn begin(&mut self, now: Nanos, ticket: u64, file: u32, block: u32, parts: Vec<Option<Bytes>>, fx: &mut Effects) {
        let seen = vec![block::Seen::Value(0); parts.len()];
        let read = parts.iter().any(Option::is_none);
        self.operations.insert(ticket, Operation { left: parts.len(), read, seen });
        for (part, value) in parts.into_iter().enumerate() {
            self.next += 1;
            let task = Task {
                ticket,
                part,
                chunk: ChunkId(u64::from(file) + 1),
                offset: (block + part as u32) * BLOCK,
                value,
                version: (0, 0),
                data: Bytes::from(vec![0; BLOCK as usize]),
                storing: false,
                answered: BTreeSet::new(),
                sent: now,
            };
            self.tasks.insert(self.next, task);
            self.send_requests(self.next, fx);
        }
    }
    /// Sends the current phase's request to every server that has not replied.
    fn send_requests(&self, id: u64, fx: &mut Effects) {
        let Some(t) = self.tasks.get(&id) else { return };
        for cs in self.servers.iter().filter(|cs| !t.answered.contains(cs)) {
            let msg = if t.storing {
                let header = WriteHeader {
                    kind: WriteKind::Data,
                    chunk: t.chunk,
                    offset: t.offset,
                    length: BLOCK,
                    seq: Seq(t.version.0),
                    epoch: LeaseEpoch(t.version.1),
                    stamp: id,
                    ..WriteHeader::default()
                };
                Msg::Write(WriteMsg { header, crcs: vec![checksum::crc32c(&t.data)], payload: t.data.clone() })
            } else {
                let req = ReplicaRequest {
                    chunk: t.chunk,
                    replica: ReplicaId(1),
                    member: true,
                    session: SessionId(1),
                    epoch: LeaseEpoch::NONE,
                    ver: ViewVer(1),
                    degraded: false,
                    stable: Seq(0),
                    flushed: Seq(0),
                    stamp: id,
                };
                Msg::Data(DataCtl::Read { req, id, offset: t.offset, length: BLOCK })
            };
            fx.send.push((NodeId::Cs(*cs), msg));
        }
    }
    fn on_query_reply(&mut self, now: Nanos, cs: CsId, id: u64, version: Version, data: Bytes, fx: &mut Effects) {
        let majority = self.majority();
        let write_back = self.bug != Some(Bug::NoWriteBack);
        let Some(t) = self.tasks.get_mut(&id).filter(|t| !t.storing) else { return };
        if version > t.version {
            (t.version, t.data) = (version, data);
        }
        t.answered.insert(cs);
        if t.answered.len() < majority {
            return;
        }
        t.storing = true;
        t.answered.clear();
        t.sent = now;
        match &t.value {
            Some(value) => {
                // The second component is unique across all writes of all clients, so no two versions are equal.
                t.version = (t.version.0 + 1, self.me.0 << 24 | id & 0xff_ffff);
                t.data = value.clone();
            }
            None if t.version.0 == 0 || !write_back => return self.end(id),
            None => {}
        }
        self.send_requests(id, fx);
    }
    fn on_store_reply(&mut self, cs: CsId, id: u64) {
        let enough = if self.bug == Some(Bug::OneAnswer) { 1 } else { self.majority() };
        let Some(t) = self.tasks.get_mut(&id).filter(|t| t.storing) else { return };
        t.answered.insert(cs);
        if t.answered.len() >= enough {
            self.end(id);
        }
    }
    fn end(&mut self, id: u64) {
        let Some(t) = self.tasks.remove(&id) else { return };
        let Some(o) = self.operations.get_mut(&t.ticket) else { return };
        o.seen[t.part] = block::read(&t.data);
        o.left -= 1;
        if o.left == 0 {
            let answer = if o.read { AppResult::Blocks(std::mem::take(&mut o.seen)) } else { AppResult::Done };
            self.operations.remove(&t.ticket);
            self.finished.push((t.ticket, answer));
        }
    }
}

impl App for Client {
    fn submit(&mut self, now: Nanos, ticket: u64, op: AppOp, fx: &mut Effects) {
        match op {
            AppOp::Write { file, block, values, .. } => {
                let fill = |v: u64| {
                    let mut b = Vec::new();
                    block::fill(v, &mut b);
                    Some(Bytes::from(b))
                };
                self.begin(now, ticket, file, block, values.into_iter().map(fill).collect(), fx);
            }
            AppOp::Read { file, block, count } => {
                self.begin(now, ticket, file, block, vec![None; count as usize], fx);
            }
            AppOp::Flush { .. } | AppOp::Close { .. } => self.finished.push((ticket, AppResult::Done)),
            AppOp::CompareWrite { .. } => {
                self.finished.push((ticket, AppResult::Failed("compare-and-write is not supported".into())))
            }
            AppOp::Truncate { .. } | AppOp::Zero { .. } | AppOp::Bytes { .. } => self
                .finished
                .push((ticket, AppResult::Failed("truncate, zero and byte operations are not supported".into()))),
            AppOp::Admin(_) => {
                self.finished.push((ticket, AppResult::Failed("administrative commands are not supported".into())))
            }
            AppOp::Name(_) => {
                self.finished.push((ticket, AppResult::Failed("namespace operations are not supported".into())))
            }
            AppOp::Lock { .. } => self.finished.push((ticket, AppResult::Failed("locks are not supported".into()))),
        }
    }
    fn finished(&mut self) -> Vec<(u64, AppResult)> {
        std::mem::take(&mut self.finished)
    }
}

impl Node for Client {
    fn id(&self) -> NodeId {
        NodeId::Client(self.me)
    }
    fn input(&mut self, now: Nanos, input: Input, fx: &mut Effects) {
        match input {
            Input::Message(NodeId::Cs(cs), Msg::Read(m)) if m.crcs == [checksum::crc32c(&m.payload)] => {
                self.on_query_reply(now, cs, m.id, (m.ans.last.0, m.ans.epoch.0), m.payload, fx);
            }
            Input::Message(NodeId::Cs(cs), Msg::Data(DataCtl::Ack(ans))) => self.on_store_reply(cs, ans.stamp),
            _ => {}
        }
    }
    fn settle(&mut self, now: Nanos, fx: &mut Effects) {
        if self.bug == Some(Bug::NoRepeat) {
            return;
        }
        let late: Vec<u64> = self.tasks.iter().filter(|t| now >= t.1.sent + REPEAT).map(|t| *t.0).collect();
        for id in late {
            if let Some(t) = self.tasks.get_mut(&id) {
                t.sent = now;
            }
            fx.log.push("cover quorum.repeat".into());
            self.send_requests(id, fx);
        }
    }
    fn deadline(&self) -> Nanos {
        if self.bug == Some(Bug::NoRepeat) {
            return Nanos::NEVER;
        }
        self.tasks.values().map(|t| t.sent + REPEAT).min().unwrap_or(Nanos::NEVER)
    }
}

impl Actor for Client {
    fn app(&mut self) -> Option<&mut dyn App> {
        Some(self)
    }
    fn as_any(&mut self) -> &mut dyn Any {
        self
    }
}
