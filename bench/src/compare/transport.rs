//! A FUSE mount with pstorage's transport but no storage: the same kernel queue, event loop, framing and sockets, with
//! three servers. The servers answer reads from memory and discard writes. There are no block checksums and no
//! replication protocol.

use super::blocks::{CACHED_MIB, FILE};
use anyhow::{Result, bail};
use bytes::Bytes;
use fuse::Errno;
use fuse::device::{DeviceQueue, QueueConfig};
use fuse::init::{InitOptions, handshake};
use fuse::queue::{Incoming, Queue, Ticket};
use fuse::reply::{Attr, Entry, Opened, Reply};
use fuse::request::Op;
use fuse::ring::{Ring, RingQueue};
use host::node::{Effects, Input, Node};
use net::{Loop, LoopConfig};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;
use types::{BLOCK, ChunkId, ClusterId, CsId, Incarnation, Nanos, NodeId};
use wire::hello::Hello;
use wire::{DataCtl, DataMsg, Msg, ReplicaReply, ReplicaRequest, WriteHeader, WriteKind, WriteMsg};

/// The number of servers, which are numbered from 1.
pub const SERVERS: u32 = 3;
/// The line that each process prints when it is ready.
pub const READY: &str = "ready";
const MOUNT: NodeId = NodeId::Client(Incarnation(1));
const CACHE_TTL: Duration = Duration::from_secs(60);
/// The FUSE node id of the only file.
const FILE_NODE_ID: u64 = 2;

/// Runs a server for `memory-transport NUMBER`, or the mount for `memory-transport MOUNTPOINT`.
pub fn serve(what: &Path) -> Result<ExitCode> {
    host::allocator::keep_freed_memory();
    let Some(number) = what.to_str().and_then(|n| n.parse().ok()) else { return mount(what) };
    let server = Server { cs: CsId(number), content: vec![7; (CACHED_MIB as usize + 1) << 20].into() };
    let config = LoopConfig { listen: vec![address(number)], ..config(server.id()) };
    let mut event_loop = Loop::new(server, config)?;
    println!("{READY}");
    event_loop.run()?;
    Ok(ExitCode::SUCCESS)
}

fn address(server: u32) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 2600 + server as u16))
}
fn config(node: NodeId) -> LoopConfig {
    LoopConfig::new(Hello::new(ClusterId(1), "memory", node, Incarnation(1)))
}

struct Server {
    cs: CsId,
    content: Bytes,
}

impl Node for Server {
    fn id(&self) -> NodeId {
        NodeId::Cs(self.cs)
    }
    fn input(&mut self, _: Nanos, input: Input, fx: &mut Effects) {
        let answer = match input {
            Input::Message(_, Msg::Write(w)) => {
                Msg::Data(DataCtl::Ack(ReplicaReply { stamp: w.header.stamp, ..ReplicaReply::default() }))
            }
            Input::Message(_, Msg::Data(DataCtl::Read { id, offset, length, .. })) => {
                let payload = self.content.slice(offset as usize..(offset + length) as usize);
                Msg::Read(DataMsg {
                    ans: ReplicaReply::default(),
                    id,
                    offset,
                    crcs: vec![0; (length / BLOCK) as usize],
                    payload,
                })
            }
            _ => return,
        };
        fx.send.push((MOUNT, answer));
    }
    fn settle(&mut self, _: Nanos, _: &mut Effects) {}
    fn deadline(&self) -> Nanos {
        Nanos::NEVER
    }
}

struct MountNode {
    queue: Box<dyn Queue>,
    /// The pending requests by id, each with its reply ticket, its size and the number of server replies outstanding.
    waiting: BTreeMap<u64, (Ticket, u32, u32)>,
}

fn mount(point: &Path) -> Result<ExitCode> {
    let (_mounted, device) = fuse::mount::mount(point, &Default::default(), &mut |line| eprintln!("{line}"))?;
    let (mut queue, ring) = (DeviceQueue::new(device, &QueueConfig::default())?, Ring::new());
    let features =
        handshake(&mut queue, &InitOptions { over_io_uring: ring.is_some(), ..InitOptions::default() }, CACHE_TTL)?;
    let front = MountNode { queue: RingQueue::upgrade(queue, ring, &features)?, waiting: BTreeMap::new() };
    let addresses = (1..=SERVERS).map(|n| (NodeId::Cs(CsId(n)), address(n).to_string())).collect();
    let mut event_loop = Loop::new(front, LoopConfig { addresses, ..config(MOUNT) })?;
    event_loop.watch(event_loop.node().queue.as_fd())?;
    println!("{READY}");
    loop {
        event_loop.turn(None)?;
        let mut fx = Effects::default();
        while let Some(incoming) = event_loop.node_mut().queue.receive()? {
            event_loop.node_mut().request(incoming, &mut fx)?;
        }
        event_loop.apply(fx);
        event_loop.settle()?;
        event_loop.node_mut().queue.commit()?;
    }
}

impl MountNode {
    fn request(&mut self, incoming: Incoming, fx: &mut Effects) -> Result<()> {
        let Ok(r) = incoming.request() else { bail!("failed to parse a FUSE request") };
        let attr = |ino| Attr {
            ino,
            size: 1 << 40,
            nlink: 1,
            mode: if ino == FILE_NODE_ID { 0o100_600 } else { 0o40_700 },
            ..Attr::default()
        };
        let id = r.unique;
        let reply = match r.op {
            Op::Read(read) => {
                let offset = (read.offset % (CACHED_MIB << 20)) as u32;
                let request = DataCtl::Read { req: ReplicaRequest::default(), id, offset, length: read.size };
                fx.send.push((NodeId::Cs(CsId(1 + (offset >> 20) % SERVERS)), Msg::Data(request)));
                self.waiting.insert(id, (incoming.ticket(), read.size, 1));
                return Ok(());
            }
            Op::Write(w, _) => {
                let (ticket, payload) = incoming.split();
                let header = WriteHeader {
                    kind: WriteKind::Data,
                    chunk: ChunkId(1),
                    length: w.size,
                    stamp: id,
                    ..Default::default()
                };
                let write = WriteMsg { header, crcs: vec![0; (w.size / BLOCK) as usize], payload: payload.data };
                fx.send.extend((1..=SERVERS).map(|n| (NodeId::Cs(CsId(n)), Msg::Write(write.clone()))));
                self.waiting.insert(id, (ticket, w.size, SERVERS));
                return Ok(());
            }
            Op::Lookup { name } if name == FILE.as_bytes() => Reply::entry(&Entry {
                nodeid: FILE_NODE_ID,
                generation: 1,
                attr: attr(FILE_NODE_ID),
                entry_valid: CACHE_TTL,
                attr_valid: CACHE_TTL,
            }),
            Op::Lookup { .. } => Reply::error(Errno::NOENT),
            Op::GetAttr { .. } => Reply::attr(&attr(r.nodeid), CACHE_TTL),
            Op::Open { .. } => Reply::opened(Opened { fh: 1, flags: 0 }),
            _ if !r.op.needs_reply() => return Ok(()),
            _ => Reply::error(Errno::NOSYS),
        };
        self.queue.reply(incoming.ticket(), &reply)?;
        Ok(())
    }
}

impl Node for MountNode {
    fn id(&self) -> NodeId {
        MOUNT
    }
    fn input(&mut self, _: Nanos, input: Input, fx: &mut Effects) {
        let (id, data) = match input {
            Input::Message(_, Msg::Read(d)) => (d.id, Some(d.payload)),
            Input::Message(_, Msg::Data(DataCtl::Ack(ans))) => (ans.stamp, None),
            Input::Reset(server) => return fx.fatal = Some(format!("lost the connection to {server}")),
            _ => return,
        };
        let Some((ticket, size, lacks)) = self.waiting.remove(&id) else { return };
        if lacks > 1 {
            self.waiting.insert(id, (ticket, size, lacks - 1));
        } else if let Err(e) = self.queue.reply(ticket, &data.as_deref().map_or(Reply::written(size), Reply::data)) {
            fx.fatal = Some(e.to_string());
        }
    }
    fn settle(&mut self, _: Nanos, _: &mut Effects) {}
    fn deadline(&self) -> Nanos {
        Nanos::NEVER
    }
}
