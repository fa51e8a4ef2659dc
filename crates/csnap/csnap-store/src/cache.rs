//! The pages of the tree and the free map that are in memory.

use crate::Stall;
use crate::io::{Io, Purpose};
use crate::journal::Journal;
use crate::page::{PAGE, Page};
use crate::superblock::StoreId;
use block::{Reply, Request};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

#[derive(Debug)]
enum Content {
    Loading,
    Ready(Rc<Page>),
    /// Forgotten after the next round, because the cause may go away.
    Corrupt(String),
}

#[derive(Debug)]
pub(crate) struct Cache {
    store: StoreId,
    /// Each with the round in which it was last used.
    pages: BTreeMap<u64, (Content, u64)>,
    /// Changed since the last transaction started.
    dirty: BTreeSet<u64>,
    corrupt: Vec<u64>,
    round: u64,
}

impl Cache {
    pub fn new(store: StoreId) -> Cache {
        Cache { store, pages: BTreeMap::new(), dirty: BTreeSet::new(), corrupt: Vec::new(), round: 0 }
    }

    /// Returns a page, or starts to load it.
    pub fn get(&mut self, number: u64, journal: &Journal, io: &mut Io) -> Result<Rc<Page>, Stall> {
        let (content, used) = self.pages.entry(number).or_insert_with(|| match journal.image(number) {
            Some(image) => (decode(self.store, number, image), 0),
            None => {
                io.start(Purpose::Load(number), Request::Read { offset: number * PAGE, length: PAGE as u32 });
                (Content::Loading, 0)
            }
        });
        *used = self.round;
        match content {
            Content::Loading => Err(Stall::Busy),
            Content::Ready(page) => Ok(page.clone()),
            Content::Corrupt(why) => {
                self.corrupt.push(number);
                Err(Stall::Corrupt(why.clone()))
            }
        }
    }

    pub fn on_loaded(&mut self, number: u64, result: Result<Reply, block::Error>) {
        let Some((content @ Content::Loading, used)) = self.pages.get_mut(&number) else { return };
        *used = self.round;
        *content = match result {
            Ok(Reply::Data(page)) => decode(self.store, number, &page),
            Ok(_) => Content::Corrupt(format!("page {number} cannot be read")),
            Err(e) => Content::Corrupt(format!("page {number} cannot be read: {e}")),
        };
    }

    /// Replaces a page, or with `None` forgets one that was freed.
    pub fn put(&mut self, number: u64, page: Option<Rc<Page>>) {
        match page {
            Some(page) => {
                self.pages.insert(number, (Content::Ready(page), self.round));
                self.dirty.insert(number);
            }
            None => {
                self.pages.remove(&number);
                self.dirty.remove(&number);
            }
        }
    }

    pub fn len(&self) -> usize {
        self.pages.len()
    }

    pub fn dirty_len(&self) -> usize {
        self.dirty.len()
    }

    pub fn take_dirty(&mut self) -> BTreeMap<u64, Bytes> {
        let image = |number| match self.pages.get(&number) {
            Some((Content::Ready(page), _)) => (number, page.encode(self.store, number)),
            _ => unreachable!("a dirty page stays in the cache"),
        };
        std::mem::take(&mut self.dirty).into_iter().map(image).collect()
    }

    /// Evicts the least recently used pages beyond `limit`. Those of this round stay, so that an operation that is waiting
    /// for one page does not lose the others.
    pub fn end_round(&mut self, limit: usize) {
        for number in self.corrupt.drain(..) {
            if matches!(self.pages.get(&number), Some((Content::Corrupt(_), _))) {
                self.pages.remove(&number);
            }
        }
        if self.pages.len() > limit {
            let may_go = |(number, (content, used)): &(&u64, &(Content, u64))| {
                *used < self.round && !matches!(content, Content::Loading) && !self.dirty.contains(number)
            };
            let mut old: Vec<_> =
                self.pages.iter().filter(may_go).map(|(number, (_, used))| (*used, *number)).collect();
            old.sort_unstable();
            for (_, number) in old.into_iter().take(self.pages.len() - limit + limit / 8) {
                self.pages.remove(&number);
            }
        }
        self.round += 1;
    }
}

fn decode(store: StoreId, number: u64, page: &[u8]) -> Content {
    match Page::decode(store, number, page) {
        Some(page) => Content::Ready(Rc::new(page)),
        None => Content::Corrupt(format!("page {number} is corrupt")),
    }
}
