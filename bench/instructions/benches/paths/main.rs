//! What `cargo xtask counts` counts. Each path is walked [`TIMES`] times, so that what happens once does not matter, and hands back
//! what it was given, so that taking that apart is not counted.

mod fixture;

use bytes::Bytes;
use chunk_store::{ChunkStore, Effects, Ticket};
use consensus::{Consensus, Out};
use fixture::{CHUNK, TIMES};
use fuse::reply::Reply;
use fuse::request::{Dialect, Op, Request};
use gungraun::{library_benchmark, library_benchmark_group, main};
use host::disk::DiskDone;
use meta_state::{Command, MemoryKv, State};
use std::hint::black_box;
use types::BLOCK;
use wire::{Msg, WriteMsg};

// A write of 4 KiB becomes a frame, and the frame a write.
#[library_benchmark]
#[bench::all(Msg::Write(fixture::write(1, 0, BLOCK)))]
fn codec(msg: Msg) -> Msg {
    for _ in 0..TIMES {
        black_box(Msg::decode_frame(&black_box(&msg).encode()).expect("its own frame"));
    }
    msg
}

// The checksum of a block.
#[library_benchmark]
#[bench::all(fixture::write(1, 0, BLOCK).payload)]
fn crc(block: Bytes) -> Bytes {
    for _ in 0..TIMES {
        black_box(checksum::crc32c(black_box(&block)));
    }
    block
}

// A write of 4 KiB is taken into the shared ring and into a batch of its own, and that is written.
#[library_benchmark]
#[bench::all(fixture::store(), fixture::scattered())]
fn journal_append(mut store: ChunkStore, writes: Vec<WriteMsg>) -> ChunkStore {
    let mut fx = Effects::default();
    for w in writes {
        store.write(Ticket(w.header.seq.0), &w.header, w.crcs, w.payload, &mut fx).expect("there is room");
        while let Some((tag, _)) = fx.ops.pop() {
            store.complete(tag, DiskDone::Ok, &mut fx);
        }
    }
    assert_eq!(fx.done.len(), TIMES as usize, "all are answered");
    store
}

// A block is looked up, and its read begun.
#[library_benchmark]
#[bench::all(fixture::store())]
fn page_map(mut store: ChunkStore) -> ChunkStore {
    let mut fx = Effects::default();
    for n in 0..TIMES {
        store.read(Ticket(n.into()), CHUNK, fixture::place(n), BLOCK, false, &mut fx).expect("it is there");
        fx.ops.pop().expect("it stands on the disk");
    }
    store
}

// A READ of the kernel is understood, and its answer put together.
#[library_benchmark]
#[bench::all(fixture::fuse_read())]
fn fuse_request(bytes: Vec<u8>) -> Vec<u8> {
    for _ in 0..TIMES {
        let r = Request::parse(black_box(&bytes), Dialect { setxattr_ext: true }).expect("a request");
        let Op::Read(read) = r.op else { panic!("no read") };
        black_box(Reply::data(&bytes[..read.size as usize]).message(r.unique));
    }
    bytes
}

// A command is proposed, written, flushed and handed out, in a group of one.
#[library_benchmark]
#[bench::all(fixture::leader(), fixture::creations().1)]
fn raft_append(mut leader: Consensus, commands: Vec<Vec<u8>>) -> Consensus {
    let mut out = Out::default();
    for command in commands {
        leader.propose(command).expect("it leads");
        fixture::turn(&mut leader, &mut out, |_| DiskDone::Ok);
        out.apply.pop().expect("it is committed");
    }
    leader
}

// An entry that makes a file is read and applied.
#[library_benchmark]
#[bench::all(fixture::creations())]
fn raft_apply(given: (State<MemoryKv>, Vec<Vec<u8>>)) -> State<MemoryKv> {
    let (mut state, commands) = given;
    for command in commands {
        let outcome = state.apply(state.position().index + 1, &Command::decode(&command).expect("its own command"));
        assert!(matches!(outcome, meta_state::Outcome::Op { result: Ok(_), .. }), "{outcome:?}");
    }
    state
}

library_benchmark_group!(
    name = paths,
    benchmarks = [codec, crc, journal_append, page_map, fuse_request, raft_append, raft_apply]
);
main!(library_benchmark_groups = paths);
