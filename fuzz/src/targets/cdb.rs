//! SCSI commands and their parameter lists, from two initiators, mixed with aborts and resets.
//!
//! An input is a series of records: a control byte, a buffer size of two bytes, a CDB, and for a write its data.

use super::Target;
use block::{Access, Error, Extent, Handle, Info, Reply, Request};
use bytes::Bytes;
use scsi::{Attribute, Buffer, Command, Lun, Notice, Port, Status, Submission, TaskId};
use std::collections::BTreeMap;

/// Bits of the control byte. The lowest two select the LUN, and the highest two the attribute.
const WRITES: u8 = 0x04;
const SECOND_NEXUS: u8 = 0x08;
const STALLS: u8 = 0x10;
/// Instead of sending the command, abort or reset as the first byte of its CDB says.
const MANAGES: u8 = 0x20;
/// Storage fails after this many requests, because one command may verify terabytes.
const REQUESTS_MAX: usize = 200;

static ZEROS: [u8; scsi::limits::TRANSFER_MAX as usize] = [0; _];

pub fn all() -> Vec<Target> {
    vec![Target { name: "cdb", seeds, fix_up: None, run }]
}

/// The device behind a handle. The second one has the largest possible size.
pub(super) fn device(handle: Handle) -> Info {
    let size = if handle.0 == 0 { 16 << 20 } else { u64::MAX };
    Info { size, access: Access::ReadWrite, physical_block: 4096, fast_zero: true, id: [handle.0 as u8; 16] }
}

/// Answers like an empty device. The target must not rely on storage to reject a request.
pub(super) fn execute(handle: Handle, request: &Request) -> Result<Reply, String> {
    request.validate(&device(handle)).map_err(|e| format!("invalid request for {:?}: {e}", request.range()))?;
    Ok(match *request {
        Request::Read { length, .. } => Reply::Data(Bytes::from_static(&ZEROS[..length as usize])),
        Request::Extents { offset, length } => Reply::Extents(vec![Extent { offset, length, allocated: false }]),
        _ => Reply::Done,
    })
}

fn record(control: u8, cdb: &[u8], data: &[u8]) -> Vec<u8> {
    let (control, size) = if data.is_empty() { (control, 1024) } else { (control | WRITES, data.len() as u16) };
    [&[control][..], &size.to_be_bytes(), cdb, &[0; 16][cdb.len()..], data].concat()
}

fn seeds() -> Vec<Vec<u8>> {
    let long = |opcode, flags, length| [opcode, flags, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, length];
    let mut copy = vec![1, 0, 0, 32, 0, 0, 0, 0, 0, 0, 0, 28, 0, 0, 0, 0, 0xe4, 0, 0, 0, 1, 3, 0, 8, 0x30];
    copy.resize(48, 0);
    copy.extend([2, 0, 0, 24, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 8]);
    let unmap = [0, 22, 0, 16, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 8, 0, 0, 0, 8, 0, 0, 0, 0];
    let control_page = [0, 0, 0, 0, 0x0a, 10, 0x26, 0x10, 0x08, 0, 0, 0, 0xff, 0xff, 0, 0];
    let keys = |key, new_key, flags| [[0, 0, 0, 0, 0, 0, 0, key], [0, 0, 0, 0, 0, 0, 0, new_key], flags].concat();
    let transport_id = [&[0, 0, 0, 24, 5, 0, 0, 20][..], b"iqn.2026-01.org.x\0\0\0"].concat();
    let register = [keys(0, 1, [0, 0, 0, 0, 0x0c, 0, 0, 0]), transport_id.clone()].concat();
    let hand_over = [&keys(1, 2, [0, 2, 0, 1, 0, 0, 0, 0])[..20], &transport_id].concat();
    let reserve_out = |action, list: &[u8]| record(0, &[0x5f, action, 5, 0, 0, 0, 0, 0, list.len() as u8], list);
    let records = [
        record(0, &long(0x88, 8, 2), &[]),
        record(STALLS, &long(0x8b, 0, 1), &[1; 512]),
        record(SECOND_NEXUS | 0x40, &long(0x8e, 2, 1), &[1; 512]),
        record(1, &long(0x89, 0, 1), &[0; 1024]),
        record(1, &long(0x93, 0, 9), &[1; 512]),
        record(1, &long(0x8f, 6, 9), &[0; 512]),
        record(1, &long(0x9e, 0x12, 24), &[]),
        record(STALLS, &long(0x83, 0, copy.len() as u8), &copy),
        record(0, &long(0x84, 3, 64), &[]),
        record(0, &[0x42, 0, 0, 0, 0, 0, 0, 0, 24], &unmap),
        record(0, &[0x15, 0x10, 0, 0, 16], &control_page),
        record(0, &[0x5a, 0x10, 0x3f, 0, 0, 0, 0, 1], &[]),
        record(0, &[0x4d, 0, 0x42, 0, 0, 0, 0, 1], &[]),
        record(0, &[0x12, 1, 0x83, 1], &[]),
        record(0, &[0xa3, 0x0c, 0x83, 0x9e, 0, 0x10, 0, 0, 1], &[]),
        record(SECOND_NEXUS, &[0x16], &[]),
        record(MANAGES, &[2], &[]),
        record(0, &[0], &[]),
        reserve_out(0, &register),
        reserve_out(1, &keys(1, 0, [0; 8])),
        record(0, &[0x5e, 3, 0, 0, 0, 0, 0, 4], &[]),
        reserve_out(5, &keys(1, 1, [0; 8])),
        reserve_out(7, &hand_over),
        record(0, &[0xa4, 0x0a, 0, 0, 0, 0, 0, 0, 0, 8], &[0, 0, 0, 0, 0, 0, 0, 1]),
    ];
    [&records[..], &[records.concat()]].concat()
}

struct Run {
    target: scsi::Target,
    /// The commands that await a response, by their tag, with their data.
    unfinished: BTreeMap<u32, (TaskId, Command, Bytes)>,
    pending: Vec<Submission>,
    requests: usize,
}

impl Run {
    fn settle(&mut self, is_stalled: bool) -> Result<(), String> {
        loop {
            while let Some((task, notice)) = self.target.next_notice() {
                self.check(task, notice)?;
            }
            self.pending.extend(std::iter::from_fn(|| self.target.next_submission()));
            let Some(Submission { tag, handle, request }) = self.pending.pop_if(|_| !is_stalled) else { return Ok(()) };
            let reply = execute(handle, &request)?;
            self.requests += 1;
            self.target.complete(tag, if self.requests > REQUESTS_MAX { Err(Error::NoSpace) } else { Ok(reply) });
        }
    }

    fn check(&mut self, task: TaskId, notice: Notice) -> Result<(), String> {
        let (_, command, data) = self.unfinished.get(&task.tag).ok_or("a notice for a command that has ended")?;
        match notice {
            Notice::NeedData(length) if length as usize <= data.len() => {
                self.target.supply_data(task, data.slice(..length as usize));
            }
            Notice::NeedData(length) => return Err(format!("{command:?} needs {length} bytes")),
            Notice::Finished(response) => {
                let room =
                    if let (Buffer::In(size), Status::Good) = (command.buffer, response.status) { size } else { 0 };
                if response.data.len() > room as usize
                    || response.sense.is_empty() == (response.status == Status::CheckCondition)
                {
                    return Err(format!("{command:?} got {response:?}"));
                }
                self.unfinished.remove(&task.tag);
            }
        }
        Ok(())
    }
}

fn run(input: &[u8]) -> Result<(), String> {
    let port = Port { device_name: "device".into(), name: "port".into(), protocol: 5, number: 1 };
    let mut run =
        Run { target: scsi::Target::new(port), unfinished: BTreeMap::new(), pending: Vec::new(), requests: 0 };
    let nexuses = ["a", "b"].map(|name| run.target.connect(name.into()));
    // LUN 2 is not ready, and LUN 3 does not exist.
    (0..3).for_each(|lun| run.target.add_unit(Lun::new(lun)));
    (0..2).for_each(|lun| run.target.attach(Lun::new(lun), Handle(lun.into()), device(Handle(lun.into()))));
    run.target.set_unavailable(Lun::new(2));
    // Most inputs should get past the first unit attentions.
    let preamble: Vec<u8> = [0, 0, 1, 8, 8, 9].iter().flat_map(|control| record(*control, &[], &[])).collect();
    let whole = [&preamble, input].concat();
    let mut input = &whole[..];
    for tag in 0..128u32 {
        let Some(([control, high, low, cdb @ ..], rest)) = input.split_first_chunk::<19>() else { break };
        let (size, lun) = (usize::from(u16::from_be_bytes([*high, *low])), Lun::new(control & 3));
        let (data, rest) = rest.split_at(if control & WRITES != 0 { size.min(rest.len()) } else { 0 });
        input = rest;
        let nexus = nexuses[usize::from(control & SECOND_NEXUS != 0)];
        if control & MANAGES != 0 {
            let task = TaskId { nexus, tag: tag.saturating_sub(1) };
            match cdb[0] % 3 {
                0 => run.target.abort_task(task),
                1 => run.target.abort_task_set(nexus, lun),
                _ => run.target.reset(nexus, lun, scsi::Reset::Unit),
            }
            let is_aborted =
                |id: &TaskId, on| if cdb[0] % 3 == 0 { *id == task } else { id.nexus == nexus && on == lun };
            run.unfinished.retain(|_, (id, command, _)| !is_aborted(id, command.lun));
        } else {
            use Attribute::*;
            let attribute = [Simple, Ordered, HeadOfQueue, Aca][usize::from(control >> 6)];
            let buffer = if control & WRITES != 0 { Buffer::Out(data.len() as u32) } else { Buffer::In(size as u32) };
            let (task, command) = (TaskId { nexus, tag }, Command { lun, cdb: *cdb, attribute, buffer });
            run.unfinished.insert(tag, (task, command, Bytes::copy_from_slice(data)));
            if !run.target.execute(task, command) {
                return Err("a new tag was refused".into());
            }
        }
        run.settle(control & STALLS != 0)?;
    }
    run.settle(false)?;
    run.unfinished.values().next().map_or(Ok(()), |(_, command, _)| Err(format!("{command:?} never finished")))
}
