//! A memory file that only its creator can write. Its pages are allocated on first use.

use crate::direct::SharedWords;
use rustix::fs::{self, MemfdFlags, SealFlags};
use rustix::mm::{self, Advice, MapFlags, ProtFlags};
use std::io;
use std::os::fd::OwnedFd;
use std::ptr::{self, NonNull};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

/// Touching a page beyond the end of a file raises SIGBUS, so the size is sealed too.
const SEALS: SealFlags = SealFlags::SHRINK.union(SealFlags::GROW).union(SealFlags::FUTURE_WRITE).union(SealFlags::SEAL);

/// Returns a file of `bytes` zeros, and its only writable mapping.
pub fn create(name: &str, bytes: usize) -> io::Result<(OwnedFd, SharedWords)> {
    let file = fs::memfd_create(name, MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING)?;
    fs::ftruncate(&file, bytes as u64)?;
    let words = map(&file, bytes, ProtFlags::READ | ProtFlags::WRITE)?;
    fs::fcntl_add_seals(&file, SEALS)?;
    Ok((file, words))
}

/// Maps a file from [`create`] for reading.
pub fn open(file: &OwnedFd) -> io::Result<SharedWords> {
    if !fs::fcntl_get_seals(file)?.contains(SEALS) {
        return Err(io::Error::other("the memory file is not sealed"));
    }
    map(file, fs::fstat(file)?.st_size as usize, ProtFlags::READ)
}

fn map(file: &OwnedFd, bytes: usize, access: ProtFlags) -> io::Result<SharedWords> {
    // SAFETY: a new mapping at an address of the kernel's choice overlaps nothing.
    let start = unsafe { mm::mmap(ptr::null_mut(), bytes, access, MapFlags::SHARED, file, 0) }?;
    // SAFETY: this advice changes no memory. Without it, a core dump would allocate every page.
    let _ = unsafe { mm::madvise(start, bytes, Advice::LinuxDontDump) };
    let start = NonNull::new(start.cast()).expect("mmap returns no null address without MAP_FIXED");
    Ok(Arc::new(Mapping { start, bytes }))
}

struct Mapping {
    start: NonNull<AtomicU64>,
    bytes: usize,
}
// SAFETY: the mapping belongs to this value alone, and is reachable from any thread.
unsafe impl Send for Mapping {}
// SAFETY: the memory is accessed only atomically.
unsafe impl Sync for Mapping {}

impl AsRef<[AtomicU64]> for Mapping {
    fn as_ref(&self) -> &[AtomicU64] {
        // SAFETY: the mapping is aligned and outlives the result, its file cannot shrink, and every bit pattern is valid.
        unsafe { std::slice::from_raw_parts(self.start.as_ptr(), self.bytes / size_of::<u64>()) }
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: it was mapped with this length, and nothing borrows from it. On failure it only stays mapped.
        let _ = unsafe { mm::munmap(self.start.as_ptr().cast(), self.bytes) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::Ordering::Relaxed;

    #[test]
    fn the_holder_of_the_file_sees_the_writes_of_its_creator_and_can_make_none() {
        let (file, written) = create("test", 8192).unwrap();
        let read = open(&file).unwrap();
        (*written).as_ref()[1023].store(7, Relaxed);
        assert_eq!((*read).as_ref()[1023].load(Relaxed), 7);
        assert!(map(&file, 8192, ProtFlags::READ | ProtFlags::WRITE).is_err());
        assert!(rustix::io::pwrite(&file, &[1], 0).is_err() && fs::ftruncate(&file, 0).is_err());
    }
}
