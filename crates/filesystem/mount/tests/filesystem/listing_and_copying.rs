//! Tests directory listings and copy_file_range.

use crate::recorder::{Harness, file, removed};
use bytes::Bytes;
use client::{ClientAnswer, ClientError, ClientOp};
use fuse::Errno;
use fuse::request::{CopyRange, Op, Read};
use mount::Settings;
use std::time::Duration;
use types::InodeId;
use wire::names::{Attr, DirEntry, FileKind, MetaError, MetaOp, MetaOutcome};

/// A model of a directory as the metadata cluster would list it.
struct Names(Vec<Vec<u8>>);
impl Names {
    fn answer(&self, b: &mut Harness) {
        if let MetaOp::Parent { .. } = b.meta() {
            return b.complete_with_attr(Attr { kind: FileKind::Dir, ..file(4) });
        }
        let MetaOp::Readdir { after, .. } = b.meta() else { panic!("expected a Readdir") };
        let rest = self.0.iter().filter(|n| **n > after);
        // Use small pages so that a listing spans several.
        let entries: Vec<DirEntry> = rest
            .clone()
            .take(5)
            .map(|n| DirEntry { name: n.clone(), attr: file(77), certain: true, bare: true })
            .collect();
        let end = rest.count() <= 5;
        b.complete(Ok(ClientAnswer::Meta(MetaOutcome::Names { entries, end })));
    }
}

fn opened(b: &mut Harness) -> u64 {
    let u = b.request(5, Op::OpenDir { flags: 0 });
    u64::from_le_bytes(b.reply(u).expect("opendir succeeds")[..8].try_into().expect("eight bytes"))
}
fn read_at(offset: u64, fh: u64) -> Read {
    Read { fh, offset, size: 120, flags: 0, lock_owner: None }
}
/// Performs one readdir and returns each name with the offset that follows it.
fn read(b: &mut Harness, names: &Names, fh: u64, offset: u64) -> Vec<(Vec<u8>, u64)> {
    let u = b.request(5, Op::ReadDir(read_at(offset, fh)));
    while !b.replied(u) {
        names.answer(b);
    }
    let body = b.reply(u).expect("readdir succeeds");
    let (mut at, mut out) = (0, Vec::new());
    while at < body.len() {
        let field = |o: usize, n: usize| &body[at + o..at + o + n];
        let next = u64::from_le_bytes(field(8, 8).try_into().expect("eight bytes"));
        let length = u32::from_le_bytes(field(16, 4).try_into().expect("four bytes")) as usize;
        out.push((field(24, length).to_vec(), next));
        at += (24 + length).div_ceil(8) * 8;
    }
    out
}

#[test]
fn a_name_that_vanishes_exists_for_an_nfs_server_until_its_listing_ends() {
    for is_nfs_share in [false, true] {
        let mut b = Harness::new(Settings { is_nfs_share, ..Settings::default() });
        let fh = opened(&mut b);
        read(&mut b, &Names(vec![b"listed".to_vec()]), fh, 0);
        let look_up = |b: &mut Harness, name: &'static [u8]| {
            let u = b.request(5, Op::Lookup { name });
            while !b.replied(u) {
                b.fail(MetaError::NotFound);
            }
            b.reply(u).map(|entry| entry[..8].to_vec())
        };
        let missing = Err(Errno::NOENT.raw_os_error());
        let found = if is_nfs_share { Ok(77u64.to_le_bytes().to_vec()) } else { missing.clone() };
        assert_eq!(look_up(&mut b, b"listed"), found);
        assert_eq!(look_up(&mut b, b"other"), missing);
        b.request(5, Op::ReleaseDir { fh, flags: 0 });
        assert_eq!(look_up(&mut b, b"listed"), missing);
    }
}

#[test]
fn stable_entries_are_listed_once_despite_concurrent_changes() {
    let mut b = Harness::new(Settings::default());
    let mut names = Names((0..40).map(|i| format!("n{i:02}").into_bytes()).collect());
    let stays: Vec<Vec<u8>> = names.0.iter().filter(|n| n[2] % 2 == 0).cloned().collect();
    let fh = opened(&mut b);
    let (mut seen, mut offset) = (Vec::new(), 0);
    loop {
        let some = read(&mut b, &names, fh, offset);
        let Some(last) = some.last() else { break };
        offset = last.1;
        seen.extend(some.iter().map(|n| n.0.clone()));
        // Remove some entries that were already listed, and insert one before the current position.
        names.0.retain(|n| stays.contains(n) || !seen.contains(n));
        names.0.insert(0, format!("a{offset:03}").into_bytes());
        names.0.sort();
    }
    for n in &stays {
        assert_eq!(seen.iter().filter(|s| *s == n).count(), 1, "{}", String::from_utf8_lossy(n));
    }
    assert_eq!(&seen[..2], [b".".to_vec(), b"..".to_vec()]);
}

#[test]
fn a_listing_omits_the_attributes_of_a_file_that_has_changed_since_its_page_was_fetched() {
    let mut b = Harness::new(Settings::default());
    b.record.attr_ttl = Duration::from_secs(1);
    let (fh, names) = (opened(&mut b), Names(vec![b"file".to_vec()]));
    read(&mut b, &names, fh, 0);
    let node_after_dots = |b: &mut Harness| {
        let u = b.request(5, Op::ReadDirPlus(Read { size: 4096, ..read_at(2, fh) }));
        u64::from_le_bytes(b.reply(u).expect("readdir succeeds")[..8].try_into().expect("eight bytes"))
    };
    assert_eq!(node_after_dots(&mut b), 77);
    b.request(77, Op::FAllocate { fh: 0, offset: 0, len: 5000, mode: 17 });
    b.settle();
    assert_eq!(node_after_dots(&mut b), 0, "the kernel would adopt the old size");
}

#[test]
fn seeking_to_a_returned_offset_resumes_there() {
    let mut b = Harness::new(Settings::default());
    let names = Names((0..33).map(|i| format!("n{i:02}").into_bytes()).collect());
    let fh = opened(&mut b);
    let (mut all, mut offset) = (Vec::new(), 0);
    loop {
        let some = read(&mut b, &names, fh, offset);
        let Some(last) = some.last() else { break };
        offset = last.1;
        all.extend(some);
    }
    assert_eq!(all.len(), 35);
    for i in [30usize, 3, 17, 0, 34, 8] {
        let next = read(&mut b, &names, fh, all[i].1);
        assert_eq!(next.first().map(|n| &n.0), all.get(i + 1).map(|n| &n.0), "after entry {i}");
    }
    assert_eq!(read(&mut b, &names, fh, 0)[0].0, b".");
    let late = read(&mut b, &names, fh, all[20].1);
    assert_eq!(late[0].0, all[21].0, "a position from before the rewind");
}

#[test]
fn an_offset_is_valid_on_another_handle_and_another_mount() {
    let mut b = Harness::new(Settings::default());
    let mut names = Names((0..33).map(|i| format!("n{i:02}").into_bytes()).collect());
    let mut offset = 0;
    let read_with_new_handle = |b: &mut Harness, names: &Names, offset| {
        let fh = opened(b);
        read(b, names, fh, offset)
    };
    let last = loop {
        let (name, next) = read_with_new_handle(&mut b, &names, offset).pop().expect("there are more names");
        offset = next;
        if name[..] >= b"n20"[..] {
            break name;
        }
    };
    let following = names.0.iter().find(|name| **name > last).cloned().expect("there are more names");
    let other_mount = || Harness::new(Settings::default());
    assert_eq!(read_with_new_handle(&mut other_mount(), &names, offset)[0].0, following);
    names.0.retain(|name| *name != last);
    assert_eq!(read_with_new_handle(&mut b, &names, offset)[0].0, following);
    assert_eq!(read_with_new_handle(&mut other_mount(), &names, offset)[0].0, b"n00", "no name is skipped");
}

#[test]
fn a_removed_directory_keeps_its_attributes_while_open() {
    let mut b = Harness::new(Settings::default());
    let dir = Attr { kind: FileKind::Dir, mode: 0o750, nlink: 2, ..file(5) };
    b.request(1, Op::Lookup { name: b"d" });
    b.complete_with_attr(dir.clone());
    let fh = opened(&mut b);
    let u = b.request(1, Op::RmDir { name: b"d" });
    assert!(matches!(b.meta(), MetaOp::Getattr { ino: InodeId(5) }));
    b.complete_with_attr(dir.clone());
    assert!(matches!(b.meta(), MetaOp::Rmdir { .. }));
    b.done();
    assert_eq!(b.reply(u), Ok(vec![]));
    let u = b.request(5, Op::GetAttr { fh: Some(fh) });
    assert!(b.reply(u).is_ok() && b.record.submitted.is_empty());
    b.request(5, Op::ReleaseDir { fh, flags: 0 });
    b.request(5, Op::GetAttr { fh: None });
    assert_eq!(b.record.submitted.len(), 1, "the saved attributes are dropped at close");

    // The same applies to a directory replaced by a rename.
    let mut b = Harness::new(Settings::default());
    let fh = opened(&mut b);
    b.request(1, Op::Rename { name: b"a", new_parent: 1, new_name: b"d", flags: 0 });
    b.complete(removed(Attr { nlink: 0, ..dir }));
    let u = b.request(5, Op::GetAttr { fh: Some(fh) });
    assert!(b.reply(u).is_ok());
    assert_eq!(b.forgets(), 0, "directories are not retained as orphans");
}

#[test]
fn a_failed_rmdir_discards_the_saved_attributes() {
    let mut b = Harness::new(Settings::default());
    let dir = Attr { kind: FileKind::Dir, nlink: 2, ..file(5) };
    b.request(1, Op::Lookup { name: b"d" });
    b.complete_with_attr(dir.clone());
    opened(&mut b);
    let u = b.request(1, Op::RmDir { name: b"d" });
    b.complete_with_attr(dir.clone());
    b.fail(wire::names::MetaError::NotEmpty);
    assert_eq!(b.reply(u), Err(Errno::NOTEMPTY.raw_os_error()));
    b.request(5, Op::GetAttr { fh: None });
    assert_eq!(b.record.submitted.len(), 1);
}

fn copy(len: u64) -> Op<'static> {
    Op::CopyFileRange(CopyRange {
        fh_in: 0,
        offset_in: 100,
        node_out: 8,
        fh_out: 0,
        offset_out: 7,
        len,
        flags: 0,
        wide: true,
    })
}
fn copied(b: &Harness, unique: u64) -> u64 {
    u64::from_le_bytes(b.reply(unique).expect("the copy succeeds")[..8].try_into().expect("eight bytes"))
}

#[test]
fn a_copy_proceeds_in_pieces_to_the_end_of_the_source() {
    let mut b = Harness::new(Settings::default());
    let u = b.request(9, copy(3 << 20));
    let mut at = 0;
    for n in [1usize << 20, 1 << 20, 1000] {
        assert!(matches!(b.op(), ClientOp::Read { ino: InodeId(9), offset, .. } if offset == 100 + at));
        b.complete(Ok(ClientAnswer::Data(Bytes::from(vec![1; n]))));
        assert!(matches!(b.op(), ClientOp::Write { ino: InodeId(8), offset, .. } if offset == 7 + at));
        b.done();
        at += n as u64;
    }
    b.complete(Ok(ClientAnswer::Data(Bytes::new())));
    assert_eq!(copied(&b, u), at);
}

#[test]
fn a_partial_copy_is_reported_before_the_error() {
    let mut b = Harness::new(Settings::default());
    let u = b.request(9, copy(3 << 20));
    b.complete(Ok(ClientAnswer::Data(Bytes::from(vec![1; 1 << 20]))));
    b.done();
    b.complete(Err(ClientError::WritesLost));
    assert_eq!(copied(&b, u), 1 << 20);
    let u = b.request(9, copy(3 << 20));
    b.complete(Err(ClientError::WritesLost));
    assert_eq!(b.reply(u), Err(Errno::IO.raw_os_error()));
    let u = b.request(9, copy(0));
    assert_eq!(copied(&b, u), 0);
}

/// The kernel would shrink the file to the listed size, whichever lease this host has by then.
#[test]
fn a_listing_has_no_attributes_of_a_file_that_was_written_since_it_was_requested() {
    for (is_written, ttl_seconds, has_attributes) in [(false, 1, true), (true, 1, false), (false, 0, false)] {
        let mut b = Harness::new(Settings::default());
        b.record.attr_ttl = Duration::from_secs(ttl_seconds);
        b.open(77);
        b.settle();
        let fh = opened(&mut b);
        let listing = b.request(5, Op::ReadDirPlus(Read { size: 4096, ..read_at(0, fh) }));
        if is_written {
            let queries = std::mem::take(&mut b.record.submitted);
            b.request(77, Op::FAllocate { fh: 0, offset: 0, len: 4096, mode: 17 });
            while !b.record.submitted.is_empty() {
                b.complete_with_attr(file(77));
            }
            b.record.submitted = queries;
        }
        while !b.replied(listing) {
            Names(vec![b"f".to_vec()]).answer(&mut b);
        }
        // The last record starts with its node id, which is 0 if it has no attributes.
        let body = b.reply(listing).expect("readdir succeeds");
        let node = u64::from_le_bytes(body[body.len() - 160..][..8].try_into().expect("eight bytes"));
        assert_eq!(node, if has_attributes { 77 } else { 0 }, "written: {is_written}, cached for {ttl_seconds} s");
    }
}
