//! A volume with blocking calls. A background thread runs the connection, so the session stays alive between calls.

use crate::VolumeStack;
use anyhow::{Context, Result, anyhow};
use block::{Access, Backend, Error, Event, Extent, Handle, Info, Reply, Request};
use bytes::Bytes;
use gateway::Storage;
use net::Stop;
use session::link::Link;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, TryRecvError, channel};
use std::thread::JoinHandle;
use std::time::Duration;

const IDLE_WAIT: Duration = Duration::from_secs(1);

type Job = (Request, Sender<Result<Reply, Error>>);

/// An open volume. Several threads can use it at once. Calls wait for as long as the cluster is unavailable.
pub struct Volume {
    info: Info,
    size: Arc<AtomicU64>,
    waker: Stop,
    is_aborted: Arc<AtomicBool>,
    /// `None` once the volume is closed.
    worker: Option<(Sender<Job>, JoinHandle<io::Result<VolumeStack>>)>,
}

/// Ends the session of a volume from any thread.
pub struct Abort {
    waker: Stop,
    is_aborted: Arc<AtomicBool>,
}

impl Abort {
    /// The requests in flight and all later ones fail. Nothing is flushed, so this suits only a volume that is read.
    pub fn abort(&self) {
        self.is_aborted.store(true, Ordering::Relaxed);
        self.waker.wake();
    }
}

/// A request that has been started.
pub struct Completion(Receiver<Result<Reply, Error>>);

impl Completion {
    pub fn wait(self) -> Result<Reply, Error> {
        self.0.recv().unwrap_or_else(|_| Err(disconnected()))
    }

    /// Returns `None` if the request is still running after `limit`.
    pub fn wait_for(&self, limit: Duration) -> Option<Result<Reply, Error>> {
        match self.0.recv_timeout(limit) {
            Ok(result) => Some(result),
            Err(RecvTimeoutError::Timeout) => None,
            Err(RecvTimeoutError::Disconnected) => Some(Err(disconnected())),
        }
    }
}

fn disconnected() -> Error {
    Error::Io("the connection to the cluster has failed; open the volume again".into())
}

impl Volume {
    /// Opens a volume over an existing connection.
    pub fn open_in(mut storage: VolumeStack, name: &str, access: Access) -> Result<Volume> {
        storage.open(0, name, access);
        let mut events = Vec::new();
        let (handle, info) = loop {
            storage.wait(IDLE_WAIT)?;
            storage.take_events(&mut events);
            if let Some(Event::Opened { result, .. }) = events.pop() {
                break result.with_context(|| format!("cannot open volume `{name}`"))?;
            }
        };
        let waker = storage.link().event_loop().stop_handle();
        let size = Arc::new(AtomicU64::new(info.size));
        let ((jobs, queue), shared_size) = (channel(), size.clone());
        let is_aborted = Arc::new(AtomicBool::new(false));
        let shared_flag = is_aborted.clone();
        let serve = move || serve(storage, handle, &queue, &shared_size, &shared_flag);
        let thread = std::thread::Builder::new().name("volume".into()).spawn(serve)?;
        Ok(Volume { info, size, waker, is_aborted, worker: Some((jobs, thread)) })
    }

    pub fn abort_handle(&self) -> Abort {
        Abort { waker: self.waker.clone(), is_aborted: self.is_aborted.clone() }
    }

    /// The volume's properties, with its size as of about a second ago.
    pub fn info(&self) -> Info {
        Info { size: self.size.load(Ordering::Relaxed), ..self.info }
    }

    /// Starts any request without waiting for it.
    pub fn start(&self, request: Request) -> Completion {
        let (reply, completion) = channel();
        if let Some((jobs, _)) = &self.worker {
            // If the thread has ended, the completion reports that.
            let _ = jobs.send((request, reply));
            self.waker.wake();
        }
        Completion(completion)
    }

    pub fn read_at(&self, offset: u64, length: u32) -> Result<Bytes, Error> {
        match self.start(Request::Read { offset, length }).wait()? {
            Reply::Data(data) => Ok(data),
            _ => Err(disconnected()),
        }
    }

    /// Writes to all replicas. The data survives a power failure of their hosts only after [`Self::flush`].
    pub fn write_at(&self, offset: u64, data: impl Into<Bytes>) -> Result<(), Error> {
        self.start(Request::Write { offset, data: data.into(), fua: false }).wait().map(drop)
    }

    pub fn discard(&self, offset: u64, length: u64) -> Result<(), Error> {
        self.start(Request::Discard { offset, length, fua: false }).wait().map(drop)
    }

    /// Returns the allocated ranges and holes from `offset` on. They may cover less than `length`.
    pub fn extents(&self, offset: u64, length: u64) -> Result<Vec<Extent>, Error> {
        match self.start(Request::Extents { offset, length }).wait()? {
            Reply::Extents(extents) => Ok(extents),
            _ => Err(disconnected()),
        }
    }

    pub fn flush(&self) -> Result<(), Error> {
        self.start(Request::Flush).wait().map(drop)
    }

    /// Flushes and closes the volume, and returns the connection. Dropping the volume does the same, but reports no error.
    pub fn close(mut self) -> Result<Link> {
        self.flush()?;
        Ok(self.stop()?.into_link())
    }

    fn stop(&mut self) -> Result<VolumeStack> {
        let (jobs, thread) = self.worker.take().context("the volume is closed")?;
        drop(jobs);
        self.waker.wake();
        Ok(thread.join().map_err(|_| anyhow!("the volume's thread has panicked"))??)
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        let _ = self.stop();
    }
}

/// Runs requests until their sender has gone, and then closes the volume.
fn serve(
    mut storage: VolumeStack,
    handle: Handle,
    jobs: &Receiver<Job>,
    size: &AtomicU64,
    is_aborted: &AtomicBool,
) -> io::Result<VolumeStack> {
    let mut waiting = BTreeMap::new();
    let mut events = Vec::new();
    let mut last_tag = 0;
    while !storage.is_idle() {
        if is_aborted.load(Ordering::Relaxed) {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        match jobs.try_recv() {
            Ok((request, reply)) => {
                last_tag += 1;
                waiting.insert(last_tag, reply);
                storage.submit(last_tag, handle, request);
                continue;
            }
            Err(TryRecvError::Disconnected) => storage.close(handle),
            Err(TryRecvError::Empty) => {}
        }
        storage.wait(IDLE_WAIT)?;
        storage.take_events(&mut events);
        for event in events.drain(..) {
            match event {
                Event::Completed { tag, result } => drop(waiting.remove(&tag).map(|reply| reply.send(result))),
                Event::Resized { size: new, .. } => size.store(new, Ordering::Relaxed),
                Event::Listed { .. } | Event::Opened { .. } | Event::Fenced { .. } => {}
            }
        }
    }
    Ok(storage)
}
