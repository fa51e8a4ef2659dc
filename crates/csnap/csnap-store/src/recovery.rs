//! Formats a store, and reads its state after a stop or a crash.

use crate::catalog::{Catalog, Header};
use crate::journal::{CommitPage, images_crc};
use crate::page::{Frame, Kind, PAGE, unseal};
use crate::superblock::{ANCHOR_PAGES, Anchor, CATALOG_PAGES, HEADER_PAGE, JOURNAL_START, Stamp, Superblock};
use crate::{Disk, Error};
use bytes::Bytes;
use std::collections::BTreeMap;

/// The largest store, in blocks.
pub(crate) const BLOCKS_MAX: u64 = 1 << 40;
/// The most bytes in one request. After a restart of the cluster, all servers read their journals at once.
const PIECE: usize = 512 << 10;

/// Creates an empty store on the whole device. It exists once its superblock is durable.
pub fn format(disk: &mut dyn Disk, superblock: &Superblock, catalog: &Catalog) -> Result<(), Error> {
    superblock.validate()?;
    if disk.size() < superblock.size_min() {
        return Err(Error::TooSmall { has: disk.size(), needs: superblock.size_min() });
    }
    let (id, blocks) = (superblock.id, (disk.size() / u64::from(superblock.chunk_size)).min(BLOCKS_MAX));
    let anchor = Anchor { sequence: 1, position: 0, stamp: Stamp::default() };
    let mut pages = vec![Bytes::from(vec![0; PAGE as usize])];
    pages.extend(ANCHOR_PAGES.map(|number| anchor.encode(id, number)));
    pages.push(Header { blocks, ..Header::default() }.encode(id));
    pages.extend(catalog.encode(id).ok_or_else(|| corrupt("the catalog is too large"))?);
    let mut start = pages.concat();
    // If the catalog and the journal were holes, a full device could not commit the deletion that frees space.
    start.resize(((JOURNAL_START + u64::from(superblock.journal_pages)) * PAGE) as usize, 0);
    let start = Bytes::from(start);
    for (offset, piece) in (0..).step_by(PIECE).zip(start.chunks(PIECE)) {
        disk.write(offset, start.slice_ref(piece))?;
    }
    disk.flush()?;
    disk.write(0, superblock.encode())?;
    Ok(disk.flush()?)
}

/// What a standby may read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Identity {
    pub superblock: Superblock,
    pub stamp: Stamp,
}

/// Reads the superblock and the anchors. It is safe while a server is active.
pub fn identify(disk: &mut dyn Disk) -> Result<Identity, Error> {
    let (superblock, anchors) = read_start(disk)?;
    Ok(Identity { superblock, stamp: newest(anchors)?.stamp })
}

fn corrupt(what: &str) -> Error {
    Error::Corrupt(what.into())
}

fn page_in(bytes: &Bytes, index: u64) -> Bytes {
    bytes.slice((index * PAGE) as usize..((index + 1) * PAGE) as usize)
}

fn read_start(disk: &mut dyn Disk) -> Result<(Superblock, [Option<Anchor>; 2]), Error> {
    if disk.size() < HEADER_PAGE * PAGE {
        return Err(Error::NotAStore);
    }
    let start = disk.read(0, (HEADER_PAGE * PAGE) as u32)?;
    let superblock = Superblock::decode(&page_in(&start, 0))?;
    Ok((superblock, ANCHOR_PAGES.map(|number| Anchor::decode(superblock.id, number, &page_in(&start, number)))))
}

fn newest(anchors: [Option<Anchor>; 2]) -> Result<Anchor, Error> {
    anchors.into_iter().flatten().max().ok_or_else(|| corrupt("both anchors of the journal are invalid"))
}

/// The state of a store with its journal replayed in memory.
pub(crate) struct Recovered {
    pub superblock: Superblock,
    pub anchor: Anchor,
    pub end: Anchor,
    pub images: BTreeMap<u64, Bytes>,
    pub header: Header,
    pub catalog: Catalog,
    /// Pages to write before the store is used.
    pub repairs: Vec<(u64, Bytes)>,
}

/// Changes nothing on the device. With `has_gaps`, a missing chunk does not show that the last transaction was torn.
pub(crate) fn recover(disk: &mut dyn Disk, has_gaps: bool) -> Result<Recovered, Error> {
    let (superblock, anchors) = read_start(disk)?;
    let (id, anchor) = (superblock.id, newest(anchors)?);
    if disk.size() < superblock.size_min() {
        return Err(Error::TooSmall { has: disk.size(), needs: superblock.size_min() });
    }
    let stale = ANCHOR_PAGES.into_iter().zip(anchors).filter(|(_, found)| *found != Some(anchor));
    let mut repairs: Vec<_> = stale.map(|(number, _)| (number, anchor.encode(id, number))).collect();
    let length = (JOURNAL_START + u64::from(superblock.journal_pages)) * PAGE;
    let read = |offset| disk.read(offset, (length - offset).min(PIECE as u64) as u32);
    let start = Bytes::from((0..length).step_by(PIECE).map(read).collect::<Result<Vec<_>, _>>()?.concat());
    let mut transactions = scan(&superblock, anchor, &start)?;
    if let Some(last) = transactions.last().filter(|_| !has_gaps)
        && !has_chunks(disk, &superblock, &last.head)?
    {
        // It must not become valid when its blocks happen to be written again.
        repairs.push((superblock.journal_page(last.position), vec![0; PAGE as usize].into()));
        transactions.pop();
    }
    let (mut end, mut images) = (anchor, BTreeMap::new());
    for transaction in transactions {
        (end.sequence, end.position) = (end.sequence + 1, end.position + u64::from(transaction.head.pages) + 1);
        images.extend(transaction.images);
    }
    let body = |kind, number| {
        let page = images.get(&number).cloned().unwrap_or_else(|| page_in(&start, number));
        unseal(id, kind, number, &page).map(<[u8]>::to_vec)
    };
    let header = body(Kind::Header, HEADER_PAGE).and_then(|body| postcard::from_bytes::<Header>(&body).ok());
    let is_plausible = |h: &Header| {
        (superblock.first_block() + 1..=BLOCKS_MAX).contains(&h.blocks)
            && h.groups <= superblock.group_of(h.blocks - 1).0 + 1
            && h.used <= h.blocks
            && h.nodes <= h.used
    };
    let header = header.filter(is_plausible).ok_or_else(|| corrupt("the header is invalid"))?;
    let catalog = Catalog::decode(|number| body(Kind::Catalog, number));
    let catalog = catalog.ok_or_else(|| corrupt("the catalog is invalid"))?;
    if disk.size() < superblock.offset_of(header.blocks) {
        return Err(Error::TooSmall { has: disk.size(), needs: superblock.offset_of(header.blocks) });
    }
    Ok(Recovered { superblock, anchor, end, images, header, catalog, repairs })
}

struct Transaction {
    position: u64,
    head: CommitPage,
    images: Vec<(u64, Bytes)>,
}

/// Returns the complete transactions from the anchor on. `start` holds the store up to the end of the journal.
fn scan(superblock: &Superblock, anchor: Anchor, start: &Bytes) -> Result<Vec<Transaction>, Error> {
    let page = |position| page_in(start, superblock.journal_page(position));
    let head = |position| CommitPage::decode(superblock, position, &page(position));
    let limit = anchor.position + u64::from(superblock.journal_pages);
    let read = |position: u64, sequence| {
        let head = head(position).filter(|h| h.sequence == sequence && position + u64::from(h.pages) < limit)?;
        let image = |at| {
            let page = page(at);
            let number = Frame::parse(&page).filter(|frame| frame.store == superblock.id)?.number;
            let blocks = superblock.page_of(superblock.first_block())..superblock.page_of(BLOCKS_MAX);
            (number == HEADER_PAGE || CATALOG_PAGES.contains(&number) || blocks.contains(&number))
                .then_some((number, page))
        };
        let images: Vec<_> = (position + 1..=position + u64::from(head.pages)).map(image).collect::<Option<_>>()?;
        (images_crc(images.iter().map(|(_, page)| page)) == head.crc).then_some(Transaction { position, head, images })
    };
    let (mut transactions, mut position, mut sequence) = (Vec::new(), anchor.position, anchor.sequence);
    while let Some(transaction) = read(position, sequence) {
        (position, sequence) = (position + u64::from(transaction.head.pages) + 1, sequence + 1);
        transactions.push(transaction);
    }
    // A transaction starts only after its predecessor is durable.
    if (anchor.position..limit).filter_map(head).any(|head| head.sequence > sequence) {
        return Err(Error::Corrupt(format!(
            "transaction {sequence} of the journal is invalid, but a later one exists"
        )));
    }
    Ok(transactions)
}

fn has_chunks(disk: &mut dyn Disk, superblock: &Superblock, head: &CommitPage) -> Result<bool, Error> {
    for (block, crc) in &head.chunks {
        if checksum::crc32c(&disk.read(superblock.offset_of(*block), superblock.chunk_size)?) != *crc {
            return Ok(false);
        }
    }
    Ok(true)
}
