//! A device in memory that loses or tears unflushed writes in a crash, for tests and simulations.

use crate::Disk;
use block::{Error, Extent, Reply, Request};
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use types::rng::Rng;

const PAGE: usize = 4096;
const SECTOR: usize = 512;

/// `None` is a hole.
type Content = Option<Rc<[u8; PAGE]>>;

#[derive(Clone, Debug, Default)]
pub struct MemoryDisk {
    pub size: u64,
    pages: BTreeMap<u64, Rc<[u8; PAGE]>>,
    /// The earlier versions of each page that has changed since the last flush.
    unflushed: BTreeMap<u64, Vec<Content>>,
}

/// Splits a range of bytes into page numbers and ranges within those pages.
fn pieces(range: Range<u64>) -> impl Iterator<Item = (u64, Range<usize>)> {
    let page = PAGE as u64;
    (range.start / page..range.end.div_ceil(page)).map(move |number| {
        let within = |offset: u64| offset.saturating_sub(number * page).min(page) as usize;
        (number, within(range.start)..within(range.end))
    })
}

impl MemoryDisk {
    pub fn new(size: u64) -> MemoryDisk {
        MemoryDisk { size, ..MemoryDisk::default() }
    }

    pub fn is_flushed(&self) -> bool {
        self.unflushed.is_empty()
    }

    /// Returns the device as a power failure might leave it: each unflushed page has any of its versions, or a mix of them.
    pub fn crash_image(&self, random: &mut Rng) -> MemoryDisk {
        let mut image = MemoryDisk { size: self.size, pages: self.pages.clone(), unflushed: BTreeMap::new() };
        // Losing little is as interesting as losing much.
        let odds = [1, 2, 8, 32][random.below(4) as usize];
        for (number, versions) in &self.unflushed {
            if !random.one_in(odds) {
                continue;
            }
            let old = versions[random.below(versions.len() as u64) as usize].as_deref().unwrap_or(&[0; PAGE]);
            let (page, is_torn) = (image.page_mut(*number), random.one_in(3));
            for at in (0..PAGE).step_by(SECTOR).filter(|_| !is_torn || random.one_in(2)) {
                page[at..at + SECTOR].copy_from_slice(&old[at..at + SECTOR]);
            }
        }
        image
    }

    pub fn bytes(&self, range: Range<u64>) -> Vec<u8> {
        let mut data = Vec::with_capacity((range.end - range.start) as usize);
        for (number, part) in pieces(range) {
            data.extend_from_slice(&self.pages.get(&number).map_or(&[0; PAGE], |page| page)[part]);
        }
        data
    }

    fn page_mut(&mut self, number: u64) -> &mut [u8; PAGE] {
        Rc::make_mut(self.pages.entry(number).or_insert_with(|| Rc::new([0; PAGE])))
    }

    /// Writes data, or without any makes a range read as zeros.
    fn modify(&mut self, range: Range<u64>, mut data: Option<&[u8]>) {
        for (number, part) in pieces(range) {
            self.unflushed.entry(number).or_default().push(self.pages.get(&number).cloned());
            match &mut data {
                Some(data) => {
                    let (first, rest) = data.split_at(part.len());
                    self.page_mut(number)[part].copy_from_slice(first);
                    *data = rest;
                }
                None if part.len() == PAGE => _ = self.pages.remove(&number),
                None => self.page_mut(number)[part].fill(0),
            }
        }
    }

    fn extents(&self, range: Range<u64>) -> Vec<Extent> {
        let mut extents: Vec<Extent> = Vec::new();
        for (number, part) in pieces(range) {
            let (allocated, length) = (self.pages.contains_key(&number), part.len() as u64);
            match extents.last_mut() {
                Some(last) if last.allocated == allocated => last.length += length,
                _ => extents.push(Extent { offset: number * PAGE as u64 + part.start as u64, length, allocated }),
            }
        }
        extents
    }
}

impl Disk for MemoryDisk {
    fn size(&self) -> u64 {
        self.size
    }

    fn run(&mut self, request: Request) -> Result<Reply, Error> {
        let range = request.range();
        if range.end > self.size {
            return Err(Error::OutOfRange);
        }
        match &request {
            Request::Read { .. } => return Ok(Reply::Data(self.bytes(range).into())),
            Request::Extents { .. } => return Ok(Reply::Extents(self.extents(range))),
            Request::Flush => {}
            Request::Write { data, .. } => self.modify(range, Some(data)),
            Request::Discard { .. } | Request::WriteZeroes { .. } => self.modify(range, None),
            Request::CompareAndWrite { expected, data, .. } => {
                if let Some(at) = self.bytes(range.clone()).iter().zip(expected).position(|(a, b)| a != b) {
                    return Ok(Reply::Miscompare(at as u64));
                }
                self.modify(range, Some(data));
            }
        }
        if request == Request::Flush || request.is_fua() {
            self.unflushed.clear();
        }
        Ok(Reply::Done)
    }
}
