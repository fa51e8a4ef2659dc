//! Plants each kind of inconsistency, with valid checksums where that is the point, and expects the checker to name it.

use super::*;
use crate::catalog::Header;
use crate::page::{Node, Page};

fn read(disk: &mut MemoryDisk, block: u64) -> Page {
    Page::decode(ID, block, &disk.read(block * PAGE, PAGE as u32).unwrap()).unwrap()
}

fn first_leaf(disk: &mut MemoryDisk) -> (u64, Node) {
    let mut block = recovery::recover(disk, false).unwrap().header.root;
    loop {
        match read(disk, block) {
            Page::Node(node) if node.level > 0 => block = node.entries[0].1.word,
            Page::Node(node) => return (block, node),
            Page::Bitmap(_) => panic!("not a node"),
        }
    }
}

fn change_leaf(disk: &mut MemoryDisk, change: fn(&mut Node)) {
    let (block, mut node) = first_leaf(disk);
    change(&mut node);
    disk.write(block * PAGE, Page::Node(node).encode(ID, block)).unwrap();
}

fn change_header(disk: &mut MemoryDisk, change: fn(&mut Header)) {
    let mut header = recovery::recover(disk, false).unwrap().header;
    change(&mut header);
    disk.write(superblock::HEADER_PAGE * PAGE, header.encode(ID)).unwrap();
}

fn change_catalog(disk: &mut MemoryDisk, change: fn(&mut Catalog)) {
    let mut catalog = recovery::recover(disk, false).unwrap().catalog;
    change(&mut catalog);
    disk.write(superblock::CATALOG_PAGES.start * PAGE, catalog.encode(ID).unwrap().concat().into()).unwrap();
}

fn clear_bitmap(disk: &mut MemoryDisk) {
    let block = SUPERBLOCK.first_block();
    disk.write(block * PAGE, Page::Bitmap(vec![1]).encode(ID, block)).unwrap();
}

fn corrupt_leaf(disk: &mut MemoryDisk) {
    let block = first_leaf(disk).0;
    flip_bit(disk, block * PAGE * 8 + 999);
}

fn corrupt_data(disk: &mut MemoryDisk) {
    let block = first_leaf(disk).1.entries[0].1.word;
    flip_bit(disk, block * PAGE * 8 + 999);
}

#[test]
fn the_checker_finds_every_kind_of_inconsistency() {
    use Problem::*;
    let good = Fixture::filled().disk;
    assert_eq!(check(&mut good.clone(), true).unwrap().problems, []);
    let cases: [(fn(&mut MemoryDisk), fn(&Problem) -> bool); 16] = [
        (|d| change_catalog(d, |c| c.snapshots.reverse()), |p| matches!(p, Catalog(_))),
        (|d| change_catalog(d, |c| c.last_id = 0), |p| matches!(p, Catalog(_))),
        (|d| change_catalog(d, |c| _ = c.snapshots.pop()), |p| *p == Owner(2)),
        (corrupt_leaf, |p| matches!(p, Page(_))),
        (|d| change_leaf(d, |n| n.level = 7), |p| matches!(p, Page(_))),
        (|d| flip_bit(d, SUPERBLOCK.first_block() * PAGE * 8 + 300), |p| matches!(p, Page(_))),
        (|d| change_leaf(d, |n| n.entries.reverse()), |p| matches!(p, Order(_))),
        (|d| change_leaf(d, |n| n.entries.last_mut().unwrap().0.index = 40), |p| matches!(p, Order(_))),
        (|d| change_leaf(d, |n| n.entries[0].1.word = u64::MAX), |p| matches!(p, Outside(_))),
        (|d| change_leaf(d, |n| n.entries[0].1 = n.entries[1].1), |p| matches!(p, Shared(_))),
        (|d| change_leaf(d, |n| _ = n.entries.pop()), |p| matches!(p, Leaked(_))),
        (clear_bitmap, |p| matches!(p, Unallocated(_))),
        (|d| change_header(d, |h| h.used += 1), |p| *p == Counter("used blocks")),
        (|d| change_header(d, |h| h.nodes += 1), |p| *p == Counter("nodes")),
        (|d| change_header(d, |h| h.owned[0].1 += 1), |p| *p == Counter("blocks of a snapshot")),
        (corrupt_data, |p| *p == Data { snapshot: "s1".into(), chunk: 0 }),
    ];
    for (index, (plant, is_expected)) in cases.into_iter().enumerate() {
        let mut disk = good.clone();
        plant(&mut disk);
        let problems = check(&mut disk, true).unwrap().problems;
        assert!(problems.iter().any(is_expected), "case {index}: {problems:?}");
    }
}

#[test]
fn corruption_of_the_fixed_pages_is_refused_unless_it_is_one_anchor() {
    let good = Fixture::filled();
    for (pages, survives) in
        [(&[0][..], false), (&[1], true), (&[2], true), (&[1, 2], false), (&[3], false), (&[4], false)]
    {
        let mut disk = good.disk.clone();
        pages.iter().for_each(|page| flip_bit(&mut disk, page * PAGE * 8 + 500));
        match Fixture::open(disk) {
            Ok(opened) => assert!(survives && opened.model == good.model, "{pages:?}"),
            Err(error) => assert!(!survives && matches!(error, Error::Corrupt(_)), "{pages:?}: {error}"),
        }
    }
}

#[test]
fn a_corrupt_node_fails_only_the_operations_that_need_it() {
    let mut fixture = Fixture::filled();
    corrupt_leaf(&mut fixture.disk);
    fixture.store = Store::open(&mut fixture.disk, TUNING).unwrap();
    assert!(matches!(fixture.retry(|store| store.scan(1..3, 0..4, 9)), Err(Stall::Corrupt(_))));
    assert_eq!(fixture.retry(|store| store.scan(2..3, 0..4, 9)).unwrap().exceptions.len(), 4);
}
