//! A pool of large buffers, carved from huge pages.
//!
//! Each buffer is physically contiguous, so the disk gets one segment instead of one per 4 KiB, and direct I/O pins it
//! in one step. Buffers are reused without zeroing, because network and disk reads overwrite them completely. Only
//! power-of-two lengths are pooled, as used by bulk transfers, so no memory is lost to rounding.

use crate::buffer::ALIGN;
use rustix::mm::{Advice, MapFlags, ProtFlags, madvise, mmap_anonymous, munmap};
use std::alloc::{Layout, handle_alloc_error};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::c_void;
use std::sync::{Mutex, MutexGuard};

/// The smallest pooled length (one page map unit). The largest is that of the biggest transfer.
const MIN_LEN: usize = 64 << 10;
const MAX_LEN: usize = 1 << 20;
const SIZE_CLASSES: usize = (MAX_LEN / MIN_LEN).trailing_zeros() as usize + 1;
/// The size of a slab: one huge page on systems with 4 KiB pages.
const SLAB: usize = 2 << 20;
/// The number of completely unused slabs that are retained.
const MAX_EMPTY_SLABS: usize = 8;

/// A bitmap with one bit for each [`MIN_LEN`] bytes of a slab.
type Units = u32;
const _: () = assert!(SLAB / MIN_LEN == Units::BITS as usize);

struct Slab {
    used: Units,
    /// The unused parts were returned to the system. The slab is no longer a huge page, so nothing more is allocated
    /// from it.
    retired: bool,
}
impl Slab {
    /// Finds `len` free bytes at a multiple of `len`. The alignment keeps short buffers from fragmenting the space for
    /// long ones.
    fn find_free(&self, len: usize) -> Option<usize> {
        (0..SLAB).step_by(len).find(|at| !self.retired && self.used & unit_mask(*at, len) == 0)
    }
    /// The number of bytes that can still be allocated.
    fn free_bytes(&self) -> usize {
        if self.retired { 0 } else { self.used.count_zeros() as usize * MIN_LEN }
    }
}
fn unit_mask(at: usize, len: usize) -> Units {
    ((1 << (len / MIN_LEN)) - 1) << (at / MIN_LEN)
}

struct Slabs {
    /// All slabs, by base address.
    all: BTreeMap<usize, Slab>,
    /// For each size class from [`MIN_LEN`] to [`MAX_LEN`], the slabs with space for such a buffer.
    available: [BTreeSet<usize>; SIZE_CLASSES],
    /// The number of completely unused slabs.
    empty: usize,
    /// The number of bytes that can still be allocated from all slabs.
    free: usize,
}

impl Slabs {
    const fn new() -> Slabs {
        Slabs { all: BTreeMap::new(), available: [const { BTreeSet::new() }; SIZE_CLASSES], empty: 0, free: 0 }
    }
    /// Allocates from the lowest address first, so that higher slabs become empty.
    fn allocate(&mut self, len: usize) -> usize {
        let base = self.available[(len / MIN_LEN).trailing_zeros() as usize].first().copied();
        let (base, mut slab) = match base {
            Some(base) => (base, self.remove(base)),
            None => (map(), Slab { used: 0, retired: false }),
        };
        let at = slab.find_free(len).expect("a new or listed slab has space for this length");
        slab.used |= unit_mask(at, len);
        self.insert(base, slab);
        base + at
    }
    fn deallocate(&mut self, address: usize, len: usize) {
        let (base, at) = (address - address % SLAB, address % SLAB);
        let mut slab = self.remove(base);
        slab.used &= !unit_mask(at, len);
        if slab.used == 0 && (slab.retired || self.empty >= MAX_EMPTY_SLABS) {
            return unmap(base, SLAB);
        }
        if slab.retired {
            discard(address, len);
        }
        self.insert(base, slab);
    }
    /// Marks the free parts of a slab as used, so that they can be released without the lock. Returns them, if there are any.
    fn claim_free(&mut self, base: usize) -> Option<Units> {
        self.available[0].contains(&base).then(|| {
            let slab = self.remove(base);
            self.insert(base, Slab { used: Units::MAX, ..slab });
            !slab.used
        })
    }
    /// Ends a claim. Returns true if the slab has been removed and must be unmapped.
    fn end_claim(&mut self, base: usize, claimed: Units, is_discarded: bool) -> bool {
        let slab = self.remove(base);
        // A buffer that was freed meanwhile is still resident, so the slab stays in use until the next release.
        let slab = Slab { used: slab.used & !claimed, retired: is_discarded && slab.used == Units::MAX };
        let is_unused = slab.used == 0;
        if !is_unused {
            self.insert(base, slab);
        }
        is_unused
    }

    fn insert(&mut self, base: usize, slab: Slab) {
        for (n, available) in self.available.iter_mut().enumerate() {
            available.extend(slab.find_free(MIN_LEN << n).map(|_| base));
        }
        self.empty += usize::from(slab.used == 0);
        self.free += slab.free_bytes();
        self.all.insert(base, slab);
    }
    fn remove(&mut self, base: usize) -> Slab {
        let slab = self.all.remove(&base).expect("a slab is listed until it is unmapped");
        self.available.iter_mut().for_each(|available| _ = available.remove(&base));
        self.empty -= usize::from(slab.used == 0);
        self.free -= slab.free_bytes();
        slab
    }
}

fn pointer(address: usize) -> *mut c_void {
    std::ptr::with_exposed_provenance_mut(address)
}
/// Maps a zeroed slab aligned to its size. It uses small pages if the kernel has no huge page available.
fn map() -> usize {
    let rights = ProtFlags::READ | ProtFlags::WRITE;
    // SAFETY: this creates a new mapping at an address that the kernel chooses.
    let Ok(twice) = (unsafe { mmap_anonymous(std::ptr::null_mut(), 2 * SLAB, rights, MapFlags::PRIVATE) }) else {
        handle_alloc_error(Layout::from_size_align(SLAB, ALIGN).expect("the slab layout is valid"))
    };
    let start = twice.expose_provenance();
    let base = start.next_multiple_of(SLAB);
    if base > start {
        unmap(start, base - start);
    }
    unmap(base + SLAB, start + SLAB - base);
    advise(base, Advice::LinuxHugepage);
    base
}
fn unmap(address: usize, len: usize) {
    // SAFETY: the range was mapped in `map` and holds no buffer. On failure it stays mapped, which only wastes memory.
    let _ = unsafe { munmap(pointer(address), len) };
}
/// Returns the memory of a free part of a slab to the system. Returns false if the kernel refuses.
fn discard(address: usize, len: usize) -> bool {
    // SAFETY: the range holds no buffer, and consists of whole pages because no page is larger than `MIN_LEN`.
    unsafe { madvise(pointer(address), len, Advice::LinuxDontNeed) }.is_ok()
}
/// Advises the kernel whether a slab should be a huge page. Kernels without huge pages reject this, which is harmless.
fn advise(base: usize, advice: Advice) {
    // SAFETY: the slab belongs to this module, and neither advice changes its content.
    let _ = unsafe { madvise(pointer(base), SLAB, advice) };
}

static SLABS: Mutex<Slabs> = Mutex::new(Slabs::new());

fn slabs() -> MutexGuard<'static, Slabs> {
    SLABS.lock().expect("the slab lock is poisoned")
}

/// Whether buffers of this length come from this pool.
pub(crate) fn is_large(len: usize) -> bool {
    len.is_power_of_two() && (MIN_LEN..=MAX_LEN).contains(&len)
}

/// Allocates `len` bytes that are zero or left over from an earlier buffer. `len` must satisfy [`is_large`].
pub(crate) fn allocate(len: usize) -> *mut u8 {
    pointer(slabs().allocate(len)).cast()
}

/// Returns a buffer to the pool.
///
/// # Safety
/// `ptr` must come from [`allocate`] with the same `len`, and must not be used afterwards.
pub(crate) unsafe fn deallocate(ptr: *mut u8, len: usize) {
    slabs().deallocate(ptr.addr(), len);
}

/// The number of bytes that are resident but unused.
pub(crate) fn unused_bytes() -> usize {
    slabs().free
}

/// Returns all unused memory to the system.
pub(crate) fn release() {
    release_from(&SLABS);
}

/// The system calls run without the lock, which the data path needs.
fn release_from(pool: &Mutex<Slabs>) {
    let slabs = || pool.lock().expect("the slab lock is poisoned");
    let bases = slabs().available[0].clone();
    for base in bases {
        let Some(claimed) = slabs().claim_free(base) else { continue };
        let mut free = (0..SLAB).step_by(MIN_LEN).filter(|at| claimed & unit_mask(*at, MIN_LEN) != 0);
        // Locked memory cannot be released, so such a slab stays in use.
        let is_discarded = claimed != Units::MAX && free.all(|at| discard(base + at, MIN_LEN));
        if is_discarded {
            // Otherwise the kernel would refill the holes to rebuild the huge page.
            advise(base, Advice::LinuxNoHugepage);
        }
        let is_unused = slabs().end_claim(base, claimed, is_discarded);
        if is_unused {
            unmap(base, SLAB);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::buffer::AlignedBuf;
    use crate::pages::system_page;

    fn bytes<'a>(address: usize, len: usize) -> &'a mut [u8] {
        // SAFETY: the tests pass only buffers that they have allocated, one at a time.
        unsafe { std::slice::from_raw_parts_mut(pointer(address).cast(), len) }
    }
    fn release(slabs: &mut Slabs) {
        let pool = Mutex::new(std::mem::replace(slabs, Slabs::new()));
        release_from(&pool);
        *slabs = pool.into_inner().unwrap();
    }
    /// The number of resident bytes of a slab, according to mincore(2).
    fn resident(base: usize) -> usize {
        let mut pages = vec![0u8; SLAB / system_page()];
        // SAFETY: there is a byte for each page of the range.
        assert_eq!(unsafe { libc::mincore(pointer(base), SLAB, pages.as_mut_ptr()) }, 0);
        pages.iter().filter(|p| *p & 1 == 1).count() * system_page()
    }

    #[test]
    fn only_powers_of_two_in_range_are_pooled() {
        let all: Vec<usize> = (0..=2 * MAX_LEN).filter(|n| is_large(*n)).collect();
        assert_eq!(all, (0..SIZE_CLASSES).map(|n| MIN_LEN << n).collect::<Vec<_>>());
        assert_eq!(all, [64 << 10, 128 << 10, 256 << 10, 512 << 10, 1 << 20]);
    }

    #[test]
    fn zeroed_buffers_are_zero_after_reuse() {
        for _ in 0..3 {
            let mut all: Vec<AlignedBuf> = (0..20).map(|i| AlignedBuf::zeroed(MAX_LEN >> (i % SIZE_CLASSES))).collect();
            assert!(all.iter().all(|b| b.as_ptr().addr().is_multiple_of(ALIGN) && b.iter().all(|x| *x == 0)));
            all.iter_mut().for_each(|b| b.fill(0xff));
        }
    }

    #[test]
    fn buffers_are_unaffected_by_their_neighbors() {
        let (mut slabs, mut held, mut rng) = (Slabs::new(), Vec::new(), types::rng::Rng::new(1));
        for step in 0..4000usize {
            let draw = rng.next() as usize;
            if draw % 200 >= held.len() {
                let len = MIN_LEN << (draw / 200 % SIZE_CLASSES);
                let address = slabs.allocate(len);
                assert!(address.is_multiple_of(len));
                bytes(address, len).chunks_mut(MIN_LEN).for_each(|unit| unit[..8].copy_from_slice(&step.to_ne_bytes()));
                held.push((address, len, step));
            } else {
                let (address, len, step) = held.swap_remove(draw / 200 % held.len());
                assert!(bytes(address, len).chunks(MIN_LEN).all(|unit| unit[..8] == step.to_ne_bytes()));
                slabs.deallocate(address, len);
            }
            if step % 500 == 0 {
                release(&mut slabs);
            }
        }
        held.into_iter().for_each(|(address, len, _)| slabs.deallocate(address, len));
        assert_eq!((slabs.all.len(), slabs.free), (MAX_EMPTY_SLABS, MAX_EMPTY_SLABS * SLAB));
        release(&mut slabs);
        assert_eq!((slabs.all.len(), slabs.free, slabs.empty), (0, 0, 0));
    }

    #[test]
    fn a_slab_is_not_allocated_from_or_unmapped_while_it_is_claimed() {
        let mut slabs = Slabs::new();
        let base = slabs.allocate(MIN_LEN);
        let claimed = slabs.claim_free(base).unwrap();
        assert!(!(base..base + SLAB).contains(&slabs.allocate(MIN_LEN)));
        slabs.deallocate(base, MIN_LEN);
        assert!(slabs.all.contains_key(&base));
        assert!(slabs.end_claim(base, claimed, true), "the last buffer was freed during the claim");
    }

    #[test]
    fn one_live_buffer_does_not_pin_its_whole_slab() {
        let mut slabs = Slabs::new();
        let all: Vec<usize> = (0..Units::BITS).map(|_| slabs.allocate(MIN_LEN)).collect();
        assert_eq!(slabs.all.len(), 1);
        bytes(all[0], SLAB).fill(7);
        all[2..].iter().for_each(|address| slabs.deallocate(*address, MIN_LEN));
        assert_eq!(resident(all[0]), SLAB);
        release(&mut slabs);
        assert_eq!((resident(all[0]), slabs.free), (2 * MIN_LEN, 0));
        slabs.deallocate(all[0], MIN_LEN);
        assert_eq!(resident(all[0]), MIN_LEN);
        assert!(bytes(all[1], MIN_LEN).iter().all(|b| *b == 7));
        let next = slabs.allocate(MIN_LEN);
        assert!(!all.contains(&next), "a retired slab must not be reused");
        slabs.deallocate(all[1], MIN_LEN);
        assert_eq!(slabs.all.keys().collect::<Vec<_>>(), [&next]);
    }
}
