//! Local files and block devices as a backend. A few threads do the blocking I/O.

mod device;
mod direct;

use crate::{Interest, Poller, Storage};
use block::{Access, Backend, Error, Event, Handle, Info, RangeOrder, Reply, Request, Tag};
use device::Device;
use rustix::event::{EventfdFlags, eventfd};
use std::collections::BTreeMap;
use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::path::Path;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

const THREADS: usize = 4;
const SIZE_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// A device whose calls block. It gets only valid requests, from several threads.
pub trait BlockingDevice: Send + Sync {
    fn size(&self) -> io::Result<u64>;
    fn execute(&self, request: Request) -> Result<Reply, Error>;
}

impl BlockingDevice for Device {
    fn size(&self) -> io::Result<u64> {
        Device::size(self)
    }

    fn execute(&self, request: Request) -> Result<Reply, Error> {
        Device::execute(self, request)
    }
}

struct Job {
    id: u64,
    device: Arc<dyn BlockingDevice>,
    request: Request,
}

struct Export {
    device: Arc<dyn BlockingDevice>,
    info: Info,
    order: RangeOrder,
}

/// An unfinished request.
struct Pending {
    /// `None` for the flush after the last close.
    tag: Option<Tag>,
    name: String,
    /// Set while the request waits for an earlier one.
    held: Option<Request>,
}

/// A set of local files and block devices, each exported under a name.
pub struct LocalFiles {
    exports: BTreeMap<String, Export>,
    handles: BTreeMap<Handle, (String, Access)>,
    pending: BTreeMap<u64, Pending>,
    /// Closed exports that are flushed once their requests have finished.
    unflushed: Vec<String>,
    next_id: u64,
    events: Vec<Event>,
    jobs: Sender<Job>,
    results: Receiver<(u64, Result<Reply, Error>)>,
    /// Readable after a thread has sent a result.
    wakeup: Arc<OwnedFd>,
    poller: Poller,
    sizes_checked: Instant,
}

impl LocalFiles {
    pub fn new() -> io::Result<LocalFiles> {
        let wakeup = Arc::new(eventfd(0, EventfdFlags::NONBLOCK | EventfdFlags::CLOEXEC)?);
        let poller = Poller::new()?;
        poller.add(&wakeup, 0, Interest::READ)?;
        let ((jobs, queue), (sender, results)) = (channel::<Job>(), channel());
        let queue = Arc::new(Mutex::new(queue));
        for _ in 0..THREADS {
            let (queue, sender, wakeup) = (queue.clone(), sender.clone(), wakeup.clone());
            std::thread::Builder::new().name("file-io".into()).spawn(move || {
                let next_job = || queue.lock().ok()?.recv().ok();
                while let Some(Job { id, device, request }) = next_job() {
                    let result = device.execute(request);
                    // The process may exit once it has the result, and the device's cleanup must not be left to this thread.
                    drop(device);
                    let _ = sender.send((id, result));
                    let _ = rustix::io::write(&wakeup, &1u64.to_ne_bytes());
                }
            })?;
        }
        Ok(LocalFiles {
            exports: BTreeMap::new(),
            handles: BTreeMap::new(),
            pending: BTreeMap::new(),
            unflushed: Vec::new(),
            next_id: 0,
            events: Vec::new(),
            jobs,
            results,
            wakeup,
            poller,
            sizes_checked: Instant::now(),
        })
    }

    /// Exports a file or block device under `name`.
    pub fn add(&mut self, name: &str, path: &Path, access: Access) -> io::Result<()> {
        self.add_path(name, path, access, false)
    }

    /// Like [`Self::add`], for a device that other hosts write too. Its I/O bypasses the page cache.
    pub fn add_shared(&mut self, name: &str, path: &Path, access: Access) -> io::Result<()> {
        self.add_path(name, path, access, true)
    }

    fn add_path(&mut self, name: &str, path: &Path, access: Access, is_shared: bool) -> io::Result<()> {
        self.check_unused(name)?;
        let (device, info) = Device::open(path, access, is_shared)
            .map_err(|e| io::Error::new(e.kind(), format!("cannot open `{}`: {e}", path.display())))?;
        self.add_device(name, Arc::new(device), info)
    }

    /// Exports any other device under `name`.
    pub fn add_device(&mut self, name: &str, device: Arc<dyn BlockingDevice>, info: Info) -> io::Result<()> {
        self.check_unused(name)?;
        self.exports.insert(name.to_owned(), Export { device, info, order: RangeOrder::default() });
        Ok(())
    }

    fn check_unused(&self, name: &str) -> io::Result<()> {
        if self.exports.contains_key(name) {
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, format!("the name `{name}` is already in use")));
        }
        Ok(())
    }

    fn allocate_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }

    fn enqueue(&mut self, tag: Option<Tag>, name: String, request: Request) {
        let id = self.allocate_id();
        let Some(export) = self.exports.get_mut(&name) else { return };
        let held = if export.order.admit(id, &request) {
            let _ = self.jobs.send(Job { id, device: export.device.clone(), request });
            None
        } else {
            Some(request)
        };
        self.pending.insert(id, Pending { tag, name, held });
    }

    fn complete(&mut self, id: u64, result: Result<Reply, Error>) {
        let Some(Pending { tag, name, .. }) = self.pending.remove(&id) else { return };
        match (tag, result) {
            (Some(tag), result) => self.events.push(Event::Completed { tag, result }),
            (None, Err(e)) => tracing::error!("cannot flush `{name}`: {e}"),
            (None, Ok(_)) => {}
        }
        let Some(export) = self.exports.get_mut(&name) else { return };
        for id in export.order.finish(id) {
            if let Some(request) = self.pending.get_mut(&id).and_then(|p| p.held.take()) {
                let _ = self.jobs.send(Job { id, device: export.device.clone(), request });
            }
        }
    }

    fn flush_closed(&mut self) {
        let pending = &self.pending;
        let quiet: Vec<_> = self.unflushed.extract_if(.., |name| pending.values().all(|p| p.name != *name)).collect();
        for name in quiet {
            self.enqueue(None, name, Request::Flush);
        }
    }

    fn check_sizes(&mut self) {
        for (name, export) in &mut self.exports {
            let Some(size) = export.device.size().ok().filter(|size| *size != export.info.size) else { continue };
            export.info.size = size;
            let handles = self.handles.iter().filter(|(_, (open, _))| open == name);
            self.events.extend(handles.map(|(&handle, _)| Event::Resized { handle, size }));
        }
    }
}

impl Backend for LocalFiles {
    fn list(&mut self, tag: Tag) {
        self.events.push(Event::Listed { tag, result: Ok(self.exports.keys().cloned().collect()) });
    }

    fn open(&mut self, tag: Tag, name: &str, access: Access) {
        self.check_sizes();
        let handle = Handle(self.allocate_id());
        let result = self.exports.get(name).ok_or(Error::NotFound).map(|export| {
            let access = if access == Access::ReadOnly { access } else { export.info.access };
            self.handles.insert(handle, (name.to_owned(), access));
            (handle, Info { access, ..export.info })
        });
        self.events.push(Event::Opened { tag, result });
    }

    fn access(&self, name: &str) -> Access {
        self.exports.get(name).map_or(Access::ReadWrite, |export| export.info.access)
    }

    fn submit(&mut self, tag: Tag, handle: Handle, request: Request) {
        let open = self.handles.get(&handle).ok_or(Error::Invalid("the handle is closed"));
        let name = open.and_then(|(name, access)| {
            request.validate(&Info { access: *access, ..self.exports[name].info }).map(|()| name.clone())
        });
        match name {
            Ok(name) => self.enqueue(Some(tag), name, request),
            Err(e) => self.events.push(Event::Completed { tag, result: Err(e) }),
        }
    }

    fn close(&mut self, handle: Handle) {
        if let Some((name, _)) = self.handles.remove(&handle)
            && self.handles.values().all(|(other, _)| *other != name)
        {
            self.unflushed.push(name);
            self.flush_closed();
        }
    }

    fn take_events(&mut self, events: &mut Vec<Event>) {
        events.append(&mut self.events);
    }

    fn is_idle(&self) -> bool {
        self.handles.is_empty() && self.pending.is_empty() && self.unflushed.is_empty() && self.events.is_empty()
    }
}

/// The descriptor is readable when [`Storage::wait`] has results, so that another loop can wait for them.
impl std::os::fd::AsFd for LocalFiles {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.poller.as_fd()
    }
}

impl Storage for LocalFiles {
    fn watch(&mut self, fd: BorrowedFd<'_>) -> io::Result<()> {
        self.poller.add(fd, 1, Interest::READ)
    }

    fn wait(&mut self, limit: Duration) -> io::Result<()> {
        let limit = if self.events.is_empty() { limit.min(SIZE_CHECK_INTERVAL) } else { Duration::ZERO };
        self.poller.wait(limit, &mut Vec::new())?;
        let _ = rustix::io::read(&self.wakeup, &mut [0u8; 8]);
        while let Ok((id, result)) = self.results.try_recv() {
            self.complete(id, result);
        }
        self.flush_closed();
        if self.sizes_checked.elapsed() >= SIZE_CHECK_INTERVAL {
            self.sizes_checked = Instant::now();
            self.check_sizes();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use block::Extent;
    use bytes::Bytes;

    #[test]
    fn overlapping_requests_run_in_order() {
        let path = std::env::temp_dir().join(format!("gateway-files-{}", std::process::id()));
        std::fs::File::create(&path).unwrap().set_len(1 << 20).unwrap();
        let mut files = LocalFiles::new().unwrap();
        files.add("disk", &path, Access::ReadWrite).unwrap();
        std::fs::remove_file(&path).unwrap();
        let mut events = Vec::new();
        files.open(0, "disk", Access::ReadWrite);
        files.take_events(&mut events);
        let Some(Event::Opened { result: Ok((handle, _)), .. }) = events.pop() else { panic!("not opened") };

        let block = |byte| Bytes::from(vec![byte; 4096]);
        let compare =
            |from, to| Request::CompareAndWrite { offset: 0, expected: block(from), data: block(to), fua: true };
        let extent = |offset, length, allocated| Extent { offset, length, allocated };
        let steps = [
            (Request::Write { offset: 0, data: vec![1; 8192].into(), fua: false }, Ok(Reply::Done)),
            (compare(1, 2), Ok(Reply::Done)),
            (compare(1, 3), Ok(Reply::Miscompare(0))),
            (Request::Read { offset: 0, length: 4096 }, Ok(Reply::Data(block(2)))),
            (Request::Discard { offset: 4096, length: 4096, fua: false }, Ok(Reply::Done)),
            (
                Request::Extents { offset: 0, length: 1 << 16 },
                Ok(Reply::Extents(vec![extent(0, 4096, true), extent(4096, 61440, false)])),
            ),
            (Request::Read { offset: 1 << 20, length: 1 }, Err(Error::OutOfRange)),
        ];
        for (tag, (request, _)) in (0..).zip(&steps) {
            files.submit(tag, handle, request.clone());
        }
        files.close(handle);
        while !files.is_idle() {
            files.wait(Duration::from_secs(1)).unwrap();
            files.take_events(&mut events);
        }
        for (tag, (_, result)) in (0..).zip(steps) {
            assert!(events.contains(&Event::Completed { tag, result }), "step {tag}");
        }
    }
}
