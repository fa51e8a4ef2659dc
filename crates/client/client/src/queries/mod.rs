//! Requests about the cluster as a whole, which need no session: its status, its event log and the start of a scrub.

use crate::session::{CALL_RETRY_INTERVAL, Session};
use host::node::Effects;
use std::collections::BTreeMap;
use types::Nanos;
use wire::ToMds;

/// A non-leader's reply to a status query is accepted if no leader has answered within this time.
const STALE_REPLY_DELAY: Nanos = Nanos::from_millis(300);

/// A query that any metadata server can answer, though only the leader's answer is current.
#[derive(Debug)]
struct Query {
    request: ToMds,
    since: Nanos,
    sent: Nanos,
}

/// The requests in flight, by ticket.
#[derive(Debug, Default)]
pub(crate) struct ClusterQueries {
    queries: BTreeMap<u64, Query>,
    /// Scrub requests, with the time when each was last sent.
    scrubs: BTreeMap<u64, Nanos>,
}

impl ClusterQueries {
    pub fn start_query(&mut self, ticket: u64, request: ToMds, now: Nanos) {
        self.queries.insert(ticket, Query { request, since: now, sent: Nanos::ZERO });
    }
    pub fn start_scrub(&mut self, ticket: u64) {
        self.scrubs.insert(ticket, Nanos::ZERO);
    }
    /// Sends new requests and resends unanswered ones: queries to all metadata servers, and scrubs to the leader.
    pub fn tick(&mut self, session: &Session, now: Nanos, fx: &mut Effects) {
        let is_due = |sent: Nanos| sent == Nanos::ZERO || now.since(sent) >= CALL_RETRY_INTERVAL;
        for query in self.queries.values_mut().filter(|query| is_due(query.sent)) {
            query.sent = now;
            session.broadcast(&query.request, fx);
        }
        for (ticket, sent) in self.scrubs.iter_mut().filter(|(_, sent)| session.is_attached() && is_due(**sent)) {
            *sent = now;
            session.send_untimed(ToMds::Scrub { id: *ticket }, fx);
        }
    }
    /// Returns true if a reply ends its query. A non-leader's reply is used only if the leader's does not arrive.
    pub fn accept_reply(&mut self, ticket: u64, is_current: bool, session: &Session, now: Nanos) -> bool {
        let Some(query) = self.queries.get(&ticket) else { return false };
        let is_accepted = is_current || (!session.is_attached() && now.since(query.since) >= STALE_REPLY_DELAY);
        is_accepted && self.queries.remove(&ticket).is_some()
    }
    /// Returns true if the start of a scrub ends a request.
    pub fn accept_scrub_started(&mut self, ticket: u64) -> bool {
        self.scrubs.remove(&ticket).is_some()
    }
}
