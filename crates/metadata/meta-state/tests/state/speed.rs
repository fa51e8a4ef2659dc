//! Checks a directory with many files, and the memory that they take. The times are only printed, because they depend on the
//! machine's load.

use meta_state::{Command, MemoryKv, Outcome, ROOT, State};
use std::time::Instant;
use types::{ClusterId, Incarnation, InodeId, Layout, OpId, SessionId};
use wire::names::{MetaOp, MetaOutcome, NewInode};

const FILES: u32 = 100_000;

#[expect(clippy::disallowed_methods, reason = "the state never reads a clock, but this test times it")]
fn time_per_item<T>(what: &str, n: u32, f: impl FnOnce() -> T) -> T {
    let start = Instant::now();
    let x = f();
    let each = start.elapsed() / n;
    println!("{what}: {each:?}");
    x
}

#[test]
fn a_hundred_thousand_files() {
    let mut s: State<MemoryKv> = State::new();
    let layout = Layout::default();
    s.apply(1, &Command::Init { cluster: ClusterId(1), name: "c".into(), layout, mds: vec![], time: 0 });
    let open = Command::OpenSession { incarnation: Incarnation(1), may_cache: false, time: 0 };
    assert_eq!(s.apply(2, &open), Outcome::Session(Ok(SessionId(1))));
    let new = NewInode { mode: 0o644, uid: 1000, gid: 1000, mtime: None, exact: true };
    let name = |i: u32| format!("file-{:07}", i.wrapping_mul(7919) % FILES).into_bytes();
    let commands: Vec<Command> = (0..FILES)
        .map(|i| {
            let op = MetaOp::Create {
                parent: ROOT,
                name: name(i),
                new: new.clone(),
                body: None,
                layout: None,
                exclusive: true,
            };
            let id = OpId { session: SessionId(1), slot: (i % 64) as u16, seq: 1 + i / 64 };
            let time = 1_700_000_000_000_000_000 + i64::from(i);
            Command::Op { id, time, op, place: None, openers: vec![] }
        })
        .collect();
    time_per_item("create", FILES, || {
        for (i, c) in (3..).zip(&commands) {
            assert!(matches!(s.apply(i, c), Outcome::Op { result: Ok(_), .. }));
        }
    });
    time_per_item("lookup", FILES, || {
        for i in 0..FILES {
            assert!(s.query(&MetaOp::Lookup { parent: ROOT, name: name(i) }).is_ok());
        }
    });
    time_per_item("getattr", FILES, || {
        for i in 0..FILES {
            assert!(s.inode(InodeId(2 + u64::from(i))).is_some());
        }
    });
    let listed = time_per_item("readdir, per entry", 2048, || {
        s.query(&MetaOp::Readdir { ino: ROOT, after: vec![], limit: 2048 })
    });
    assert!(matches!(listed, Ok(MetaOutcome::Names { entries, end: false }) if entries.len() == 2048));
    let bytes_per_file = s.kv().payload_bytes() / u64::from(FILES);
    println!("bytes per file: {bytes_per_file}");
    let bytes = time_per_item("snapshot, per file", FILES, || s.snapshot());
    let loaded = time_per_item("load, per file", FILES, || State::load(&bytes).unwrap());
    let hash = time_per_item("hash, per file", FILES, || loaded.hash());
    assert_eq!(hash, s.hash());
    time_per_item("check, per file", FILES, || s.check().unwrap());
    assert!(bytes_per_file < 200, "{bytes_per_file}");
}
