//! The login phase of a connection (RFC 7143, 6.3).

mod chap;
mod parameters;

pub(crate) use parameters::{Parameters, SEGMENT_LENGTHS};

use crate::pdu::{CONTINUE, DATA_MAX, Field, Header, LOGIN_DATA_MAX, Pdu, opcode};
use crate::policy::LoginStatus::{
    AuthenticationFailed, InitiatorError, InvalidDuringLogin, MissingParameter, NoSuchSession, UnsupportedSessionType,
    UnsupportedVersion,
};
use crate::policy::{Endpoints, Identity, Policy, Refusal};
use crate::sender::{Sender, Window};
use crate::text::{Exchange, NAME_MAX, Pairs};
use bytes::Bytes;
use chap::Authentication;
use parameters::Negotiation;

/// The T bit: the sender is ready for the next stage.
const TRANSIT: u8 = 0x80;
const SECURITY: u8 = 0;
const OPERATIONAL: u8 = 1;
const FULL_FEATURE: u8 = 3;
/// The most requests in one login. CHAP needs about five.
const REQUESTS_MAX: u32 = 256;

/// The result of a login.
pub(crate) struct Established {
    pub identity: Identity,
    /// The initiator's part of the session id.
    pub isid: [u8; 6],
    pub connection_id: [u8; 2],
    pub parameters: Parameters,
}

pub(crate) struct Login {
    /// The target's part of the session id.
    tsih: u16,
    first_request: Option<Header>,
    requests: u32,
    stage: u8,
    text: Exchange,
    identity: Option<Identity>,
    authentication: Authentication,
    negotiation: Negotiation,
    has_declared_limit: bool,
}

impl Login {
    pub fn new(tsih: u16) -> Login {
        Login {
            tsih,
            first_request: None,
            requests: 0,
            stage: SECURITY,
            text: Exchange::default(),
            identity: None,
            authentication: Authentication::Unstarted,
            negotiation: Negotiation::default(),
            has_declared_limit: false,
        }
    }

    pub fn initiator(&self) -> Option<&str> {
        self.identity.as_ref().map(|identity| identity.initiator.as_str())
    }

    /// Answers one PDU. After an error, the connection must be closed.
    pub fn handle(
        &mut self,
        pdu: &Pdu<'_>,
        sender: &mut Sender,
        policy: &Policy,
        endpoints: &Endpoints,
    ) -> Result<Option<Established>, String> {
        let request = &pdu.header;
        if self.first_request.is_none() {
            if request.opcode() != opcode::LOGIN_REQUEST {
                return Err("the first message is not an iSCSI login request".into());
            }
            sender.window = Window::starting_at(request.get(Field::CMD_SN));
            sender.stat_sn = request.get(Field::EXP_STAT_SN);
            self.stage = request.flags() >> 2 & 3;
        }
        let first = *self.first_request.get_or_insert(*request);
        let isid = first.bytes(8);
        let response = |flags| Header::new(opcode::LOGIN_RESPONSE, flags, request.task_tag()).with_bytes(8, &isid);
        match self.check_header(request, &first).and_then(|()| self.advance(pdu, policy, endpoints)) {
            Ok((flags, text)) if self.stage == FULL_FEATURE => {
                sender.send_status(response(flags).with_bytes(14, &self.tsih.to_be_bytes()), text);
                let (connection_id, parameters) = (first.bytes(20), self.negotiation.parameters);
                Ok(self.identity.take().map(|identity| Established { identity, isid, connection_id, parameters }))
            }
            Ok((flags, text)) => {
                sender.send_status(response(flags), text);
                Ok(None)
            }
            Err(refusal) => {
                sender.send_status(response(0).with_bytes(36, &(refusal.status as u16).to_be_bytes()), Bytes::new());
                Err(format!("login refused: {}", refusal.reason))
            }
        }
    }

    fn check_header(&mut self, request: &Header, first: &Header) -> Result<(), Refusal> {
        self.requests += 1;
        let (stage, next) = (request.flags() >> 2 & 3, request.flags() & 3);
        let is_valid_transit = !request.has(CONTINUE) && next > stage && matches!(next, OPERATIONAL | FULL_FEATURE);
        Err(if request.opcode() != opcode::LOGIN_REQUEST {
            InvalidDuringLogin.because(format!("opcode {:#04x} is not allowed during login", request.opcode()))
        } else if request.0[3] != 0 {
            UnsupportedVersion.because(format!("the initiator needs protocol version {}", request.0[3]))
        } else if request.bytes(14) != [0, 0] {
            NoSuchSession
                .because("a session has one connection and ends with it; the initiator must start a new session")
        } else if request.bytes::<6>(8) != first.bytes(8) {
            InitiatorError.because("the session id changed during login")
        } else if stage != self.stage || stage > OPERATIONAL || (request.has(TRANSIT) && !is_valid_transit) {
            InitiatorError.because("the login stages are out of order")
        } else if self.requests > REQUESTS_MAX {
            InitiatorError.because(format!("the login has not finished after {REQUESTS_MAX} requests"))
        } else {
            return Ok(());
        })
    }

    /// Returns the flags and the text of the response.
    fn advance(&mut self, pdu: &Pdu<'_>, policy: &Policy, endpoints: &Endpoints) -> Result<(u8, Bytes), Refusal> {
        let flags = self.stage << 2;
        self.text.append(pdu.data).map_err(|reason| InitiatorError.because(reason))?;
        if pdu.header.has(CONTINUE) {
            return Ok((flags, Bytes::new()));
        }
        if !self.text.has_reply() {
            let pairs = self.text.take_request().map_err(|reason| InitiatorError.because(reason))?;
            self.answer(&pairs, policy, endpoints)?;
        }
        let text = self.text.take_reply(LOGIN_DATA_MAX);
        if self.text.has_reply() {
            return Ok((flags | CONTINUE, text));
        }
        if !pdu.header.has(TRANSIT) || self.authentication.is_in_progress() {
            return Ok((flags, text));
        }
        // Checked at each transition, because the configuration can change during a login.
        let identity = self.identity.as_ref().ok_or_else(|| MissingParameter.because("InitiatorName is missing"))?;
        policy.admit(identity, endpoints)?;
        self.stage = pdu.header.flags() & 3;
        Ok((TRANSIT | flags | self.stage, text))
    }

    fn answer(&mut self, pairs: &Pairs, policy: &Policy, endpoints: &Endpoints) -> Result<(), Refusal> {
        let is_first = self.identity.is_none();
        let identity = match &mut self.identity {
            Some(identity) => identity,
            none => none.insert(identify(pairs)?),
        };
        policy.check_ready()?;
        policy.check_names(identity, endpoints)?;
        if is_first && pairs.get("TargetName").is_some() {
            self.text.reply("TargetPortalGroupTag", policy.port);
        }
        if self.stage == SECURITY {
            self.authentication.advance(pairs, &mut self.text, identity, policy)?;
        } else {
            policy.admit(identity, endpoints)?;
            if pairs.iter().any(|(key, _)| key.starts_with("CHAP_")) {
                return Err(AuthenticationFailed.because("CHAP keys are allowed only in the security stage"));
            }
            if let Some(methods) = pairs.get("AuthMethod") {
                self.text.reply("AuthMethod", if methods.split(',').any(|m| m == "None") { "None" } else { "Reject" });
            }
        }
        self.negotiation.answer(pairs, &mut self.text)?;
        if self.stage == OPERATIONAL && !std::mem::replace(&mut self.has_declared_limit, true) {
            self.text.reply("MaxRecvDataSegmentLength", DATA_MAX);
        }
        Ok(())
    }
}

/// Reads the declarations that the first request must contain.
fn identify(pairs: &Pairs) -> Result<Identity, Refusal> {
    let name = |key: &str| match pairs.get(key) {
        None | Some("") => Err(MissingParameter.because(format!("{key} is missing"))),
        Some(name) if name.len() > NAME_MAX || name.contains(|c: char| c.is_control() || c.is_whitespace()) => {
            Err(InitiatorError.because(format!("{key} is too long, or contains spaces or control characters")))
        }
        Some(name) => Ok(name.to_owned()),
    };
    let initiator = name("InitiatorName")?;
    let target = match pairs.get("SessionType") {
        None | Some("Normal") => Some(name("TargetName")?),
        Some("Discovery") => None,
        Some(_) => return Err(UnsupportedSessionType.because("SessionType is neither Normal nor Discovery")),
    };
    Ok(Identity { initiator, target, account: None })
}
