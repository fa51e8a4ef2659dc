//! The chunk server node: its public interface, and the order in which its components run in a turn.

mod completions;
mod messages;

use crate::bounds::{Bounds, PendingWork};
use crate::caches::Caches;
use crate::config::ChunkConfig;
use crate::direct_readers::DirectReaders;
use crate::fences::Fences;
use crate::ledger::LocalLedger;
use crate::link::{self, MdsLink};
use crate::pace::Pace;
use crate::paths::Paths;
use crate::permits::Permits;
use crate::read_load::ReadLoad;
use crate::replicas::{Context, Replicas};
use crate::requests::{self, Requests};
use crate::resync::Resync;
use crate::scrub::Scrubber;
use crate::storage::Storage;
use crate::stripes::{Coded, Coding, Stripes};
use crate::versions::Versions;
use crate::work::Work;
use chunk_store::{ChunkStore, StoreError};
use host::direct::DirectEvent;
use host::disk::{Directory, Ring};
use host::node::{Effects, Input, Node};
use replica::state::ReplicaState;
use types::{ChunkId, Incarnation, MdsId, Nanos, NodeId, Seq};
use wire::Msg;
use wire::admin::ledger::Ledger;
use wire::events::Kind;
use wire::health::DiskId;
use wire::integrity::ScrubStats;
use wire::load::Load;
use wire::server::Space;
use wire::settings::{TRASH_HOURS, WRITE_INTENTS};

/// Retry interval for requests that are waiting, in case no disk completion triggers a retry.
const RETRY_INTERVAL: Nanos = Nanos::from_millis(10);

/// A chunk server.
pub struct ChunkServer {
    cfg: ChunkConfig,
    storage: Storage,
    replicas: Replicas,
    router: Router,
    /// The time of the last turn.
    now: Nanos,
    /// What the store reported when it was opened, until the first turn logs it.
    startup_log: Vec<String>,
    /// The failure of the store has been reported to the leader.
    failure_reported: bool,
}

/// The components that work on a [`Context`]. It routes messages and store completions to them.
struct Router {
    read_load: ReadLoad,
    direct_readers: DirectReaders,
    versions: Versions,
    requests: Requests,
    resync: Resync,
    stripes: Stripes,
    fences: Fences,
    paths: Paths,
    permits: Permits,
    ledger: LocalLedger,
    link: MdsLink,
    scrubber: Scrubber,
    /// The store has completed its shutdown.
    stopped: bool,
}

impl ChunkServer {
    /// Opens the store in `dir` and starts a new incarnation. `ring` is the shared memory that outlives this process.
    /// Errors come from the store, and each suggests a remedy.
    pub fn open(
        dir: &mut dyn Directory,
        ring: Option<Box<dyn Ring>>,
        cfg: ChunkConfig,
    ) -> Result<ChunkServer, StoreError> {
        let (store, report) = chunk_store::open(dir, ring, cfg.store_options())?;
        let mut scrubber = Scrubber::new(cfg.pace, cfg.now, store.scrub_progress());
        scrubber.report_startup_corruption(cfg.cs, &report);
        report.suspect_units.iter().for_each(|(chunk, unit)| scrubber.suspect_unit(*chunk, *unit, true));
        let mut stripes = Stripes::new(cfg.incarnation);
        // Those that are not shards are dropped before the first report.
        let all = store.replicas().take_while(|_| report.replicas_lost).map(|replica| replica.chunk);
        all.chain(report.corrupt.iter().copied()).for_each(|chunk| stripes.suspect(chunk));
        Ok(ChunkServer {
            storage: Storage::new(store, cfg.disk_free),
            replicas: Replicas::new(&cfg),
            router: Router {
                read_load: ReadLoad::default(),
                direct_readers: DirectReaders::default(),
                versions: Versions::default(),
                requests: Requests::default(),
                resync: Resync::default(),
                stripes,
                fences: Fences::default(),
                paths: Paths::default(),
                permits: Permits::default(),
                ledger: LocalLedger::default(),
                link: MdsLink::new(&cfg, &report),
                scrubber,
                stopped: false,
            },
            now: cfg.now,
            startup_log: report.events,
            failure_reported: false,
            cfg,
        })
    }

    /// Begins a clean shutdown. No further request is served, and [`Self::is_stopped`] becomes true once everything is
    /// durable and the store is marked clean.
    pub fn stop(&mut self, now: Nanos, fx: &mut Effects) {
        if self.replicas.is_stopping() {
            return;
        }
        self.replicas.stop();
        self.router.resync.cancel_all();
        if let Err(error) = self.storage.start(Work::Stop, |store, ticket, fx| store.stop(ticket, fx)) {
            self.storage.fail(&error.to_string());
        }
        self.settle(now, fx);
    }
    /// Changes the scrub speed.
    pub fn set_pace(&mut self, pace: Pace, now: Nanos) {
        self.router.scrubber.set_pace(pace, now);
    }
    /// Changes the limits on memory. Work that has been accepted continues.
    pub fn set_memory_limits(&mut self, caches: Caches, bounds: Bounds) {
        (self.cfg.caches, self.cfg.bounds) = (caches, bounds);
        self.storage.store_mut().resize_caches(&self.cfg.store_options());
    }
    /// Sets the recent disk load, which the process that runs this node measures.
    pub fn set_load(&mut self, load: Load) {
        self.router.link.set_load(load);
    }
    /// Reports the bytes that wait in the send queues of the network. Call it after each turn, so that a peer which takes its
    /// replies slowly gets no further ones. Returns true if a waiting read may start, and the next turn is due at once.
    pub fn set_send_queues(&mut self, queues: &[(NodeId, u64)]) -> bool {
        self.router.read_load.set_unsent(queues);
        !self.storage.has_failed()
            && self.router.requests.next_reader(&self.router.read_load, &self.cfg.bounds).is_some()
    }
    /// The work that counts against [`ChunkConfig::bounds`].
    pub fn pending_work(&self) -> PendingWork {
        let (writes, reads) =
            (requests::bytes_in_store(self.store(), &self.replicas), self.router.read_load.in_store());
        PendingWork { writes, reads, ..self.router.requests.pending_work() }
    }
    /// The non-default cluster settings for chunk servers, as (name, value) pairs.
    pub fn settings(&self) -> &[(String, String)] {
        self.router.link.settings().unwrap_or_default()
    }
    /// Updates the disk's free space, which changes as the store grows or other programs use the disk.
    pub fn set_disk_free(&mut self, bytes: u64) {
        self.storage.set_disk_free(bytes);
    }
    /// See [`ChunkStore::set_disk_exhausted`].
    pub fn set_disk_exhausted(&mut self, exhausted: bool) {
        self.storage.store_mut().set_disk_exhausted(exhausted);
    }
    /// Reports that the store's files were removed or replaced. The server notifies the leader and exits.
    pub fn store_vanished(&mut self, now: Nanos, reason: &str, fx: &mut Effects) {
        self.storage.fail(reason);
        self.settle(now, fx);
    }
    /// Identifies the disk that holds the store, so that the leader counts a shared disk only once.
    pub fn set_disk_id(&mut self, id: Option<DiskId>) {
        self.storage.set_disk_id(id);
    }
    /// See [`ChunkStore::withhold_space`].
    pub fn withhold_space(&mut self, withheld: bool) {
        self.storage.store_mut().withhold_space(withheld);
    }
    /// Queues an event for the cluster's event log.
    pub fn report_event(&mut self, kind: Kind, text: &str) {
        self.router.scrubber.report_event(self.cfg.cs, kind, text);
    }
    /// Returns all metadata servers with their addresses, once after each change. The caller should persist them for
    /// the next start.
    pub fn new_metadata_servers(&mut self) -> Option<Vec<(MdsId, String)>> {
        self.router.link.take_changed_addresses()
    }
    /// Returns the computations of the erasure code that are due. From the first call on, the caller must run them and pass
    /// their results to [`Self::on_coded`]; until then the server computes them itself.
    pub fn take_codings(&mut self) -> Vec<Coding> {
        self.router.stripes.coder().take_codings()
    }
    /// The next turn uses the result.
    pub fn on_coded(&mut self, coded: Coded) {
        self.router.stripes.coder().on_coded(coded);
    }
    /// Sets the ledger that was read from its file. From then on, the caller must write what [`Self::take_ledger_to_write`]
    /// returns, and call [`Self::on_ledger_written`]; otherwise the ledger is only in memory.
    pub fn set_ledger(&mut self, ledger: Ledger) {
        self.router.ledger = LocalLedger::from_file(ledger);
    }
    pub fn take_ledger_to_write(&mut self, now: Nanos) -> Option<Vec<u8>> {
        self.router.ledger.start_write(now)
    }
    pub fn on_ledger_written(&mut self, now: Nanos, is_durable: bool, fx: &mut Effects) {
        self.router.ledger.on_written(now, is_durable, fx);
    }
    /// Whether the shutdown is complete and the process may exit.
    pub fn is_stopped(&self) -> bool {
        self.router.stopped
    }
    /// Returns the state of the replica of `chunk`.
    pub fn replica(&self, chunk: ChunkId) -> Option<&ReplicaState> {
        self.store().replica(chunk)
    }
    /// Returns a replica's (last, held, durable) record numbers, for tests and tools.
    pub fn ends(&self, chunk: ChunkId) -> Option<(Seq, Seq, Seq)> {
        self.replicas.ends(self.store(), chunk)
    }
    /// The store, for tools and checks.
    pub fn store(&self) -> &ChunkStore {
        self.storage.store()
    }
    /// The metadata server that this server takes for the leader.
    pub fn leader(&self) -> Option<types::MdsId> {
        self.router.link.leader()
    }
    /// Returns the space figures that are reported to the leader.
    pub fn space(&self) -> Space {
        link::space(&self.storage, &self.router.resync)
    }
    /// The integrity counters of this incarnation, as last reported to the leader.
    pub fn integrity(&self) -> ScrubStats {
        self.router.scrubber.reported()
    }
    /// Whether the server is registered, has reconciled its inventory and is serving requests.
    pub fn is_ready(&self) -> bool {
        self.replicas.is_ready(&self.storage)
    }
    /// Whether no store operation, pull or queued request is pending.
    pub fn is_idle(&self) -> bool {
        self.storage.is_idle()
            && self.router.versions.is_idle()
            && self.router.resync.is_idle()
            && self.router.stripes.is_idle()
            && !self.router.requests.has_queued()
    }
}

impl Node for ChunkServer {
    fn id(&self) -> NodeId {
        NodeId::Cs(self.cfg.cs)
    }

    fn input(&mut self, now: Nanos, input: Input, fx: &mut Effects) {
        if self.storage.has_failed() && !matches!(input, Input::Message(..)) {
            return;
        }
        let cx = &mut Context { now, cfg: &self.cfg, storage: &mut self.storage, replicas: &mut self.replicas, fx };
        let first_sent = cx.fx.send.len();
        match input {
            Input::Message(from, message) => self.router.on_message(cx, from, message),
            Input::Reset(node) => self.router.on_reset(cx, node),
            Input::Disk(tag, completion) => {
                self.router.requests.on_disk_progress(now);
                cx.storage.on_disk_completion(tag, completion);
            }
            Input::Time => {}
        }
        self.router.route_completions(cx);
        self.router.paths.reroute(cx, first_sent);
    }

    fn direct_reads(&mut self, now: Nanos, event: DirectEvent) {
        match event {
            DirectEvent::Shared(client, memory) => {
                self.storage.store_mut().enable_read_map(memory);
                self.router.direct_readers.add(client);
            }
            DirectEvent::Used => self.router.scrubber.note_client_request(now),
        }
    }

    fn scoped_message(&mut self, now: Nanos, from: Incarnation, key: &str, message: Msg, fx: &mut Effects) {
        if !self.router.permits.allows(now, from, &message) {
            return self.router.permits.hold(from, key, message);
        }
        // Going through `input` would copy the message twice more, which costs as much as the check.
        let cx = &mut Context { now, cfg: &self.cfg, storage: &mut self.storage, replicas: &mut self.replicas, fx };
        let first_sent = cx.fx.send.len();
        self.router.on_message(cx, NodeId::Client(from), message);
        self.router.route_completions(cx);
        self.router.paths.reroute(cx, first_sent);
    }

    fn settle(&mut self, now: Nanos, fx: &mut Effects) {
        fx.log.append(&mut self.startup_log);
        let cx = &mut Context { now, cfg: &self.cfg, storage: &mut self.storage, replicas: &mut self.replicas, fx };
        if !cx.storage.has_failed() {
            self.now = now;
            let first_sent = cx.fx.send.len();
            self.router.end_turn(cx);
            self.router.paths.reroute(cx, first_sent);
        }
        self.router.read_load.end_turn();
        if let Some(reason) = cx.storage.check_failure() {
            let reason = format!("{}: {reason}", NodeId::Cs(cx.cfg.cs));
            if !std::mem::replace(&mut self.failure_reported, true) {
                let Router { link, resync, scrubber, .. } = &mut self.router;
                link.send_heartbeat(cx, resync);
                scrubber.report_disk_failure(cx, link.leader(), &reason);
            }
            cx.fx.fatal.get_or_insert(reason);
        }
        self.router.direct_readers.end_turn(cx);
    }

    fn set_wall_base(&mut self, wall_base: i64) {
        self.cfg.wall_base = wall_base;
    }

    fn deadline(&self) -> Nanos {
        if self.storage.has_failed() {
            return Nanos::NEVER;
        }
        let (now, Router { requests, resync, fences, link, scrubber, .. }) = (self.now, &self.router);
        // An overdue timer is waiting for something else, such as an in-flight write or free space. Completions will
        // advance it, so poll only occasionally: a deadline in the past would make the event loop spin.
        let postpone = |time: Nanos| if time <= now { now + RETRY_INTERVAL } else { time };
        let mut deadline = fences.deadline(now).min(resync.deadline(now, postpone)).min(requests.deadline());
        if !self.replicas.is_stopping() {
            deadline = deadline.min(postpone(link.deadline()));
        }
        if requests.has_queued() || !self.router.versions.is_idle() {
            deadline = deadline.min(now + RETRY_INTERVAL);
        }
        deadline = deadline.min(self.router.permits.deadline(now)).min(self.router.stripes.deadline(now, resync));
        if self.is_ready() {
            deadline = deadline.min(postpone(scrubber.deadline(now)));
        }
        deadline
    }
}

impl Router {
    /// Runs the timers, and starts the work that the inputs of this turn have queued.
    fn end_turn(&mut self, cx: &mut Context) {
        let is_running = !cx.replicas.is_stopping();
        self.requests.retry_writes(cx);
        self.requests.send_notices(cx);
        self.requests.start_flush(cx);
        self.resync.step(cx);
        self.versions.step(cx, &mut self.read_load);
        self.step_stripes(cx);
        // The reads that those components have kept waiting arrived earlier.
        self.start_queued_reads(cx);
        if is_running && cx.storage.has_trash() {
            cx.storage.purge_trash(cx.wall(), self.link.settings().map(|settings| TRASH_HOURS.value_in(settings)));
        }
        cx.sweep_intents(|| self.link.settings().is_some_and(|all| all.iter().any(|(name, _)| name == WRITE_INTENTS)));
        self.requests.end_turn(cx);
        self.route_completions(cx);
        self.fences.step(cx);
        self.permits.step(cx, self.link.leader());
        cx.send_due_acks();
        if is_running {
            self.link.step(cx, &self.resync);
            cx.storage.tick(cx.now);
            self.scrubber.step(cx, self.link.leader());
        }
        self.route_completions(cx);
    }

    fn step_stripes(&mut self, cx: &mut Context) {
        self.scrubber.check_manifests(|stripe| self.stripes.check_manifest(cx, stripe));
        self.scrubber.take_suspect_shards().into_iter().for_each(|stripe| self.stripes.suspect(stripe));
        for shard in self.stripes.step(cx, &mut self.read_load, self.link.leader(), &mut self.resync) {
            self.scrubber.on_shard_rebuilt(cx, &shard);
        }
    }
}
