//! The loop around the file system: one thread with the client, its sockets and the kernel's queue.

use crate::caller::Caller;
use crate::read_cache::{CacheFile, Outcome, ReadCache, Workers};
use crate::system::{After, FileSystem, Settings, Shell};
use bytes::Bytes;
use client::{Client, ClientOp, FileView};
use fuse::device::{Device, DeviceQueue, QueueConfig};
use fuse::flags::init::HAS_EXPIRE_ONLY;
use fuse::init::{Features, InitError, Wishes, handshake};
use fuse::mount::{Mount, mount};
use fuse::notify::{Notice, Notifier};
use fuse::options::Options;
use fuse::queue::{Incoming, Queue, QueueError, Ticket};
use fuse::reply::Reply;
use fuse::request::{Op, Request};
use fuse::ring::{Ring, RingQueue};
use host::node::Effects;
use net::{Loop, LoopError};
use rustix::mm::{MlockAllFlags, mlockall};
use rustix::process::configure_io_flusher_behavior;
use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::os::fd::AsFd;
use std::path::Path;
use std::time::{Duration, Instant};
use types::{InodeId, Nanos, SessionId};

/// Requests taken in one turn, so that answers of the cluster are not kept waiting.
const TURN: usize = 64;
/// Longest sleep: the stop flag is looked at so often.
const NAP: Duration = Duration::from_millis(200);
/// Writes up to this length are copied out of the kernel's buffer, of which there are few.
const COPIED: usize = 64 << 10;
/// How long the kernel has to begin.
const GREETING: Duration = Duration::from_secs(10);
/// After an unmount: how long what is in memory may take to reach the servers before the process says what is the matter.
const PATIENCE: Duration = Duration::from_secs(30);

/// Acknowledged writes are flushed to the servers' disks this often, like the commit interval of ext4.
const FLUSH_INTERVAL: Nanos = Nanos::from_secs(5);

/// Why a mount ended, or never began.
#[derive(Debug)]
pub enum ServeError {
    /// It could not be mounted.
    Mount(fuse::mount::MountError),
    /// The kernel and this program did not agree.
    Init(InitError),
    /// The kernel's queue failed.
    Queue(QueueError),
    /// The client's loop failed.
    Loop(LoopError),
    /// The system refused something.
    System(std::io::Error),
    /// The last writes could not be made durable.
    Unwritten(client::ClientError),
}
impl fmt::Display for ServeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ServeError::Mount(e) => e.fmt(f),
            ServeError::Init(e) => e.fmt(f),
            ServeError::Queue(e) => e.fmt(f),
            ServeError::Loop(e) => e.fmt(f),
            ServeError::System(e) => e.fmt(f),
            ServeError::Unwritten(e) => {
                write!(
                    f,
                    "unmounted, but writes that nobody had made durable with fsync did not reach the cluster: {e}"
                )
            }
        }
    }
}
impl std::error::Error for ServeError {}
impl From<QueueError> for ServeError {
    fn from(e: QueueError) -> Self {
        ServeError::Queue(e)
    }
}
impl From<LoopError> for ServeError {
    fn from(e: LoopError) -> Self {
        ServeError::Loop(e)
    }
}
impl From<std::io::Error> for ServeError {
    fn from(e: std::io::Error) -> Self {
        ServeError::System(e)
    }
}

/// What is mounted where.
pub struct Plan<'a> {
    /// Mount point.
    pub point: &'a Path,
    /// Mount options.
    pub options: &'a Options,
    /// How the file system behaves.
    pub settings: Settings,
    /// Requests come by io_uring where the kernel offers it.
    pub over_io_uring: bool,
    /// Where what is read is kept; not with [`crate::Cache::None`], whose leases are taken without waiting.
    pub read_cache: Option<CacheFile>,
    /// Shall the mount end?
    pub stop: &'a dyn Fn() -> bool,
    /// Takes lines for the log.
    pub log: &'a mut dyn FnMut(&str),
    /// Looks at the client after each turn: for what it has learnt of the cluster, and what people want to know of it.
    pub look: &'a mut dyn FnMut(&mut Loop<Client>),
}

/// Mounts, serves until somebody unmounts or `stop` says so, writes out what is in memory and ends the session.
/// `ready` is called once the mount can be used.
pub fn serve(mut client: Loop<Client>, mut plan: Plan<'_>, ready: impl FnOnce()) -> Result<(), ServeError> {
    let begun = match begin(&mut plan) {
        Err(ServeError::Queue(QueueError::System { what, errno })) if plan.over_io_uring => {
            (plan.log)(&format!("{what}: {errno}; without io_uring then"));
            plan.over_io_uring = false;
            begin(&mut plan)
        }
        begun => begun,
    };
    let Begun { mounted, device, queue, features } = begun?;
    protect_memory(plan.log);
    let (notifier, entry_notifier) = (Notifier::new(device.clone())?, Notifier::new(device)?);
    client.node_mut().flush_every(FLUSH_INTERVAL);
    client.watch(entry_notifier.bell().as_fd())?;
    client.watch(queue.as_fd())?;
    client.watch(notifier.bell().as_fd())?;
    let cache = plan.read_cache.take().map(CacheFile::start).transpose()?;
    if let Some((_, workers)) = &cache {
        client.watch(workers.bell.as_fd())?;
    }
    let mut server = Server {
        files: FileSystem::new(plan.settings),
        kernel: Kernel {
            client,
            queue,
            cache,
            expires_entries: features.has(HAS_EXPIRE_ONLY),
            tickets: HashMap::new(),
            notifier,
            entry_notifier,
            after: BTreeMap::new(),
            next: 1,
        },
    };
    server.files.start(server.kernel.client.now(), &mut server.kernel);
    ready();
    let ended = server.run(plan.stop, plan.look, plan.log, mounted);
    let finished = server.finish(plan.log);
    ended.and(finished)
}

/// A mount, and what its requests come by.
struct Begun {
    mounted: Mount,
    device: Device,
    queue: Box<dyn Queue>,
    features: Features,
}

fn begin(plan: &mut Plan<'_>) -> Result<Begun, ServeError> {
    let (mounted, device) = mount(plan.point, plan.options, plan.log).map_err(ServeError::Mount)?;
    let mut queue = DeviceQueue::new(device.clone(), &QueueConfig::default())?;
    let ring = if plan.over_io_uring { Ring::new() } else { None };
    let wishes = Wishes {
        max_readahead: 4 << 20,
        posix_locks: true,
        flock_locks: true,
        over_io_uring: ring.is_some(),
        ..Wishes::default()
    };
    let features = handshake(&mut queue, &wishes, GREETING).map_err(ServeError::Init)?;
    let queue = RingQueue::over(queue, ring, &features)?;
    Ok(Begun { mounted, device, queue, features })
}

/// Dirty pages of other programs are cleaned through this process when memory is short: it must not wait for memory
/// itself.
fn protect_memory(log: &mut dyn FnMut(&str)) {
    let locked = mlockall(MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT);
    if let Err(e) = locked.and_then(|()| configure_io_flusher_behavior(true)) {
        log(&format!("memory is not protected ({e}): under memory pressure this mount may be slow; run it as root"));
    }
}

struct Server {
    files: FileSystem,
    kernel: Kernel,
}

/// Both sides of the file system: the kernel above and the client below.
struct Kernel {
    client: Loop<Client>,
    queue: Box<dyn Queue>,
    /// Stands in front of the client.
    cache: Option<(ReadCache, Workers)>,
    /// The kernel has FUSE_EXPIRE_ONLY.
    expires_entries: bool,
    /// Rights to answer, by request.
    tickets: HashMap<u64, (Ticket, Caller)>,
    notifier: Notifier,
    /// Expiring an entry can wait for a directory's lock, which must not delay the return of a lease.
    entry_notifier: Notifier,
    /// What follows a notification.
    after: BTreeMap<u64, After>,
    next: u64,
}

impl Kernel {
    fn ask_client(&mut self, ticket: u64, op: ClientOp) {
        let now = self.client.now();
        let mut fx = Effects::default();
        self.client.node_mut().submit(now, ticket, op, &mut fx);
        self.client.apply(fx);
    }
}

/// The lease under which content of a file may be shown. By the clock itself: this process may have stood still since its turn.
fn lease(client: &Loop<Client>) -> impl Fn(InodeId) -> Option<FileView> {
    |ino| client.node().view_of(ino).filter(|_| client.node().in_contact(host::clock::now()))
}

impl Shell for Kernel {
    fn reply(&mut self, unique: u64, reply: Reply<'_>) {
        let Some((ticket, _)) = self.tickets.remove(&unique) else { return };
        // Whether the mount still stands comes out with the next request.
        let _ = self.queue.reply(ticket, &reply);
    }
    fn submit(&mut self, ticket: u64, op: ClientOp) {
        if let Some((cache, workers)) = &mut self.cache
            && cache.takes(self.client.now(), ticket, &op, lease(&self.client))
        {
            return workers.begin(&mut cache.jobs);
        }
        self.ask_client(ticket, op);
    }
    fn view(&self, ino: InodeId) -> Option<FileView> {
        self.client.node().view_of(ino)
    }
    fn kept(&self, ino: InodeId, now: Nanos) -> Duration {
        Duration::from_nanos(self.client.node().kept(ino, now).0)
    }
    fn can_expire_entries(&self) -> bool {
        self.expires_entries
    }
    fn is_connected(&self) -> bool {
        self.client.node().attached()
    }
    fn is_caller_dying(&self, unique: u64) -> bool {
        self.tickets.get(&unique).is_some_and(|(_, caller)| caller.is_dying())
    }
    fn session(&self) -> SessionId {
        self.client.node().session()
    }
    fn in_contact(&self) -> bool {
        let client = self.client.node();
        client.in_contact(host::clock::now())
    }
    fn seek_contact(&mut self) {
        self.client.node_mut().seek_contact();
    }
    fn spell(&self) -> u64 {
        self.client.node().spell()
    }
    fn notify(&mut self, notice: Notice, after: After) {
        let tag = self.next;
        self.next += 1;
        let is_entry = matches!(notice, Notice::InvalEntry { .. });
        if is_entry { &self.entry_notifier } else { &self.notifier }.send(tag, notice);
        if after != After::Nothing {
            self.after.insert(tag, after);
        }
    }
}

impl Server {
    fn run(
        &mut self,
        stop: &dyn Fn() -> bool,
        look: &mut dyn FnMut(&mut Loop<Client>),
        log: &mut dyn FnMut(&str),
        mounted: Mount,
    ) -> Result<(), ServeError> {
        let mut mounted = Some(mounted);
        loop {
            self.turn(NAP)?;
            self.loaded(log);
            look(&mut self.kernel.client);
            if stop()
                && let Some(mut m) = mounted.take()
            {
                // The kernel asks for more while it unmounts, so another thread has to wait for it.
                std::thread::Builder::new().name("unmount".into()).spawn(move || {
                    let _ = m.unmount();
                })?;
            }
            // First what the kernel has dropped: what it asks for from then on waits for the next lease.
            self.notified();
            if self.requests()? || self.files.ended() {
                return Ok(());
            }
        }
    }
    /// One turn of the client, and what comes of it.
    fn turn(&mut self, limit: Duration) -> Result<(), ServeError> {
        let now = self.kernel.client.now();
        let wait = Duration::from_nanos(self.files.deadline().since(now).0).min(limit);
        self.kernel.client.turn(Some(wait))?;
        self.answers();
        self.events();
        let now = self.kernel.client.now();
        self.files.tick(now, &mut self.kernel);
        Ok(())
    }
    /// What the client wants of the kernel, and what comes of it.
    fn events(&mut self) {
        for event in self.kernel.client.node_mut().events() {
            let now = self.kernel.client.now();
            if let Some((cache, _)) = &mut self.kernel.cache {
                cache.event(&event);
            }
            self.files.event(now, event, &mut self.kernel);
            self.answers();
        }
    }
    /// Hands on answers of the client until there are none.
    fn answers(&mut self) {
        loop {
            let answers = self.kernel.client.node_mut().finished();
            if answers.is_empty() {
                return;
            }
            let now = self.kernel.client.now();
            for (ticket, answer) in answers {
                if let Some((cache, workers)) = &mut self.kernel.cache {
                    cache.answered(ticket, &answer, lease(&self.kernel.client));
                    workers.begin(&mut cache.jobs);
                }
                self.files.finished(now, ticket, answer, &mut self.kernel);
            }
        }
    }
    /// Hands on what has come of reads that the cache took.
    fn loaded(&mut self, log: &mut dyn FnMut(&str)) {
        let Some((_, workers)) = &self.kernel.cache else { return };
        let (now, mut ended) = (self.kernel.client.now(), workers.reap().into_iter());
        while let Some((cache, _)) = &mut self.kernel.cache {
            let next = ended.find_map(|done| cache.done(now, done, lease(&self.kernel.client)));
            match next.or_else(|| cache.overdue(now)) {
                Some(Outcome::Hit(ticket, data)) => {
                    self.files.finished(now, ticket, Ok(client::ClientAnswer::Data(data)), &mut self.kernel)
                }
                Some(Outcome::Miss(ticket, op)) => self.kernel.ask_client(ticket, op),
                None => return cache.notes.drain(..).for_each(|note| log(&format!("read cache: {note}"))),
            }
            self.answers();
        }
    }
    /// Takes requests. True: there is no mount any more.
    fn requests(&mut self) -> Result<bool, ServeError> {
        for _ in 0..TURN {
            match self.kernel.queue.receive() {
                Ok(Some(incoming)) => self.request(incoming),
                Ok(None) => break,
                Err(QueueError::Unmounted) => return Ok(true),
                Err(e) => return Err(e.into()),
            }
            self.answers();
        }
        // Servers first: they work while the kernel copies replies.
        self.kernel.client.settle()?;
        self.answers();
        // Requests, too, lead to events: nothing would wake this thread for them.
        self.events();
        self.kernel.queue.commit()?;
        Ok(false)
    }
    fn request(&mut self, incoming: Incoming) {
        let now = self.kernel.client.now();
        let request = match incoming.request() {
            Ok(r) => r,
            Err(bad) => {
                let ticket = incoming.ticket();
                self.kernel.tickets.insert(ticket.unique(), (ticket, Caller { pid: 0, closes: false }));
                return bad.head.iter().for_each(|head| self.kernel.reply(head.0, Reply::error(bad.errno())));
            }
        };
        // Write-back must complete whatever becomes of the process that triggered it.
        let pid = if matches!(request.op, Op::Write(w, _) if w.from_cache) { 0 } else { request.pid };
        let caller = Caller { pid, closes: matches!(request.op, Op::Flush { .. }) };
        if let Op::Write(w, _) = request.op {
            let head = without_data(&request, w);
            let (ticket, payload) = incoming.split();
            let short = payload.data.len() <= COPIED;
            let data = if short { Bytes::copy_from_slice(&payload.data) } else { payload.data };
            self.kernel.tickets.insert(ticket.unique(), (ticket, caller));
            return self.files.request(now, &head, data, &mut self.kernel);
        }
        let interrupt = matches!(request.op, Op::Interrupt { .. });
        if interrupt || request.op.is_answered() {
            let ticket = incoming.ticket();
            self.kernel.tickets.insert(ticket.unique(), (ticket, caller));
        }
        self.files.request(now, &request, Bytes::new(), &mut self.kernel);
        if interrupt {
            // Only one that comes too late or too early is answered.
            self.kernel.tickets.remove(&request.unique);
        }
    }
    /// Notifications that are done.
    fn notified(&mut self) {
        let mut done = Vec::new();
        self.kernel.notifier.reap(&mut done);
        self.kernel.entry_notifier.reap(&mut done);
        for (tag, _) in done {
            let Some(after) = self.kernel.after.remove(&tag) else { continue };
            let now = self.kernel.client.now();
            self.files.dropped(now, after, &mut self.kernel);
        }
    }

    /// After the unmount: what is in memory goes to the servers and becomes durable, then the session ends.
    fn finish(&mut self, log: &mut dyn FnMut(&str)) -> Result<(), ServeError> {
        // A queue without a mount is readable for ever.
        self.kernel.client.unwatch(self.kernel.queue.as_fd())?;
        self.kernel.client.unwatch(self.kernel.notifier.bell().as_fd())?;
        self.kernel.client.unwatch(self.kernel.entry_notifier.bell().as_fd())?;
        if let Some((cache, workers)) = self.kernel.cache.take() {
            self.kernel.client.unwatch(workers.bell.as_fd())?;
            log(&format!("read cache: {}", cache.summary()));
        }
        let flushed = self.wait(ClientOp::Flush { ino: None }, PATIENCE, log)?;
        self.wait(ClientOp::Detach, Duration::from_secs(3), log)?;
        self.kernel.client.turn(Some(Duration::ZERO))?;
        let loss = flushed.and_then(Result::err).or(self.files.unreported_loss());
        loss.map_or(Ok(()), |e| Err(ServeError::Unwritten(e)))
    }
    /// Carries out one operation; None if it has no answer in time.
    fn wait(
        &mut self,
        op: ClientOp,
        limit: Duration,
        log: &mut dyn FnMut(&str),
    ) -> Result<Option<Result<client::ClientAnswer, client::ClientError>>, ServeError> {
        let ticket = u64::MAX >> 1;
        let patient = matches!(op, ClientOp::Flush { .. });
        self.kernel.submit(ticket, op);
        let mut begun = Instant::now();
        loop {
            self.kernel.client.turn(Some(Duration::from_millis(50)))?;
            let answers = self.kernel.client.node_mut().finished();
            let (own, others): (Vec<_>, Vec<_>) = answers.into_iter().partition(|(t, _)| *t == ticket);
            // A write-out that was still running may report a loss.
            for (ticket, answer) in others {
                self.files.finished(self.kernel.client.now(), ticket, answer, &mut self.kernel);
            }
            if let Some((_, answer)) = own.into_iter().next() {
                return Ok(Some(answer));
            }
            if begun.elapsed() > limit {
                if !patient {
                    return Ok(None);
                }
                log(
                    "unmounted; waiting for the cluster to take the last writes (too few servers answer; ended twice by a signal they are lost)",
                );
                begun = Instant::now();
            }
        }
    }
}

/// The request of a write without its bytes, which leave the kernel's buffer by themselves.
fn without_data(r: &Request<'_>, w: fuse::request::Write) -> Request<'static> {
    let Request { unique, nodeid, uid, gid, pid, supp_group, .. } = *r;
    Request { unique, nodeid, uid, gid, pid, supp_group, op: Op::Write(w, &[]) }
}
