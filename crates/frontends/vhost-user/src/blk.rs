//! The virtio block device (section 5.2 of the virtio specification): features, configuration space and requests.

use crate::QUEUES_MAX;
use crate::chain::{Buffers, Chain, Malformed};
use crate::dirty_log::DirtyLog;
use block::{Access, Info, Request, TRANSFER_MAX};
use data_encoding::HEXLOWER;
use std::mem::offset_of;
use std::ops::ControlFlow;
use virtio_bindings::virtio_blk::*;
use virtio_bindings::virtio_config::VIRTIO_F_VERSION_1;
use virtio_bindings::virtio_ring::{VIRTIO_RING_F_EVENT_IDX, VIRTIO_RING_F_INDIRECT_DESC};
use vm_memory::{Bytes, GuestAddress, GuestMemory, GuestMemoryMmap, Permissions};

pub(crate) const SECTOR: u64 = 512;
/// The size of the configuration space in vhost-user. The bytes after the device's fields are zero.
pub(crate) const CONFIG_SIZE: usize = 256;
pub(crate) const WRITEBACK_OFFSET: usize = offset_of!(virtio_blk_config, wce);

/// With the header and the status, this many buffers fill QEMU's default queue of 128 descriptors.
const SEGMENTS_MAX: u32 = 126;
const SEGMENT_SIZE_MAX: u32 = 256 << 10;
const _: () = assert!(SEGMENTS_MAX * SEGMENT_SIZE_MAX <= TRANSFER_MAX);
/// The most sectors in a request, which is 1 GiB.
const SECTORS_MAX: u32 = 1 << 21;
/// The size of a request's header, and of the range that follows it in a discard or write-zeroes request.
const HEADER_SIZE: usize = 16;

/// A set of virtio feature bits.
#[derive(Clone, Copy, Default)]
pub(crate) struct Features(pub u64);

impl Features {
    pub fn offered(info: &Info) -> Features {
        let always = [
            VIRTIO_F_VERSION_1,
            VIRTIO_RING_F_INDIRECT_DESC,
            VIRTIO_RING_F_EVENT_IDX,
            VIRTIO_BLK_F_SIZE_MAX,
            VIRTIO_BLK_F_SEG_MAX,
            VIRTIO_BLK_F_BLK_SIZE,
            VIRTIO_BLK_F_TOPOLOGY,
            VIRTIO_BLK_F_FLUSH,
            VIRTIO_BLK_F_CONFIG_WCE,
            VIRTIO_BLK_F_MQ,
        ];
        let by_access: &[u32] = match info.access {
            Access::ReadOnly => &[VIRTIO_BLK_F_RO],
            Access::ReadWrite => &[VIRTIO_BLK_F_DISCARD, VIRTIO_BLK_F_WRITE_ZEROES],
        };
        Features(always.iter().chain(by_access).map(|bit| 1 << bit).sum())
    }

    pub fn has(self, bit: u32) -> bool {
        self.0 >> bit & 1 == 1
    }
}

/// What the guest finds in the `writeback` field of the configuration space.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum CacheMode {
    /// The front end has cached the field from an earlier server, or the guest has come from another host.
    Unknown,
    WriteBack,
    WriteThrough,
}

impl CacheMode {
    /// Whether each modification must be durable when it completes, because the driver may never flush.
    pub fn needs_fua(self, features: Features) -> bool {
        !features.has(VIRTIO_BLK_F_FLUSH) || (features.has(VIRTIO_BLK_F_CONFIG_WCE) && self != CacheMode::WriteBack)
    }
}

pub(crate) fn config_space(info: &Info, is_writeback: bool) -> [u8; CONFIG_SIZE] {
    let mut space = [0; CONFIG_SIZE];
    macro_rules! set {
        ($($field:ident = $value:expr;)*) => {$(
            let bytes = $value.to_le_bytes();
            space[offset_of!(virtio_blk_config, $field)..][..bytes.len()].copy_from_slice(&bytes);
        )*};
    }
    let physical_sectors = (info.physical_block / SECTOR as u32).clamp(1, 1 << 15);
    set! {
        capacity = info.size / SECTOR;
        size_max = SEGMENT_SIZE_MAX;
        seg_max = SEGMENTS_MAX;
        blk_size = SECTOR as u32;
        physical_block_exp = physical_sectors.ilog2() as u8;
        min_io_size = physical_sectors as u16;
        wce = u8::from(is_writeback);
        num_queues = QUEUES_MAX;
        max_discard_sectors = SECTORS_MAX;
        max_discard_seg = 1u32;
        discard_sector_alignment = physical_sectors;
        max_write_zeroes_sectors = SECTORS_MAX;
        max_write_zeroes_seg = 1u32;
        write_zeroes_may_unmap = 1u8;
    }
    space
}

/// The device's id, folded into the 20 characters of a serial number.
pub fn serial_number(id: [u8; 16]) -> String {
    let (start, end) = id.split_at(10);
    let folded = start.iter().zip(end.iter().chain(&[0; 4])).map(|(a, b)| a ^ b);
    HEXLOWER.encode(&folded.collect::<Vec<u8>>())
}

/// Why a request failed.
pub(crate) enum Failure {
    Unsupported,
    Invalid(&'static str),
    Backend(block::Error),
}

const OUTSIDE_MEMORY: Failure = Failure::Invalid("a buffer is outside guest memory");

/// What a request asks for.
pub(crate) enum Action {
    Submit(Request),
    /// The request is answered with this data, without the backend.
    Answer(Vec<u8>),
}

/// Where the result of a request goes.
///
/// A read or write of more than [`TRANSFER_MAX`] bytes runs in pieces, one after another. Only a driver that ignores the
/// segment limits sends one.
pub(crate) struct Response {
    data: Buffers,
    status: GuestAddress,
    /// The bytes that earlier pieces have transferred.
    done: u32,
    /// The value of `done` for the next piece, if there is one.
    next: Option<u32>,
}

impl Response {
    /// Splits a chain into the driver's input and the place for the result.
    pub fn split(memory: &GuestMemoryMmap, chain: Chain, done: u32) -> Result<(Buffers, Response), Malformed> {
        let Chain { readable, writable: mut data } = chain;
        let status = data.pop_byte().filter(|status| memory.check_range(*status, 1, Permissions::Write));
        let status = status.ok_or("a request has no status byte in guest memory")?;
        Ok((readable, Response { data, status, done, next: None }))
    }

    /// Checks a whole transfer, and returns the offset and the length of its current piece.
    fn next_piece(&mut self, sector: u64, length: u64, info: &Info) -> Result<(u64, u32), Failure> {
        if !(self.done.into()..=u64::from(SECTORS_MAX) * SECTOR).contains(&length) || !length.is_multiple_of(SECTOR) {
            return Err(Failure::Invalid("a read or write must transfer whole sectors, and at most 1 GiB"));
        }
        let offset = byte_offset(sector)?;
        if offset.saturating_add(length) > info.size {
            return Err(Failure::Backend(block::Error::OutOfRange));
        }
        let remaining = length as u32 - self.done;
        self.next = (remaining > TRANSFER_MAX).then_some(self.done + TRANSFER_MAX);
        Ok((offset + u64::from(self.done), remaining.min(TRANSFER_MAX)))
    }

    /// Writes the result of a piece. Returns the number of written bytes if the request has ended, and otherwise the
    /// progress for its next piece.
    pub fn write(
        &self,
        memory: &GuestMemoryMmap,
        dirty: &DirtyLog,
        result: Result<&[u8], &Failure>,
    ) -> ControlFlow<u32, u32> {
        let (status, length) = match result {
            Ok(data) if self.data.write(memory, dirty, self.done as usize, data).is_some() => match self.next {
                Some(done) => return ControlFlow::Continue(done),
                None => (VIRTIO_BLK_S_OK, if data.is_empty() { 0 } else { self.done + data.len() as u32 }),
            },
            Err(Failure::Unsupported) => (VIRTIO_BLK_S_UNSUPP, 0),
            _ => (VIRTIO_BLK_S_IOERR, 0),
        };
        let has_status = memory.write_obj(status as u8, self.status).is_ok();
        dirty.mark(self.status, 1);
        ControlFlow::Break(length + u32::from(has_status))
    }
}

/// Decodes a request. The data of a write is copied last, so that an invalid request costs little.
pub(crate) fn decode(
    memory: &GuestMemoryMmap,
    input: &Buffers,
    response: &mut Response,
    info: &Info,
    fua: bool,
) -> Result<Action, Failure> {
    let mut header = [0; HEADER_SIZE];
    input.read(memory, 0, &mut header).ok_or(Failure::Invalid("the header is incomplete or outside guest memory"))?;
    let header = u128::from_le_bytes(header);
    let (kind, sector) = (header as u32, (header >> 64) as u64);
    let (input_length, output_length) = (input.len() - HEADER_SIZE as u64, response.data.len());
    let request = match kind {
        VIRTIO_BLK_T_IN if input_length == 0 => {
            let (offset, length) = response.next_piece(sector, output_length, info)?;
            response.data.is_in(memory).then_some(()).ok_or(OUTSIDE_MEMORY)?;
            Request::Read { offset, length }
        }
        VIRTIO_BLK_T_OUT if output_length == 0 => {
            let (offset, length) = response.next_piece(sector, input_length, info)?;
            input.is_in(memory).then_some(()).ok_or(OUTSIDE_MEMORY)?;
            if info.access == Access::ReadOnly {
                return Err(Failure::Backend(block::Error::ReadOnly));
            }
            let mut data = vec![0; length as usize];
            input.read(memory, HEADER_SIZE + response.done as usize, &mut data).ok_or(OUTSIDE_MEMORY)?;
            Request::Write { offset, data: data.into(), fua }
        }
        VIRTIO_BLK_T_IN | VIRTIO_BLK_T_OUT => return Err(Failure::Invalid("a data buffer has the wrong direction")),
        VIRTIO_BLK_T_FLUSH => Request::Flush,
        VIRTIO_BLK_T_GET_ID => {
            let mut serial = serial_number(info.id).into_bytes();
            serial.truncate(output_length.min(VIRTIO_BLK_ID_BYTES.into()) as usize);
            return Ok(Action::Answer(serial));
        }
        VIRTIO_BLK_T_DISCARD | VIRTIO_BLK_T_WRITE_ZEROES => decode_range(memory, input, kind, fua)?,
        _ => return Err(Failure::Unsupported),
    };
    request.validate(info).map_err(Failure::Backend)?;
    let is_empty = request != Request::Flush && request.range().is_empty();
    Ok(if is_empty { Action::Answer(Vec::new()) } else { Action::Submit(request) })
}

fn decode_range(memory: &GuestMemoryMmap, input: &Buffers, kind: u32, fua: bool) -> Result<Request, Failure> {
    let mut range = [0; HEADER_SIZE];
    if input.len() > 2 * HEADER_SIZE as u64 {
        return Err(Failure::Unsupported);
    }
    input
        .read(memory, HEADER_SIZE, &mut range)
        .ok_or(Failure::Invalid("the range is incomplete or outside guest memory"))?;
    let range = u128::from_le_bytes(range);
    let (sector, sectors, flags) = (range as u64, (range >> 64) as u32, (range >> 96) as u32);
    let frees_space = match (kind, flags) {
        (VIRTIO_BLK_T_DISCARD, 0) | (VIRTIO_BLK_T_WRITE_ZEROES, VIRTIO_BLK_WRITE_ZEROES_FLAG_UNMAP) => true,
        (VIRTIO_BLK_T_WRITE_ZEROES, 0) => false,
        _ => return Err(Failure::Unsupported),
    };
    if sectors > SECTORS_MAX {
        return Err(Failure::Invalid("a discard or write-zeroes request may cover at most 1 GiB"));
    }
    let (offset, length) = (byte_offset(sector)?, u64::from(sectors) * SECTOR);
    Ok(if frees_space {
        Request::Discard { offset, length, fua }
    } else {
        Request::WriteZeroes { offset, length, fua }
    })
}

fn byte_offset(sector: u64) -> Result<u64, Failure> {
    sector.checked_mul(SECTOR).ok_or(Failure::Backend(block::Error::OutOfRange))
}
