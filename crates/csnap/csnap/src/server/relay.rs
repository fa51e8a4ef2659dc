//! Passes the queries of snapshot readers to a writer of the origin, and its results back. A reader that queried
//! the origin itself would take the writer's lease. Whenever this fails, the reader is told to do just that.

use super::{Step, Stop, failed};
use crate::protocol::{DATA_MAX, OriginData, OriginQuery, QueryId, Reply};
use std::collections::{BTreeMap, VecDeque};
use types::Nanos;

/// A poll is answered after this time even without queries, and a query is given up after it.
const PATIENCE: Nanos = Nanos::from_secs(1);
/// A writer is expected to make its next poll within this time.
const LINGER: Nanos = Nanos::from_millis(300);
/// The most bytes of queries that run at a time. Their data delays the writer's own requests.
const WINDOW: u64 = 2 * DATA_MAX;
/// The least that a query counts.
const COST_MIN: u64 = 32 << 10;

#[derive(Debug)]
enum Progress {
    Queued,
    Running { cost: u64, since: Nanos },
    Done(Option<OriginData>),
}

#[derive(Debug, Default)]
pub(super) struct Relay {
    /// When each client last had a poll open.
    writers: BTreeMap<u64, Nanos>,
    queries: BTreeMap<QueryId, Progress>,
    queue: VecDeque<(QueryId, OriginQuery)>,
    /// The cost of the running queries.
    load: u64,
    is_changed: bool,
}

impl Relay {
    /// Returns true once after a change that waiting polls have to see.
    pub fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.is_changed)
    }

    pub fn expire(&mut self, now: Nanos) {
        self.writers.retain(|_, heard| now.since(*heard) < LINGER);
        if self.writers.is_empty() {
            std::mem::take(&mut self.queue).into_iter().for_each(|(id, _)| self.deliver(id, &None));
        }
    }

    /// A client that writes the origin itself has the lease.
    pub fn is_available_to(&self, client: u64) -> bool {
        !self.writers.is_empty() && !self.writers.contains_key(&client)
    }

    pub fn ask(&mut self, now: Nanos, id: QueryId, query: &OriginQuery) -> Step {
        match self.queries.get(&id) {
            None if !query.is_valid() => return Err(failed("invalid range of bytes")),
            None if self.is_available_to(id.0) => {
                self.queries.insert(id, Progress::Queued);
                self.queue.push_back((id, query.clone()));
                self.is_changed = true;
                return Err(Stop::Wait);
            }
            Some(Progress::Queued) => return Err(Stop::Wait),
            Some(Progress::Running { since, .. }) if now < *since + PATIENCE => return Err(Stop::Wait),
            Some(Progress::Running { .. }) => self.deliver(id, &None),
            None | Some(Progress::Done(_)) => {}
        }
        Ok(Reply::Relayed(if let Some(Progress::Done(result)) = self.queries.remove(&id) { result } else { None }))
    }

    pub fn poll(&mut self, now: Nanos, arrived: Nanos, client: u64) -> Step {
        self.writers.insert(client, now);
        let mut handed = Vec::new();
        while let Some((id, query)) = self.queue.pop_front_if(|_| self.load < WINDOW) {
            // A late delivery may have finished a repeated call.
            let Some(progress @ Progress::Queued) = self.queries.get_mut(&id) else { continue };
            let length = if let OriginQuery::Read(bytes) = &query { bytes.end - bytes.start } else { 0 };
            *progress = Progress::Running { cost: length.max(COST_MIN), since: now };
            self.load += length.max(COST_MIN);
            handed.push((id, query));
        }
        if handed.is_empty() && now < arrived + PATIENCE { Err(Stop::Wait) } else { Ok(Reply::Errands(handed)) }
    }

    pub fn deliver(&mut self, id: QueryId, result: &Option<OriginData>) {
        let Some(progress) = self.queries.get_mut(&id) else { return };
        if let Progress::Running { cost, .. } = std::mem::replace(progress, Progress::Done(result.clone())) {
            self.load -= cost;
        }
    }
}
