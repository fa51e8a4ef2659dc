//! The further threads of a gateway. Each has its own server, event loop and session, so they share no lock on the data path.

use crate::metrics::GatewayObserver;
use crate::process::turn;
use anyhow::{Context, Result, anyhow};
use gateway::{Gateway, Server};
use net::Stop;
use session::link::Link;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::Duration;
use types::Nanos;
use volume_admin::Engines;

const DEFAULT_THREADS_MAX: usize = 8;
const TURN_LIMIT: Duration = Duration::from_secs(1);
/// A thread that has not finished an iteration for this long has stalled.
const STALL_TIME: Nanos = Nanos::from_secs(5);

/// The number of threads for a gateway with many volumes, including the first.
pub fn default_thread_count() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from).min(DEFAULT_THREADS_MAX)
}

#[derive(Clone, Copy)]
enum Ending {
    /// Flush the volumes, for at most this long.
    ShutDown(Duration),
    Abort,
}

struct Signals {
    ending: OnceLock<Ending>,
    /// Set after any thread's error. It also ends a shutdown.
    failure: OnceLock<()>,
    first: Stop,
}

struct Start {
    engines: Engines,
    owner: Option<String>,
    observer: GatewayObserver,
    signals: Arc<Signals>,
    last_turn: Arc<AtomicU64>,
}

/// The work of one thread, which returns false if it could not flush its volumes.
type Body = Box<dyn FnOnce(Start) -> Result<bool> + Send>;

/// Servers that run beside a gateway's first one.
#[derive(Default)]
pub struct Threads(Vec<(Stop, Body)>);

impl Threads {
    pub fn new<S: Server + Send + 'static>(servers: impl IntoIterator<Item = (S, Link)>) -> Threads {
        let prepare = |(server, mut link): (S, Link)| -> (Stop, Body) {
            (link.event_loop().stop_handle(), Box::new(|start| run(server, link, start)))
        };
        Threads(servers.into_iter().map(prepare).collect())
    }

    pub(crate) fn wakers(&self) -> impl Iterator<Item = Stop> {
        self.0.iter().map(|(waker, _)| waker.clone())
    }

    /// `first` wakes the gateway's first thread.
    pub(crate) fn start(
        self,
        engines: Engines,
        first: Stop,
        owner: Option<&str>,
        observers: Vec<GatewayObserver>,
    ) -> Result<Running> {
        let signals = Arc::new(Signals { ending: OnceLock::new(), failure: OnceLock::new(), first });
        let mut running = Running { signals: signals.clone(), threads: Vec::new() };
        for (number, ((waker, body), observer)) in (1..).zip(self.0.into_iter().zip(observers)) {
            let last_turn = Arc::new(AtomicU64::new(host::clock::now().0));
            let signals = signals.clone();
            let start = Start {
                engines,
                owner: owner.map(Into::into),
                observer,
                signals: signals.clone(),
                last_turn: last_turn.clone(),
            };
            let serve = move || {
                body(start).inspect_err(|_| {
                    let _ = signals.failure.set(());
                    signals.first.wake();
                })
            };
            let builder = std::thread::Builder::new().name(format!("gateway-{number}"));
            let handle = builder.spawn(serve).context("failed to start a thread; use fewer with --threads")?;
            running.threads.push(Thread { waker, last_turn, handle });
        }
        Ok(running)
    }
}

fn run(server: impl Server, mut link: Link, start: Start) -> Result<bool> {
    let Start { engines, owner, observer, signals, last_turn } = start;
    link.event_loop().set_log(Box::new(|line| tracing::info!("{line}")));
    let mut gateway = Gateway::new(server, engines.storage(link).with_owner(owner, None).with_damage_warnings())?;
    let limit = loop {
        match signals.ending.get() {
            None => turn(&mut gateway, TURN_LIMIT)?,
            Some(Ending::ShutDown(limit)) => break *limit,
            Some(Ending::Abort) => return Ok(false),
        }
        observer.tick(&mut gateway);
        last_turn.store(host::clock::now().0, Ordering::Relaxed);
    };
    let is_flushed = gateway.shut_down_unless(limit, || signals.failure.get().is_some())?;
    if is_flushed {
        gateway.storage.into_link().close()?;
    }
    Ok(is_flushed)
}

struct Thread {
    waker: Stop,
    last_turn: Arc<AtomicU64>,
    handle: JoinHandle<Result<bool>>,
}

/// Dropping it ends the threads without a flush, and waits until they have closed their connections.
pub(crate) struct Running {
    signals: Arc<Signals>,
    threads: Vec<Thread>,
}

impl Running {
    /// Returns the error of a thread that has ended by itself.
    pub fn check(&mut self) -> Result<()> {
        if self.signals.failure.get().is_none() && !self.threads.iter().any(|thread| thread.handle.is_finished()) {
            return Ok(());
        }
        self.end(Ending::Abort);
        self.join().map(drop)
    }

    pub fn has_stalled(&self) -> bool {
        let is_late = |last: u64| host::clock::now().since(Nanos(last)) > STALL_TIME;
        self.threads.iter().any(|thread| is_late(thread.last_turn.load(Ordering::Relaxed)))
    }

    pub fn shut_down(&self, limit: Duration) {
        self.end(Ending::ShutDown(limit));
    }

    fn end(&self, ending: Ending) {
        let _ = self.signals.ending.set(ending);
        self.threads.iter().for_each(|thread| thread.waker.wake());
    }

    /// Waits for all threads, and returns true if they have flushed their volumes.
    pub fn join(&mut self) -> Result<bool> {
        let join = |thread: Thread| thread.handle.join().unwrap_or_else(|_| Err(anyhow!("a thread has panicked")));
        let results: Vec<_> = self.threads.drain(..).map(join).collect();
        results.into_iter().try_fold(true, |all, result| Ok(all & result?))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.signals.failure.set(());
        self.end(Ending::Abort);
        let _ = self.join();
    }
}
