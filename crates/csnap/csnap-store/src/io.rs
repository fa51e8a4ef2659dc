//! The store's block requests in flight.

use crate::page::PAGE;
use block::{Request, Tag};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Range;
use types::Nanos;

/// A write of metadata that found the device full is repeated after this time.
const RETRY_INTERVAL: Nanos = Nanos::from_millis(500);

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Purpose {
    Load(u64),
    Commit,
    Checkpoint,
    Discard(Range<u64>),
}

#[derive(Debug, Default)]
pub(crate) struct Io {
    last_tag: Tag,
    in_flight: BTreeMap<Tag, (Purpose, Request)>,
    outgoing: Vec<(Tag, Request)>,
    postponed: Vec<(Purpose, Request)>,
    retry_at: Nanos,
}

impl Io {
    pub fn start(&mut self, purpose: Purpose, request: Request) {
        self.last_tag += 1;
        self.outgoing.push((self.last_tag, request.clone()));
        self.in_flight.insert(self.last_tag, (purpose, request));
    }

    pub fn finish(&mut self, tag: Tag) -> Option<(Purpose, Request)> {
        self.in_flight.remove(&tag)
    }

    pub fn postpone(&mut self, now: Nanos, purpose: Purpose, request: Request) {
        self.postponed.push((purpose, request));
        self.retry_at = now + RETRY_INTERVAL;
    }

    pub fn take(&mut self, now: Nanos) -> Vec<(Tag, Request)> {
        if now >= self.deadline() {
            std::mem::take(&mut self.postponed).into_iter().for_each(|(purpose, request)| self.start(purpose, request));
        }
        std::mem::take(&mut self.outgoing)
    }

    pub fn deadline(&self) -> Nanos {
        if self.postponed.is_empty() { Nanos::NEVER } else { self.retry_at }
    }

    pub fn is_idle(&self) -> bool {
        self.in_flight.is_empty() && self.postponed.is_empty()
    }
}

/// Returns the writes for pages, with adjacent ones combined.
pub(crate) fn write_pages(pages: &[(u64, Bytes)]) -> Vec<Request> {
    let write = |run: &[(u64, Bytes)]| {
        let data = run.iter().map(|(_, page)| &page[..]).collect::<Vec<_>>().concat().into();
        Request::Write { offset: run[0].0 * PAGE, data, fua: false }
    };
    pages.chunk_by(|a, b| a.0 + 1 == b.0).map(write).collect()
}
