//! A pool of single-page buffers, carved from larger allocations.
//!
//! A general allocator puts a header before each allocation, so page-aligned pages end up two pages apart. A store full
//! of single blocks would then use twice the memory.
//!
//! A page of the pool always has 4 KiB. The kernel's pages have 16 or 64 KiB on some arm64 hosts, and then hold several.

use crate::buffer::ALIGN;
use rustix::mm::{Advice, madvise};
use std::alloc::{Layout, alloc_zeroed, handle_alloc_error};
use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard};

/// The size of a buffer in bytes.
pub(crate) const PAGE: usize = ALIGN;
/// The number of pages requested from the allocator at a time.
const PAGES_PER_BATCH: usize = 64;
/// The number of free pages that stay resident. Further free pages return their memory to the system but retain their
/// addresses.
const MAX_WARM_PAGES: usize = (32 << 20) / PAGE;

/// The size of the kernel's pages in bytes.
pub(crate) fn system_page() -> usize {
    // SAFETY: `sysconf` only returns a number.
    unsafe { libc::sysconf(libc::_SC_PAGESIZE) as usize }
}

/// An unused page.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct FreePage(*mut u8);
// SAFETY: it is the only pointer to its page.
unsafe impl Send for FreePage {}

/// The free pages: `warm` pages are resident, and a system page that has only `cold` pages is not. Reusing the most
/// recently freed page first keeps the working set warm, however many pages a burst has left behind.
struct Pages {
    warm: Vec<FreePage>,
    cold: BTreeSet<FreePage>,
}

static POOL: Mutex<Pages> = Mutex::new(Pages { warm: Vec::new(), cold: BTreeSet::new() });

impl Pages {
    fn allocate(&mut self) -> *mut u8 {
        if let Some(page) = self.warm.pop().or_else(|| self.cold.pop_first()) {
            return page.0;
        }
        let layout = Layout::from_size_align(PAGES_PER_BATCH * PAGE, system_page()).expect("the batch layout is valid");
        // SAFETY: the layout has a non-zero size.
        let piece = unsafe { alloc_zeroed(layout) };
        if piece.is_null() {
            handle_alloc_error(layout);
        }
        // SAFETY: every page lies within the allocation, which is never freed.
        self.cold.extend((1..PAGES_PER_BATCH).map(|i| FreePage(unsafe { piece.add(i * PAGE) })));
        piece
    }
    fn deallocate(&mut self, page: FreePage) {
        if self.warm.len() < MAX_WARM_PAGES {
            return self.warm.push(page);
        }
        self.discard(page, system_page());
    }
    /// Returns the system page around `page` to the kernel, unless a part of it is warm or in use.
    fn discard(&mut self, page: FreePage, system_page: usize) {
        let start = page.0.map_addr(|address| address - address % system_page);
        self.cold.insert(page);
        if self.cold.range(FreePage(start)..FreePage(start.wrapping_add(system_page))).count() == system_page / PAGE {
            // SAFETY: the range has only unused pages of the pool. Locked memory stays resident, which only wastes memory.
            let _ = unsafe { madvise(start.cast(), system_page, Advice::LinuxDontNeed) };
        }
    }
}

fn pool() -> MutexGuard<'static, Pages> {
    POOL.lock().expect("the page pool lock is poisoned")
}

/// Allocates an aligned page that is zero or holds the content of an earlier buffer.
pub(crate) fn allocate() -> *mut u8 {
    pool().allocate()
}

/// Returns the memory of all free pages to the system. The lock is taken per page, so that allocations do not wait
/// long.
pub(crate) fn release() {
    let warm = std::mem::take(&mut pool().warm);
    warm.into_iter().for_each(|page| pool().discard(page, system_page()));
}

/// Returns a page to the pool.
///
/// # Safety
/// The page must come from [`allocate`], and must not be used afterwards.
pub(crate) unsafe fn deallocate(page: *mut u8) {
    pool().deallocate(FreePage(page));
}

#[cfg(test)]
mod tests {
    use crate::buffer::AlignedBuf;
    use std::collections::BTreeSet;

    #[test]
    fn pages_are_distinct_aligned_and_zeroed() {
        let rounds = 3;
        for round in 0..rounds {
            let mut all: Vec<AlignedBuf> = (0..1000).map(|_| AlignedBuf::zeroed(super::PAGE)).collect();
            let at: BTreeSet<usize> = all.iter().map(|b| b.as_ptr() as usize).collect();
            assert_eq!(at.len(), all.len());
            assert!(at.iter().all(|a| a % super::ALIGN == 0));
            assert!(all.iter().all(|b| b.iter().all(|x| *x == 0)), "round {round}");
            all.iter_mut().for_each(|b| b.fill(0xff));
        }
    }

    #[test]
    fn batch_is_split_without_gaps() {
        let mut pages = super::Pages { warm: Vec::new(), cold: BTreeSet::new() };
        let at: BTreeSet<usize> = (0..super::PAGES_PER_BATCH).map(|_| pages.allocate() as usize).collect();
        let (first, last) = (at.first().unwrap(), at.last().unwrap());
        assert_eq!((at.len(), last - first), (super::PAGES_PER_BATCH, (super::PAGES_PER_BATCH - 1) * super::PAGE));
        assert!(pages.warm.is_empty() && pages.cold.is_empty());
        pages.deallocate(super::FreePage(*first as *mut u8));
        assert_eq!(pages.allocate() as usize, *first);
    }

    #[test]
    fn last_freed_page_is_reused_first() {
        let mut pages = super::Pages { warm: Vec::new(), cold: BTreeSet::new() };
        let all: Vec<*mut u8> = (0..super::MAX_WARM_PAGES + 3).map(|_| pages.allocate()).collect();
        all.iter().for_each(|p| pages.deallocate(super::FreePage(*p)));
        assert_eq!(pages.allocate(), all[super::MAX_WARM_PAGES - 1], "a resident page must be preferred");
    }

    #[test]
    fn a_large_system_page_is_discarded_with_its_last_buffer() {
        const SYSTEM_PAGE: usize = 64 << 10;
        let mut pages = super::Pages { warm: Vec::new(), cold: BTreeSet::new() };
        let batch: Vec<*mut u8> = (0..super::PAGES_PER_BATCH).map(|_| pages.allocate()).collect();
        // SAFETY: the test has allocated these pages, and the pool never unmaps one.
        batch.iter().for_each(|page| unsafe { page.write(1) });
        // SAFETY: as above.
        let zeroed = || Vec::from_iter(batch.iter().copied().filter(|page| unsafe { page.read_volatile() } == 0));
        let first = batch.iter().position(|page| page.addr() % SYSTEM_PAGE == 0).unwrap();
        let (whole, next) = batch[first..].split_at(SYSTEM_PAGE / super::PAGE);
        for page in whole[1..].iter().chain(&next[..1]) {
            pages.discard(super::FreePage(*page), SYSTEM_PAGE);
        }
        assert_eq!(zeroed(), [], "each system page still has a buffer in use");
        pages.discard(super::FreePage(whole[0]), SYSTEM_PAGE);
        assert_eq!(zeroed(), whole);
    }

    #[test]
    fn discarded_pages_can_be_reused() {
        for _ in 0..2 {
            let all: Vec<AlignedBuf> =
                (0..super::MAX_WARM_PAGES + 500).map(|i| AlignedBuf::from_slice(&[i as u8; 4096])).collect();
            assert!(all.iter().enumerate().all(|(i, b)| b[0] == i as u8 && b[4095] == i as u8));
        }
        assert!(AlignedBuf::zeroed(4096).iter().all(|b| *b == 0));
    }
}
