//! The full feature phase. A session has one connection, and at error recovery level 0 it ends with that connection.

mod data_out;
mod discovery;
mod response;
mod tasks;

use crate::login::{Established, Parameters};
use crate::pdu::{FINAL, Field, Header, NO_TAG, Pdu, opcode};
use crate::policy::{Endpoints, Identity, Policy};
use crate::sender::{Position, RejectReason, Sender};
use bytes::Bytes;
use discovery::TextRequests;
use scsi::NexusId;
pub(crate) use tasks::Tasks;

/// Why a session ends.
#[derive(Debug)]
pub(crate) enum End {
    Logout,
    /// The initiator has asked for a reset that closes all connections.
    ColdReset,
    /// The initiator has broken the protocol in this way.
    Violation(RejectReason, String),
}

impl End {
    fn violation(reason: impl Into<String>) -> End {
        End::Violation(RejectReason::ProtocolError, reason.into())
    }
}

/// What a session shares with the others.
pub(crate) struct Shared {
    pub scsi: scsi::Target,
    pub policy: Policy,
    /// While the server shuts down, new commands get no response, so that the initiator repeats them after reconnecting.
    pub is_draining: bool,
}

pub(crate) struct Session {
    pub identity: Identity,
    connection_id: [u8; 2],
    parameters: Parameters,
    text: TextRequests,
    /// `None` in a discovery session.
    pub tasks: Option<Tasks>,
}

impl Session {
    pub fn new(login: Established, nexus: Option<NexusId>) -> Session {
        let Established { identity, connection_id, parameters, .. } = login;
        let tasks = nexus.map(|nexus| Tasks::new(nexus, parameters));
        Session { identity, connection_id, parameters, text: TextRequests::default(), tasks }
    }

    pub fn handle(
        &mut self,
        pdu: &Pdu<'_>,
        sender: &mut Sender,
        shared: &mut Shared,
        endpoints: &Endpoints,
    ) -> Result<(), End> {
        let header = &pdu.header;
        let is_numbered = matches!(
            header.opcode(),
            opcode::NOP_OUT
                | opcode::SCSI_COMMAND
                | opcode::TASK_REQUEST
                | opcode::TEXT_REQUEST
                | opcode::LOGOUT_REQUEST
        );
        if is_numbered && header.task_tag() == NO_TAG {
            // A NOP-Out without a tag answers a ping, or only acknowledges responses.
            let violation = || End::Violation(RejectReason::InvalidField, "a request has the reserved task tag".into());
            return if header.opcode() == opcode::NOP_OUT { Ok(()) } else { Err(violation()) };
        }
        if is_numbered && !header.is_immediate() {
            let cmd_sn = header.get(Field::CMD_SN);
            match sender.window.position(cmd_sn) {
                Position::Next => sender.window.consume(cmd_sn),
                Position::Outside => {
                    self.tasks.iter_mut().for_each(Tasks::expect_stray_data);
                    return Ok(());
                }
                // TCP keeps the order, so the missing command cannot arrive any more.
                Position::Ahead => return Err(End::violation(format!("a command before CmdSN {cmd_sn} is missing"))),
            }
        }
        match (header.opcode(), &mut self.tasks) {
            (opcode::SCSI_COMMAND, Some(tasks)) if shared.is_draining => tasks.expect_stray_data(),
            (opcode::SCSI_COMMAND, Some(tasks)) => tasks.start(pdu, sender, &mut shared.scsi)?,
            (opcode::DATA_OUT, Some(tasks)) => tasks.receive_data(pdu, sender, &mut shared.scsi)?,
            (opcode::TASK_REQUEST, Some(tasks)) => tasks.manage(header, sender, &mut shared.scsi)?,
            (opcode::NOP_OUT, _) => {
                let echo = &pdu.data[..pdu.data.len().min(self.parameters.segment_max as usize)];
                let reply = Header::new(opcode::NOP_IN, FINAL, header.task_tag()).with(Field::TRANSFER_TAG, NO_TAG);
                sender.send_status(reply.with_lun(header.lun()), Bytes::copy_from_slice(echo));
            }
            (opcode::TEXT_REQUEST, tasks) => {
                let asker = discovery::Asker { identity: &self.identity, endpoints, policy: &shared.policy };
                self.text.handle(pdu, sender, &asker, &mut self.parameters.segment_max)?;
                tasks.iter_mut().for_each(|tasks| tasks.parameters = self.parameters);
            }
            (opcode::LOGOUT_REQUEST, _) => self.log_out(header, sender)?,
            (opcode::SNACK, Some(_)) => sender.reject(header, RejectReason::Snack),
            (other, tasks) => {
                let kind = if tasks.is_some() { "normal" } else { "discovery" };
                let reason = format!("opcode {other:#04x} is not allowed in a {kind} session");
                return Err(End::Violation(RejectReason::NotSupported, reason));
            }
        }
        Ok(())
    }

    fn log_out(&self, request: &Header, sender: &mut Sender) -> Result<(), End> {
        const CLOSED: u8 = 0;
        const NO_SUCH_CONNECTION: u8 = 1;
        const NO_RECOVERY: u8 = 2;
        let response = match request.flags() & 0x7f {
            0 => CLOSED,
            1 if request.bytes(20) == self.connection_id => CLOSED,
            1 => NO_SUCH_CONNECTION,
            2 => NO_RECOVERY,
            reason => {
                return Err(End::Violation(RejectReason::InvalidField, format!("unknown logout reason {reason}")));
            }
        };
        let header = Header::new(opcode::LOGOUT_RESPONSE, FINAL, request.task_tag()).with_bytes(2, &[response]);
        sender.is_held = response == CLOSED;
        sender.send_status(header, Bytes::new());
        if response == CLOSED { Err(End::Logout) } else { Ok(()) }
    }
}
