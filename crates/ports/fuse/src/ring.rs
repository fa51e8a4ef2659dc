//! The queue on io_uring: a reply and the wish for the next request are one command, many of them one system call, and a
//! request is there without having been read (`include/uapi/linux/fuse.h`, "fuse over io-uring", Linux 6.14).
//!
//! There is a queue for each CPU, so that whoever asks finds an entry near it; all of them are served by one ring and one
//! thread. Two kinds of request still come by the device: what the kernel forgets, and interrupts.

use crate::abi::{IN_HEADER, InHeader, OUT_HEADER};
use crate::device::DeviceQueue;
use crate::flags::init::OVER_IO_URING;
use crate::init::Features;
use crate::queue::{Delivery, Incoming, Queue, QueueError, Ticket};
use crate::reply::Reply;
use host::buffer::ALIGN;
use io_uring::types::{CancelBuilder, Fd, Timespec};
use io_uring::{IoUring, cqueue, opcode, squeue};
use memmap2::MmapMut;
use rustix::event::epoll;
use rustix::io::Errno;
use std::collections::VecDeque;
use std::io::{ErrorKind, IoSlice};
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use zerocopy::FromBytes;

/// Commands of `enum fuse_uring_cmd`.
const REGISTER: u32 = 1;
const COMMIT_AND_FETCH: u32 = 2;

/// `struct fuse_uring_req_header`: the request's or reply's header, the first argument, and what belongs to the entry.
const HEAD: usize = 288;
const ARGUMENT: usize = 128;
const ARGUMENT_MAX: usize = 128;
const COMMIT_ID: Range<usize> = 264..272;
const PAYLOAD_SIZE: Range<usize> = 272..276;
/// Where `len` stands in a `struct io_uring_sqe`.
const SQE_LEN: usize = 24;

/// Entries that wait for a request in each queue. A request keeps its entry until it is answered, and one for a lock may wait for
/// another request, so there are as many more as are in use. Not too few: what finds none waits for the next answer in its
/// queue, for a new entry takes only new requests.
const SPARE: usize = 32;
/// Commands handed over at once.
const SUBMISSIONS: u32 = 256;
/// Entries of all queues beyond the spare ones: the ring has room for the completions of all.
const MORE: usize = 4096;
/// The kernel sends nothing with a shorter payload buffer (`FUSE_MIN_READ_BUFFER`).
const PAYLOAD_MIN: usize = 8192;
/// The device is looked at after so many requests of the ring, however many more there are.
const LOOK: u32 = 64;

/// A ring that can carry requests; made before the first exchange, because what was agreed on there cannot be taken back.
pub struct Ring {
    ring: IoUring<squeue::Entry128, cqueue::Entry>,
    cpus: usize,
}
impl Ring {
    /// None: this kernel or its rules for this process have none.
    pub fn new() -> Option<Ring> {
        let cpus = possible_cpus(&std::fs::read_to_string("/sys/devices/system/cpu/possible").ok()?)?;
        let completions = u32::try_from(cpus * SPARE + MORE).ok()?;
        let ring =
            IoUring::builder().dontfork().setup_coop_taskrun().setup_cqsize(completions).build(SUBMISSIONS).ok()?;
        Some(Ring { ring, cpus })
    }
}

/// How many CPUs `0-3,8` are.
fn possible_cpus(list: &str) -> Option<usize> {
    let count = |part: &str| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        (last.parse::<usize>().ok()? + 1).checked_sub(first.parse().ok()?)
    };
    list.trim().split(',').map(count).sum()
}

/// A place for one request at a time.
struct Entry {
    /// [`HEAD`] on the first page, the payload behind it.
    memory: MmapMut,
    /// Where the two are, for the kernel.
    parts: Box<[libc::iovec; 2]>,
    queue: u16,
    /// The kernel has a command for it, and may write to the memory until that completes.
    lent: bool,
}
// SAFETY: the pointers of `parts` point into `memory`, which the entry owns; only the kernel follows them.
unsafe impl Send for Entry {}

impl Entry {
    fn new(queue: u16, payload: usize) -> std::io::Result<Entry> {
        // Pages that no request has needed yet take no memory.
        let mut memory = MmapMut::map_anon(ALIGN + payload)?;
        let head = memory.as_mut_ptr();
        let parts = Box::new([
            libc::iovec { iov_base: head.cast(), iov_len: HEAD },
            libc::iovec { iov_base: head.wrapping_add(ALIGN).cast(), iov_len: payload },
        ]);
        Ok(Entry { memory, parts, queue, lent: false })
    }
    /// Header, first argument and payload of the request in it. Where the kernel's sizes do not fit, only as much as does: reading
    /// the request finds it too short.
    fn request(&self) -> [&[u8]; 3] {
        let (head, payload) = self.memory.split_at(ALIGN);
        let size = u32::from_ne_bytes(head[PAYLOAD_SIZE].try_into().expect("four bytes")) as usize;
        let payload = &payload[..size.min(payload.len())];
        let len = InHeader::read_from_prefix(head).map_or(0, |(header, _)| header.len as usize);
        let argument = len.saturating_sub(IN_HEADER + payload.len()).min(ARGUMENT_MAX);
        [&head[..IN_HEADER], &head[ARGUMENT..ARGUMENT + argument], payload]
    }
    fn commit_id(&self) -> [u8; 8] {
        self.memory[COMMIT_ID].try_into().expect("eight bytes")
    }
    /// Puts a reply into it; false: it does not fit.
    fn answer(&mut self, parts: &[IoSlice<'_>]) -> bool {
        let (head, payload) = self.memory.split_at_mut(ALIGN);
        let Some((first, rest)) = parts.split_first() else { return false };
        let (header, begin) = first.split_at(OUT_HEADER);
        let mut at = 0;
        for part in std::iter::once(begin).chain(rest.iter().map(|p| &**p)) {
            let Some(room) = payload.get_mut(at..at + part.len()) else { return false };
            room.copy_from_slice(part);
            at += part.len();
        }
        head[..OUT_HEADER].copy_from_slice(header);
        head[PAYLOAD_SIZE].copy_from_slice(&(at as u32).to_ne_bytes());
        true
    }
    /// `struct fuse_uring_cmd_req` in a submission.
    fn command(&mut self, fd: RawFd, what: u32, index: usize) -> squeue::Entry128 {
        let mut body = [0; 80];
        if what == COMMIT_AND_FETCH {
            body[8..16].copy_from_slice(&self.commit_id());
        }
        body[16..18].copy_from_slice(&self.queue.to_ne_bytes());
        let parts = self.parts.as_ptr().expose_provenance() as u64;
        let mut entry = opcode::UringCmd80::new(Fd(fd), what).cmd(body).addr(Some(parts)).build();
        // SAFETY: the entry begins with a `struct io_uring_sqe`, whose `len` is a u32 at a multiple of four.
        unsafe { (&raw mut entry).cast::<u8>().add(SQE_LEN).cast::<u32>().write(self.parts.len() as u32) };
        self.lent = true;
        entry.user_data(index as u64)
    }
}

/// The queue of one mount whose requests come by io_uring.
pub struct RingQueue {
    device: DeviceQueue,
    fd: RawFd,
    ring: IoUring<squeue::Entry128, cqueue::Entry>,
    /// Emptied only by [`Drop`].
    entries: Vec<Entry>,
    /// Bytes of payload that each has room for.
    payload: usize,
    /// Entries that the kernel has, by queue.
    lent: Vec<usize>,
    /// Entries with a request that nobody has taken yet.
    ready: VecDeque<usize>,
    /// Holds the device's queue and the ring, so that users watch one descriptor.
    epoll: OwnedFd,
    /// Requests of the ring since the device was looked at.
    taken: u32,
}

impl RingQueue {
    /// Takes over from the device, if the kernel agreed to [`OVER_IO_URING`]; else gives the device's queue back. From then on
    /// requests are there only while the calling thread lives, and it must not use the mount itself.
    pub fn over(device: DeviceQueue, ring: Option<Ring>, features: &Features) -> Result<Box<dyn Queue>, QueueError> {
        let Some(Ring { ring, cpus }) = ring.filter(|_| features.has(OVER_IO_URING)) else {
            return Ok(Box::new(device));
        };
        let payload = (features.max_write as usize).max(PAYLOAD_MIN);
        let watch = || -> Result<OwnedFd, Errno> {
            let fd = epoll::create(epoll::CreateFlags::CLOEXEC)?;
            // SAFETY: the descriptor is open as long as the ring, which outlives this borrow.
            let ring = unsafe { BorrowedFd::borrow_raw(ring.as_raw_fd()) };
            for source in [device.as_fd(), ring] {
                epoll::add(&fd, source, epoll::EventData::new_u64(0), epoll::EventFlags::IN)?;
            }
            Ok(fd)
        };
        let epoll = watch().map_err(|errno| QueueError::System { what: "watch the mount's ring", errno })?;
        let fd = device.device().as_fd().as_raw_fd();
        let (entries, lent, ready) = (Vec::new(), vec![0; cpus], VecDeque::new());
        let mut queue = RingQueue { device, fd, ring, entries, payload, lent, ready, epoll, taken: 0 };
        for cpu in 0..cpus as u16 {
            queue.provide(cpu)?;
        }
        queue.commit()?;
        // What the kernel does not take it refuses at once.
        while let Some((i, taken)) = queue.ended() {
            taken.map_err(|errno| QueueError::System { what: "hand memory for requests to the kernel", errno })?;
            queue.ready.push_back(i);
        }
        Ok(Box::new(queue))
    }

    /// Sees to it that a queue has its spare entries.
    fn provide(&mut self, queue: u16) -> Result<(), QueueError> {
        while self.lent[usize::from(queue)] < SPARE && self.entries.len() < self.lent.len() * SPARE + MORE {
            let entry = Entry::new(queue, self.payload)
                .map_err(|_| QueueError::System { what: "find memory for requests", errno: Errno::NOMEM })?;
            self.entries.push(entry);
            self.push(self.entries.len() - 1, REGISTER)?;
        }
        Ok(())
    }
    fn push(&mut self, i: usize, what: u32) -> Result<(), QueueError> {
        self.lent[usize::from(self.entries[i].queue)] += 1;
        let command = self.entries[i].command(self.fd, what, i);
        loop {
            // SAFETY: the device is open as long as this queue, the memory that the command names belongs to the entry and does
            // not move, and both are kept until the command has completed.
            if unsafe { self.ring.submission().push(&command) }.is_ok() {
                return Ok(());
            }
            self.commit()?;
        }
    }
    /// A command that has ended: its entry, and why it holds no request if so. Others stay where the descriptor tells of them.
    fn ended(&mut self) -> Option<(usize, Result<(), Errno>)> {
        let c = self.ring.completion().next()?;
        let i = c.user_data() as usize;
        self.entries[i].lent = false;
        self.lent[usize::from(self.entries[i].queue)] -= 1;
        Some((i, if c.result() < 0 { Err(Errno::from_raw_os_error(-c.result())) } else { Ok(()) }))
    }
    fn next(&mut self) -> Option<Incoming> {
        while self.ready.is_empty() {
            // A refusal says that there is no mount any more, and so does the device.
            if let (i, Ok(())) = self.ended()? {
                self.ready.push_back(i);
            }
        }
        let i = *self.ready.front()?;
        // Without a buffer it waits here until one comes back.
        let incoming = self.device.copied(&self.entries[i].request(), i as u32 + 1)?;
        self.ready.pop_front();
        // Without memory for more, requests wait in the kernel until an entry is answered.
        let _ = self.provide(self.entries[i].queue);
        Some(incoming)
    }
}

impl Queue for RingQueue {
    fn receive(&mut self) -> Result<Option<Incoming>, QueueError> {
        if self.taken < LOOK
            && let Some(incoming) = self.next()
        {
            self.taken += 1;
            return Ok(Some(incoming));
        }
        self.taken = 0;
        match self.device.receive()? {
            None => Ok(self.next()),
            some => Ok(some),
        }
    }
    fn reply(&mut self, ticket: Ticket, reply: &Reply<'_>) -> Result<Delivery, QueueError> {
        let Some(i) = (ticket.entry as usize).checked_sub(1) else { return self.device.reply(ticket, reply) };
        let entry = &mut self.entries[i];
        if !reply.assemble(ticket.unique, |parts| entry.answer(parts)) {
            // Longer than what was asked for.
            Reply::error(Errno::IO).assemble(ticket.unique, |parts| entry.answer(parts));
        }
        self.push(i, COMMIT_AND_FETCH)?;
        Ok(Delivery::Taken)
    }
    fn commit(&mut self) -> Result<(), QueueError> {
        loop {
            if self.ring.submission().is_empty() {
                return Ok(());
            }
            match self.ring.submit() {
                Ok(_) => {}
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(e) => {
                    let errno = Errno::from_io_error(&e).unwrap_or(Errno::IO);
                    return Err(QueueError::System { what: "hand replies to the kernel", errno });
                }
            }
        }
    }
    fn agreed(&mut self, features: &Features) {
        self.device.agreed(features);
    }
}
impl AsFd for RingQueue {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.epoll.as_fd()
    }
}
impl Drop for RingQueue {
    /// The kernel gives all entries back; the memory of one that it keeps is never freed.
    fn drop(&mut self) {
        let limit = Timespec::new().sec(1);
        // Whatever comes of it, the completions tell.
        let _ = self.ring.submitter().register_sync_cancel(Some(limit), CancelBuilder::any());
        while self.ended().is_some() {}
        for entry in self.entries.drain(..).filter(|e| e.lent) {
            std::mem::forget(entry);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpus_are_counted() {
        assert_eq!(possible_cpus("0-1\n"), Some(2));
        assert_eq!(possible_cpus("0"), Some(1));
        assert_eq!(possible_cpus("0-3,8-9,12"), Some(7));
        assert_eq!([possible_cpus(""), possible_cpus("3-x"), possible_cpus("5-1")], [None; 3]);
    }
}
