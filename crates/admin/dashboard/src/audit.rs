//! Records each change, and each attempt at one, in the cluster's event log.
//!
//! Requests do not wait for their events. One thread sends them in batches, and repeats a batch until the cluster has it.

mod backlog;
mod summaries;

use crate::access::User;
use crate::http::{Request, percent_decode};
use crate::lock;
use backlog::Backlog;
use std::net::IpAddr;
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;
use summaries::Change;
use terminal::escape;
use web_access::WebAccess;

/// The pause after a batch. Each batch needs a session.
const BATCH_INTERVAL: Duration = Duration::from_millis(500);
const SUMMARY_CHECK_INTERVAL: Duration = Duration::from_secs(2);
const SEND_TIMEOUT: Duration = Duration::from_secs(30);
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(8);
/// An event has 1,024 bytes, and a long request must not displace its outcome.
const ACTION_BYTES_MAX: usize = 160;
const REQUEST_BYTES_MAX: usize = 320;
const VOLUMES_BYTES_MAX: usize = 270;
const ROUTE_BYTES_MAX: usize = 120;

pub struct Audit {
    cluster: manage::Cluster,
    backlog: Mutex<Backlog>,
    changed: Condvar,
}

impl Audit {
    pub fn new(cluster: manage::Cluster) -> Audit {
        Audit { cluster: cluster.with_timeout(SEND_TIMEOUT), backlog: Mutex::default(), changed: Condvar::new() }
    }

    /// The entry has only the method and the path, because an invalid body can have a secret in any place. `route` is the path
    /// below the version of the API, with placeholders in braces. `summary` says in plain words what the route does.
    pub fn begin(self: &Arc<Self>, user: &User, request: &Request, route: &str, summary: &'static str) -> Entry {
        let segments = Vec::from_iter(request.path.split('/'));
        let (api, below) = segments.split_at(segments.len().min(3));
        let named = route.rfind('{').and_then(|at| below.get(..route[..at].matches('/').count()));
        // The routes of directories name their object in the query.
        let directory = request.parameters().find(|(name, _)| name == "path");
        let directory = directory.map(|(_, path)| format!("?path={path}")).unwrap_or_default();
        let line = shorten(&format!("{} {}", request.method, percent_decode(&request.path)), REQUEST_BYTES_MAX);
        Entry {
            audit: self.clone(),
            user: user.clone(),
            from: request.peer.ip,
            summary,
            action: shorten(summary, ACTION_BYTES_MAX),
            request: line,
            route: shorten(&format!("{} {}{route}", request.method, api.join("/")), ROUTE_BYTES_MAX),
            objects: Vec::from_iter(named.map(|path| format!("/{}{directory}", percent_decode(&path.join("/"))))),
            has_ended: Arc::default(),
        }
    }

    /// Runs for the life of the process.
    pub fn send_events(&self) {
        let mut is_failing = false;
        loop {
            let mut backlog = lock(&self.backlog);
            backlog.release_summaries(Some(host::clock::now()));
            if backlog.is_empty() {
                drop(self.changed.wait_timeout(backlog, SUMMARY_CHECK_INTERVAL));
                continue;
            }
            let events = backlog.pending();
            drop(backlog);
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
        lock(&self.backlog).release_summaries(None);
        self.changed.notify_all();
        drop(self.changed.wait_timeout_while(lock(&self.backlog), SHUTDOWN_TIMEOUT, |backlog| !backlog.is_empty()));
        if !lock(&self.backlog).is_empty() {
            tracing::warn!(
                "the newest requests are missing from the cluster's event log, because it did not take them in time"
            );
        }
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
    summary: &'static str,
    action: String,
    request: String,
    route: String,
    /// What a summary lists for this request.
    objects: Vec<String>,
    /// A short operation ends before its request is answered.
    has_ended: Arc<Mutex<bool>>,
}

impl Entry {
    /// `action` says in plain words what a valid request does, and `description` is that request without its secrets. `volumes`
    /// are those that its path does not name as `/volumes/NAME`, by which the page of a volume finds its events.
    pub fn describe(&mut self, action: &str, description: &str, volumes: &[String]) {
        self.action = shorten(action, ACTION_BYTES_MAX);
        self.request = shorten(description, REQUEST_BYTES_MAX);
        self.objects.extend(volumes.iter().map(|name| format!("/volumes/{name}")));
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
        let (result, why) = match outcome {
            Outcome::Started => ("started", None),
            Outcome::Done => ("done", None),
            // The message can quote the body.
            Outcome::Failed(400, _) => ("refused", Some("the request is invalid")),
            Outcome::Failed(403, why) => ("refused", Some(why)),
            Outcome::Failed(504, why) => ("outcome unknown", Some(why)),
            Outcome::Failed(_, why) => ("failed", Some(why)),
        };
        let why = why.map(|why| format!(": {why}")).unwrap_or_default();
        let Entry { audit, user, from, action, request, .. } = self;
        let subject = user.event_subject();
        let text = format!("{action}: {user} from {from}: {request}: {result}{why}");
        match outcome {
            Outcome::Failed(..) if user.is_read_only() => {
                lock(&audit.backlog).push_refusal(host::clock::now(), &subject, text)
            }
            _ => {
                let objects = if self.objects.is_empty() { std::slice::from_ref(request) } else { &self.objects[..] };
                let change = Change {
                    subject,
                    user: user.to_string(),
                    is_failure: matches!(outcome, Outcome::Failed(..)),
                    title: format!(
                        "{}: {user} from {from}: {}: {result}",
                        shorten(self.summary, ACTION_BYTES_MAX),
                        self.route
                    ),
                    objects: objects.iter().map(|object| shorten(object, VOLUMES_BYTES_MAX)).collect(),
                    text,
                };
                lock(&audit.backlog).push_change(host::clock::now(), change)
            }
        }
        audit.changed.notify_all();
    }
}

fn shorten(text: &str, bytes_max: usize) -> String {
    let text = escape::text(text);
    if text.len() <= bytes_max { text.into() } else { format!("{}...", &text[..text.floor_char_boundary(bytes_max)]) }
}
