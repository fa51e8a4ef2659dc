//! Finds out whether a block of a file takes space.

use crate::buffer::ALIGN;
use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;
use rustix::ioctl::{Opcode, Updater, ioctl, opcode};
use std::os::fd::BorrowedFd;

/// `struct fiemap` of `linux/fiemap.h`, without the extents that may follow it.
#[repr(C)]
#[derive(Default)]
struct Fiemap {
    start: u64,
    length: u64,
    flags: u32,
    mapped_extents: u32,
    extent_count: u32,
    reserved: u32,
}

const FS_IOC_FIEMAP: Opcode = opcode::read_write::<Fiemap>(b'f', 11);

/// Returns false if the block at `offset` is a hole. A file system without FIEMAP, such as tmpfs, may also report a block as a
/// hole that is allocated but has never been written.
pub(crate) fn is_allocated(file: BorrowedFd, offset: u64) -> bool {
    let mut map = Fiemap { start: offset, length: ALIGN as u64, ..Fiemap::default() };
    // SAFETY: `Fiemap` has the layout that this opcode takes. With an `extent_count` of 0 the kernel only counts the extents,
    // and writes nothing beyond the struct.
    match unsafe { ioctl(file, Updater::<FS_IOC_FIEMAP, Fiemap>::new(&mut map)) } {
        Ok(()) => map.mapped_extents > 0,
        Err(_) => seek(file, SeekFrom::Data(offset)).map_or_else(|e| e != Errno::NXIO, |data| data == offset),
    }
}
