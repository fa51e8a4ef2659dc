//! The SCSI commands of a session, and the task management functions that abort them.

use super::data_out::{DataOut, Next};
use super::{End, response};
use crate::login::Parameters;
use crate::pdu::{FINAL, Field, Header, NO_TAG, Pdu, opcode};
use crate::sender::{Position, RejectReason, Sender, precedes};
use bytes::Bytes;
use scsi::{Attribute, Buffer, Command, Lun, NexusId, Notice, Reset, Response, TaskId};
use std::collections::BTreeMap;

const READ: u8 = 0x40;
const WRITE: u8 = 0x20;
/// The most unfinished commands that have bypassed the window.
const IMMEDIATE_MAX: usize = 8;

mod function {
    pub const ABORT_TASK: u8 = 1;
    pub const ABORT_TASK_SET: u8 = 2;
    pub const CLEAR_TASK_SET: u8 = 4;
    pub const LOGICAL_UNIT_RESET: u8 = 5;
    pub const TARGET_WARM_RESET: u8 = 6;
    pub const TARGET_COLD_RESET: u8 = 7;
    pub const TASK_REASSIGN: u8 = 8;
}

/// The response to a task management function.
#[derive(Clone, Copy)]
enum Outcome {
    Complete = 0,
    NoSuchTask = 1,
    NoSuchLun = 2,
    ReassignmentNotSupported = 4,
    NotSupported = 5,
}

struct Task {
    /// As the initiator has encoded it.
    lun: [u8; 8],
    is_immediate: bool,
    data: DataOut,
    /// A response waits for the end of the open burst (RFC 7143, 11.4.2).
    response: Option<Response>,
}

pub(crate) struct Tasks {
    pub nexus: NexusId,
    pub(super) parameters: Parameters,
    tasks: BTreeMap<u32, Task>,
    next_transfer_tag: u32,
    /// Set once a command has been aborted or ignored. Its data may still be on the way, and is then no violation.
    expects_stray_data: bool,
    /// An immediate function can overtake commands that the initiator has numbered but not sent. For each LUN where that has
    /// happened, the commands before this CmdSN are aborted when they arrive.
    aborted_before: BTreeMap<Lun, u32>,
}

impl Tasks {
    pub(super) fn new(nexus: NexusId, parameters: Parameters) -> Tasks {
        let (tasks, aborted_before) = (BTreeMap::new(), BTreeMap::new());
        Tasks { nexus, parameters, tasks, next_transfer_tag: 0, expects_stray_data: false, aborted_before }
    }

    pub fn is_empty(&self) -> bool {
        self.tasks.is_empty()
    }

    pub(super) fn expect_stray_data(&mut self) {
        self.expects_stray_data = true;
    }

    fn id(&self, tag: u32) -> TaskId {
        TaskId { nexus: self.nexus, tag }
    }

    pub(super) fn start(&mut self, pdu: &Pdu<'_>, sender: &mut Sender, scsi: &mut scsi::Target) -> Result<(), End> {
        let header = &pdu.header;
        let (tag, is_immediate) = (header.task_tag(), header.is_immediate());
        if is_immediate && self.tasks.values().filter(|task| task.is_immediate).count() >= IMMEDIATE_MAX {
            self.expect_stray_data();
            sender.reject(header, RejectReason::TooManyImmediateCommands);
            return Ok(());
        }
        let lun = Lun::from_bytes(header.lun());
        if !is_immediate {
            self.aborted_before.retain(|_, end| precedes(header.get(Field::CMD_SN), *end));
            if self.aborted_before.contains_key(&lun) {
                self.expect_stray_data();
                // No response will tell the initiator that its window has moved.
                let update = Header::new(opcode::NOP_IN, FINAL, NO_TAG).with(Field::TRANSFER_TAG, NO_TAG);
                sender.send(update, Bytes::new());
                return Ok(());
            }
        }
        let length = header.get(Field::EXPECTED_LENGTH);
        let (buffer, outgoing) = match (header.has(WRITE), header.has(READ)) {
            (true, _) => (Buffer::Out(length), length),
            (false, true) => (Buffer::In(length), 0),
            (false, false) => (Buffer::None, 0),
        };
        let attribute = match header.flags() & 7 {
            0 | 1 => Attribute::Simple,
            2 => Attribute::Ordered,
            3 => Attribute::HeadOfQueue,
            4 => Attribute::Aca,
            other => return Err(End::Violation(RejectReason::InvalidField, format!("unknown task attribute {other}"))),
        };
        let data = DataOut::new(pdu, outgoing, &self.parameters).map_err(End::violation)?;
        let command = Command { lun, cdb: header.bytes(32), attribute, buffer };
        if self.tasks.contains_key(&tag) || !scsi.execute(self.id(tag), command) {
            return Err(End::Violation(
                RejectReason::TaskInProgress,
                format!("the task tag {tag:#x} is already in use"),
            ));
        }
        self.tasks.insert(tag, Task { lun: header.lun(), is_immediate, data, response: None });
        sender.window.unfinished += u32::from(!is_immediate);
        Ok(())
    }

    pub(super) fn receive_data(
        &mut self,
        pdu: &Pdu<'_>,
        sender: &mut Sender,
        scsi: &mut scsi::Target,
    ) -> Result<(), End> {
        let tag = pdu.header.task_tag();
        match self.tasks.get_mut(&tag).filter(|task| task.data.expects(pdu.header.get(Field::TRANSFER_TAG))) {
            Some(task) => {
                // A sequence error is handled like a lost PDU, which fails only its command (RFC 7143, 7.9).
                if !task.data.receive(pdu).map_err(End::violation)? {
                    scsi.fail_transfer(TaskId { nexus: self.nexus, tag });
                }
            }
            None if self.expects_stray_data => return Ok(()),
            None => return Err(End::violation(format!("the task {tag:#x} expects no data with that transfer tag"))),
        }
        self.advance(tag, sender, scsi);
        Ok(())
    }

    pub fn notify(&mut self, tag: u32, notice: Notice, sender: &mut Sender, scsi: &mut scsi::Target) {
        let Some(task) = self.tasks.get_mut(&tag) else { return };
        match notice {
            Notice::NeedData(length) => task.data.need(length),
            Notice::Finished(response) => {
                task.response = Some(response);
                task.data.discard();
            }
        }
        self.advance(tag, sender, scsi);
    }

    fn advance(&mut self, tag: u32, sender: &mut Sender, scsi: &mut scsi::Target) {
        let id = self.id(tag);
        let Some(task) = self.tasks.get_mut(&tag).filter(|task| !task.data.is_in_burst()) else { return };
        if let Some(response) = task.response.take() {
            let r2t_count = task.data.r2t_count;
            self.remove(tag, sender);
            return response::send(sender, &self.parameters, tag, r2t_count, response);
        }
        match task.data.next(self.next_transfer_tag, self.parameters.burst_max) {
            Next::Wait => {}
            Next::Deliver(data) => scsi.supply_data(id, data),
            Next::Solicit(r2t_sn, range) => {
                let header = Header::new(opcode::R2T, FINAL, tag)
                    .with_lun(task.lun)
                    .with(Field::TRANSFER_TAG, self.next_transfer_tag)
                    .with(Field::DATA_SN, r2t_sn)
                    .with(Field::BUFFER_OFFSET, range.start)
                    .with(Field::DESIRED_LENGTH, range.end - range.start);
                sender.send(header, Bytes::new());
                self.next_transfer_tag = (self.next_transfer_tag + 1) % NO_TAG;
            }
        }
    }

    fn remove(&mut self, tag: u32, sender: &mut Sender) {
        if let Some(task) = self.tasks.remove(&tag) {
            sender.window.unfinished -= u32::from(!task.is_immediate);
            self.expects_stray_data |= task.data.is_in_burst();
        }
    }

    /// Performs a task management function. It does not wait for the data of the aborted commands, which many
    /// initiators no longer send. The response is held until the function is complete on all gateways.
    pub(super) fn manage(&mut self, request: &Header, sender: &mut Sender, scsi: &mut scsi::Target) -> Result<(), End> {
        use function::*;
        let (function, lun) = (request.flags() & 0x7f, Lun::from_bytes(request.lun()));
        let outcome = match function {
            ABORT_TASK => self.abort_task(request, sender, scsi),
            ABORT_TASK_SET | CLEAR_TASK_SET | LOGICAL_UNIT_RESET if !scsi.has_unit(lun) => Outcome::NoSuchLun,
            ABORT_TASK_SET | CLEAR_TASK_SET => {
                scsi.abort_task_set(self.nexus, lun);
                self.forget(Some(lun), request, sender)
            }
            LOGICAL_UNIT_RESET | TARGET_WARM_RESET | TARGET_COLD_RESET => {
                let reset = [Reset::Unit, Reset::Target, Reset::Cold][usize::from(function - LOGICAL_UNIT_RESET)];
                scsi.reset(self.nexus, lun, reset);
                self.forget((reset == Reset::Unit).then_some(lun), request, sender)
            }
            TASK_REASSIGN => Outcome::ReassignmentNotSupported,
            _ => Outcome::NotSupported,
        };
        let header = Header::new(opcode::TASK_RESPONSE, FINAL, request.task_tag()).with_bytes(2, &[outcome as u8]);
        sender.is_held = true;
        sender.send_status(header, Bytes::new());
        if function == TARGET_COLD_RESET { Err(End::ColdReset) } else { Ok(()) }
    }

    fn abort_task(&mut self, request: &Header, sender: &mut Sender, scsi: &mut scsi::Target) -> Outcome {
        let (tag, cmd_sn) = (request.get(Field::REFERENCED_TAG), request.get(Field::REF_CMD_SN));
        if self.tasks.contains_key(&tag) {
            scsi.abort_task(self.id(tag));
            self.remove(tag, sender);
            return Outcome::Complete;
        }
        // The initiator may have numbered the command and then never sent it (RFC 7143, 11.6.1).
        if precedes(cmd_sn, request.get(Field::CMD_SN)) && sender.window.position(cmd_sn) != Position::Outside {
            sender.window.consume(cmd_sn);
            return Outcome::Complete;
        }
        Outcome::NoSuchTask
    }

    /// Drops the commands to one LUN, or with `None` all, which SCSI has aborted, and those that `request` has overtaken.
    fn forget(&mut self, lun: Option<Lun>, request: &Header, sender: &mut Sender) -> Outcome {
        let cmd_sn = request.get(Field::CMD_SN);
        match lun {
            Some(lun) if sender.window.has_gap_before(cmd_sn) => _ = self.aborted_before.insert(lun, cmd_sn),
            Some(_) => {}
            None => sender.window.consume_before(cmd_sn),
        }
        let aborted = self.tasks.iter().filter(|(_, task)| lun.is_none_or(|lun| lun == Lun::from_bytes(task.lun)));
        for tag in aborted.map(|(tag, _)| *tag).collect::<Vec<_>>() {
            self.remove(tag, sender);
        }
        Outcome::Complete
    }
}
