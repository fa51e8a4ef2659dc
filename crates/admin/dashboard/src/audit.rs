//! Records each change, and each attempt at one, in the cluster's event log.
//!
//! Requests do not wait for their events. One thread sends them in batches, and repeats a batch until the cluster has it.

mod backlog;

use crate::access::User;
use crate::http::{Request, percent_decode};
use crate::lock;
use backlog::Backlog;
use std::net::IpAddr;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;
use terminal::escape;

/// The pause after a batch. Each batch needs a session.
const BATCH_INTERVAL: Duration = Duration::from_millis(500);
const SEND_TIMEOUT: Duration = Duration::from_secs(30);
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);
/// An event has 1,024 bytes, and a long request must not displace its outcome.
const REQUEST_BYTES_MAX: usize = 400;
const VOLUMES_BYTES_MAX: usize = 280;

pub struct Audit {
    cluster: manage::Cluster,
    backlog: Mutex<Backlog>,
    changed: Condvar,
}

impl Audit {
    pub fn new(cluster: manage::Cluster) -> Audit {
        Audit { cluster: cluster.with_timeout(SEND_TIMEOUT), backlog: Mutex::default(), changed: Condvar::new() }
    }

    /// The entry has only the method and the path, because an invalid body can have a secret in any place.
    pub fn begin(self: &Arc<Self>, user: &User, request: &Request) -> Entry {
        let line = shorten(&format!("{} {}", request.method, percent_decode(&request.path)), REQUEST_BYTES_MAX);
        Entry {
            audit: self.clone(),
            user: user.clone(),
            from: request.peer.ip,
            request: line,
            has_ended: Arc::default(),
        }
    }

    /// Runs for the life of the process.
    pub fn send_events(&self) {
        let mut is_failing = false;
        loop {
            let backlog = self.changed.wait_while(lock(&self.backlog), |backlog| backlog.is_empty());
            let events = backlog.unwrap_or_else(PoisonError::into_inner).pending();
            let failure = self.cluster.events().log_web(&events).err();
            if let Some(e) = failure.as_ref().filter(|_| !is_failing) {
                tracing::warn!("cannot add requests to the cluster's event log: {e:#}");
            }
            is_failing = failure.is_some();
            // Without a server key, no later attempt would succeed.
            if !is_failing || self.cluster.web_tokens().are_local().unwrap_or(false) {
                lock(&self.backlog).acknowledge(events.len());
                self.changed.notify_all();
            }
            std::thread::sleep(BATCH_INTERVAL);
        }
    }

    /// Waits briefly until the cluster has all events.
    pub fn flush(&self) {
        drop(self.changed.wait_timeout_while(lock(&self.backlog), SHUTDOWN_TIMEOUT, |backlog| !backlog.is_empty()));
    }
}

#[derive(Clone, Copy)]
pub enum Outcome<'a> {
    /// The work continues after the response, and its end is another event.
    Started,
    Done,
    /// With the HTTP status and the message.
    Failed(u16, &'a str),
}

/// One request of a caller who has logged in.
#[derive(Clone)]
pub struct Entry {
    audit: Arc<Audit>,
    user: User,
    from: IpAddr,
    request: String,
    /// A short operation ends before its request is answered.
    has_ended: Arc<Mutex<bool>>,
}

impl Entry {
    /// `description` is a valid request without its secrets. `volumes` are those that its path does not name as `/volumes/NAME`,
    /// by which the page of a volume finds its events.
    pub fn describe(&mut self, description: &str, volumes: &[String]) {
        self.request = shorten(description, REQUEST_BYTES_MAX);
        if !volumes.is_empty() {
            self.request += &shorten(&format!(" for /volumes/{}", volumes.join(" /volumes/")), VOLUMES_BYTES_MAX);
        }
    }

    pub fn record(&self, outcome: Outcome) {
        let mut has_ended = lock(&self.has_ended);
        if *has_ended {
            return;
        }
        *has_ended = !matches!(outcome, Outcome::Started);
        let result = match outcome {
            Outcome::Started => "started".into(),
            Outcome::Done => "done".into(),
            // The message can quote the body.
            Outcome::Failed(400, _) => "refused: the request is invalid".into(),
            Outcome::Failed(403, why) => format!("refused: {why}"),
            Outcome::Failed(504, why) => format!("outcome unknown: {why}"),
            Outcome::Failed(_, why) => format!("failed: {why}"),
        };
        let Entry { audit, user, from, request, .. } = self;
        let (subject, text) = (user.event_subject(), format!("{user} from {from}: {request}: {result}"));
        match outcome {
            Outcome::Failed(..) if user.is_read_only() => {
                lock(&audit.backlog).push_refusal(host::clock::now(), &subject, text)
            }
            _ => lock(&audit.backlog).push(&subject, text),
        }
        audit.changed.notify_all();
    }
}

fn shorten(text: &str, bytes_max: usize) -> String {
    let text = escape::text(text);
    if text.len() <= bytes_max { text.into() } else { format!("{}...", &text[..text.floor_char_boundary(bytes_max)]) }
}
