//! The connection of one front end: handles its messages and runs its queues.

use crate::blk::Features;
use crate::channel::{Channel, Message};
use crate::config_space::ConfigSpace;
use crate::disk::{Disk, Origin};
use crate::handover::{Guest, Handover};
use crate::inflight::Inflight;
use crate::memory::{Memory, REGIONS_MAX, Region};
use crate::notifier::{Kick, Notifier};
use crate::queues::Queues;
use crate::ring::{Context, Ring, Shared};
use crate::{Ending, QUEUES_MAX, reject};
use block::Reply;
use gateway::{ConnectionLog, Interest, Poller, Ready, Stream};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::{Duration, Instant};
use vhost::vhost_user::message::{
    FrontendReq, VhostUserInflight, VhostUserLog, VhostUserMemory, VhostUserMemoryRegion,
    VhostUserProtocolFeatures as Protocol, VhostUserU64, VhostUserVringAddr, VhostUserVringState,
};
use virtio_bindings::virtio_config::{VIRTIO_F_ACCESS_PLATFORM, VIRTIO_F_RING_PACKED};
use virtio_bindings::virtio_ring::VIRTIO_RING_F_EVENT_IDX;
use vm_memory::ByteValued;

/// The poller's token for the connection. That of a queue is its index.
const CHANNEL_TOKEN: u64 = QUEUES_MAX as u64;
const MESSAGES_PER_TURN: usize = 64;
/// How long after its start a read, or a write that waits for space, can delay the stop of its queue. QEMU is frozen while it waits for the reply.
const STOP_GRACE: Duration = Duration::from_secs(2);
/// After this long without a message, the front end is taken to have finished a sequence of changes.
const SETTLE_TIME: Duration = Duration::from_millis(200);

const VHOST_F_LOG_ALL: u32 = 26;
const VHOST_USER_F_PROTOCOL_FEATURES: u32 = 30;
const PROTOCOL_FEATURES: Protocol = Protocol::MQ
    .union(Protocol::LOG_SHMFD)
    .union(Protocol::REPLY_ACK)
    .union(Protocol::BACKEND_REQ)
    .union(Protocol::CONFIG)
    .union(Protocol::INFLIGHT_SHMFD)
    .union(Protocol::RESET_DEVICE)
    .union(Protocol::CONFIGURE_MEM_SLOTS);
/// Set beside a queue's index if the message carries no file descriptor.
const NO_FD: u64 = 1 << 8;

/// The answer to a message.
enum Answer {
    /// Sent only on request.
    Status {
        is_ok: bool,
    },
    Payload(Vec<u8>),
    WithFd(Vec<u8>, OwnedFd),
    /// Sent once the queue has stopped.
    Deferred,
}

fn number(value: u64) -> Answer {
    Answer::Payload(value.to_ne_bytes().into())
}

pub(crate) struct Session {
    channel: Channel,
    poller: Arc<Poller>,
    features: Features,
    protocol: Protocol,
    shared: Shared,
    queues: Queues,
    config: ConfigSpace,
    /// The queue whose GET_VRING_BASE is unanswered. No message is read meanwhile.
    stopping: Option<usize>,
    handover: Handover,
    /// Whether the poller reports new messages.
    is_reading: bool,
    settles_at: Option<Instant>,
    is_shutting_down: bool,
}

impl Session {
    pub fn new(stream: Stream, poller: &Arc<Poller>) -> io::Result<Session> {
        poller.add(&stream, CHANNEL_TOKEN, Interest::READ)?;
        Ok(Session {
            channel: Channel::new(stream),
            poller: poller.clone(),
            features: Features::default(),
            protocol: Protocol::empty(),
            shared: Shared::default(),
            queues: Queues::default(),
            config: ConfigSpace::new(),
            stopping: None,
            handover: Handover::default(),
            is_reading: true,
            settles_at: None,
            is_shutting_down: false,
        })
    }

    pub fn complete(&mut self, log: &mut ConnectionLog, origin: Origin, result: Result<Reply, block::Error>) {
        if let Some(ring) = self.queues.rings.get_mut(origin.queue) {
            ring.complete(log, &self.shared, origin.head, result);
            if ring.suspended_count() > 0 {
                self.queues.schedule(origin.queue);
            }
        }
    }

    /// Starts no further request. The connection stays open for the results of the started ones.
    pub fn shut_down(&mut self) {
        self.is_shutting_down = true;
    }

    pub fn poll(&mut self, cx: &mut Context<'_>, ready: &[Ready]) -> Result<(), Ending> {
        for ready in ready {
            if ready.token == CHANNEL_TOKEN {
                if ready.broken && !self.is_reading {
                    return Err(Ending::Disconnected);
                }
                self.receive(cx)?;
            } else if let Some(ring) = self.queues.rings.get(ready.token as usize) {
                ring.clear_kick()?;
                self.queues.schedule(ready.token as usize);
            }
        }
        self.advance_handover(cx)?;
        let fua = self.config.mode().needs_fua(self.features);
        let is_enabled = |ring: &Ring| {
            // Without protocol features, there is no message that enables a queue.
            !self.is_shutting_down
                && !self.shared.dirty.is_awaited()
                && self.handover.may_serve()
                && (ring.is_enabled || !self.features.has(VHOST_USER_F_PROTOCOL_FEATURES))
        };
        self.queues.run(cx, &self.shared, fua, is_enabled);
        for ring in &mut self.queues.rings {
            ring.notify(&self.shared);
            ring.mark_used_ring(&self.shared);
        }
        if std::mem::take(&mut cx.disk.has_guest_flushed) {
            self.config.on_guest_flush(self.shared.inflight.as_ref());
        }
        if self.shared.is_lost() {
            return reject("shared memory was truncated, or its file system or pool of huge pages is full");
        }
        if self.is_shutting_down && cx.disk.is_waiting_for_space() {
            // The next server finds these requests in the inflight region.
            self.queues.rings.iter_mut().for_each(|ring| ring.stop(cx.disk, &self.shared));
        }
        self.finish_stop(cx)?;
        if self.settles_at.take_if(|at| *at <= cx.now).is_some() {
            self.shared.memory.release_removed()?;
            self.advance_handover(cx)?;
        }
        let may_read = self.may_read();
        if std::mem::replace(&mut self.is_reading, may_read) != may_read {
            self.poller.modify(&self.channel, CHANNEL_TOKEN, Interest { read: may_read, write: false })?;
        }
        // No message may be sent while all queues are stopped.
        if self.settles_at.is_none()
            && self.stopping.is_none()
            && self.queues.rings.iter().any(Ring::is_running)
            && let Err(e) = self.config.announce(cx.disk.info.size)
        {
            cx.log.warn(format_args!("cannot tell the front end about the disk's size: {e}"));
        }
        Ok(())
    }

    fn may_read(&self) -> bool {
        self.stopping.is_none() && !self.handover.is_holding_front_end()
    }

    fn advance_handover(&mut self, cx: &mut Context<'_>) -> Result<(), Ending> {
        let (inflight, could_serve) = (self.shared.inflight.as_ref(), self.handover.may_serve());
        let is_running = !self.queues.rings.iter().all(Ring::is_stopped);
        let guest = Guest {
            id: self.queues.rings.first().and_then(Ring::address),
            is_running,
            // Without the region, a restart of this server would look like an arrival.
            is_admitted: inflight.map_or(is_running, Inflight::is_admitted),
            is_settled: self.settles_at.is_none() || self.stopping.is_some(),
            is_migrating: self.shared.dirty.is_enabled(),
            has_unreported_loss: cx.disk.has_unreported_loss(),
        };
        self.handover.advance(guest, cx.marks)?;
        if self.handover.is_admitted() && !guest.is_admitted {
            inflight.into_iter().for_each(Inflight::set_admitted);
        }
        if self.handover.may_serve() && !could_serve {
            self.queues.schedule_all();
        }
        Ok(())
    }

    pub fn deadline(&self, disk: &Disk) -> Option<Instant> {
        let requests = (self.queues.has_requests() && disk.has_capacity()).then(Instant::now);
        let stopping = self.stopping.filter(|_| !disk.is_writing());
        let stop = stopping.and_then(|index| self.queues.rings[index].busy_since()).map(|at| at + STOP_GRACE);
        [requests, stop, self.settles_at].into_iter().flatten().min()
    }

    /// Answers GET_VRING_BASE once the queue's requests have completed, or will not complete soon.
    fn finish_stop(&mut self, cx: &mut Context<'_>) -> Result<(), Ending> {
        let Some(index) = self.stopping else { return Ok(()) };
        let ring = &mut self.queues.rings[index];
        // QEMU does not say whether a paused guest will be migrated. A write that took effect later could overwrite what the
        // guest has written at the destination.
        let has_grace = !self.shared.dirty.is_enabled() && ring.busy_since().is_some_and(|at| cx.now < at + STOP_GRACE);
        if has_grace || cx.disk.is_writing() {
            return Ok(());
        }
        ring.stop(cx.disk, &self.shared);
        // The destination cannot tell the guest that writes through this server were lost.
        if cx.disk.has_unflushed() {
            cx.disk.flush(cx.backend);
            return Ok(());
        }
        let state = VhostUserVringState::new(index as u32, ring.setup.base.into());
        self.advance_handover(cx)?;
        if self.handover.is_holding_front_end() {
            return Ok(());
        }
        self.stopping = None;
        self.settles_at = Some(cx.now + SETTLE_TIME);
        self.channel.reply(FrontendReq::GET_VRING_BASE, state.as_slice(), None)
    }

    fn receive(&mut self, cx: &mut Context<'_>) -> Result<(), Ending> {
        for _ in 0..MESSAGES_PER_TURN {
            if !self.may_read() {
                break;
            }
            let Some(mut message) = self.channel.receive()? else { break };
            let request = message.request;
            tracing::debug!("received {request:?}");
            // QEMU sends this one whenever the guest masks an interrupt, which may never stop.
            if request != FrontendReq::SET_VRING_CALL {
                self.settles_at = Some(cx.now + SETTLE_TIME);
            }
            let answer = self.handle(cx, &mut message).map_err(|ending| match ending {
                Ending::Rejected(reason) => Ending::Rejected(format!("{request:?}: {reason}")),
                other => other,
            });
            match answer? {
                Answer::Status { is_ok } if message.needs_reply && self.protocol.contains(Protocol::REPLY_ACK) => {
                    self.channel.reply(request, &u64::from(!is_ok).to_ne_bytes(), None)?;
                }
                Answer::Status { .. } | Answer::Deferred => {}
                Answer::Payload(payload) => self.channel.reply(request, &payload, None)?,
                Answer::WithFd(payload, fd) => self.channel.reply(request, &payload, Some(fd.as_fd()))?,
            }
            self.advance_handover(cx)?;
        }
        Ok(())
    }

    fn handle(&mut self, cx: &mut Context<'_>, message: &mut Message) -> Result<Answer, Ending> {
        use FrontendReq::*;
        match message.request {
            // The specification has deprecated RESET_OWNER, and allows ignoring it.
            SET_OWNER | RESET_OWNER => {}
            GET_FEATURES => {
                let of_transport = 1 << VHOST_USER_F_PROTOCOL_FEATURES | 1 << VHOST_F_LOG_ALL;
                return Ok(number(Features::offered(&cx.disk.info).0 | of_transport));
            }
            SET_FEATURES => self.set_features(Features(message.field::<VhostUserU64>(0)?.value))?,
            GET_PROTOCOL_FEATURES => return Ok(number(PROTOCOL_FEATURES.bits())),
            SET_PROTOCOL_FEATURES => {
                self.protocol = Protocol::from_bits_retain(message.field::<VhostUserU64>(0)?.value);
                if !PROTOCOL_FEATURES.contains(self.protocol) {
                    return reject("a protocol feature was not offered");
                }
            }
            GET_QUEUE_NUM => return Ok(number(QUEUES_MAX.into())),
            GET_MAX_MEM_SLOTS => return Ok(number(REGIONS_MAX as u64)),
            SET_MEM_TABLE => self.shared.memory = read_memory_table(message)?,
            // Eight bytes of padding precede the region.
            ADD_MEM_REG => self.shared.memory.add(Region::map(&message.field(8)?, message.take_fd()?)?)?,
            REM_MEM_REG => self.shared.memory.remove(&message.field(8)?)?,
            SET_LOG_BASE if self.protocol.contains(Protocol::LOG_SHMFD) => {
                let layout: VhostUserLog = message.field(0)?;
                self.shared.dirty.replace(&layout, message.take_fd()?)?;
                self.queues.schedule_all();
                return Ok(Answer::Payload(layout.as_slice().into()));
            }
            // Front ends read the log without being notified.
            SET_LOG_FD => {}
            SET_VRING_NUM | SET_VRING_BASE | SET_VRING_ENABLE | GET_VRING_BASE => return self.set_queue_state(message),
            SET_VRING_ADDR => {
                let addresses: VhostUserVringAddr = message.field(0)?;
                self.queues.get(addresses.index)?.setup.addresses = addresses;
            }
            SET_VRING_KICK | SET_VRING_CALL | SET_VRING_ERR => self.set_notifier(cx.log, message)?,
            GET_CONFIG => return self.config.read(message, &cx.disk.info).map(Answer::Payload),
            SET_CONFIG => {
                return Ok(Answer::Status { is_ok: self.config.write(message, self.shared.inflight.as_ref())? });
            }
            SET_BACKEND_REQ_FD => self.config.back_channel = Some(message.take_fd()?),
            GET_INFLIGHT_FD => {
                let (fd, size) = Inflight::allocate(&message.field(0)?)?;
                // The size and the offset replace the first two fields, and the dimensions stay.
                return Ok(Answer::WithFd([&size.to_ne_bytes(), &[0; 8], &message.payload[16..]].concat(), fd));
            }
            SET_INFLIGHT_FD => {
                if !self.queues.rings.iter().all(Ring::is_stopped) {
                    return reject("a queue is running");
                }
                let layout: VhostUserInflight = message.field(0)?;
                let inflight = Inflight::map(&layout, message.take_fd()?, cx.disk.info.id)?;
                self.config.attach(self.shared.inflight.insert(inflight));
            }
            // QEMU does not send the memory regions and the cache mode again after a reset, so they stay.
            RESET_DEVICE => {
                self.queues.rings.iter_mut().for_each(|ring| ring.reset(cx.disk));
                self.shared.inflight.iter().for_each(Inflight::clear);
            }
            _ => return reject("the request is not supported"),
        }
        Ok(Answer::Status { is_ok: true })
    }

    fn set_features(&mut self, features: Features) -> Result<(), Ending> {
        // Other bits that were not offered are harmless: QEMU passes on those that it implements itself.
        if [VIRTIO_F_RING_PACKED, VIRTIO_F_ACCESS_PLATFORM].into_iter().any(|bit| features.has(bit)) {
            return reject("packed queues and an IOMMU are not supported");
        }
        self.features = features;
        // A simple front end accepts every feature that is offered, and never sends a log.
        self.shared.dirty.set_enabled(features.has(VHOST_F_LOG_ALL) && self.protocol.contains(Protocol::LOG_SHMFD));
        self.queues.schedule_all();
        Ok(())
    }

    fn set_queue_state(&mut self, message: &Message) -> Result<Answer, Ending> {
        let VhostUserVringState { index, num } = message.field(0)?;
        let ring = self.queues.get(index)?;
        match message.request {
            FrontendReq::SET_VRING_NUM => ring.setup.size = num,
            FrontendReq::SET_VRING_BASE => ring.setup.base = num as u16,
            FrontendReq::SET_VRING_ENABLE => {
                ring.is_enabled = num != 0;
                self.queues.schedule(index as usize);
            }
            _ => {
                ring.drain();
                self.stopping = Some(index as usize);
                return Ok(Answer::Deferred);
            }
        }
        Ok(Answer::Status { is_ok: true })
    }

    fn set_notifier(&mut self, log: &mut ConnectionLog, message: &mut Message) -> Result<(), Ending> {
        let value = message.field::<VhostUserU64>(0)?.value;
        let notifier = if value & NO_FD == 0 { Some(Notifier::new(message.take_fd()?)?) } else { None };
        let index = value as u8;
        let ring = self.queues.get(index.into())?;
        match (message.request, notifier) {
            (FrontendReq::SET_VRING_CALL, call) => ring.set_call(call),
            (FrontendReq::SET_VRING_ERR, error) => ring.error = error,
            (_, None) => return reject("polling a queue is not supported; pass an eventfd"),
            // The queue starts without waiting for a kick, because the previous server may have consumed it.
            (_, Some(kick)) => {
                let kick = Kick::new(kick, &self.poller, index.into())?;
                ring.start(kick, &self.shared, self.features.has(VIRTIO_RING_F_EVENT_IDX))?;
                if let count @ 1.. = ring.suspended_count() {
                    log.info(format_args!("resuming the unfinished requests of queue {index}: {count}"));
                }
                if !std::mem::replace(&mut ring.was_started, true) && ring.setup.base != 0 {
                    self.config.on_used_queue(self.shared.inflight.as_ref());
                    self.handover.on_used_queue();
                }
                self.queues.schedule(index.into());
                self.config.on_start();
            }
        }
        Ok(())
    }
}

fn read_memory_table(message: &mut Message) -> Result<Memory, Ending> {
    let table: VhostUserMemory = message.field(0)?;
    if message.fds.len() != table.num_regions as usize {
        return reject("each memory region needs one file descriptor");
    }
    let mut memory = Memory::default();
    for (index, fd) in std::mem::take(&mut message.fds).into_iter().enumerate() {
        let offset = size_of::<VhostUserMemory>() + index * size_of::<VhostUserMemoryRegion>();
        memory.add(Region::map(&message.field(offset)?, fd)?)?;
    }
    Ok(memory)
}
