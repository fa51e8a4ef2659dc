//! The memory file of a channel, and the mappings of its two rings.

use crate::ring::{Memory, Word};
use rustix::fs::{self, MemfdFlags, SealFlags};
use rustix::mm::{self, Advice, MapFlags, ProtFlags};
use std::io;
use std::os::fd::OwnedFd;
use std::ptr::{self, NonNull};
use std::sync::atomic::{self, AtomicU32, Ordering};

const DATA_LEN: usize = 512 << 10;
/// The control words precede the data. This is a multiple of every page size.
const CONTROL_LEN: usize = 64 << 10;
/// Each word has its own pair of cache lines, because CPUs prefetch the adjacent one.
const WORD_SPACING: usize = 128;
const RING_LEN: usize = CONTROL_LEN + DATA_LEN;
const FILE_LEN: u64 = 2 * RING_LEN as u64;
/// Touching a page beyond the end of a file raises SIGBUS, so the peer must be unable to shrink it.
const SEALS: SealFlags = SealFlags::SHRINK.union(SealFlags::GROW).union(SealFlags::SEAL);

/// Creates a file for two empty rings.
pub(crate) fn create_file() -> io::Result<OwnedFd> {
    let file = fs::memfd_create("pstorage-rings", MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING)?;
    fs::ftruncate(&file, FILE_LEN)?;
    fs::fcntl_add_seals(&file, SEALS)?;
    Ok(file)
}

/// The shared mapping of one ring.
pub(crate) struct Mapping(NonNull<u8>);
// SAFETY: the mapping belongs to this value alone, and is reachable from any thread.
unsafe impl Send for Mapping {}

impl Mapping {
    /// Maps both rings of a file.
    pub fn both(file: &OwnedFd) -> io::Result<[Mapping; 2]> {
        if !fs::fcntl_get_seals(file)?.contains(SEALS) || fs::fstat(file)?.st_size as u64 != FILE_LEN {
            return Err(io::Error::other("the memory file is not sealed, or has the wrong size"));
        }
        let map = |offset: usize| -> io::Result<Mapping> {
            let access = ProtFlags::READ | ProtFlags::WRITE;
            // SAFETY: a new mapping at an address of the kernel's choice overlaps nothing.
            let start = unsafe { mm::mmap(ptr::null_mut(), RING_LEN, access, MapFlags::SHARED, file, offset as u64) }?;
            Ok(Mapping(NonNull::new(start.cast()).expect("mmap returns no null address without MAP_FIXED")))
        };
        Ok([map(0)?, map(RING_LEN)?])
    }
    /// Returns the data pages to the kernel. They read as zeros afterwards.
    pub fn discard_data(&self) {
        // SAFETY: the range lies within the mapping, and no reference points into it. On failure the pages only stay.
        let _ = unsafe { mm::madvise(self.data(0, DATA_LEN).cast(), DATA_LEN, Advice::LinuxRemove) };
    }
    fn word(&self, word: Word) -> &AtomicU32 {
        // SAFETY: the address is aligned and within the mapping, which outlives the result. This process accesses it only
        // atomically, and every bit pattern is valid.
        unsafe { AtomicU32::from_ptr(self.0.as_ptr().add(word as usize * WORD_SPACING).cast()) }
    }
    fn data(&self, offset: usize, len: usize) -> *mut u8 {
        assert!(offset <= DATA_LEN && len <= DATA_LEN - offset, "{len} bytes at {offset} are outside the ring");
        // SAFETY: the range was just checked.
        unsafe { self.0.as_ptr().add(CONTROL_LEN + offset) }
    }
}

impl Memory for Mapping {
    const CAPACITY: u32 = DATA_LEN as u32;

    fn load(&self, word: Word, order: Ordering) -> u32 {
        self.word(word).load(order)
    }
    fn store(&self, word: Word, value: u32, order: Ordering) {
        self.word(word).store(value, order);
    }
    fn swap(&self, word: Word, value: u32) -> u32 {
        self.word(word).swap(value, Ordering::Relaxed)
    }
    fn fence(&self) {
        atomic::fence(Ordering::SeqCst);
    }
    fn read(&self, offset: usize, into: &mut [u8]) {
        // SAFETY: `data` checks the range, and `into` is private memory. A peer that writes meanwhile only changes which
        // bytes arrive. The fence keeps the compiler from reading the ring again in place of the copy.
        unsafe { ptr::copy_nonoverlapping(self.data(offset, into.len()), into.as_mut_ptr(), into.len()) };
        atomic::compiler_fence(Ordering::SeqCst);
    }
    fn write(&self, offset: usize, data: &[u8]) {
        // SAFETY: `data` checks the range, and no reference points into it.
        unsafe { ptr::copy_nonoverlapping(data.as_ptr(), self.data(offset, data.len()), data.len()) }
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: it was mapped with this length, and nothing borrows from it. On failure it only stays mapped.
        let _ = unsafe { mm::munmap(self.0.as_ptr().cast(), RING_LEN) };
    }
}
