//! The bytes received from a client. Small messages share one buffer, so that one system call fetches many of them. The
//! rest of a large payload is received straight into its own buffer.

use bytes::Bytes;
use host::buffer::AlignedBuf;

const CAPACITY: usize = 64 << 10;
/// A large write is usually followed by another one. Reading little at that point keeps most of its payload out of the
/// shared buffer, from which it would have to be copied.
const READ_AFTER_LARGE_PAYLOAD: usize = 1 << 10;

/// The buffer of one write.
enum Payload {
    Plain(Vec<u8>),
    /// It saves the zeroing, and has the bytes of an earlier request until it is complete.
    Pooled(AlignedBuf),
}

impl Default for Payload {
    fn default() -> Payload {
        Payload::Plain(Vec::new())
    }
}

impl Payload {
    fn len(&self) -> usize {
        match self {
            Payload::Plain(bytes) => bytes.len(),
            Payload::Pooled(bytes) => bytes.len(),
        }
    }

    fn bytes_mut(&mut self) -> &mut [u8] {
        match self {
            Payload::Plain(bytes) => bytes,
            Payload::Pooled(bytes) => bytes,
        }
    }

    fn freeze(self) -> Bytes {
        match self {
            Payload::Plain(bytes) => bytes.into(),
            Payload::Pooled(bytes) => bytes.freeze(),
        }
    }
}

pub struct Input {
    buffer: Box<[u8]>,
    start: usize,
    end: usize,
    read_limit: usize,
    payload: Payload,
    /// The received part of `payload`.
    filled: usize,
}

impl Input {
    pub fn new() -> Input {
        let buffer = vec![0; CAPACITY].into();
        Input { buffer, start: 0, end: 0, read_limit: CAPACITY, payload: Payload::default(), filled: 0 }
    }

    /// Where the next bytes from the client belong.
    pub fn space(&mut self) -> &mut [u8] {
        if self.lacks_payload() {
            return &mut self.payload.bytes_mut()[self.filled..];
        }
        self.buffer.copy_within(self.start..self.end, 0);
        (self.start, self.end) = (0, self.end - self.start);
        &mut self.buffer[self.end..CAPACITY.min(self.end + self.read_limit)]
    }

    /// Records that the first `count` bytes of [`Self::space`] have been filled.
    pub fn received(&mut self, count: usize) {
        if self.lacks_payload() {
            self.filled += count;
        } else {
            self.end += count;
            self.read_limit = CAPACITY;
        }
    }

    pub fn is_full(&self) -> bool {
        self.end - self.start == CAPACITY
    }

    /// The unconsumed bytes of the shared buffer.
    pub fn bytes(&self) -> &[u8] {
        &self.buffer[self.start..self.end]
    }

    pub fn consume(&mut self, count: usize) {
        self.start += count;
    }

    /// Declares the next `length` bytes to be a payload, which [`Self::take_payload`] returns.
    pub fn expect_payload(&mut self, length: usize) {
        self.filled = length.min(self.bytes().len());
        let present = &self.buffer[self.start..][..self.filled];
        if self.filled == length {
            self.payload = Payload::Plain(present.to_vec());
        } else {
            self.payload = match AlignedBuf::is_large(length) {
                true => Payload::Pooled(AlignedBuf::unwritten(length)),
                false => Payload::Plain(vec![0; length]),
            };
            self.payload.bytes_mut()[..self.filled].copy_from_slice(present);
        }
        self.start += self.filled;
        if length >= CAPACITY {
            self.read_limit = READ_AFTER_LARGE_PAYLOAD;
        }
    }

    /// Returns the expected payload once it is complete.
    pub fn take_payload(&mut self) -> Option<Bytes> {
        (!self.lacks_payload()).then(|| {
            self.filled = 0;
            std::mem::take(&mut self.payload).freeze()
        })
    }

    /// The size of the payload that is being received.
    pub fn held(&self) -> usize {
        self.payload.len()
    }

    /// Drops everything that has been received.
    pub fn clear(&mut self) {
        (self.start, self.end, self.payload, self.filled) = (0, 0, Payload::default(), 0);
    }

    fn lacks_payload(&self) -> bool {
        self.filled < self.payload.len()
    }
}
