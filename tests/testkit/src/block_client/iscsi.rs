//! An iSCSI initiator (RFC 7143) without authentication or digests, for disks with blocks of 512 bytes.

use super::{BlockClient, Channel, Request, TIMEOUT, number};
use anyhow::{Context, Result, bail, ensure};
use std::collections::BTreeMap;
use std::io::{BufRead, ErrorKind};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

const INITIATOR: &str = "iqn.2026-01.test.pstorage:client";
const SECTOR: u64 = 512;
/// The length of a data segment that every target accepts.
const SEGMENT: usize = 8192;
const NO_TAG: u32 = u32::MAX;

const NOP_OUT: u8 = 0x00;
const COMMAND: u8 = 0x01;
const TASK_MANAGEMENT: u8 = 0x02;
const LOGIN: u8 = 0x03;
const DATA_OUT: u8 = 0x05;
const NOP_IN: u8 = 0x20;
const RESPONSE: u8 = 0x21;
const TASK_MANAGEMENT_RESPONSE: u8 = 0x22;
const DATA_IN: u8 = 0x25;
const R2T: u8 = 0x31;
const ASYNCHRONOUS_MESSAGE: u8 = 0x32;
const IMMEDIATE: u8 = 0x40;

const FINAL: u8 = 0x80;
const READS: u8 = 0x40;
const WRITES: u8 = 0x20;
const SIMPLE_TASK: u8 = 0x01;
const HAS_STATUS: u8 = 0x01;
const LOGICAL_UNIT_RESET: u8 = 0x05;
/// The login flags that go from the operational stage to the full feature phase.
const TO_FULL_FEATURE_PHASE: u8 = 0x87;

const READ_16: u8 = 0x88;
const WRITE_16: u8 = 0x8a;
const SYNCHRONIZE_CACHE_16: u8 = 0x91;
const FUA: u8 = 0x08;
const TEST_UNIT_READY: [u8; 16] = [0; 16];

/// How a command has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    Good,
    Conflict,
    /// The sense key, code and qualifier as one number, such as 0x06_29_00.
    Check(u32),
    /// Any other iSCSI response and SCSI status.
    Other(u16),
}

#[derive(Debug)]
pub struct Reply {
    pub tag: u16,
    pub outcome: Outcome,
    pub data: Vec<u8>,
}

/// A session with one logical unit.
pub struct IscsiClient {
    channel: Channel<TcpStream>,
    lun: u8,
    command_number: u32,
    expected_status_number: u32,
    /// The data that each outstanding command writes, or has read so far.
    in_flight: BTreeMap<u16, Vec<u8>>,
    attentions: Vec<u32>,
}

impl IscsiClient {
    /// Logs in to the target `iqn`, and waits until `lun` is ready.
    pub fn connect(portal: SocketAddr, iqn: &str, lun: u8) -> Result<IscsiClient> {
        IscsiClient::connect_as(INITIATOR, portal, iqn, lun)
    }

    /// Like [`Self::connect`], with the name of the initiator. Its session id depends only on the LUN.
    pub fn connect_as(initiator: &str, portal: SocketAddr, iqn: &str, lun: u8) -> Result<IscsiClient> {
        let socket = TcpStream::connect(portal).with_context(|| format!("failed to connect to {portal}"))?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        IscsiClient::log_in(socket, initiator, iqn, lun)
    }

    /// Like [`Self::connect_as`], on a connected socket.
    pub fn log_in(socket: TcpStream, initiator: &str, iqn: &str, lun: u8) -> Result<IscsiClient> {
        socket.set_nodelay(true)?;
        let (channel, in_flight, attentions) = (Channel::new(socket), BTreeMap::new(), Vec::new());
        let mut client =
            IscsiClient { channel, lun, command_number: 1, expected_status_number: 0, in_flight, attentions };
        let keys = format!(
            "InitiatorName={initiator}\0TargetName={iqn}\0SessionType=Normal\0MaxRecvDataSegmentLength=262144\0"
        );
        let words = [0, 0, client.command_number];
        client.send([IMMEDIATE | LOGIN, TO_FULL_FEATURE_PHASE], words, [0; 16], keys.as_bytes());
        let (reply, _) = client.receive_pdu()?;
        let status = number(&reply[36..38]);
        ensure!(
            status == 0 && reply[1] == TO_FULL_FEATURE_PHASE,
            "the login to {iqn} failed with status {status:#06x}"
        );
        client.expected_status_number = number(&reply[24..28]).wrapping_add(1);
        let outcome = client.command(&TEST_UNIT_READY, &[], 0)?.outcome;
        ensure!(matches!(outcome, Outcome::Good | Outcome::Conflict), "LUN {lun} is not ready: {outcome:x?}");
        client.attentions.clear();
        Ok(client)
    }

    /// Queues any command, which writes `data` or else reads up to `length` bytes.
    pub fn submit_command(&mut self, tag: u16, cdb: &[u8], data: &[u8], length: u32) {
        let cdb = std::array::from_fn(|i| cdb.get(i).copied().unwrap_or(0));
        match data.len() {
            0 => self.start(tag, cdb, if length > 0 { READS } else { 0 }, length, &[]),
            length => self.start(tag, cdb, WRITES, length as u32, data),
        }
    }

    /// Runs a command while no other is in flight, and repeats it after each unit attention.
    pub fn command(&mut self, cdb: &[u8], data: &[u8], length: u32) -> Result<Reply> {
        loop {
            self.submit_command(0, cdb, data, length);
            match self.next_reply()? {
                Reply { outcome: Outcome::Check(sense), .. } if sense >> 16 == 6 => self.attentions.push(sense),
                reply => return Ok(reply),
            }
        }
    }

    /// Returns the unit attentions that are pending or have been reported to [`Self::command`] since the last call.
    pub fn take_attentions(&mut self) -> Result<Vec<u32>> {
        self.command(&TEST_UNIT_READY, &[], 0)?;
        // A command that a reset aborts reports it too.
        self.attentions.dedup();
        Ok(std::mem::take(&mut self.attentions))
    }

    /// Resets the logical unit while no command is in flight.
    pub fn reset_unit(&mut self) -> Result<()> {
        let words = [0, NO_TAG, self.command_number];
        self.send([IMMEDIATE | TASK_MANAGEMENT, FINAL | LOGICAL_UNIT_RESET], words, [0; 16], &[]);
        let outcome = self.next_reply()?.outcome;
        ensure!(outcome == Outcome::Good, "the reset has failed: {outcome:x?}");
        Ok(())
    }

    /// Waits for any command to end.
    pub fn next_reply(&mut self) -> Result<Reply> {
        loop {
            if let Some(reply) = self.handle_pdu()? {
                return Ok(reply);
            }
        }
    }

    /// Sends what is queued, and handles PDUs until the target has been silent for `silence`.
    pub fn poll(&mut self, silence: Duration) -> Result<Vec<Reply>> {
        let mut replies = Vec::new();
        loop {
            self.channel.send()?;
            self.channel.socket.get_ref().set_read_timeout(Some(silence))?;
            let is_silent = self.channel.socket.fill_buf().is_err_and(|e| e.kind() == ErrorKind::WouldBlock);
            self.channel.socket.get_ref().set_read_timeout(Some(TIMEOUT))?;
            if is_silent {
                return Ok(replies);
            }
            replies.extend(self.handle_pdu()?);
        }
    }

    /// Sends what is queued, without waiting.
    pub fn send_queued(&mut self) -> Result<()> {
        self.channel.send()
    }

    fn handle_pdu(&mut self) -> Result<Option<Reply>> {
        let (header, data) = self.receive_pdu()?;
        let (opcode, tag) = (header[0], number(&header[18..20]) as u16);
        match (opcode, self.in_flight.get_mut(&tag)) {
            (NOP_IN, _) if number(&header[20..24]) != NO_TAG => {
                let words = [NO_TAG, number(&header[20..24]), self.command_number];
                self.send([IMMEDIATE | NOP_OUT, FINAL], words, [0; 16], &[]);
            }
            (R2T, _) => self.send_requested_data(tag, &header)?,
            (DATA_IN, Some(read)) => read.extend_from_slice(&data),
            (NOP_IN | ASYNCHRONOUS_MESSAGE | TASK_MANAGEMENT_RESPONSE, _) | (RESPONSE, Some(_)) => {}
            _ => bail!("unexpected iSCSI PDU {header:02x?}"),
        }
        if !(matches!(opcode, RESPONSE | TASK_MANAGEMENT_RESPONSE)
            || (opcode == DATA_IN && header[1] & HAS_STATUS != 0))
        {
            return Ok(None);
        }
        self.expected_status_number = number(&header[24..28]).wrapping_add(1);
        // The sense data has the fixed format, and follows its length.
        let outcome = match (number(&header[2..4]), data.get(2..16)) {
            (0, _) => Outcome::Good,
            (0x18, _) => Outcome::Conflict,
            (2, Some(sense)) => Outcome::Check(number(&[sense[2] & 0x0f, sense[12], sense[13]])),
            (other, _) => Outcome::Other(other as u16),
        };
        Ok(Some(Reply { tag, outcome, data: self.in_flight.remove(&tag).unwrap_or_default() }))
    }

    /// Queues a PDU. `words` are bytes 16 to 27 of its header, and `tail` is bytes 32 to 47.
    fn send(&mut self, [opcode, flags]: [u8; 2], words: [u32; 3], tail: [u8; 16], data: &[u8]) {
        // In a login, the place of the LUN holds the session's id, for which this value is valid too.
        let lun = [0, self.lun, 0, 0, 0, 0, 0, 0];
        self.channel.queue(&[&[opcode, flags, 0, 0], &(data.len() as u32).to_be_bytes(), &lun]);
        self.channel.queue(&[words.map(u32::to_be_bytes).as_flattened(), &self.expected_status_number.to_be_bytes()]);
        self.channel.queue(&[&tail, data, &[0; 3][..data.len().wrapping_neg() % 4]]);
    }

    fn receive_pdu(&mut self) -> Result<(Vec<u8>, Vec<u8>)> {
        let header = self.channel.receive(48)?;
        let length = number(&header[5..8]) as usize;
        let mut data = self.channel.receive(length.next_multiple_of(4))?;
        data.truncate(length);
        Ok((header, data))
    }

    fn start(&mut self, tag: u16, cdb: [u8; 16], direction: u8, length: u32, data: &[u8]) {
        let (flags, immediate) = (FINAL | direction | SIMPLE_TASK, if data.len() <= SEGMENT { data } else { &[] });
        self.send([COMMAND, flags], [tag.into(), length, self.command_number], cdb, immediate);
        self.command_number = self.command_number.wrapping_add(1);
        self.in_flight.insert(tag, data.to_vec());
    }

    fn send_requested_data(&mut self, tag: u16, r2t: &[u8]) -> Result<()> {
        let (start, length) = (number(&r2t[40..44]) as usize, number(&r2t[44..48]) as usize);
        let data = self.in_flight.get(&tag).and_then(|data| data.get(start..start + length));
        let data = data.with_context(|| format!("unexpected R2T {r2t:02x?}"))?.to_vec();
        for (index, segment) in data.chunks(SEGMENT).enumerate() {
            let flags = if (index + 1) * SEGMENT >= length { FINAL } else { 0 };
            let mut tail = [0; 16];
            tail[4..8].copy_from_slice(&(index as u32).to_be_bytes());
            tail[8..12].copy_from_slice(&((start + index * SEGMENT) as u32).to_be_bytes());
            self.send([DATA_OUT, flags], [tag.into(), number(&r2t[20..24]), 0], tail, segment);
        }
        Ok(())
    }
}

fn cdb(opcode: u8, flags: u8, offset: u64, length: u32) -> [u8; 16] {
    let mut cdb = [0; 16];
    cdb[..2].copy_from_slice(&[opcode, flags]);
    cdb[2..10].copy_from_slice(&(offset / SECTOR).to_be_bytes());
    cdb[10..14].copy_from_slice(&(length / SECTOR as u32).to_be_bytes());
    cdb
}

impl BlockClient for IscsiClient {
    fn submit(&mut self, tag: u16, request: Request<'_>) {
        match request {
            Request::Read { offset, length } => self.start(tag, cdb(READ_16, 0, offset, length), READS, length, &[]),
            Request::Write { offset, data, fua } => {
                let length = data.len() as u32;
                self.start(tag, cdb(WRITE_16, if fua { FUA } else { 0 }, offset, length), WRITES, length, data);
            }
            Request::Flush => self.start(tag, cdb(SYNCHRONIZE_CACHE_16, 0, 0, 0), 0, 0, &[]),
        }
    }

    fn receive(&mut self) -> Result<(u16, Vec<u8>)> {
        let Reply { tag, outcome, data } = self.next_reply()?;
        ensure!(outcome == Outcome::Good, "a SCSI command has failed: {outcome:x?}");
        Ok((tag, data))
    }
}
