//! The io_uring backend for reads, writes and flushes. This module owns each buffer until the kernel has completed its
//! request.

use crate::buffer::AlignedBuf;
use crate::directory::OpenFile;
use crate::disk::{DiskDone, DiskError, DiskErrorKind, Tag};
use crate::iovec;
use bytes::Bytes;
use io_uring::types::{Fd, FsyncFlags};
use io_uring::{IoUring, Probe, opcode, squeue};
use rustix::io::Errno;
use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::sync::Arc;

/// The maximum number of bytes in one request. The kernel's own limit is one page less than 2 GiB.
const REQUEST_MAX: usize = 1 << 30;

pub(crate) struct Uring {
    ring: IoUring,
    /// Indexed by the request's user data. A slot is emptied only when its request completes, because the kernel may
    /// access its buffers until then.
    slots: Vec<Option<Slot>>,
    free: Vec<usize>,
    /// Slots waiting for space in the ring.
    queue: VecDeque<usize>,
    /// The number of requests in the submission queue or in the kernel.
    in_ring: usize,
    /// The capacity of the completion queue.
    max_in_ring: usize,
    results: Vec<(u64, i32)>,
}

struct Slot {
    tag: Tag,
    file: Arc<OpenFile>,
    work: Work,
}
enum Work {
    Read { buf: AlignedBuf, offset: u64, done: usize },
    Write { pieces: Vec<Bytes>, offset: u64, total: usize, done: usize, iov: Vec<libc::iovec>, is_durable: bool },
    Flush,
}
// SAFETY: the raw pointers of `iov` point into `pieces` of the same slot, which are Send; only the kernel follows them.
unsafe impl Send for Slot {}

impl Uring {
    /// Creates a ring with about `entries` entries. Fails if the kernel does not allow or support it.
    pub(crate) fn new(entries: u32) -> io::Result<Uring> {
        let entries = entries.clamp(8, 4096).next_power_of_two();
        // COOP_TASKRUN is cheaper, because completions wait for the next system call instead of interrupting the
        // thread. Kernels before 5.19 do not support it.
        let ring = IoUring::builder()
            .dontfork()
            .setup_coop_taskrun()
            .build(entries)
            .or_else(|_| IoUring::builder().dontfork().build(entries))?;
        Uring::with_ring(ring)
    }

    /// Like [`Self::new`], but a kernel thread submits the requests and completes them. It polls for more until it has been idle
    /// for a millisecond.
    pub(crate) fn with_submission_thread(entries: u32) -> io::Result<Uring> {
        let ring = IoUring::builder().dontfork().setup_sqpoll(1).build(entries.clamp(8, 4096).next_power_of_two())?;
        if !ring.params().is_feature_sqpoll_nonfixed() {
            return Err(io::Error::new(io::ErrorKind::Unsupported, "this needs Linux 5.11"));
        }
        Uring::with_ring(ring)
    }

    fn with_ring(ring: IoUring) -> io::Result<Uring> {
        let mut probe = Probe::new();
        ring.submitter().register_probe(&mut probe)?;
        let needed = [opcode::Read::CODE, opcode::Write::CODE, opcode::Writev::CODE, opcode::Fsync::CODE];
        if !needed.iter().all(|op| probe.is_supported(*op)) {
            return Err(io::Error::new(
                io::ErrorKind::Unsupported,
                "this kernel's io_uring does not support reads and writes",
            ));
        }
        let max_in_ring = ring.params().cq_entries() as usize;
        Ok(Uring {
            ring,
            slots: Vec::new(),
            free: Vec::new(),
            queue: VecDeque::new(),
            in_ring: 0,
            max_in_ring,
            results: Vec::new(),
        })
    }

    pub(crate) fn read(&mut self, tag: Tag, file: Arc<OpenFile>, offset: u64, len: usize) {
        self.add(Slot { tag, file, work: Work::Read { buf: AlignedBuf::unwritten(len), offset, done: 0 } });
    }
    /// `data` must not be empty.
    pub(crate) fn write(&mut self, tag: Tag, file: Arc<OpenFile>, offset: u64, data: Vec<Bytes>, is_durable: bool) {
        let pieces = file.align_buffers(data);
        let total = pieces.iter().map(Bytes::len).sum();
        self.add(Slot { tag, file, work: Work::Write { pieces, offset, total, done: 0, iov: Vec::new(), is_durable } });
    }
    pub(crate) fn flush(&mut self, tag: Tag, file: Arc<OpenFile>) {
        self.add(Slot { tag, file, work: Work::Flush });
    }

    fn add(&mut self, slot: Slot) {
        let i = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        self.slots[i] = Some(slot);
        self.queue.push_back(i);
        self.push();
    }

    /// Moves waiting slots into the submission queue while it has space.
    fn push(&mut self) {
        while self.in_ring < self.max_in_ring {
            let Some(&i) = self.queue.front() else { return };
            let slot = self.slots[i].as_mut().expect("a queued slot is filled until its request completes");
            let entry = slot.entry().user_data(i as u64);
            // SAFETY: the descriptor and the buffers that the entry names belong to the slot, whose heap parts do not
            // move, and the slot stays filled until the request's completion was seen.
            if unsafe { self.ring.submission().push(&entry) }.is_err() {
                return;
            }
            self.queue.pop_front();
            self.in_ring += 1;
        }
    }

    /// Submits as many requests as the kernel accepts. This takes one system call unless more are waiting than fit in
    /// the ring.
    pub(crate) fn commit(&mut self) -> Result<(), DiskError> {
        loop {
            if self.ring.submission().is_empty() {
                return Ok(());
            }
            match self.ring.submit() {
                Ok(0) => return Ok(()),
                // The kernel's thread empties the queue by itself.
                Ok(_) if self.ring.params().is_setup_sqpoll() => return Ok(()),
                Ok(_) => self.push(),
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                // Memory or completion queue space is temporarily exhausted. The next commit retries.
                Err(e) if matches!(e.raw_os_error(), Some(libc::EAGAIN | libc::EBUSY)) => return Ok(()),
                Err(e) => return Err(ring_error(&e)),
            }
        }
    }
    /// Whether there are completions for [`Self::reap`], or requests that [`Self::commit`] still has to submit.
    pub(crate) fn is_ready(&mut self) -> bool {
        !self.ring.completion().is_empty()
            || !(self.ring.params().is_setup_sqpoll() || self.ring.submission().is_empty())
    }
    /// Moves all completions to `out`.
    pub(crate) fn reap(&mut self, out: &mut Vec<(Tag, DiskDone)>) {
        let mut results = std::mem::take(&mut self.results);
        results.extend(self.ring.completion().map(|c| (c.user_data(), c.result())));
        self.in_ring -= results.len();
        for (i, result) in results.drain(..) {
            let i = i as usize;
            let slot = self.slots[i].as_mut().expect("a request in the kernel keeps its slot");
            if let Some(done) = slot.advance(result) {
                let slot = self.slots[i].take().expect("the slot was just accessed");
                self.free.push(i);
                out.push((slot.tag, done.map_or_else(DiskDone::Failed, |()| slot.finish())));
            } else {
                self.queue.push_back(i);
            }
        }
        self.results = results;
        self.push();
    }
}

fn ring_error(e: &io::Error) -> DiskError {
    DiskError {
        kind: DiskErrorKind::Io,
        detail: format!("io_uring failed: {e}; set PSTORAGE_DISK=pool to use threads instead"),
    }
}

impl Slot {
    /// Builds the next request for this operation.
    fn entry(&mut self) -> squeue::Entry {
        let fd = Fd(self.file.as_fd().as_raw_fd());
        match &mut self.work {
            Work::Read { buf, offset, done } => {
                let part = &mut buf[*done..];
                let len = part.len().min(REQUEST_MAX) as u32;
                let flags = if self.file.uses_nowait { libc::RWF_NOWAIT } else { 0 };
                opcode::Read::new(fd, part.as_mut_ptr(), len).offset(*offset + *done as u64).rw_flags(flags).build()
            }
            Work::Write { pieces, offset, done, iov, is_durable, .. } => {
                let flags = if *is_durable && self.file.uses_dsync { libc::RWF_DSYNC } else { 0 };
                let at = *offset + *done as u64;
                iov.clear();
                let mut remaining = REQUEST_MAX;
                for p in iovec::remaining(pieces, *done) {
                    let n = p.len().min(remaining);
                    if n == 0 {
                        break;
                    }
                    remaining -= n;
                    iov.push(libc::iovec { iov_base: p.as_ptr().cast_mut().cast(), iov_len: n });
                }
                match &iov[..] {
                    [one] => opcode::Write::new(fd, one.iov_base.cast_const().cast(), one.iov_len as u32)
                        .offset(at)
                        .rw_flags(flags)
                        .build(),
                    many => {
                        opcode::Writev::new(fd, many.as_ptr(), many.len() as u32).offset(at).rw_flags(flags).build()
                    }
                }
            }
            Work::Flush => opcode::Fsync::new(fd).flags(FsyncFlags::DATASYNC).build(),
        }
    }
    /// Processes the result of a request. Returns `None` if the operation needs another request.
    fn advance(&mut self, result: i32) -> Option<Result<(), DiskError>> {
        let (what, at, done, total) = match &mut self.work {
            Work::Read { buf, offset, done } => ("read", *offset + *done as u64, done, buf.len()),
            Work::Write { offset, done, total, .. } => ("write", *offset + *done as u64, done, *total),
            Work::Flush if result >= 0 => return Some(Ok(())),
            Work::Flush => ("flush", 0, &mut 0, 0),
        };
        if result < 0 {
            return match Errno::from_raw_os_error(-result) {
                Errno::INTR | Errno::AGAIN if !self.file.uses_nowait => None,
                e => Some(Err(self.file.os_error(what, at, e))),
            };
        }
        if result == 0 {
            return Some(Err(self.file.unexpected_eof(what, at)));
        }
        *done += result as usize;
        if *done < total {
            return None;
        } else if matches!(self.work, Work::Write { is_durable: true, .. }) && !self.file.uses_dsync {
            self.work = Work::Flush;
            return None;
        }
        Some(Ok(()))
    }
    fn finish(self) -> DiskDone {
        match self.work {
            Work::Read { buf, .. } => DiskDone::Data(buf.freeze()),
            Work::Write { .. } | Work::Flush => DiskDone::Ok,
        }
    }
}

impl AsFd for Uring {
    /// Readable while completions are pending.
    fn as_fd(&self) -> BorrowedFd<'_> {
        // SAFETY: the descriptor is open as long as the ring, from which the result borrows.
        unsafe { BorrowedFd::borrow_raw(self.ring.as_raw_fd()) }
    }
}

impl Drop for Uring {
    /// Waits until the kernel has released every buffer.
    fn drop(&mut self) {
        self.queue.clear();
        while self.in_ring > 0 {
            match self.ring.submit_and_wait(1) {
                Ok(_) => {}
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) if matches!(e.raw_os_error(), Some(libc::EAGAIN | libc::EBUSY)) => {}
                Err(_) => {
                    // The kernel may still write to the buffers: they must never be freed.
                    std::mem::forget(std::mem::take(&mut self.slots));
                    return;
                }
            }
            self.in_ring -= self.ring.completion().count();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directory::RealDirectory;
    use crate::disk::Directory;
    use rustix::event::{PollFd, PollFlags, Timespec, poll};

    #[test]
    fn the_submission_thread_serves_more_reads_than_fit_in_the_ring_also_after_it_has_slept() {
        if !crate::prerequisite::has("io_uring", Uring::new(8).is_ok()) {
            return;
        }
        let path = std::env::current_exe().unwrap().with_file_name(format!("uring-{}", std::process::id()));
        std::fs::create_dir_all(&path).unwrap();
        let mut directory = RealDirectory::open(&path, true, 0).unwrap();
        let id = directory.create("a", 1 << 20).unwrap();
        directory.write(id, 0, &(0..=255).flat_map(|byte| [byte; 4096]).collect::<Vec<u8>>()).unwrap();
        let mut ring = Uring::with_submission_thread(8).unwrap();
        for _ in 0..2 {
            (0..256).for_each(|block| ring.read(Tag(block), directory.get(id).unwrap(), block * 4096, 4096));
            let mut done = Vec::new();
            while done.len() < 256 {
                ring.commit().unwrap();
                let limit = Timespec { tv_sec: 60, tv_nsec: 0 };
                assert_eq!(poll(&mut [PollFd::new(&ring, PollFlags::IN)], Some(&limit)), Ok(1));
                ring.reap(&mut done);
            }
            assert!(
                done.iter().all(|(tag, done)| matches!(done, DiskDone::Data(data) if data[..] == [tag.0 as u8; 4096]))
            );
            std::thread::sleep(std::time::Duration::from_millis(50));
        }
        std::fs::remove_dir_all(&path).unwrap();
    }
}
