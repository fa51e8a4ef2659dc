//! One connection: its buffers, its phase, and its timeouts.

use crate::login::{Established, Login};
use crate::pdu::{DATA_MAX, DecodeError, Decoder, FINAL, Field, Header, NO_TAG, opcode};
use crate::policy::Endpoints;
use crate::sender::{RejectReason, Sender};
use crate::session::{End, Session, Shared, Tasks};
use bytes::Bytes;
use scsi::NexusId;
use std::fmt;
use std::time::{Duration, Instant};

const LOGIN_TIMEOUT: Duration = Duration::from_secs(15);
/// A session is pinged after this much silence.
const PING_AFTER: Duration = Duration::from_secs(15);
const PING_TIMEOUT: Duration = Duration::from_secs(30);
/// The same two times while a command waits for storage and other gateways exist. An initiator that has lost this path
/// repeats the command through another one, so this gateway has to notice first.
const URGENT_PING_AFTER: Duration = Duration::from_secs(2);
const URGENT_PING_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a closing connection may take to receive its last responses.
const LINGER: Duration = Duration::from_secs(2);

pub(crate) enum Phase {
    Login(Box<Login>),
    Session(Box<Session>),
    /// Only sends what is queued.
    Closing,
}

/// What one step of a connection has led to.
pub(crate) enum Step {
    /// There is no complete PDU, or the connection must send first.
    Idle,
    Handled,
    LoggedIn(Established),
    LoggedOut,
    ColdReset,
    Failed(String),
}

pub(crate) struct Connection {
    pub endpoints: Endpoints,
    pub decoder: Decoder,
    pub sender: Sender,
    pub phase: Phase,
    /// When the phase began. In a session, when the initiator last showed that it is alive, or was pinged.
    since: Instant,
    is_pinged: bool,
}

impl Connection {
    pub fn new(endpoints: Endpoints, tsih: u16, now: Instant) -> Connection {
        let phase = Phase::Login(Box::new(Login::new(tsih)));
        Connection {
            endpoints,
            decoder: Decoder::new(),
            sender: Sender::default(),
            phase,
            since: now,
            is_pinged: false,
        }
    }

    pub fn session(&self) -> Option<&Session> {
        if let Phase::Session(session) = &self.phase { Some(session) } else { None }
    }

    /// `None` unless this is a normal session.
    pub fn tasks(&self) -> Option<&Tasks> {
        self.session()?.tasks.as_ref()
    }

    pub fn nexus(&self) -> Option<NexusId> {
        self.tasks().map(|tasks| tasks.nexus)
    }

    pub fn is_closing(&self) -> bool {
        matches!(self.phase, Phase::Closing)
    }

    pub fn wants_input(&self) -> bool {
        !self.is_closing() && !self.sender.is_congested()
    }

    /// Handles the next PDU.
    pub fn step(&mut self, shared: &mut Shared) -> Step {
        if !self.wants_input() {
            return Step::Idle;
        }
        let pdu = match self.decoder.next() {
            Ok(Some(pdu)) => pdu,
            Ok(None) => return Step::Idle,
            Err(error) => {
                if let DecodeError::DataDigest(header) = &error {
                    self.sender.reject(header, RejectReason::DataDigest);
                }
                return Step::Failed(error.to_string());
            }
        };
        match &mut self.phase {
            Phase::Login(login) => match login.handle(&pdu, &mut self.sender, &shared.policy, &self.endpoints) {
                Ok(established) => established.map_or(Step::Handled, Step::LoggedIn),
                Err(reason) => Step::Failed(reason),
            },
            Phase::Session(session) => match session.handle(&pdu, &mut self.sender, shared, &self.endpoints) {
                Ok(()) => Step::Handled,
                Err(End::Logout) => Step::LoggedOut,
                Err(End::ColdReset) => Step::ColdReset,
                Err(End::Violation(code, reason)) => {
                    self.sender.reject(&pdu.header, code);
                    Step::Failed(reason)
                }
            },
            Phase::Closing => Step::Idle,
        }
    }

    pub fn begin_session(&mut self, login: Established, nexus: Option<NexusId>, now: Instant) {
        self.sender.digests = login.parameters.digests;
        self.sender.is_normal_session = nexus.is_some();
        self.decoder.configure(login.parameters.digests, DATA_MAX);
        (self.phase, self.since) = (Phase::Session(Box::new(Session::new(login, nexus))), now);
    }

    pub fn begin_closing(&mut self, now: Instant) {
        (self.phase, self.since) = (Phase::Closing, now);
    }

    /// Asks the initiator to log out within `limit` (RFC 7143, 11.9).
    pub fn request_logout(&mut self, limit: Duration) {
        const LOGOUT_REQUESTED: u8 = 1;
        let header = Header::new(opcode::ASYNC_MESSAGE, FINAL, NO_TAG).with_bytes(36, &[LOGOUT_REQUESTED]);
        self.sender.send_status(header.with_bytes(42, &(limit.as_secs() as u16).to_be_bytes()), Bytes::new());
    }

    pub fn note_activity(&mut self, now: Instant) {
        if self.session().is_some() {
            (self.since, self.is_pinged) = (now, false);
        }
    }

    /// Pings a silent initiator. Returns a reason if the connection has timed out.
    pub fn check_timeouts(&mut self, now: Instant, is_urgent: bool) -> Option<&'static str> {
        let elapsed = now.saturating_duration_since(self.since);
        let (ping_after, ping_timeout) =
            if is_urgent { (URGENT_PING_AFTER, URGENT_PING_TIMEOUT) } else { (PING_AFTER, PING_TIMEOUT) };
        match &self.phase {
            Phase::Login(_) => (elapsed >= LOGIN_TIMEOUT).then_some("the login has not finished within 15 s"),
            Phase::Closing if self.sender.is_held => (elapsed >= PING_TIMEOUT).then_some("its logout is not complete"),
            Phase::Closing => (elapsed >= LINGER).then_some("the initiator has not read the last responses"),
            // The wait counts from the ping, so that a stall of this host does not end its sessions.
            Phase::Session(_) if self.is_pinged => {
                (elapsed >= ping_timeout).then_some("the initiator has not answered a ping")
            }
            Phase::Session(session) => {
                if elapsed >= ping_after {
                    // A discovery session has no pings, so it just expires.
                    if session.tasks.is_some() {
                        let ping = Header::new(opcode::NOP_IN, FINAL, NO_TAG).with(Field::TRANSFER_TAG, 0);
                        self.sender.send(ping, Bytes::new());
                    }
                    (self.since, self.is_pinged) = (now, true);
                }
                None
            }
        }
    }
}

/// Names the peer for the log.
impl fmt::Display for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let initiator = match &self.phase {
            Phase::Login(login) => login.initiator(),
            Phase::Session(session) => Some(session.identity.initiator.as_str()),
            Phase::Closing => None,
        };
        match initiator {
            Some(initiator) => write!(f, "{} at {}", initiator.escape_debug(), self.endpoints.peer),
            None => write!(f, "{}", self.endpoints.peer),
        }
    }
}
