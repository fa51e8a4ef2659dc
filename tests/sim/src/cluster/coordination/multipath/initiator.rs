//! The initiators: two nexuses for each gateway, each with one command at a time.

use super::gateway::GatewayActor;
use crate::block::{self as blocks, Seen};
use crate::check::reservations::{Answer, Command, NEXUSES, Operation, Reservations};
use crate::cluster::snapshots::model::INITIAL_VALUE;
use crate::history::{Transfer, TransferKind};
use crate::rng::Rng;
use bytes::Bytes;
use scsi::{Attribute, Buffer, Lun, Response, Status};

const TYPES: [u8; 6] = [1, 3, 5, 6, 7, 8];
const PER_GATEWAY: usize = 2;
const APTPL: u8 = 1;
/// The block that each nexus writes. They lie in several shards and in two chunks.
const BLOCKS: [u16; NEXUSES] = [0, 1, 32, 128, 255, 256];

pub fn name(nexus: usize) -> String {
    format!("iqn.2026-01.sim:host{nexus},i,0x000000000001")
}

/// Random commands.
#[derive(Clone, Copy)]
pub struct Load {
    /// The longest time between two commands of a nexus.
    pub pause: u64,
    pub change_percent: u32,
    /// The nexuses before this one take no part.
    pub first: usize,
}

#[derive(Default)]
struct Nexus {
    queued: Option<Command>,
    /// The index of its unanswered command in the history.
    running: Option<usize>,
    answer: Option<Answer>,
    /// Its commands whose gateway has gone. They cannot take effect once a successor has run one.
    lost: Vec<usize>,
    key: u64,
    next_at: u64,
}

#[derive(Default)]
pub struct Initiators {
    pub load: Option<Load>,
    /// A write may fail for lack of space.
    pub may_be_full: bool,
    history: Vec<Operation>,
    nexuses: [Nexus; NEXUSES],
    last_value: u64,
}

impl Initiators {
    /// Returns the history as if the volume had been empty at first.
    pub fn history_from_zeros(&self) -> Vec<Operation> {
        let mut history = self.history.clone();
        let initial = history.iter_mut().filter(|operation| operation.answer == Some(Answer::Value(INITIAL_VALUE)));
        initial.for_each(|read| read.answer = Some(Answer::Value(0)));
        history
    }

    pub fn transfers(&self, file: u32) -> impl Iterator<Item = Transfer> {
        self.history.iter().filter_map(move |&Operation { nexus, command, start, end, ref answer }| {
            let (block, value, kind) = match (command, answer) {
                (Command::Read { block }, Some(Answer::Value(value))) => (block, *value, TransferKind::Read),
                (Command::Write(value), Some(Answer::Good)) => (nexus, value, TransferKind::Write),
                (Command::Write(value), None) => (nexus, value, TransferKind::Attempt),
                _ => return None,
            };
            Some(Transfer { file, block: BLOCKS[block].into(), value, kind, time: start..end })
        })
    }

    pub fn submit(&mut self, nexus: usize, command: Command) {
        (self.nexuses[nexus].queued, self.nexuses[nexus].answer) = (Some(command), None);
    }

    pub fn is_idle(&self, nexus: usize) -> bool {
        self.nexuses[nexus].queued.is_none() && self.nexuses[nexus].running.is_none()
    }

    pub fn take_answer(&mut self, nexus: usize) -> Option<Answer> {
        self.nexuses[nexus].answer.take()
    }

    pub fn on_gateway_lost(&mut self, gateway: usize) {
        for nexus in &mut self.nexuses[gateway * PER_GATEWAY..][..PER_GATEWAY] {
            nexus.lost.extend(nexus.running.take());
        }
    }

    /// Takes a gateway's responses, and gives it the next commands. With `rng`, those may be random ones.
    pub fn exchange(
        &mut self,
        index: usize,
        gateway: &mut GatewayActor,
        now: u64,
        mut rng: Option<&mut Rng>,
    ) -> Result<(), String> {
        for (nexus, response) in std::mem::take(&mut gateway.responses) {
            self.on_response(nexus, &response, now)?;
        }
        for nexus in index * PER_GATEWAY..(index + 1) * PER_GATEWAY {
            let is_due = gateway.paths() > 0 && self.is_idle(nexus) && now >= self.nexuses[nexus].next_at;
            if let (Some(load), Some(rng)) = (self.load.filter(|load| is_due && nexus >= load.first), &mut rng) {
                let command = self.draw(nexus, load, rng);
                (self.nexuses[nexus].queued, self.nexuses[nexus].next_at) =
                    (Some(command), now + rng.below(load.pause));
            }
            if let Some(command) = self.nexuses[nexus].queued.take() {
                self.nexuses[nexus].running = Some(self.history.len());
                self.history.push(Operation { nexus, command, start: now, end: u64::MAX, answer: None });
                let (command, data) = encode(nexus, command);
                gateway.commands.push((nexus, command, data));
            }
        }
        Ok(())
    }

    fn draw(&mut self, nexus: usize, load: Load, rng: &mut Rng) -> Command {
        self.last_value += 1;
        let (key, kind, other) =
            (self.nexuses[nexus].key, TYPES[rng.below(6) as usize], rng.below(NEXUSES as u64) as usize);
        match (rng.percent(load.change_percent), rng.below(20)) {
            (false, 0..10) => Command::Write(self.last_value),
            (false, 10..18) => Command::Read { block: other },
            (false, _) => Command::ReadStatus,
            (true, 0) => Command::Register(0),
            (true, 1) => Command::Clear { key },
            (true, 2..4) => Command::Release { key, kind },
            (true, 4..8) => Command::Reserve { key, kind },
            (true, 8..13) => Command::Preempt { key, victim: self.nexuses[other].key, kind, aborts: rng.percent(50) },
            // Some hosts use one key on several paths.
            (true, 13) => Command::Register(self.nexuses[other].key),
            (true, _) => Command::Register(self.last_value),
        }
    }

    fn on_response(&mut self, index: usize, response: &Response, now: u64) -> Result<(), String> {
        let nexus = &mut self.nexuses[index];
        let at = nexus.running.take().ok_or("a response has no command")?;
        let command = self.history[at].command;
        let sense = response.sense.get(2..13).map(|sense| (sense[0], sense[10]));
        nexus.answer = match (response.status, sense, command) {
            (Status::Good, _, Command::ReadStatus) => Some(Answer::Status(decode_status(&response.data)?)),
            (Status::Good, _, Command::Read { .. }) => match blocks::read(&response.data) {
                Seen::Value(value) => Some(Answer::Value(value)),
                other => return Err(format!("nexus {index} has read {other:?}")),
            },
            (Status::Good, ..) => Some(Answer::Good),
            (Status::ReservationConflict, ..) => Some(Answer::Conflict),
            (_, Some((5, 0x26)), _) => Some(Answer::Invalid),
            (_, Some((6, _)), _) => None,
            (_, Some((7, 0x27)), Command::Write(_)) if self.may_be_full => {
                (self.history[at].end, nexus.answer) = (now, None);
                return Ok(());
            }
            _ => return Err(format!("{command:?} of nexus {index} has failed: {response:?}")),
        };
        if let (Command::Register(key), Some(Answer::Good)) = (command, &nexus.answer) {
            nexus.key = key;
        }
        nexus.lost.drain(..).for_each(|lost| self.history[lost].end = now);
        let operation = &mut self.history[at];
        (operation.end, operation.answer) = (now, nexus.answer.clone());
        // A command with a unit attention has not run. No abort may interrupt a write of one block either.
        if operation.answer.is_none() {
            operation.command = Command::ReadStatus;
        }
        Ok(())
    }
}

fn encode(nexus: usize, command: Command) -> (scsi::Command, Bytes) {
    let reserve_out = |action: u8, kind: u8, key: u64, new_key: u64| {
        let list = [&key.to_be_bytes()[..], &new_key.to_be_bytes(), &[0, 0, 0, 0, APTPL, 0, 0, 0]].concat();
        ([0x5f, action, kind, 0, 0, 0, 0, 0, 24], list)
    };
    let transfer = |opcode: u8, block: usize| {
        let [high, low] = (8 * BLOCKS[block]).to_be_bytes();
        [opcode, 0, 0, 0, high, low, 0, 0, 8]
    };
    let (cdb, data) = match command {
        Command::Register(key) => reserve_out(6, 0, 0, key),
        Command::Reserve { key, kind } => reserve_out(1, kind, key, 0),
        Command::Release { key, kind } => reserve_out(2, kind, key, 0),
        Command::Clear { key } => reserve_out(3, 0, key, 0),
        Command::Preempt { key, victim, kind, aborts } => reserve_out(4 + u8::from(aborts), kind, key, victim),
        Command::ReadStatus => ([0x5e, 3, 0, 0, 0, 0, 0, 0x10, 0], Vec::new()),
        Command::Read { block } => (transfer(0x28, block), Vec::new()),
        Command::Write(value) => {
            let mut data = Vec::new();
            blocks::fill(value, &mut data);
            (transfer(0x2a, nexus), data)
        }
    };
    let buffer = if data.is_empty() { Buffer::In(4096) } else { Buffer::Out(data.len() as u32) };
    let cdb = std::array::from_fn(|at| cdb.get(at).copied().unwrap_or(0));
    (scsi::Command { lun: Lun::new(0), cdb, attribute: Attribute::Simple, buffer }, data.into())
}

/// Reads the data of READ FULL STATUS.
fn decode_status(data: &[u8]) -> Result<Reservations, String> {
    let (mut status, mut rest) = (Reservations::default(), &data[8..]);
    while let Some((descriptor, tail)) = rest.split_first_chunk::<24>() {
        let id;
        (id, rest) = tail.split_at(descriptor[23].into());
        let is_named = |nexus: &usize| {
            id[4..].starts_with(name(*nexus).as_bytes()) && usize::from(descriptor[19]) == nexus / PER_GATEWAY + 1
        };
        let nexus = (0..NEXUSES).find(is_named).ok_or(format!("unknown registrant {id:?}"))?;
        status.keys[nexus] = descriptor[..8].iter().fold(0, |key, byte| key << 8 | u64::from(*byte));
        if descriptor[12] & 1 == 1 {
            status.held = Some((descriptor[13], (descriptor[13] < 7).then_some(nexus)));
        }
    }
    Ok(status)
}
