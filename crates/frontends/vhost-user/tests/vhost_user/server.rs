//! Runs the server in a thread, on a local file whose requests the test can hold or fail.

use crate::{TIMEOUT, wait_until};
use block::{Access, Backend, Error, Event, Handle, Request, Tag};
use gateway::{ConnectionCounts, Gateway, Listener, LocalFiles, Server as _, Storage};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::Duration;
use vhost_user::{Config, MarkCall, VhostUserServer};

pub const DISK_SIZE: u64 = 256 << 20;

#[derive(Clone, Copy, PartialEq)]
pub enum End {
    /// Drops the server, which leaves the shared memory as a kill does.
    Kill,
    ShutDown,
}

/// What the test and the server's thread share.
#[derive(Default)]
pub struct Control {
    /// The results of requests that start in this range are withheld.
    pub hold: Range<u64>,
    /// Modifications fail with this error.
    pub error: Option<Error>,
    /// The next flush fails with this error.
    pub flush_error: Option<Error>,
    /// The kind, the range and the FUA flag of each submitted request.
    pub submitted: Vec<(&'static str, Range<u64>, bool)>,
    pub closed_handles: usize,
    pub counts: ConnectionCounts,
    pub is_waiting_for_space: bool,
    pub end: Option<End>,
    turns: u64,
}

struct Faulty {
    files: LocalFiles,
    control: Arc<Mutex<Control>>,
    /// The tags and offsets of unanswered requests.
    offsets: std::collections::BTreeMap<Tag, u64>,
    events: Vec<Event>,
}

impl Backend for Faulty {
    fn list(&mut self, tag: Tag) {
        self.files.list(tag);
    }
    fn open(&mut self, tag: Tag, name: &str, access: Access) {
        self.files.open(tag, name, access);
    }
    fn submit(&mut self, tag: Tag, handle: Handle, request: Request) {
        let mut control = self.control.lock().unwrap();
        let kind = match request {
            Request::Read { .. } => "read",
            Request::Write { .. } => "write",
            Request::Flush => "flush",
            Request::Discard { .. } => "discard",
            _ => "zero",
        };
        control.submitted.push((kind, request.range(), request.is_fua()));
        if request != Request::Flush {
            self.offsets.insert(tag, request.range().start);
        }
        let flush_error = control.flush_error.take_if(|_| request == Request::Flush);
        match flush_error.or(control.error.clone().filter(|_| request.modifies())) {
            Some(error) => self.events.push(Event::Completed { tag, result: Err(error) }),
            None => self.files.submit(tag, handle, request),
        }
    }
    fn close(&mut self, handle: Handle) {
        self.control.lock().unwrap().closed_handles += 1;
        self.files.close(handle);
    }
    fn take_events(&mut self, events: &mut Vec<Event>) {
        self.files.take_events(&mut self.events);
        let hold = self.control.lock().unwrap().hold.clone();
        let is_held = |tag| self.offsets.get(&tag).is_some_and(|offset| hold.contains(offset));
        events.extend(self.events.extract_if(.., |e| !matches!(e, Event::Completed { tag, .. } if is_held(*tag))));
    }
    fn is_idle(&self) -> bool {
        self.files.is_idle() && self.events.is_empty()
    }
}

impl Storage for Faulty {
    fn watch(&mut self, fd: BorrowedFd<'_>) -> io::Result<()> {
        self.files.watch(fd)
    }
    fn wait(&mut self, limit: Duration) -> io::Result<()> {
        self.files.wait(limit)
    }
}

pub struct Server {
    dir: PathBuf,
    pub config: Config,
    /// The marks of migrations, which outlast a restart.
    pub marks: Arc<Mutex<BTreeSet<u64>>>,
    control: Arc<Mutex<Control>>,
    thread: Option<JoinHandle<io::Result<()>>>,
}

impl Server {
    pub fn new() -> Server {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let name = format!("vhost-user-{}-{}", std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed));
        let dir = std::env::temp_dir().join(name);
        fs::create_dir_all(&dir).unwrap();
        for name in ["disk", "other"] {
            File::create(dir.join(name)).unwrap().set_len(DISK_SIZE).unwrap();
        }
        let config = Config { name: "disk".into(), read_only: false };
        let mut server = Server { dir, config, marks: Arc::default(), control: Arc::default(), thread: None };
        server.start();
        server
    }

    pub fn start(&mut self) {
        *self.control() = Control::default();
        let mut files = LocalFiles::new().unwrap();
        for name in ["disk", "other"] {
            files.add(name, &self.dir.join(name), Access::ReadWrite).unwrap();
        }
        let control = self.control.clone();
        let storage = Faulty { files, control: control.clone(), offsets: Default::default(), events: Vec::new() };
        let server = VhostUserServer::new(self.config.clone(), Listener::unix(&self.socket()).unwrap()).unwrap();
        let marks = self.marks.clone();
        self.thread = Some(std::thread::spawn(move || {
            let mut gateway = Gateway::new(server.with_migration_marks(), storage)?;
            loop {
                if let Some(call) = gateway.server.take_mark_call() {
                    let mut marks = marks.lock().unwrap();
                    gateway.server.finish_mark_call(match call {
                        MarkCall::Set(guest) => marks.insert(guest),
                        MarkCall::Remove(guest) => marks.remove(&guest),
                        MarkCall::Find(guest) => marks.contains(&guest),
                    });
                }
                gateway.turn(Duration::from_millis(5))?;
                let mut control = control.lock().unwrap();
                control.turns += 1;
                control.counts = gateway.server.connections();
                control.is_waiting_for_space = gateway.server.is_waiting_for_space();
                let end = control.end.take();
                drop(control);
                match end {
                    Some(End::Kill) => return Ok(()),
                    Some(End::ShutDown) => return gateway.shut_down(TIMEOUT).map(|in_time| assert!(in_time)),
                    None => {}
                }
            }
        }));
    }

    /// Waits for the server to end.
    pub fn join(&mut self) -> io::Result<()> {
        self.thread.take().unwrap().join().expect("the server has panicked")
    }

    pub fn restart(&mut self, end: End) {
        self.control().end = Some(end);
        self.join().unwrap();
        self.start();
    }

    pub fn control(&self) -> MutexGuard<'_, Control> {
        self.control.lock().unwrap()
    }

    /// Waits until the server has acted on all that happened before.
    pub fn settle(&self) {
        let turns = self.control().turns;
        wait_until(|| self.control().turns > turns + 3);
    }

    pub fn socket(&self) -> PathBuf {
        self.dir.join("socket")
    }

    pub fn file(&self) -> File {
        File::options().read(true).write(true).open(self.dir.join("disk")).unwrap()
    }

    pub fn content(&self, offset: u64, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        self.file().read_exact_at(&mut bytes, offset).unwrap();
        bytes
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if self.thread.is_some() && !std::thread::panicking() {
            self.control().end = Some(End::Kill);
            self.join().unwrap();
        }
        let _ = fs::remove_dir_all(&self.dir);
    }
}
