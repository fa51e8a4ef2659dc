//! Wraps the client and its volumes as an actor. A numbered file is also linked as a volume, which opens on first use.

use super::application::file_name;
use super::sizes::Sizes;
use crate::actor::{Actor, App, AppOp, AppResult, StartContext};
use crate::block as blocks;
use ::block::{Access, Backend, Event, Handle, Reply, Request};
use client::{Client, ClientAnswer, ClientConfig, ClientError, ClientOp};
use host::node::{Effects, Input, Node};
use replica::rules::Rules;
use std::any::Any;
use std::collections::BTreeMap;
use types::{BLOCK, ClusterId, InodeId, MdsId, Nanos, NodeId};
use volume::{Owner, ROOT, Volumes};
use wire::LeaseKind;
use wire::names::{MetaOp, MetaOutcome, NewInode, SetAttr};
use wire::volume::DIRECTORY;

/// The size of a new volume, in chunks.
pub const VOLUME_CHUNKS: u32 = 4;
/// The ticket of a file's set-up step is this plus the file's number. Application tickets are lower.
const SETUP_TICKET: u64 = 1 << 48;

#[derive(Default)]
struct Disk {
    ino: InodeId,
    directory: InodeId,
    /// The number of set-up operations that have ended.
    step: u32,
    handle: Option<Handle>,
    waiting: Vec<(u64, AppOp)>,
}

struct Gateway {
    client: Client,
    volumes: Volumes,
    size: u64,
    fua: bool,
    disks: BTreeMap<u32, Disk>,
    finished: Vec<(u64, AppResult)>,
}

pub fn open(ctx: StartContext, mds: Vec<MdsId>, rules: Rules, sizes: Sizes, fua: bool) -> Box<dyn Actor> {
    let defaults = ClientConfig::new(mds, ctx.incarnation, ctx.wall.saturating_sub_unsigned(ctx.now.0));
    let mut client = Client::new(ClientConfig { rules, record_max: sizes.record, shares: true, ..defaults }, ctx.now);
    volume::configure(&mut client);
    Box::new(Gateway {
        client,
        volumes: Volumes::new(ClusterId::NONE, ctx.incarnation),
        size: bytes(VOLUME_CHUNKS * sizes.chunk_blocks()),
        fua,
        disks: BTreeMap::new(),
        finished: Vec::new(),
    })
}

fn bytes(blocks: u32) -> u64 {
    u64::from(blocks) * u64::from(BLOCK)
}

fn filled(values: &[u64]) -> bytes::Bytes {
    let mut data = Vec::new();
    values.iter().for_each(|value| blocks::fill(*value, &mut data));
    data.into()
}

impl Gateway {
    /// Runs the next set-up step. Each is harmless if another gateway has done it.
    fn set_up(&mut self, now: Nanos, file: u32, fx: &mut Effects) {
        let Disk { ino, directory, step, .. } = self.disks[&file];
        let (new, name) = (NewInode { mode: 0o700, uid: 0, gid: 0, mtime: None, exact: true }, file_name(file));
        let op = match step {
            0 => MetaOp::Mkdir { parent: ROOT, name: DIRECTORY.into(), new },
            1 => MetaOp::Lookup { parent: ROOT, name: DIRECTORY.into() },
            2 => MetaOp::Create { parent: ROOT, name, new, body: None, layout: None, exclusive: false },
            3 => MetaOp::Setattr { ino, set: SetAttr { size: Some(self.size), ..SetAttr::default() } },
            4 => MetaOp::Link { ino, parent: directory, name },
            _ => return self.volumes.open(file.into(), &String::from_utf8_lossy(&name), Access::ReadWrite),
        };
        self.client.submit(now, SETUP_TICKET + u64::from(file), ClientOp::Meta { op, want: LeaseKind::None }, fx);
    }

    fn on_finished(&mut self, now: Nanos, ticket: u64, result: Result<ClientAnswer, ClientError>, fx: &mut Effects) {
        if Owner::of_ticket(ticket).is_some() {
            return self.volumes.on_finished(ticket, result);
        }
        let Some(file) = ticket.checked_sub(SETUP_TICKET).map(|file| file as u32) else {
            return self
                .finished
                .push((ticket, result.map_or_else(|e| AppResult::Failed(e.to_string()), |_| AppResult::Done)));
        };
        let disk = self.disks.entry(file).or_default();
        match (disk.step, result) {
            (1, Ok(ClientAnswer::Meta(MetaOutcome::Attr { attr, .. }))) => disk.directory = attr.ino,
            (2, Ok(ClientAnswer::Meta(MetaOutcome::Attr { attr, .. }))) => {
                disk.ino = attr.ino;
                disk.step += u32::from(attr.size > 0);
            }
            _ => {}
        }
        disk.step += 1;
        self.set_up(now, file, fx);
    }

    fn on_event(&mut self, now: Nanos, event: Event, fx: &mut Effects) {
        match event {
            Event::Opened { tag, result } => {
                let disk = self.disks.entry(tag as u32).or_default();
                disk.handle = result.as_ref().ok().map(|(handle, _)| *handle);
                for (ticket, op) in std::mem::take(&mut disk.waiting) {
                    match &result {
                        Ok(_) => App::submit(self, now, ticket, op, fx),
                        Err(e) => self.finished.push((ticket, AppResult::Failed(e.to_string()))),
                    }
                }
            }
            Event::Completed { tag, result } => self.finished.push((
                tag,
                match result {
                    Ok(Reply::Data(data)) => AppResult::Blocks(blocks::read_all(&data, data.len() as u32 / BLOCK)),
                    Ok(Reply::Miscompare(at)) => AppResult::Differs(at),
                    Ok(_) => AppResult::Done,
                    Err(e) => AppResult::Failed(e.to_string()),
                },
            )),
            Event::Listed { .. } | Event::Resized { .. } | Event::Fenced { .. } => {}
        }
    }
}

impl App for Gateway {
    fn submit(&mut self, now: Nanos, ticket: u64, op: AppOp, fx: &mut Effects) {
        let file = op.file().unwrap_or_default();
        let disk = self.disks.entry(file).or_default();
        let Some(handle) = disk.handle else {
            disk.waiting.push((ticket, op));
            if disk.waiting.len() == 1 {
                self.set_up(now, file, fx);
            }
            return;
        };
        let request = match op {
            AppOp::Read { block, count, .. } => Request::Read { offset: bytes(block), length: count * BLOCK },
            AppOp::Write { block, values, .. } => {
                Request::Write { offset: bytes(block), data: filled(&values), fua: self.fua }
            }
            AppOp::CompareWrite { block, expected, values, .. } => Request::CompareAndWrite {
                offset: bytes(block),
                expected: filled(&expected),
                data: filled(&values),
                fua: true,
            },
            AppOp::Flush { .. } => Request::Flush,
            AppOp::Truncate { blocks, .. } => {
                return self.client.submit(now, ticket, ClientOp::Truncate { ino: disk.ino, size: bytes(blocks) }, fx);
            }
            AppOp::Close { .. } => {
                disk.handle = None;
                self.volumes.close(handle);
                return self.finished.push((ticket, AppResult::Done));
            }
            other => return self.finished.push((ticket, AppResult::Failed(format!("a gateway cannot run {other:?}")))),
        };
        self.volumes.submit(ticket, handle, request);
    }

    fn finished(&mut self) -> Vec<(u64, AppResult)> {
        std::mem::take(&mut self.finished)
    }
}

impl Node for Gateway {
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
        self.client.settle(now, fx);
        let mut is_busy = true;
        while std::mem::take(&mut is_busy) {
            self.client.events().iter().for_each(|event| self.volumes.on_client_event(event));
            for (ticket, result) in self.client.finished() {
                self.on_finished(now, ticket, result, fx);
            }
            for (ticket, op) in self.volumes.take_operations(now) {
                self.client.submit(now, ticket, op, fx);
                is_busy = true;
            }
            let mut events = Vec::new();
            self.volumes.take_events(&mut events);
            is_busy |= !events.is_empty();
            events.into_iter().for_each(|event| self.on_event(now, event, fx));
        }
        fx.log.extend(self.volumes.take_log());
    }
    fn deadline(&self) -> Nanos {
        self.client.deadline().min(self.volumes.deadline())
    }
}

impl Actor for Gateway {
    fn app(&mut self) -> Option<&mut dyn App> {
        Some(self)
    }
    fn as_any(&mut self) -> &mut dyn Any {
        self
    }
}
