//! The event loop, which runs one node on one thread.

use crate::address_book::AddressBook;
use crate::io_threads::IoThreads;
use crate::links::{Event, Export, Limits, Links, Report};
use crate::log_limit::RateLimitedLog;
use crate::redundancy::PathEvent;
use crate::stats::Stats;
use crate::stop::Stop;
use crate::wall_clock::WallClock;
use host::clock;
use host::disk::{DiskDone, DiskError, DiskOp, Tag};
use host::disk_load::DiskLoad;
use host::node::{Effects, Input, Node};
use host::real::RealDisk;
use host::wake::Waker;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::time::Duration;
use trust::{AuthorityState, Key, TrustManager};
use types::{MdsId, Nanos, NodeId};
use wire::Msg;
use wire::hello::Hello;
use wire::load::{Load, Meter};

/// The space for messages that is kept between iterations. One after a stall can produce megabytes of them.
const SPARE_MESSAGES: usize = 1024;

/// The configuration of a [`Loop`].
pub struct LoopConfig {
    /// The `Hello` that this process sends. `hello.node` is the node's own id.
    pub hello: Hello,
    /// The addresses to listen on. Port 0 picks a free port; see [`Loop::local_addrs`].
    pub listen: Vec<SocketAddr>,
    /// The disk for the node's operations. Without one, any disk operation other than a direct read is a fatal error.
    pub disk: Option<RealDisk>,
    /// The initial `host:port` addresses of other nodes. The node adds more through [`Effects::address`].
    pub addresses: Vec<(NodeId, String)>,
    /// Whether this process may open connections. If not, it only accepts them.
    pub dial: bool,
    /// The maximum number of connections, incoming and outgoing together. Further incoming ones are refused.
    pub max_connections: usize,
    /// The send queue limit per peer, in bytes. Above it, the connection is closed if the peer stops reading. At eight
    /// times the limit, it is closed in any case.
    pub max_queue: usize,
    /// Receives log lines. By default they become `tracing` events at the `INFO` level.
    pub log: Box<dyn FnMut(&str) + Send>,
    /// Set if the cluster has a password: every connection then starts with a TLS handshake and is encrypted. If
    /// `None`, peers are not authenticated, and a peer that starts a handshake is refused.
    pub trust: Option<TrustManager>,
}
impl LoopConfig {
    /// Returns a configuration that opens connections, does not listen, has no disk, and logs through `tracing`.
    pub fn new(hello: Hello) -> LoopConfig {
        LoopConfig {
            hello,
            listen: Vec::new(),
            disk: None,
            addresses: Vec::new(),
            dial: true,
            max_connections: 4096,
            max_queue: 64 << 20,
            log: Box::new(|line| tracing::info!("{line}")),
            trust: None,
        }
    }
}

/// A fatal error of the event loop. The process must exit.
#[derive(Debug, thiserror::Error)]
pub enum LoopError {
    /// The node requested termination, for this reason.
    #[error("{0}")]
    Node(String),
    /// The disk's io_uring instance failed.
    #[error("{0}")]
    Disk(DiskError),
    /// An essential system call failed.
    #[error("{0}")]
    System(io::Error),
}
impl From<io::Error> for LoopError {
    fn from(e: io::Error) -> Self {
        LoopError::System(e)
    }
}

/// Runs one node with its sockets, disk and timers. The node runs on the thread that calls [`Self::run`] or
/// [`Self::turn`].
pub struct Loop<N: Node> {
    node: N,
    links: Links,
    disk: Option<RealDisk>,
    disk_load: DiskLoad,
    stop: Stop,
    now: Nanos,
    wall_clock: WallClock,
    fx: Effects,
    /// The node has received an input since the last call to [`Node::settle`].
    needs_settle: bool,
    /// Messages that the node sent to itself.
    loopback: Vec<Msg>,
    events: Vec<Event>,
    done: Vec<(Tag, DiskDone)>,
    fatal: Option<String>,
    /// Messages that the node emitted together with a fatal error.
    unsent: Vec<(NodeId, Msg)>,
    /// Whether to log every incoming message.
    trace: bool,
}

impl<N: Node> Loop<N> {
    /// Opens the listening sockets. No other I/O happens before the first iteration.
    pub fn new(node: N, config: LoopConfig) -> Result<Loop<N>, LoopError> {
        Loop::multihomed(node, config, &[])
    }
    /// Like [`Self::new`], for a server that also listens on the same ports of these addresses. It announces them to its
    /// peers, whose connections then survive the loss of one network.
    pub fn multihomed(node: N, mut config: LoopConfig, extra_addresses: &[IpAddr]) -> Result<Loop<N>, LoopError> {
        let waker = Waker::new()?;
        let stop = Stop { flag: Arc::default(), waker: waker.clone() };
        let limits = Limits { connections: config.max_connections, queue: config.max_queue };
        let quiet = RateLimitedLog::new(config.log);
        let mut links =
            Links::new(config.hello, &config.listen, extra_addresses, config.dial, limits, waker, quiet, config.trust)?;
        if let Some(disk) = &mut config.disk {
            if links.io_threads.is_enabled()
                && matches!(node.id(), NodeId::Cs(_))
                && let Err(e) = disk.enable_submission_thread()
            {
                links.log.write(&format!("disk reads get no submission thread: {e}"));
            }
            for fd in disk.poll_fds() {
                links.watch(fd, crate::links::DISK)?;
            }
        }
        for (node, text) in config.addresses {
            links.set_address(node, text);
        }
        Ok(Loop {
            node,
            links,
            disk: config.disk,
            disk_load: DiskLoad::new(clock::now()),
            stop,
            now: clock::now(),
            wall_clock: WallClock::default(),
            fx: Effects::default(),
            needs_settle: true,
            loopback: Vec::new(),
            events: Vec::new(),
            done: Vec::new(),
            fatal: None,
            unsent: Vec::new(),
            trace: false,
        })
    }

    pub fn node(&self) -> &N {
        &self.node
    }
    /// Gives access to the node's own interface. Pass the effects of such a call to [`Self::apply`].
    pub fn node_mut(&mut self) -> &mut N {
        &mut self.node
    }
    /// Reads the clock and returns the loop's current time. For use between iterations.
    pub fn now(&mut self) -> Nanos {
        self.now = self.now.max(clock::now());
        self.now
    }
    /// The addresses that this process listens on.
    pub fn local_addrs(&self) -> Vec<SocketAddr> {
        self.links.addresses()
    }
    /// Replaces the log sink.
    pub fn set_log(&mut self, log: Box<dyn FnMut(&str) + Send>) {
        self.links.log = RateLimitedLog::new(log);
    }
    /// Writes a line to the log.
    pub fn log(&mut self, line: &str) {
        self.links.log.write(line);
    }
    /// Enables or disables logging of the type and sender of every incoming message.
    pub fn set_trace(&mut self, on: bool) {
        self.trace = on;
    }
    /// Sets how many further threads may help with the sockets. The default depends on the number of CPUs, and on the environment
    /// variable `PSTORAGE_IO_THREADS`.
    pub fn set_io_threads(&mut self, count: usize) {
        self.links.io_threads = IoThreads::new(count);
    }
    /// Sets whether later connections between a client and a chunk server of one host use shared memory. They do by default,
    /// unless the environment variable `PSTORAGE_SHARED_MEMORY` is 0.
    pub fn set_shared_memory(&mut self, on: bool) {
        self.links.uses_shared_memory = on;
    }
    /// Lets clients on this host read the files of the node's disk, with a map of `map_bytes`. See [`host::direct`].
    pub fn offer_direct_reads(&mut self, map_bytes: usize) {
        self.links.direct.export = self.disk.as_ref().and_then(|disk| Export::new(disk.directory(), map_bytes));
    }
    /// The number of connections that use shared memory.
    pub fn shared_memory_connections(&self) -> usize {
        self.links.shared_memory_connections()
    }
    pub fn stats(&self) -> Stats {
        self.links.stats
    }
    /// The meter behind [`Self::disk_load`].
    pub fn disk_meter(&self) -> &Meter {
        self.disk_load.meter()
    }
    /// The recent load on the node's disk.
    pub fn disk_load(&mut self) -> Load {
        let now = self.now();
        self.disk_load.load(now)
    }
    /// The number of open connections, including those that are not established yet.
    pub fn connections(&self) -> usize {
        self.links.connections()
    }
    /// The peers with long send queues, each with the bytes that its connection has not taken yet.
    pub fn send_queues(&self) -> Vec<(NodeId, u64)> {
        self.links.send_queues().collect()
    }
    /// The `Hello` and remote address of `node`, or `None` if it is not connected.
    pub fn peer(&self, node: NodeId) -> Option<(&Hello, Option<SocketAddr>)> {
        self.links.peer(node)
    }
    /// The addresses of the multihomed servers that this process has heard of.
    pub fn address_book(&self) -> &AddressBook {
        &self.links.paths.book
    }
    /// Adds addresses that were learned earlier, so that the first connections do not depend on one network.
    pub fn learn_addresses(&mut self, book: &AddressBook) {
        self.links.paths.book.merge(book);
    }
    /// Makes later connections recover within a quarter of a second after a network outage. TCP alone doubles its pause
    /// with each retransmission, and can thus double the outage. A stalled connection is dialled again at short intervals,
    /// and replaced like one on a failed path. It costs timers on both sides, so it is meant for holders of short leases.
    pub fn redial_stalled_connections(&mut self) {
        self.links.paths.redials = true;
    }
    /// Starts or stops probing the unused addresses of connected servers. Returns the changes since the last call.
    pub fn probe_paths(&mut self, on: bool) -> Vec<PathEvent> {
        self.links.set_probing(on, self.now);
        self.links.paths.outages.take_events()
    }
    /// The number of addresses of connected servers that [`Self::probe_paths`] finds unreachable.
    pub fn unreachable_addresses(&self) -> usize {
        self.links.paths.outages.count()
    }
    /// Lists the addresses that [`Self::unreachable_addresses`] counts.
    pub fn path_outages(&self) -> impl Iterator<Item = (NodeId, IpAddr)> {
        self.links.paths.outages.current()
    }
    /// Replaces the `Hello` for future connections. A client does this after learning its cluster's id.
    pub fn set_hello(&mut self, hello: Hello) {
        self.links.set_hello(hello);
    }
    /// This host's current key, or `None` in a cluster without a password.
    pub fn key(&self) -> Option<&Key> {
        self.links.key()
    }
    /// This process's authentication state, or `None` in a cluster without a password.
    pub fn keeper(&self) -> Option<&TrustManager> {
        self.links.keeper()
    }
    /// Whether this host, the given metadata servers and all other connected peers have keys issued under the current
    /// password.
    pub fn all_have_new_keys(&self, others: &[MdsId]) -> bool {
        self.links.all_have_new_keys(others)
    }
    /// Adopts a key that another loop on this host has obtained, if it is newer than the current one.
    pub fn offer_key(&mut self, key: Key) {
        self.links.offer_key(key);
    }
    /// Installs the password, certificate authority and revocations from a metadata server's replicated state. All
    /// connected peers are sent the new trust policy, and revoked hosts are disconnected.
    pub fn set_authority_state(&mut self, ground: AuthorityState) {
        let now = self.now();
        let Loop { node, links, fx, needs_settle, .. } = self;
        links.set_authority_state(ground, now, &mut |report| {
            *needs_settle = true;
            report.deliver(node, now, fx);
        });
    }
    /// Returns operator notices about refused and newly authenticated hosts since the last call. Repeats are
    /// rate-limited.
    pub fn take_notices(&mut self) -> Vec<crate::Notice> {
        self.links.notices.take()
    }
    /// Like [`Self::take_notices`], with only their texts.
    pub fn notices(&mut self) -> Vec<String> {
        self.take_notices().into_iter().map(|notice| notice.text).collect()
    }
    /// Returns the requests for keys and the uses of keys since the last call.
    pub fn key_news(&mut self) -> crate::KeyNews {
        std::mem::take(&mut self.links.key_news)
    }
    /// The keys of the connected peers.
    pub fn peer_keys(&self) -> impl Iterator<Item = &trust::Identity> {
        self.links.peer_keys()
    }
    pub fn reply_to_applicant(&mut self, to: crate::Applicant, reply: wire::access::Reply) {
        self.links.reply_to_applicant(to, reply);
        self.apply(Effects::default());
    }
    /// Returns a handle with which other threads and signal handlers can wake or stop this loop.
    pub fn stop_handle(&self) -> Stop {
        self.stop.clone()
    }
    /// Closes all connections, waits for started disk operations, and returns the node.
    pub fn into_node(self) -> N {
        self.node
    }

    /// Makes [`Self::turn`] also return when `fd` is readable. The caller must check `fd` after each iteration.
    pub fn watch(&self, fd: BorrowedFd<'_>) -> io::Result<()> {
        self.links.watch(fd, crate::links::OTHER)
    }

    /// Reverses [`Self::watch`].
    pub fn unwatch(&self, fd: BorrowedFd<'_>) -> io::Result<()> {
        self.links.unwatch(fd)
    }

    /// Runs the loop until a stop is requested (`Ok`) or a fatal error occurs. After a stop, the caller may run further
    /// iterations to let the node finish its work.
    pub fn run(&mut self) -> Result<(), LoopError> {
        self.run_with(|_| {})
    }
    /// Like [`Self::run`], but calls `after` after each iteration.
    pub fn run_with(&mut self, mut after: impl FnMut(&mut Loop<N>)) -> Result<(), LoopError> {
        while !self.stop.is_set() {
            self.turn(None)?;
            after(self);
        }
        Ok(())
    }

    /// Executes the effects of a direct call to the node. Their I/O starts in the next iteration, which does not block
    /// first.
    pub fn apply(&mut self, fx: Effects) {
        self.now();
        self.needs_settle = true;
        self.execute(fx);
    }

    /// Runs one iteration: waits for events for up to `limit` (indefinitely if `None`), delivers them to the node,
    /// calls [`Node::settle`], and starts the resulting I/O. After a fatal error, every further call returns that
    /// error.
    pub fn turn(&mut self, limit: Option<Duration>) -> Result<(), LoopError> {
        if let Some(why) = &self.fatal {
            return Err(LoopError::Node(why.clone()));
        }
        let wait = self.wait_time(limit);
        self.links.wait(wait, &mut self.events)?;
        self.links.receive_in_parallel(&self.events);
        self.now();
        if let Some(base) = self.wall_clock.poll_change(self.now) {
            self.node.set_wall_base(base);
        }
        self.links.stats.turns += 1;

        let Loop { node, links, disk, disk_load, now, fx, needs_settle, loopback, events, done, trace, .. } = self;
        let now = *now;
        let mut sink = |report: Report| {
            if *trace && let Report::Input(Input::Message(from, msg)) | Report::ClientOnlyMessage(from, msg) = &report {
                fx.log.push(format!("message {} from {from}", crate::trace::kind(msg)));
            }
            *needs_settle = true;
            report.deliver(node, now, fx);
        };
        for event in events.drain(..) {
            links.handle(event, now, &mut sink);
        }
        links.expire(now, &mut sink);
        links.finish_direct_reads(now, &mut sink);
        links.direct.reported.drain(..).for_each(|totals| disk_load.record_direct_reads(now, totals));
        if let Some(disk) = disk {
            disk.reap(done);
            for (tag, result) in done.drain(..) {
                disk_load.record_completion(now, tag);
                sink(Report::Input(Input::Disk(tag, result)));
            }
        }
        for msg in std::mem::take(loopback) {
            sink(Report::Input(Input::Message(links.own_id(), msg)));
        }
        if node.deadline() <= now {
            *needs_settle = true;
            node.input(now, Input::Time, fx);
        }
        self.settle()
    }

    /// Runs the end of an iteration: calls [`Node::settle`] and starts the resulting I/O. Calling it after
    /// [`Self::apply`] avoids a full iteration and its poll of the sockets.
    pub fn settle(&mut self) -> Result<(), LoopError> {
        if std::mem::take(&mut self.needs_settle) {
            // Read the clock again, because the process may have been suspended since the iteration began.
            self.now();
            let Loop { node, fx, now, .. } = self;
            node.settle(*now, fx);
            let fx = std::mem::take(fx);
            self.execute(fx);
        }
        self.start_io()
    }

    /// After a fatal error, the node's messages are normally discarded, because they may acknowledge the work that has
    /// just failed. This sends those for which `harmless` returns true, as far as the sockets accept them without
    /// blocking.
    pub fn send_final_messages(&mut self, harmless: impl Fn(&Msg) -> bool) {
        for (peer, msg) in self.unsent.drain(..).filter(|(_, m)| harmless(m)) {
            self.links.send(peer, &msg, self.now, &mut drop);
        }
        self.links.flush(self.now, &mut drop);
    }

    /// Returns how long the next wait may block.
    fn wait_time(&mut self, limit: Option<Duration>) -> Option<Nanos> {
        let ready = self.needs_settle
            || !self.loopback.is_empty()
            || self.links.has_dirty()
            || self.links.has_direct_work()
            || self.disk.as_mut().is_some_and(RealDisk::is_ready);
        if ready {
            return Some(Nanos::ZERO);
        }
        let at = self.node.deadline().min(self.links.deadline());
        let limit = limit.map(|d| Nanos(u64::try_from(d.as_nanos()).unwrap_or(u64::MAX)));
        if at == Nanos::NEVER {
            return limit;
        }
        let now = self.now();
        let until = at.since(now);
        Some(limit.map_or(until, |l| l.min(until)))
    }

    fn execute(&mut self, mut effects: Effects) {
        let Loop { node, links, disk, disk_load, now, fx, needs_settle, loopback, fatal, .. } = self;
        let now = *now;
        for line in effects.log.drain(..) {
            links.log.write(&line);
        }
        if let Some(why) = effects.fatal.take() {
            *fatal = Some(why);
            self.unsent = effects.send;
            return;
        }
        for (peer, text) in effects.address.drain(..) {
            links.set_address(peer, text);
        }
        for (tag, op) in effects.disk.drain(..) {
            links.stats.disk_ops += 1;
            match (&mut *disk, op) {
                (Some(disk), op) => {
                    disk_load.record_start(now, tag, &op);
                    disk.submit(tag, op);
                }
                (None, DiskOp::Read { file, offset, len }) if links.read_directly(tag, file, offset, len, now) => {}
                (None, _) => {
                    *fatal = Some(format!(
                        "{} requested a disk operation, but this process was started without a disk",
                        node.id()
                    ));
                    return;
                }
            }
        }
        let mine = links.own_id();
        for (peer, msg) in effects.send.drain(..) {
            if peer == mine {
                loopback.push(msg);
                continue;
            }
            links.send(peer, &msg, now, &mut |report| {
                *needs_settle = true;
                report.deliver(node, now, fx);
            });
        }
        if !*needs_settle {
            // No effects were added meanwhile, so reuse the vectors' capacity in the next iteration.
            effects.send.shrink_to(SPARE_MESSAGES);
            *fx = effects;
        }
    }

    /// Sends the queued frames, then starts disk operations. This order lets peers start working while this thread
    /// submits to the disk.
    fn start_io(&mut self) -> Result<(), LoopError> {
        if let Some(why) = &self.fatal {
            return Err(LoopError::Node(why.clone()));
        }
        let Loop { node, links, disk, now, fx, needs_settle, .. } = self;
        let now = *now;
        links.flush(now, &mut |report| {
            *needs_settle = true;
            report.deliver(node, now, fx);
        });
        links.commit_direct_reads(now);
        disk.as_mut().map_or(Ok(()), RealDisk::commit).map_err(LoopError::Disk)
    }
}

/// The descriptor is readable while a socket needs a turn, so that another loop can wait for this one. Timers do not show.
impl<N: Node> std::os::fd::AsFd for Loop<N> {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.links.epoll()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{ClusterId, Incarnation};
    use wire::coordination::{CoordinationMsg, Epoch};

    struct Burst;

    impl Node for Burst {
        fn id(&self) -> NodeId {
            NodeId::Mds(MdsId(1))
        }
        fn input(&mut self, _: Nanos, _: Input, _: &mut Effects) {}
        fn settle(&mut self, _: Nanos, fx: &mut Effects) {
            fx.send.extend((0..10_000).map(|n| (NodeId::Mds(MdsId(2)), CoordinationMsg::Ended(Epoch(n)).into())));
        }
        fn deadline(&self) -> Nanos {
            Nanos::NEVER
        }
    }

    #[test]
    fn the_space_of_a_burst_of_messages_is_freed() {
        let hello = Hello::new(ClusterId(1), "test", Burst.id(), Incarnation(1));
        let mut event_loop = Loop::new(Burst, LoopConfig::new(hello)).unwrap();
        event_loop.settle().unwrap();
        assert_eq!((event_loop.stats().dropped, event_loop.fx.send.capacity()), (10_000, SPARE_MESSAGES));
    }
}
