//! Tunes the allocator of a daemon. Freed memory is retained, because each event loop iteration reuses the buffers of
//! the previous one, but memory left over from a burst is returned to the system.

#[cfg(target_env = "gnu")]
mod schedule;

#[cfg(target_env = "gnu")]
use schedule::{Trim, TrimSchedule};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

/// Up to this many bytes of freed memory are retained.
const TRIM_THRESHOLD: i32 = 16 << 20;
/// Allocations smaller than this many bytes come from the heap rather than from their own mapping.
const MMAP_THRESHOLD: i32 = 4 << 20;
/// The heap grows in steps of this many bytes.
const HEAP_GROWTH: i32 = 1 << 20;

/// Whether the user has asked glibc to retain nothing. The resident size then follows the memory in use, at the cost of speed.
pub fn is_retention_off() -> bool {
    std::env::var_os("MALLOC_TRIM_THRESHOLD_").is_some_and(|bytes| bytes == "0")
}

/// Configures glibc to retain freed memory. This affects the whole process, so call it once at the start of a daemon or
/// benchmark, and never from a library.
///
/// By default, glibc returns the top of the heap to the kernel whenever 128 KiB of it are free. Every iteration with
/// more than a few payloads then incurs page faults: a 4 KiB echo at queue depth 64 takes 4.4 µs of CPU instead of 1.7
/// µs.
pub fn keep_freed_memory() {
    if is_retention_off() {
        return;
    }
    #[cfg(target_env = "gnu")]
    for (what, value) in [
        (libc::M_TRIM_THRESHOLD, TRIM_THRESHOLD),
        (libc::M_MMAP_THRESHOLD, MMAP_THRESHOLD),
        (libc::M_TOP_PAD, HEAP_GROWTH),
    ] {
        // SAFETY: `mallopt` sets a parameter under the allocator's own lock. On failure the slower default stays.
        unsafe { libc::mallopt(what, value) };
    }
}

/// Makes all threads that start later allocate from the main heap. This suits a daemon that runs occasional jobs on many threads.
///
/// glibc otherwise creates up to eight heaps per CPU. Each retains up to 16 MiB at its top, which the
/// [trim thread](spawn_trim_thread) can return only for the main heap.
pub fn use_one_heap() {
    #[cfg(target_env = "gnu")]
    // SAFETY: as in `keep_freed_memory`.
    unsafe {
        libc::mallopt(libc::M_ARENA_MAX, 1)
    };
}

/// Whether [`lock_memory`] has succeeded.
static IS_LOCKED: AtomicBool = AtomicBool::new(false);

/// Keeps every page of this process in memory once it has been used. The [trim thread](spawn_trim_thread) still returns
/// freed memory.
pub fn lock_memory() -> io::Result<()> {
    // SAFETY: `mlockall` changes no memory.
    if unsafe { libc::mlockall(libc::MCL_CURRENT | libc::MCL_FUTURE | libc::MCL_ONFAULT) } != 0 {
        return Err(io::Error::last_os_error());
    }
    IS_LOCKED.store(true, Ordering::Relaxed);
    Ok(())
}

/// Runs `release` with the heap unlocked, because the kernel refuses to discard locked pages. Code and other file mappings
/// stay locked: under memory pressure they would be evicted at once, and locking on fault would not read them back.
#[cfg(target_env = "gnu")]
fn unlocked(release: impl FnOnce()) {
    if !IS_LOCKED.load(Ordering::Relaxed) {
        return release();
    }
    for (start, end) in std::fs::read_to_string("/proc/self/maps").unwrap_or_default().lines().filter_map(heap_range) {
        // SAFETY: `munlock` changes no memory, and fails for a range that is no longer mapped.
        unsafe { libc::munlock(std::ptr::without_provenance(start), end - start) };
    }
    release();
    // If the process has outgrown RLIMIT_MEMLOCK, the next trim tries again.
    let _ = lock_memory();
}

/// Returns the addresses in a line of `/proc/self/maps`, if it describes writable anonymous memory.
#[cfg(target_env = "gnu")]
fn heap_range(line: &str) -> Option<(usize, usize)> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let ([range, "rw-p", _, _, "0"] | [range, "rw-p", _, _, "0", "[heap]"]) = fields[..] else { return None };
    let (start, end) = range.split_once('-')?;
    usize::from_str_radix(start, 16).ok().zip(usize::from_str_radix(end, 16).ok())
}

/// Returns the bytes that the process has allocated and not freed.
#[cfg(target_env = "gnu")]
pub fn allocated_bytes() -> usize {
    // SAFETY: `mallinfo2` only reads the allocator's counters, under its own locks.
    let info = unsafe { libc::mallinfo2() };
    info.uordblks + info.hblkhd
}

/// Starts a thread that returns excess freed memory to the system. Fails if the thread cannot be spawned.
///
/// On its own, the allocator only returns the top of its heap. If one small block remains there after a burst of large
/// payloads, a server can hold 155 MiB while using 2 MiB.
pub fn spawn_trim_thread() -> io::Result<()> {
    #[cfg(target_env = "gnu")]
    std::thread::Builder::new().name("memory".into()).spawn(|| {
        let (mut schedule, mut cpu) = (TrimSchedule::new(is_retention_off()), crate::clock::process_cpu());
        loop {
            std::thread::sleep(schedule.interval());
            let before = std::mem::replace(&mut cpu, crate::clock::process_cpu());
            match schedule.poll(resident_bytes(), cpu.since(before)) {
                Some(Trim::Excess) => trim(),
                Some(Trim::All) => unlocked(trim_all),
                None => continue,
            }
            schedule.on_trimmed(resident_bytes());
        }
    })?;
    Ok(())
}

/// The resident size of this process in bytes (`statm` in proc(5)), or 0 if it is unavailable.
#[cfg(target_env = "gnu")]
fn resident_bytes() -> usize {
    let text = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let pages: usize = text.split(' ').nth(1).and_then(|n| n.parse().ok()).unwrap_or(0);
    pages * crate::pages::system_page()
}
/// Free bytes held by the allocator.
#[cfg(target_env = "gnu")]
fn unused_bytes() -> usize {
    // SAFETY: reads counters under the allocator's own locks.
    unsafe { libc::mallinfo2() }.fordblks
}
#[cfg(target_env = "gnu")]
fn trim() {
    if crate::large::unused_bytes() > 2 * TRIM_THRESHOLD as usize {
        unlocked(crate::large::release);
    }
    if unused_bytes() > 2 * TRIM_THRESHOLD as usize {
        // SAFETY: `malloc_trim` releases only free pages, under the allocator's own locks.
        unlocked(|| _ = unsafe { libc::malloc_trim(TRIM_THRESHOLD as usize) });
    }
}

#[cfg(target_env = "gnu")]
fn trim_all() {
    crate::pages::release();
    crate::large::release();
    // SAFETY: as in `trim`.
    unsafe { libc::malloc_trim(0) };
}

#[cfg(all(test, target_env = "gnu", target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn only_anonymous_memory_is_unlocked() {
        assert_eq!(heap_range("1000-3000 rw-p 00000000 00:00 0      [heap]"), Some((0x1000, 0x3000)));
        assert_eq!(heap_range("a000-b000 rw-p 00000000 00:00 0"), Some((0xa000, 0xb000)));
        assert_eq!(heap_range("a000-b000 r-xp 00001000 fe:00 77     /usr/bin/pstorage"), None);
        assert_eq!(heap_range("a000-b000 rw-p 00000000 00:00 0      [stack]"), None);
    }

    #[test]
    fn memory_below_a_small_live_block_is_released() {
        keep_freed_memory();
        let burst: Vec<Vec<u8>> = (0..96).map(|_| vec![1; 1 << 20]).collect();
        // This block pins the top of the heap, which would otherwise shrink by itself.
        let last = vec![1u8; 5000];
        let full = resident_bytes();
        drop(burst);
        trim();
        assert!(
            full > 64 << 20 && resident_bytes() + (64 << 20) < full,
            "{} of {full} bytes are still resident",
            resident_bytes()
        );
        assert_eq!(last[4999], 1);
    }
}
