//! Buffers that are aligned for direct I/O and can be shared without copying.

use crate::large;
use crate::pages::{self, PAGE};
use bytes::Bytes;
use std::alloc::{Layout, alloc_zeroed, dealloc, handle_alloc_error};
use std::ops::{Deref, DerefMut};

/// An alignment that satisfies O_DIRECT on all known disks.
pub const ALIGN: usize = 4096;

/// Whether all bytes are zero. Uses memcmp, which is many times faster than a byte loop; this matters because logs are
/// mostly padding.
pub fn is_all_zeros(bytes: &[u8]) -> bool {
    static ZEROS: [u8; ALIGN] = [0; ALIGN];
    bytes.chunks(ALIGN).all(|piece| *piece == ZEROS[..piece.len()])
}

/// A buffer whose address is a multiple of [`ALIGN`]. Freeze it into [`Bytes`] to share it.
pub struct AlignedBuf {
    ptr: *mut u8,
    len: usize,
}
// SAFETY: the pointer is owned by this value alone; no interior mutability.
unsafe impl Send for AlignedBuf {}
// SAFETY: shared access only reads.
unsafe impl Sync for AlignedBuf {}

impl AlignedBuf {
    fn layout(len: usize) -> Layout {
        Layout::from_size_align(len.max(1), ALIGN).expect("the buffer length must fit in isize")
    }
    /// Whether a buffer of this length comes from the page pool. Shorter ones come from the general allocator.
    fn is_page(len: usize) -> bool {
        len > PAGE / 2 && len <= PAGE
    }
    /// Whether a buffer of this length is reused from the pool for bulk transfers.
    pub fn is_large(len: usize) -> bool {
        large::is_large(len)
    }
    /// Allocates `len` bytes that are either zero or left over from an earlier buffer. The caller must overwrite all of
    /// them before they are read.
    pub fn unwritten(len: usize) -> AlignedBuf {
        if large::is_large(len) {
            AlignedBuf { ptr: large::allocate(len), len }
        } else if Self::is_page(len) {
            AlignedBuf { ptr: pages::allocate(), len }
        } else {
            Self::zeroed(len)
        }
    }
    /// Allocates `len` zero bytes.
    pub fn zeroed(len: usize) -> AlignedBuf {
        if large::is_large(len) || Self::is_page(len) {
            let mut b = Self::unwritten(len);
            b.fill(0);
            return b;
        }
        let layout = Self::layout(len);
        // SAFETY: the layout has a non-zero size.
        let ptr = unsafe { alloc_zeroed(layout) };
        if ptr.is_null() {
            handle_alloc_error(layout);
        }
        AlignedBuf { ptr, len }
    }
    /// Allocates a copy of `data`.
    pub fn from_slice(data: &[u8]) -> AlignedBuf {
        let mut b = Self::unwritten(data.len());
        b.copy_from_slice(data);
        b
    }
    /// Converts the buffer into shared, immutable bytes without copying.
    pub fn freeze(self) -> Bytes {
        Bytes::from_owner(self)
    }
}
impl AsRef<[u8]> for AlignedBuf {
    fn as_ref(&self) -> &[u8] {
        self
    }
}
impl Deref for AlignedBuf {
    type Target = [u8];
    fn deref(&self) -> &[u8] {
        // SAFETY: `ptr` points to `len` initialised bytes owned by self.
        unsafe { std::slice::from_raw_parts(self.ptr, self.len) }
    }
}
impl DerefMut for AlignedBuf {
    fn deref_mut(&mut self) -> &mut [u8] {
        // SAFETY: as above, and `&mut self` is exclusive.
        unsafe { std::slice::from_raw_parts_mut(self.ptr, self.len) }
    }
}
impl Drop for AlignedBuf {
    fn drop(&mut self) {
        if Self::is_page(self.len) {
            // SAFETY: a buffer of this length came from the page pool in `unwritten`, and is not used again.
            return unsafe { pages::deallocate(self.ptr) };
        }
        if large::is_large(self.len) {
            // SAFETY: a buffer of this length came from a slab in `unwritten`, and is not used again.
            return unsafe { large::deallocate(self.ptr, self.len) };
        }
        // SAFETY: allocated in `zeroed` with the same layout.
        unsafe { dealloc(self.ptr, Self::layout(self.len)) }
    }
}
