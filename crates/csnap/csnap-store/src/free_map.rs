//! The free map. Blocks form groups, and the first block of each holds its bitmap. A bitmap is written when its group is
//! first needed, so growing the store changes only one number.

use crate::Stall;
use crate::catalog::Header;
use crate::edit::Edit;
use crate::page::{BODY_LEN, Page};
use crate::superblock::Superblock;
use std::collections::BTreeSet;

/// Blocks that are free in the bitmaps but cannot be used: they are being written, or may still be needed.
#[derive(Debug, Default)]
pub(crate) struct Withheld {
    pub blocks: BTreeSet<u64>,
    /// Where the search for a free block continues.
    cursor: u64,
}

/// The number of blocks that are free in the bitmaps, including those yet to be written.
pub(crate) fn free_blocks(superblock: &Superblock, header: &Header) -> u64 {
    let bitmaps = superblock.group_of(header.blocks - 1).0 + 1;
    (header.blocks - superblock.first_block()).saturating_sub(bitmaps + header.used)
}

pub(crate) fn is_set(bits: &[u8], bit: usize) -> bool {
    bits[bit / 8] & 1 << (bit % 8) != 0
}

fn not_a_bitmap(group: u64) -> Stall {
    Stall::Corrupt(format!("group {group} has no bitmap"))
}

/// Returns a block that can be used, without marking it.
pub(crate) fn find(edit: &mut Edit<'_>) -> Result<u64, Stall> {
    let superblock = edit.superblock;
    let start = edit.withheld.cursor.max(superblock.first_block());
    // Written groups come first, so that a thinly provisioned store stays compact.
    let written = superblock.group_start(edit.header.groups).min(edit.header.blocks);
    for range in [start..written, superblock.first_block()..start.min(written)] {
        let mut block = range.start;
        while block < range.end {
            let group = superblock.group_of(block).0;
            let page = edit.page(superblock.group_start(group))?;
            let Page::Bitmap(bits) = &*page else { return Err(not_a_bitmap(group)) };
            let end = superblock.group_start(group + 1).min(range.end);
            // A replay or a checkpoint would overwrite a former node whose image is still in the journal.
            let is_usable = |block: &u64| {
                !is_set(bits, (*block - superblock.group_start(group)) as usize)
                    && !edit.withheld.blocks.contains(block)
                    && !edit.freed.contains(block)
                    && edit.journal.image(superblock.page_of(*block)).is_none()
            };
            if let Some(found) = (block..end).find(is_usable) {
                edit.withheld.cursor = found;
                return Ok(found);
            }
            block = end;
        }
    }
    if written + 1 >= edit.header.blocks {
        return Err(Stall::Full);
    }
    let mut bits = vec![0; BODY_LEN];
    bits[0] = 1;
    edit.put(written, Some(Page::Bitmap(bits)));
    edit.header.groups += 1;
    edit.withheld.cursor = written + 1;
    Ok(written + 1)
}

fn flip(edit: &mut Edit<'_>, block: u64, to: bool) -> Result<(), Stall> {
    edit.check_block(block)?;
    let (group, bit) = edit.superblock.group_of(block);
    let Page::Bitmap(mut bits) = Page::clone(&*edit.page(edit.superblock.group_start(group))?) else {
        return Err(not_a_bitmap(group));
    };
    if bit == 0 || is_set(&bits, bit) == to {
        return Err(Stall::Corrupt(format!("the free map is wrong about block {block}")));
    }
    bits[bit / 8] ^= 1 << (bit % 8);
    edit.put(edit.superblock.group_start(group), Some(Page::Bitmap(bits)));
    edit.header.used = edit.header.used.saturating_add_signed(if to { 1 } else { -1 });
    Ok(())
}

pub(crate) fn take(edit: &mut Edit<'_>, block: u64) -> Result<(), Stall> {
    flip(edit, block, true)
}

pub(crate) fn free(edit: &mut Edit<'_>, block: u64) -> Result<(), Stall> {
    flip(edit, block, false)?;
    edit.freed.push(block);
    Ok(())
}
