//! Tests which lookups are served from the metadata cache and which go to the cluster.

use crate::recorder::{Harness, file, removed};
use client::{ClientAnswer, ClientOp};
use fuse::request::Op;
use mount::Settings;
use std::time::Duration;
use types::InodeId;
use wire::names::{Attr, DirEntry, FileKind, MetaOp, MetaOutcome};

const DIR: u64 = 5;
/// ENOENT as the kernel receives it.
const NOENT: i32 = 2;

fn directory(names: u64) -> Attr {
    Attr { size: names, ..Attr::new(InodeId(DIR), FileKind::Dir, 0o755) }
}
/// Returns a file system that has just cached a directory with this many entries.
fn with_cached_directory(names: u64) -> Harness {
    let mut b = Harness::new(Settings::default());
    b.record.attr_ttl = Duration::from_secs(1);
    let u = b.request(1, Op::Lookup { name: b"dir" });
    b.complete_with_attr(directory(names));
    assert!(b.reply(u).is_ok());
    b
}
/// Looks a name up. Returns the reply, or `None` if the lookup went to the cluster.
fn lookup(b: &mut Harness, name: &[u8]) -> Option<Result<Vec<u8>, i32>> {
    let u = b.request(DIR, Op::Lookup { name });
    b.replied(u).then(|| b.reply(u))
}
fn create(b: &mut Harness, name: &[u8], ino: u64) {
    let u = b.request(DIR, Op::Create { name, flags: 1, mode: 0o644, umask: 0 });
    b.complete_with_attr(Attr { ctime: 99, ..file(ino) });
    assert!(b.reply(u).is_ok());
    b.settle();
}

#[test]
fn an_empty_directory_stays_cached_across_create_and_unlink() {
    let mut b = with_cached_directory(0);
    assert_eq!(lookup(&mut b, b"x"), Some(Err(NOENT)));
    assert_eq!(lookup(&mut b, b".."), None, ".. exists although it is not a stored entry");
    b.complete_with_attr(directory(1));
    create(&mut b, b"x", 9);
    assert!(matches!(lookup(&mut b, b"x"), Some(Ok(_))));
    let u = b.request(DIR, Op::GetAttr { fh: None });
    assert!(b.reply(u).is_ok(), "the directory's new attributes are cached");
    assert_eq!(lookup(&mut b, b"y"), Some(Err(NOENT)));

    b.release(9);
    let u = b.request(DIR, Op::Unlink { name: b"x" });
    let during = b.request(DIR, Op::Lookup { name: b"x" });
    assert!(!b.replied(during), "the lookup overlaps the unlink");
    b.complete(removed(Attr { nlink: 0, ..file(9) }));
    assert!(b.reply(u).is_ok());
    b.fail(wire::names::MetaError::NotFound);
    b.settle();
    assert_eq!(lookup(&mut b, b"x"), Some(Err(NOENT)));
}

#[test]
fn invalid_cache_entries_are_not_used() {
    let mut b = with_cached_directory(0);
    b.record.cache_generation += 1;
    assert_eq!(lookup(&mut b, b"x"), None, "the cache generation has changed");
    let mut b = with_cached_directory(0);
    b.record.attr_ttl = Duration::ZERO;
    assert_eq!(lookup(&mut b, b"x"), None, "the entry has expired");
    let mut b = with_cached_directory(3);
    assert_eq!(lookup(&mut b, b"x"), None, "the directory is not empty");
}

#[test]
fn sequential_lookups_trigger_a_prefetch() {
    let mut b = with_cached_directory(100);
    for name in [b"a1", b"a2", b"a3"] {
        assert_eq!(lookup(&mut b, name), None);
    }
    let fetch =
        b.record.submitted.iter().position(|(_, op)| matches!(op, ClientOp::Meta { op: MetaOp::Readdir { .. }, .. }));
    let (ticket, _) = b.record.submitted.remove(fetch.expect("a prefetch was submitted"));
    let entry = |i: u64| DirEntry { name: format!("a{i}").into(), attr: file(100 + i), certain: i != 5, bare: true };
    let page = MetaOutcome::Names { entries: (2..8).map(entry).collect(), end: false };
    b.fs.finished(b.now, ticket, Ok(ClientAnswer::Meta(page)), &mut b.record);
    assert!(matches!(lookup(&mut b, b"a4"), Some(Ok(_))));
    assert_eq!(lookup(&mut b, b"a4x"), Some(Err(NOENT)));
    assert_eq!(lookup(&mut b, b"a5"), None, "another host is writing the file");
    assert_eq!(lookup(&mut b, b"a9"), None, "beyond the prefetched range");
}
