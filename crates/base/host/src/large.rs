//! Large buffers, cut from huge pages. Such a buffer is one piece of physical memory: a disk gets one segment for it instead of one
//! for each 4 KiB, and direct I/O pins it in one step. They go around, for what a network or disk read fills completely need not
//! be made zero before. Only lengths that are powers of two, as those of bulk transfers are: none takes more memory than it holds.

use crate::buffer::ALIGN;
use rustix::mm::{Advice, MapFlags, ProtFlags, madvise, mmap_anonymous, munmap};
use std::alloc::{Layout, handle_alloc_error};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::c_void;
use std::sync::{Mutex, MutexGuard};

/// Shortest and longest of them, bytes: a unit, and the largest piece of a transfer.
const LEAST: usize = 64 << 10;
const MOST: usize = 1 << 20;
const LENGTHS: usize = (MOST / LEAST).trailing_zeros() as usize + 1;
/// Bytes of a slab: a huge page where pages have 4 KiB.
const SLAB: usize = 2 << 20;
/// Slabs that are kept though nobody uses anything of them.
const KEEP: usize = 8;

/// A bit for each [`LEAST`] bytes of a slab.
type Units = u32;
const _: () = assert!(SLAB / LEAST == Units::BITS as usize);

struct Slab {
    used: Units,
    /// The memory of what is not used was given back. It is no huge page any more, so nothing more is cut from it.
    retired: bool,
}
impl Slab {
    /// Where `len` bytes are free, at a multiple of `len`: short buffers then leave room for long ones.
    fn room(&self, len: usize) -> Option<usize> {
        (0..SLAB).step_by(len).find(|at| !self.retired && self.used & units(*at, len) == 0)
    }
    /// Bytes that can still be cut from it.
    fn free(&self) -> usize {
        if self.retired { 0 } else { self.used.count_zeros() as usize * LEAST }
    }
}
fn units(at: usize, len: usize) -> Units {
    ((1 << (len / LEAST)) - 1) << (at / LEAST)
}

struct Slabs {
    /// By address.
    all: BTreeMap<usize, Slab>,
    /// Those that have room, by length: powers of two from [`LEAST`] to [`MOST`].
    roomy: [BTreeSet<usize>; LENGTHS],
    /// How many of them are not used at all.
    empty: usize,
    /// Bytes that can still be cut from them.
    free: usize,
}

impl Slabs {
    const fn new() -> Slabs {
        Slabs { all: BTreeMap::new(), roomy: [const { BTreeSet::new() }; LENGTHS], empty: 0, free: 0 }
    }
    /// The lowest address first, so that slabs beyond it run empty.
    fn take(&mut self, len: usize) -> usize {
        let base = self.roomy[(len / LEAST).trailing_zeros() as usize].first().copied();
        let (base, mut slab) = match base {
            Some(base) => (base, self.remove(base)),
            None => (map(), Slab { used: 0, retired: false }),
        };
        let at = slab.room(len).expect("the slab is new, or listed for this length");
        slab.used |= units(at, len);
        self.insert(base, slab);
        base + at
    }
    fn give(&mut self, address: usize, len: usize) {
        let (base, at) = (address - address % SLAB, address % SLAB);
        let mut slab = self.remove(base);
        slab.used &= !units(at, len);
        if slab.used == 0 && (slab.retired || self.empty >= KEEP) {
            return unmap(base, SLAB);
        }
        if slab.retired {
            discard(address, len);
        }
        self.insert(base, slab);
    }
    fn release(&mut self) {
        for base in self.roomy[0].clone() {
            let mut slab = self.remove(base);
            if slab.used == 0 {
                unmap(base, SLAB);
                continue;
            }
            let mut free = (0..SLAB).step_by(LEAST).filter(|at| slab.used & units(*at, LEAST) == 0);
            // Locked memory stays, and so may as well be used.
            slab.retired = free.all(|at| discard(base + at, LEAST));
            if slab.retired {
                // Or the kernel fills the holes again, to have its huge page.
                advise(base, Advice::LinuxNoHugepage);
            }
            self.insert(base, slab);
        }
    }

    fn insert(&mut self, base: usize, slab: Slab) {
        for (n, roomy) in self.roomy.iter_mut().enumerate() {
            roomy.extend(slab.room(LEAST << n).map(|_| base));
        }
        self.empty += usize::from(slab.used == 0);
        self.free += slab.free();
        self.all.insert(base, slab);
    }
    fn remove(&mut self, base: usize) -> Slab {
        let slab = self.all.remove(&base).expect("a slab is listed until it is unmapped");
        self.roomy.iter_mut().for_each(|roomy| _ = roomy.remove(&base));
        self.empty -= usize::from(slab.used == 0);
        self.free -= slab.free();
        slab
    }
}

fn pointer(address: usize) -> *mut c_void {
    std::ptr::with_exposed_provenance_mut(address)
}
/// A slab of zeros at a multiple of its size. Where the kernel has no huge page for it, it is of small ones.
fn map() -> usize {
    let rights = ProtFlags::READ | ProtFlags::WRITE;
    // SAFETY: new memory at a place of the kernel's choice.
    let Ok(twice) = (unsafe { mmap_anonymous(std::ptr::null_mut(), 2 * SLAB, rights, MapFlags::PRIVATE) }) else {
        handle_alloc_error(Layout::from_size_align(SLAB, ALIGN).expect("a slab has a proper size"))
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
    // SAFETY: mapped in `map`, and no buffer lies there. A refusal leaves it mapped, which is only more than has to be kept.
    let _ = unsafe { munmap(pointer(address), len) };
}
/// Gives the memory of a free part of a slab back to the system; false: it is refused.
fn discard(address: usize, len: usize) -> bool {
    // SAFETY: no buffer lies there, and it is whole pages: none are longer than `LEAST`.
    unsafe { madvise(pointer(address), len, Advice::LinuxDontNeed) }.is_ok()
}
/// Says whether a slab should be a huge page. A kernel without them refuses, which changes nothing.
fn advise(base: usize, advice: Advice) {
    // SAFETY: a slab of ours, whose content neither advice changes.
    let _ = unsafe { madvise(pointer(base), SLAB, advice) };
}

static SLABS: Mutex<Slabs> = Mutex::new(Slabs::new());

fn slabs() -> MutexGuard<'static, Slabs> {
    SLABS.lock().expect("nothing panics while it holds the slabs")
}

/// Does a buffer of this length go around?
pub(crate) fn is_large(len: usize) -> bool {
    len.is_power_of_two() && (LEAST..=MOST).contains(&len)
}

/// `len` bytes with anything in them, zeros or what an earlier buffer held; the caller's until they are given back. One of
/// the lengths of [`is_large`].
pub(crate) fn take(len: usize) -> *mut u8 {
    pointer(slabs().take(len)).cast()
}

/// Takes them back.
///
/// # Safety
/// They are from [`take`] for the same length, and nobody uses them any more.
pub(crate) unsafe fn give(ptr: *mut u8, len: usize) {
    slabs().give(ptr.addr(), len);
}

/// Bytes that have memory and that nobody uses.
pub(crate) fn unused() -> usize {
    slabs().free
}

/// Their memory goes back to the system.
pub(crate) fn release() {
    slabs().release();
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::buffer::AlignedBuf;
    use crate::pages::PAGE;

    fn bytes<'a>(address: usize, len: usize) -> &'a mut [u8] {
        // SAFETY: the tests name only buffers that they have taken, and one at a time.
        unsafe { std::slice::from_raw_parts_mut(pointer(address).cast(), len) }
    }
    /// Bytes of a slab that have memory (mincore(2)).
    fn resident(base: usize) -> usize {
        let mut pages = [0u8; SLAB / PAGE];
        // SAFETY: there is a byte for each page of the range.
        assert_eq!(unsafe { libc::mincore(pointer(base), SLAB, pages.as_mut_ptr()) }, 0);
        pages.iter().filter(|p| *p & 1 == 1).count() * PAGE
    }

    #[test]
    fn the_lengths_that_go_around() {
        let all: Vec<usize> = (0..=2 * MOST).filter(|n| is_large(*n)).collect();
        assert_eq!(all, (0..LENGTHS).map(|n| LEAST << n).collect::<Vec<_>>());
        assert_eq!(all, [64 << 10, 128 << 10, 256 << 10, 512 << 10, 1 << 20]);
    }

    #[test]
    fn what_is_wanted_zero_is_zero() {
        for _ in 0..3 {
            let mut all: Vec<AlignedBuf> = (0..20).map(|i| AlignedBuf::zeroed(MOST >> (i % LENGTHS))).collect();
            assert!(all.iter().all(|b| b.as_ptr().addr().is_multiple_of(ALIGN) && b.iter().all(|x| *x == 0)));
            all.iter_mut().for_each(|b| b.fill(0xff));
        }
    }

    #[test]
    fn buffers_keep_their_bytes_whatever_happens_beside_them() {
        let (mut slabs, mut held, mut chance) = (Slabs::new(), Vec::new(), 1u64);
        for step in 0..4000usize {
            // Knuth's generator (volume 2, 3.3.4).
            chance = chance.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
            let draw = (chance >> 33) as usize;
            if draw % 200 >= held.len() {
                let len = LEAST << (draw / 200 % LENGTHS);
                let address = slabs.take(len);
                assert!(address.is_multiple_of(len));
                bytes(address, len).chunks_mut(LEAST).for_each(|unit| unit[..8].copy_from_slice(&step.to_ne_bytes()));
                held.push((address, len, step));
            } else {
                let (address, len, step) = held.swap_remove(draw / 200 % held.len());
                assert!(bytes(address, len).chunks(LEAST).all(|unit| unit[..8] == step.to_ne_bytes()));
                slabs.give(address, len);
            }
            if step % 500 == 0 {
                slabs.release();
            }
        }
        held.into_iter().for_each(|(address, len, _)| slabs.give(address, len));
        assert_eq!((slabs.all.len(), slabs.free), (KEEP, KEEP * SLAB));
        slabs.release();
        assert_eq!((slabs.all.len(), slabs.free, slabs.empty), (0, 0, 0));
    }

    #[test]
    fn a_buffer_that_stays_does_not_keep_the_memory_of_its_slab() {
        let mut slabs = Slabs::new();
        let all: Vec<usize> = (0..Units::BITS).map(|_| slabs.take(LEAST)).collect();
        assert_eq!(slabs.all.len(), 1);
        bytes(all[0], SLAB).fill(7);
        all[2..].iter().for_each(|address| slabs.give(*address, LEAST));
        assert_eq!(resident(all[0]), SLAB);
        slabs.release();
        assert_eq!((resident(all[0]), slabs.free), (2 * LEAST, 0));
        slabs.give(all[0], LEAST);
        assert_eq!(resident(all[0]), LEAST);
        assert!(bytes(all[1], LEAST).iter().all(|b| *b == 7));
        let next = slabs.take(LEAST);
        assert!(!all.contains(&next), "it would be of small pages");
        slabs.give(all[1], LEAST);
        assert_eq!(slabs.all.keys().collect::<Vec<_>>(), [&next]);
    }
}
