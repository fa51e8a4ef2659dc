//! Reads files that another process has opened. See [`crate::direct`].

use crate::direct::READS_MAX;
use crate::directory::OpenFile;
use crate::disk::{DiskDone, DiskError, Tag};
use crate::read_rate::ReadRate;
use crate::uring::Uring;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use types::Nanos;

/// A file from [`crate::directory::RealDirectory::share`].
pub struct SharedFile(Arc<OpenFile>);

impl SharedFile {
    /// `name` stands for the file in errors.
    pub fn new(name: String, fd: OwnedFd) -> SharedFile {
        SharedFile(Arc::new(OpenFile::from_shared(name, fd)))
    }
}

/// Works like [`crate::real::RealDisk`], but needs io_uring, because handing a read to a thread costs as much as handing it to
/// the server.
pub struct DirectReader {
    /// The second ring, if there is one, has a submission thread.
    rings: Vec<Uring>,
    rate: ReadRate,
    in_flight: usize,
}

impl DirectReader {
    /// With `has_spare_cpus`, a kernel thread submits the reads while there are many.
    pub fn new(has_spare_cpus: bool) -> io::Result<DirectReader> {
        // A completion queue has twice as many entries.
        let entries = READS_MAX as u32 / 2;
        let mut rings = vec![Uring::new(entries)?];
        rings.extend(has_spare_cpus.then(|| Uring::with_submission_thread(entries).ok()).flatten());
        Ok(DirectReader { rings, rate: ReadRate::default(), in_flight: 0 })
    }

    pub fn read(&mut self, now: Nanos, tag: Tag, file: &SharedFile, offset: u64, len: u32) {
        let ring = usize::from(self.rings.len() > 1 && self.rate.on_read(now, self.in_flight));
        self.rings[ring].read(tag, file.0.clone(), offset, len as usize);
        self.in_flight += 1;
    }

    pub fn commit(&mut self) -> Result<(), DiskError> {
        self.rings.iter_mut().try_for_each(Uring::commit)
    }

    pub fn is_ready(&mut self) -> bool {
        self.in_flight > 0 && self.rings.iter_mut().any(Uring::is_ready)
    }

    pub fn reap(&mut self, out: &mut Vec<(Tag, DiskDone)>) {
        if self.in_flight > 0 {
            let before = out.len();
            self.rings.iter_mut().for_each(|ring| ring.reap(out));
            self.in_flight -= out.len() - before;
        }
    }

    pub fn poll_fds(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.rings.iter().map(AsFd::as_fd)
    }
}

impl Drop for DirectReader {
    /// Dropping a ring waits for its reads. A client must not wait for a server's disk, which may hang.
    fn drop(&mut self) {
        if self.in_flight > 0 {
            let rings = std::mem::ManuallyDrop::new(std::mem::take(&mut self.rings));
            // If no thread can be started, the rings are leaked.
            let _ = std::thread::Builder::new().spawn(move || drop(std::mem::ManuallyDrop::into_inner(rings)));
        }
    }
}
