//! The SCSI commands that a member of a failover cluster sends.

use crate::block_client::{IscsiClient, Outcome};
use anyhow::{Result, ensure};

/// The type Write Exclusive, registrants only, which Windows and Linux clusters use.
const TYPE: u8 = 5;

/// A service action of PERSISTENT RESERVE OUT. The number is the new key or the victim's.
#[derive(Clone, Copy, Debug)]
pub enum Action {
    /// With IGNORE EXISTING KEY.
    Register(u64),
    /// With APTPL too.
    RegisterDurably(u64),
    Reserve,
    Release,
    Clear,
    Preempt(u64),
    PreemptAndAbort(u64),
}

/// What READ FULL STATUS reports.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Status {
    pub generation: u64,
    /// In ascending order.
    pub keys: Vec<u64>,
    pub holder: Option<u64>,
}

impl Action {
    /// Returns the CDB and the parameter list.
    pub fn encode(self, key: u64) -> ([u8; 10], Vec<u8>) {
        let (code, other, flags) = match self {
            Action::Register(new) => (6, new, 0),
            Action::RegisterDurably(new) => (6, new, 1),
            Action::Reserve => (1, 0, 0),
            Action::Release => (2, 0, 0),
            Action::Clear => (3, 0, 0),
            Action::Preempt(victim) => (4, victim, 0),
            Action::PreemptAndAbort(victim) => (5, victim, 0),
        };
        let list = [key.to_be_bytes(), other.to_be_bytes(), [0, 0, 0, 0, flags, 0, 0, 0]].concat();
        ([0x5f, code, TYPE, 0, 0, 0, 0, 0, list.len() as u8, 0], list)
    }
}

fn number(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte))
}

fn cdb(opcode: u8, block: u64, bytes: usize) -> Vec<u8> {
    [&[opcode, 0][..], &block.to_be_bytes(), &(bytes as u32 / 512).to_be_bytes()].concat()
}

/// Each command runs alone, and is repeated after a unit attention. Blocks have 512 bytes.
pub trait Commands {
    fn reserve_out(&mut self, key: u64, action: Action) -> Result<Outcome>;
    /// Runs a command that must succeed, and returns its data.
    fn query(&mut self, cdb: &[u8], length: u32) -> Result<Vec<u8>>;
    fn write(&mut self, block: u64, data: &[u8]) -> Result<Outcome>;
    fn compare_and_write(&mut self, block: u64, expected: &[u8], data: &[u8]) -> Result<Outcome>;

    /// Runs a service action that must succeed.
    fn change(&mut self, key: u64, action: Action) -> Result<()> {
        let outcome = self.reserve_out(key, action)?;
        ensure!(outcome == Outcome::Good, "{action:x?} with key {key:#x} has ended with {outcome:x?}");
        Ok(())
    }

    fn read(&mut self, block: u64, bytes: usize) -> Result<Vec<u8>> {
        self.query(&cdb(0x88, block, bytes), bytes as u32)
    }

    fn status(&mut self) -> Result<Status> {
        let data = self.query(&[0x5e, 3, 0, 0, 0, 0, 0, 0x20, 0, 0], 0x2000)?;
        let (mut status, mut at) = (Status { generation: number(&data[..4]), keys: Vec::new(), holder: None }, 8);
        while let Some(descriptor) = data.get(at..at + 24) {
            status.keys.push(number(&descriptor[..8]));
            status.holder = status.holder.or(status.keys.last().copied().filter(|_| descriptor[12] & 1 != 0));
            at += 24 + number(&descriptor[20..]) as usize;
        }
        status.keys.sort();
        Ok(status)
    }

    /// The ALUA state of each target port group: 0 optimised, 1 non-optimised, 2 standby, 3 unavailable.
    fn path_states(&mut self) -> Result<Vec<u8>> {
        let data = self.query(&[0xa3, 0x0a, 0, 0, 0, 0, 0, 0, 4, 0], 1024)?;
        Ok(data[4..].chunks(12).map(|group| group[0] & 0x0f).collect())
    }
}

impl Commands for IscsiClient {
    fn reserve_out(&mut self, key: u64, action: Action) -> Result<Outcome> {
        let (cdb, list) = action.encode(key);
        Ok(self.command(&cdb, &list, 0)?.outcome)
    }

    fn query(&mut self, cdb: &[u8], length: u32) -> Result<Vec<u8>> {
        let reply = self.command(cdb, &[], length)?;
        ensure!(reply.outcome == Outcome::Good, "the command {cdb:02x?} has ended with {:x?}", reply.outcome);
        Ok(reply.data)
    }

    fn write(&mut self, block: u64, data: &[u8]) -> Result<Outcome> {
        Ok(self.command(&cdb(0x8a, block, data.len()), data, 0)?.outcome)
    }

    fn compare_and_write(&mut self, block: u64, expected: &[u8], data: &[u8]) -> Result<Outcome> {
        Ok(self.command(&cdb(0x89, block, data.len()), &[expected, data].concat(), 0)?.outcome)
    }
}
