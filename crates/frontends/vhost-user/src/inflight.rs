//! Records the unfinished requests in shared memory that the front end keeps across a restart of the server.
//!
//! Each queue has the layout of "Inflight I/O tracking" in the vhost-user specification. The server may be killed between
//! any two stores, so their order matters. A trailer after the last queue holds the device's id, its cache mode, and whether
//! its guest has been admitted on this host.

use crate::blk::CacheMode;
use crate::mapping::Mapping;
use crate::{Ending, QUEUE_SIZE_MAX, QUEUES_MAX, reject};
use rustix::fs::{MemfdFlags, SealFlags};
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::atomic::Ordering;
use vhost::vhost_user::message::VhostUserInflight;
use vm_memory::{AtomicAccess, Bytes, VolatileMemory};

// The offsets in a queue's header.
const VERSION: usize = 8;
const DESCRIPTOR_COUNT: usize = 10;
const LAST_BATCH_HEAD: usize = 12;
const USED_INDEX: usize = 14;
const HEADER_SIZE: usize = 16;
// The offsets in a descriptor's entry.
const IS_INFLIGHT: usize = 0;
const NEXT: usize = 6;
const COUNTER: usize = 8;
const ENTRY_SIZE: usize = 16;
// The offsets in the trailer.
const DEVICE_ID: usize = 0;
const HAS_DEVICE_ID: usize = 16;
const CACHE_MODE: usize = 17;
const IS_ADMITTED: usize = 18;
const TRAILER_SIZE: usize = 64;

pub(crate) struct Inflight {
    mapping: Mapping,
    queues: usize,
    queue_size: u16,
}

/// The bytes for one queue. The alignment keeps two queues out of one cache line.
fn stride(queue_size: u16) -> usize {
    (HEADER_SIZE + usize::from(queue_size) * ENTRY_SIZE).next_multiple_of(64)
}

fn required_size(layout: &VhostUserInflight) -> Result<u64, Ending> {
    if layout.num_queues > QUEUES_MAX || layout.queue_size > QUEUE_SIZE_MAX {
        return reject(format!("a device may have at most {QUEUES_MAX} queues of {QUEUE_SIZE_MAX} descriptors"));
    }
    Ok((usize::from(layout.num_queues) * stride(layout.queue_size) + TRAILER_SIZE) as u64)
}

impl Inflight {
    /// Creates an empty region, and returns it with its size.
    pub fn allocate(layout: &VhostUserInflight) -> Result<(OwnedFd, u64), Ending> {
        let size = required_size(layout)?;
        let create = || {
            let fd = rustix::fs::memfd_create("vhost-user-inflight", MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING)?;
            rustix::fs::ftruncate(&fd, size)?;
            rustix::fs::fcntl_add_seals(&fd, SealFlags::SHRINK | SealFlags::GROW | SealFlags::SEAL)?;
            io::Result::Ok(fd)
        };
        Ok((create()?, size))
    }

    /// Maps a region, which must be new or belong to the device `id`.
    pub fn map(layout: &VhostUserInflight, fd: OwnedFd, id: [u8; 16]) -> Result<Inflight, Ending> {
        let size = required_size(layout)?;
        if layout.mmap_size < size {
            return reject("the inflight region comes from another kind of server; restart the virtual machine");
        }
        let mapping = Mapping::new(File::from(fd), layout.mmap_offset, size)?;
        let inflight = Inflight { mapping, queues: layout.num_queues.into(), queue_size: layout.queue_size };
        let trailer = inflight.trailer();
        let id_bytes = || (trailer + DEVICE_ID..).zip(id);
        if inflight.load::<u8>(trailer + HAS_DEVICE_ID) == 0 {
            id_bytes().for_each(|(offset, byte)| inflight.store(offset, byte));
            inflight.store(trailer + HAS_DEVICE_ID, 1u8);
        } else if id_bytes().any(|(offset, byte)| inflight.load::<u8>(offset) != byte) {
            return reject("the guest was using another volume on this socket; serve that one, or restart the guest");
        }
        Ok(inflight)
    }

    pub fn is_lost(&self) -> bool {
        self.mapping.is_lost()
    }

    pub fn cache_mode(&self) -> CacheMode {
        match self.load::<u8>(self.trailer() + CACHE_MODE) {
            1 => CacheMode::WriteBack,
            2 => CacheMode::WriteThrough,
            _ => CacheMode::Unknown,
        }
    }

    pub fn set_cache_mode(&self, mode: CacheMode) {
        let code: u8 = match mode {
            CacheMode::Unknown => 0,
            CacheMode::WriteBack => 1,
            CacheMode::WriteThrough => 2,
        };
        self.store(self.trailer() + CACHE_MODE, code);
    }

    pub fn is_admitted(&self) -> bool {
        self.load::<u8>(self.trailer() + IS_ADMITTED) != 0
    }

    pub fn set_admitted(&self) {
        self.store(self.trailer() + IS_ADMITTED, 1u8);
    }

    /// Returns the record of a queue, unless the region is too small for it.
    pub fn queue(&self, index: usize, size: u16) -> Option<Record<'_>> {
        (index < self.queues && size <= self.queue_size).then(|| Record {
            region: self,
            start: index * stride(self.queue_size),
            size,
        })
    }

    /// Forgets all requests, after a device reset.
    pub fn clear(&self) {
        (0..self.queues).for_each(|index| self.store(index * stride(self.queue_size) + VERSION, 0u16));
    }

    fn trailer(&self) -> usize {
        self.queues * stride(self.queue_size)
    }

    // The constructors have checked the sizes, so these accesses are in bounds.
    fn load<T: AtomicAccess + Default>(&self, offset: usize) -> T {
        self.mapping.region().as_volatile_slice().load(offset, Ordering::Acquire).unwrap_or_default()
    }

    fn store<T: AtomicAccess>(&self, offset: usize, value: T) {
        let _ = self.mapping.region().as_volatile_slice().store(value, offset, Ordering::Release);
    }
}

/// The unfinished requests of one queue, each known by its head descriptor. Heads must be below the queue's size.
#[derive(Clone, Copy)]
pub(crate) struct Record<'a> {
    region: &'a Inflight,
    start: usize,
    size: u16,
}

impl Record<'_> {
    fn entry(self, head: u16) -> usize {
        self.start + HEADER_SIZE + usize::from(head) * ENTRY_SIZE
    }

    /// Returns the unfinished requests with their counters, oldest first. Returns `None` if the record is new, or does
    /// not belong to a used ring that is at `used_index`.
    pub fn recover(self, used_index: u16) -> Option<Vec<(u64, u16)>> {
        let region = self.region;
        // These requests are in the used ring, although the previous server did not get to clear their entries.
        let last_batch = used_index.wrapping_sub(region.load(self.start + USED_INDEX));
        if region.load::<u16>(self.start + VERSION) != 1 || last_batch > self.size {
            return None;
        }
        let mut head: u16 = region.load(self.start + LAST_BATCH_HEAD);
        for _ in 0..last_batch {
            if head >= self.size {
                return None;
            }
            region.store(self.entry(head) + IS_INFLIGHT, 0u8);
            head = region.load(self.entry(head) + NEXT);
        }
        region.store(self.start + USED_INDEX, used_index);
        let heads = (0..self.size).filter(|head| region.load::<u8>(self.entry(*head) + IS_INFLIGHT) == 1);
        let mut unfinished: Vec<_> = heads.map(|head| (region.load(self.entry(head) + COUNTER), head)).collect();
        unfinished.sort_unstable();
        Some(unfinished)
    }

    /// Starts a new record without requests.
    pub fn initialize(self, used_index: u16) {
        let region = self.region;
        region.store(self.start + VERSION, 0u16);
        (0..region.queue_size).for_each(|head| region.store(self.entry(head) + IS_INFLIGHT, 0u8));
        region.store(self.start + DESCRIPTOR_COUNT, region.queue_size);
        region.store(self.start + USED_INDEX, used_index);
        region.store(self.start + VERSION, 1u16);
    }

    /// Records a request that was taken from the available ring.
    pub fn begin(self, head: u16, counter: u64) {
        self.region.store(self.entry(head) + COUNTER, counter);
        self.region.store(self.entry(head) + IS_INFLIGHT, 1u8);
    }

    /// Must precede putting a request into the used ring.
    pub fn before_used(self, head: u16) {
        self.region.store(self.entry(head) + NEXT, self.region.load::<u16>(self.start + LAST_BATCH_HEAD));
        self.region.store(self.start + LAST_BATCH_HEAD, head);
    }

    /// Must follow putting a request into the used ring.
    pub fn after_used(self, head: u16, used_index: u16) {
        self.region.store(self.entry(head) + IS_INFLIGHT, 0u8);
        self.region.store(self.start + USED_INDEX, used_index);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kill_at_any_step_of_a_completion_neither_loses_nor_repeats_it() {
        for steps in 0..=4 {
            let mut layout = VhostUserInflight::new(0, 0, 2, 8);
            let (fd, size) = Inflight::allocate(&layout).unwrap();
            layout.mmap_size = size;
            let inflight = Inflight::map(&layout, fd, [1; 16]).unwrap();
            let record = inflight.queue(1, 8).unwrap();
            assert_eq!(record.recover(u16::MAX), None);
            record.initialize(u16::MAX);
            [5, 0, 3].into_iter().zip(0..).for_each(|(head, counter)| record.begin(head, counter));
            assert_eq!(record.recover(u16::MAX), Some(vec![(0, 5), (1, 0), (2, 3)]));

            if steps >= 1 {
                record.before_used(3);
            }
            let used_index = if steps >= 2 { 0 } else { u16::MAX };
            if steps >= 3 {
                record.after_used(3, if steps == 3 { u16::MAX } else { 0 });
            }
            let expected = &[(0, 5), (1, 0), (2, 3)][..if steps >= 2 { 2 } else { 3 }];
            assert_eq!(record.recover(used_index).unwrap(), expected, "after {steps} steps");
            assert_eq!(record.recover(used_index).unwrap(), expected, "after {steps} steps and another kill");
            assert_eq!(record.recover(100), None);
        }
    }
}
