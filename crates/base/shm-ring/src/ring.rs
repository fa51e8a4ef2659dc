//! One ring, with one writer and one reader. Positions count bytes, and wrap at 2³².
//!
//! A side that is about to sleep sets its flag and then checks the other's position. A side that has advanced its position
//! then checks the other's flag. A fence separates the two steps on both sides, so at least one sees the other's store.

use std::sync::atomic::Ordering::{self, Acquire, Relaxed, Release};

/// A control word of a ring.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Word {
    /// The end of the bytes that have been written.
    Head,
    /// The end of the bytes that have been read.
    Tail,
    /// Not zero if the reader wants a wake-up when the head advances.
    ReaderWaits,
    /// Not zero if the writer wants a wake-up when the tail advances.
    WriterWaits,
}

/// The memory of a ring, which the peer may change at any time.
pub trait Memory {
    /// The number of data bytes, a power of two.
    const CAPACITY: u32;
    fn load(&self, word: Word, order: Ordering) -> u32;
    fn store(&self, word: Word, value: u32, order: Ordering);
    /// A relaxed exchange.
    fn swap(&self, word: Word, value: u32) -> u32;
    /// A sequentially consistent fence.
    fn fence(&self);
    /// Copies data bytes out. Panics if the range is outside the ring.
    fn read(&self, offset: usize, into: &mut [u8]);
    /// Copies data bytes in. Panics if the range is outside the ring.
    fn write(&self, offset: usize, data: &[u8]);
}

/// The peer has stored an impossible position.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the peer has corrupted the ring in shared memory")]
pub struct Corrupted;

/// Returns the number of bytes between two positions.
fn distance<M: Memory>(tail: u32, head: u32) -> Result<usize, Corrupted> {
    Some(head.wrapping_sub(tail)).filter(|bytes| *bytes <= M::CAPACITY).map(|bytes| bytes as usize).ok_or(Corrupted)
}

/// Returns the offset of a position, and how many of `len` bytes lie between it and the end of the memory.
fn locate<M: Memory>(position: u32, len: usize) -> (usize, usize) {
    let offset = (position % M::CAPACITY) as usize;
    (offset, len.min(M::CAPACITY as usize - offset))
}

/// Stores a position, and returns true if the peer has asked to be woken.
fn publish(memory: &impl Memory, word: Word, position: u32, flag: Word) -> bool {
    memory.store(word, position, Release);
    memory.fence();
    memory.load(flag, Relaxed) != 0 && memory.swap(flag, 0) != 0
}

/// Asks for a wake-up, and returns true unless the side `is_ready` by then.
fn prepare_wait(memory: &impl Memory, flag: Word, is_ready: impl FnOnce() -> bool) -> bool {
    memory.swap(flag, 1);
    memory.fence();
    let must_wait = !is_ready();
    if !must_wait {
        memory.swap(flag, 0);
    }
    must_wait
}

/// The writing side.
pub struct Writer<M> {
    pub(crate) memory: M,
    head: u32,
    published: u32,
    /// The last tail that was loaded. Loading it for every write would move its cache line between the CPUs.
    tail: u32,
}

impl<M: Memory> Writer<M> {
    pub fn new(memory: M) -> Writer<M> {
        Writer { memory, head: 0, published: 0, tail: 0 }
    }
    /// Copies as much of `data` as fits, and returns that length. The reader sees it after [`Self::publish`].
    pub fn write(&mut self, data: &[u8]) -> Result<usize, Corrupted> {
        let head = self.head;
        let free = |tail| distance::<M>(tail, head).map(|used| M::CAPACITY as usize - used);
        if free(self.tail)? < data.len() {
            self.tail = self.memory.load(Word::Tail, Acquire);
        }
        let len = data.len().min(free(self.tail)?);
        let (offset, first) = locate::<M>(head, len);
        self.memory.write(offset, &data[..first]);
        self.memory.write(0, &data[first..len]);
        self.head = head.wrapping_add(len as u32);
        Ok(len)
    }
    /// The number of bytes that the next [`Self::publish`] would pass on.
    pub fn unpublished(&self) -> usize {
        self.head.wrapping_sub(self.published) as usize
    }
    /// Passes the written bytes on. Returns true if the reader must be woken.
    #[must_use]
    pub fn publish(&mut self) -> bool {
        std::mem::replace(&mut self.published, self.head) != self.head
            && publish(&self.memory, Word::Head, self.head, Word::ReaderWaits)
    }
    /// Whether a write would make progress, or fail.
    pub fn is_ready(&self) -> bool {
        self.head.wrapping_sub(self.memory.load(Word::Tail, Relaxed)) != M::CAPACITY
    }
    /// Whether the reader has finished with all bytes.
    pub fn is_drained(&self) -> bool {
        self.memory.load(Word::Tail, Acquire) == self.head
    }
    /// Returns true if the ring is full, and the reader will wake this side when that changes.
    pub fn prepare_wait(&self) -> bool {
        prepare_wait(&self.memory, Word::WriterWaits, || self.is_ready())
    }
}

/// The reading side.
pub struct Reader<M> {
    memory: M,
    tail: u32,
    published: u32,
    /// The last head that was loaded.
    head: u32,
}

impl<M: Memory> Reader<M> {
    pub fn new(memory: M) -> Reader<M> {
        Reader { memory, tail: 0, published: 0, head: 0 }
    }
    /// Fills as much of `into` as possible, and returns that length. The writer may reuse the space after [`Self::publish`].
    pub fn read(&mut self, into: &mut [u8]) -> Result<usize, Corrupted> {
        if distance::<M>(self.tail, self.head)? < into.len() {
            self.head = self.memory.load(Word::Head, Acquire);
        }
        let len = into.len().min(distance::<M>(self.tail, self.head)?);
        let (offset, first) = locate::<M>(self.tail, len);
        self.memory.read(offset, &mut into[..first]);
        self.memory.read(0, &mut into[first..len]);
        self.tail = self.tail.wrapping_add(len as u32);
        Ok(len)
    }
    /// The number of bytes that the next [`Self::publish`] would free.
    pub fn unpublished(&self) -> usize {
        self.tail.wrapping_sub(self.published) as usize
    }
    /// Frees the space of the bytes that were read. Returns true if the writer must be woken.
    #[must_use]
    pub fn publish(&mut self) -> bool {
        std::mem::replace(&mut self.published, self.tail) != self.tail
            && publish(&self.memory, Word::Tail, self.tail, Word::WriterWaits)
    }
    /// Whether a read would return bytes, or fail.
    pub fn is_ready(&self) -> bool {
        self.memory.load(Word::Head, Relaxed) != self.tail
    }
    /// Returns true if the ring is empty, and the writer will wake this side when that changes.
    pub fn prepare_wait(&self) -> bool {
        prepare_wait(&self.memory, Word::ReaderWaits, || self.is_ready())
    }
}
