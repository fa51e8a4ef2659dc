//! Keeps the clients of scoped keys to their chunks. A request without a permit is held while the leader is asked for one. See
//! `docs/internals/protocols/access.md`.

mod coverage;

use crate::replicas::Context;
use coverage::{Need, all_needs};
use std::collections::{BTreeMap, BTreeSet};
use types::{ChunkId, Incarnation, MdsId, Nanos, NodeId};
use wire::Msg;
use wire::access::{AccessMsg, CHECK_MAX, Permit, Readable};

const RETRY_INTERVAL: Nanos = Nanos::from_millis(100);
/// A permit of this age is still used, so that I/O continues without a leader, but the leader is asked again.
const RENEWAL_AGE: Nanos = Nanos::from_secs(30);
const UNUSED_AGE: Nanos = Nanos::from_secs(600);
/// Beyond this many held requests of one client, its requests are dropped.
const HELD_MAX: usize = 4096;
/// The same for the requests of all clients together, except for each client's first.
const HELD_BYTES_MAX: usize = 64 << 20;

type Subject = (ChunkId, Option<u32>);

struct Cached {
    permit: Permit,
    renew_at: Nanos,
}

struct Held {
    message: Msg,
    /// The subjects on which no check has been answered that was sent after the message arrived.
    unanswered: BTreeSet<Subject>,
    /// The id of the last check before it arrived.
    after: u64,
}

struct Check {
    id: u64,
    subjects: BTreeSet<Subject>,
    sent: Nanos,
}

#[derive(Default)]
struct Client {
    key: String,
    permits: BTreeMap<ChunkId, Cached>,
    held: Vec<Held>,
    held_bytes: usize,
    /// The chunks that held requests name. Later requests for them must not overtake these.
    blocked: BTreeSet<ChunkId>,
    renewals: BTreeSet<ChunkId>,
    check: Option<Check>,
}

#[derive(Default)]
pub(crate) struct Permits {
    clients: BTreeMap<Incarnation, Client>,
    /// The clients with held requests or permits to renew.
    waiting: BTreeSet<Incarnation>,
    last_id: u64,
    next_expiry: Nanos,
}

fn subjects_of(message: &Msg) -> BTreeSet<Subject> {
    let mut subjects = BTreeSet::new();
    all_needs(message, |need| {
        subjects.insert(need.subject());
        true
    });
    subjects
}

fn size_of_request(message: &Msg) -> usize {
    match message {
        Msg::Write(write) => write.payload.len(),
        Msg::Relay(relayed) => relayed.write.payload.len(),
        Msg::Forwarded(forwarded) => size_of_request(&forwarded.message),
        _ => subjects_of(message).len() * 128,
    }
}

impl Client {
    fn covers(&self, need: Need) -> bool {
        self.permits.get(&need.subject().0).is_some_and(|cached| need.is_covered_by(&cached.permit))
    }

    fn add(&mut self, held: Held) {
        self.held_bytes += size_of_request(&held.message);
        self.blocked.extend(subjects_of(&held.message).into_iter().map(|(chunk, _)| chunk));
        self.held.push(held);
    }

    /// The subjects of the next check.
    fn wanted(&self) -> BTreeSet<Subject> {
        let held = self.held.iter().flat_map(|held| held.unanswered.iter().copied());
        let mut wanted = BTreeSet::new();
        for (chunk, snapshot) in held.chain(self.renewals.iter().map(|chunk| (*chunk, None))) {
            // The new permit replaces the old one, so it must name the same bases.
            let bases = match self.permits.get(&chunk).map(|cached| &cached.permit.readable) {
                Some(Readable::Bases(bases)) => &bases[..],
                Some(Readable::All) | None => &[],
            };
            let subjects = [(chunk, snapshot)].into_iter().chain(bases.iter().map(|base| (chunk, Some(*base))));
            wanted.extend(subjects.take(CHECK_MAX - wanted.len()));
            if wanted.len() == CHECK_MAX {
                break;
            }
        }
        wanted
    }
}

impl Permits {
    /// Whether a request can be served now. Otherwise it belongs to [`Self::hold`].
    #[inline]
    pub fn allows(&mut self, now: Nanos, from: Incarnation, message: &Msg) -> bool {
        let Some(client) = self.clients.get_mut(&from) else { return all_needs(message, |_| false) == Some(true) };
        let is_met = |need: Need| {
            let chunk = need.subject().0;
            let Some(cached) = client.permits.get_mut(&chunk) else { return false };
            if now >= cached.renew_at {
                cached.renew_at = now + RENEWAL_AGE;
                client.renewals.insert(chunk);
                self.waiting.insert(from);
            }
            need.is_covered_by(&cached.permit) && (client.held.is_empty() || !client.blocked.contains(&chunk))
        };
        all_needs(message, is_met) == Some(true)
    }

    pub fn hold(&mut self, from: Incarnation, key: &str, message: Msg) {
        let waiting = self.waiting.iter().filter_map(|client| self.clients.get(client));
        let has_space = waiting.map(|client| client.held_bytes).sum::<usize>() < HELD_BYTES_MAX;
        let client = self.clients.entry(from).or_insert_with(|| Client { key: key.into(), ..Client::default() });
        let unanswered = subjects_of(&message);
        if !unanswered.is_empty() && client.held.len() < HELD_MAX && (has_space || client.held.is_empty()) {
            client.add(Held { message, unanswered, after: self.last_id });
            self.waiting.insert(from);
        }
    }

    /// Takes the leader's answer. Returns the requests that can be served now, and refuses those that are not permitted.
    pub fn on_permits(&mut self, cx: &mut Context, id: u64, from: Incarnation, permits: Vec<Permit>) -> Vec<Msg> {
        let Some(client) = self.clients.get_mut(&from) else { return Vec::new() };
        let Some(Check { subjects, .. }) = client.check.take_if(|check| check.id == id) else { return Vec::new() };
        for (chunk, _) in &subjects {
            client.permits.remove(chunk);
            client.renewals.remove(chunk);
        }
        let renew_at = cx.now + RENEWAL_AGE;
        client.permits.extend(permits.into_iter().map(|permit| (permit.chunk, Cached { permit, renew_at })));
        (client.blocked, client.held_bytes) = Default::default();
        let mut released = Vec::new();
        for mut held in std::mem::take(&mut client.held) {
            held.unanswered.retain(|subject| held.after >= id || !subjects.contains(subject));
            if all_needs(&held.message, |need| !client.blocked.contains(&need.subject().0)) != Some(true) {
                client.add(held);
            } else if all_needs(&held.message, |need| client.covers(need)) == Some(true) {
                released.push(held.message);
            } else if !held.unanswered.is_empty() {
                client.add(held);
            } else if let Some(reply) = coverage::refusal(cx.cfg, &held.message, |need| client.covers(need)) {
                cx.send(NodeId::Client(from), reply);
            }
        }
        released
    }

    pub fn on_reset(&mut self, client: Incarnation) {
        self.clients.remove(&client);
    }

    /// Sends the checks that are due, one at a time for each client.
    pub fn step(&mut self, cx: &mut Context, leader: Option<MdsId>) {
        if self.waiting.is_empty() {
            return;
        }
        self.waiting.retain(|from| {
            let Some(client) = self.clients.get_mut(from) else { return false };
            match &mut client.check {
                Some(check) if cx.now.since(check.sent) < RETRY_INTERVAL => return true,
                Some(check) => check.sent = cx.now,
                None if client.held.is_empty() && client.renewals.is_empty() => return false,
                None => {
                    self.last_id += 1;
                    client.check = Some(Check { id: self.last_id, subjects: client.wanted(), sent: cx.now });
                }
            }
            if let Some((leader, Check { id, subjects, .. })) = leader.zip(client.check.as_ref()) {
                let (key, chunks) = (client.key.clone(), subjects.iter().copied().collect());
                cx.send(NodeId::Mds(leader), AccessMsg::Check { id: *id, client: *from, key, chunks }.into());
            }
            true
        });
        if cx.now >= self.next_expiry {
            self.next_expiry = cx.now + UNUSED_AGE;
            for client in self.clients.values_mut() {
                client.permits.retain(|_, cached| cx.now < cached.renew_at + UNUSED_AGE);
            }
        }
    }

    pub fn deadline(&self, now: Nanos) -> Nanos {
        if self.waiting.is_empty() { Nanos::NEVER } else { now + RETRY_INTERVAL }
    }
}
