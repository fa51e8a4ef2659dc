//! One atomic change of the metadata. It works on copies, so that an operation that meets a page which is not in memory
//! can be abandoned and repeated later.

use crate::Stall;
use crate::cache::Cache;
use crate::catalog::Header;
use crate::free_map::Withheld;
use crate::io::Io;
use crate::journal::Journal;
use crate::page::Page;
use crate::superblock::Superblock;
use std::collections::BTreeMap;
use std::rc::Rc;

pub(crate) struct Edit<'a> {
    pub superblock: &'a Superblock,
    pub fanout: usize,
    pub cache: &'a mut Cache,
    pub journal: &'a Journal,
    pub io: &'a mut Io,
    pub withheld: &'a mut Withheld,
    pub header: Header,
    /// By page number. `None` for a node that was freed.
    pub changed: BTreeMap<u64, Option<Rc<Page>>>,
    pub freed: Vec<u64>,
}

impl Edit<'_> {
    pub fn check_block(&self, block: u64) -> Result<(), Stall> {
        match (self.superblock.first_block()..self.header.blocks).contains(&block) {
            true => Ok(()),
            false => Err(Stall::Corrupt(format!("block {block} is outside the store"))),
        }
    }

    pub fn page(&mut self, block: u64) -> Result<Rc<Page>, Stall> {
        self.check_block(block)?;
        let number = self.superblock.page_of(block);
        match self.changed.get(&number) {
            Some(Some(page)) => Ok(page.clone()),
            Some(None) => Err(Stall::Corrupt(format!("block {block} is used twice"))),
            None => self.cache.get(number, self.journal, self.io),
        }
    }

    pub fn put(&mut self, block: u64, page: Option<Page>) {
        self.changed.insert(self.superblock.page_of(block), page.map(Rc::new));
    }
}
