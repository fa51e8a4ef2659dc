//! Runs the API's queries and actions, a few at a time and each within a time limit.

use crate::actions::{Action, Outcome};
use crate::http::Failure;
use crate::lock;
use crate::queries::Query;
use manage::{Cluster, Observer};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};
use terminal::escape;

/// The limit applies to each kind of work separately, so that readers cannot keep an operator waiting.
const RUNNING_MAX: usize = 4;
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);
const QUERY_TIMEOUT: Duration = Duration::from_secs(30);
const ACTION_TIMEOUT: Duration = Duration::from_secs(120);
/// Browsers that show the same page share one query.
const CACHE_LIFETIME: Duration = Duration::from_secs(2);
/// An operation gives up this long after its request has timed out.
const ABORT_DELAY: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Slots {
    running: Mutex<usize>,
    freed: Condvar,
}

/// An operation keeps its slot until it has ended, even if its request has timed out.
struct Slot(Arc<Slots>);

impl Slot {
    fn acquire(slots: &Arc<Slots>) -> Result<Slot, Failure> {
        let waited =
            slots.freed.wait_timeout_while(lock(&slots.running), QUEUE_TIMEOUT, |running| *running >= RUNNING_MAX);
        let (mut running, wait) = waited.unwrap_or_else(PoisonError::into_inner);
        if wait.timed_out() {
            return Err(Failure::new(503, "too many other requests are running; try again"));
        }
        *running += 1;
        Ok(Slot(slots.clone()))
    }

    fn run<T: Send + 'static>(
        self,
        limit: Duration,
        work: impl FnOnce() -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        let (sender, result) = channel();
        let run = move || {
            let _slot = self;
            _ = sender.send(work());
        };
        let thread = std::thread::Builder::new().name("api".into()).spawn(run);
        thread.map_err(|e| Failure::new(500, format!("failed to start the operation: {e}")))?;
        result.recv_timeout(limit).map_err(|e| match e {
            RecvTimeoutError::Timeout => {
                Failure::new(504, format!("no result after {} s; a change may still take effect", limit.as_secs()))
            }
            RecvTimeoutError::Disconnected => Failure::new(500, "the operation has ended without a result"),
        })?
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        *lock(&self.0.running) -= 1;
        self.0.freed.notify_one();
    }
}

/// Collects what a command would write to standard error.
#[derive(Default)]
struct Warnings(Mutex<Vec<String>>);

impl Observer for Warnings {
    fn warn(&self, message: &str) {
        self.note(&format!("warning: {message}"));
    }

    fn note(&self, message: &str) {
        lock(&self.0).push(escape::text(message).into());
    }

    fn status(&self, message: &str) {
        self.note(message);
    }
}

#[derive(Default)]
struct Cache {
    results: BTreeMap<Query, (Instant, Value)>,
    /// A query that overlaps an action must not be cached.
    finished_actions: u64,
}

pub struct Runner {
    cluster: Cluster,
    queries: Arc<Slots>,
    remote_queries: Arc<Slots>,
    actions: Arc<Slots>,
    cache: Mutex<Cache>,
}

impl Runner {
    pub fn new(cluster: Cluster) -> Runner {
        Runner {
            cluster,
            queries: Arc::default(),
            remote_queries: Arc::default(),
            actions: Arc::default(),
            cache: Mutex::default(),
        }
    }

    pub fn query(&self, query: &Query) -> Result<Value, Failure> {
        let slot = Slot::acquire(&self.queries)?;
        let mut cache = lock(&self.cache);
        cache.results.retain(|_, (at, _)| at.elapsed() < CACHE_LIFETIME);
        if let Some((_, result)) = cache.results.get(query) {
            return Ok(result.clone());
        }
        let before = cache.finished_actions;
        drop(cache);
        let (cluster, own) = (self.cluster_for(QUERY_TIMEOUT), query.clone());
        let result = slot.run(QUERY_TIMEOUT, move || Ok(own.run(&cluster)?))?;
        let mut cache = lock(&self.cache);
        if cache.finished_actions == before && query.is_cacheable() {
            cache.results.insert(query.clone(), (Instant::now(), result.clone()));
        }
        Ok(result)
    }

    pub fn act(&self, action: &Action) -> Result<Value, Failure> {
        let (warnings, action) = (Arc::new(Warnings::default()), action.clone());
        self.run_action(move |cluster| {
            let Outcome { lines, mut details } = action.run(&cluster.with_observer(warnings.clone()), &*warnings)?;
            let message = Vec::from_iter(lines.iter().map(|line| escape::text(line))).join("\n");
            details["message"] = json!(message.trim_end());
            details["warnings"] = json!(*lock(&warnings.0));
            Ok(details)
        })
    }

    /// Its result is not cached.
    pub fn run_query<T: Send + 'static>(
        &self,
        work: impl FnOnce(Cluster) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        let cluster = self.cluster_for(QUERY_TIMEOUT);
        Slot::acquire(&self.queries)?.run(QUERY_TIMEOUT, move || work(cluster))
    }

    pub fn run_remote_query<T: Send + 'static>(
        &self,
        work: impl FnOnce(Cluster) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        let cluster = self.cluster_for(QUERY_TIMEOUT);
        Slot::acquire(&self.remote_queries)?.run(QUERY_TIMEOUT, move || work(cluster))
    }

    pub fn run_action<T: Send + 'static>(
        &self,
        work: impl FnOnce(Cluster) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        let cluster = self.cluster_for(ACTION_TIMEOUT);
        let result = Slot::acquire(&self.actions).and_then(|slot| slot.run(ACTION_TIMEOUT, move || work(cluster)));
        let mut cache = lock(&self.cache);
        *cache = Cache { results: BTreeMap::new(), finished_actions: cache.finished_actions + 1 };
        result
    }

    fn cluster_for(&self, limit: Duration) -> Cluster {
        self.cluster.clone().with_timeout(limit + ABORT_DELAY).with_observer(Arc::new(Warnings::default()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_operation_that_has_timed_out_keeps_its_slot_until_it_ends() {
        let (slots, (release, released)) = (Arc::new(Slots::default()), channel::<()>());
        let result = Slot::acquire(&slots).unwrap().run(Duration::from_millis(10), move || Ok(released.recv()));
        assert_eq!((result.unwrap_err().status, *lock(&slots.running)), (504, 1));
        drop(release);
        let waited = slots.freed.wait_timeout_while(lock(&slots.running), QUEUE_TIMEOUT, |running| *running > 0);
        assert_eq!(*waited.unwrap().0, 0);
    }
}
