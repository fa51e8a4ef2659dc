//! The protocol state of one connection, from the greeting to its end. It does no I/O and reads no clock.

use crate::Config;
use crate::channel::{Channel, ConnectionId, Ending, Note, split_tag};
use crate::handshake::Handshake;
use crate::transmission::Transmission;
use block::{Backend, Event};
use std::collections::BTreeSet;
use std::io::{self, Write};
use std::sync::Arc;

/// One connection's state machine, which [`NbdServer`](crate::NbdServer) connects to a socket.
///
/// The caller fills [`Self::input_space`], passes on the backend's events, and calls [`Self::send`]. After any of these,
/// [`Self::advance`] may have work to do.
pub struct Session {
    channel: Channel,
    phase: Phase,
    /// Once this is set, no further request starts, and those in the backend are still answered.
    ending: Option<Ending>,
}

enum Phase {
    Handshake(Handshake),
    Transmission(Transmission),
}

impl Session {
    /// Starts with the handshake.
    pub fn new(id: ConnectionId, config: Arc<Config>) -> Session {
        let mut channel = Channel::new(id);
        let phase = Phase::Handshake(Handshake::new(config, &mut channel.output));
        Session { channel, phase, ending: None }
    }

    /// Names the client, for which the session opens its export.
    pub fn with_user(mut self, user: Option<block::User>) -> Session {
        if let Phase::Handshake(handshake) = &mut self.phase {
            handshake.user = user;
        }
        self
    }

    /// See [`gateway::Stream::only_volumes`].
    pub(crate) fn with_only_volumes(mut self, volumes: Option<BTreeSet<String>>) -> Session {
        if let Phase::Handshake(handshake) = &mut self.phase {
            handshake.only_volumes = volumes;
        }
        self
    }

    /// Makes the session wait for [`Self::open_wanted`] before it opens a device, so that it can move to another backend.
    pub(crate) fn with_deferred_opening(mut self) -> Session {
        if let Phase::Handshake(handshake) = &mut self.phase {
            handshake.defers_opening = true;
        }
        self
    }

    /// The device that the session is about to open. It has no handle and no unanswered call meanwhile.
    pub(crate) fn wanted_device(&self) -> Option<&str> {
        match &self.phase {
            Phase::Handshake(handshake) if self.ending.is_none() => handshake.wanted_device(),
            _ => None,
        }
    }

    pub(crate) fn open_wanted(&mut self, backend: &mut dyn Backend) {
        if let (Phase::Handshake(handshake), None) = (&mut self.phase, &self.ending) {
            handshake.open_wanted(&self.channel, backend);
        }
    }

    /// Starts in the transmission phase on the device `name`, with simple replies.
    pub fn attached(id: ConnectionId, config: Arc<Config>, backend: &mut dyn Backend, name: &str) -> Session {
        let channel = Channel::new(id);
        let phase = Phase::Handshake(Handshake::skip(config, &channel, backend, name));
        Session { channel, phase, ending: None }
    }

    pub fn wants_input(&self) -> bool {
        let wanted = match &self.phase {
            Phase::Handshake(handshake) => handshake.wants_input(),
            Phase::Transmission(transmission) => transmission.wants_input(),
        };
        wanted && self.ending.is_none() && !self.channel.input.is_full()
    }

    /// Where the next bytes from the client belong. It is not empty while [`Self::wants_input`] holds.
    pub fn input_space(&mut self) -> &mut [u8] {
        self.channel.input.space()
    }

    /// Records that the first `count` bytes of [`Self::input_space`] have been filled.
    pub fn received(&mut self, count: usize) {
        self.channel.input.received(count);
    }

    /// Handles the received messages. No request starts while [`Self::held`] is `allowance` or more.
    pub fn advance(&mut self, backend: &mut dyn Backend, allowance: usize) {
        let result = match &mut self.phase {
            _ if self.ending.is_some() => return,
            Phase::Handshake(handshake) => handshake.advance(&mut self.channel, backend),
            Phase::Transmission(transmission) => transmission.advance(&mut self.channel, backend, allowance),
        };
        if let Err(ending) = result {
            self.end(backend, ending);
        }
    }

    /// Handles the answer to one of this session's calls, or a notification for any handle.
    pub fn on_event(&mut self, backend: &mut dyn Backend, event: Event) {
        let channel = &mut self.channel;
        let result = match (&mut self.phase, event) {
            (Phase::Transmission(transmission), Event::Completed { tag, result }) => {
                transmission.on_completed(channel, backend, split_tag(tag).1, result);
                if let Some(ending) = self.ending.as_ref().filter(|_| transmission.in_flight() == 0) {
                    transmission.close(backend, ending);
                }
                return;
            }
            (Phase::Transmission(Transmission { export, .. }), Event::Resized { handle, size }) => {
                if handle == export.handle {
                    export.info.size = size;
                }
                return;
            }
            (Phase::Handshake(handshake), Event::Listed { .. }) if self.ending.is_some() => {
                return handshake.drop_answer();
            }
            (Phase::Handshake(handshake), Event::Opened { result, .. }) if self.ending.is_some() => {
                if let Ok((handle, _)) = result {
                    // The client may be a guest that is reconnecting.
                    backend.interrupt(handle, block::Interruption::ConnectionLost);
                }
                return handshake.drop_answer();
            }
            (Phase::Handshake(handshake), Event::Listed { result, .. }) => {
                handshake.on_listed(channel, result).map(|()| None)
            }
            (Phase::Handshake(handshake), Event::Opened { result, .. }) => {
                handshake.on_opened(channel, backend, result)
            }
            _ => return,
        };
        match result {
            Ok(None) => {}
            Ok(Some(export)) => {
                channel.inform(&format!("opened `{}`", export.name));
                self.phase = Phase::Transmission(Transmission::new(export));
            }
            Err(ending) => self.end(backend, ending),
        }
    }

    /// Writes queued replies until `out` would block, and returns the number of bytes written.
    pub fn send(&mut self, out: &mut impl Write) -> io::Result<usize> {
        self.channel.output.send(out)
    }

    pub fn has_output(&self) -> bool {
        self.channel.output.messages() > 0
    }

    /// Returns true once, when the reply to `NBD_OPT_STARTTLS` has been sent. From then on the caller must use TLS.
    pub fn start_tls(&mut self) -> bool {
        let ready = self.ending.is_none() && !self.has_output();
        match &mut self.phase {
            Phase::Handshake(handshake) if ready => handshake.start_tls(),
            _ => false,
        }
    }

    /// Drops the requests that have not started, and closes the device. Only the first call has an effect.
    ///
    /// The dropped requests get no `NBD_ESHUTDOWN` reply. QEMU passes an error reply on to its guest, whereas it sends
    /// unanswered requests again after reconnecting.
    pub fn end(&mut self, backend: &mut dyn Backend, ending: Ending) {
        if self.ending.is_some() {
            return;
        }
        self.channel.input.clear();
        match (&mut self.phase, &ending) {
            (Phase::Transmission(transmission), _) => {
                // Closing lets the backend drop requests, so an orderly end postpones it until they have completed.
                if !matches!(ending, Ending::Disconnected | Ending::Shutdown) || transmission.in_flight() == 0 {
                    transmission.close(backend, &ending);
                }
                let text = format!("closed `{}`: {ending}", transmission.export.name);
                match ending {
                    Ending::Rejected(_) | Ending::Failed(_) => self.channel.warn(&text),
                    // The client may have crashed.
                    Ending::Closed => self.channel.inform(&text),
                    Ending::Disconnected | Ending::Shutdown => self.channel.debug(&text),
                }
            }
            (Phase::Handshake(handshake), Ending::Shutdown) => handshake.announce_shutdown(&mut self.channel.output),
            (Phase::Handshake(_), Ending::Disconnected | Ending::Closed) => {}
            (Phase::Handshake(_), _) => self.channel.warn(&format!("closed the connection: {ending}")),
        }
        self.ending = Some(ending);
    }

    /// Like [`Self::end`], for a client that can no longer receive replies.
    pub fn abort(&mut self, backend: &mut dyn Backend, ending: Ending) {
        self.end(backend, ending);
        self.channel.output.discard();
        // The client repeats its unanswered requests on the next server. Only `NBD_CMD_DISC` asks this one to finish them.
        if let (Phase::Transmission(transmission), Some(Ending::Shutdown)) = (&mut self.phase, &self.ending) {
            transmission.close(backend, &Ending::Shutdown);
        }
    }

    pub fn ending(&self) -> Option<&Ending> {
        self.ending.as_ref()
    }

    pub fn is_in_handshake(&self) -> bool {
        matches!(self.phase, Phase::Handshake(_))
    }

    /// Whether the backend has yet to answer a call. The session must be kept until it has.
    pub fn is_waiting_for_backend(&self) -> bool {
        match &self.phase {
            Phase::Handshake(handshake) => handshake.is_waiting_for_backend(),
            Phase::Transmission(transmission) => transmission.in_flight() > 0,
        }
    }

    /// Whether the session has ended and has sent its last reply.
    pub fn has_sent_everything(&self) -> bool {
        self.ending.is_some() && !self.has_output() && (self.is_in_handshake() || !self.is_waiting_for_backend())
    }

    /// The bytes of the payloads and replies that the session holds, or has asked the backend for.
    pub fn held(&self) -> usize {
        let in_backend = match &self.phase {
            Phase::Handshake(_) => 0,
            Phase::Transmission(transmission) => transmission.held(),
        };
        in_backend + self.channel.input.held() + self.channel.output.held()
    }

    /// Returns the lines to be logged since the last call.
    pub fn take_notes(&mut self) -> Vec<Note> {
        std::mem::take(&mut self.channel.notes)
    }
}
