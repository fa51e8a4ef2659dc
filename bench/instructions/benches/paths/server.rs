//! A chunk server with one chunk, and the frames of a client that reads or writes it.

use crate::fixture::{self, CHUNK, ITERATIONS};
use chunk::{ChunkConfig, ChunkServer};
use chunk_store::StoreConfig;
use host::disk::{DiskDone, DiskOp};
use host::memory::{MemoryDisk, MemoryRing};
use host::node::{Effects, Input, Node};
use std::hint::black_box;
use std::sync::Arc;
use types::*;
use wire::access::{AccessMsg, LeasePermit, Permit, Readable, Rights};
use wire::{CsToMds, DataCtl, Encoded, MdsToCs, Msg, ReplicaRequest, WriteHeader, WriteMsg};

const CLIENT: Incarnation = Incarnation(500);
const SESSION: SessionId = SessionId(101);
const LEADER: NodeId = NodeId::Mds(MdsId(1));
const NOW: Nanos = Nanos::from_secs(1);
/// The number of chunks that the client has permits for.
const PERMITS: u64 = 500;

pub struct Server {
    node: ChunkServer,
    disk: MemoryDisk,
    key: Arc<str>,
    is_scoped: bool,
    frames: Vec<Encoded>,
    served: u32,
}

fn epoch() -> LeaseEpoch {
    LeaseEpoch::new(Term(1), 1)
}

fn write(seq: u32, offset: u32, length: u32) -> Msg {
    let write = fixture::write(seq, offset, length);
    let (replica, session, flags) = (ReplicaId(1), SESSION, wire::flags::MEMBER);
    Msg::Write(WriteMsg { header: WriteHeader { replica, session, epoch: epoch(), flags, ..write.header }, ..write })
}

fn leader_reply(message: Msg) -> Option<Msg> {
    let (term, leader, low_water, absent_mark) = (Term(1), MdsId(1), SessionId::NONE, ChunkId::NONE);
    let (file, ver, snapshots) = (InodeId(0), ViewVer(0), 0..=0);
    let lease =
        LeasePermit { file, session: SESSION, epoch: epoch(), ver, joiner: None, may_write: true, snapshots, size: 0 };
    Some(match message {
        Msg::CsToMds(CsToMds::Register { incarnation, .. }) => {
            let (blocked, servers) = Default::default();
            Msg::MdsToCs(MdsToCs::RegisterOk { incarnation, term, leader, blocked, low_water, absent_mark, servers })
        }
        Msg::CsToMds(CsToMds::Inventory { incarnation, part, .. }) => {
            Msg::MdsToCs(MdsToCs::InventoryOk { incarnation, part })
        }
        Msg::Access(check) => {
            let AccessMsg::Check { id, client, .. } = *check else { return None };
            let permit = |n| Permit { chunk: ChunkId(n), lease: Some(lease.clone()), readable: Readable::All };
            AccessMsg::Permits { id, client, permits: (1..=PERMITS).map(permit).collect() }.into()
        }
        _ => return None,
    })
}

impl Server {
    pub fn new(is_scoped: bool, reads: bool) -> Server {
        let (mut disk, cluster, cs) = (MemoryDisk::new(), ClusterId(1), CsId(1025));
        let config =
            StoreConfig { cluster, cs, journal_bytes: 64 << 20, segment_bytes: 32 << 20, max_segments: Some(4) };
        chunk_store::format(&mut disk, &config).expect("the disk is empty");
        let mut cfg = ChunkConfig::new(cs, cluster, Incarnation(1), BootVerifier(1), NOW);
        cfg.mds = vec![MdsId(1)];
        let node =
            ChunkServer::open(&mut disk, Some(Box::new(MemoryRing::new(8 << 20))), cfg).expect("it was just formatted");
        let request = ReplicaRequest {
            chunk: CHUNK,
            replica: ReplicaId(1),
            member: true,
            session: SESSION,
            ..Default::default()
        };
        let req = ReplicaRequest { epoch: epoch(), stable: Seq(16), ..request };
        let frames = (1..=ITERATIONS).map(|n| match (reads, fixture::scattered_offset(n)) {
            (true, offset) => Msg::Data(DataCtl::Read { req, id: n.into(), offset, length: BLOCK }).encode(),
            (false, offset) => write(16 + n, offset, BLOCK).encode(),
        });
        // Both variants are set up alike, because the allocator's work depends on the state of the heap.
        let mut server = Server { node, disk, key: "key".into(), is_scoped: true, frames: frames.collect(), served: 0 };
        server.settle(Effects::default(), true);
        (0..16).for_each(|n| server.receive(write(n + 1, n << 20, 1 << 20), true));
        assert_eq!(std::mem::take(&mut server.served), 16);
        Server { is_scoped, ..server }
    }

    /// Decodes and serves each frame, and encodes its reply. The socket and the encryption are left out.
    pub fn serve(mut self) -> Server {
        for frame in &std::mem::take(&mut self.frames) {
            self.receive(Msg::decode_frame(frame).expect("the frame was just encoded"), false);
        }
        assert_eq!(self.served, ITERATIONS, "every request must succeed");
        self
    }

    fn receive(&mut self, message: Msg, stores: bool) {
        let mut fx = Effects::default();
        match self.is_scoped.then(|| self.key.clone()) {
            Some(key) if message.is_allowed_with(black_box(Rights::WRITE)) => {
                self.node.scoped_message(NOW, CLIENT, &key, message, &mut fx);
            }
            Some(_) => panic!("the key may write"),
            None => self.node.input(NOW, Input::Message(NodeId::Client(CLIENT), message), &mut fx),
        }
        self.settle(fx, stores);
    }

    /// Runs until the server is idle. Without `stores`, the copies into the memory disk are skipped.
    fn settle(&mut self, mut fx: Effects, stores: bool) {
        loop {
            self.node.settle(NOW, &mut fx);
            if let Some((tag, op)) = (!fx.disk.is_empty()).then(|| fx.disk.remove(0)) {
                let done = if stores || matches!(op, DiskOp::Read { .. }) { self.disk.run(op) } else { DiskDone::Ok };
                self.node.input(NOW, Input::Disk(tag, done), &mut fx);
                continue;
            }
            let Some((to, message)) = fx.send.pop() else { return };
            match message {
                Msg::Read(wire::DataMsg { ans, .. }) | Msg::Data(DataCtl::Ack(ans)) if to != LEADER => {
                    self.served += u32::from(ans.refusal.is_none());
                    black_box(message.encode());
                    if fx.send.is_empty() {
                        return;
                    }
                }
                _ => leader_reply(message)
                    .into_iter()
                    .for_each(|reply| self.node.input(NOW, Input::Message(LEADER, reply), &mut fx)),
            }
        }
    }
}
