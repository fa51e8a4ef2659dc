//! One virtqueue: starts and stops it, takes its requests, and returns their results.

use crate::blk::{self, Action, Failure, Response};
use crate::chain::{Chain, Malformed};
use crate::dirty_log::DirtyLog;
use crate::disk::{Disk, Origin};
use crate::handover::MarkCalls;
use crate::inflight::{Inflight, Record};
use crate::memory::Memory;
use crate::notifier::{Kick, Notifier};
use crate::{Ending, QUEUE_SIZE_MAX, reject};
use block::{Backend, Reply, Tag};
use gateway::ConnectionLog;
use std::collections::{BTreeMap, VecDeque};
use std::ops::ControlFlow;
use std::sync::atomic::Ordering;
use std::time::Instant;
use vhost::vhost_user::message::VhostUserVringAddr;
use virtio_bindings::virtio_ring::VRING_AVAIL_F_NO_INTERRUPT;
use virtio_queue::{Queue, QueueOwnedT, QueueT};
use vm_memory::{Bytes, GuestAddress};

const OUTSIDE_MEMORY: Malformed = "the queue is outside guest memory";
/// The flags and the index that precede the entries of either ring.
const RING_HEADER: u64 = 4;

/// What the front end has shared for all queues.
#[derive(Default)]
pub(crate) struct Shared {
    pub memory: Memory,
    pub inflight: Option<Inflight>,
    pub dirty: DirtyLog,
}

impl Shared {
    pub fn is_lost(&self) -> bool {
        self.memory.is_lost() || self.dirty.is_lost() || self.inflight.as_ref().is_some_and(Inflight::is_lost)
    }
}

/// The parts of the server that serve a request.
pub(crate) struct Context<'a> {
    pub backend: &'a mut dyn Backend,
    pub disk: &'a mut Disk,
    pub log: &'a mut ConnectionLog,
    pub marks: &'a mut MarkCalls,
    pub now: Instant,
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum State {
    #[default]
    Stopped,
    Running,
    /// Started requests still complete, but no new one is taken until the next start.
    Draining,
}

/// What the front end has set for the next start.
#[derive(Default)]
pub(crate) struct Setup {
    pub size: u32,
    /// The index of the next entry in the available ring.
    pub base: u16,
    pub addresses: VhostUserVringAddr,
}

#[derive(Default)]
pub(crate) struct Ring {
    index: usize,
    pub setup: Setup,
    pub is_enabled: bool,
    pub error: Option<Notifier>,
    call: Option<Notifier>,
    kick: Option<Kick>,
    state: State,
    queue: Queue,
    /// The requests that the backend is working on, by head descriptor.
    started: BTreeMap<u16, (Tag, Response)>,
    /// Requests that have left the available ring and must be started again, with the bytes that they have transferred.
    suspended: VecDeque<(u16, u32)>,
    /// The heads of the started and the suspended requests. The last entries that were taken from the available ring are kept
    /// equal to these, so that any server can continue from the used index. That includes one on another host, where the inflight
    /// region is missing. The driver does not read those entries, and cannot reuse them before the used index has passed them.
    unanswered: VecDeque<u16>,
    /// Orders the requests in the inflight region.
    counter: u64,
    last_started_at: Option<Instant>,
    has_new_results: bool,
    /// Whether it has ever been started through this connection.
    pub was_started: bool,
}

impl Ring {
    pub fn new(index: usize) -> Ring {
        Ring { index, ..Ring::default() }
    }

    pub fn is_stopped(&self) -> bool {
        self.state == State::Stopped
    }

    pub fn is_running(&self) -> bool {
        self.state == State::Running
    }

    /// The guest's address of the descriptor table, unless the queue is stopped.
    pub fn address(&self) -> Option<u64> {
        (!self.is_stopped()).then(|| self.queue.desc_table())
    }

    pub fn suspended_count(&self) -> usize {
        self.suspended.len()
    }

    /// When the latest request was started, unless all have completed.
    pub fn busy_since(&self) -> Option<Instant> {
        self.last_started_at.filter(|_| !self.started.is_empty())
    }

    pub fn set_call(&mut self, call: Option<Notifier>) {
        self.call = call;
        // The last interrupt may have gone to a descriptor that the front end no longer reads.
        if !self.is_stopped() {
            self.interrupt();
        }
    }

    pub fn clear_kick(&self) -> Result<(), Ending> {
        self.kick.as_ref().map_or(Ok(()), Kick::clear)
    }

    /// Starts the queue, or only replaces its kick descriptor if it has been started.
    pub fn start(&mut self, kick: Kick, shared: &Shared, event_index: bool) -> Result<(), Ending> {
        self.kick = Some(kick);
        if !self.is_stopped() {
            return Ok(());
        }
        let Some(mut queue) = Queue::new(QUEUE_SIZE_MAX).ok().and_then(|mut queue| {
            queue.try_set_size(self.setup.size.try_into().ok()?).ok()?;
            Some(queue)
        }) else {
            return reject(format!("a queue's size must be a power of two, and at most {QUEUE_SIZE_MAX}"));
        };
        let Some((available, used)) = place(&mut queue, &self.setup.addresses, &shared.memory) else {
            return reject(
                "the queue is misaligned or outside shared memory; QEMU needs a memory backend with share=on",
            );
        };
        queue.set_event_idx(event_index);
        queue.set_next_used(used);
        queue.set_next_avail(self.setup.base);
        self.queue = queue;
        if shared.inflight.is_some() && self.record(shared).is_none() {
            return reject("the inflight region is too small for the queue");
        }
        self.recover(shared, available, used);
        self.state = State::Running;
        // The previous server may have been killed between a completion and its interrupt.
        self.interrupt();
        Ok(())
    }

    /// Finds the requests that were unfinished when the queue stopped or the previous server died.
    fn recover(&mut self, shared: &Shared, available: u16, used: u16) {
        let record = self.record(shared);
        let unanswered = usize::from(available.wrapping_sub(used));
        if let Some(unfinished) = record.and_then(|record| record.recover(used)).filter(|u| u.len() <= unanswered) {
            self.counter = unfinished.last().map_or(0, |(counter, _)| counter.wrapping_add(1));
            self.suspended = unfinished.into_iter().map(|(_, head)| (head, 0)).collect();
            self.unanswered = self.suspended.iter().map(|(head, _)| *head).collect();
            // The front end cannot know this position after a crash. Each request before it is used or unfinished.
            self.queue.set_next_avail(used.wrapping_add(self.unanswered.len() as u16));
            return (0..self.unanswered.len()).for_each(|position| self.store_unanswered(shared, position));
        }
        // The unfinished requests are in the available ring.
        self.suspended.clear();
        self.counter = 0;
        if let Some(record) = record {
            record.initialize(used);
        }
    }

    fn record<'a>(&self, shared: &'a Shared) -> Option<Record<'a>> {
        shared.inflight.as_ref()?.queue(self.index, self.queue.size())
    }

    /// Takes no further request.
    pub fn drain(&mut self) {
        self.kick = None;
        if self.is_running() {
            self.state = State::Draining;
        }
    }

    /// The index in the available ring of the first unanswered request.
    fn first_unanswered(&self) -> u16 {
        self.queue.next_avail().wrapping_sub(self.unanswered.len() as u16)
    }

    fn store_unanswered(&self, shared: &Shared, position: usize) {
        let slot = u64::from(self.first_unanswered().wrapping_add(position as u16) % self.queue.size());
        let entry = GuestAddress(self.queue.avail_ring() + RING_HEADER + 2 * slot);
        _ = shared.memory.view().store(self.unanswered[position].to_le(), entry, Ordering::Relaxed);
        shared.dirty.mark(entry, 2);
    }

    /// If the request has overtaken the first unanswered one, that one takes its entry.
    fn remove_unanswered(&mut self, shared: &Shared, head: u16) {
        let Some(position) = self.unanswered.iter().position(|other| *other == head) else { return };
        if position > 0 {
            self.unanswered.swap(0, position);
            self.store_unanswered(shared, position);
        }
        self.unanswered.pop_front();
    }

    pub fn mark_used_ring(&self, shared: &Shared) {
        if shared.dirty.is_enabled() && !self.is_stopped() {
            // Each entry has eight bytes, and the index for notifications follows them.
            let length = RING_HEADER as usize + 8 * usize::from(self.queue.size()) + 2;
            shared.dirty.mark(GuestAddress(self.queue.used_ring()), length);
        }
    }

    /// Ends all access to guest memory. Unfinished requests are started again if the queue is resumed.
    pub fn stop(&mut self, disk: &mut Disk, shared: &Shared) {
        if !self.is_stopped() {
            self.mark_used_ring(shared);
            self.setup.base = self.first_unanswered();
        }
        self.abandon(disk);
    }

    fn abandon(&mut self, disk: &mut Disk) {
        std::mem::take(&mut self.started).into_values().for_each(|(tag, _)| disk.abandon(tag));
        self.suspended.clear();
        self.unanswered.clear();
        if std::mem::take(&mut self.has_new_results) {
            self.interrupt();
        }
        (self.state, self.kick) = (State::Stopped, None);
    }

    /// Stops the queue and forgets its requests.
    pub fn reset(&mut self, disk: &mut Disk) {
        self.abandon(disk);
        (self.setup, self.is_enabled) = (Setup::default(), false);
    }

    /// Starts the next request. Returns false if there is none, in which case the driver will kick.
    pub fn start_request(&mut self, cx: &mut Context<'_>, shared: &Shared, fua: bool) -> bool {
        self.is_running()
            && self.try_start_request(cx, shared, fua).unwrap_or_else(|reason| {
                self.fail(cx.log, reason);
                false
            })
    }

    fn try_start_request(&mut self, cx: &mut Context<'_>, shared: &Shared, fua: bool) -> Result<bool, Malformed> {
        let memory = shared.memory.view();
        let (head, done) = match self.suspended.front() {
            Some(suspended) => *suspended,
            None => match self.peek(shared)? {
                Some(head) => (head, 0),
                None => return self.queue.enable_notification(memory).map_err(|_| OUTSIDE_MEMORY),
            },
        };
        if self.started.contains_key(&head) {
            return Err("a descriptor was reused before its request completed");
        }
        let chain = Chain::read(memory, GuestAddress(self.queue.desc_table()), self.queue.size(), head)?;
        let (input, mut response) = Response::split(memory, chain, done)?;
        let action = blk::decode(memory, &input, &mut response, &cx.disk.info, fua);
        if shared.is_lost() {
            return Ok(false);
        }
        if self.suspended.pop_front().is_none() {
            self.queue.set_next_avail(self.queue.next_avail().wrapping_add(1));
            self.unanswered.push_back(head);
            if let Some(record) = self.record(shared) {
                record.begin(head, self.counter);
            }
            self.counter = self.counter.wrapping_add(1);
        }
        match action {
            Ok(Action::Submit(request)) => {
                let tag = cx.disk.submit(cx.backend, Origin { queue: self.index, head }, request);
                self.started.insert(head, (tag, response));
                self.last_started_at = Some(cx.now);
            }
            Ok(Action::Answer(data)) => self.answer(cx.log, shared, head, &response, Ok(&data)),
            Err(failure) => self.answer(cx.log, shared, head, &response, Err(&failure)),
        }
        Ok(true)
    }

    /// Returns the next head in the available ring, without taking it.
    fn peek(&mut self, shared: &Shared) -> Result<Option<u16>, Malformed> {
        let memory = shared.memory.view();
        if self.queue.avail_idx(memory, Ordering::Acquire).is_ok_and(|index| index.0 == self.queue.next_avail()) {
            return Ok(None);
        }
        let mut heads = self.queue.iter(memory).map_err(|_| "the available ring or its index is invalid")?;
        let chain = heads.next().ok_or(OUTSIDE_MEMORY)?;
        heads.go_to_previous_position();
        self.queue.disable_notification(memory).map_err(|_| OUTSIDE_MEMORY)?;
        Ok(Some(chain.head_index()))
    }

    pub fn complete(
        &mut self,
        log: &mut ConnectionLog,
        shared: &Shared,
        head: u16,
        result: Result<Reply, block::Error>,
    ) {
        let Some((_, response)) = self.started.remove(&head) else { return };
        match result {
            Ok(Reply::Data(data)) => self.answer(log, shared, head, &response, Ok(&data)),
            Ok(_) => self.answer(log, shared, head, &response, Ok(&[])),
            Err(e) => self.answer(log, shared, head, &response, Err(&Failure::Backend(e))),
        }
    }

    fn answer(
        &mut self,
        log: &mut ConnectionLog,
        shared: &Shared,
        head: u16,
        response: &Response,
        result: Result<&[u8], &Failure>,
    ) {
        match result {
            Err(Failure::Invalid(reason)) => log.warn(format_args!("the guest has sent an invalid request: {reason}")),
            Err(Failure::Backend(e)) => log.warn(format_args!("a request of the guest has failed: {e}")),
            Ok(_) | Err(Failure::Unsupported) => {}
        }
        let (memory, record) = (shared.memory.view(), self.record(shared));
        let length = match response.write(memory, &shared.dirty, result) {
            ControlFlow::Break(length) => length,
            ControlFlow::Continue(done) => return self.suspended.push_back((head, done)),
        };
        if let Some(record) = record {
            record.before_used(head);
        }
        self.remove_unanswered(shared, head);
        if self.queue.add_used(memory, head, length).is_err() {
            return self.fail(log, OUTSIDE_MEMORY);
        }
        if let Some(record) = record {
            record.after_used(head, self.queue.next_used());
        }
        self.has_new_results = true;
        self.mark_used_ring(shared);
    }

    /// Interrupts the driver if it waits for one of the new results.
    pub fn notify(&mut self, shared: &Shared) {
        if !std::mem::take(&mut self.has_new_results) {
            return;
        }
        let memory = shared.memory.view();
        // This includes the memory barrier for reading the flags, which it does not read itself.
        let is_wanted = self.queue.needs_notification(memory).unwrap_or(true);
        let flags = memory.load(GuestAddress(self.queue.avail_ring()), Ordering::Relaxed).map_or(0, u16::from_le);
        if is_wanted && (self.queue.event_idx_enabled() || u32::from(flags) & VRING_AVAIL_F_NO_INTERRUPT == 0) {
            self.interrupt();
        }
    }

    fn interrupt(&self) {
        if let Some(call) = &self.call {
            call.signal();
        }
    }

    /// Closing the connection would not help, because the front end would reconnect and offer the same queue.
    fn fail(&mut self, log: &mut ConnectionLog, reason: Malformed) {
        log.warn(format_args!("stopped queue {}: {reason}; reset the device or restart the guest", self.index));
        self.drain();
        if let Some(error) = &self.error {
            error.signal();
        }
    }
}

/// Sets the addresses of a queue, and returns the indexes of its available and used rings.
fn place(queue: &mut Queue, addresses: &VhostUserVringAddr, memory: &Memory) -> Option<(u16, u16)> {
    queue.try_set_desc_table_address(memory.translate(addresses.descriptor)?).ok()?;
    queue.try_set_avail_ring_address(memory.translate(addresses.available)?).ok()?;
    queue.try_set_used_ring_address(memory.translate(addresses.used)?).ok()?;
    queue.set_ready(true);
    let memory = memory.view();
    queue.is_valid(memory).then_some(())?;
    Some((queue.avail_idx(memory, Ordering::Acquire).ok()?.0, queue.used_idx(memory, Ordering::Acquire).ok()?.0))
}
