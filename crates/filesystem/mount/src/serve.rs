//! The mount's event loop: one thread that drives the file system, the client's sockets and the FUSE queue.

use crate::caller::Caller;
use crate::read_cache::{CacheFile, Outcome, ReadCache, Workers};
use crate::system::{After, FileSystem, Settings, Shell};
use bytes::Bytes;
use client::{Client, ClientOp, FileView, WritebackStats};
use fuse::device::{Device, DeviceQueue, QueueConfig};
use fuse::flags::init::{HANDLE_KILLPRIV_V2, HAS_EXPIRE_ONLY, POSIX_ACL};
use fuse::init::{Features, InitError, InitOptions, handshake};
use fuse::mount::{Mount, mount};
use fuse::notify::{Notice, Notifier};
use fuse::options::Options;
use fuse::queue::{Incoming, Queue, QueueError, Ticket};
use fuse::reply::Reply;
use fuse::request::{Op, Request};
use fuse::ring::{Ring, RingQueue};
use host::node::Effects;
use net::{Loop, LoopError};
use rustix::process::configure_io_flusher_behavior;
use std::collections::{BTreeMap, HashMap};
use std::os::fd::AsFd;
use std::path::Path;
use std::time::{Duration, Instant, UNIX_EPOCH};
use types::{InodeId, Nanos, SessionId};
use wire::details::Details;

/// Maximum kernel requests handled per loop iteration, so that replies from the cluster are not delayed.
const REQUESTS_PER_TURN: usize = 64;
/// Maximum sleep, which bounds how often the stop flag is checked.
const MAX_SLEEP: Duration = Duration::from_millis(200);
/// Writes up to this length are copied out of the FUSE receive buffer, because those buffers are scarce.
const MAX_COPIED_WRITE: usize = 64 << 10;
/// How long to wait for the kernel's INIT request.
const INIT_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between log messages while the final flush after an unmount is waiting for the servers.
const FLUSH_WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// Acknowledged writes are flushed to the servers' disks this often, like the commit interval of ext4.
const FLUSH_INTERVAL: Nanos = Nanos::from_secs(5);

/// An error that prevented or ended a mount.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// Mounting failed.
    #[error(transparent)]
    Mount(fuse::mount::MountError),
    /// The FUSE INIT handshake failed.
    #[error(transparent)]
    Init(InitError),
    /// The FUSE queue failed.
    #[error(transparent)]
    Queue(#[from] QueueError),
    /// The client's event loop failed.
    #[error(transparent)]
    Loop(#[from] LoopError),
    /// A system call failed.
    #[error(transparent)]
    System(#[from] std::io::Error),
    /// The last writes could not be made durable.
    #[error("unmounted, but failed to write out data that had not been fsynced: {0}")]
    Unwritten(client::ClientError),
    /// Any other mount continues with a new session.
    #[error("the mount has lost its session, and with it the locks and unsynced writes of the NFS clients")]
    ShareSessionLost,
}

/// The mount point, options and callbacks of a mount.
pub struct ServeConfig<'a> {
    /// Mount point.
    pub point: &'a Path,
    /// Mount options.
    pub options: &'a Options,
    /// File system settings.
    pub settings: Settings,
    /// The path of the mounted directory, if its `.snapshots` is to show the snapshots of a directory above it.
    pub inherits_snapshots: Option<&'a str>,
    /// Use FUSE over io_uring if the kernel supports it.
    pub over_io_uring: bool,
    /// How far the kernel reads ahead, in KiB.
    pub read_ahead_kib: u32,
    /// The read cache file. Must not be used with [`crate::Cache::None`], whose leases are revoked without waiting.
    pub read_cache: Option<CacheFile>,
    /// Returns true when the file system should be unmounted.
    pub stop: &'a dyn Fn() -> bool,
    /// Called after each loop iteration, to read what the client has learned about the cluster and to serve status
    /// queries.
    pub on_turn: &'a mut dyn FnMut(&mut Loop<Client>),
}

/// Mounts the file system and serves it until it is unmounted or `stop` returns true, then flushes buffered writes and
/// ends the session. `ready` is called once the mount is usable.
pub fn serve(mut client: Loop<Client>, mut plan: ServeConfig<'_>, ready: impl FnOnce()) -> Result<(), ServeError> {
    let begun = match mount_and_init(&mut plan) {
        Err(ServeError::Queue(QueueError::System { what, errno })) if plan.over_io_uring => {
            tracing::warn!("{what}: {errno}; retrying without io_uring");
            plan.over_io_uring = false;
            mount_and_init(&mut plan)
        }
        begun => begun,
    };
    let Mounted { mounted, device, queue, features } = begun?;
    protect_memory();
    let (notifier, entry_notifier) = (Notifier::new(device.clone())?, Notifier::new(device)?);
    client.node_mut().flush_every(FLUSH_INTERVAL);
    if plan.settings.is_writeback {
        client.node_mut().enable_metadata_writeback();
    }
    client.watch(entry_notifier.waker().as_fd())?;
    client.watch(queue.as_fd())?;
    client.watch(notifier.waker().as_fd())?;
    let cache = plan.read_cache.take().map(CacheFile::start).transpose()?;
    if let Some((_, workers)) = &cache {
        client.watch(workers.waker.as_fd())?;
    }
    let mut files = FileSystem::new(plan.settings);
    if let Some(path) = plan.inherits_snapshots {
        files.inherit_snapshots(path);
    }
    let share_session = plan.settings.is_nfs_share.then(|| client.node().session());
    let mut server = Server {
        files,
        logged: WritebackStats::default(),
        kernel: Kernel {
            client,
            queue,
            cache,
            features,
            tickets: HashMap::new(),
            notifier,
            entry_notifier,
            after: BTreeMap::new(),
            next: 1,
            share_session,
        },
    };
    server.files.start(server.kernel.client.now(), &mut server.kernel);
    ready();
    let mut mounted = Some(mounted);
    let ended = server.run(plan.stop, plan.on_turn, &mut mounted);
    match (&ended, mounted) {
        // To NFS clients, this must be a crash, after which they repeat their writes. An abort would give them errors.
        (Err(_), mounted) if share_session.is_some() => {
            std::mem::forget(mounted);
            return ended;
        }
        (Err(ServeError::Loop(_)), Some(mounted)) => mounted.abandon(),
        (Ok(()), Some(mounted)) => mounted.release(),
        _ => {}
    }
    let finished = server.finish();
    ended.and(finished)
}

/// A mounted file system and its request queue.
struct Mounted {
    mounted: Mount,
    device: Device,
    queue: Box<dyn Queue>,
    features: Features,
}

fn mount_and_init(plan: &mut ServeConfig<'_>) -> Result<Mounted, ServeError> {
    let (mounted, device) =
        mount(plan.point, plan.options, &mut |line| tracing::warn!("{line}")).map_err(ServeError::Mount)?;
    let mut queue = DeviceQueue::new(device.clone(), &QueueConfig::default())?;
    let ring = if plan.over_io_uring { Ring::new() } else { None };
    let requested = InitOptions {
        max_readahead: plan.read_ahead_kib.saturating_mul(1024),
        acls: plan.options.default_permissions,
        id_mapping: plan.options.default_permissions,
        posix_locks: true,
        flock_locks: true,
        over_io_uring: ring.is_some(),
        ..InitOptions::default()
    };
    let features = handshake(&mut queue, &requested, INIT_TIMEOUT).map_err(ServeError::Init)?;
    if let Err(e) = mounted.set_read_ahead(plan.read_ahead_kib) {
        tracing::info!("read-ahead is at most 128 KiB, because only root with a writable /sys can raise it: {e}");
    }
    let queue = RingQueue::upgrade(queue, ring, &features)?;
    Ok(Mounted { mounted, device, queue, features })
}

/// Locks this process's memory and marks it as an I/O flusher. Under memory pressure, other processes' dirty pages are
/// written back through this process, so it must not block on memory itself.
fn protect_memory() {
    if let Err(e) = host::allocator::lock_memory().and_then(|()| Ok(configure_io_flusher_behavior(true)?)) {
        let remedy = if rustix::process::geteuid().is_root() {
            "give its container or service the capabilities CAP_IPC_LOCK and CAP_SYS_RESOURCE"
        } else {
            "run it as root, with CAP_IPC_LOCK and CAP_SYS_RESOURCE"
        };
        tracing::warn!(
            "failed to lock memory and set PR_SET_IO_FLUSHER: {e}; this mount works, but may be slow under memory \
             pressure; to avoid that, {remedy}"
        );
    }
}

struct Server {
    files: FileSystem,
    /// The counters of metadata write-back when they were last checked.
    logged: WritebackStats,
    kernel: Kernel,
}

/// The real [`Shell`]: connects the file system to the kernel and to the client.
struct Kernel {
    client: Loop<Client>,
    queue: Box<dyn Queue>,
    /// The read cache, which sees operations before the client does.
    cache: Option<(ReadCache, Workers)>,
    features: Features,
    /// Reply tickets, by the request's unique id.
    tickets: HashMap<u64, (Ticket, Caller)>,
    notifier: Notifier,
    /// Expiring an entry can wait for a directory's lock, which must not delay the return of a lease.
    entry_notifier: Notifier,
    /// The action to take when a notification completes, by tag.
    after: BTreeMap<u64, After>,
    next: u64,
    /// The session in which the mount of an NFS share was registered. No request gets a reply after its end.
    share_session: Option<SessionId>,
}

impl Kernel {
    fn has_lost_share(&self) -> bool {
        self.share_session.is_some_and(|session| session != self.session())
    }
    fn submit_to_client(&mut self, ticket: u64, op: ClientOp) {
        let now = self.client.now();
        let mut fx = Effects::default();
        self.client.node_mut().submit(now, ticket, op, &mut fx);
        self.client.apply(fx);
    }
}

/// Returns a lookup for the lease under which a file's data may be served. It reads the clock directly, because this
/// process may have been paused since the loop iteration began.
fn lease(client: &Loop<Client>) -> impl Fn(InodeId) -> Option<FileView> {
    |ino| client.node().view_of(ino).filter(|_| client.node().in_contact(host::clock::now()))
}

impl Shell for Kernel {
    fn reply(&mut self, unique: u64, reply: Reply<'_>) {
        let Some((ticket, _)) = self.tickets.remove(&unique).filter(|_| !self.has_lost_share()) else { return };
        // If the file system was unmounted, the next receive reports it.
        let _ = self.queue.reply(ticket, &reply);
    }
    fn submit(&mut self, ticket: u64, op: ClientOp) {
        if let Some((cache, workers)) = &mut self.cache
            && cache.intercept(self.client.now(), ticket, &op, lease(&self.client))
        {
            return workers.dispatch(&mut cache.jobs);
        }
        self.submit_to_client(ticket, op);
    }
    fn view(&self, ino: InodeId) -> Option<FileView> {
        self.client.node().view_of(ino)
    }
    fn attr_ttl(&self, ino: InodeId, now: Nanos) -> Duration {
        Duration::from_nanos(self.client.node().attr_cache_ttl(ino, now).0)
    }
    fn can_expire_entries(&self) -> bool {
        self.features.has(HAS_EXPIRE_ONLY)
    }
    fn checks_flag_changes(&self) -> bool {
        self.features.checks_flag_changes()
    }
    fn reports_privileges(&self) -> bool {
        self.features.has(HANDLE_KILLPRIV_V2)
    }
    fn enforces_acls(&self) -> bool {
        self.features.has(POSIX_ACL)
    }
    fn details(&self, ino: InodeId) -> Details {
        self.client.node().details.get(ino)
    }
    fn is_allocation_outdated(&self, ino: InodeId) -> bool {
        self.client.node().details.is_outdated(ino)
    }
    fn caller_uid(&self, unique: u64) -> Option<u32> {
        self.tickets.get(&unique)?.1.uid()
    }
    fn is_caller_in_group(&self, unique: u64, gid: u32) -> bool {
        self.tickets.get(&unique).is_some_and(|(_, caller)| caller.is_in_group(gid))
    }
    fn is_absent(&self, parent: InodeId, name: &[u8]) -> bool {
        self.client.node().is_absent(parent, name)
    }
    fn release_new_file(&mut self, ino: InodeId) -> bool {
        self.client.node_mut().release_new_file(ino)
    }
    fn is_connected(&self) -> bool {
        self.client.node().attached()
    }
    fn wall_time(&self) -> i64 {
        UNIX_EPOCH.elapsed().map_or(0, |time| time.as_nanos() as i64)
    }
    fn thread(&self, unique: u64) -> u32 {
        self.tickets.get(&unique).map_or(0, |(_, caller)| caller.pid)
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
    fn cache_generation(&self) -> u64 {
        self.client.node().cache_generation()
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
        on_turn: &mut dyn FnMut(&mut Loop<Client>),
        mounted: &mut Option<Mount>,
    ) -> Result<(), ServeError> {
        loop {
            self.turn(MAX_SLEEP)?;
            if self.kernel.has_lost_share() {
                return Err(ServeError::ShareSessionLost);
            }
            self.drain_read_cache();
            on_turn(&mut self.kernel.client);
            if stop()
                && let Some(mut m) = mounted.take()
            {
                // The kernel sends more requests during the unmount, so it must run on another thread.
                std::thread::Builder::new().name("unmount".into()).spawn(move || {
                    let _ = m.unmount();
                })?;
            }
            // Handle completed notifications first, so that requests arriving after an invalidation wait for the next
            // lease.
            self.drain_notifications();
            if self.handle_requests()? || self.files.is_destroyed() {
                return Ok(());
            }
        }
    }
    /// Runs one iteration of the client's loop and handles its results, events and timers.
    fn turn(&mut self, limit: Duration) -> Result<(), ServeError> {
        let now = self.kernel.client.now();
        let wait = Duration::from_nanos(self.files.deadline().since(now).0).min(limit);
        self.kernel.client.turn(Some(wait))?;
        self.drain_results();
        self.drain_events();
        let now = self.kernel.client.now();
        self.files.tick(now, &mut self.kernel);
        self.log_writeback();
        Ok(())
    }
    fn log_writeback(&mut self) {
        let stats = self.kernel.client.node().writeback_stats();
        let before = std::mem::replace(&mut self.logged, stats);
        if stats.losses > before.losses {
            tracing::warn!(
                "lost the directory leases, and with them the changes that were not yet committed; the next fsync fails"
            );
        }
        if stats.lost_files > before.lost_files {
            tracing::warn!(
                files = stats.lost_files - before.lost_files,
                "could not write out the content of new files; the next fsync fails"
            );
        }
        if stats.stalled_files > 0 && before.stalled_files == 0 {
            tracing::warn!(
                "too few chunk servers have free space, so the content of new files is only in memory; start servers \
                 or free space before another host uses the files"
            );
        }
        if stats.stalled_files == 0 && before.stalled_files > 0 {
            tracing::warn!("no new files are waiting for free space any more");
        }
        if stats.is_unsupported && !before.is_unsupported {
            tracing::warn!(
                "metadata=writeback needs feature level 6, so every change is committed before it returns; upgrade all \
                 servers and run `pstorage upgrade finalize`"
            );
        }
    }
    /// Passes client events to the read cache and the file system.
    fn drain_events(&mut self) {
        for event in self.kernel.client.node_mut().events() {
            let now = self.kernel.client.now();
            if let Some((cache, _)) = &mut self.kernel.cache {
                cache.event(&event);
            }
            self.files.event(now, event, &mut self.kernel);
            self.drain_results();
        }
    }
    /// Passes completed client operations to the file system until none are left.
    fn drain_results(&mut self) {
        loop {
            let answers = self.kernel.client.node_mut().finished();
            if answers.is_empty() {
                return;
            }
            let now = self.kernel.client.now();
            for (ticket, answer) in answers {
                if let Some((cache, workers)) = &mut self.kernel.cache {
                    cache.on_result(ticket, &answer, lease(&self.kernel.client));
                    workers.dispatch(&mut cache.jobs);
                }
                self.files.finished(now, ticket, answer, &mut self.kernel);
            }
        }
    }
    /// Passes on the outcomes of reads that the read cache intercepted.
    fn drain_read_cache(&mut self) {
        let Some((_, workers)) = &self.kernel.cache else { return };
        let (now, mut ended) = (self.kernel.client.now(), workers.reap().into_iter());
        while let Some((cache, _)) = &mut self.kernel.cache {
            let next = ended.find_map(|done| cache.on_job_done(now, done, lease(&self.kernel.client)));
            match next.or_else(|| cache.take_timed_out(now)) {
                Some(Outcome::Hit(ticket, data)) => {
                    self.files.finished(now, ticket, Ok(client::ClientAnswer::Data(data)), &mut self.kernel)
                }
                Some(Outcome::Miss(ticket, op)) => self.kernel.submit_to_client(ticket, op),
                None => return cache.log_lines.drain(..).for_each(|note| tracing::warn!("read cache: {note}")),
            }
            self.drain_results();
        }
    }
    /// Handles a batch of kernel requests. Returns true if the file system has been unmounted.
    fn handle_requests(&mut self) -> Result<bool, ServeError> {
        for _ in 0..REQUESTS_PER_TURN {
            match self.kernel.queue.receive() {
                Ok(Some(incoming)) => self.request(incoming),
                Ok(None) => break,
                Err(QueueError::Unmounted) => return Ok(true),
                Err(e) => return Err(e.into()),
            }
            self.drain_results();
        }
        // Send to the servers first, so that they work while the kernel copies replies.
        self.kernel.client.settle()?;
        self.drain_results();
        // Requests can also produce events, and nothing else would wake this thread to handle them.
        self.drain_events();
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
            let short = payload.data.len() <= MAX_COPIED_WRITE;
            let data = if short { Bytes::copy_from_slice(&payload.data) } else { payload.data };
            self.kernel.tickets.insert(ticket.unique(), (ticket, caller));
            return self.files.request(now, &head, data, &mut self.kernel);
        }
        let interrupt = matches!(request.op, Op::Interrupt { .. });
        let ticket = incoming.ticket();
        if interrupt || request.op.needs_reply() {
            self.kernel.tickets.insert(ticket.unique(), (ticket, caller));
        } else if ticket.entry() != 0 {
            // The FORGET for a rejected entry of a listing arrives over io_uring, where its caller waits for the commit.
            let _ = self.kernel.queue.reply(ticket, &Reply::empty());
        }
        self.files.request(now, &request, Bytes::new(), &mut self.kernel);
        if interrupt {
            // An INTERRUPT gets a reply only if it arrives too early or too late.
            self.kernel.tickets.remove(&request.unique);
        }
    }
    /// Handles the notifications that the kernel has completed.
    fn drain_notifications(&mut self) {
        let mut done = Vec::new();
        self.kernel.notifier.reap(&mut done);
        self.kernel.entry_notifier.reap(&mut done);
        for (tag, _) in done {
            let Some(after) = self.kernel.after.remove(&tag) else { continue };
            let now = self.kernel.client.now();
            self.files.on_notified(now, after, &mut self.kernel);
        }
    }

    /// Flushes buffered writes after the unmount, then ends the session.
    fn finish(&mut self) -> Result<(), ServeError> {
        // After an unmount the queue stays readable forever.
        self.kernel.client.unwatch(self.kernel.queue.as_fd())?;
        self.kernel.client.unwatch(self.kernel.notifier.waker().as_fd())?;
        self.kernel.client.unwatch(self.kernel.entry_notifier.waker().as_fd())?;
        if let Some((cache, workers)) = self.kernel.cache.take() {
            self.kernel.client.unwatch(workers.waker.as_fd())?;
            tracing::warn!("read cache: {}", cache.summary());
        }
        let flushed = self.wait(ClientOp::Flush { ino: None }, FLUSH_WARNING_INTERVAL)?;
        if matches!(flushed, Some(Err(_))) {
            // A flush that reports lost changes does not wait for the other writes.
            self.wait(ClientOp::Flush { ino: None }, FLUSH_WARNING_INTERVAL)?;
        }
        self.wait(ClientOp::Detach, Duration::from_secs(3))?;
        self.kernel.client.turn(Some(Duration::ZERO))?;
        let loss = flushed.and_then(Result::err).or(self.files.unreported_loss());
        loss.map_or(Ok(()), |e| Err(ServeError::Unwritten(e)))
    }
    /// Runs one operation. Returns `None` if it does not complete within `limit`; a flush logs a message and keeps
    /// waiting instead.
    fn wait(
        &mut self,
        op: ClientOp,
        limit: Duration,
    ) -> Result<Option<Result<client::ClientAnswer, client::ClientError>>, ServeError> {
        let ticket = u64::MAX >> 1;
        let waits_forever = matches!(op, ClientOp::Flush { .. });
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
                if !waits_forever {
                    return Ok(None);
                }
                tracing::warn!(
                    "unmounted; waiting for the cluster to accept the remaining writes (too few servers are \
                     responding; a second termination signal discards the writes)"
                );
                begun = Instant::now();
            }
        }
    }
}

/// Returns a WRITE request without its data, which is taken from the receive buffer separately.
fn without_data(r: &Request<'_>, w: fuse::request::Write) -> Request<'static> {
    let Request { unique, nodeid, uid, gid, pid, supp_group, .. } = *r;
    Request { unique, nodeid, uid, gid, pid, supp_group, op: Op::Write(w, &[]) }
}
