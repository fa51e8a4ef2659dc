//! Thin provisioning: UNMAP, WRITE SAME and GET LBA STATUS.

use super::put;
use crate::cdb::big_endian;
use crate::context::{Context, Outcome, Plan};
use crate::job::{Job, Sequence, Step, is_zero};
use crate::limits::{BLOCK, PIECE, UNMAP_BLOCKS, UNMAP_DESCRIPTORS, WRITE_SAME_BLOCKS};
use crate::sense::Sense;
use block::{Extent, Handle, Reply, Request};
use bytes::Bytes;
use std::ops::Range;

/// The most blocks that one GET LBA STATUS describes, which bounds the work for storage.
const STATUS_BLOCKS: u64 = 1 << 21;
const STATUS_DESCRIPTORS: usize = 1024;

pub(crate) fn unmap(cx: &mut Context<'_>) -> Outcome {
    // ANCHOR.
    cx.cdb.forbid(1, 0x01)?;
    let list = cx.receive_parameters(u16::MAX.into())?;
    if list.is_empty() {
        return Ok(Plan::DONE);
    }
    let (header, descriptors) = list.split_at_checked(8).ok_or(Sense::PARAMETER_LIST_LENGTH)?;
    // SBC ignores a descriptor that is cut off.
    let count = descriptors.len().min(big_endian(&header[2..4]) as usize) / 16;
    if count > UNMAP_DESCRIPTORS as usize {
        return Err(Sense::invalid_parameter(2).into());
    }
    let (medium, fua) = (cx.medium()?, cx.is_durable(false));
    let (mut requests, mut total) = (Vec::new(), 0);
    for (index, descriptor) in descriptors.as_chunks::<16>().0.iter().take(count).enumerate() {
        let blocks = big_endian(&descriptor[8..12]);
        let range = medium.range(big_endian(&descriptor[..8]), blocks)?;
        total += blocks;
        if total > UNMAP_BLOCKS.into() {
            return Err(Sense::invalid_parameter(16 + 16 * index).into());
        }
        if blocks > 0 {
            requests.push(Request::Discard { offset: range.start, length: range.end - range.start, fua });
        }
    }
    Ok(Plan::job(Sequence(medium.handle, requests.into_iter())))
}

pub(crate) fn write_same(cx: &mut Context<'_>) -> Outcome {
    // WRPROTECT, ANCHOR and the obsolete PBDATA and LBDATA. Only the 16-byte form has NDOB.
    cx.cdb.forbid(1, if cx.cdb.size() == 16 { 0xf6 } else { 0xf7 })?;
    let (may_unmap, has_no_data) = (cx.cdb.bit(1, 3), cx.cdb.bit(1, 0));
    let (medium, lba) = (cx.medium()?, cx.cdb.lba());
    let blocks = match cx.cdb.length() {
        // Zero means all blocks up to the end.
        0 => medium.blocks().saturating_sub(lba).max(1),
        blocks => blocks,
    };
    let range = medium.range(lba, blocks)?;
    if blocks > WRITE_SAME_BLOCKS.into() {
        return Err(cx.cdb.invalid_length().into());
    }
    let block = if has_no_data { Bytes::new() } else { cx.receive_exact(BLOCK)? };
    let (offset, length, fua) = (range.start, range.end - range.start, cx.is_durable(false));
    // Unmapped blocks read as zeros, so any other pattern has to be written.
    if is_zero(&block) {
        let request = if may_unmap {
            Request::Discard { offset, length, fua }
        } else {
            Request::WriteZeroes { offset, length, fua }
        };
        return Ok(Plan::Request(medium.handle, request));
    }
    let pattern = Bytes::from(block.repeat(blocks.min((PIECE / BLOCK).into()) as usize));
    let writes = range.clone().step_by(pattern.len()).map(move |offset| {
        let data = pattern.slice(..pattern.len().min((range.end - offset) as usize));
        Request::Write { offset, data, fua }
    });
    Ok(Plan::job(Sequence(medium.handle, writes)))
}

pub(crate) fn get_lba_status(cx: &mut Context<'_>) -> Outcome {
    let (medium, lba) = (cx.medium()?, cx.cdb.lba());
    let range = medium.range(lba, medium.blocks().saturating_sub(lba).clamp(1, STATUS_BLOCKS))?;
    Ok(Plan::job(LbaStatus { handle: medium.handle, range, allocation_length: cx.cdb.length() as usize }))
}

struct LbaStatus {
    handle: Handle,
    range: Range<u64>,
    allocation_length: usize,
}

impl Job for LbaStatus {
    fn resume(&mut self, reply: Reply) -> Result<Step, Sense> {
        let Reply::Extents(extents) = reply else {
            let request = Request::Extents { offset: self.range.start, length: self.range.end - self.range.start };
            return Ok(Step::Submit(self.handle, request));
        };
        let count = (self.allocation_length.saturating_sub(8) / 16).clamp(1, STATUS_DESCRIPTORS);
        let mut data = vec![0; 8];
        for (blocks, is_mapped) in block_runs(&self.range, &extents).into_iter().take(count) {
            data.extend(blocks.start.to_be_bytes());
            data.extend(((blocks.end - blocks.start) as u32).to_be_bytes());
            data.extend([u8::from(!is_mapped), 0, 0, 0]);
        }
        let length = data.len() as u64 - 4;
        put(&mut data[..4], length);
        data.truncate(self.allocation_length);
        Ok(Step::Done(data.into()))
    }
}

/// Converts extents to at least one run of blocks. A block is mapped unless it lies entirely in a hole.
fn block_runs(range: &Range<u64>, extents: &[Extent]) -> Vec<(Range<u64>, bool)> {
    let block = u64::from(BLOCK);
    let mut runs: Vec<(Range<u64>, bool)> = Vec::new();
    let mut next = range.start / block;
    for extent in extents {
        let end = extent.offset.saturating_add(extent.length).min(range.end);
        let end = if extent.allocated { end.div_ceil(block) } else { end / block };
        if end > next {
            match runs.last_mut() {
                Some((run, is_mapped)) if *is_mapped == extent.allocated => run.end = end,
                _ => runs.push((next..end, extent.allocated)),
            }
            next = end;
        }
    }
    if runs.is_empty() {
        runs.push((next..next + 1, true));
    }
    runs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partly_allocated_block_is_mapped() {
        let extent = |offset, end, allocated| Extent { offset, length: end - offset, allocated };
        let extents = [
            extent(512, 1100, false),
            extent(1100, 1600, true),
            extent(1600, 2100, false),
            extent(2100, 2200, true),
            extent(2200, 9000, false),
        ];
        assert_eq!(block_runs(&(512..4096), &extents), [(1..2, false), (2..5, true), (5..8, false)]);
        assert_eq!(block_runs(&(512..4096), &[extent(512, 600, false)]), [(1..2, true)]);
    }
}
