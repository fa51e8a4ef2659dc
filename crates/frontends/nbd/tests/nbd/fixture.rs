//! A server on local files. It runs in the test's thread, whenever the test waits for something.

use block::{Access, Backend, Error, Event, Handle, Request, Tag};
use gateway::{Gateway, Listener, LocalFiles, Server, Storage};
use nbd::{Config, NbdServer};
use std::cell::{RefCell, RefMut};
use std::fs::{self, File};
use std::io::{self, Write};
use std::net::SocketAddr;
use std::os::fd::BorrowedFd;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::rc::Rc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

/// The size of the device `disk`. The device `other` has 1 MiB.
pub const SIZE: u64 = 64 << 20;
const PATIENCE: Duration = Duration::from_secs(60);

/// A temporary directory.
pub struct Directory(pub PathBuf);

impl Directory {
    pub fn new() -> Directory {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let name = format!("nbd-test-{}-{}", std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed));
        let path = std::env::temp_dir().join(name);
        fs::create_dir(&path).unwrap();
        Directory(path)
    }

    /// Runs a shell script here, which must succeed.
    pub fn run(&self, script: &str) {
        let output = Command::new("sh").args(["-ec", script]).current_dir(&self.0).output().unwrap();
        assert!(output.status.success(), "{script}\n{}", String::from_utf8_lossy(&output.stderr));
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Local files whose calls can be held back or failed, like those of a cluster with an outage.
pub struct Unreliable {
    files: LocalFiles,
    /// While this is set, calls wait in it.
    held: Option<Vec<Box<dyn FnOnce(&mut LocalFiles)>>>,
    pub failure: Option<Error>,
    pub open_failure: Option<Error>,
    failed: Vec<Event>,
    /// All requests so far.
    pub requests: Vec<Request>,
    /// The access of each open so far, and the number of closes.
    pub opens: Vec<Access>,
    pub closes: usize,
}

impl Unreliable {
    pub fn hold(&mut self) {
        self.held = Some(Vec::new());
    }

    pub fn held(&self) -> usize {
        self.held.as_ref().map_or(0, Vec::len)
    }

    pub fn release(&mut self) {
        self.held.take().into_iter().flatten().for_each(|call| call(&mut self.files));
    }

    fn call(&mut self, call: impl FnOnce(&mut LocalFiles) + 'static) {
        match &mut self.held {
            Some(held) => held.push(Box::new(call)),
            None => call(&mut self.files),
        }
    }
}

impl Backend for Unreliable {
    fn list(&mut self, tag: Tag) {
        self.call(move |files| files.list(tag));
    }

    fn open(&mut self, tag: Tag, name: &str, access: Access) {
        let name = name.to_owned();
        self.opens.push(access);
        match &self.open_failure {
            Some(error) => self.failed.push(Event::Opened { tag, result: Err(error.clone()) }),
            None => self.call(move |files| files.open(tag, &name, access)),
        }
    }

    fn submit(&mut self, tag: Tag, handle: Handle, request: Request) {
        self.requests.push(request.clone());
        match &self.failure {
            Some(error) => self.failed.push(Event::Completed { tag, result: Err(error.clone()) }),
            None => self.call(move |files| files.submit(tag, handle, request)),
        }
    }

    /// Takes effect at once, so that the held requests fail.
    fn close(&mut self, handle: Handle) {
        self.closes += 1;
        self.files.close(handle);
    }

    fn take_events(&mut self, events: &mut Vec<Event>) {
        events.append(&mut self.failed);
        self.files.take_events(events);
    }

    fn is_idle(&self) -> bool {
        self.held() == 0 && self.failed.is_empty() && self.files.is_idle()
    }
}

impl Storage for Unreliable {
    fn watch(&mut self, fd: BorrowedFd<'_>) -> io::Result<()> {
        self.files.watch(fd)
    }

    fn wait(&mut self, limit: Duration) -> io::Result<()> {
        self.files.wait(limit)
    }
}

thread_local!(static LOG: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) });

struct ThreadLog;

impl Write for ThreadLog {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        LOG.with_borrow_mut(|log| log.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// What this thread has logged.
pub fn log() -> String {
    LOG.with_borrow(|log| String::from_utf8_lossy(log).into_owned())
}

#[track_caller]
pub fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "`{part}` is missing in:\n{text}");
}

type TestGateway = Gateway<NbdServer, Unreliable>;

/// A server that listens on the Unix socket `sock` in its directory, and on a loopback port.
#[derive(Clone)]
pub struct Fixture {
    gateway: Rc<RefCell<TestGateway>>,
    /// The further servers of its group.
    pub others: Rc<RefCell<Vec<TestGateway>>>,
    pub directory: Rc<Directory>,
    pub address: SocketAddr,
}

impl Fixture {
    pub fn new() -> Fixture {
        Fixture::with(Config::default())
    }

    pub fn with(config: Config) -> Fixture {
        Fixture::group(config, 0)
    }

    pub fn group(config: Config, others: usize) -> Fixture {
        let directory = Directory::new();
        for (name, size) in [("disk", SIZE), ("other", 1 << 20)] {
            File::create(directory.0.join(name)).unwrap().set_len(size).unwrap();
        }
        Fixture::start_group(Rc::new(directory), config, others)
    }

    pub fn start(directory: Rc<Directory>, config: Config) -> Fixture {
        Fixture::start_group(directory, config, 0)
    }

    fn start_group(directory: Rc<Directory>, config: Config, others: usize) -> Fixture {
        // As in the program, libraries that use the `log` crate are left out.
        let _ = tracing::subscriber::set_global_default(tracing_subscriber::fmt().with_writer(|| ThreadLog).finish());
        let tcp = Listener::tcp(([127, 0, 0, 1], 0).into()).unwrap();
        let address = tcp.address().unwrap();
        let listeners = vec![Listener::unix(&directory.0.join("sock")).unwrap(), tcp];
        let (first, others) = NbdServer::group(config, listeners, others).unwrap();
        let start = |server| Gateway::new(server, Fixture::open_files(&directory)).unwrap();
        let (gateway, others) =
            (Rc::new(start(first).into()), Rc::new(Vec::from_iter(others.into_iter().map(start)).into()));
        Fixture { gateway, others, directory, address }
    }

    fn open_files(directory: &Directory) -> Unreliable {
        let mut files = LocalFiles::new().unwrap();
        for name in ["disk", "other"] {
            files.add(name, &directory.0.join(name), Access::ReadWrite).unwrap();
        }
        Unreliable {
            files,
            held: None,
            failure: None,
            open_failure: None,
            failed: Vec::new(),
            requests: Vec::new(),
            opens: Vec::new(),
            closes: 0,
        }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.0.join(name)
    }

    pub fn storage(&self) -> RefMut<'_, Unreliable> {
        RefMut::map(self.gateway.borrow_mut(), |gateway| &mut gateway.storage)
    }

    pub fn server(&self) -> RefMut<'_, NbdServer> {
        RefMut::map(self.gateway.borrow_mut(), |gateway| &mut gateway.server)
    }

    pub fn with_both<T>(&self, call: impl FnOnce(&mut NbdServer, &mut Unreliable) -> T) -> T {
        let gateway = &mut *self.gateway.borrow_mut();
        call(&mut gateway.server, &mut gateway.storage)
    }

    /// Runs the server until `result` returns something.
    #[track_caller]
    pub fn wait_for<T>(&self, mut result: impl FnMut() -> Option<T>) -> T {
        let start = Instant::now();
        loop {
            if let Some(result) = result() {
                return result;
            }
            assert!(start.elapsed() < PATIENCE, "timed out; the log is:\n{}", log());
            self.gateway.borrow_mut().turn(Duration::from_millis(2)).unwrap();
            self.others.borrow_mut().iter_mut().for_each(|other| other.turn(Duration::ZERO).unwrap());
        }
    }

    #[track_caller]
    pub fn wait_until(&self, mut condition: impl FnMut() -> bool) {
        self.wait_for(|| condition().then_some(()));
    }

    /// Gives the server some turns, before checking that something has not happened.
    pub fn settle(&self) {
        let mut turns = 0..10;
        self.wait_until(|| turns.next().is_none());
    }

    /// Polls the server once, as if it were `seconds` later.
    pub fn poll_after(&self, seconds: u64) {
        self.with_both(|server, storage| server.poll(storage, Instant::now() + Duration::from_secs(seconds))).unwrap();
    }

    pub fn shut_down(&self) {
        self.with_both(|server, storage| server.shut_down(storage));
    }

    /// Waits until all connections and all handles are closed.
    #[track_caller]
    pub fn wait_until_idle(&self) {
        self.wait_until(|| self.with_both(|server, storage| server.connections().open == 0 && storage.is_idle()));
    }

    /// Starts a shell script in the directory. `$URI` names the device `disk` on the Unix socket, and `$PORT` is the port.
    pub fn spawn(&self, script: &str) -> Script {
        let output = File::create(self.path("output")).unwrap();
        let mut command = Command::new("sh");
        command.args(["-ec", script]).current_dir(&self.directory.0).stdin(Stdio::null());
        command.env("URI", "nbd+unix:///disk?socket=sock").env("PORT", self.address.port().to_string());
        Script(command.stdout(output.try_clone().unwrap()).stderr(output).spawn().unwrap())
    }

    /// Returns the output of a script, as an error if the script fails.
    pub fn finish(&self, mut script: Script) -> Result<String, String> {
        let status = self.wait_for(|| script.0.try_wait().unwrap());
        let output = fs::read_to_string(self.path("output")).unwrap();
        if status.success() { Ok(output) } else { Err(output) }
    }

    pub fn run(&self, script: &str) -> Result<String, String> {
        self.finish(self.spawn(script))
    }
}

pub struct Script(Child);

impl Drop for Script {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Returns bytes without a short period.
pub fn pattern(length: usize) -> Vec<u8> {
    (0..length.div_ceil(8) as u64)
        .flat_map(|i| (i + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes())
        .take(length)
        .collect()
}
