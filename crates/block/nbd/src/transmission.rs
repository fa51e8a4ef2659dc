//! The transmission phase: submits requests within the connection's limits, and answers them as they complete.

use crate::channel::{Channel, Ending};
use crate::command::{Command, Failure};
use crate::export::Export;
use crate::output::Output;
use crate::protocol::{ALLOCATION_CONTEXT_ID, chunk, cmd, cmd_flag};
use block::{Backend, Error, Extent, Reply};
use bytes::Bytes;

/// The most requests that are in the backend or whose replies are unsent.
const REQUESTS_MAX: usize = 256;
/// The most extents in a block status reply. The client asks again for the rest.
const EXTENTS_MAX: usize = 8192;

pub struct Transmission {
    pub export: Export,
    /// The commands in the backend, by the slot in their tag.
    slots: Vec<Option<Command>>,
    free_slots: Vec<usize>,
    /// The sum of the [`cost`] of those commands.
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

    /// Starts the requests that have been received, while the connection holds fewer than `allowance` bytes.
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
            self.throttled = self.in_flight() + channel.output.messages() >= REQUESTS_MAX
                || self.held + channel.output.held() >= allowance;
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
            Ok(Some(request)) => {
                let slot = self.free_slots.pop().unwrap_or_else(|| {
                    self.slots.push(None);
                    self.slots.len() - 1
                });
                self.slots[slot] = Some(command);
                self.held += cost(&command);
                backend.submit(channel.tag(slot), self.export.handle, request);
            }
            Ok(None) => self.succeed(&mut channel.output, &command),
            Err(failure) => self.fail(&mut channel.output, &command, failure),
        }
    }

    pub fn on_completed(&mut self, channel: &mut Channel, slot: usize, result: Result<Reply, Error>) {
        let Some(command) = self.slots.get_mut(slot).and_then(Option::take) else { return };
        self.free_slots.push(slot);
        self.held -= cost(&command);
        if let Err(error) = result.and_then(|reply| self.reply(&mut channel.output, &command, reply)) {
            if matches!(error, Error::Io(_) | Error::NoSpace | Error::NotFound) {
                let (what, name) = (command.name(), &self.export.name);
                channel.warn(&format!("{what} at offset {} of `{name}` failed: {error}", command.offset));
            }
            // The closing may be the cause. A client repeats an unanswered request, but passes an error on to its guest.
            if !self.is_closed {
                self.fail(&mut channel.output, &command, command.failure(&error));
            }
        }
    }

    fn reply(&self, output: &mut Output, command: &Command, reply: Reply) -> Result<(), Error> {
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
                let descriptors = descriptors(command, &extents).ok_or_else(mismatch)?;
                let context = ALLOCATION_CONTEXT_ID.to_be_bytes();
                output.structured_reply(command.cookie, chunk::BLOCK_STATUS, &context, descriptors);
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

/// The bytes that a command's data or its reply can occupy.
fn cost(command: &Command) -> usize {
    match command.kind {
        cmd::READ | cmd::WRITE => command.length as usize,
        cmd::BLOCK_STATUS => 8 * EXTENTS_MAX,
        _ => 0,
    }
}

/// Encodes the extents within the command's range, and merges neighbours of the same state. Returns `None` if none remain.
fn descriptors(command: &Command, extents: &[Extent]) -> Option<Bytes> {
    let limit = if command.has(cmd_flag::REQ_ONE) { 1 } else { EXTENTS_MAX };
    let (mut remaining, mut encoded) = (command.length, Vec::new());
    for run in extents.chunk_by(|a, b| a.allocated == b.allocated).take(limit) {
        let length = run.iter().fold(0, |sum: u64, extent| sum.saturating_add(extent.length));
        let length = length.min(remaining.into()) as u32;
        if length == 0 {
            break;
        }
        remaining -= length;
        let state = if run[0].allocated { 0 } else { chunk::STATE_HOLE | chunk::STATE_ZERO };
        encoded.extend([length, state].map(u32::to_be_bytes).as_flattened());
    }
    (!encoded.is_empty()).then(|| encoded.into())
}
