//! The transmission phase: submits requests within the connection's limits, and answers them as they complete.

use crate::channel::{Channel, Ending};
use crate::command::{Command, Failure};
use crate::contexts::{self, Context};
use crate::export::Export;
use crate::group::RESERVED_BYTES;
use crate::output::Output;
use crate::protocol::{chunk, cmd, cmd_flag};
use block::{Backend, Error, Extent, Reply, Request};
use bytes::Bytes;

/// The most requests that are in the backend or whose replies are unsent.
const REQUESTS_MAX: usize = 256;
/// The most extents in a block status reply. The client asks again for the rest.
const EXTENTS_MAX: usize = 8192;

/// A command in the backend.
#[derive(Clone, Copy)]
struct Started {
    command: Command,
    /// For block status, the index of the context that is being queried. Each gets a reply chunk, in turn.
    context: usize,
}

pub struct Transmission {
    pub export: Export,
    /// The commands in the backend, by the slot in their tag.
    slots: Vec<Option<Started>>,
    free_slots: Vec<usize>,
    /// The sum of the [`Self::cost`] of those commands.
    held: usize,
    /// The write whose payload is being received.
    receiving: Option<Command>,
    /// Set while the next request waits for earlier ones to be answered.
    throttled: bool,
    is_closed: bool,
}

impl Transmission {
    pub fn new(export: Export) -> Transmission {
        Transmission {
            export,
            slots: Vec::new(),
            free_slots: Vec::new(),
            held: 0,
            receiving: None,
            throttled: false,
            is_closed: false,
        }
    }

    /// Closes the device. Only the first call has an effect.
    pub fn close(&mut self, backend: &mut dyn Backend, ending: &Ending) {
        if !std::mem::replace(&mut self.is_closed, true) {
            match ending {
                Ending::Disconnected => backend.close(self.export.handle),
                Ending::Closed => backend.interrupt(self.export.handle, block::Interruption::ClosedByPeer),
                Ending::Shutdown => backend.interrupt(self.export.handle, block::Interruption::Shutdown),
                _ => backend.interrupt(self.export.handle, block::Interruption::ConnectionLost),
            }
        }
    }

    pub fn wants_input(&self) -> bool {
        !self.throttled
    }

    pub fn in_flight(&self) -> usize {
        self.slots.len() - self.free_slots.len()
    }

    pub fn held(&self) -> usize {
        self.held
    }

    /// Starts the requests that have been received, while they fit into the connection's `allowance` of bytes. The last
    /// one may exceed it by [`RESERVED_BYTES`], or by any amount if the connection holds less than that.
    pub fn advance(
        &mut self,
        channel: &mut Channel,
        backend: &mut dyn Backend,
        allowance: usize,
    ) -> Result<(), Ending> {
        loop {
            if let Some(command) = self.receiving {
                let Some(data) = channel.input.take_payload() else { return Ok(()) };
                self.receiving = None;
                self.start(channel, backend, command, data);
            }
            let Some(command) = Command::decode(channel.input.bytes(), &self.export).map_err(Ending::Rejected)? else {
                return Ok(());
            };
            if command.kind == cmd::DISC {
                return Err(Ending::Disconnected);
            }
            let held = self.held + channel.output.held();
            let excess = (held + self.cost(&command)).saturating_sub(allowance);
            let fits = held < allowance && (held < RESERVED_BYTES || excess <= RESERVED_BYTES);
            self.throttled = self.in_flight() + channel.output.messages() >= REQUESTS_MAX || !fits;
            if self.throttled {
                return Ok(());
            }
            channel.input.consume(Command::SIZE);
            if command.kind == cmd::WRITE {
                channel.input.expect_payload(command.length as usize);
                self.receiving = Some(command);
            } else {
                self.start(channel, backend, command, Bytes::new());
            }
        }
    }

    fn start(&mut self, channel: &mut Channel, backend: &mut dyn Backend, command: Command, data: Bytes) {
        match command.translate(&self.export, data) {
            Ok(Some(request)) => self.submit(channel, backend, Started { command, context: 0 }, request),
            Ok(None) => self.succeed(&mut channel.output, &command),
            Err(failure) => self.fail(&mut channel.output, &command, failure),
        }
    }

    fn submit(&mut self, channel: &mut Channel, backend: &mut dyn Backend, started: Started, request: Request) {
        let slot = self.free_slots.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        self.slots[slot] = Some(started);
        self.held += self.cost(&started.command);
        let (tag, Export { name, handle, contexts, .. }) = (channel.tag(slot), &self.export);
        match (request, contexts.get(started.context)) {
            (Request::Extents { offset, length }, Some(Context::DirtyBitmap(bitmap))) => match backend
                .dirty_bitmaps(name)
            {
                Some(bitmaps) => bitmaps.query_bitmap(tag, *handle, bitmap, offset, length),
                None => {
                    self.on_completed(channel, backend, slot, Err(Error::Invalid("the export has no dirty bitmaps")))
                }
            },
            (request, _) => backend.submit(tag, *handle, request),
        }
    }

    pub fn on_completed(
        &mut self,
        channel: &mut Channel,
        backend: &mut dyn Backend,
        slot: usize,
        result: Result<Reply, Error>,
    ) {
        let Some(started @ Started { command, context }) = self.slots.get_mut(slot).and_then(Option::take) else {
            return;
        };
        self.free_slots.push(slot);
        self.held -= self.cost(&command);
        if let Err(error) = result.and_then(|reply| self.reply(&mut channel.output, &started, reply)) {
            if matches!(error, Error::Io(_) | Error::NoSpace | Error::NotFound) {
                let (what, name) = (command.name(), &self.export.name);
                channel.warn(&format!("{what} at offset {} of `{name}` failed: {error}", command.offset));
            }
            // The closing may be the cause. A client repeats an unanswered request, but passes an error on to its guest.
            if !self.is_closed {
                self.fail(&mut channel.output, &command, command.failure(&error));
            }
        } else if self.has_next_context(&started) && !self.is_closed {
            let request = Request::Extents { offset: command.offset, length: command.length.into() };
            self.submit(channel, backend, Started { command, context: context + 1 }, request);
        }
    }

    fn has_next_context(&self, started: &Started) -> bool {
        started.command.kind == cmd::BLOCK_STATUS && started.context + 1 < self.export.contexts.len()
    }

    /// The bytes that a command's data or its reply can occupy.
    fn cost(&self, command: &Command) -> usize {
        match command.kind {
            cmd::READ | cmd::WRITE => command.length as usize,
            cmd::BLOCK_STATUS => 8 * EXTENTS_MAX * self.export.contexts.len(),
            _ => 0,
        }
    }

    fn reply(&self, output: &mut Output, started: &Started, reply: Reply) -> Result<(), Error> {
        let command = &started.command;
        // Data of another length would make the client misread all later replies.
        let mismatch = || Error::Io("the storage returned a reply that does not match the request".into());
        match (command.kind, reply) {
            (cmd::READ, Reply::Data(data)) if data.len() == command.length as usize => {
                if self.export.structured_replies {
                    output.structured_reply(command.cookie, chunk::OFFSET_DATA, &command.offset.to_be_bytes(), data);
                } else {
                    output.simple_reply(command.cookie, 0, data);
                }
            }
            (cmd::BLOCK_STATUS, Reply::Extents(extents)) => {
                let context = &self.export.contexts[started.context];
                let descriptors = descriptors(command, context, &extents).ok_or_else(mismatch)?;
                let flags = if self.has_next_context(started) { 0 } else { chunk::FLAG_DONE };
                let id = contexts::id(started.context).to_be_bytes();
                output.chunk(command.cookie, flags, chunk::BLOCK_STATUS, &id, descriptors);
            }
            (cmd::READ | cmd::BLOCK_STATUS, _) => return Err(mismatch()),
            _ => self.succeed(output, command),
        }
        Ok(())
    }

    /// Queues a reply without data.
    fn succeed(&self, output: &mut Output, command: &Command) {
        if self.export.structured_replies && command.kind == cmd::READ {
            output.structured_reply(command.cookie, chunk::NONE, &[], Bytes::new());
        } else {
            output.simple_reply(command.cookie, 0, Bytes::new());
        }
    }

    fn fail(&self, output: &mut Output, command: &Command, failure: Failure) {
        if self.export.structured_replies {
            output.structured_error(command.cookie, failure.errno, &failure.text);
        } else {
            output.simple_reply(command.cookie, failure.errno, Bytes::new());
        }
    }
}

/// Encodes the extents within the command's range, and merges neighbours of the same state. Returns `None` if none remain.
fn descriptors(command: &Command, context: &Context, extents: &[Extent]) -> Option<Bytes> {
    let limit = if command.has(cmd_flag::REQ_ONE) { 1 } else { EXTENTS_MAX };
    let (mut remaining, mut encoded) = (command.length, Vec::new());
    for run in extents.chunk_by(|a, b| a.allocated == b.allocated).take(limit) {
        let length = run.iter().fold(0, |sum: u64, extent| sum.saturating_add(extent.length));
        let length = length.min(remaining.into()) as u32;
        if length == 0 {
            break;
        }
        remaining -= length;
        encoded.extend([length, context.flags(run[0].allocated)].map(u32::to_be_bytes).as_flattened());
    }
    (!encoded.is_empty()).then(|| encoded.into())
}
