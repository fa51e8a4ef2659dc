//! The files that an operator wants converted now. A request goes through its file once, and again if something was left.

use std::collections::BTreeMap;
use types::{InodeId, Nanos};

const PASSES_MAX: u32 = 3;
const PASS_DELAY: Nanos = Nanos::from_secs(1);
/// A request is forgotten this long after it has ended and was last asked about.
const RETENTION: Nanos = Nanos::from_secs(60);
/// Further files have to wait until their request is repeated.
const REQUESTS_MAX: usize = 1 << 16;

pub(super) struct Request {
    number: u64,
    /// The index at which the pass continues, or `None` at its end.
    pub next: Option<u32>,
    pub examined: u32,
    /// What the pass has left undone.
    pub problem: Option<String>,
    pub has_ended: bool,
    passes: u32,
    starts_at: Nanos,
    asked_at: Nanos,
}

#[derive(Default)]
pub(super) struct Requests(BTreeMap<InodeId, Request>);

impl Requests {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Starts a request, unless it is known. Returns `None` if there are too many.
    pub fn ask(&mut self, now: Nanos, ino: InodeId, number: u64) -> Option<&Request> {
        let is_new = self.0.get(&ino).is_none_or(|request| request.number != number && request.has_ended);
        if is_new && self.0.len() >= REQUESTS_MAX {
            self.0.retain(|_, request| !request.has_ended);
        }
        if is_new && self.0.len() < REQUESTS_MAX {
            let (starts_at, asked_at) = (now, now);
            self.0.insert(
                ino,
                Request {
                    number,
                    next: Some(0),
                    examined: 0,
                    problem: None,
                    has_ended: false,
                    passes: 1,
                    starts_at,
                    asked_at,
                },
            );
        }
        // Another operator's request takes its turn after the running one.
        let request = self.0.get_mut(&ino).filter(|request| request.number == number)?;
        request.asked_at = now;
        Some(request)
    }

    /// Returns the files whose pass can continue.
    pub fn scanning(&mut self, now: Nanos) -> impl Iterator<Item = (InodeId, &mut Request)> {
        self.0
            .iter_mut()
            .filter(move |(_, request)| request.next.is_some() && request.starts_at <= now)
            .map(|(ino, request)| (*ino, request))
    }

    pub fn on_problem(&mut self, ino: InodeId, problem: &str) {
        if let Some(request) = self.0.get_mut(&ino).filter(|request| !request.has_ended) {
            request.problem = Some(problem.into());
        }
    }

    /// Ends the passes of the files that no longer have work under way.
    pub fn tick(&mut self, now: Nanos, is_busy: impl Fn(InodeId) -> bool) {
        self.0.retain(|ino, request| {
            if !request.has_ended && request.next.is_none() && !is_busy(*ino) {
                match request.problem.is_some() && request.passes < PASSES_MAX {
                    true => {
                        (request.next, request.examined, request.problem) = (Some(0), 0, None);
                        (request.passes, request.starts_at) = (request.passes + 1, now + PASS_DELAY);
                    }
                    false => (request.has_ended, request.asked_at) = (true, now),
                }
            }
            !request.has_ended || now.since(request.asked_at) < RETENTION
        });
    }
}
